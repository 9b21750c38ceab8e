//! What a leader keeps in memory about consumer groups that are about to start on a topic, or have just started.
//!
//! It stores only hashes of names, and a limited number of entries.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

use crate::metadata::consumer_offset::{GroupStart, hash_of};

const ENTRIES_MAX: usize = 100_000;
/// For this long, one round of requests to the other broker names serves all consumers of a group.
const FRESH_TTL: Duration = Duration::from_secs(10);

/// The requests to the other broker names about one group, shared by all its consumers. Yields the addresses of the
/// brokers that set their marks.
pub(super) type Round = Arc<OnceCell<Vec<String>>>;

/// The log position at which a group will start, if its consumers go on to consume.
#[derive(Debug, Clone, Copy, Default)]
struct StartMark {
    start: GroupStart,
    /// Whether the group has started at this mark.
    is_used: bool,
}

#[derive(Debug, Default)]
pub(super) struct StartMarks {
    /// By group and topic.
    marks: TimedMap<StartMark>,
    /// By group and topic.
    rounds: TimedMap<Round>,
    /// By client, topic and queue: the end that the queue had at the start position of the client's group.
    ends: TimedMap<i64>,
}

impl StartMarks {
    pub(super) fn get(&self, group: &str, topic: &str) -> Option<GroupStart> {
        self.marks.0.get(&hash_of((group, topic))).map(|(mark, _)| mark.start)
    }

    pub(super) fn unused(&self, group: &str, topic: &str) -> Option<GroupStart> {
        let (mark, _) = self.marks.0.get(&hash_of((group, topic)))?;
        (!mark.is_used).then_some(mark.start)
    }

    /// Sets a mark, unless a recent one has an earlier position. A stale mark may belong to a client that never
    /// consumed.
    pub(super) fn set(&mut self, group: &str, topic: &str, start: GroupStart, now: Instant) {
        let key = hash_of((group, topic));
        let recent = self.marks.fresh(key, now).filter(|recent| !recent.is_used);
        if recent.is_none_or(|recent| recent.start.position > start.position) {
            self.marks.insert(key, StartMark { start, is_used: false }, now);
        }
    }

    /// Records that the group starts at its mark, and returns that mark once.
    pub(super) fn take(&mut self, group: &str, topic: &str) -> Option<GroupStart> {
        let (mark, _) = self.marks.0.get_mut(&hash_of((group, topic))).filter(|(mark, _)| !mark.is_used)?;
        mark.is_used = true;
        Some(mark.start)
    }

    /// The recent round for this group, or a new one.
    pub(super) fn round(&mut self, group: &str, topic: &str, now: Instant) -> Round {
        let key = hash_of((group, topic));
        self.rounds.fresh(key, now).cloned().unwrap_or_else(|| {
            let round = Round::default();
            self.rounds.insert(key, Arc::clone(&round), now);
            round
        })
    }

    /// Removes the round of a group that has started, and returns its result.
    pub(super) fn end_round(&mut self, group: &str, topic: &str) -> Vec<String> {
        let round = self.rounds.0.remove(&hash_of((group, topic)));
        round.and_then(|(round, _)| round.get().cloned()).unwrap_or_default()
    }

    pub(super) fn has_finished_round(&self, group: &str, topic: &str, now: Instant) -> bool {
        self.rounds.fresh(hash_of((group, topic)), now).is_some_and(|round| round.initialized())
    }

    /// Records the result for a client's next max-offset query.
    pub(super) fn set_query_cap(
        &mut self,
        client: SocketAddr,
        topic: &str,
        queue: u32,
        end: i64,
        now: Instant,
    ) {
        self.ends.insert(hash_of((client, topic, queue)), end, now);
    }

    /// Takes the value recorded by [`Self::set_query_cap`], unless it has expired.
    pub(super) fn take_query_cap(
        &mut self,
        client: SocketAddr,
        topic: &str,
        queue: u32,
        now: Instant,
    ) -> Option<i64> {
        let (end, at) = self.ends.0.remove(&hash_of((client, topic, queue)))?;
        (now < at + FRESH_TTL).then_some(end)
    }
}

/// Values by hash, each with the time of its insertion.
#[derive(Debug, Default)]
struct TimedMap<T>(HashMap<u64, (T, Instant)>);

impl<T> TimedMap<T> {
    fn insert(&mut self, key: u64, value: T, now: Instant) {
        if self.0.len() >= ENTRIES_MAX {
            // Evict the older half: the newest entries belong to requests in flight.
            let mut times = Vec::from_iter(self.0.iter().map(|(key, (_, at))| (*at, *key)));
            let (older, ..) = times.select_nth_unstable(ENTRIES_MAX / 2);
            for (_, key) in older {
                self.0.remove(key);
            }
        }
        self.0.insert(key, (value, now));
    }

    fn fresh(&self, key: u64, now: Instant) -> Option<&T> {
        self.0.get(&key).filter(|(_, at)| now < *at + FRESH_TTL).map(|(value, _)| value)
    }
}
