//! Applies committed entries: messages become visible, tables change, and waiting requests are answered.
//!
//! Every replica does the same in the order of the log. Always true: `raftState` never claims an entry whose messages are not in
//! durable consume queues, and an entry that the queues already contain is not applied to them twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use disk::{Bug, Segments, planted};
use parking_lot::Mutex;
use raft_log::{Applied, ApplySink, Completions, EntryKind, Restore, SinkError, SystemState};
use remoting::write_batching;
use store::{MessageStore, Moment};

use super::snapshot;
use super::state_file::{Loaded, StateFile};
use crate::LogOwner;
use crate::state::{Change, CopiedTables, Effect, FrozenTables, Tables, decode_changes};

/// The position up to which this replica has applied the log, or up to which that is durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Mark {
    /// `None` as long as the tables are those of a classic store that no entry has changed.
    index: Option<u64>,
    position: u64,
}

/// The saved tables.
struct Durable {
    file: StateFile,
    mark: Option<Mark>,
}

/// Applies entries. Shared between the log's thread, which applies, and a timer, which saves.
pub(super) struct Applier {
    store: Arc<MessageStore>,
    segments: Arc<Segments>,
    tables: CopiedTables,
    owner: Arc<dyn LogOwner>,
    /// Held while an entry is applied, and for the moment in which the tables are frozen.
    applied: Mutex<Option<Mark>>,
    durable: Mutex<Durable>,
    saved_bytes: AtomicUsize,
}

impl Applier {
    /// Continues where the last run ended; `store` was just opened on the same log. `check` reads entries between two positions before
    /// queues are built from them again.
    pub(super) fn open(
        store: Arc<MessageStore>,
        segments: Arc<Segments>,
        tables: Arc<Tables>,
        mut file: StateFile,
        owner: Arc<dyn LogOwner>,
        check: impl Fn(u64, u64) -> Result<(), SinkError>,
    ) -> Result<Arc<Self>, SinkError> {
        let tables = CopiedTables::new(tables);
        let mut mark = None;
        // While a snapshot replaces the log, the log does not reach the position at which these tables were saved. The snapshot is
        // restored again, and contains its own tables.
        let is_in_log =
            |loaded: &Loaded| (segments.start()..=segments.end()).contains(&loaded.last().position);
        if let Some(loaded) =
            file.load()?.filter(|loaded| is_in_log(loaded) || planted(Bug::TablesOutliveLog))
        {
            loaded.restore(&tables)?;
            let saved = loaded.last();
            // Damaged queues were truncated, and are rebuilt from the log.
            if store.applied() < saved.position {
                let from = store.applied().max(segments.start());
                check(from, saved.position)?;
                store.apply_log(from, saved.position, &|entry| tables.deleted_topics(entry))?;
                store.forget_deleted_topics()?;
            }
            mark = Some(Mark { index: saved.index, position: saved.position });
        }
        let (applied, durable) = (Mutex::new(mark), Mutex::new(Durable { file, mark }));
        Ok(Arc::new(Self {
            store,
            segments,
            tables,
            owner,
            applied,
            durable,
            saved_bytes: AtomicUsize::new(0),
        }))
    }

    /// The entry behind which a start continues.
    pub(super) fn continues_behind(&self) -> Option<u64> {
        self.durable.lock().mark.and_then(|mark| mark.index)
    }

    /// Makes everything applied so far durable, so that a restart continues after it.
    pub(super) fn save(&self) -> Result<(), SinkError> {
        let mut durable = self.durable.lock();
        if *self.applied.lock() == durable.mark { Ok(()) } else { self.save_to(&mut durable) }
    }

    /// The same, and leaves no journal: an earlier release reads only the file.
    pub(super) fn save_whole(&self) -> Result<(), SinkError> {
        let mut durable = self.durable.lock();
        durable.file.journal.close();
        let is_saved = *self.applied.lock() == durable.mark && !durable.file.journal.exists();
        if is_saved { Ok(()) } else { self.save_to(&mut durable) }
    }

    fn save_to(&self, durable: &mut Durable) -> Result<(), SinkError> {
        let (moment, applied) = self.store.moment(|| self.applied.lock());
        let Some(mark) = *applied else { return Ok(()) };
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
        // The checkpoint may only claim what is on this disk, whatever the flush mode of the group.
        let from = durable.mark.map_or(0, |mark| mark.position).max(self.segments.start());
        self.segments.sync(from, mark.position)?;
        self.store.log_flushed(mark.position);
        self.store.checkpoint_at(moment)?;
        durable.file.save(mark.index, mark.position, |out| {
            tables.encode_to(out).inspect(|_| self.saved_bytes.store(out.len(), Relaxed))
        })?;
        durable.mark = Some(mark);
        Ok(())
    }

    /// The bytes that the last save encoded.
    pub(super) fn saved_bytes(&self) -> usize {
        self.saved_bytes.load(Relaxed)
    }

    /// Updates the copies of the tables, so that their backlog does not grow between two saves.
    pub(super) fn catch_up(&self) -> Result<(), SinkError> {
        Ok(self.tables.catch_up()?)
    }

    fn apply(&self, entry: &Applied) -> Result<(), SinkError> {
        let end = entry.end;
        let mut applied = self.applied.lock();
        // After a restart the tables may be behind the queues, which then already contain the effects of this entry.
        let is_new_to_the_store = end > self.store.applied();
        match entry.kind {
            EntryKind::Records if is_new_to_the_store => {
                self.store.apply(entry.body_position, &entry.body)?
            }
            EntryKind::System => {
                let effects = self.tables.apply(decode_changes(&entry.body)?)?;
                self.follow_up(effects, is_new_to_the_store);
                self.store.skip_to(end);
            }
            EntryKind::Records | EntryKind::Blank | EntryKind::Membership => self.store.skip_to(end),
        }
        *applied = Some(Mark { index: Some(entry.id.index), position: end });
        Ok(())
    }

    fn follow_up(&self, effects: Vec<Effect>, is_new_to_the_store: bool) {
        for effect in effects {
            match effect {
                Effect::TopicsChanged => self.owner.topics_changed(),
                Effect::QueuesDeleted { topic } if is_new_to_the_store => {
                    if let Err(error) = self.store.delete_topic(&topic) {
                        tracing::error!(topic, %error, "the queues of a deleted topic stay");
                    }
                }
                Effect::QueuesDeleted { .. }
                | Effect::GroupDeleted { .. }
                | Effect::OffsetsDeleted { .. } => {}
            }
        }
    }

    /// Notes these changes again: the log refused them, or their outcome is unknown.
    pub(super) fn note_again(&self, changes: &[Change]) {
        self.tables.note_again(changes);
    }

    /// Shows consumers what the log holds, committed or not: a fault that only a test injects.
    pub(super) fn take_for_committed(&self, end: u64) {
        let _applied = self.applied.lock();
        if let Err(error) =
            self.store.apply_log(self.store.applied(), end, &|entry| self.tables.deleted_topics(entry))
        {
            tracing::debug!(%error, "not all of it could be taken");
        }
    }

    /// Changes the tables of this replica alone: a fault that only a test injects.
    pub(super) fn apply_unreplicated(&self, changes: &[Change]) {
        if let Err(error) = self.tables.apply_unreplicated(changes) {
            tracing::debug!(%error, "not all of it could be changed");
        }
    }

    fn restore(&self, restore: &Restore<'_>) -> Result<(), SinkError> {
        let mut applied = self.applied.lock();
        tracing::info!(index = restore.last.index, first = restore.first_position, "taking over a snapshot");
        self.store.delete_unused_topics(&|_| false)?;
        let ends = snapshot::restore_snapshot(&self.tables, restore.state)?;
        self.owner.topics_changed();
        self.store.apply_log(restore.first_position, restore.next_position, &|entry| {
            self.tables.deleted_topics(entry)
        })?;
        self.store.set_queue_ends(&ends)?;
        *applied = Some(Mark { index: Some(restore.last.index), position: restore.next_position });
        Ok(())
    }
}

impl std::fmt::Debug for Applier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Applier").field("applied", &*self.applied.lock()).finish_non_exhaustive()
    }
}

/// The applier as the log calls it.
pub(super) struct Sink {
    applier: Arc<Applier>,
}

impl Sink {
    pub(super) fn new(applier: Arc<Applier>) -> Self {
        Self { applier }
    }
}

impl ApplySink for Sink {
    fn applied(&mut self, entry: Applied, completions: Completions) -> Result<(), SinkError> {
        self.applier.apply(&entry)?;
        write_batching::of(|| completions.complete());
        Ok(())
    }

    fn checkpoint(&self) -> Option<u64> {
        self.applier.continues_behind()
    }

    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        let frozen = snapshot::Frozen::new(&self.applier.tables, &self.applier.store);
        Ok(Box::new(move || Ok(frozen.encode()?)))
    }

    fn restore(&mut self, restore: Restore<'_>) -> Result<(), SinkError> {
        self.applier.restore(&restore)?;
        self.applier.save()
    }
}
