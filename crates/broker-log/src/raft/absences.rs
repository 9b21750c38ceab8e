//! For how long each voter has been of no use to a majority: it does not answer this replica, or answers and copies nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// What the requests for the voters' reports have shown.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// For each absent voter, the first request in a row at which it was absent.
    since: Mutex<BTreeMap<u64, Instant>>,
    /// How far each voter had applied the log at its last answer.
    ends: Mutex<BTreeMap<u64, u64>>,
}

impl Absences {
    /// Records how far a voter has applied the log. Returns whether it has come no further since its last answer.
    pub(super) fn stands_still(&self, node: u64, end: u64) -> bool {
        self.ends.lock().insert(node, end) >= Some(end)
    }

    /// Records the voters that are absent now. The others are back.
    pub(super) fn record(&self, absent: impl Iterator<Item = u64>, now: Instant) {
        let mut since = self.since.lock();
        *since = absent.map(|node| (node, since.get(&node).copied().unwrap_or(now))).collect();
    }

    pub(super) fn lengths(&self, now: Instant) -> BTreeMap<u64, Duration> {
        self.since.lock().iter().map(|(node, since)| (*node, now.saturating_duration_since(*since))).collect()
    }
}
