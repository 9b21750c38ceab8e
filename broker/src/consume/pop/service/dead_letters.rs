//! Moves messages that exhausted their attempts to their POP group's dead letter queue.

use std::sync::Arc;

use runtime::inherit_simulated_process;

use super::{PopRequest, PopService};
use crate::consume::pop::ack_requests::store_dead_letter;
use crate::consume::pop::claimed::{ClaimedRedelivery, QueueClaim, ReadState};
use crate::error::BrokerError;

/// The delay before a failed attempt to store a dead letter is repeated.
const RETRY_DELAY_MS: i64 = 10_000;

impl PopService {
    /// Copies messages to the dead letter queue, and only then counts them as done.
    pub(super) fn move_to_dead_letters(
        self: &Arc<Self>,
        pop: &PopRequest,
        mut claim: QueueClaim,
    ) -> Result<(), BrokerError> {
        // Some may still be downloading from the object store. The next pop handles those.
        let is_read = |redelivery: &ClaimedRedelivery| !matches!(redelivery.read, ReadState::Pending);
        let read = self.read_redeliveries(&mut claim, None);
        if !claim.redeliveries.iter().any(is_read) {
            return read.map(drop);
        }
        claim.skips_wakeup = false;
        let (this, group) = (Arc::clone(self), Arc::clone(&pop.group));
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            let mut done = 0;
            for redelivery in claim.redeliveries.iter().take_while(|redelivery| is_read(redelivery)) {
                if let ReadState::Found(record) = &redelivery.read
                    && let Err(error) = store_dead_letter(
                        &this.parts.dead_letters,
                        &group,
                        record,
                        redelivery.last.attempts(),
                    )
                    .await
                {
                    let (group, offset) = (&group.config.group_name, redelivery.offset);
                    tracing::warn!(group, offset, %error, "failed to store a dead letter; will retry");
                    return claim.finish_dead_letters(done, RETRY_DELAY_MS);
                }
                done += 1;
            }
            claim.finish_dead_letters(done, 0);
        }));
        Ok(())
    }
}
