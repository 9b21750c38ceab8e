//! Downloads messages as the JSON lines that `mqadmin produce --json` reads, in chunks that the page joins into one
//! file.
//!
//! Invariant: a download has every selected message, in queue order. Otherwise it fails, or its last chunk names the
//! broker names that were down throughout or returned a partial result. Messages stored after the download started are
//! excluded.

use admin::{message_json, session};
use protocol::message::MessageExt;
use serde::Serialize;
use tokio::time::Instant;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::listing::SCAN_TIMEOUT;
use crate::pages::message_view::ContentFilter;
use crate::pages::ranges::{self, QueueCursor, ReadBounds, StartPosition};
use crate::pages::{down_brokers, key_query, messages};
use crate::response_cache::BrokerDataGaps;

/// A chunk ends with the message that takes it beyond this size.
const CHUNK_BYTES: usize = 4 << 20;
/// The size limit of a download by key, which is a single chunk.
const BY_KEY_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default, Serialize)]
pub(super) struct DownloadChunk {
    lines: String,
    count: usize,
    /// The `cursor` of the next request, if there is one.
    next: Option<String>,
    /// The `until` of the next request: the queues' ends when the download started.
    until: String,
    /// The brokers whose messages are missing.
    late: BrokerDataGaps,
    /// In a download by key: the brokers that may have more messages with that key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partial: Vec<String>,
}

impl DownloadChunk {
    fn add(&mut self, broker: &str, message: &MessageExt) {
        self.lines += &message_json::line(broker, message);
        self.count += 1;
    }
}

/// The next chunk of the messages that a listing with the same parameters shows across all its pages.
pub(super) async fn next_chunk(
    console: &Console,
    query: &QueryString,
) -> Result<DownloadChunk, ConsoleError> {
    let filter = ContentFilter::new(query.text("filter"));
    match query.text("by") {
        Some("id") => {
            let (_permit, mut chunk) =
                (console.message_read_permits.acquire().await, DownloadChunk::default());
            let found = messages::by_id(console, query.text("topic"), query.require("text")?, None).await?;
            match found {
                Some(found) => chunk.add(&found.broker, &found.message),
                None => chunk.late = BrokerDataGaps::missing(&down_brokers(console).await),
            }
            Ok(chunk)
        }
        Some("key") => by_key(console, query.require("topic")?, query.require("text")?, &filter).await,
        by => {
            let (from, to) =
                (QueueCursor::from_query(query, "cursor")?, QueueCursor::from_query(query, "until")?);
            let (time, only_queue) = (query.number("time")?, StartPosition::from_query(query)?);
            let bounds = ReadBounds {
                time,
                from,
                to,
                only_queue,
                only_open_dead_letters: by == Some("open"),
                ..ReadBounds::default()
            };
            read_queues(console, query.require("topic")?, &bounds, &filter).await
        }
    }
}

async fn read_queues(
    console: &Console,
    topic: &str,
    bounds: &ReadBounds,
    filter: &ContentFilter,
) -> Result<DownloadChunk, ConsoleError> {
    let (mut chunk, mut next, mut until) =
        (DownloadChunk::default(), QueueCursor::default(), QueueCursor::default());
    let ranges = ranges::for_topic(console, topic, bounds, &mut chunk.late).await?;
    let (deadline, mut is_complete) = (Instant::now() + SCAN_TIMEOUT, true);
    for (broker, range) in ranges {
        let range = range?;
        let (mut position, end) = (range.offsets.start, range.offsets.end);
        while position < end && chunk.lines.len() < CHUNK_BYTES && Instant::now() < deadline {
            let mut first_omitted = None;
            let add = |message: &MessageExt| {
                if chunk.lines.len() >= CHUNK_BYTES {
                    first_omitted.get_or_insert_with(|| message.queue_offset.cast_signed());
                } else if filter.matches(message) {
                    chunk.add(&broker, message);
                }
            };
            let after = range.pull(console, position..end, add).await?;
            position = first_omitted.unwrap_or(after);
        }
        is_complete &= position == end;
        next.set(&range.queue, position);
        until.set(&range.queue, end);
    }
    if let Some(broker) = bounds.to.brokers().find(|broker| !until.brokers().any(|known| known == *broker)) {
        return Err(admin::AdminError::BrokerUnknown { broker: broker.clone() }.into());
    }
    Ok(DownloadChunk { next: (!is_complete).then(|| next.encode()), until: until.encode(), ..chunk })
}

pub(super) async fn by_key(
    console: &Console,
    topic: &str,
    key: &str,
    filter: &ContentFilter,
) -> Result<DownloadChunk, ConsoleError> {
    let mut chunk = DownloadChunk::default();
    let route = ranges::route(console, topic, &mut chunk.late).await?;
    for (broker, address) in session::broker_addresses(&route) {
        let select = |message: MessageExt| {
            let is_selected = filter.matches(&message);
            if is_selected && chunk.lines.len() <= BY_KEY_BYTES_MAX {
                chunk.add(&broker, &message);
            }
            is_selected
        };
        if key_query::for_each(console, &address, key_query::header(topic, key), select).await? {
            chunk.partial.push(broker);
        }
    }
    if chunk.lines.len() > BY_KEY_BYTES_MAX {
        return Err(ConsoleError::DownloadTooLarge { bytes_max: BY_KEY_BYTES_MAX });
    }
    Ok(chunk)
}
