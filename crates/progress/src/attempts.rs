//! Replays the result of a retried receive, identified by its attempt id
//! (docs/design/consumers.md#repeated-receives).
//!
//! A client retries a receive whose response it did not get, and the original request may arrive after the retry. The
//! leader cannot tell which of them has the live connection.
//!
//! Invariant: all requests with one attempt id get the same messages with the same receipt handles, so none invalidates
//! another's.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::{Delivery, LeaseOwner};

/// Messages that are given back unprocessed become visible after this delay, so that the next pop gets all of them.
pub const RETURN_DELAY_MS: i64 = 20;
/// How long an attempt's result is cached. The Java client reuses an id until it gets messages. So if the messages of
/// a lost response went to another consumer, it gets none for this long.
const ATTEMPT_TTL: Duration = Duration::from_secs(55);
/// The capacity of the cache.
const ATTEMPTS_MAX: usize = 1 << 16;

/// A hash of an attempt id with its consumer group, topic and consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AttemptKey(u64);

impl AttemptKey {
    /// The key of a consumer's receive from a topic.
    pub fn new(group: &str, topic: &str, owner: LeaseOwner, id: &str) -> Self {
        Self(hash((group, topic, owner, id)))
    }
}

/// The messages that an attempt received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptResult {
    /// The time of the delivery.
    pub popped_ms: i64,
    /// Queue and offset of each message. Empty for an ordered delivery, which stores its attempt id itself.
    pub offsets: Vec<(u32, u64)>,
}

/// The latest attempts that got messages from this leader.
#[derive(Debug, Default)]
pub struct AttemptCache {
    results: HashMap<AttemptKey, AttemptResult>,
    /// The keys of `results`, oldest first.
    order: VecDeque<(Instant, AttemptKey)>,
    /// The deliveries that went into more than one response: their time, and a hash of their group.
    repeated: BTreeSet<(i64, u64)>,
}

impl AttemptCache {
    /// Records an attempt's result.
    pub fn add(&mut self, key: AttemptKey, result: AttemptResult, now: Instant) {
        if self.results.insert(key, result).is_none() {
            self.order.push_back((now, key));
        }
        self.expire(now);
    }

    /// An attempt's result, unless it was evicted.
    pub fn get(&self, key: AttemptKey) -> Option<&AttemptResult> {
        self.results.get(&key)
    }

    /// Records that a group's delivery at `popped_ms` is replayed in another response.
    pub fn record_replay(&mut self, group: &str, popped_ms: i64) {
        if self.repeated.len() >= ATTEMPTS_MAX {
            self.repeated.pop_first();
        }
        self.repeated.insert((popped_ms, hash(group)));
    }

    /// Whether a delivery was replayed. If so, the consumer may have the messages even though one of the responses
    /// could not be written.
    pub fn was_replayed(&self, group: &str, popped_ms: i64) -> bool {
        self.repeated.contains(&(popped_ms, hash(group)))
    }

    /// Evicts old attempts.
    pub fn expire(&mut self, now: Instant) {
        debug_assert!(self.order.len() == self.results.len(), "`order` lists each cached attempt once");
        while let Some(&(at, key)) = self.order.front()
            && (self.order.len() > ATTEMPTS_MAX || now.saturating_duration_since(at) > ATTEMPT_TTL)
        {
            self.order.pop_front();
            self.results.remove(&key);
        }
    }
}

pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Decides what a receive with an attempt id gets. `T` identifies a message.
#[derive(Debug)]
pub struct ReplayCheck<T> {
    owner: LeaseOwner,
    now_ms: i64,
    to_replay: Vec<(T, Delivery)>,
    /// Whether a message of the attempt is due for redelivery: it was given back, or its invisible time is over.
    is_due: bool,
}

/// The result of a [`ReplayCheck`].
#[derive(Debug, PartialEq, Eq)]
pub enum ReplayDecision<T> {
    /// Replay these messages. There is at least one, and all have the same delivery time.
    Replay(Vec<(T, Delivery)>),
    /// Return nothing: the consumer got its response, or the messages went to another consumer.
    Finished,
    /// Treat the request as a new receive.
    NewReceive,
}

impl<T> ReplayCheck<T> {
    /// Starts the check of a receive by `owner`.
    pub fn new(owner: LeaseOwner, now_ms: i64) -> Self {
        Self { owner, now_ms, to_replay: Vec::new(), is_due: false }
    }

    /// Adds the attempt's unacked messages, each with its last delivery, up to the first that cannot be replayed.
    pub fn add(&mut self, open: impl IntoIterator<Item = (T, Delivery)>) {
        for (message, last) in open {
            let is_due = last.visible_ms <= self.now_ms.saturating_add(RETURN_DELAY_MS);
            let is_other_delivery =
                self.to_replay.first().is_some_and(|(_, first)| first.popped_ms != last.popped_ms);
            self.is_due |= is_due;
            // `is_back`: the consumer has given the message back, to schedule a retry.
            if is_due || is_other_delivery || last.is_back || last.held_by != self.owner {
                return;
            }
            self.to_replay.push((message, last));
        }
    }

    /// Decides the response. `is_known` says whether [`AttemptCache`] has the attempt. Only a push consumer can get
    /// `Finished`, because other consumers may reuse an id after a response.
    pub fn decide(self, is_known: bool) -> ReplayDecision<T> {
        if !self.to_replay.is_empty() {
            debug_assert!(
                self.to_replay.windows(2).all(|two| two[0].1.popped_ms == two[1].1.popped_ms),
                "the replayed messages belong to one delivery"
            );
            ReplayDecision::Replay(self.to_replay)
        } else if is_known && !self.is_due && self.owner.is_client() {
            ReplayDecision::Finished
        } else {
            ReplayDecision::NewReceive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_are_evicted_by_age_and_by_count() {
        let (mut attempts, start) = (AttemptCache::default(), Instant::now());
        let key = |number: usize| AttemptKey::new("G", "T", LeaseOwner::default(), &number.to_string());
        (0..=ATTEMPTS_MAX).for_each(|number| attempts.add(key(number), AttemptResult::default(), start));
        assert_eq!([0, 1].map(|number| attempts.get(key(number)).is_some()), [false, true]);
        attempts.expire(start + 2 * ATTEMPT_TTL);
        assert!(attempts.results.is_empty());
    }

    #[test]
    fn a_repeated_receive_gets_what_its_consumer_still_holds_and_nothing_after_the_ack() {
        let held_by = LeaseOwner::from_client_id(Some("c"));
        let held = Delivery { popped_ms: 5, visible_ms: 900, count: 1, is_back: false, held_by };
        let returned = Delivery { visible_ms: 110, held_by: LeaseOwner::SUSPENDED, ..held };
        let hidden = Delivery { held_by: LeaseOwner::default(), ..held };
        let decide = |open: &[Delivery], is_known| {
            let mut check = ReplayCheck::new(held_by, 100);
            check.add(open.iter().copied().enumerate());
            check.decide(is_known)
        };
        assert_eq!(decide(&[held, returned, held], false), ReplayDecision::Replay(vec![(0, held)]));
        assert_eq!(decide(&[returned, held], true), ReplayDecision::NewReceive);
        assert_eq!(decide(&[hidden, held], true), ReplayDecision::Finished);
        assert_eq!(
            [decide(&[], true), decide(&[], false)],
            [ReplayDecision::Finished, ReplayDecision::NewReceive]
        );
    }
}
