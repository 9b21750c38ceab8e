//! When another producer is asked beside a sender whose checker may be stuck or broken (docs/design/consumers.md#transactions). Pure.

/// The checks that a sender gets alone while it answers "unknown", as Java's client also does if the checker throws.
const SENDER_ONLY_CHECKS: u32 = 3;

/// What this leader has heard about an open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CheckHistory {
    /// The last check was answered with "unknown".
    is_unknown: bool,
    /// A stand-in was asked with the last check.
    has_substitute: bool,
    /// A stand-in has answered with a rollback. It may belong to another service, so the sender decides alone.
    has_substitute_rollback: bool,
}

impl CheckHistory {
    pub(super) const EMPTY: Self =
        Self { is_unknown: false, has_substitute: false, has_substitute_rollback: false };

    /// Whether the check after `asked` earlier ones also goes to a stand-in.
    pub(super) fn needs_substitute(self, check_count: u32, is_sender_stalled: bool) -> bool {
        let sender_only = if self.is_unknown { SENDER_ONLY_CHECKS } else { 1 };
        (check_count >= sender_only || is_sender_stalled) && !self.has_substitute_rollback
    }

    /// Records that the next check begins.
    pub(super) fn record_check(&mut self, has_substitute: bool) {
        *self = Self { is_unknown: false, has_substitute, ..*self };
    }

    /// Records the answer "unknown".
    pub(super) fn record_unknown(&mut self) {
        self.is_unknown = true;
    }

    /// Records the rollback of a checker that is not the sender, and returns whether that may be a stand-in.
    pub(super) fn record_rollback(&mut self) -> bool {
        self.has_substitute_rollback |= self.has_substitute;
        self.has_substitute
    }
}
