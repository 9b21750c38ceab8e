//! Brings metadata tables and consume queues to the same log position, at startup and when a snapshot is installed.
//!
//! The saved tables are the commit point (docs/design/storage.md#a-replica). Queues that lag them catch up from the
//! log. Queues that are ahead, or whose files are lost, are rebuilt. Invariant: every replica applies a given entry to
//! exactly the same state.

use disk::{Bug, RareBranch, Segments, planted, record_coverage};
use raft_log::{RecoveredLog, SinkError, SnapshotRestore};
use store::{MessageStore, QueueEndsPolicy};

use super::snapshot::{self, SnapshotEnds};
use super::state_file::{LoadedState, SavedState};
use crate::state::ShadowedTables;

/// The position up to which this replica has applied the log, or has saved its tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::raft) struct AppliedPoint {
    /// `None` while the tables are still those of the *classic store* (a master's) from which the group started.
    pub(in crate::raft) index: Option<u64>,
    pub(in crate::raft) position: u64,
}

impl From<&SavedState> for AppliedPoint {
    fn from(saved: &SavedState) -> Self {
        Self { index: saved.index, position: saved.position }
    }
}

pub(in crate::raft) struct DerivedState<'a> {
    pub(in crate::raft) store: &'a MessageStore,
    pub(in crate::raft) segments: &'a Segments,
    pub(in crate::raft) tables: &'a ShadowedTables,
}

impl DerivedState<'_> {
    /// Recovers the state of a store that was just opened, and returns its position; `None` before the first entry.
    /// `log` is `None` for the legacy log format, whose replay skips what the queues already have.
    pub(in crate::raft) fn recover(
        &self,
        loaded: Option<&LoadedState>,
        log: Option<&RecoveredLog>,
    ) -> Result<Option<AppliedPoint>, SinkError> {
        let (store, log_start) = (self.store, self.segments.start());
        // `planted` injects a bug for the tests; it is false in a release.
        let snapshot = log.and_then(RecoveredLog::snapshot).filter(|_| !planted(Bug::MetadataOutlivesLog));
        let classic_store_end = log.and_then(RecoveredLog::classic_store_end);
        // The saved tables can lie outside the log during a snapshot install, or after the log lost its tail. Without a
        // snapshot, they are the only copy of a classic store's tables.
        let is_replaceable = snapshot.is_some() || classic_store_end.is_none();
        let log_end = log.filter(|_| is_replaceable).map_or(u64::MAX, RecoveredLog::end);
        let in_log = log_start..=log_end.min(self.segments.end());
        let loaded = loaded
            .filter(|loaded| in_log.contains(&loaded.last().position) || planted(Bug::MetadataOutlivesLog));
        let point = loaded.map(|loaded| AppliedPoint::from(loaded.last()));
        let position = point.map(|point| point.position).or(classic_store_end).unwrap_or(log_start);
        // Queues cannot be rolled back to the saved tables, so those that are ahead are rebuilt.
        let is_ahead = store.applied() > position && log.is_some() && !planted(Bug::SnapshotAhead);
        if is_ahead {
            record_coverage(RareBranch::QueuesAheadOfTables);
            let queues = store.applied();
            tracing::warn!(
                queues,
                tables = position,
                "the consume queues are ahead of the saved metadata; rebuilding them"
            );
        }
        match snapshot.filter(|_| is_ahead || point.is_none() || store.applied() <= log_start) {
            // The saved tables are missing or older than the snapshot.
            Some(snapshot) if point.is_none() || position < snapshot.next_position => {
                record_coverage(RareBranch::StartFromSnapshot);
                return self.install(&snapshot, log).map(Some);
            }
            // The saved tables are usable; only the queues start again from the snapshot.
            Some(snapshot) => {
                self.rebuild_queues(&snapshot, snapshot::queue_ends(snapshot.state)?, log)?;
            }
            None if is_ahead => store.reset_queues(log_start, QueueEndsPolicy::Retain)?,
            None => {}
        }
        loaded.map_or(Ok(()), |loaded| loaded.restore(self.tables))?;
        if store.applied() < position {
            record_coverage(RareBranch::QueuesBehindTables);
            let from = store.applied().max(log_start);
            self.apply_log(from, position, log)?;
            if classic_store_end.is_some() || log.is_none() {
                store.clear_deleted_topics()?;
            }
        }
        if point.is_some() {
            // The tables were saved after the log was synced. The store may now write the checkpoint that belongs to them.
            store.on_log_flushed(position);
        }
        Ok(point)
    }

    pub(in crate::raft) fn install(
        &self,
        snapshot: &SnapshotRestore<'_>,
        log: Option<&RecoveredLog>,
    ) -> Result<AppliedPoint, SinkError> {
        let ends = snapshot::restore_snapshot(self.tables, snapshot.state)?;
        self.rebuild_queues(snapshot, ends, log)?;
        Ok(AppliedPoint { index: Some(snapshot.last.index), position: snapshot.next_position })
    }

    /// Rebuilds the queues up to a snapshot, which also has the ends of fully expired queues.
    fn rebuild_queues(
        &self,
        snapshot: &SnapshotRestore<'_>,
        ends: SnapshotEnds,
        log: Option<&RecoveredLog>,
    ) -> Result<(), SinkError> {
        self.store.reset_queues(snapshot.first_position, QueueEndsPolicy::Discard)?;
        self.apply_log(snapshot.first_position, snapshot.next_position, log)?;
        self.store.set_queue_ends(&ends.queues)?;
        Ok(self.store.set_light_ends(ends.light)?)
    }

    /// At startup, `log` verifies the checksums of each part just before it is applied, so that the disk reads it once.
    fn apply_log(&self, from: u64, to: u64, log: Option<&RecoveredLog>) -> Result<(), SinkError> {
        let mut checked = Ok(from);
        let mut is_intact = |position| {
            while let (Some(log), &Ok(end)) = (log, &checked)
                && end <= position
            {
                checked = log.verify_next_chunk(end, to);
            }
            checked.is_ok()
        };
        let applied = self.store.apply_checked_log(
            from,
            to,
            &|entry| self.tables.deleted_topics(entry),
            &mut is_intact,
        );
        checked?;
        Ok(applied?)
    }
}
