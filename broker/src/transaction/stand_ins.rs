//! When another producer is asked beside a sender whose checker may be stuck or broken (docs/adr/0098). Pure.

/// The checks that a sender gets alone while it answers "unknown", as Java's client also does if the checker throws.
const LEFT_TO_SENDER: u32 = 3;

/// What this leader has heard about an open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Heard {
    /// The last check was answered with "unknown".
    is_unknown: bool,
    /// A stand-in was asked with the last check.
    has_stand_in: bool,
    /// A stand-in has answered with a rollback. It may belong to another service, so the sender decides alone.
    is_denied: bool,
}

impl Heard {
    pub(super) const NOTHING: Self = Self { is_unknown: false, has_stand_in: false, is_denied: false };

    /// Whether the check after `asked` earlier ones also goes to a stand-in.
    pub(super) fn needs_stand_in(self, asked: u32, is_sender_stalled: bool) -> bool {
        let alone = if self.is_unknown { LEFT_TO_SENDER } else { 1 };
        (asked >= alone || is_sender_stalled) && !self.is_denied
    }

    /// Records that the next check begins.
    pub(super) fn check(&mut self, has_stand_in: bool) {
        *self = Self { is_unknown: false, has_stand_in, ..*self };
    }

    /// Records the answer "unknown".
    pub(super) fn unknown(&mut self) {
        self.is_unknown = true;
    }

    /// Records the rollback of a checker that is not the sender, and returns whether that may be a stand-in.
    pub(super) fn deny(&mut self) -> bool {
        self.is_denied |= self.has_stand_in;
        self.has_stand_in
    }
}
