//! LIST_DELAYED_MESSAGES: lists pending messages with a delay level or a delivery time, ordered by due time.

use std::ops::Range;
use std::sync::Arc;

use protocol::message::MessageView;
use protocol::{RequestCode, properties as names, topic};
use serde::Serialize;
use store::ConsumeQueue;
use timer::TimerSnapshot;

use crate::error::BrokerError;
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::produce::PurgeIndex;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success, unsigned};

const LISTED_MAX: usize = 1_000;
/// The most messages of one delay level, and the most timers, that a search for one topic reads.
const SCANNED_MAX: usize = 50_000;
/// The most characters of a tag, or of the keys, in a response.
const TEXT_CHARS_MAX: usize = 200;

#[derive(Debug, Default, Serialize)]
struct DelayedListing {
    /// Pending messages with a delay level, over all topics. Like `with_time`, it counts those of deleted topics until due.
    with_level: u64,
    /// Pending messages with a delivery time. A recalled message and its recall count until they are due.
    with_time: u64,
    /// Whether the search for a topic stopped at its limit.
    is_partial: bool,
    messages: Vec<DelayedMessage>,
}

#[derive(Debug, Serialize)]
struct DelayedMessage {
    due_ms: i64,
    /// The delay level; `None` for a message with a delivery time.
    level: Option<u32>,
    topic: String,
    id: String,
    offset_id: String,
    stored_ms: i64,
    tag: String,
    keys: String,
    size: usize,
}

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    vec![HandlerSpec::new(RequestCode::ListDelayedMessages, Access::Read, Runner::task(parts, list))]
}

/// Lists the `count` earliest messages of one `topic`, or of the topics whose names contain `topicPart`, ignoring case.
async fn list(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let count = request.field::<usize>("count")?.min(LISTED_MAX);
    let topic = request.command.ext_fields.get("topic").map(str::to_owned);
    let topic_part = request.command.ext_fields.get("topicPart").unwrap_or_default().to_lowercase();
    let timers = parts.scheduled.timer_progress.snapshot().await?;
    let task_parts = Arc::clone(&parts);
    let search = move || {
        let mut search = DelayedSearch {
            purges: &task_parts.produce.writer.purges,
            topic,
            topic_part,
            count,
            listing: DelayedListing::default(),
        };
        search.scan_levels(&task_parts)?;
        if let Some((backlog, timers)) = timers {
            search.listing.with_time = backlog;
            search.scan_timers(timers)?;
        }
        Ok::<_, BrokerError>(search.listing)
    };
    let listing = parts.pools.scans.run(request.caller.connection_id(), 0, search).await;
    Ok(success().with_body(crate::state::encode(&listing.map_err(|_| LogError::Busy)??)))
}

/// Each delay level with its queue and the offsets of its pending messages. A level removed from `messageDelayLevel`
/// keeps its messages until it is configured again.
pub(super) fn pending_by_delay_level(
    parts: &BrokerParts,
) -> impl Iterator<Item = (u32, Arc<ConsumeQueue>, Range<u64>)> {
    parts.store.queues_of(topic::SCHEDULE).into_iter().map(|queue| {
        let level = queue.queue_id().saturating_add(1);
        let first = parts.scheduled.delay_progress.get(level).map_or(0, unsigned).max(queue.min_offset());
        let end = queue.max_offset();
        (level, queue, first.min(end)..end)
    })
}

pub(super) fn count_delayed_by_level(parts: &BrokerParts) -> u64 {
    pending_by_delay_level(parts).map(|(.., backlog)| backlog.end - backlog.start).sum()
}

struct DelayedSearch<'a> {
    /// Knows the topics that were deleted with `purge`, whose pending messages are never delivered.
    purges: &'a PurgeIndex,
    topic: Option<String>,
    /// In lower case.
    topic_part: String,
    count: usize,
    listing: DelayedListing,
}

impl DelayedSearch<'_> {
    fn scan_levels(&mut self, parts: &BrokerParts) -> Result<(), BrokerError> {
        self.listing.with_level = count_delayed_by_level(parts);
        for (level, queue, backlog) in pending_by_delay_level(parts) {
            for (scanned, offset) in backlog.enumerate() {
                let Some(record) = parts.store.message_in_queue(topic::SCHEDULE, queue.queue_id(), offset)?
                else {
                    continue;
                };
                // The consume queue stores the due time in the tag hash field.
                let Some(unit) = queue.unit(offset)? else { continue };
                if !self.add(&record, unit.tags_code, Some(level), scanned)? {
                    break;
                }
            }
        }
        Ok(())
    }

    fn scan_timers(&mut self, timers: TimerSnapshot) -> Result<(), BrokerError> {
        for (scanned, timer) in timers.enumerate() {
            if !self.add(&timer.message, timer.due_ms, None, scanned)? {
                break;
            }
        }
        Ok(())
    }

    /// Adds a message if it is among the `count` earliest. Returns whether to continue the scan.
    fn add(
        &mut self,
        record: &[u8],
        due_ms: i64,
        level: Option<u32>,
        scanned: usize,
    ) -> Result<bool, BrokerError> {
        let messages = &mut self.listing.messages;
        let index = messages.partition_point(|listed| listed.due_ms <= due_ms);
        if index >= self.count {
            return Ok(false);
        }
        if scanned >= SCANNED_MAX {
            self.listing.is_partial = true;
            return Ok(false);
        }
        let message = MessageView::parse(record)?;
        let topic = message.property(names::REAL_TOPIC).unwrap_or_default();
        let is_selected = self.topic.as_deref().is_none_or(|name| name == topic)
            && topic.to_lowercase().contains(&self.topic_part);
        if is_selected && !self.purges.is_of_deleted_topic(record) {
            let text =
                |name| message.property(name).unwrap_or_default().chars().take(TEXT_CHARS_MAX).collect();
            let pending = DelayedMessage {
                due_ms,
                level,
                topic: topic.to_owned(),
                id: text(names::UNIQ_KEY),
                offset_id: message.offset_message_id().text(),
                stored_ms: message.store_timestamp,
                tag: text(names::TAGS),
                keys: text(names::KEYS),
                size: message.body.len(),
            };
            messages.insert(index, pending);
            messages.truncate(self.count);
        }
        Ok(true)
    }
}
