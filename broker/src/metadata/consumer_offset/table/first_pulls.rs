//! Tracks clients whose first pull determines their group's initial offset in a queue
//! (docs/design/consumers.md#initial-offsets).
//!
//! Invariant: the entries are cleared when the leader changes, because the first pulls may have gone to another
//! replica.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::Mutex;

use super::QueueConsumer;

/// At this many entries, all are evicted.
const ENTRIES_MAX: usize = 500_000;

/// Stores only hashes of names, so that a client which queries many queues takes little memory.
#[derive(Debug, Default)]
pub(crate) struct FirstPulls {
    /// The clients that queried an offset that their group does not have, each with the offset returned to it, if any.
    expected: Mutex<HashMap<u64, Option<i64>>>,
}

impl FirstPulls {
    /// Expects the first pull of a client that queried its group's offset. `returned_offset` is where the broker told
    /// it to start.
    pub(crate) fn expect(&self, consumer: QueueConsumer<'_>, returned_offset: Option<i64>) {
        let mut expected = self.expected.lock();
        if expected.len() >= ENTRIES_MAX {
            expected.clear();
        }
        expected.insert(key_of(consumer), returned_offset);
    }

    pub(crate) fn is_expected(&self, consumer: QueueConsumer<'_>) -> bool {
        self.expected.lock().contains_key(&key_of(consumer))
    }

    /// The group's initial offset, if the pull at `offset` is the expected first pull.
    pub(crate) fn take(&self, consumer: QueueConsumer<'_>, offset: i64) -> Option<i64> {
        let returned_offset = self.expected.lock().remove(&key_of(consumer))?;
        Some(returned_offset.map_or(offset, |returned_offset| returned_offset.min(offset)))
    }

    pub(super) fn clear(&self) {
        self.expected.lock().clear();
    }
}

/// The address identifies a client, also in a request that a follower has forwarded.
fn key_of(QueueConsumer { group, topic, queue, caller }: QueueConsumer<'_>) -> u64 {
    hash_of((caller.address(), group, topic, queue))
}

/// A hash that replaces names as the key of a table that must stay small.
pub(crate) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
