//! What a consumer answers for a message that it got. Every kind of group takes the same answers.

use crate::LeaseOwner;

/// The answer for one delivery of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckAction {
    /// The consumer has processed it.
    Done,
    /// The consumer wants it again after this many milliseconds, unless it acknowledges it before.
    RetryAfter(i64),
    /// The same, and this delivery does not count as an attempt.
    Suspend(i64),
    /// It did not reach the consumer, or that has shut down. It is visible at once, and this delivery does not count as an attempt.
    Return,
    /// It is visible at once, and this delivery counts. Release 0.8.0 logs this for a push consumer that has shut down.
    Release,
    /// This consumer still holds it, and no other one gets it for at least so many milliseconds.
    Renew(i64, LeaseOwner),
}

impl AckAction {
    /// When the message is visible after this answer, and who holds it; `None` if it is done.
    pub fn next_visibility(self, now_ms: i64) -> Option<(i64, LeaseOwner)> {
        let (ms, held_by) = match self {
            Self::Done => return None,
            Self::RetryAfter(ms) => (ms, LeaseOwner::default()),
            Self::Suspend(ms) => (ms, LeaseOwner::SUSPENDED),
            Self::Return => (0, LeaseOwner::SUSPENDED),
            Self::Release => (0, LeaseOwner::default()),
            Self::Renew(ms, by) => (ms, by),
        };
        Some((now_ms.saturating_add(ms.max(0)), held_by))
    }
}

/// The effect of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckResult {
    /// It counts. A repeated answer counts as well.
    Accepted,
    /// The receipt has expired, or the message was delivered again since: only an answer to the next delivery counts.
    Expired,
    /// This group never got such a message: topic or group were deleted since, or the group's offset was reset.
    UnknownDelivery,
}
