//! Applies committed entries: messages become visible, metadata tables change, and pending requests complete.
//!
//! Invariant: the log is durable before the saved tables (`raftState`), and those before the store's checkpoint, so
//! neither is ever ahead of its source.

mod suspension;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use disk::{Bug, RareBranch, Segments, planted, record_coverage};
use parking_lot::Mutex;
use raft_log::{
    AppliedEntry, ApplySink, Completions, EntryKind, RecoveredLog, SinkError, SnapshotRestore, SystemState,
};
use remoting::write_batching;
use store::{DispatchResult, EndsSnapshot, MessageStore};

use self::suspension::Suspension;
use super::derived_state::{AppliedPoint, DerivedState};
use super::snapshot;
use super::state_file::StateFile;
use crate::LogOwner;
use crate::raft::integrity::{IntegrityState, IntegrityTracker};
use crate::state::{Change, Effect, FrozenTables, ShadowedTables, StateError, Tables, decode_changes};

/// Sends that were in flight when their topic was deleted follow within this many entries. They carry the old queues' offsets.
const IN_FLIGHT_ENTRIES_MAX: u64 = 64;

/// Recently deleted topics, each with the index before which in-flight sends may still appear.
#[derive(Debug, Default)]
struct RecentDeletions(BTreeMap<String, u64>);

impl RecentDeletions {
    fn record(&mut self, topic: &str, index: u64) {
        self.0.retain(|_, until| *until > index);
        self.0.insert(topic.to_owned(), index + IN_FLIGHT_ENTRIES_MAX);
    }

    /// Whether a healthy replica can get this dispatch result at entry `index`.
    fn explains(&self, dispatch: &DispatchResult, index: u64) -> bool {
        let is_in_flight = |topic: &Arc<str>| self.0.get(&**topic).is_some_and(|until| index < *until);
        match dispatch {
            DispatchResult::InSequence => true,
            DispatchResult::OutOfSequence(topics) => topics.iter().all(is_in_flight),
            DispatchResult::Unreadable => false,
        }
    }
}

struct DurableState {
    file: StateFile,
    point: Option<AppliedPoint>,
}

/// Applies entries. Shared between the log's threads, which apply in turn, and a timer, which saves.
pub(in crate::raft) struct Applier {
    store: Arc<MessageStore>,
    segments: Arc<Segments>,
    tables: ShadowedTables,
    owner: Arc<dyn LogOwner>,
    /// Held while an entry is applied, and while the tables are captured for a save.
    applied: Mutex<Option<AppliedPoint>>,
    durable: Mutex<DurableState>,
    saved_bytes: AtomicUsize,
    deletions: Mutex<RecentDeletions>,
    /// Whether queues and tables match those of the other replicas, by a comparison of digests.
    pub(in crate::raft) integrity: IntegrityTracker,
    /// Whether applying is suspended after a divergence. Held while the log delivers an entry; lock before `applied`.
    suspension: Mutex<Suspension>,
    /// Held while another replica's state replaces this one's.
    replacing: Mutex<()>,
}

impl Applier {
    /// Resumes where the last run ended. `store` was just opened on `log`, which is `None` for the legacy log format.
    pub(in crate::raft) fn open(
        store: Arc<MessageStore>,
        segments: Arc<Segments>,
        tables: Arc<Tables>,
        mut file: StateFile,
        owner: Arc<dyn LogOwner>,
        log: Option<&RecoveredLog>,
    ) -> Result<Arc<Self>, SinkError> {
        let tables = ShadowedTables::new(tables);
        let loaded = file.load()?;
        let state = DerivedState { store: &store, segments: &segments, tables: &tables };
        let point = state.recover(loaded.as_ref(), log)?;
        let saved =
            point.filter(|point| loaded.is_some_and(|loaded| AppliedPoint::from(loaded.last()) == *point));
        let (applied, durable) = (Mutex::new(point), Mutex::new(DurableState { file, point: saved }));
        Ok(Arc::new(Self {
            store,
            segments,
            tables,
            owner,
            applied,
            durable,
            saved_bytes: AtomicUsize::new(0),
            deletions: Mutex::default(),
            integrity: IntegrityTracker::default(),
            suspension: Mutex::default(),
            replacing: Mutex::default(),
        }))
    }

    /// The last applied entry, after which the log resumes at startup.
    pub(in crate::raft) fn applied_index(&self) -> Option<u64> {
        self.applied.lock().and_then(|point| point.index)
    }

    /// The log position of the last save, where a restart resumes.
    pub(in crate::raft) fn saved_position(&self) -> u64 {
        self.durable.lock().point.map_or(0, |point| point.position)
    }

    /// Makes everything applied so far durable, so that a restart continues after it.
    pub(in crate::raft) fn save(&self) -> Result<(), SinkError> {
        self.check_safe_to_persist()?;
        let mut durable = self.durable.lock();
        if *self.applied.lock() == durable.point { Ok(()) } else { self.save_to(&mut durable) }
    }

    /// Like `save`, but leaves no journal: an earlier release reads only the file.
    pub(in crate::raft) fn save_full(&self) -> Result<(), SinkError> {
        self.check_safe_to_persist()?;
        let mut durable = self.durable.lock();
        durable.file.journal.close();
        let is_saved = *self.applied.lock() == durable.point && !durable.file.journal.exists();
        if is_saved { Ok(()) } else { self.save_to(&mut durable) }
    }

    fn check_safe_to_persist(&self) -> Result<(), SinkError> {
        let reason = "this replica's consume queues and metadata may differ from those of its group";
        if self.integrity.is_safe_to_persist() { Ok(()) } else { Err(reason.into()) }
    }

    fn save_to(&self, durable: &mut DurableState) -> Result<(), SinkError> {
        // Capture the queue ends and the tables under `applied`, so that both are at the same entry.
        let (queue_ends, applied) = self.store.snapshot_ends(|| self.applied.lock());
        let Some(point) = *applied else { return Ok(()) };
        self.check_safe_to_persist()?;
        let tables = self.tables.freeze_to_save(durable.file.journal.remaining_capacity());
        // Encode and write without the lock, so that entries are applied meanwhile.
        drop(applied);
        // `tables` has consumed the unsaved changes, so after a failure the next save must be a full one.
        self.write(durable, point, queue_ends, tables).inspect_err(|_| durable.file.journal.close())
    }

    fn write(
        &self,
        durable: &mut DurableState,
        point: AppliedPoint,
        queue_ends: EndsSnapshot,
        tables: FrozenTables,
    ) -> Result<(), SinkError> {
        // Tables and checkpoint may only claim what is on this disk, whatever the flush mode of the group.
        let from = durable.point.map_or(0, |point| point.position).max(self.segments.start());
        self.segments.sync(from, point.position)?;
        if planted(Bug::SnapshotAhead) {
            self.store.on_log_flushed(point.position);
            self.store.checkpoint()?;
        }
        durable.file.save(point.index, point.position, |out| {
            tables.encode_to(out).inspect(|_| self.saved_bytes.store(out.len(), Relaxed))
        })?;
        // From here on the store may write a checkpoint by itself, too.
        self.store.on_log_flushed(point.position);
        self.store.checkpoint_at(queue_ends)?;
        durable.point = Some(point);
        Ok(())
    }

    pub(in crate::raft) fn saved_bytes(&self) -> usize {
        self.saved_bytes.load(Relaxed)
    }

    /// Replays changes on the shadow copies, from which large tables are encoded, so that their backlog stays small.
    pub(in crate::raft) fn catch_up_shadow_copies(&self) -> Result<(), SinkError> {
        Ok(self.tables.catch_up()?)
    }

    /// Returns whether the entry was applied in full.
    fn apply(&self, entry: &AppliedEntry) -> Result<bool, SinkError> {
        let mut applied = self.applied.lock();
        self.diverge_on_panic(|| self.apply_to(&mut applied, entry))
    }

    fn apply_to(&self, applied: &mut Option<AppliedPoint>, entry: &AppliedEntry) -> Result<bool, SinkError> {
        let (index, end) = (entry.id.index, entry.end);
        // The queues of a store in the legacy format may be ahead of its tables, and then contain the effects of this entry.
        let is_new_to_the_store = end > self.store.applied();
        let (mut dispatch, mut is_digest_due) = (DispatchResult::InSequence, entry.kind == EntryKind::Blank);
        match entry.kind {
            EntryKind::Records if is_new_to_the_store => {
                dispatch = self.store.apply(entry.body_position, &entry.body)?;
            }
            EntryKind::System => {
                let (effects, failed) = match decode_changes(&entry.body) {
                    Ok(changes) => self.tables.apply_readable(changes),
                    Err(error) => (Vec::new(), Some(error)),
                };
                if let Some(error) = failed {
                    if let StateError::GroupVersion { .. } = error {
                        // This release would misread the entries that follow.
                        return Err(error.into());
                    }
                    tracing::error!(index, %error, "a committed entry has a change that cannot be applied");
                    dispatch = DispatchResult::Unreadable;
                }
                for effect in &effects {
                    if let Effect::QueuesDeleted { topic } = effect {
                        self.deletions.lock().record(topic, index);
                    }
                }
                is_digest_due = effects.contains(&Effect::DigestDue);
                // Advance the store first, so that no checkpoint from before this entry includes its effects.
                self.store.skip_to(end);
                self.apply_effects(effects, is_new_to_the_store);
            }
            EntryKind::Records | EntryKind::Blank | EntryKind::Membership => self.store.skip_to(end),
        }
        // Either the entry or the local state is wrong. The next comparison with the other replicas decides which.
        if dispatch != DispatchResult::InSequence && !self.deletions.lock().explains(&dispatch, index) {
            self.store.skip_to(end);
            self.integrity.mark_in_doubt(index);
        }
        *applied = Some(AppliedPoint { index: Some(index), position: end });
        if is_digest_due && self.store.applied() == end {
            self.integrity.capture(index, &self.tables, &self.store);
        }
        Ok(dispatch != DispatchResult::Unreadable)
    }

    fn apply_effects(&self, effects: Vec<Effect>, is_new_to_the_store: bool) {
        for effect in effects {
            match effect {
                Effect::TopicsChanged => self.owner.request_name_server_registration(),
                Effect::QueuesDeleted { topic } if is_new_to_the_store => {
                    if let Err(error) = self.store.delete_topic(&topic) {
                        tracing::error!(topic, %error, "failed to remove the queues of a deleted topic");
                    }
                }
                Effect::QueuesDeleted { .. }
                | Effect::GroupDeleted { .. }
                | Effect::OffsetsDeleted { .. }
                | Effect::DigestDue => {}
            }
        }
    }

    /// Returns unconfirmed changes, such as consumer offsets, to the leader's buffers for another proposal.
    pub(in crate::raft) fn rebuffer(&self, changes: &[Change]) {
        self.tables.rebuffer(changes);
    }

    /// Fault injection for tests: exposes uncommitted messages to consumers.
    pub(in crate::raft) fn apply_uncommitted(&self, end: u64) {
        let _applied = self.applied.lock();
        if let Err(error) =
            self.store.apply_log(self.store.applied(), end, &|entry| self.tables.deleted_topics(entry))
        {
            tracing::debug!(%error, "failed to apply all uncommitted entries");
        }
    }

    /// Fault injection for tests: changes the tables of this replica alone.
    pub(in crate::raft) fn apply_unreplicated(&self, changes: &[Change]) {
        if let Err(error) = self.tables.apply_unreplicated(changes) {
            tracing::debug!(%error, "failed to apply all unreplicated changes");
        }
    }

    /// Replaces tables and queues with a snapshot. After a crash before the next save, startup finds no saved tables,
    /// and uses the log's snapshot.
    fn restore(&self, restore: &SnapshotRestore<'_>) -> Result<(), SinkError> {
        debug_assert!(self.replacing.is_locked(), "the state is replaced only under `replacing`");
        record_coverage(RareBranch::SnapshotInstall);
        tracing::info!(index = restore.last.index, first = restore.first_position, "installing snapshot");
        let mut durable = self.durable.lock();
        durable.point = None;
        durable.file.remove()?;
        {
            let mut applied = self.applied.lock();
            // A partly installed snapshot must never be saved.
            *applied = None;
            let state = DerivedState { store: &self.store, segments: &self.segments, tables: &self.tables };
            *applied = Some(self.diverge_on_panic(|| state.install(restore, None))?);
        }
        self.owner.request_name_server_registration();
        Ok(())
    }
}

impl std::fmt::Debug for Applier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Applier").field("applied", &*self.applied.lock()).finish_non_exhaustive()
    }
}

pub(in crate::raft) struct ApplierSink {
    applier: Arc<Applier>,
}

impl ApplierSink {
    pub(in crate::raft) fn new(applier: Arc<Applier>) -> Self {
        Self { applier }
    }
}

impl ApplySink for ApplierSink {
    fn apply(&mut self, entry: AppliedEntry, completions: Completions) -> Result<(), SinkError> {
        // Dropped completions report an unknown outcome.
        if self.applier.apply_unless_suspended(&entry)? {
            write_batching::run(|| completions.complete());
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<u64> {
        self.applier.applied_index()
    }

    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        if self.applier.integrity.status().state == IntegrityState::Diverged {
            return Ok(Box::new(|| Err("this replica has diverged from its group".into())));
        }
        let frozen = snapshot::FrozenSnapshot::new(&self.applier.tables, &self.applier.store);
        Ok(Box::new(move || Ok(frozen.encode()?)))
    }

    fn restore(&mut self, restore: SnapshotRestore<'_>) -> Result<(), SinkError> {
        self.applier.restore_or_suspend(&restore);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_explains_forced_offsets_of_its_own_topic_for_a_few_entries() {
        let forced = |topics: &[&str]| {
            DispatchResult::OutOfSequence(topics.iter().map(|&topic| topic.into()).collect())
        };
        let mut deletions = RecentDeletions::default();
        deletions.record("Gone", 10);
        deletions.record("Later", 20);
        assert!(deletions.explains(&forced(&["Gone", "Later"]), 21));
        assert!(!deletions.explains(&forced(&["Other"]), 21));
        assert!(!deletions.explains(&forced(&["Gone", "Other"]), 21));
        assert!(!deletions.explains(&forced(&["Gone"]), 10 + IN_FLIGHT_ENTRIES_MAX));
        assert!(!deletions.explains(&DispatchResult::Unreadable, 21));
    }
}
