//! What a leader remembers of consumer groups that are about to begin a topic. Time is an argument.
//!
//! Always true: it keeps only hashes of names, and forgets all entries of a kind when there are too many. A group without a mark gets
//! old messages, and skips none.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::OnceCell;

use crate::consumer_offset::hash_of;

/// The most entries of each kind.
const ENTRIES_MAX: usize = 100_000;
/// For so long, the outcome of a question to the other broker names serves all consumers of a group.
const FRESH_FOR: Duration = Duration::from_secs(10);

/// A question to the other broker names. All consumers of a group wait for the same one.
pub(super) type Round = Arc<OnceCell<()>>;

/// The marks, and the questions that lead to them.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// By group and topic: where the log ended while the group had begun nowhere.
    positions: Entries<u64>,
    /// By group and topic: the question that is in flight, or has led to no mark.
    rounds: Entries<Round>,
    /// By client, topic and queue: the end that the queue had at the mark of the client's group.
    ends: Entries<i64>,
}

impl Marks {
    /// Replaces an earlier mark, which may be that of a client that has never begun.
    pub(super) fn add(&mut self, group: &str, topic: &str, position: u64, now: Instant) {
        let key = hash_of((group, topic));
        self.positions.insert(key, position, now);
        self.rounds.0.remove(&key);
    }

    pub(super) fn get(&self, group: &str, topic: &str) -> Option<u64> {
        self.positions.0.get(&hash_of((group, topic))).map(|(position, _)| *position)
    }

    pub(super) fn is_fresh(&self, group: &str, topic: &str, now: Instant) -> bool {
        self.positions.fresh(hash_of((group, topic)), now).is_some()
    }

    pub(super) fn remove(&mut self, group: &str, topic: &str) {
        self.positions.0.remove(&hash_of((group, topic)));
    }

    /// The recent question about this group, or a new one.
    pub(super) fn round(&mut self, group: &str, topic: &str, now: Instant) -> Round {
        let key = hash_of((group, topic));
        self.rounds.fresh(key, now).cloned().unwrap_or_else(|| {
            let round = Round::default();
            self.rounds.insert(key, Arc::clone(&round), now);
            round
        })
    }

    /// Remembers what a client gets if it next asks for the end of a queue.
    pub(super) fn add_end(&mut self, client: SocketAddr, queue: (&str, u32), end: i64, now: Instant) {
        self.ends.insert(hash_of((client, queue)), end, now);
    }

    /// Returns that end once.
    pub(super) fn take_end(&mut self, client: SocketAddr, queue: (&str, u32), now: Instant) -> Option<i64> {
        let (end, at) = self.ends.0.remove(&hash_of((client, queue)))?;
        (now < at + FRESH_FOR).then_some(end)
    }
}

/// Values by hash, each with the time of its insertion.
#[derive(Debug, Default)]
struct Entries<T>(HashMap<u64, (T, Instant)>);

impl<T> Entries<T> {
    fn insert(&mut self, key: u64, value: T, now: Instant) {
        if self.0.len() >= ENTRIES_MAX {
            self.0.clear();
        }
        self.0.insert(key, (value, now));
    }

    fn fresh(&self, key: u64, now: Instant) -> Option<&T> {
        self.0.get(&key).filter(|(_, at)| now < *at + FRESH_FOR).map(|(value, _)| value)
    }
}
