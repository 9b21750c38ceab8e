//! What a broker remembers in order to record a group's first offset in a queue (docs/design/consumers.md#initial-offsets).
//!
//! Always true: the clients that have asked are forgotten when the leader changes, because their first pulls may have gone elsewhere.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::Mutex;

use super::QueueConsumer;

/// The most entries. With one more, all are forgotten.
const ENTRIES_MAX: usize = 500_000;

/// Keeps only hashes of names, so that a client which asks about many queues takes little memory.
#[derive(Debug, Default)]
pub(crate) struct FirstPulls {
    /// The clients that have asked for an offset which their group lacks, with the offset of the response, if that had one.
    expected: Mutex<HashMap<u64, Option<i64>>>,
}

impl FirstPulls {
    /// Expects the first pull of a client that has asked for its group's offset. `answered` is where the broker told it to begin.
    pub(crate) fn expect(&self, consumer: QueueConsumer<'_>, returned_offset: Option<i64>) {
        let mut expected = self.expected.lock();
        if expected.len() >= ENTRIES_MAX {
            expected.clear();
        }
        expected.insert(key_of(consumer), returned_offset);
    }

    /// Whether this client's first pull is expected.
    pub(crate) fn is_expected(&self, consumer: QueueConsumer<'_>) -> bool {
        self.expected.lock().contains_key(&key_of(consumer))
    }

    /// Where the group begins, if a pull at `offset` is the expected one.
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

/// Stands for names in a table that must stay small.
pub(crate) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
