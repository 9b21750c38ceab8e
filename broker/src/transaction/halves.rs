//! The half messages that are neither committed nor rolled back, by their offset in the half queue: a pure table of numbers.
//!
//! Always true: the order of events does not matter, and neither does their repetition, so a log may be read again from any
//! earlier position. A million open transactions take 125 KB.

use std::io;

use roaring::RoaringTreemap;

use crate::state::Digest;

/// Magic of the stored form, `TRTX`, and its version.
const MAGIC: [u8; 8] = *b"TRTX\0\0\0\x01";

/// The half messages of one broker.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Halves {
    /// Every half message before this offset is known.
    next: u64,
    /// Half messages that producers are asked about.
    open: RoaringTreemap,
    /// Half messages whose checks have ended without an outcome. A request can still end them.
    given_up: RoaringTreemap,
}

impl Halves {
    /// Adds a half message, and all before it.
    pub(super) fn arrived(&mut self, offset: u64) {
        if offset >= self.next {
            // One by one: a range is stored as runs, and each transaction that ends inside one would split it in two.
            self.open.extend(self.next..=offset);
            self.next = offset + 1;
        }
    }

    /// Notes that a transaction was committed or rolled back.
    pub(super) fn ended(&mut self, offset: u64) {
        self.arrived(offset);
        self.open.remove(offset);
        self.given_up.remove(offset);
    }

    /// Ends the checks of a half message: producers were asked often enough.
    pub(super) fn give_up(&mut self, offset: u64) {
        self.arrived(offset);
        if self.open.remove(offset) {
            self.given_up.insert(offset);
        }
    }

    /// Resumes the checks of a half message.
    pub(super) fn resume(&mut self, offset: u64) {
        if self.given_up.remove(offset) {
            self.open.insert(offset);
        }
    }

    /// Forgets the half messages before this offset: the log has deleted them, so they can no longer be committed.
    pub(super) fn forget_before(&mut self, offset: u64) {
        self.next = self.next.max(offset);
        self.given_up.remove_range(..offset);
        self.open.remove_range(..offset);
    }

    /// Drops the half messages before this offset: a Java broker has ended them, or has written them again after it.
    pub(super) fn superseded_before(&mut self, offset: u64) {
        self.open.remove_range(..offset);
    }

    /// Truncates the table to the end of the half queue: a power cut took the half messages after it.
    pub(super) fn cut(&mut self, end: u64) {
        if self.next > end {
            self.next = end;
            self.open.remove_range(end..);
            self.given_up.remove_range(end..);
        }
    }

    /// Whether the transaction can still be committed or rolled back.
    pub(super) fn is_undecided(&self, offset: u64) -> bool {
        offset >= self.next || self.open.contains(offset) || self.given_up.contains(offset)
    }

    /// Whether producers are asked about it.
    pub(super) fn is_open(&self, offset: u64) -> bool {
        self.open.contains(offset)
    }

    /// Whether its checks have ended without an outcome.
    pub(super) fn is_parked(&self, offset: u64) -> bool {
        self.given_up.contains(offset)
    }

    /// The first open half messages from `offset` on.
    pub(super) fn open_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        all_from(&self.open, offset).take(count_max).collect()
    }

    /// The first parked half messages from `offset` on.
    pub(super) fn parked_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        all_from(&self.given_up, offset).take(count_max).collect()
    }

    /// The last parked half message.
    pub(super) fn last_parked(&self) -> Option<u64> {
        self.given_up.max()
    }

    /// The number of open half messages before this offset.
    pub(super) fn open_before(&self, offset: u64) -> u64 {
        offset.checked_sub(1).map_or(0, |last| self.open.rank(last))
    }

    /// The first open offset: no check is pending for anything before it.
    pub(super) fn first_open(&self) -> u64 {
        self.open.min().unwrap_or(self.next)
    }

    /// The first half message from `offset` on that a request can still end.
    pub(super) fn first_undecided(&self, offset: u64) -> Option<u64> {
        first_from(&self.open, offset).into_iter().chain(first_from(&self.given_up, offset)).min()
    }

    /// The number of open half messages, and of those whose checks have ended.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.open.len(), self.given_up.len())
    }

    /// Every half message before this offset is known.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Merges the state of another table into this one.
    pub(super) fn merge(&mut self, other: &Self) {
        if let Some(last) = other.next.checked_sub(1) {
            self.arrived(last);
        }
        self.given_up |= &self.open & &other.given_up;
        self.open -= &other.given_up;
        self.open = self.open.iter().filter(|offset| other.is_undecided(*offset)).collect();
        self.given_up = self.given_up.iter().filter(|offset| other.is_undecided(*offset)).collect();
    }

    /// The same for equal tables, however their sets are laid out.
    pub(super) fn digest(&self) -> Digest {
        let of = |name, offset| Digest::of_offset(&[name], 0, offset);
        let open = self.open.iter().map(|offset| of("open", offset));
        let given_up = self.given_up.iter().map(|offset| of("given up", offset));
        open.chain(given_up).sum::<Digest>() + of("next", self.next)
    }

    /// Magic 8, the log's position 8, next 8, open, given up.
    pub(super) fn encode(&self, position: u64) -> Vec<u8> {
        let size = 24 + self.open.serialized_size() + self.given_up.serialized_size();
        let mut bytes = Vec::with_capacity(size);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&position.to_be_bytes());
        bytes.extend_from_slice(&self.next.to_be_bytes());
        for set in [&self.open, &self.given_up] {
            set.serialize_into(&mut bytes).expect("a vector takes all bytes");
        }
        bytes
    }

    /// Reads what `encode` wrote: the log's position, and the half messages.
    pub(super) fn decode(bytes: &[u8]) -> io::Result<(u64, Self)> {
        let other = || io::Error::new(io::ErrorKind::InvalidData, "malformed list of transactions");
        let (head, mut rest) = bytes.split_first_chunk::<24>().ok_or_else(other)?;
        let long = |at: usize| head[at..].first_chunk().map_or(0, |long| u64::from_be_bytes(*long));
        if head[..8] != MAGIC {
            return Err(other());
        }
        let open = RoaringTreemap::deserialize_from(&mut rest)?;
        let given_up = RoaringTreemap::deserialize_from(&mut rest)?;
        if rest.is_empty() { Ok((long(8), Self { next: long(16), open, given_up })) } else { Err(other()) }
    }
}

/// The first offset of a set from `offset` on.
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

    fn replay(halves: &mut Halves, events: &[Event]) {
        for event in events {
            match event {
                Event::Arrived(offset) => halves.arrived(*offset),
                Event::Ended(offset) => halves.ended(*offset),
            }
        }
    }

    fn event() -> impl Strategy<Value = Event> {
        (0..40_u64, any::<bool>())
            .prop_map(|(offset, ended)| if ended { Event::Ended(offset) } else { Event::Arrived(offset) })
    }

    proptest! {
        #[test]
        fn a_log_may_be_read_again_from_any_earlier_place(
            events in prop::collection::vec(event(), 0..60), from in 0..60_usize, seed: u64,
        ) {
            let mut once = Halves::default();
            replay(&mut once, &events);
            let mut again = once.clone();
            replay(&mut again, &events[from.min(events.len())..]);
            prop_assert_eq!(&again, &once);
            let mut mixed = events.clone();
            let count = mixed.len().max(1);
            mixed.rotate_left(seed as usize % count);
            let mut other = Halves::default();
            replay(&mut other, &mixed);
            prop_assert_eq!(&other, &once);
            let (position, read) = Halves::decode(&once.encode(seed)).unwrap();
            prop_assert_eq!((position, read), (seed, once));
        }

        #[test]
        fn bytes_that_are_no_list_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Halves::decode(&bytes).is_err());
        }
    }

    #[test]
    fn a_transaction_without_further_checks_can_still_be_ended_once() {
        let mut halves = Halves::default();
        halves.arrived(3);
        halves.give_up(1);
        assert_eq!((halves.counts(), halves.first_open()), ((3, 1), 0));
        assert!(halves.is_undecided(1) && !halves.is_open(1));
        halves.resume(1);
        assert!(halves.is_open(1));
        halves.give_up(1);
        halves.ended(1);
        halves.give_up(1);
        halves.resume(1);
        assert!(!halves.is_undecided(1), "what has ended stays so");
        assert!(halves.is_undecided(9), "it has no outcome yet");
    }

    #[test]
    fn what_the_log_has_deleted_or_lost_is_forgotten() {
        let mut halves = Halves::default();
        halves.arrived(9);
        halves.ended(0);
        halves.give_up(2);
        assert_eq!((halves.open_before(0), halves.open_before(5)), (0, 3));
        halves.forget_before(5);
        assert!(!halves.is_undecided(2) && halves.is_undecided(5));
        assert_eq!(halves.first_undecided(0), Some(5));
        halves.ended(9);
        halves.cut(8);
        assert!(halves.is_undecided(9), "another half message will have this offset");
        halves.arrived(9);
        assert_eq!(halves.open_from(7, 9), [7, 8, 9]);
    }

    #[test]
    fn what_two_logs_say_is_put_together() {
        let (mut one, mut other) = (Halves::default(), Halves::default());
        one.arrived(5);
        one.ended(0);
        one.ended(3);
        other.give_up(3);
        other.arrived(7);
        other.ended(1);
        other.give_up(2);
        one.merge(&other);
        assert_eq!(one.open_from(0, 9), [4, 5, 6, 7]);
        assert_eq!(one.counts(), (4, 1));
        let before = one.clone();
        one.merge(&other);
        assert_eq!(one, before);
    }

    #[test]
    fn a_million_open_transactions_take_125_kilobytes() {
        let mut halves = Halves::default();
        halves.arrived(999_999);
        for offset in (0..1_000_000).step_by(2) {
            halves.ended(offset);
        }
        assert!(halves.encode(0).len() < 140_000, "{}", halves.encode(0).len());
    }
}
