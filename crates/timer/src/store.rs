//! The timer store, an LSM tree of a journal, a memtable and sorted runs. "The log" is the caller's, from which the timers
//! come. A *recall* is a record that cancels timers.
//!
//! Invariant: manifest, runs and journal together reflect exactly the calls so far, except for the journal's unsynced
//! tail and any corruption. A file is removed only after a manifest that does not need it is durable.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, DiskError, create_and_sync_dir, read_file, read_or_bak, replace_file};

use crate::TimerError;
use crate::append_file::{AppendFile, BeforeWrite};
use crate::batch::{self, BatchLimit, DeliveredRange, DueBatch};
use crate::journal::{intact_records, journal_path, missing_journal_bytes};
use crate::manifest::{self, Manifest, RunEntry, numbered_files};
use crate::mem_table::MemTable;
use crate::merge::{self, Merge};
use crate::recalls::{Fingerprint, RecallFilter};
use crate::record::{RecordKind, SortKey, TimerRecord};
use crate::run::{self, SortedRun};
use crate::snapshot::TimerSnapshot;

/// After this many delivered bytes the manifest is rewritten with the runs' cursors, so that reopening the store has
/// little to skip.
const DELIVERED_BYTES_MAX: u64 = 64 << 20;
/// Reclaiming less is not worth the syncs of a new journal.
const WASTED_BYTES_MIN: u64 = 256 << 10;

/// Which timers the log can still supply. The store only persists these values for its caller.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogRange {
    /// Where the log started when the store was rebuilt from it; earlier timers are known only from copies. 0 if none
    /// is missing.
    pub rebuilt_from: u64,
    /// From here on, the log holds every pending timer or a copy of it. The broker uses an offset in its timer queue.
    pub complete_from: u64,
}

/// Timers on disk, in the order in which they are due.
#[derive(Debug)]
pub struct TimerStore {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    journal_bytes: u64,
    position: u64,
    range: LogRange,
    /// The memtable: the records that are in no run.
    table: MemTable,
    runs: Vec<SortedRun>,
    journal: AppendFile,
    merge: Option<Merge>,
    /// Bytes that were read from runs since the manifest was written.
    delivered_bytes: u64,
    /// The number of the next file.
    next_number: u64,
    /// Merged runs that the current manifest still lists.
    obsolete: Vec<SortedRun>,
    /// Runs that no manifest lists, and that can be deleted.
    removable: Vec<SortedRun>,
    /// Bytes missing from the journal's start, whose timers a log replay from `position` does not restore.
    journal_corrupt_bytes: u64,
    fingerprint: Fingerprint,
}

impl TimerStore {
    /// The recommended journal size. The store uses twice as much memory, and reads this much when it opens.
    pub const JOURNAL_BYTES: u64 = 16 << 20;

    /// Opens the timer store in a directory, or creates it.
    ///
    /// # Errors
    /// When the disk fails, or a required file is missing or corrupt.
    pub fn open(disk: Arc<dyn Disk>, directory: PathBuf, journal_bytes: u64) -> Result<Self, TimerError> {
        create_and_sync_dir(&*disk, &directory)?;
        let numbers = numbered_files(&*disk, &directory)?;
        let next_number = numbers.iter().map(|(number, _)| number + 1).max().unwrap_or(1);
        let manifest = read_or_bak(&*disk, &manifest::path(&directory), Manifest::decode)?;
        let is_new = manifest.is_none();
        let named = manifest
            .iter()
            .flat_map(|manifest| manifest.runs.iter().map(|run| run.number).chain([manifest.journal]));
        // Never reuse a number that the manifest names, even if its file is missing.
        let next_number = named.map(|number| number + 1).fold(next_number, u64::max);
        // The first manifest is written before the first timer, so data without a manifest means that it was lost.
        if is_new && numbers.iter().any(|(_, path)| disk.metadata(path).is_ok_and(|file| file.bytes > 0)) {
            return Err(TimerError::ManifestMissing { directory });
        }
        let manifest = manifest.unwrap_or_else(|| Manifest { journal: next_number, ..Manifest::default() });
        let open_run = |entry: &RunEntry| SortedRun::open(&*disk, &directory, *entry);
        let runs = manifest.runs.iter().map(open_run).collect::<Result<_, _>>()?;
        let path = journal_path(&directory, manifest.journal);
        let found = read_file(&*disk, &path)?.map(Bytes::from);
        if found.is_none() {
            drop(AppendFile::create(&*disk, path.clone())?);
        }
        let journal = found.unwrap_or_default();
        let (records, intact_bytes) = intact_records(&journal);
        let corrupt_bytes =
            if is_new { 0 } else { missing_journal_bytes(&journal, &records, manifest.position) };
        if corrupt_bytes > 0 {
            tracing::error!(
                journal = manifest.journal,
                journal_damaged = corrupt_bytes,
                "the timer journal is corrupt"
            );
        } else if intact_bytes < journal.len() {
            tracing::info!(
                whole = intact_bytes,
                bytes = journal.len(),
                "ignoring the unsynced end of the timer journal"
            );
        }
        // Truncate the torn tail, so that new records follow the last intact one.
        let journal = AppendFile::reopen(&*disk, path, intact_bytes as u64)?;
        let mut store = Self {
            disk,
            directory,
            journal_bytes,
            position: manifest.position,
            range: manifest.range,
            table: MemTable::default(),
            runs,
            journal,
            merge: None,
            delivered_bytes: 0,
            next_number: next_number + 1,
            obsolete: Vec::new(),
            removable: Vec::new(),
            journal_corrupt_bytes: corrupt_bytes,
            fingerprint: <[u8]>::to_vec,
        };
        records.into_iter().for_each(|record| store.apply(record));
        if is_new {
            store.rotate_journal()?;
        }
        store.remove_orphans(numbers);
        Ok(store)
    }

    /// Sets a hook that syncs the log before each write, so that the files are never ahead of the durable part of the log.
    pub fn set_before_write(&mut self, sync_log: impl Fn() -> Result<(), DiskError> + Send + Sync + 'static) {
        self.journal.before_write = Some(BeforeWrite(Arc::new(sync_log)));
    }

    /// The log position after the last timer or recall in the store. A replay starts here; if the log starts later,
    /// timers are lost.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Stores a message until `due_ms`. `position` is the log position after the message. A call that does not increase
    /// the store's position does nothing.
    ///
    /// # Errors
    /// When key or message are too long, or the disk fails.
    pub fn add(&mut self, position: u64, due_ms: i64, key: &[u8], message: &[u8]) -> Result<(), TimerError> {
        self.append(SortKey { due_ms, kind: RecordKind::Timer, position }, key, message)
    }

    /// Stores a copy of a timer that this store may already have. `origin` is the position with which it was first
    /// added, so that later recalls and deliveries apply.
    ///
    /// # Errors
    /// As [`TimerStore::add`].
    pub fn add_copy(
        &mut self,
        origin: u64,
        due_ms: i64,
        key: &[u8],
        message: &[u8],
    ) -> Result<(), TimerError> {
        let record =
            TimerRecord::new(SortKey { due_ms, kind: RecordKind::Timer, position: origin }, key, message)?;
        self.journal.push(record.bytes())?;
        self.apply(record);
        Ok(())
    }

    /// Records that the log was read up to `position`, and its range.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn advance(&mut self, position: u64, range: LogRange) -> Result<(), TimerError> {
        let LogRange { rebuilt_from, complete_from } = range;
        let body = [rebuilt_from.to_le_bytes(), complete_from.to_le_bytes()].concat();
        let record =
            TimerRecord::new(SortKey { due_ms: 0, kind: RecordKind::Checkpoint, position }, &[], &body)?;
        self.journal.push(record.bytes())?;
        self.apply(record);
        Ok(())
    }

    /// What is known of the log, as of the last [`TimerStore::advance`] or [`TimerStore::clear`].
    pub fn range(&self) -> LogRange {
        self.range
    }

    /// How many bytes of timers were found corrupt or missing. If it is not 0, the caller should
    /// [`clear`](TimerStore::clear) the store and replay its log, provided that the log still holds every pending
    /// timer.
    pub fn corrupt_bytes(&self) -> u64 {
        self.journal_corrupt_bytes + run::corrupt_bytes(&self.runs)
    }

    /// Durably removes all timers, to rebuild the store from a log that starts at `position`.
    ///
    /// # Errors
    /// When the disk fails. A full disk changes nothing; after other errors the store must be reopened, and has its old
    /// content.
    pub fn clear(&mut self, position: u64, range: LogRange) -> Result<(), TimerError> {
        if let Some(merge) = self.merge.take() {
            self.remove_file(merge.path());
        }
        let old_contents = (std::mem::take(&mut self.table), std::mem::take(&mut self.runs));
        let old_state = (self.position, self.range);
        (self.position, self.range) = (position, range);
        if let Err(error) = self.rotate_journal() {
            (self.table, self.runs) = old_contents;
            (self.position, self.range) = old_state;
            return Err(error);
        }
        self.removable.extend(old_contents.1);
        Ok(())
    }

    /// Cancels the timers that were added before with this key and exactly this due time, unless they were delivered.
    ///
    /// # Errors
    /// As [`TimerStore::add`].
    pub fn cancel(&mut self, position: u64, due_ms: i64, key: &[u8]) -> Result<(), TimerError> {
        self.append(SortKey { due_ms, kind: RecordKind::Cancel, position }, key, &[])
    }

    /// Sets how [`TimerStore::cancel_one`] recognises a message. By default all bytes must be equal.
    pub fn set_fingerprint(&mut self, fingerprint: Fingerprint) {
        self.fingerprint = fingerprint;
    }

    /// Like [`TimerStore::cancel`], but only for one timer whose message has this fingerprint.
    ///
    /// # Errors
    /// As [`TimerStore::add`].
    pub fn cancel_one(
        &mut self,
        position: u64,
        due_ms: i64,
        key: &[u8],
        fingerprint: &[u8],
    ) -> Result<(), TimerError> {
        self.append(SortKey { due_ms, kind: RecordKind::Cancel, position }, key, fingerprint)
    }

    /// When the next timer is due.
    pub fn next_due_ms(&self) -> Option<i64> {
        let table = self.table.records().keys().next().copied();
        self.runs
            .iter()
            .filter_map(SortedRun::next_sort_key)
            .chain(table)
            .min()
            .map(|sort_key| sort_key.due_ms)
    }

    /// How many timers are pending. Recalls count too, until their due time.
    pub fn pending_count(&self) -> u64 {
        self.table.records().len() as u64 + self.runs.iter().map(|run| run.entry().records_left).sum::<u64>()
    }

    /// The first timers that are due at `now_ms`, if any. They are returned again until
    /// [`TimerStore::remove_delivered`] removes them.
    pub fn due(&self, now_ms: i64, limit: BatchLimit) -> Option<DueBatch> {
        batch::first_due(&self.runs, &self.table, self.position, now_ms, limit, self.fingerprint)
    }

    /// Removes a batch that was delivered.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn remove_delivered(&mut self, delivered: DeliveredRange) -> Result<(), TimerError> {
        let DeliveredRange { due_ms, position, added_up_to_position } = delivered;
        let spent = batch::spent_recalls(&self.runs, &self.table, delivered, self.fingerprint);
        debug_assert!(spent.is_sorted(), "`remove` finds spent recalls by binary search");
        let body: Vec<u8> =
            [added_up_to_position].iter().chain(&spent).flat_map(|word| word.to_le_bytes()).collect();
        let record = TimerRecord::new(SortKey { due_ms, kind: RecordKind::Delivered, position }, &[], &body)?;
        self.journal.push(record.bytes())?;
        self.remove(delivered, &spent);
        Ok(())
    }

    /// All timers as they are now.
    pub fn snapshot(&self) -> TimerSnapshot {
        let recalls = RecallFilter::new(self.fingerprint, self.position);
        TimerSnapshot::new(self.runs.clone(), self.table.records().clone(), self.position, recalls)
    }

    /// Makes all calls so far durable.
    ///
    /// # Errors
    /// When the disk fails. It is then unknown what was persisted, so the store must be reopened.
    pub fn sync(&mut self) -> Result<(), TimerError> {
        Ok(self.journal.sync()?)
    }

    /// Does one step of compaction, a few MiB at most, and returns whether there is more. Call it after each round of
    /// other calls, and while idle. It postpones files that do not fit on the disk.
    ///
    /// # Errors
    /// When the disk fails. After a full disk it can be retried.
    pub fn maintain(&mut self) -> Result<bool, TimerError> {
        // A rotation writes out the memtable's recalls, and the next batch reads them back, so deliveries must outweigh
        // that cost.
        let delivered_max = DELIVERED_BYTES_MAX.max(4 * self.table.bytes());
        let is_due = self.journal.len() >= self.journal_bytes || self.delivered_bytes >= delivered_max;
        if (is_due || self.wastes_scarce_space()) && self.has_space_for(self.table.bytes()) {
            self.rotate_journal()?;
            return Ok(true);
        }
        // One per step, because freeing a large file is slow.
        if let Some(run) = self.removable.pop() {
            debug_assert!(
                self.runs.iter().all(|live| live.number != run.number),
                "a live run is never deleted"
            );
            self.remove_file(&run::path(&self.directory, run.number));
            return Ok(true);
        }
        let Some(mut merge) = self.merge.take() else {
            let fits = |inputs: &Vec<SortedRun>| {
                self.has_space_for(inputs.iter().map(SortedRun::remaining_bytes).sum())
            };
            let inputs = merge::choose(&self.runs, self.journal_bytes).filter(fits);
            let Some(inputs) = inputs else { return Ok(false) };
            let number = self.take_number();
            self.merge = Some(Merge::start(&*self.disk, &self.directory, number, inputs)?);
            return Ok(true);
        };
        if merge.step(&*self.disk, &self.directory).inspect_err(|_| self.remove_file(merge.path()))? {
            self.merge = Some(merge);
            return Ok(true);
        }
        let (read, others): (Vec<SortedRun>, _) = self.runs.drain(..).partition(|run| merge.has_input(run));
        self.obsolete.extend(read);
        self.runs = others;
        self.runs.extend(merge.finish());
        self.rotate_journal()?;
        Ok(true)
    }

    /// Whether `bytes` fit into half of the free space. The rest is for the log: a full disk would stop all deliveries.
    fn has_space_for(&self, bytes: u64) -> bool {
        self.disk.space(&self.directory).ok().is_none_or(|space| bytes <= space.available / 2)
    }

    /// Whether the journal is mostly delivered timers, on a disk that is short of space.
    fn wastes_scarce_space(&self) -> bool {
        let wasted = self.journal.len().saturating_sub(self.table.bytes());
        wasted > self.table.bytes() + WASTED_BYTES_MIN && !self.has_space_for(wasted * 4)
    }

    fn append(&mut self, sort_key: SortKey, key: &[u8], message: &[u8]) -> Result<(), TimerError> {
        if sort_key.position <= self.position {
            return Ok(());
        }
        let record = TimerRecord::new(sort_key, key, message)?;
        self.journal.push(record.bytes())?;
        self.apply(record);
        Ok(())
    }

    /// Applies a journal record, both when it is written and when it is replayed.
    fn apply(&mut self, record: TimerRecord) {
        let Some(sort_key) = record.sort_key() else { return };
        if sort_key.kind == RecordKind::Delivered {
            let body = record.body();
            let mut words = body.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
            let (added_up_to_position, spent) = (words.next().unwrap_or(0), words.collect::<Vec<_>>());
            return self.remove(
                DeliveredRange { due_ms: sort_key.due_ms, position: sort_key.position, added_up_to_position },
                &spent,
            );
        }
        self.position = self.position.max(sort_key.position);
        if sort_key.kind == RecordKind::Checkpoint {
            let body = record.body();
            let (words, _) = body.as_chunks::<8>();
            if let [rebuilt_from, complete_from] = words {
                let (rebuilt_from, complete_from) =
                    (u64::from_le_bytes(*rebuilt_from), u64::from_le_bytes(*complete_from));
                self.range = LogRange { rebuilt_from, complete_from };
            }
            return;
        }
        self.table.insert(sort_key, record);
    }

    /// Removes delivered timers, by advancing each run past them. Skipped records that were not delivered move into the
    /// memtable: timers added while the batch was in flight, and recalls that other timers of their due time still
    /// need.
    fn remove(&mut self, delivered: DeliveredRange, spent: &[u64]) {
        let through =
            SortKey { due_ms: delivered.due_ms, kind: RecordKind::Timer, position: delivered.position };
        let is_removed = |sort_key: &SortKey| {
            let is_needed = sort_key.kind == RecordKind::Cancel
                && sort_key.due_ms == delivered.due_ms
                && delivered.position != u64::MAX
                && spent.binary_search(&sort_key.position).is_err();
            sort_key.position <= delivered.added_up_to_position && !is_needed
        };
        let mut others = Vec::new();
        for run in &mut self.runs {
            let before = run.remaining_bytes();
            while run.next_sort_key().is_some_and(|sort_key| sort_key <= through) {
                others.extend(run.take().filter(|(sort_key, _)| !is_removed(sort_key)));
            }
            self.delivered_bytes += before - run.remaining_bytes();
        }
        if let Some(merge) = &mut self.merge {
            merge.record_delivered(through);
        }
        if delivered.position == u64::MAX {
            self.table.remove(..=through, delivered.added_up_to_position);
        } else {
            let recall = |position| SortKey { kind: RecordKind::Cancel, position, ..through };
            self.table.remove(..recall(0), delivered.added_up_to_position);
            spent
                .iter()
                .for_each(|at| self.table.remove(recall(*at)..=recall(*at), delivered.added_up_to_position));
            self.table.remove(SortKey { position: 0, ..through }..=through, delivered.added_up_to_position);
        }
        others.into_iter().for_each(|(sort_key, record)| self.table.insert(sort_key, record));
    }

    /// Starts a new journal and replaces the manifest. The memtable becomes a run or, if it is small, the start of the
    /// new journal.
    fn rotate_journal(&mut self) -> Result<(), TimerError> {
        let is_run = self.table.bytes() > self.journal_bytes / 4;
        let (run_number, number) = (self.take_number(), self.take_number());
        let run_path = run::path(&self.directory, run_number);
        let path = journal_path(&self.directory, number);
        let written = self.write_table(is_run.then_some(&run_path), &path);
        let (journal, run_bytes) = written.inspect_err(|_| {
            self.remove_file(&run_path);
            self.remove_file(&path);
        })?;
        let (mut runs, read): (Vec<SortedRun>, Vec<SortedRun>) =
            self.runs.iter().cloned().partition(SortedRun::is_needed);
        if is_run {
            debug_assert!(run_bytes == self.table.bytes(), "the new run holds the whole memtable");
            let left = self.table.records().len() as u64;
            let entry = RunEntry {
                number: run_number,
                len: run_bytes,
                read_bytes: 0,
                records_left: left,
                corrupt_bytes: 0,
            };
            runs.push(SortedRun::open(&*self.disk, &self.directory, entry)?);
        }
        let manifest = Manifest {
            position: self.position,
            range: self.range,
            journal: number,
            runs: runs.iter().map(SortedRun::entry).collect(),
        };
        // This is the commit point: the new files are already durable, and the old ones are needed until it returns.
        replace_file(&*self.disk, &manifest::path(&self.directory), &manifest.encode())?;
        let old = std::mem::replace(&mut self.journal, journal);
        self.remove_file(old.path());
        self.removable.append(&mut self.obsolete);
        self.removable.extend(read);
        self.runs = runs;
        (self.delivered_bytes, self.journal_corrupt_bytes) = (0, 0);
        if is_run {
            self.table = MemTable::default();
        }
        Ok(())
    }

    /// Durably writes the memtable into `run` if given, or else into the new journal.
    fn write_table(&self, run: Option<&PathBuf>, journal: &Path) -> Result<(AppendFile, u64), TimerError> {
        let mut journal = AppendFile::create(&*self.disk, journal.to_path_buf())?;
        // The run needs no `before_write` hook, because it is not live before the new journal is written.
        journal.before_write.clone_from(&self.journal.before_write);
        let mut run = run.map(|path| AppendFile::create(&*self.disk, path.clone())).transpose()?;
        let carried = if run.is_some() { 0 } else { self.table.bytes() };
        journal.push(self.journal_header(carried)?.bytes())?;
        let file = run.as_mut().unwrap_or(&mut journal);
        for record in self.table.records().values() {
            file.push(record.bytes())?;
        }
        run.iter_mut().try_for_each(AppendFile::sync)?;
        journal.sync()?;
        let run_bytes = run.map_or(0, |run| run.len());
        let synced = self.disk.sync_dir(&self.directory);
        synced.map_err(|error| DiskError::io("sync", &self.directory, error))?;
        Ok((journal, run_bytes))
    }

    /// A journal's first record. It repeats the manifest's position and range, and gives the size of the `carried`
    /// timers that follow, which a log replay cannot restore.
    fn journal_header(&self, carried: u64) -> Result<TimerRecord, TimerError> {
        let LogRange { rebuilt_from, complete_from } = self.range;
        let body = [rebuilt_from.to_le_bytes(), complete_from.to_le_bytes()].concat();
        TimerRecord::new(
            SortKey { due_ms: 0, kind: RecordKind::Checkpoint, position: self.position },
            &carried.to_le_bytes(),
            &body,
        )
    }

    fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }

    /// Removes files that a crash left behind.
    fn remove_orphans(&self, found: Vec<(u64, PathBuf)>) {
        let is_needed = |path: &PathBuf| {
            self.journal.path() == path
                || self.runs.iter().any(|run| run::path(&self.directory, run.number) == *path)
        };
        found.iter().filter(|(_, path)| !is_needed(path)).for_each(|(_, path)| self.remove_file(path));
    }

    /// Removes an obsolete file. If that fails, the next open removes it.
    fn remove_file(&self, path: &Path) {
        if self.disk.exists(path)
            && let Err(error) = self.disk.remove(path)
        {
            tracing::warn!(path = %path.display(), %error, "failed to remove an obsolete timer file");
        }
    }
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
