//! The replicated start position of a Raft group's log: everything before it is deleted, and a replica must have everything after
//! it.
//!
//! Invariant: the start never decreases. The table is empty until the group has deleted something.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use runtime::watch;

use crate::state::{Change, Effect, StateError, Table, TableId, decode, encode};

const TABLE: TableId = TableId::LogStart;

/// The table of the log start. Both a change and a snapshot are just the position.
#[derive(Debug)]
pub struct LogStart {
    /// The start in the applied log.
    applied_start: AtomicU64,
    /// Like `applied_start`, but includes a leader's decision that is not applied here: the entry did not fit, or this
    /// replica lags.
    known: AtomicU64,
    /// The provisional start while an old group upgrades, until every member has reported its first segment; otherwise 0.
    /// It deletes nothing.
    pub(in crate::raft) presumed: Arc<AtomicU64>,
    /// Notified when a start changes, or a snapshot replaces the log.
    pub(in crate::raft) changed: watch::Sender<()>,
    /// Whether this replica has no space for its missing segments, so restarts of the others need not wait for it.
    pub(in crate::raft) has_no_space_to_backfill: AtomicBool,
}

impl Default for LogStart {
    fn default() -> Self {
        let [applied_start, known] = [0; 2].map(AtomicU64::new);
        Self {
            applied_start,
            known,
            presumed: Arc::default(),
            changed: watch::Sender::new(()),
            has_no_space_to_backfill: AtomicBool::new(false),
        }
    }
}

impl LogStart {
    pub(in crate::raft) fn change_to(position: u64) -> Change {
        Change::new(TABLE, &position)
    }

    pub(in crate::raft) fn has_no_space_to_backfill(&self) -> bool {
        self.has_no_space_to_backfill.load(Ordering::Relaxed)
    }

    pub(in crate::raft) fn applied_start(&self) -> u64 {
        self.applied_start.load(Ordering::Acquire)
    }

    pub(in crate::raft) fn get(&self) -> u64 {
        self.known.load(Ordering::Acquire)
    }

    pub(in crate::raft) fn log_start_needed_to_serve(&self) -> u64 {
        self.get().max(self.presumed.load(Ordering::Acquire))
    }

    /// Adopts a leader's decision.
    pub(in crate::raft) fn advance(&self, position: u64) {
        if self.known.fetch_max(position, Ordering::AcqRel) < position {
            self.notify();
        }
    }

    pub(in crate::raft) fn set_presumed_start(&self, position: u64) {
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
        self.applied_start.fetch_max(position, Ordering::AcqRel);
        self.advance(position);
        Ok(Vec::new())
    }

    /// No bytes while empty, so that digests match those of releases without this table.
    fn snapshot(&self) -> Vec<u8> {
        Some(self.applied_start())
            .filter(|position| *position > 0)
            .map_or_else(Vec::new, |position| encode(&position))
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let position = if snapshot.is_empty() { 0 } else { decode(TABLE, snapshot)? };
        self.applied_start.store(position, Ordering::Release);
        self.known.fetch_max(position, Ordering::AcqRel);
        self.notify();
        Ok(())
    }
}
