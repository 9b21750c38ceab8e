//! Suspends applying while a replica's state (consume queues and metadata) differs from its group's, until it has
//! another replica's state. Its log keeps growing meanwhile.
//!
//! Invariant: nothing is saved while the state may be wrong, so a restart resumes from the earlier state.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use disk::StagedSegment;
use raft_log::{AppliedEntry, RaftLog, SinkError, SnapshotRestore};

use super::Applier;
use crate::raft::applying::snapshot::FrozenSnapshot;

const READ_BYTES: usize = 4 << 20;

/// A panic has left the state half changed.
#[derive(Debug, thiserror::Error)]
#[error("panic: {0}")]
struct Panicked(String);

#[derive(Debug, Default)]
pub(super) struct Suspension {
    is_suspended: bool,
    /// The last entry that the log has delivered, applied or not.
    committed: Option<u64>,
}

impl Applier {
    pub(in crate::raft) fn suspend(&self) {
        let mut suspension = self.suspension.lock();
        self.integrity.mark_diverged();
        suspension.is_suspended = true;
        // In an idle group the log may deliver no entry after startup.
        suspension.committed = suspension.committed.max(self.applied_index());
    }

    /// Prepends backfilled segments to the log, newest first, and suspends applying, because the queues are missing their
    /// messages. Returns the applied index and the local state for `rebuild`, unless that state may be wrong.
    pub(in crate::raft) fn prepend(
        &self,
        fetched: &[StagedSegment],
    ) -> Result<Option<(u64, Vec<u8>)>, SinkError> {
        let _replacing = self.replacing.lock();
        let is_trusted = self.integrity.is_readable();
        self.integrity.mark_for_rebuild();
        self.suspend();
        let local_state = self
            .freeze()
            .filter(|_| is_trusted)
            .and_then(|(index, state)| Some((index, state.encode().ok()?)));
        // A start without saved tables rebuilds the queues, too.
        let mut durable = self.durable.lock();
        durable.point = None;
        durable.file.remove()?;
        fetched.iter().try_for_each(|staged| self.segments.prepend(staged))?;
        Ok(local_state)
    }

    /// Applies a committed entry, or leaves it to the rebuild. Returns whether it was applied in full.
    pub(super) fn apply_unless_suspended(&self, entry: &AppliedEntry) -> Result<bool, SinkError> {
        let mut suspension = self.suspension.lock();
        suspension.committed = Some(entry.id.index);
        if suspension.is_suspended {
            return Ok(false);
        }
        match self.apply(entry) {
            Err(error) if error.is::<Panicked>() => {
                tracing::error!(
                    index = entry.id.index, %error,
                    "failed to apply an entry; this replica stops serving, keeps storing the log, and rebuilds its state from a \
                     replica that has applied it. If there is none, restart it with a release that fixes the panic"
                );
                suspension.is_suspended = true;
                drop(suspension);
                self.owner.leadership_changed();
                Ok(false)
            }
            outcome => outcome,
        }
    }

    /// Runs `change`, and marks the replica diverged if it panics. The caller holds `applied`, so that no save comes in
    /// between.
    pub(super) fn diverge_on_panic<T>(
        &self,
        change: impl FnOnce() -> Result<T, SinkError>,
    ) -> Result<T, SinkError> {
        debug_assert!(self.applied.is_locked(), "no save can see a half-changed state");
        catch_unwind(AssertUnwindSafe(change)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            // A simulated process exit also unwinds, but without a message.
            let Some(text) = text.or_else(|| panic.downcast_ref::<String>().cloned()) else {
                resume_unwind(panic)
            };
            self.integrity.mark_diverged();
            Err(Panicked(text).into())
        })
    }

    /// Captures the index of the last applied entry, and the state after it.
    pub(in crate::raft) fn freeze(&self) -> Option<(u64, FrozenSnapshot)> {
        let applied = self.applied.lock();
        let point = applied.filter(|point| point.position == self.store.applied())?;
        Some((point.index?, FrozenSnapshot::new(&self.tables, &self.store)))
    }

    /// Installs a leader's snapshot. On failure, suspends until another replica's state is fetched.
    pub(super) fn restore_or_suspend(&self, restore: &SnapshotRestore<'_>) {
        let _replacing = self.replacing.lock();
        self.suspension.lock().committed = Some(restore.last.index);
        if let Err(error) = self.restore(restore) {
            let index = restore.last.index;
            tracing::error!(index, %error, "failed to install this snapshot; rebuilding the state from another replica");
            disk::record_coverage(disk::RareBranch::FailedRestore);
            return self.suspend();
        }
        self.resume(&mut self.suspension.lock());
        if let Err(error) = self.save() {
            tracing::warn!(%error, "failed to save the metadata; it can be restored from the snapshot");
        }
    }

    /// Installs another replica's state as of entry `index`, and applies the later entries. Returns false, without a
    /// change, if that entry is not committed in this log.
    pub(in crate::raft) fn rebuild(
        &self,
        log: &RaftLog,
        index: u64,
        state: &[u8],
    ) -> Result<bool, SinkError> {
        let _replacing = self.replacing.lock();
        let is_due = {
            let suspension = self.suspension.lock();
            suspension.is_suspended && suspension.committed >= Some(index)
        };
        // An older state would hide messages that consumers have seen here.
        if !is_due || self.applied.lock().is_some_and(|point| point.index > Some(index)) {
            return Ok(false);
        }
        let Some(last) = log.entries(index..index + 1, 0)?.pop() else { return Ok(false) };
        let first_position = self.segments.start();
        self.restore(&SnapshotRestore { state, last: last.id, first_position, next_position: last.end })?;
        let mut next = index + 1;
        loop {
            let end = {
                let mut suspension = self.suspension.lock();
                debug_assert!(suspension.is_suspended, "the log applies no entry while a rebuild replays");
                let end = suspension.committed.map_or(0, |committed| committed + 1);
                if next >= end {
                    self.resume(&mut suspension);
                    return Ok(true);
                }
                end
            };
            let entries = log.entries(next..end, READ_BYTES)?;
            if entries.first().is_none_or(|first| first.id.index != next) {
                return Err(format!("the log no longer has entry {next}").into());
            }
            next += entries.len() as u64;
            entries.iter().try_for_each(|entry| self.apply(entry).map(drop))?;
        }
    }

    fn resume(&self, suspension: &mut Suspension) {
        debug_assert!(self.replacing.is_locked(), "only the thread that replaced the state resumes applying");
        // This replica may still be the leader, with offset counters from the old queues.
        self.store.clear_assigned_offsets();
        suspension.is_suspended = false;
        self.integrity.mark_replaced();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::{Disk, Segments};
    use doubles::MemDisk;
    use raft_log::{EntryId, EntryKind};
    use runtime::Runtime;
    use store::{MessageStore, NoopListener, StoreHooks};

    use super::*;
    use crate::raft::applying::state_file::StateFile;
    use crate::raft::integrity::IntegrityState;
    use crate::raft::version::migrations::NoopOwner;
    use crate::state::test_table::config_at;
    use crate::state::{Change, Effect, StateError, Table, TableId, Tables, encode_changes};
    use crate::store_config::store_config;

    /// A table with a bug.
    #[derive(Debug)]
    struct PanickingTable;

    impl Table for PanickingTable {
        fn id(&self) -> TableId {
            TableId::Topics
        }
        fn apply(&self, _: &[u8]) -> Result<Vec<Effect>, StateError> {
            panic!("a bug")
        }
        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }
        fn restore(&self, _: &[u8]) -> Result<(), StateError> {
            Ok(())
        }
    }

    fn entry(index: u64, changes: &[Change]) -> AppliedEntry {
        let (id, position) = (EntryId { term: 1, node: 0, index }, index * 100);
        let (kind, body) = (EntryKind::System, encode_changes(changes).into());
        AppliedEntry {
            kind,
            id,
            position,
            body_position: position,
            end: position + 100,
            body,
            count: 0,
            timestamp: 0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_while_an_entry_is_applied_suspends_the_replica_and_nothing_is_saved() {
        let (config, disk): (_, Arc<dyn Disk>) = (config_at("/store"), Arc::new(MemDisk::new()));
        let segments =
            Segments::open(Arc::clone(&disk), config.commit_log_dir(), config.store.commit_log_segment.0);
        let segments = Arc::new(segments.unwrap());
        let hooks = StoreHooks::new(
            Arc::new(NoopListener),
            Arc::new(|_: &store::StoreError| {}),
            Runtime::simulated(1, 0),
        );
        let store = MessageStore::open_with_external_log(
            Arc::clone(&segments),
            store_config(&config),
            Arc::clone(&disk),
            hooks,
        );
        let (tables, file) =
            (Arc::new(Tables::new(vec![Arc::new(PanickingTable)])), StateFile::new(disk, &config));
        let applier =
            Applier::open(store.unwrap(), segments, tables, file, Arc::new(NoopOwner), None).unwrap();
        let bad = [Change::new(TableId::Topics, &0)];
        let applied = [entry(0, &[]), entry(1, &bad), entry(2, &[])]
            .map(|entry| applier.apply_unless_suspended(&entry).unwrap());
        assert_eq!(applied, [true, false, false]);
        assert_eq!(
            (applier.integrity.status().state, applier.applied_index()),
            (IntegrityState::Diverged, Some(0))
        );
        assert!(applier.save().is_err() && !applier.integrity.is_readable());
    }
}
