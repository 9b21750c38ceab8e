//! The grace period after a rollback in response to a transaction check. The responding producer (the *checker*) cannot tell
//! a failed local transaction from a slow one, so the sender's own commit still delivers the message for a while
//! (docs/design/consumers.md#transactions).

use std::time::{Duration, Instant};

use protocol::message::MessageView;
use protocol::topic::TRANSACTION_OP_HALF;
use store::{MessageStore, StoreError};

use super::TransactionTable;
use crate::transaction::check_schedule::time_left;
use crate::transaction::op_message;

/// How long after a checker's rollback the sender can still commit.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

impl TransactionTable {
    /// The end of the grace period, if this op message (a list of ended half messages) is a checker's rollback and not yet final.
    pub(super) fn grace_end(&self, record: &MessageView<'_>) -> Option<Instant> {
        let left = self.grace_left(record);
        (record.flag == op_message::ROLLBACK_AFTER_CHECK_FLAG && !left.is_zero()).then(|| self.now() + left)
    }

    fn grace_left(&self, record: &MessageView<'_>) -> Duration {
        time_left(self.runtime.unix_ms().saturating_sub(record.store_timestamp), GRACE_PERIOD)
    }

    /// The number of transactions that a checker has rolled back within this time, and that their senders can still end.
    pub(crate) fn count_recent_rollbacks(&self, time: Duration) -> u64 {
        let cutoff = self.now() + GRACE_PERIOD.saturating_sub(time);
        self.lock_states().count_revocable_after(cutoff) as u64
    }

    /// Rebuilds the grace periods from the end of the log at startup. No file or snapshot has them.
    pub(in crate::transaction) fn load_grace_periods(&self, store: &MessageStore) -> Result<(), StoreError> {
        let Some(queue) = store.find_queue(TRANSACTION_OP_HALF, 0) else { return Ok(()) };
        let mut first = None;
        for offset in (queue.min_offset()..queue.max_offset()).rev() {
            let record = store.message_in_queue(TRANSACTION_OP_HALF, 0, offset)?;
            let record = record.as_deref().and_then(|record| MessageView::parse(record).ok());
            let Some(recent) = record.filter(|record| !self.grace_left(record).is_zero()) else { break };
            first = self.grace_end(&recent).map(|_| recent.physical_offset).or(first);
        }
        let Some(first) = first else { return Ok(()) };
        let mut ends = Vec::new();
        store.messages_since(first, &mut |record| {
            let Ok(message) = MessageView::parse(record) else { return };
            if message.topic == TRANSACTION_OP_HALF {
                let ended = op_message::ended_offsets(store, &message);
                ends.extend(ended.into_iter().map(|half| (half, self.grace_end(&message))));
            } else if let Some(half) =
                message.committed_half_offset().and_then(|position| self.half_offset_at_position(position))
            {
                ends.push((half, None));
            }
        })?;
        // Only a complete read shows that no commit has followed a rollback.
        let mut states = self.lock_states();
        ends.into_iter().for_each(|(half, end)| states.set_revocable(half, end));
        Ok(())
    }
}
