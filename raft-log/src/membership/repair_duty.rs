//! After an operator has restarted the Raft group from another replica's data, tracks whether that *successor* still needs this
//! replica's store to repair its log. Once it does not, the store can be removed.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::membership::marker_file::MarkerFile;

/// A successor that still verifies its log connects within this time. Another member may report the take-over first.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the successor last requested repairs. Persisted, because the successor may be down too.
#[derive(Debug, Default)]
pub(crate) struct RepairDuty {
    marker: MarkerFile,
    /// The deadline for a successor's first connection.
    expected_until: Mutex<Option<Instant>>,
}

impl RepairDuty {
    pub(crate) fn new(marker: MarkerFile) -> Self {
        Self { marker, expected_until: Mutex::default() }
    }

    /// Records that this store has learned of a new successor. An earlier successor's needs no longer count.
    pub(crate) fn expect_successor_contact(&self, now: Instant) {
        self.record_successor_contact(false);
        *self.expected_until.lock() = Some(now + FIRST_CALL_TIMEOUT);
    }

    pub(crate) fn record_successor_contact(&self, needs_repairs: bool) {
        let saved = match (needs_repairs, self.marker.is_set()) {
            (true, false) => self.marker.set(),
            (true, true) => Ok(()),
            (false, _) => self.marker.clear(),
        };
        if let Err(error) = saved {
            tracing::warn!(%error, "failed to record whether the next generation needs this store for repairs");
        }
        *self.expected_until.lock() = None;
    }

    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.expected_until.lock().is_some_and(|until| now < until) || self.marker.is_set()
    }
}
