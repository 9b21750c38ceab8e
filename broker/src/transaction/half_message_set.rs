//! The half messages that are neither committed nor rolled back, as bitmaps of their offsets in the half queue. No I/O.
//! An *open* one still gets transaction checks. A *parked* one has had the most checks allowed.
//!
//! Invariant: events are idempotent and commutative, so a log may be replayed from any earlier position. A million open
//! transactions take 125 KB.

use std::io;

use roaring::RoaringTreemap;

use crate::state::Digest;

/// Magic of the stored form, `TRTX`, and its version.
const MAGIC: [u8; 8] = *b"TRTX\0\0\0\x01";

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct HalfMessageSet {
    /// Every half message before this offset is known.
    next: u64,
    /// Half messages that still get transaction checks.
    open: RoaringTreemap,
    /// Half messages whose checks have ended without an outcome. A request can still end them.
    parked: RoaringTreemap,
}

impl HalfMessageSet {
    /// Adds a half message, and all before it.
    pub(super) fn record_arrival(&mut self, offset: u64) {
        if offset >= self.next {
            // Not `insert_range`: a range is stored as runs, and each transaction that ends inside one would split it.
            self.open.extend(self.next..=offset);
            self.next = offset + 1;
        }
    }

    /// Records that a transaction was committed or rolled back.
    pub(super) fn record_end(&mut self, offset: u64) {
        self.record_arrival(offset);
        self.open.remove(offset);
        self.parked.remove(offset);
    }

    /// Stops the checks of a half message that has reached `transactionCheckMax`.
    pub(super) fn park(&mut self, offset: u64) {
        self.record_arrival(offset);
        if self.open.remove(offset) {
            self.parked.insert(offset);
        }
    }

    pub(super) fn resume(&mut self, offset: u64) {
        if self.parked.remove(offset) {
            self.open.insert(offset);
        }
    }

    /// Removes the half messages before this offset: the log has deleted them, so they can no longer be committed.
    pub(super) fn remove_before(&mut self, offset: u64) {
        self.next = self.next.max(offset);
        self.parked.remove_range(..offset);
        self.open.remove_range(..offset);
    }

    /// Drops the open half messages before this offset: a RocketMQ broker has ended them, or rewritten them later in the queue.
    pub(super) fn remove_open_before(&mut self, offset: u64) {
        self.open.remove_range(..offset);
    }

    /// Truncates the set to the end of the half queue, after a power cut lost later half messages.
    pub(super) fn truncate(&mut self, end: u64) {
        if self.next > end {
            self.next = end;
            self.open.remove_range(end..);
            self.parked.remove_range(end..);
        }
    }

    /// Whether the transaction can still be committed or rolled back.
    pub(super) fn is_undecided(&self, offset: u64) -> bool {
        offset >= self.next || self.open.contains(offset) || self.parked.contains(offset)
    }

    pub(super) fn is_open(&self, offset: u64) -> bool {
        self.open.contains(offset)
    }

    pub(super) fn is_parked(&self, offset: u64) -> bool {
        self.parked.contains(offset)
    }

    pub(super) fn open_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        all_from(&self.open, offset).take(count_max).collect()
    }

    pub(super) fn parked_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        all_from(&self.parked, offset).take(count_max).collect()
    }

    pub(super) fn last_parked(&self) -> Option<u64> {
        self.parked.max()
    }

    pub(super) fn count_open_before(&self, offset: u64) -> u64 {
        offset.checked_sub(1).map_or(0, |last| self.open.rank(last))
    }

    /// The first open offset: no check is pending for anything before it.
    pub(super) fn first_open(&self) -> u64 {
        self.open.min().unwrap_or(self.next)
    }

    /// The first half message from `offset` on that a request can still end.
    pub(super) fn first_undecided(&self, offset: u64) -> Option<u64> {
        first_from(&self.open, offset).into_iter().chain(first_from(&self.parked, offset)).min()
    }

    /// The numbers of open and of parked half messages.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.open.len(), self.parked.len())
    }

    /// Every half message before this offset is known.
    pub(super) fn next_offset(&self) -> u64 {
        self.next
    }

    /// Adds the arrivals, parkings and outcomes of `other`.
    pub(super) fn merge(&mut self, other: &Self) {
        if let Some(last) = other.next.checked_sub(1) {
            self.record_arrival(last);
        }
        self.parked |= &self.open & &other.parked;
        self.open -= &other.parked;
        self.open = self.open.iter().filter(|offset| other.is_undecided(*offset)).collect();
        self.parked = self.parked.iter().filter(|offset| other.is_undecided(*offset)).collect();
    }

    /// A digest that is independent of the bitmaps' layout.
    pub(super) fn digest(&self) -> Digest {
        let entry_digest = |name, offset| Digest::from_offset(&[name], 0, offset);
        let open = self.open.iter().map(|offset| entry_digest("open", offset));
        // Replicas of other releases compare this digest, so the label must not change.
        let parked = self.parked.iter().map(|offset| entry_digest("given up", offset));
        open.chain(parked).sum::<Digest>() + entry_digest("next", self.next)
    }

    /// Layout: magic (8 bytes), log position (8), next (8), open bitmap, parked bitmap.
    pub(super) fn encode(&self, position: u64) -> Vec<u8> {
        let size = 24 + self.open.serialized_size() + self.parked.serialized_size();
        let mut bytes = Vec::with_capacity(size);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&position.to_be_bytes());
        bytes.extend_from_slice(&self.next.to_be_bytes());
        for set in [&self.open, &self.parked] {
            set.serialize_into(&mut bytes).expect("writing to a Vec cannot fail");
        }
        bytes
    }

    /// Reads what `encode` wrote: the log's position, and the half messages.
    pub(super) fn decode(bytes: &[u8]) -> io::Result<(u64, Self)> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed list of transactions");
        let (head, mut rest) = bytes.split_first_chunk::<24>().ok_or_else(malformed)?;
        let read_u64 = |at: usize| head[at..].first_chunk().map_or(0, |word| u64::from_be_bytes(*word));
        if head[..8] != MAGIC {
            return Err(malformed());
        }
        let open = RoaringTreemap::deserialize_from(&mut rest)?;
        let parked = RoaringTreemap::deserialize_from(&mut rest)?;
        if rest.is_empty() {
            Ok((read_u64(8), Self { next: read_u64(16), open, parked }))
        } else {
            Err(malformed())
        }
    }
}

fn first_from(set: &RoaringTreemap, offset: u64) -> Option<u64> {
    all_from(set, offset).next()
}

fn all_from(set: &RoaringTreemap, offset: u64) -> impl Iterator<Item = u64> {
    let mut offsets = set.iter();
    offsets.advance_to(offset);
    offsets
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Event {
        Arrived(u64),
        Ended(u64),
    }

    fn replay(set: &mut HalfMessageSet, events: &[Event]) {
        for event in events {
            match event {
                Event::Arrived(offset) => set.record_arrival(*offset),
                Event::Ended(offset) => set.record_end(*offset),
            }
        }
    }

    fn event() -> impl Strategy<Value = Event> {
        (0..40_u64, any::<bool>())
            .prop_map(|(offset, ended)| if ended { Event::Ended(offset) } else { Event::Arrived(offset) })
    }

    proptest! {
        #[test]
        fn a_log_may_be_replayed_from_any_earlier_position(
            events in prop::collection::vec(event(), 0..60), from in 0..60_usize, seed: u64,
        ) {
            let mut once = HalfMessageSet::default();
            replay(&mut once, &events);
            let mut again = once.clone();
            replay(&mut again, &events[from.min(events.len())..]);
            prop_assert_eq!(&again, &once);
            let mut mixed = events.clone();
            let count = mixed.len().max(1);
            mixed.rotate_left(seed as usize % count);
            let mut other = HalfMessageSet::default();
            replay(&mut other, &mixed);
            prop_assert_eq!(&other, &once);
            let (position, read) = HalfMessageSet::decode(&once.encode(seed)).unwrap();
            prop_assert_eq!((position, read), (seed, once));
        }

        #[test]
        fn bytes_that_are_no_list_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(HalfMessageSet::decode(&bytes).is_err());
        }
    }

    #[test]
    fn a_transaction_without_further_checks_can_still_be_ended_once() {
        let mut set = HalfMessageSet::default();
        set.record_arrival(3);
        set.park(1);
        assert_eq!((set.counts(), set.first_open()), ((3, 1), 0));
        assert!(set.is_undecided(1) && !set.is_open(1));
        set.resume(1);
        assert!(set.is_open(1));
        set.park(1);
        set.record_end(1);
        set.park(1);
        set.resume(1);
        assert!(!set.is_undecided(1), "what has ended stays so");
        assert!(set.is_undecided(9), "it has no outcome yet");
    }

    #[test]
    fn half_messages_that_the_log_has_deleted_or_lost_are_removed() {
        let mut set = HalfMessageSet::default();
        set.record_arrival(9);
        set.record_end(0);
        set.park(2);
        assert_eq!((set.count_open_before(0), set.count_open_before(5)), (0, 3));
        set.remove_before(5);
        assert!(!set.is_undecided(2) && set.is_undecided(5));
        assert_eq!(set.first_undecided(0), Some(5));
        set.record_end(9);
        set.truncate(8);
        assert!(set.is_undecided(9), "another half message will have this offset");
        set.record_arrival(9);
        assert_eq!(set.open_from(7, 9), [7, 8, 9]);
    }

    #[test]
    fn the_states_of_two_logs_are_merged() {
        let (mut one, mut other) = (HalfMessageSet::default(), HalfMessageSet::default());
        one.record_arrival(5);
        one.record_end(0);
        one.record_end(3);
        other.park(3);
        other.record_arrival(7);
        other.record_end(1);
        other.park(2);
        one.merge(&other);
        assert_eq!(one.open_from(0, 9), [4, 5, 6, 7]);
        assert_eq!(one.counts(), (4, 1));
        let before = one.clone();
        one.merge(&other);
        assert_eq!(one, before);
    }

    #[test]
    fn a_million_open_transactions_take_125_kilobytes() {
        let mut set = HalfMessageSet::default();
        set.record_arrival(999_999);
        for offset in (0..1_000_000).step_by(2) {
            set.record_end(offset);
        }
        assert!(set.encode(0).len() < 140_000, "{}", set.encode(0).len());
    }
}
