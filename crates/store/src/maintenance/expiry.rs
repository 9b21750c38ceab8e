//! Which segments go without the loss of an unexpired message. This is the one rule for a classic store and for a Raft group.
//!
//! Always true: unread messages and the local copies of uploaded segments go only as far as a disk needs their space, oldest first.

/// The positions from which the rule decides. Each is the start of a segment. A store fills them in from its own disk, and a
/// Raft leader from the reports of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// The segments before this position have expired.
    pub expired_before: u64,
    /// Whether expired segments go now: at `deleteWhen`, above `diskMaxUsedSpaceRatio`, or at an operator's request.
    pub is_due: bool,
    /// The first segment with an unread message; `u64::MAX` without any, or with a fixed `fileReservedTime`.
    pub unread_from: u64,
    /// Tiered storage has all that is still needed of the segments before this position; 0 without it.
    pub uploaded_before: u64,
    /// The segments before this position have to go for a disk to take its next one; 0 if none have to.
    pub crowded_before: u64,
}

impl Expiry {
    /// The position before which the log is deleted, unless waiting messages or uploads pin it.
    pub fn delete_before(&self) -> u64 {
        let for_age = if self.is_due { self.expired_before.min(self.unread_from) } else { 0 };
        let for_space = self.crowded_before.min(self.dispensable_before());
        for_age.max(for_space)
    }

    /// The position up to which a disk can get space.
    pub fn dispensable_before(&self) -> u64 {
        self.expired_before.max(self.uploaded_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNREAD: Expiry =
        Expiry { expired_before: 900, is_due: true, unread_from: 200, uploaded_before: 0, crowded_before: 0 };

    #[test]
    fn unread_messages_go_only_as_far_as_a_disk_needs_and_only_when_they_have_expired() {
        for (crowded_before, before) in [(0, 200), (100, 200), (300, 300), (5_000, 900)] {
            assert_eq!(Expiry { crowded_before, ..UNREAD }.delete_before(), before, "{crowded_before}");
        }
    }

    #[test]
    fn a_crowded_disk_does_not_wait_for_the_hour_of_deletion() {
        assert_eq!(Expiry { is_due: false, ..UNREAD }.delete_before(), 0);
        assert_eq!(Expiry { is_due: false, crowded_before: 100, ..UNREAD }.delete_before(), 100);
    }

    #[test]
    fn uploaded_segments_go_before_their_time_only_as_far_as_a_disk_needs() {
        let uploaded = Expiry { expired_before: 0, uploaded_before: 500, ..UNREAD };
        for (crowded_before, before) in [(0, 0), (300, 300), (5_000, 500)] {
            assert_eq!(Expiry { crowded_before, ..uploaded }.delete_before(), before, "{crowded_before}");
        }
    }
}
