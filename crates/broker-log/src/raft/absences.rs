//! For how long the voters have not answered this replica's requests for their reports.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// For each silent voter, the first request in a row that it has not answered.
#[derive(Debug, Default)]
pub(super) struct Absences(Mutex<BTreeMap<u64, Instant>>);

impl Absences {
    /// Records the voters that have not answered now. The others are back.
    pub(super) fn record(&self, silent: impl Iterator<Item = u64>, now: Instant) {
        let mut since = self.0.lock();
        *since = silent.map(|node| (node, since.get(&node).copied().unwrap_or(now))).collect();
    }

    pub(super) fn lengths(&self, now: Instant) -> BTreeMap<u64, Duration> {
        self.0.lock().iter().map(|(node, since)| (*node, now.saturating_duration_since(*since))).collect()
    }
}
