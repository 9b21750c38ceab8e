//! Persists the metadata tables in RocketMQ's files under `config/`, so that RocketMQ can open the same store directory.
//!
//! Invariants:
//! - One thread at a time writes.
//! - A file is replaced whole, and its predecessor kept as `.bak`.
//! - A change of topics or consumer groups is durable, in the file or its [`Journal`], before any client sees it.
//!   Concurrent changes share one write.
//! - If that write fails, the change is not applied, except at startup.
//! - A disk error fails a request with [`LogError::Unfinished`]: a failed write may have reached the disk.
//! - A file never refers to messages that are not durable.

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

use self::writer::{SaveSchedule, StateFileWriter};
use crate::state::{
    Change, Effect, Journal, JournalBase, Persistence, StateError, TableFile, TableId, Tables,
};
use crate::{LogError, LogOwner, OnApplied, OperationError};

/// The most changes that may wait to be written.
const PENDING_MAX: usize = 20_000;
/// A journal is merged into its table's file after this many flush intervals, because other programs read the file.
const JOURNAL_INTERVALS_MAX: u32 = 60;

#[derive(Debug)]
pub(crate) struct StateFiles {
    inner: Arc<StateFilesInner>,
    wake: Wake,
}

struct StateFilesInner {
    directory: PathBuf,
    tables: Arc<Tables>,
    store: Arc<MessageStore>,
    pending: Mutex<Vec<(Vec<Change>, OnApplied)>>,
    /// Locked by the thread that writes.
    saved: Mutex<SavedTables>,
    /// Whether a topic or group was deleted since all files were written.
    has_deleted: AtomicBool,
}

type SavedTables = BTreeMap<TableId, SavedTable>;

struct SavedTable {
    /// The table's change counter as of file and journal; `None` while they may hold an unapplied change.
    revision: Option<u64>,
    journal: Journal,
    /// Flush intervals since the journal was created.
    intervals: u32,
}

impl std::fmt::Debug for StateFilesInner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateFilesInner").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// A table that a slave fetches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncedTable {
    pub(crate) id: TableId,
    /// The request that fetches it.
    pub(crate) code: RequestCode,
    /// Whether some masters do not have this table.
    pub(crate) is_optional: bool,
    /// Whether it refers to messages, which the slave must have before it installs the table.
    pub(crate) depends_on_log: bool,
}

/// The receivers of the side effects of changes: the store deletes queues, and the broker (`owner`) registers topics.
#[derive(Clone)]
pub(crate) struct EffectTargets {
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
        // Later writes in this directory must survive a power cut: see `disk::take_directory`.
        let created = disk.create_dir_all(&directory).and_then(|()| disk.sync_dir(&directory));
        created.map_err(|source| OperationError::ConfigDirectory {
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
                    tracing::error!(path = %path.display(), %error, "skipping a journal entry that cannot be applied");
                }
            }
            saved.insert(id, SavedTable { revision: Some(file.revision()), journal, intervals: 0 });
        }
        let (pending, saved) = (Mutex::default(), Mutex::new(saved));
        let has_deleted = AtomicBool::new(false);
        let inner = StateFilesInner { directory, tables, store, pending, saved, has_deleted };
        Ok(Self { inner: Arc::new(inner), wake: Wake::default() })
    }

    /// Calls `done` once the changes are applied, and persisted first if they must survive a crash (*write-ahead*).
    pub(crate) fn propose(&self, changes: &[Change], done: OnApplied, effects: &EffectTargets) {
        if !self.inner.tables.need_write_ahead(changes) {
            return done(self.inner.apply(changes, effects));
        }
        let mut pending = self.inner.pending.lock();
        if pending.len() >= PENDING_MAX {
            drop(pending);
            return done(Err(LogError::Busy));
        }
        pending.push((changes.to_vec(), done));
        drop(pending);
        self.wake.wake();
    }

    /// Like `propose`, but synchronous, for startup. Applies the changes even if the write fails, because a broker must
    /// start on a full disk.
    pub(crate) fn apply_now(&self, changes: &[Change], effects: &EffectTargets) -> Result<(), LogError> {
        let mut saved = self.inner.saved.lock();
        let written = self.inner.write_ahead(&[changes], &mut saved);
        let applied = self.inner.apply(changes, effects);
        self.inner.mark_applied(&written, &mut saved);
        applied.and(written.outcome)
    }

    pub(crate) fn write_now(&self, table: TableId) -> Result<(), LogError> {
        let Some((id, file)) = self.files().find(|(id, _)| *id == table) else { return Ok(()) };
        self.inner.write(id, file, &mut self.inner.saved.lock())
    }

    /// Writes what has changed in a table now, to its journal if it is large.
    pub(crate) fn write_changes_now(&self, table: TableId) -> Result<(), LogError> {
        let Some((id, file)) = self.files().find(|(id, _)| *id == table) else { return Ok(()) };
        let mut saved = self.inner.saved.lock();
        if saved[&id].revision == Some(file.revision()) {
            return Ok(());
        }
        self.inner.write_changed(id, file, &mut saved)
    }

    /// Replaces a slave's table by the master's; returns whether they differed.
    pub(crate) fn install_from_master(&self, table: TableId, text: &[u8]) -> Result<bool, LogError> {
        let mut saved = self.inner.saved.lock();
        let Some((id, file)) = self.inner.tables.files().find(|(id, _)| *id == table) else {
            return Ok(false);
        };
        let differs = critical("loading a master's metadata", || file.load(text))?;
        if differs && file.persistence() == Persistence::WriteAhead {
            self.inner.write(id, file, &mut saved)?;
        }
        Ok(differs)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (TableId, &dyn TableFile)> {
        self.inner.tables.files()
    }

    pub(crate) fn tables_copied_by_slaves(&self) -> Vec<SyncedTable> {
        let synced = |(id, file): (TableId, &dyn TableFile)| {
            let (code, is_optional) = (file.slave_sync_request_code()?, file.is_optional());
            Some(SyncedTable {
                id,
                code,
                is_optional,
                depends_on_log: file.persistence() == Persistence::Periodic,
            })
        };
        self.inner.tables.files().filter_map(synced).collect()
    }

    pub(crate) fn start(
        &self,
        runtime: &Runtime,
        config: &Config,
        effects: EffectTargets,
    ) -> std::io::Result<Worker> {
        let now = runtime.now();
        let due = |(_, file): (TableId, &dyn TableFile)| {
            let interval = file.flush_interval(config);
            SaveSchedule {
                name: file.name(),
                interval,
                at: runtime.aligned_timer().deadline_after(now, interval),
            }
        };
        let due = self.inner.tables.files().map(due).collect();
        let writer = StateFileWriter {
            inner: self.inner.clone(),
            effects,
            due,
            aligned_timer: runtime.aligned_timer(),
        };
        runtime.spawn("state-files", &self.wake, writer)
    }

    /// Applies the pending changes and writes all files, at shutdown after the writer has stopped. Continues after an
    /// error, and returns the first one.
    pub(crate) fn close(&self, effects: &EffectTargets) -> Result<(), LogError> {
        self.inner.apply_pending(effects);
        let mut saved = self.inner.saved.lock();
        let mut outcome = Ok(());
        for (id, file) in self.inner.tables.files().filter(|(_, file)| file.is_used()) {
            let written = self.inner.write(id, file, &mut saved);
            outcome = outcome.and(written);
        }
        outcome
    }
}

/// Loads a table's file. Returns the fingerprint of the loaded contents, for the journal.
fn load(disk: &dyn Disk, path: &Path, file: &dyn TableFile) -> Result<Option<JournalBase>, OperationError> {
    let is_empty = |path: &Path| {
        disk::read_file(disk, path).is_ok_and(|text| text.is_none_or(|text| text.trim_ascii().is_empty()))
    };
    // The first parse error: that of the file, or else of its backup.
    let parse_error = OnceCell::new();
    let record_error = |error: StateError| match error {
        StateError::Malformed { reason, .. } => drop(parse_error.set(reason)),
        other => drop(parse_error.set(other.to_string())),
    };
    // An empty file need not mean an empty table: a power cut can leave one if another program wrote it.
    let read = |raw: &[u8]| {
        // Editors on Windows put a byte order mark before what they save.
        let text = raw.strip_prefix(b"\xef\xbb\xbf").unwrap_or(raw);
        if text.trim_ascii().is_empty() {
            None
        } else {
            file.load(text).map_err(record_error).ok().map(|_| JournalBase::from_text(raw))
        }
    };
    let base = read_or_bak(disk, path, read);
    match (base, parse_error.into_inner()) {
        (Ok(base), None) => Ok(base),
        (Ok(base), Some(reason)) => {
            tracing::warn!(path = %path.display(), "{reason}; the previous version of this file is used");
            Ok(base)
        }
        (Err(source @ DiskError::BothCopiesCorrupt { .. }), Some(reason)) => {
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

impl StateFilesInner {
    fn apply(&self, changes: &[Change], effects: &EffectTargets) -> Result<(), LogError> {
        let mut deleted_topics = Vec::new();
        self.apply_keeping_queues(changes, effects, &mut deleted_topics)?;
        delete_queues(&effects.store, &deleted_topics)
    }

    /// Like `apply`, but collects deleted topics in `deleted_topics` instead of deleting their queues.
    fn apply_keeping_queues(
        &self,
        changes: &[Change],
        effects: &EffectTargets,
        deleted_topics: &mut Vec<String>,
    ) -> Result<(), LogError> {
        for effect in critical("a metadata change", || self.tables.apply(changes))? {
            // `OffsetsDeleted` does not count: every topic creation has it, usually as a no-op.
            if matches!(effect, Effect::QueuesDeleted { .. } | Effect::GroupDeleted { .. }) {
                self.has_deleted.store(true, Relaxed);
            }
            match effect {
                Effect::QueuesDeleted { topic } => deleted_topics.push(topic),
                Effect::GroupDeleted { .. } | Effect::OffsetsDeleted { .. } | Effect::DigestDue => {}
                Effect::TopicsChanged => effects.owner.request_name_server_registration(),
            }
        }
        Ok(())
    }

    /// Applies the changes of several requests. Consecutive topic deletions share the store's checkpoints.
    fn apply_all(&self, requests: &[&[Change]], effects: &EffectTargets) -> Vec<Result<(), LogError>> {
        let deletes =
            |changes: &[Change]| changes.iter().any(|change| self.tables.deleted_topic(change).is_some());
        let mut outcomes = Vec::with_capacity(requests.len());
        for batch in requests.chunk_by(|one, next| deletes(one) && deletes(next)) {
            let mut deleted_topics = Vec::new();
            let apply =
                |changes: &&[Change]| self.apply_keeping_queues(changes, effects, &mut deleted_topics);
            let applied: Vec<_> = batch.iter().map(apply).collect();
            let deleted = delete_queues(&effects.store, &deleted_topics);
            outcomes.extend(applied.into_iter().map(|applied| applied.and_then(|()| deleted.clone())));
        }
        outcomes
    }

    /// Persists and applies all pending changes, with one write-ahead per file.
    fn apply_pending(&self, effects: &EffectTargets) {
        let pending = std::mem::take(&mut *self.pending.lock());
        if pending.is_empty() {
            return;
        }
        let changes: Vec<&[Change]> = pending.iter().map(|(changes, _)| &changes[..]).collect();
        let mut saved = self.saved.lock();
        let written = self.write_ahead(&changes, &mut saved);
        if let Err(error) = &written.outcome {
            self.undo_writes(&changes, &mut saved);
            drop(saved);
            return pending.into_iter().for_each(|(_, done)| done(Err(unfinished(error.clone()))));
        }
        let before: Vec<u64> = self.tables.files().map(|(_, file)| file.revision()).collect();
        let applied = self.apply_all(&changes, effects);
        debug_assert_eq!(applied.len(), pending.len(), "every request gets an outcome");
        self.mark_applied(&written, &mut saved);
        // A deletion concerns several tables. After a crash no table may still hold what another one has already dropped.
        let has_deleted = self.has_deleted.swap(false, Relaxed);
        let mut cleared = Ok(());
        for ((id, file), before) in self.tables.files().zip(before) {
            if (has_deleted || file.revision() != before) && saved[&id].revision != Some(file.revision()) {
                // A failure of one file does not keep the others from being written.
                let written = self.write_changed(id, file, &mut saved);
                cleared = cleared.and(written);
            }
        }
        self.has_deleted.fetch_or(cleared.is_err(), Relaxed);
        drop(saved);
        for ((_, done), applied) in pending.into_iter().zip(applied) {
            done(applied.and_then(|()| cleared.clone()).map_err(unfinished));
        }
    }

    /// Rolls back a failed write-ahead by rewriting the files from memory. On failure, the table's next change or flush retries.
    fn undo_writes(&self, changes: &[&[Change]], saved: &mut SavedTables) {
        for (id, file) in
            self.tables.files().filter(|(_, file)| file.persistence() == Persistence::WriteAhead)
        {
            let is_changed = changes.iter().copied().flatten().any(|change| change.table == id);
            if is_changed && self.write(id, file, saved).is_err() {
                saved_table(saved, id).revision = None;
            }
        }
    }

    /// Writes the files as they will be after these changes.
    fn write_ahead(&self, changes: &[&[Change]], saved: &mut SavedTables) -> WriteAheadResult {
        let mut written = WriteAheadResult { files: Vec::new(), outcome: Ok(()) };
        for (id, file) in
            self.tables.files().filter(|(_, file)| file.persistence() == Persistence::WriteAhead)
        {
            let table_changes = changes.iter().copied().flatten().filter(|change| change.table == id);
            let table_changes: Vec<&[u8]> = table_changes.map(|change| &change.bytes[..]).collect();
            match saved_table(saved, id).write_ahead(file, &table_changes) {
                Ok(true) => written.files.push(id),
                Ok(false) => {}
                Err(error) => written.outcome = Err(error),
            }
        }
        written
    }

    /// Records that the written-ahead changes are applied, so that disk and table agree again.
    fn mark_applied(&self, written: &WriteAheadResult, saved: &mut SavedTables) {
        for (id, file) in self.tables.files().filter(|(id, _)| written.files.contains(id)) {
            saved_table(saved, id).revision = Some(file.revision());
        }
    }

    fn write(&self, id: TableId, file: &dyn TableFile, saved: &mut SavedTables) -> Result<(), LogError> {
        let saved = saved_table(saved, id);
        saved.journal.close();
        // Read the revision first, so that later changes are saved next time. Flush the log before writing a table that
        // refers to it.
        let (revision, text) = (file.revision(), file.text());
        if file.persistence() == Persistence::Periodic {
            self.store.flush()?;
        }
        saved.journal.replace_table(&text)?;
        (saved.revision, saved.intervals) = (Some(revision), 0);
        Ok(())
    }

    /// Appends what has changed in a large table to its journal, and writes the file of any other.
    fn write_changed(
        &self,
        id: TableId,
        file: &dyn TableFile,
        saved: &mut SavedTables,
    ) -> Result<(), LogError> {
        let SavedTable { revision: saved_revision, journal, .. } = saved_table(saved, id);
        let (revision, capacity) = (file.revision(), journal.remaining_capacity());
        let unsaved =
            if file.persistence() == Persistence::Periodic { file.take_unsaved(capacity) } else { None };
        let Some(unsaved) = unsaved.filter(|_| capacity > 0) else { return self.write(id, file, saved) };
        self.store.flush().inspect_err(|_| journal.close())?;
        journal.append(&unsaved.iter().map(|change| &change.bytes[..]).collect::<Vec<_>>())?;
        *saved_revision = Some(revision);
        Ok(())
    }

    /// Persists the changes of the table with this file name. Called once per flush interval.
    fn save(&self, name: &str) -> Result<(), LogError> {
        let mut saved = self.saved.lock();
        let Some((id, file)) = self.tables.files().find(|(_, file)| file.name() == name) else {
            return Ok(());
        };
        // POP drops its record of a delivery once the consumer offset is past it, so that offset must be persisted first.
        let is_changed = |(id, file): &(TableId, &dyn TableFile)| saved[id].revision != Some(file.revision());
        if id == TableId::Pops
            && is_changed(&(id, file))
            && let Some((id, offsets)) =
                self.tables.files().filter(is_changed).find(|(id, _)| *id == TableId::ConsumerOffsets)
        {
            self.write_changed(id, offsets, &mut saved)?;
        }
        let SavedTable { revision, journal, intervals } = saved_table(&mut saved, id);
        *intervals = intervals.saturating_add(u32::from(journal.exists()));
        let keeps_journal = file.persistence() == Persistence::Periodic
            && journal.accepts_changes()
            && *intervals < JOURNAL_INTERVALS_MAX;
        if journal.exists() && !keeps_journal {
            self.write(id, file, &mut saved)
        } else if *revision != Some(file.revision()) {
            self.write_changed(id, file, &mut saved)
        } else {
            Ok(())
        }
    }
}

impl SavedTable {
    /// Persists changes before they are applied. Returns false if they have no effect.
    fn write_ahead(&mut self, file: &dyn TableFile, changes: &[&[u8]]) -> Result<bool, LogError> {
        if changes.is_empty() {
            return Ok(false);
        }
        // A table can differ from its journal after a write has failed.
        if self.journal.accepts_changes() && self.revision == Some(file.revision()) {
            match self.journal.append(changes) {
                // The whole file may still fit, because it takes the space of its `.bak`.
                Err(error) if error.is_full() => {}
                appended => return Ok(appended.map(|()| true)?),
            }
        }
        let text = file.text_after_changes(changes)?.or_else(|| self.revision.is_none().then(|| file.text()));
        let Some(text) = text else { return Ok(false) };
        self.journal.replace_table(&text)?;
        Ok(true)
    }
}

fn unfinished(cause: LogError) -> LogError {
    LogError::Unfinished(Box::new(cause))
}

fn saved_table(saved: &mut SavedTables, id: TableId) -> &mut SavedTable {
    saved.get_mut(&id).expect("`open` adds an entry for every table that has a file")
}

fn delete_queues(store: &MessageStore, topics: &[String]) -> Result<(), LogError> {
    Ok(store.delete_topics(&topics.iter().map(String::as_str).collect::<Vec<_>>())?)
}

/// The files that hold unapplied changes, and the last failure.
struct WriteAheadResult {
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
