//! The progress of a RocketMQ broker's timers, from its file `config/timercheck`.
//!
//! RocketMQ does not log its deliveries. Without this file, a broker that opens its store, or has replicated it as a slave, would
//! redeliver the whole queue.
//!
//! Invariants:
//! - The checkpoint covers only messages that were in the queue at the migration.
//! - A file that Trireme writes makes RocketMQ read the queue from its start, because RocketMQ's other timer files are missing
//!   the newer messages.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::RequestCode;
use serde::{Deserialize, Serialize};
use timer::DeliveredRange;

use crate::config::Config;
use crate::produce::timer_out_to_due_ms;
use crate::state::{Change, Effect, Persistence, StateError, Table, TableFile, TableId, decode, encode};

const TABLE: TableId = TableId::TimerCheckpoint;
/// lastReadTimeMs, lastTimerLogFlushPos, lastTimerQueueOffset, masterTimerQueueOffset, and a version of three words. Source:
/// RocketMQ 5.3.3 `TimerCheckpoint`.
const WORDS: usize = 7;
/// RocketMQ puts a message into the slot of the second before it is due.
const SECOND_MS: i64 = 1_000;

/// RocketMQ has delivered the messages in slots before `read_ms` that precede `queue_offset`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimerCheckpoint {
    read_ms: i64,
    queue_offset: u64,
}

impl From<TimerCheckpoint> for Change {
    fn from(change: TimerCheckpoint) -> Self {
        Self::new(TABLE, &change)
    }
}

impl TimerCheckpoint {
    /// The file's content, or the response to GET_TIMER_CHECK_POINT. RocketMQ continues at `queue_offset`.
    fn encode_words(read_ms: i64, queue_offset: u64) -> Vec<u8> {
        let offset = i64::try_from(queue_offset).unwrap_or(0);
        let words: [i64; WORDS] = [read_ms, 0, offset, offset, 0, 0, 0];
        words.into_iter().flat_map(i64::to_be_bytes).collect()
    }

    /// A master's response to a slave, after it has delivered everything due before this time.
    pub(crate) fn response_body(delivered_before_ms: i64, queue_offset: u64) -> Vec<u8> {
        let second = delivered_before_ms.div_euclid(SECOND_MS) * SECOND_MS;
        Self::encode_words((second - SECOND_MS).max(0), queue_offset)
    }
}

/// The checkpoint of the RocketMQ broker that wrote this store.
#[derive(Debug, Default)]
pub(crate) struct RocketMqCheckpoint {
    current: Mutex<TimerCheckpoint>,
    /// The number of changes, so that an unchanged file is not rewritten.
    revision: AtomicU64,
}

impl RocketMqCheckpoint {
    /// The messages that RocketMQ had delivered; `None` without a checkpoint. A time after `now_ms` is not trusted.
    pub(super) fn delivered(&self, now_ms: i64) -> Option<DeliveredRange> {
        let TimerCheckpoint { read_ms, queue_offset } = *self.current.lock();
        let added_up_to_position = super::queue_reader::timer_store_position(queue_offset.checked_sub(1)?);
        // The slot at `read_ms` is unread. Its messages are due a second later if it is a whole second, and else at that very time.
        let due_ms = read_ms.min(timer_out_to_due_ms(read_ms).saturating_sub(1)).min(now_ms);
        (read_ms > 0).then_some(DeliveredRange { due_ms, position: u64::MAX, added_up_to_position })
    }

    /// The change that moves an offset beyond the end of the queue back to that end. New messages get the offsets from there on.
    pub(super) fn truncate_to(&self, end: u64) -> Option<Change> {
        let current = *self.current.lock();
        (current.queue_offset > end).then(|| TimerCheckpoint { queue_offset: end, ..current }.into())
    }

    fn put(&self, checkpoint: TimerCheckpoint) -> bool {
        let differs = std::mem::replace(&mut *self.current.lock(), checkpoint) != checkpoint;
        self.revision.fetch_add(u64::from(differs), Relaxed);
        differs
    }
}

impl Table for RocketMqCheckpoint {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        self.put(decode(TABLE, change)?);
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&*self.current.lock())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.put(decode(TABLE, snapshot)?);
        Ok(())
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for RocketMqCheckpoint {
    fn name(&self) -> &'static str {
        "timercheck"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetTimerCheckPoint)
    }

    /// RocketMQ 4 has no timers, and RocketMQ 5 may have them switched off.
    fn is_optional(&self) -> bool {
        true
    }

    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    fn flush_interval(&self, config: &Config) -> Duration {
        config.store.flush_delay_offset.duration()
    }

    /// RocketMQ's fields with zero offsets, followed by Trireme's time and offset, which RocketMQ ignores.
    fn text(&self) -> Vec<u8> {
        let TimerCheckpoint { read_ms, queue_offset } = *self.current.lock();
        let mut text = TimerCheckpoint::encode_words(read_ms, 0);
        text.extend_from_slice(&read_ms.to_be_bytes());
        text.extend_from_slice(&queue_offset.to_be_bytes());
        text
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        let (words, _) = text.as_chunks::<8>();
        let word = |at: usize| words.get(at).map_or(0, |word| i64::from_be_bytes(*word));
        let rocketmq_state = (word(0), word(2));
        let trireme_state = (word(WORDS), word(WORDS + 1));
        // If RocketMQ's time is later, it used the store after Trireme.
        let (read_ms, offset) =
            if trireme_state.0 >= rocketmq_state.0 { trireme_state } else { rocketmq_state };
        Ok(self.put(TimerCheckpoint { read_ms, queue_offset: u64::try_from(offset).unwrap_or(0) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(text: &[u8]) -> RocketMqCheckpoint {
        let checkpoint = RocketMqCheckpoint::default();
        checkpoint.load(text).unwrap();
        checkpoint
    }

    #[test]
    fn rocketmqs_file_yields_what_it_delivered_and_our_file_preserves_that() {
        let mut file = TimerCheckpoint::encode_words(5_000, 7);
        // RocketMQ maps a page.
        file.resize(4_096, 0);
        let delivered = Some(DeliveredRange { due_ms: 5_000, position: u64::MAX, added_up_to_position: 14 });
        assert_eq!(loaded(&file).delivered(i64::MAX), delivered);
        let trireme_file = loaded(&file).text();
        assert_eq!(loaded(&trireme_file).delivered(i64::MAX), delivered);
        // RocketMQ then reads the queue from its start, and later overwrites its own fields.
        assert_eq!(trireme_file[8..32], [0; 24]);
        let later = [&TimerCheckpoint::encode_words(9_000, 20), &trireme_file[WORDS * 8..]].concat();
        assert_eq!(loaded(&later).delivered(i64::MAX).map(|delivered| delivered.due_ms), Some(9_000));
        assert_eq!(loaded(b"").delivered(i64::MAX), None);
    }

    #[test]
    fn a_slave_of_rocketmq_gets_the_last_whole_second() {
        // A message due at 12,345 may still be pending. RocketMQ files it under 12,000, and one due at 12,000 under
        // 11,000.
        let response = TimerCheckpoint::response_body(12_345, 3);
        assert_eq!(response.len(), WORDS * 8);
        assert_eq!(response[..8], 11_000_i64.to_be_bytes());
    }
}
