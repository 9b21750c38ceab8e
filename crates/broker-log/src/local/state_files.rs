//! The tables in RocketMQ's files under `config/`, so that RocketMQ can open the same store directory.
//!
//! Always true:
//! - One thread at a time writes.
//! - A file is replaced whole, and its predecessor kept as `.bak`.
//! - A change of topics or groups is on the disk before any client sees it: in the file, or in the journal of a large one. Changes that arrive together share one write.
//! - A change of topics or groups that the disk refuses is not applied, except at the start of the broker.
//! - A request that meets a disk error fails with [`LogError::Unfinished`]: a write that failed may have reached the disk.
//! - A file never refers to messages that the disk does not have.

mod writer;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use config::Config;
use disk::{Disk, DiskError, read_or_bak};
use parking_lot::Mutex;
use protocol::RequestCode;
use runtime::{Runtime, Wake, Worker, critical};
use store::MessageStore;

use self::writer::{Due, Writer};
use crate::state::{Base, Change, Effect, Journal, Keep, StateError, TableFile, TableId, Tables};
use crate::{LogError, LogOwner, OnApplied, OperationError};

/// The most changes that wait for the file; further ones are refused.
const WAITING_MAX: usize = 20_000;
/// After so many of its periods the file of a table that is written from time to time gets what its journal has: other programs read it.
const JOURNAL_PERIODS_MAX: u32 = 60;

/// The tables of one broker and their files.
#[derive(Debug)]
pub(crate) struct StateFiles {
    shared: Arc<Shared>,
    wake: Wake,
}

struct Shared {
    directory: PathBuf,
    tables: Arc<Tables>,
    /// The messages that tables refer to.
    store: Arc<MessageStore>,
    waiting: Mutex<Vec<(Vec<Change>, OnApplied)>>,
    /// Locked by the thread that writes.
    saved: Mutex<SavedTables>,
    /// Whether a topic or group was deleted since all files were written.
    has_deleted: AtomicBool,
}

/// What the disk has of each table.
type SavedTables = BTreeMap<TableId, Saved>;

struct Saved {
    /// The number of changes that file and journal hold; `None` while they may hold a change that was not applied.
    changes: Option<u64>,
    journal: Journal,
    /// How often the file was due since its journal began.
    periods: u32,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// A table that a slave fetches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncedTable {
    pub(crate) id: TableId,
    /// The request that fetches it.
    pub(crate) code: RequestCode,
    /// Whether a master may lack it.
    pub(crate) is_optional: bool,
    /// Whether it refers to messages, which the slave must have before it adopts the table.
    pub(crate) follows_log: bool,
}

/// Where changes have their effects outside the tables.
#[derive(Clone)]
pub(crate) struct Effects {
    pub(crate) store: Arc<MessageStore>,
    pub(crate) owner: Arc<dyn LogOwner>,
}

impl StateFiles {
    /// Reads all files into the tables. A missing or empty file is an empty table; an unreadable one is an error.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        config: &Config,
        tables: Arc<Tables>,
        store: Arc<MessageStore>,
    ) -> Result<Self, OperationError> {
        let directory = config.root_dir().join("config");
        // What the tables have from now on must survive a power cut: see `disk::take_directory`.
        let taken = disk.create_dir_all(&directory).and_then(|()| disk.sync_dir(&directory));
        taken.map_err(|source| OperationError::ConfigDirectory {
            path: directory.clone(),
            source: Arc::new(source),
        })?;
        let mut saved = SavedTables::new();
        for (id, file) in tables.files() {
            let path = directory.join(file.name());
            let base = load(&*disk, &path, file)?;
            let mut journal = Journal::new(Arc::clone(&disk), &path, config.broker.table_journal_min.0);
            let changes = journal.read(base).map_err(|error| OperationError::Disk(Arc::new(error)))?;
            for change in changes {
                // The other tables have their own files, so the effects are dropped.
                if let Err(error) = tables.get(id).and_then(|table| table.apply(&change)) {
                    tracing::error!(path = %path.display(), %error, "skipping a change of this table");
                }
            }
            saved.insert(id, Saved { changes: Some(file.changes()), journal, periods: 0 });
        }
        let (waiting, saved) = (Mutex::default(), Mutex::new(saved));
        let has_deleted = AtomicBool::new(false);
        let shared = Shared { directory, tables, store, waiting, saved, has_deleted };
        Ok(Self { shared: Arc::new(shared), wake: Wake::default() })
    }

    /// Makes changes. `done` is called when they are in force, and in the file where that is required.
    pub(crate) fn propose(&self, changes: &[Change], done: OnApplied, effects: &Effects) {
        if !self.shared.tables.are_kept_first(changes) {
            return done(self.shared.apply(changes, effects));
        }
        let mut waiting = self.shared.waiting.lock();
        if waiting.len() >= WAITING_MAX {
            drop(waiting);
            return done(Err(LogError::Busy));
        }
        waiting.push((changes.to_vec(), done));
        drop(waiting);
        self.wake.wake();
    }

    /// The same on the calling thread, for a broker that starts. It has to start on a full disk too, so these changes are applied
    /// even if the disk refuses them.
    pub(crate) fn change_now(&self, changes: &[Change], effects: &Effects) -> Result<(), LogError> {
        let mut saved = self.shared.saved.lock();
        let written = self.shared.write_after(&[changes], &mut saved);
        let applied = self.shared.apply(changes, effects);
        self.shared.note_written(&written, &mut saved);
        applied.and(written.outcome)
    }

    /// Writes the file of a table now.
    pub(crate) fn write_now(&self, table: TableId) -> Result<(), LogError> {
        let Some((id, file)) = self.files().find(|(id, _)| *id == table) else { return Ok(()) };
        self.shared.write(id, file, &mut self.shared.saved.lock())
    }

    /// Writes what has changed in a table now, to its journal if it is large.
    pub(crate) fn write_changes_now(&self, table: TableId) -> Result<(), LogError> {
        let Some((id, file)) = self.files().find(|(id, _)| *id == table) else { return Ok(()) };
        let mut saved = self.shared.saved.lock();
        if saved[&id].changes == Some(file.changes()) {
            return Ok(());
        }
        self.shared.write_changed(id, file, &mut saved)
    }

    /// Replaces this table by the master's; returns whether they differed.
    pub(crate) fn adopt(&self, table: TableId, text: &[u8]) -> Result<bool, LogError> {
        let mut saved = self.shared.saved.lock();
        let Some((id, file)) = self.shared.tables.files().find(|(id, _)| *id == table) else {
            return Ok(false);
        };
        let differs = critical("a table that a master sent", || file.load(text))?;
        if differs && file.keep() == Keep::BeforeSeen {
            self.shared.write(id, file, &mut saved)?;
        }
        Ok(differs)
    }

    /// The tables that have a file.
    pub(crate) fn files(&self) -> impl Iterator<Item = (TableId, &dyn TableFile)> {
        self.shared.tables.files()
    }

    /// The tables that a slave fetches.
    pub(crate) fn synced_tables(&self) -> Vec<SyncedTable> {
        let synced = |(id, file): (TableId, &dyn TableFile)| {
            let (code, is_optional) = (file.sync_code()?, file.is_optional());
            Some(SyncedTable { id, code, is_optional, follows_log: file.keep() == Keep::FromTimeToTime })
        };
        self.shared.tables.files().filter_map(synced).collect()
    }

    /// Starts the thread that writes.
    pub(crate) fn start(
        &self,
        runtime: &Runtime,
        config: &Config,
        effects: Effects,
    ) -> std::io::Result<Worker> {
        let now = runtime.now();
        let due = |(_, file): (TableId, &dyn TableFile)| {
            let period = file.period(config);
            Due { name: file.name(), period, at: runtime.grid().after(now, period) }
        };
        let due = self.shared.tables.files().map(due).collect();
        let writer = Writer { shared: self.shared.clone(), effects, due, grid: runtime.grid() };
        runtime.spawn("state-files", &self.wake, writer)
    }

    /// Applies the waiting changes and writes all files. Called when the broker stops, after its writer has stopped. A file that
    /// cannot be written keeps no other one from being written; the first error is returned.
    pub(crate) fn close(&self, effects: &Effects) -> Result<(), LogError> {
        self.shared.make_waiting(effects);
        let mut saved = self.shared.saved.lock();
        let mut outcome = Ok(());
        for (id, file) in self.shared.tables.files().filter(|(_, file)| file.is_used()) {
            let written = self.shared.write(id, file, &mut saved);
            outcome = outcome.and(written);
        }
        outcome
    }
}

/// Reads a table's file. Returns which text the table has from it.
fn load(disk: &dyn Disk, path: &Path, file: &dyn TableFile) -> Result<Option<Base>, OperationError> {
    let is_empty = |path: &Path| {
        disk::read_whole(disk, path).is_ok_and(|text| text.is_none_or(|text| text.trim_ascii().is_empty()))
    };
    // Why the file itself was refused, or else its backup.
    let mistake = OnceCell::new();
    let note = |error: StateError| match error {
        StateError::Malformed { reason, .. } => drop(mistake.set(reason)),
        other => drop(mistake.set(other.to_string())),
    };
    // An empty file may be more than an empty table: a power cut leaves such files where another program wrote them.
    let read = |whole: &[u8]| {
        // Editors on Windows put a byte order mark before what they save.
        let text = whole.strip_prefix(b"\xef\xbb\xbf").unwrap_or(whole);
        if text.trim_ascii().is_empty() {
            None
        } else {
            file.load(text).map_err(note).ok().map(|_| Base::of(whole))
        }
    };
    let base = read_or_bak(disk, path, read);
    match (base, mistake.into_inner()) {
        (Ok(base), None) => Ok(base),
        (Ok(base), Some(reason)) => {
            tracing::warn!(path = %path.display(), "{reason}; the previous version of this file is used");
            Ok(base)
        }
        (Err(source @ DiskError::Unreadable { .. }), Some(reason)) => {
            Err(OperationError::TableFile { source: Arc::new(source), reason })
        }
        (Err(_), _) if is_empty(path) && is_empty(&disk::bak_path(path)) => {
            // RocketMQ writes such files when it is killed during its first start, and accepts them.
            tracing::warn!(path = %path.display(), "this file and its backup are empty; starting with an empty table");
            Ok(None)
        }
        (Err(error), _) => Err(OperationError::Disk(Arc::new(error))),
    }
}

impl Shared {
    /// Applies changes to the tables, and then their effects.
    fn apply(&self, changes: &[Change], effects: &Effects) -> Result<(), LogError> {
        let mut doomed = Vec::new();
        self.apply_keeping_queues(changes, effects, &mut doomed)?;
        delete_queues(&effects.store, &doomed)
    }

    /// The same, except that the topics whose queues have to be deleted are added to `doomed`.
    fn apply_keeping_queues(
        &self,
        changes: &[Change],
        effects: &Effects,
        doomed: &mut Vec<String>,
    ) -> Result<(), LogError> {
        for effect in critical("a change of the tables", || self.tables.apply(changes))? {
            // Each new topic comes with a deletion of its offsets, which as a rule finds none.
            if matches!(effect, Effect::QueuesDeleted { .. } | Effect::GroupDeleted { .. }) {
                self.has_deleted.store(true, Relaxed);
            }
            match effect {
                Effect::QueuesDeleted { topic } => doomed.push(topic),
                Effect::GroupDeleted { .. } | Effect::OffsetsDeleted { .. } | Effect::DigestDue => {}
                Effect::TopicsChanged => effects.owner.topics_changed(),
            }
        }
        Ok(())
    }

    /// Applies the changes of several requests. Deletions of topics that follow each other share the store's checkpoints.
    fn apply_all(&self, requests: &[&[Change]], effects: &Effects) -> Vec<Result<(), LogError>> {
        let deletes =
            |changes: &[Change]| changes.iter().any(|change| self.tables.deleted_topic(change).is_some());
        let mut outcomes = Vec::with_capacity(requests.len());
        for together in requests.chunk_by(|one, next| deletes(one) && deletes(next)) {
            let mut doomed = Vec::new();
            let apply = |changes: &&[Change]| self.apply_keeping_queues(changes, effects, &mut doomed);
            let applied: Vec<_> = together.iter().map(apply).collect();
            let deleted = delete_queues(&effects.store, &doomed);
            outcomes.extend(applied.into_iter().map(|applied| applied.and_then(|()| deleted.clone())));
        }
        outcomes
    }

    /// Makes all waiting changes; a file that several of them change is written once.
    fn make_waiting(&self, effects: &Effects) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        if waiting.is_empty() {
            return;
        }
        let changes: Vec<&[Change]> = waiting.iter().map(|(changes, _)| &changes[..]).collect();
        let mut saved = self.saved.lock();
        let written = self.write_after(&changes, &mut saved);
        if let Err(error) = &written.outcome {
            self.undo_writes(&changes, &mut saved);
            drop(saved);
            return waiting.into_iter().for_each(|(_, done)| done(Err(unfinished(error.clone()))));
        }
        let before: Vec<u64> = self.tables.files().map(|(_, file)| file.changes()).collect();
        let applied = self.apply_all(&changes, effects);
        self.note_written(&written, &mut saved);
        // A deletion concerns several tables. After a crash no table may still hold what another one has already dropped.
        let has_deleted = self.has_deleted.swap(false, Relaxed);
        let mut cleared = Ok(());
        for ((id, file), before) in self.tables.files().zip(before) {
            if (has_deleted || file.changes() != before) && saved[&id].changes != Some(file.changes()) {
                // A failure of one file does not keep the others from being written.
                let written = self.write_changed(id, file, &mut saved);
                cleared = cleared.and(written);
            }
        }
        self.has_deleted.fetch_or(cleared.is_err(), Relaxed);
        drop(saved);
        for ((_, done), applied) in waiting.into_iter().zip(applied) {
            done(applied.and_then(|()| cleared.clone()).map_err(unfinished));
        }
    }

    /// Removes changes from the disk that will not be applied. If that fails, the table's next change or period repeats it.
    fn undo_writes(&self, changes: &[&[Change]], saved: &mut SavedTables) {
        for (id, file) in self.tables.files().filter(|(_, file)| file.keep() == Keep::BeforeSeen) {
            let is_changed = changes.iter().copied().flatten().any(|change| change.table == id);
            if is_changed && self.write(id, file, saved).is_err() {
                of_table(saved, id).changes = None;
            }
        }
    }

    /// Writes the files as they will be after these changes.
    fn write_after(&self, changes: &[&[Change]], saved: &mut SavedTables) -> Written {
        let mut written = Written { files: Vec::new(), outcome: Ok(()) };
        for (id, file) in self.tables.files().filter(|(_, file)| file.keep() == Keep::BeforeSeen) {
            let own = changes.iter().copied().flatten().filter(|change| change.table == id);
            let own: Vec<&[u8]> = own.map(|change| &change.bytes[..]).collect();
            match of_table(saved, id).write_after(file, &own) {
                Ok(true) => written.files.push(id),
                Ok(false) => {}
                Err(error) => written.outcome = Err(error),
            }
        }
        written
    }

    /// The changes that were written ahead are now in force: disk and table agree again.
    fn note_written(&self, written: &Written, saved: &mut SavedTables) {
        for (id, file) in self.tables.files().filter(|(id, _)| written.files.contains(id)) {
            of_table(saved, id).changes = Some(file.changes());
        }
    }

    /// Writes the table's file.
    fn write(&self, id: TableId, file: &dyn TableFile, saved: &mut SavedTables) -> Result<(), LogError> {
        let saved = of_table(saved, id);
        saved.journal.close();
        // The order matters. Changes made after the count are written again next time, and the messages that the text refers to
        // reach the disk before it.
        let (changes, text) = (file.changes(), file.text());
        if file.keep() == Keep::FromTimeToTime {
            self.store.flush()?;
        }
        saved.journal.replace_table(&text)?;
        (saved.changes, saved.periods) = (Some(changes), 0);
        Ok(())
    }

    /// Appends what has changed in a large table to its journal, and writes the file of any other.
    fn write_changed(
        &self,
        id: TableId,
        file: &dyn TableFile,
        saved: &mut SavedTables,
    ) -> Result<(), LogError> {
        let Saved { changes: saved_changes, journal, .. } = of_table(saved, id);
        let (changes, room) = (file.changes(), journal.room());
        let unsaved = if file.keep() == Keep::FromTimeToTime { file.take_unsaved(room) } else { None };
        let Some(unsaved) = unsaved.filter(|_| room > 0) else { return self.write(id, file, saved) };
        self.store.flush().inspect_err(|_| journal.close())?;
        journal.append(&unsaved.iter().map(|change| &change.bytes[..]).collect::<Vec<_>>())?;
        *saved_changes = Some(changes);
        Ok(())
    }

    /// Puts on the disk what has changed in the table with this file. Called once in each of its periods.
    fn save(&self, name: &str) -> Result<(), LogError> {
        let mut saved = self.saved.lock();
        let Some((id, file)) = self.tables.files().find(|(_, file)| file.name() == name) else {
            return Ok(());
        };
        // POP drops the deliveries of a queue once the consumer offset has passed them, so the disk must have that offset first.
        let is_changed = |(id, file): &(TableId, &dyn TableFile)| saved[id].changes != Some(file.changes());
        if id == TableId::Pops
            && is_changed(&(id, file))
            && let Some((id, offsets)) =
                self.tables.files().filter(is_changed).find(|(id, _)| *id == TableId::ConsumerOffsets)
        {
            self.write_changed(id, offsets, &mut saved)?;
        }
        let Saved { changes, journal, periods } = of_table(&mut saved, id);
        *periods = periods.saturating_add(u32::from(journal.exists()));
        let may_stay =
            file.keep() == Keep::FromTimeToTime && journal.takes_changes() && *periods < JOURNAL_PERIODS_MAX;
        if journal.exists() && !may_stay {
            self.write(id, file, &mut saved)
        } else if *changes != Some(file.changes()) {
            self.write_changed(id, file, &mut saved)
        } else {
            Ok(())
        }
    }
}

impl Saved {
    /// Puts changes on the disk that are not applied yet. Returns false when they have no effect.
    fn write_after(&mut self, file: &dyn TableFile, changes: &[&[u8]]) -> Result<bool, LogError> {
        if changes.is_empty() {
            return Ok(false);
        }
        // A table can differ from its journal after a write has failed.
        if self.journal.takes_changes() && self.changes == Some(file.changes()) {
            match self.journal.append(changes) {
                // The whole file may still fit, because it takes the space of its `.bak`.
                Err(error) if error.is_full() => {}
                appended => return Ok(appended.map(|()| true)?),
            }
        }
        let text = file.text_after(changes)?.or_else(|| self.changes.is_none().then(|| file.text()));
        let Some(text) = text else { return Ok(false) };
        self.journal.replace_table(&text)?;
        Ok(true)
    }
}

fn unfinished(cause: LogError) -> LogError {
    LogError::Unfinished(Box::new(cause))
}

fn of_table(saved: &mut SavedTables, id: TableId) -> &mut Saved {
    saved.get_mut(&id).expect("each table with a file was opened")
}

fn delete_queues(store: &MessageStore, topics: &[String]) -> Result<(), LogError> {
    Ok(store.delete_topics(&topics.iter().map(String::as_str).collect::<Vec<_>>())?)
}

/// The files that hold changes which are not in force yet, and the first failure.
struct Written {
    files: Vec<TableId>,
    outcome: Result<(), LogError>,
}

impl From<DiskError> for LogError {
    fn from(error: DiskError) -> Self {
        Self::File(Arc::new(error))
    }
}

#[cfg(test)]
#[path = "state_files_tests.rs"]
mod tests;
