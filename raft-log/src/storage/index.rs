//! The in-memory index from entry index to position. It is dense for the newest entries, which followers and the state machine
//! read. For older ones it is sparse; a header scan from the nearest point takes microseconds.
//!
//! At low load each message is its own entry, so a fully dense index could outgrow memory.

use std::collections::VecDeque;

/// The size of the dense part, in entries.
const DENSE_MAX: usize = 64 * 1024;

/// The minimum distance between two points of the sparse part.
pub(crate) const POINT_INTERVAL_BYTES: u64 = 128 * 1024;

/// Pairs of index and position, ascending.
pub(crate) type IndexPoints = Vec<(u64, u64)>;

#[derive(Debug, Default)]
pub(crate) struct PositionIndex {
    /// Index and position, rising; the first entry always has a point. A large log has millions, which a purge must not move.
    points: VecDeque<(u64, u64)>,
    /// Positions of the last entries.
    dense: VecDeque<u64>,
    /// The entry index of `dense[0]`.
    dense_from: u64,
    /// Index and position of every membership entry, rising: there are few.
    memberships: VecDeque<(u64, u64)>,
}

impl PositionIndex {
    pub(crate) fn push(&mut self, index: u64, position: u64, is_membership: bool) {
        debug_assert!(self.dense.back().is_none_or(|last| *last < position), "positions ascend");
        if self.points.back().is_none_or(|(_, last)| position >= last + POINT_INTERVAL_BYTES) {
            self.points.push_back((index, position));
        }
        if self.dense.is_empty() {
            self.dense_from = index;
        }
        self.dense.push_back(position);
        if self.dense.len() > DENSE_MAX {
            self.dense.pop_front();
            self.dense_from += 1;
        }
        if is_membership {
            self.memberships.push_back((index, position));
        }
    }

    /// Appends a recovery checkpoint's sparse points and memberships.
    pub(crate) fn restore(
        &mut self,
        points: impl Iterator<Item = (u64, u64)>,
        memberships: impl Iterator<Item = (u64, u64)>,
    ) {
        self.points.extend(points);
        self.memberships.extend(memberships);
        self.dense.clear();
    }

    /// The last point at or before `position`, from which to scan.
    pub(crate) fn point_at(&self, position: u64) -> Option<(u64, u64)> {
        let after = self.points.partition_point(|(_, point)| *point <= position);
        after.checked_sub(1).map(|at| self.points[at])
    }

    pub(crate) fn between(&self, from: u64, to: u64) -> (IndexPoints, IndexPoints) {
        let pick = |all: &VecDeque<(u64, u64)>| -> IndexPoints {
            let start = all.partition_point(|(_, position)| *position < from);
            let end = all.partition_point(|(_, position)| *position < to);
            all.range(start..end.max(start)).copied().collect()
        };
        (pick(&self.points), pick(&self.memberships))
    }

    /// The index and position of an entry at or before `index`, from which to scan.
    pub(crate) fn at_or_before(&self, index: u64) -> Option<(u64, u64)> {
        if index >= self.dense_from
            && let Some(position) = self.dense.get((index - self.dense_from) as usize)
        {
            return Some((index, *position));
        }
        let after = self.points.partition_point(|(point, _)| *point <= index);
        after.checked_sub(1).map(|at| self.points[at])
    }

    /// The position of the last membership entry at or before `index`.
    pub(crate) fn membership_at(&self, index: u64) -> Option<u64> {
        let after = self.memberships.partition_point(|(point, _)| *point <= index);
        after.checked_sub(1).map(|at| self.memberships[at].1)
    }

    pub(crate) fn truncate_after(&mut self, last: Option<u64>) {
        let from = last.map_or(0, |last| last + 1);
        self.points.truncate(self.points.partition_point(|(index, _)| *index < from));
        self.memberships.truncate(self.memberships.partition_point(|(index, _)| *index < from));
        let keep = from.saturating_sub(self.dense_from) as usize;
        self.dense.truncate(keep);
    }

    /// Removes the points before `first`, which starts at `position`. `is_empty` says that no entry remains.
    pub(crate) fn purge_before(&mut self, first: u64, position: u64, is_empty: bool) {
        let drop = self.points.partition_point(|(index, _)| *index <= first);
        self.points.drain(..drop);
        if !is_empty {
            self.points.push_front((first, position));
        }
        let drop = (first.saturating_sub(self.dense_from) as usize).min(self.dense.len());
        self.dense.drain(..drop);
        self.dense_from += drop as u64;
        // The membership at a purged entry is part of the snapshot that replaces it.
        let drop = self.memberships.partition_point(|(index, _)| *index < first);
        self.memberships.drain(..drop);
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Entries of 1000 bytes from index 10 at position 500.
    fn filled(count: u64) -> PositionIndex {
        let mut index = PositionIndex::default();
        for number in 0..count {
            index.push(10 + number, 500 + number * 1000, number % 1000 == 7);
        }
        index
    }

    #[test]
    fn the_tail_is_exact_and_the_rest_is_near() {
        let index = filled(200_000);
        assert_eq!(index.at_or_before(10), Some((10, 500)));
        assert_eq!(index.at_or_before(200_009), Some((200_009, 500 + 199_999 * 1000)));
        let (near, position) = index.at_or_before(5_000).unwrap();
        assert!(near <= 5_000 && 5_000 - near < 200 && position == 500 + (near - 10) * 1000);
        assert_eq!(index.at_or_before(9), None);
        assert_eq!(index.membership_at(16), None);
        assert_eq!(index.membership_at(1016), Some(7500));
        assert!(index.points.len() < 2000);
    }

    proptest! {
        #[test]
        fn truncating_and_purging_leave_what_is_between(cut in 0..300_u64, purge in 0..300_u64) {
            let mut index = filled(300);
            let (cut, purge) = (10 + cut.max(purge), 10 + purge);
            index.truncate_after(Some(cut));
            index.purge_before(purge, 500 + (purge - 10) * 1000, false);
            for target in purge..=cut {
                prop_assert_eq!(index.at_or_before(target), Some((target, 500 + (target - 10) * 1000)));
            }
            prop_assert_eq!(index.at_or_before(purge - 1), None);
            let (found, _) = index.at_or_before(cut + 1).unwrap();
            prop_assert!(found <= cut);
        }
    }
}
