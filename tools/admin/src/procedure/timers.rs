//! Counts a RocketMQ 5 broker's pending timer messages (docs/design/membership.md#draining-a-name).
//!
//! RocketMQ subtracts every cancellation from its number of timers, also one that is repeated or matches no message. Such a
//! cancellation hides another timer, and only the records of the timer topic show it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::header::ViewMessageRequestHeader;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, properties, tags, topic};
use tokio::time::Instant;

use super::broker_kind::{fetch_runtime_stats, status_number};
use super::other_brokers::BrokerState;
use super::queues;
use super::rocketmq::{CHECKPOINT_TAG, DEAD_LETTERS_HINT};
use crate::doctor::formatting::pluralize;
use crate::session::Session;

/// The tags of POP's internal timers, which are never cancelled. Source: RocketMQ `PopAckConstants`.
const POP_TAGS: [&str; 3] = [CHECKPOINT_TAG, "ack", "bAck"];
const READ_CONCURRENCY: usize = 32;
/// How long one count may read records. The next count resumes the scan.
const READ_TIME_MAX: Duration = Duration::from_secs(5);
/// The prefix of the "Waiting for" line about timer records not yet scanned. That line does not mean that a message is
/// pending, and a later count may clear it.
pub(super) const TIMER_SCAN_LINE_PREFIX: &str = "this command to search";

/// The state of the incremental scan of the timer topic.
#[derive(Default)]
pub(super) struct TimerCounter {
    /// The offset of the first record that has not been read.
    next_offset: i64,
    /// The records not yet due, by delivery time and unique key.
    pending: BTreeMap<(i64, String), TimerKeyCounts>,
}

/// The records that have one delivery time and one unique key.
#[derive(Default)]
struct TimerKeyCounts {
    has_message: bool,
    cancellations: i64,
}

impl TimerCounter {
    /// A line about the timers that the drain waits for.
    pub async fn pending_timers_line(
        &mut self,
        session: &Session,
        state: &BrokerState,
    ) -> anyhow::Result<Option<String>> {
        let address = &state.address;
        let stored = queues::fetch_range(session, address, topic::TIMER, 0).await?;
        if stored.is_empty() {
            return Ok(None);
        }
        if let Some(reason) = uncountable_reason(state) {
            return Ok(Some(format!("an unknown number of messages with a delivery time: {reason}")));
        }
        // Fetch this before the status, so that no cancellation is evicted while the status still counts it.
        let delivered_until_ms = fetch_delivered_until(session, address).await?;
        let status = fetch_runtime_stats(session, address).await?;
        let offset_lag = status_number(&status, "timerOffsetBehind")?.abs();
        let mut in_wheel = status_number(&status, "timerCongestNum")?;
        // Scan only if the status shows no timers; otherwise the drain waits anyway.
        if offset_lag == 0 && in_wheel <= 0 {
            self.pending.retain(|(due_ms, _), _| *due_ms >= delivered_until_ms);
            self.next_offset = self.next_offset.max(stored.start);
            let pause_at = Instant::now() + READ_TIME_MAX;
            while self.next_offset < stored.end {
                if Instant::now() >= pause_at {
                    let unread = pluralize(stored.end - self.next_offset, "record");
                    return Ok(Some(format!("{TIMER_SCAN_LINE_PREFIX} {unread} for cancelled timers")));
                }
                self.read(session, address, delivered_until_ms).await?;
            }
            in_wheel += self.pending.values().map(TimerKeyCounts::unmatched_cancellations).sum::<i64>();
        }
        let waiting = in_wheel.abs() + offset_lag;
        Ok((waiting > 0).then(|| {
            format!(
                "{}, of messages with a delivery time and of POP{DEAD_LETTERS_HINT}",
                pluralize(waiting, "timer")
            )
        }))
    }

    /// Reads the next records. A failure changes nothing.
    async fn read(
        &mut self,
        session: &Session,
        address: &str,
        delivered_until_ms: i64,
    ) -> anyhow::Result<()> {
        let units = queues::fetch_units(session, address, topic::TIMER, 0, self.next_offset).await?;
        let pop_tag_codes = POP_TAGS.map(tags::tags_code);
        let user_units = units.iter().filter(|unit| !pop_tag_codes.contains(&unit.tags_code));
        let positions = Vec::from_iter(user_units.map(|unit| unit.physic_offset));
        let requests = stream::iter(positions).map(|position| TimerRecord::fetch(session, address, position));
        let found: Vec<TimerRecord> = requests.buffer_unordered(READ_CONCURRENCY).try_collect().await?;
        self.next_offset += i64::try_from(units.len())?;
        for timer in found.into_iter().filter(|timer| timer.due_ms >= delivered_until_ms) {
            let records = self.pending.entry((timer.due_ms, timer.key)).or_default();
            records.has_message |= !timer.is_cancellation;
            records.cancellations += i64::from(timer.is_cancellation);
        }
        Ok(())
    }
}

impl TimerKeyCounts {
    fn unmatched_cancellations(&self) -> i64 {
        (self.cancellations - i64::from(self.has_message)).max(0)
    }
}

struct TimerRecord {
    due_ms: i64,
    /// The unique key of the message, or of the message that it cancels.
    key: String,
    is_cancellation: bool,
}

impl TimerRecord {
    async fn fetch(session: &Session, address: &str, position: i64) -> anyhow::Result<Self> {
        let header = ViewMessageRequestHeader { topic: Some(topic::TIMER.into()), offset: position };
        let request = RemotingCommand::request_with(RequestCode::ViewMessageById, &header);
        let response = session.call(address, request).await?;
        let record = MessageView::parse(&response.body)?;
        // Later RocketMQ releases write `topic+key`.
        let cancelled = record.property(properties::TIMER_DEL_UNIQKEY).and_then(|key| key.rsplit('+').next());
        Ok(Self {
            // RocketMQ never puts a record without this property into its timer wheel, so treat it as delivered.
            due_ms: record
                .property(properties::TIMER_OUT_MS)
                .and_then(|due_ms| due_ms.parse().ok())
                .unwrap_or(0),
            key: cancelled.or_else(|| record.property(properties::UNIQ_KEY)).unwrap_or_default().to_owned(),
            is_cancellation: cancelled.is_some(),
        })
    }
}

/// The time before which the broker has delivered all timers. Source: RocketMQ `TimerCheckpoint.encode`.
async fn fetch_delivered_until(session: &Session, address: &str) -> anyhow::Result<i64> {
    let response = session.call(address, RemotingCommand::request(RequestCode::GetTimerCheckPoint)).await?;
    let time = response.body.first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
    time.with_context(|| format!("the timer checkpoint of {address} is malformed"))
}

/// The advice if a setting keeps the status from counting all timers.
fn uncountable_reason(state: &BrokerState) -> Option<&'static str> {
    let is = |key, value| state.settings.get(key) == Some(value);
    if is("timerWheelEnable", "false") {
        Some("restart it with timerWheelEnable=true")
    } else if is("timerRocksDBEnable", "true") {
        Some(
            "RocketMQ does not count those in RocksDB. Set timerRocksDBEnable=false after the last one is delivered",
        )
    } else {
        None
    }
}
