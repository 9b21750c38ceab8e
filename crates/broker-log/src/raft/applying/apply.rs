//! Applies committed entries: messages become visible, tables change, and waiting requests are answered.
//!
//! Every replica does the same in the order of the log. Always true: the log is durable before `raftState`, and
//! `raftState` before the store's checkpoint, so neither is ever ahead of what it is derived from.

mod suspension;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use disk::{Bug, Rare, Segments, planted, reached};
use parking_lot::Mutex;
use raft_log::{Applied, ApplySink, Completions, EntryKind, RecoveredLog, Restore, SinkError, SystemState};
use remoting::write_batching;
use store::{Fit, MessageStore, Moment};

use self::suspension::Suspension;
use super::derived_state::{DerivedState, Mark};
use super::snapshot;
use super::state_file::StateFile;
use crate::LogOwner;
use crate::raft::integrity::{Integrity, Standing};
use crate::state::{Change, CopiedTables, Effect, FrozenTables, StateError, Tables, decode_changes};

/// Sends that were in flight when their topic was deleted follow within this many entries. They have the offsets of the old queues.
const IN_FLIGHT_MAX: u64 = 64;

/// Topics that were deleted a moment ago, each with the index before which sends to it may still come.
#[derive(Debug, Default)]
struct RecentDeletions(BTreeMap<String, u64>);

impl RecentDeletions {
    fn record(&mut self, topic: &str, index: u64) {
        self.0.retain(|_, until| *until > index);
        self.0.insert(topic.to_owned(), index + IN_FLIGHT_MAX);
    }

    /// Whether a healthy replica can see this fit at the entry `index`.
    fn explain(&self, fit: &Fit, index: u64) -> bool {
        let is_in_flight = |topic: &Arc<str>| self.0.get(&**topic).is_some_and(|until| index < *until);
        match fit {
            Fit::Continues => true,
            Fit::Forced(topics) => topics.iter().all(is_in_flight),
            Fit::Unreadable => false,
        }
    }
}

/// The saved tables.
struct Durable {
    file: StateFile,
    mark: Option<Mark>,
}

/// Applies entries. Shared between the log's thread, which applies, and a timer, which saves.
pub(in crate::raft) struct Applier {
    store: Arc<MessageStore>,
    segments: Arc<Segments>,
    tables: CopiedTables,
    owner: Arc<dyn LogOwner>,
    /// Held while an entry is applied, and for the moment in which the tables are frozen.
    applied: Mutex<Option<Mark>>,
    durable: Mutex<Durable>,
    saved_bytes: AtomicUsize,
    deletions: Mutex<RecentDeletions>,
    pub(in crate::raft) integrity: Integrity,
    /// Held while the log hands an entry over, before `applied`.
    suspension: Mutex<Suspension>,
    /// Held while another replica's state replaces this one's.
    replacing: Mutex<()>,
}

impl Applier {
    /// Continues where the last run ended; `store` was just opened on `log`, which is absent for a log in the first format.
    pub(in crate::raft) fn open(
        store: Arc<MessageStore>,
        segments: Arc<Segments>,
        tables: Arc<Tables>,
        mut file: StateFile,
        owner: Arc<dyn LogOwner>,
        log: Option<&RecoveredLog>,
    ) -> Result<Arc<Self>, SinkError> {
        let tables = CopiedTables::new(tables);
        let loaded = file.load()?;
        let state = DerivedState { store: &store, segments: &segments, tables: &tables };
        let mark = state.recover(loaded.as_ref(), log)?;
        let saved = mark.filter(|mark| loaded.is_some_and(|loaded| Mark::from(loaded.last()) == *mark));
        let (applied, durable) = (Mutex::new(mark), Mutex::new(Durable { file, mark: saved }));
        Ok(Arc::new(Self {
            store,
            segments,
            tables,
            owner,
            applied,
            durable,
            saved_bytes: AtomicUsize::new(0),
            deletions: Mutex::default(),
            integrity: Integrity::default(),
            suspension: Mutex::default(),
            replacing: Mutex::default(),
        }))
    }

    /// The entry behind which a start continues.
    pub(in crate::raft) fn continues_behind(&self) -> Option<u64> {
        self.applied.lock().and_then(|mark| mark.index)
    }

    /// The position behind which a start continues.
    pub(in crate::raft) fn saved_position(&self) -> u64 {
        self.durable.lock().mark.map_or(0, |mark| mark.position)
    }

    /// Makes everything applied so far durable, so that a restart continues after it.
    pub(in crate::raft) fn save(&self) -> Result<(), SinkError> {
        self.check_sound()?;
        let mut durable = self.durable.lock();
        if *self.applied.lock() == durable.mark { Ok(()) } else { self.save_to(&mut durable) }
    }

    /// The same, and leaves no journal: an earlier release reads only the file.
    pub(in crate::raft) fn save_whole(&self) -> Result<(), SinkError> {
        self.check_sound()?;
        let mut durable = self.durable.lock();
        durable.file.journal.close();
        let is_saved = *self.applied.lock() == durable.mark && !durable.file.journal.exists();
        if is_saved { Ok(()) } else { self.save_to(&mut durable) }
    }

    fn check_sound(&self) -> Result<(), SinkError> {
        let unsound = "this replica's consume queues and tables may differ from those of its group";
        if self.integrity.is_sound() { Ok(()) } else { Err(unsound.into()) }
    }

    fn save_to(&self, durable: &mut Durable) -> Result<(), SinkError> {
        let (moment, applied) = self.store.moment(|| self.applied.lock());
        let Some(mark) = *applied else { return Ok(()) };
        self.check_sound()?;
        let tables = self.tables.freeze_to_save(durable.file.journal.room());
        drop(applied);
        // The next save does not get the changes of this one again.
        self.write(durable, mark, moment, tables).inspect_err(|_| durable.file.journal.close())
    }

    fn write(
        &self,
        durable: &mut Durable,
        mark: Mark,
        moment: Moment,
        tables: FrozenTables,
    ) -> Result<(), SinkError> {
        // Tables and checkpoint may only claim what is on this disk, whatever the flush mode of the group.
        let from = durable.mark.map_or(0, |mark| mark.position).max(self.segments.start());
        self.segments.sync(from, mark.position)?;
        if planted(Bug::SnapshotAhead) {
            self.store.log_flushed(mark.position);
            self.store.checkpoint()?;
        }
        durable.file.save(mark.index, mark.position, |out| {
            tables.encode_to(out).inspect(|_| self.saved_bytes.store(out.len(), Relaxed))
        })?;
        // From here on the store may write a checkpoint by itself, too.
        self.store.log_flushed(mark.position);
        self.store.checkpoint_at(moment)?;
        durable.mark = Some(mark);
        Ok(())
    }

    /// The bytes that the last save encoded.
    pub(in crate::raft) fn saved_bytes(&self) -> usize {
        self.saved_bytes.load(Relaxed)
    }

    /// Updates the copies of the tables, so that their backlog does not grow between two saves.
    pub(in crate::raft) fn catch_up(&self) -> Result<(), SinkError> {
        Ok(self.tables.catch_up()?)
    }

    /// Returns whether all of the entry is in force.
    fn apply(&self, entry: &Applied) -> Result<bool, SinkError> {
        let mut applied = self.applied.lock();
        self.diverge_on_panic(|| self.apply_to(&mut applied, entry))
    }

    fn apply_to(&self, applied: &mut Option<Mark>, entry: &Applied) -> Result<bool, SinkError> {
        let (index, end) = (entry.id.index, entry.end);
        // The queues of a store in the first format may be ahead of its tables, and then contain the effects of this entry.
        let is_new_to_the_store = end > self.store.applied();
        let (mut fit, mut is_digest_due) = (Fit::Continues, entry.kind == EntryKind::Blank);
        match entry.kind {
            EntryKind::Records if is_new_to_the_store => {
                fit = self.store.apply(entry.body_position, &entry.body)?;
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
                    fit = Fit::Unreadable;
                }
                for effect in &effects {
                    if let Effect::QueuesDeleted { topic } = effect {
                        self.deletions.lock().record(topic, index);
                    }
                }
                is_digest_due = effects.contains(&Effect::DigestDue);
                // First, so that no checkpoint of the position before this entry has its effects.
                self.store.skip_to(end);
                self.follow_up(effects, is_new_to_the_store);
            }
            EntryKind::Records | EntryKind::Blank | EntryKind::Membership => self.store.skip_to(end),
        }
        if fit != Fit::Continues && !self.deletions.lock().explain(&fit, index) {
            self.store.skip_to(end);
            self.integrity.doubt(index);
        }
        *applied = Some(Mark { index: Some(index), position: end });
        if is_digest_due && self.store.applied() == end {
            self.integrity.capture(index, &self.tables, &self.store);
        }
        Ok(fit != Fit::Unreadable)
    }

    fn follow_up(&self, effects: Vec<Effect>, is_new_to_the_store: bool) {
        for effect in effects {
            match effect {
                Effect::TopicsChanged => self.owner.topics_changed(),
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

    /// Notes these changes again: the log refused them, or their outcome is unknown.
    pub(in crate::raft) fn note_again(&self, changes: &[Change]) {
        self.tables.note_again(changes);
    }

    /// Shows consumers what the log holds, committed or not: a fault that only a test injects.
    pub(in crate::raft) fn take_for_committed(&self, end: u64) {
        let _applied = self.applied.lock();
        if let Err(error) =
            self.store.apply_log(self.store.applied(), end, &|entry| self.tables.deleted_topics(entry))
        {
            tracing::debug!(%error, "not all of it could be taken");
        }
    }

    /// Changes the tables of this replica alone: a fault that only a test injects.
    pub(in crate::raft) fn apply_unreplicated(&self, changes: &[Change]) {
        if let Err(error) = self.tables.apply_unreplicated(changes) {
            tracing::debug!(%error, "not all of it could be changed");
        }
    }

    /// Replaces tables and queues by a snapshot. After a crash before the next save, the start finds no saved tables, and begins
    /// with the log's snapshot.
    fn restore(&self, restore: &Restore<'_>) -> Result<(), SinkError> {
        reached(Rare::SnapshotInstall);
        tracing::info!(index = restore.last.index, first = restore.first_position, "installing snapshot");
        let mut durable = self.durable.lock();
        durable.mark = None;
        durable.file.remove()?;
        {
            let mut applied = self.applied.lock();
            // Half of a snapshot must never be saved.
            *applied = None;
            let state = DerivedState { store: &self.store, segments: &self.segments, tables: &self.tables };
            *applied = Some(self.diverge_on_panic(|| state.install(restore, None))?);
        }
        self.owner.topics_changed();
        Ok(())
    }
}

impl std::fmt::Debug for Applier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Applier").field("applied", &*self.applied.lock()).finish_non_exhaustive()
    }
}

/// The applier as the log calls it.
pub(in crate::raft) struct Sink {
    applier: Arc<Applier>,
}

impl Sink {
    pub(in crate::raft) fn new(applier: Arc<Applier>) -> Self {
        Self { applier }
    }
}

impl ApplySink for Sink {
    fn applied(&mut self, entry: Applied, completions: Completions) -> Result<(), SinkError> {
        // Completions that are dropped answer that the outcome is unknown.
        if self.applier.apply_unless_suspended(&entry)? {
            write_batching::of(|| completions.complete());
        }
        Ok(())
    }

    fn checkpoint(&self) -> Option<u64> {
        self.applier.continues_behind()
    }

    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        if self.applier.integrity.status().standing == Standing::Diverged {
            return Ok(Box::new(|| Err("this replica has diverged from its group".into())));
        }
        let frozen = snapshot::Frozen::new(&self.applier.tables, &self.applier.store);
        Ok(Box::new(move || Ok(frozen.encode()?)))
    }

    fn restore(&mut self, restore: Restore<'_>) -> Result<(), SinkError> {
        self.applier.restore_or_suspend(&restore);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_explains_forced_offsets_of_its_own_topic_for_a_few_entries() {
        let forced = |topics: &[&str]| Fit::Forced(topics.iter().map(|&topic| topic.into()).collect());
        let mut deletions = RecentDeletions::default();
        deletions.record("Gone", 10);
        deletions.record("Later", 20);
        assert!(deletions.explain(&forced(&["Gone", "Later"]), 21));
        assert!(!deletions.explain(&forced(&["Other"]), 21));
        assert!(!deletions.explain(&forced(&["Gone", "Other"]), 21));
        assert!(!deletions.explain(&forced(&["Gone"]), 10 + IN_FLIGHT_MAX));
        assert!(!deletions.explain(&Fit::Unreadable, 21));
    }
}
