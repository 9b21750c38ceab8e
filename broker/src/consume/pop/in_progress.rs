//! Distinguishes an ordered delivery that is being processed from one that waits for a retry
//! (docs/design/retention.md#what-pins-the-log).
//!
//! The stored state has no flag for this. Invariant: an invisible time that a consumer has changed never ends a whole number of
//! seconds after the delivery ([`make_retry_detectable`]). A receive with a fractional invisible time looks like a retry too,
//! so retention keeps its messages.

use progress::{AckAction, Delivery, LeaseOwner};

const SECOND_MS: i64 = 1_000;
/// A consumer that holds a delivery for longer probably retries it by itself. Source: RocketMQ's default `consumeTimeout`.
const STUCK_TIMEOUT_MS: i64 = 15 * 60 * SECOND_MS;

fn is_whole_seconds(popped_ms: i64, visible_ms: i64) -> bool {
    visible_ms.saturating_sub(popped_ms) % SECOND_MS == 0
}

/// Adds a millisecond to a changed invisible time that would otherwise look unchanged.
pub(crate) fn make_retry_detectable(action: AckAction, popped_ms: i64, now_ms: i64) -> AckAction {
    match action {
        AckAction::RetryAfter(ms @ 1..) if is_whole_seconds(popped_ms, now_ms.saturating_add(ms)) => {
            AckAction::RetryAfter(ms.saturating_add(1))
        }
        action => action,
    }
}

/// Whether the consumer still holds the message. The end of a lease does not count, because followers may not know it.
pub(crate) fn is_held_by_consumer(last: &Delivery, now_ms: i64) -> bool {
    let is_unchanged =
        last.held_by != LeaseOwner::SUSPENDED && is_whole_seconds(last.popped_ms, last.visible_ms);
    last.held_by.is_client() || (is_unchanged && now_ms < last.visible_ms)
}

/// Whether no unacked message of an ordered delivery has failed. Retention then treats them as ordinary backlog.
pub(crate) fn is_first_attempt_in_progress(mut unacked: impl Iterator<Item = Delivery>, now_ms: i64) -> bool {
    unacked.all(|last| {
        last.count == 1 && is_held_by_consumer(&last, now_ms) && now_ms - last.popped_ms < STUCK_TIMEOUT_MS
    })
}
