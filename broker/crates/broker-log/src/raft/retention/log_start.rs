//! The start of the group's log: everything before it is deleted, and a replica must have everything behind it.
//!
//! Always true: it never goes back. The table is empty until the group has deleted something.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use runtime::watch;

use crate::state::{Change, Effect, StateError, Table, TableId, decode, encode};

const TABLE: TableId = TableId::LogStart;

/// The table. A change and a snapshot are both the position.
#[derive(Debug)]
pub struct LogStart {
    recorded: AtomicU64,
    /// Also counts a leader's decision that the log has not recorded: it has no room for the entry, or this replica lags.
    known: AtomicU64,
    /// Where the group serves from until its migration has the report of every member; 0 otherwise. Nothing is deleted because of it.
    pub(in crate::raft) presumed: Arc<AtomicU64>,
    /// Notified when one of them has changed, or a snapshot has replaced the log.
    pub(in crate::raft) changed: watch::Sender<()>,
    /// Whether this replica has no space for the segments that it lacks, and restarts of the others need not wait for that.
    pub(in crate::raft) stays_incomplete: AtomicBool,
}

impl Default for LogStart {
    fn default() -> Self {
        let [recorded, known] = [0; 2].map(AtomicU64::new);
        Self {
            recorded,
            known,
            presumed: Arc::default(),
            changed: watch::Sender::new(()),
            stays_incomplete: AtomicBool::new(false),
        }
    }
}

impl LogStart {
    /// The change that records a start.
    pub(in crate::raft) fn record(position: u64) -> Change {
        Change::new(TABLE, &position)
    }

    pub(in crate::raft) fn stays_incomplete(&self) -> bool {
        self.stays_incomplete.load(Ordering::Relaxed)
    }

    pub(in crate::raft) fn recorded(&self) -> u64 {
        self.recorded.load(Ordering::Acquire)
    }

    pub(in crate::raft) fn get(&self) -> u64 {
        self.known.load(Ordering::Acquire)
    }

    /// The position from which a replica must have the log to be complete.
    pub(in crate::raft) fn needed_from(&self) -> u64 {
        self.get().max(self.presumed.load(Ordering::Acquire))
    }

    /// Notes what a leader has decided.
    pub(in crate::raft) fn advance(&self, position: u64) {
        if self.known.fetch_max(position, Ordering::AcqRel) < position {
            self.notify();
        }
    }

    pub(in crate::raft) fn presume(&self, position: u64) {
        if self.presumed.swap(position, Ordering::AcqRel) != position {
            self.notify();
        }
    }

    pub(in crate::raft) fn notify(&self) {
        self.changed.send_if_modified(|()| true);
    }
}

impl Table for LogStart {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let position = decode(TABLE, change)?;
        self.recorded.fetch_max(position, Ordering::AcqRel);
        self.advance(position);
        Ok(Vec::new())
    }

    /// Without bytes while it is empty, so that digests equal those of releases that lack the table.
    fn snapshot(&self) -> Vec<u8> {
        Some(self.recorded())
            .filter(|position| *position > 0)
            .map_or_else(Vec::new, |position| encode(&position))
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let position = if snapshot.is_empty() { 0 } else { decode(TABLE, snapshot)? };
        self.recorded.store(position, Ordering::Release);
        self.known.fetch_max(position, Ordering::AcqRel);
        self.notify();
        Ok(())
    }
}
