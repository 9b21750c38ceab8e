//! The key index. Entries accumulate in memory (the *run*). A full run is *sealed*: written to a sorted, immutable file.
//!
//! Invariant: entries are missing only for messages that recovery dispatches again. Duplicate and stale entries are
//! harmless, because a search checks the message itself. One thread extends, one persists, and any thread searches.

use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenMode};
use parking_lot::{Mutex, RwLock};

use super::file::{ENTRY_BYTES, IndexEntry, IndexFile, TimeSpan};
use super::in_memory::{BloomFilter, RunHashTable};
use super::key_hash::KeyHash;
use crate::error::{StoreError, ignore_disk_full};

/// The name of the file that holds the unsealed entries.
const RUN_NAME: &str = "run";
const SEALED_EXTENSION: &str = "idx";
/// At most this many entries are copied while the index is locked: a quarter of a MiB, some tens of microseconds.
const COPIED_ENTRIES_MAX: usize = 16 * 1024;

/// A topic's deduplication window: the keys in it are looked up for every send.
#[derive(Debug, Clone)]
pub struct DeduplicationWindow {
    /// The topic.
    pub topic: Arc<str>,
    /// The earliest store time that a lookup covers, in ms.
    pub since_ms: i64,
}

/// Returns the sorted positions of the messages in a range of the log that were sent to these topics; `None` if they
/// are not known yet.
type FindPositions<'a> = dyn Fn(&[&str], Range<u64>) -> Result<Option<Vec<u64>>, StoreError> + 'a;

/// What a search of the index looks for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexQuery {
    pub(crate) hash: u64,
    /// The producer's topic; a delayed message is stored in another. The search may omit messages sent elsewhere.
    pub(crate) sent_to: Option<KeyHash>,
    pub(crate) times: TimeSpan,
    /// The search may omit messages from this position on.
    pub(crate) before: u64,
}

#[derive(Debug)]
pub(crate) struct KeyIndex {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    memory_entries_max: usize,
    inner: RwLock<Inner>,
    /// Held while entries are persisted.
    persisting: Mutex<PersistState>,
}

#[derive(Debug, Default)]
struct PersistState {
    run_file: Option<RunFile>,
    /// The buffer in which runs are sorted. It is kept, because allocating megabytes each time costs more than the sorting.
    sorted: Vec<IndexEntry>,
}

#[derive(Debug)]
struct Inner {
    run: Vec<IndexEntry>,
    table: RunHashTable,
    /// Whether any [`DeduplicationWindow`] is in use, so that a new sealed file needs a Bloom filter.
    has_windows: bool,
    run_times: TimeSpan,
    /// Times of the entries that were added since the run was last copied.
    added_times: Option<TimeSpan>,
    /// Oldest first.
    sealed: Vec<Arc<IndexFile>>,
    /// The sealed files by last store time, latest first, so that a send checks only those in its window.
    by_time: Vec<Arc<IndexFile>>,
    /// Store time and physical offset of the newest message that was indexed.
    newest: (i64, u64),
}

struct RunCopy {
    count: usize,
    times: TimeSpan,
}

/// The unsealed entries on the disk, in the order of the log.
#[derive(Debug)]
struct RunFile {
    file: Arc<dyn DiskFile>,
    /// How many entries of the run are written.
    written: usize,
    /// The checksum of the written entries.
    crc: crc32fast::Hasher,
}

/// What the index had on the disk at a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct IndexCheckpoint {
    /// The checksum of the sealed files' checksums.
    pub(crate) sealed_crc: u32,
    /// How many entries were not sealed yet, and their checksum.
    pub(crate) run_len: u64,
    pub(crate) run_crc: u32,
}

impl KeyIndex {
    /// Opens the index with its entries for the log before `log_end`; the rest is dispatched again. Also returns
    /// whether the files still contain everything that `checkpoint` recorded.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        root: &Path,
        memory_entries_max: usize,
        log_end: u64,
        checkpoint: &IndexCheckpoint,
    ) -> Result<(Self, bool), StoreError> {
        let directory = root.join("keyindex");
        disk.create_dir_all(&directory).map_err(|error| DiskError::io("create", &directory, error))?;
        let sealed = load_sealed(&disk, &directory)?;
        let sealed_end = sealed.last().map_or(0, |file| file.last_physical_offset + 1);
        let mut run = load_run(&*disk, &directory.join(RUN_NAME))?;
        let is_intact = covers_checkpoint(checkpoint, &sealed, &run);
        // Entries written after the checkpoint may be torn. Entries sealed just before it are duplicates, but must
        // stay: the log may have lost its tail since the seal, so other messages may be at those positions.
        run.truncate(run.iter().take_while(|entry| entry.physical_offset < log_end).count());
        let newest =
            (0, run.last().map_or_else(|| sealed_end.saturating_sub(1), |entry| entry.physical_offset));
        let inner = Inner {
            table: RunHashTable::new(&run),
            run,
            has_windows: false,
            run_times: TimeSpan::ALL,
            added_times: None,
            by_time: by_time(&sealed),
            sealed,
            newest,
        };
        // The next checkpoint rewrites the run's file. Until then it keeps the truncated entries, and a restart
        // truncates them again.
        let (inner, persisting) = (RwLock::new(inner), Mutex::default());
        Ok((Self { disk, directory, memory_entries_max, inner, persisting }, is_intact))
    }

    pub(crate) fn clear(&self) -> Result<(), StoreError> {
        let sealed = {
            let mut inner = self.inner.write();
            inner.run.clear();
            inner.table.reset(&[]);
            inner.by_time.clear();
            std::mem::take(&mut inner.sealed)
        };
        sealed.iter().try_for_each(|file| file.remove())?;
        ignore_disk_full(self.rewrite_run(), "the key index")
    }

    /// Writes entries that precede all in-memory entries to a sealed file of their own.
    pub(crate) fn write_index_file(
        &self,
        entries: &mut [IndexEntry],
        times: TimeSpan,
    ) -> Result<(), StoreError> {
        let Some(first) = entries.iter().map(|entry| entry.physical_offset).min() else { return Ok(()) };
        entries.sort_unstable();
        let file = IndexFile::seal(&self.disk, self.sealed_path(first), entries, times)?;
        self.inner.write().insert(file);
        Ok(())
    }

    /// The number of entries at which the run is sealed.
    pub(crate) fn memory_entries_max(&self) -> usize {
        self.memory_entries_max
    }

    /// Adds the entries of messages stored at `times`; `position` is the last of them.
    pub(crate) fn extend(&self, entries: &[IndexEntry], times: TimeSpan, position: u64) {
        let mut inner = self.inner.write();
        inner.run_times = if inner.run.is_empty() { times } else { inner.run_times.union(times) };
        inner.added_times = Some(inner.added_times.map_or(times, |added| added.union(times)));
        let Inner { run, table, .. } = &mut *inner;
        run.extend_from_slice(entries);
        table.extend(run);
        inner.newest = (times.last, position);
    }

    /// Whether there are enough entries in memory to seal a file.
    pub(crate) fn is_full(&self) -> bool {
        self.inner.read().run.len() >= self.memory_entries_max
    }

    pub(crate) fn is_empty(&self) -> bool {
        let inner = self.inner.read();
        inner.run.is_empty() && inner.sealed.is_empty()
    }

    /// Store time and physical offset of the newest indexed message.
    pub(crate) fn newest(&self) -> (i64, u64) {
        self.inner.read().newest
    }

    /// Makes all entries durable; seals them when there are enough. Returns the state to record in a checkpoint.
    pub(crate) fn persist(&self) -> Result<IndexCheckpoint, StoreError> {
        let mut persisting = self.persisting.lock();
        if self.is_full() {
            self.seal(&mut persisting.sorted)?;
            persisting.run_file = None;
        }
        self.write_run(&mut persisting.run_file)?;
        let run = persisting.run_file.as_ref();
        Ok(IndexCheckpoint {
            sealed_crc: sealed_crc(&self.inner.read().sealed),
            run_len: run.map_or(0, |run| run.written as u64),
            run_crc: run.map_or(0, |run| run.crc.clone().finalize()),
        })
    }

    /// Calls `visit` with the physical offsets of candidate messages, newest first. `choose` first gets each sealed
    /// file's position range, newest first, and returns whether to read it.
    pub(crate) fn find(
        &self,
        query: IndexQuery,
        choose: &mut dyn FnMut(&Range<u64>) -> bool,
        visit: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let IndexQuery { hash, sent_to, times, before } = query;
        let (in_memory, mut sealed): (_, Vec<_>) = {
            let inner = self.inner.read();
            let mut in_memory = Vec::new();
            let starts_before = inner.run.first().is_some_and(|entry| entry.physical_offset < before);
            if starts_before && inner.run_times.overlaps(times.first, times.last) {
                in_memory.extend(inner.table.find(&inner.run, hash).map(|entry| entry.physical_offset));
            }
            let sealed =
                inner.sealed.iter().rev().filter(|file| file.times.overlaps(times.first, times.last));
            (in_memory, sealed.cloned().collect())
        };
        sealed.retain(|file| file.may_contain(hash, sent_to) && choose(&file.positions()));
        for offset in in_memory {
            if visit(offset).is_break() {
                return Ok(());
            }
        }
        for file in &sealed {
            let walked = match file.find(hash, visit) {
                // Retention has removed the file meanwhile: its messages are gone as well.
                Err(error) if error.is_not_found() && !self.contains_file(file) => continue,
                walked => walked?,
            };
            if walked.is_break() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// False if `find` has nothing for this hash from store time `start` on. No I/O.
    pub(crate) fn may_contain(&self, hash: u64, sent_to: KeyHash, start: i64) -> bool {
        let inner = self.inner.read();
        let mut recent = inner.by_time.iter().take_while(|file| file.times.last >= start);
        inner.table.find(&inner.run, hash).next().is_some()
            || recent.any(|file| file.may_contain(hash, Some(sent_to)))
    }

    /// Loads the Bloom filters that `may_contain` needs for these windows, and frees the others. The newest files get
    /// complete filters of `bytes_max` together. Older files get filters of only the windows' topics, up to `bytes_max` too.
    pub(crate) fn load_bloom_filters(
        &self,
        windows: &[DeduplicationWindow],
        bytes_max: usize,
        find_positions: &FindPositions<'_>,
    ) -> Result<(), StoreError> {
        let sealed = {
            let mut inner = self.inner.write();
            inner.has_windows = !windows.is_empty();
            inner.sealed.clone()
        };
        let mut windows: Vec<_> =
            windows.iter().map(|window| (KeyHash::for_topic(&window.topic), window)).collect();
        windows.sort_unstable_by_key(|(hash, _)| *hash);
        let mut complete_bytes = 0;
        let mut partial_bytes = 0;
        let mut outcome = Ok(());
        for file in sealed.iter().rev() {
            let open = windows.iter().filter(|(_, window)| file.times.overlaps(window.since_ms, i64::MAX));
            let (hashes, topics): (Vec<KeyHash>, Vec<&str>) =
                open.map(|(hash, window)| (*hash, &*window.topic)).unzip();
            if topics.is_empty() || partial_bytes >= bytes_max {
                file.drop_filter();
                continue;
            }
            complete_bytes += BloomFilter::bytes(file.count);
            let loaded = if complete_bytes <= bytes_max {
                file.load_filter()
            } else {
                let range = file.positions();
                let loaded = file.load_partial_filter(hashes.into(), || find_positions(&topics, range));
                partial_bytes += file.filter_bytes();
                loaded
            };
            if loaded.is_err() && self.contains_file(file) {
                outcome = loaded;
            }
        }
        outcome
    }

    /// Removes the files that index only messages before `log_start`.
    pub(crate) fn trim(&self, log_start: u64) -> Result<usize, StoreError> {
        let expired: Vec<_> = {
            let mut inner = self.inner.write();
            let (expired, retained) =
                inner.sealed.drain(..).partition(|file| file.last_physical_offset < log_start);
            inner.sealed = retained;
            inner.by_time = by_time(&inner.sealed);
            expired
        };
        for file in &expired {
            let file: &Arc<IndexFile> = file;
            file.remove()?;
        }
        Ok(expired.len())
    }

    fn contains_file(&self, file: &Arc<IndexFile>) -> bool {
        self.inner.read().sealed.iter().any(|known| Arc::ptr_eq(known, file))
    }

    /// Seals the run. The run stays in memory until the sealed file can replace it: if the disk is full, nothing has changed.
    fn seal(&self, sorted: &mut Vec<IndexEntry>) -> Result<(), StoreError> {
        let copy = self.copy_run(sorted);
        let first = sorted.first().map_or(0, |entry| entry.physical_offset);
        sorted.sort_unstable();
        let file = IndexFile::seal(&self.disk, self.sealed_path(first), sorted, copy.times)?;
        if self.inner.read().has_windows {
            file.set_filter(sorted);
        }
        self.replace_run(&copy, file);
        Ok(())
    }

    fn sealed_path(&self, first: u64) -> PathBuf {
        self.directory.join(format!("{first:020}.{SEALED_EXTENSION}"))
    }

    /// Copies the run in chunks, so that the appending thread never waits for a copy of megabytes.
    fn copy_run(&self, into: &mut Vec<IndexEntry>) -> RunCopy {
        into.clear();
        loop {
            {
                let inner = self.inner.read();
                let left = &inner.run[into.len()..];
                into.extend_from_slice(&left[..left.len().min(COPIED_ENTRIES_MAX)]);
            }
            let mut inner = self.inner.write();
            if inner.run.len() == into.len() {
                inner.added_times = None;
                return RunCopy { count: into.len(), times: inner.run_times };
            }
        }
    }

    /// Replaces the copied part of the run by its sealed file; what was added since the copy is the next run.
    fn replace_run(&self, copy: &RunCopy, file: IndexFile) {
        let mut inner = self.inner.write();
        let Inner { run, table, .. } = &mut *inner;
        run.drain(..copy.count);
        table.reset(run);
        inner.run_times = inner.added_times.unwrap_or(copy.times);
        inner.insert(file);
    }

    fn rewrite_run(&self) -> Result<(), StoreError> {
        let mut persisting = self.persisting.lock();
        persisting.run_file = None;
        self.write_run(&mut persisting.run_file)
    }

    /// Appends the run's new entries to its file, or atomically replaces the file if none is open.
    fn write_run(&self, run_file: &mut Option<RunFile>) -> Result<(), StoreError> {
        let path = self.directory.join(RUN_NAME);
        let failed = |error| DiskError::io("write", &path, error);
        let written = run_file.as_ref().map_or(0, |run| run.written);
        let bytes: Vec<u8> = {
            let inner = self.inner.read();
            inner.run[written..].iter().flat_map(IndexEntry::encode).collect()
        };
        let count = bytes.len() / ENTRY_BYTES;
        match run_file {
            Some(_) if count == 0 => {}
            Some(run) => {
                run.file.write_at((run.written * ENTRY_BYTES) as u64, &bytes).map_err(failed)?;
                run.file.sync_data().map_err(failed)?;
                run.written += count;
                run.crc.update(&bytes);
            }
            None => {
                let temporary = self.directory.join("run.tmp");
                if self.disk.exists(&temporary) {
                    self.disk.remove(&temporary).map_err(failed)?;
                }
                let file = self.disk.open(&temporary, OpenMode::CreateNew).map_err(failed)?;
                file.write_at(0, &bytes).map_err(failed)?;
                file.sync_data().map_err(failed)?;
                self.disk.rename(&temporary, &path).map_err(failed)?;
                self.disk.sync_dir(&self.directory).map_err(failed)?;
                let mut crc = crc32fast::Hasher::new();
                crc.update(&bytes);
                *run_file = Some(RunFile { file, written: count, crc });
            }
        }
        Ok(())
    }
}

impl Inner {
    /// Adds a sealed file. It replaces one of the same name, which exists if the same run was already sealed before a crash.
    fn insert(&mut self, file: IndexFile) {
        let at = self.sealed.partition_point(|known| known.path() < file.path());
        if self.sealed.get(at).is_some_and(|known| known.path() == file.path()) {
            self.sealed.remove(at);
        }
        self.sealed.insert(at, Arc::new(file));
        self.by_time = by_time(&self.sealed);
    }
}

fn by_time(sealed: &[Arc<IndexFile>]) -> Vec<Arc<IndexFile>> {
    let mut files = sealed.to_vec();
    files.sort_by_key(|file| std::cmp::Reverse(file.times.last));
    files
}

/// Whether the files still contain everything that `checkpoint` recorded. The run may have grown since, or been sealed.
fn covers_checkpoint(checkpoint: &IndexCheckpoint, sealed: &[Arc<IndexFile>], run: &[IndexEntry]) -> bool {
    let Some(known) =
        (0..=sealed.len()).rfind(|count| sealed_crc(&sealed[..*count]) == checkpoint.sealed_crc)
    else {
        return false;
    };
    if let Some(next) = sealed.get(known) {
        return next.count >= checkpoint.run_len;
    }
    let mut hasher = crc32fast::Hasher::new();
    let run = usize::try_from(checkpoint.run_len).ok().and_then(|len| run.get(..len));
    run.is_some_and(|run| {
        run.iter().for_each(|entry| hasher.update(&entry.encode()));
        hasher.finalize() == checkpoint.run_crc
    })
}

fn sealed_crc(sealed: &[Arc<IndexFile>]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    sealed.iter().for_each(|file| hasher.update(&file.crc.to_be_bytes()));
    hasher.finalize()
}

fn load_sealed(disk: &Arc<dyn Disk>, directory: &Path) -> Result<Vec<Arc<IndexFile>>, StoreError> {
    let list = disk.list(directory).map_err(|error| DiskError::io("list", directory, error))?;
    let mut sealed: Vec<Arc<IndexFile>> = Vec::new();
    for entry in list {
        let path = directory.join(&entry.name);
        if path.extension().is_none_or(|extension| extension != SEALED_EXTENSION) {
            continue;
        }
        match IndexFile::open(disk, path.clone())? {
            Some(file) => sealed.push(Arc::new(file)),
            None => {
                tracing::error!(path = %path.display(), "invalid index file; its messages cannot be found by key")
            }
        }
    }
    // Only the newest file can have been torn by a crash; the older ones were complete before it was created.
    if let Some(newest) = sealed.last()
        && !newest.is_intact()?
    {
        tracing::error!(
            first = newest.first_physical_offset,
            "the newest index file is corrupt; rebuilding it from the log"
        );
        newest.remove()?;
        sealed.pop();
    }
    Ok(sealed)
}

fn load_run(disk: &dyn Disk, path: &Path) -> Result<Vec<IndexEntry>, StoreError> {
    let bytes = disk::read_file(disk, path)?.unwrap_or_default();
    Ok(bytes.as_chunks::<ENTRY_BYTES>().0.iter().map(IndexEntry::decode).collect())
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    fn entry(n: u64) -> IndexEntry {
        IndexEntry { hash: n % 5, physical_offset: n * 100 }
    }

    fn add(index: &KeyIndex, numbers: std::ops::Range<u64>) {
        numbers.for_each(|n| index.extend(&[entry(n)], TimeSpan::at(n as i64), n * 100));
    }

    fn query(hash: u64, times: TimeSpan) -> IndexQuery {
        IndexQuery { hash, sent_to: None, times, before: u64::MAX }
    }

    fn found(index: &KeyIndex, hash: u64, start: i64, end: i64) -> Vec<u64> {
        let mut offsets = Vec::new();
        let visit = &mut |offset| {
            offsets.push(offset / 100);
            ControlFlow::Continue(())
        };
        index.find(query(hash, TimeSpan { first: start, last: end }), &mut |_| true, visit).unwrap();
        offsets
    }

    fn open(disk: &MemDisk, log_end: u64) -> KeyIndex {
        KeyIndex::open(Arc::new(disk.clone()), Path::new("/"), 10, log_end, &IndexCheckpoint::default())
            .unwrap()
            .0
    }

    #[test]
    fn keys_are_found_newest_first_in_memory_in_sealed_files_and_after_a_restart() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        for n in 0..34 {
            index.extend(&[entry(n)], TimeSpan::at(n as i64), n * 100);
            if n % 3 == 0 {
                index.persist().unwrap();
            }
        }
        let expected = [31, 26, 21, 16, 11, 6, 1];
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), expected);
        assert_eq!(index.newest(), (33, 3300));
        drop(index);
        let index = open(&disk, 3400);
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), expected);
        assert_eq!(found(&index, 9, i64::MIN, i64::MAX), [0; 0]);
    }

    #[test]
    fn what_is_added_while_a_run_is_sealed_is_found_and_sealed_with_the_next() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        let add = |numbers| add(&index, numbers);
        add(0..20);
        let mut sorted = Vec::new();
        let copy = index.copy_run(&mut sorted);
        add(20..25);
        sorted.sort_unstable();
        let file = IndexFile::seal(&index.disk, "/keyindex/0.idx".into(), &sorted, copy.times).unwrap();
        assert_eq!((sorted.len(), file.times), (20, TimeSpan { first: 0, last: 19 }));
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), [21, 16, 11, 6, 1]);
        index.replace_run(&copy, file);
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), [21, 16, 11, 6, 1]);
        assert_eq!(found(&index, 3, 21, 24), [23], "the next run has times of its own");
        add(25..30);
        index.persist().unwrap();
        assert_eq!(index.inner.read().sealed.len(), 2);
        assert_eq!(found(&index, 3, 21, 24), [28, 23]);
        assert_eq!(found(&index, 3, 0, 18), [18, 13, 8, 3]);
    }

    #[test]
    fn a_run_that_cannot_be_sealed_because_the_disk_is_full_is_sealed_later() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        let add = |numbers| add(&index, numbers);
        add(0..8);
        index.persist().unwrap();
        add(8..12);
        for nth in 1..=2 {
            disk.fail_write(nth, std::io::ErrorKind::StorageFull);
            assert!(index.persist().is_err());
            assert_eq!(found(&index, 1, i64::MIN, i64::MAX), [11, 6, 1]);
        }
        add(12..13);
        index.persist().unwrap();
        assert_eq!(index.inner.read().sealed.len(), 1);
        drop(index);
        assert_eq!(found(&open(&disk, 1300), 2, i64::MIN, i64::MAX), [12, 7, 2]);
    }

    #[test]
    fn after_a_crash_the_index_knows_what_was_persisted_before_the_checkpoint() {
        for seed in 0..50 {
            let disk = MemDisk::new();
            let index = open(&disk, 0);
            for n in 0..27 {
                index.extend(&[entry(n)], TimeSpan::at(n as i64), n * 100);
                if n == 20 {
                    index.persist().unwrap();
                }
            }
            disk.power_off_after(seed % 7);
            let _ = index.persist();
            disk.crash_with(seed);
            drop(index);
            let index = open(&disk, 2001);
            for n in 21..27 {
                index.extend(&[entry(n)], TimeSpan::at(n as i64), n * 100);
            }
            let mut offsets = found(&index, 1, i64::MIN, i64::MAX);
            offsets.dedup();
            assert_eq!(offsets, [26, 21, 16, 11, 6, 1], "seed {seed}");
        }
    }

    #[test]
    fn an_index_that_grew_after_a_checkpoint_still_covers_it() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        let is_intact = |checkpoint: &IndexCheckpoint, log_end| {
            KeyIndex::open(Arc::new(disk.clone()), Path::new("/"), 10, log_end, checkpoint).unwrap().1
        };
        for n in 0..40 {
            add(&index, n..n + 1);
            let checkpoint = index.persist().unwrap();
            assert!(is_intact(&checkpoint, n * 100), "the message came after the checkpoint's position");
            add(&index, 100 + n..101 + n);
            index.persist().unwrap();
            assert!(is_intact(&checkpoint, n * 100), "{n}");
            assert!(!is_intact(&IndexCheckpoint { sealed_crc: 1, ..checkpoint }, 0));
        }
    }

    #[test]
    fn a_run_that_is_sealed_again_after_a_kill_replaces_its_file() {
        let disk = MemDisk::new();
        let fill = |index: &KeyIndex, numbers: std::ops::Range<u64>| {
            add(index, numbers);
            index.persist().unwrap();
        };
        let index = open(&disk, 0);
        fill(&index, 0..12);
        fill(&index, 12..24);
        drop(index);
        // There was no checkpoint: the log is read from its start.
        let index = open(&disk, 0);
        fill(&index, 0..12);
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), [21, 16, 11, 6, 1]);
        fill(&index, 12..24);
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), [21, 16, 11, 6, 1]);
        assert_eq!(index.trim(10_000).unwrap(), 2);
        assert_eq!(disk.list(Path::new("/keyindex")).unwrap().len(), 1, "the run");
    }

    #[test]
    fn keys_of_messages_that_replaced_lost_ones_are_retained() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        add(&index, 0..20);
        index.persist().unwrap();
        drop(index);
        // A power cut took the end of the log, but not the file that was sealed for it.
        let index = open(&disk, 1001);
        index.extend(&[IndexEntry { hash: 77, physical_offset: 1500 }], TimeSpan::at(20), 1500);
        index.persist().unwrap();
        drop(index);
        assert_eq!(found(&open(&disk, 1501), 77, i64::MIN, i64::MAX), [15]);
    }

    #[test]
    fn a_query_continues_when_retention_removes_a_file_that_it_has_not_reached() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        for n in 0..20 {
            index.extend(&[entry(n)], TimeSpan::at(n as i64), n * 100);
            index.persist().unwrap();
        }
        let mut offsets = Vec::new();
        let visit = &mut |offset| {
            index.trim(1000).unwrap();
            offsets.push(offset / 100);
            ControlFlow::Continue(())
        };
        index.find(query(1, TimeSpan::ALL), &mut |_| true, visit).unwrap();
        assert_eq!(offsets, [16, 11]);
    }

    #[test]
    fn a_missing_file_that_retention_did_not_remove_is_an_error() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        add(&index, 0..12);
        index.persist().unwrap();
        disk.remove(Path::new("/keyindex/00000000000000000000.idx")).unwrap();
        assert!(
            index.find(query(1, TimeSpan::ALL), &mut |_| true, &mut |_| ControlFlow::Continue(())).is_err()
        );
        index.trim(10_000).unwrap();
    }

    #[test]
    fn files_of_deleted_messages_are_removed_and_files_of_other_times_are_not_opened() {
        let disk = MemDisk::new();
        let index = open(&disk, 0);
        for n in 0..30 {
            index.extend(&[entry(n)], TimeSpan::at(n as i64), n * 100);
            index.persist().unwrap();
        }
        assert_eq!(found(&index, 1, 0, 9), [6, 1]);
        assert_eq!(index.trim(1000).unwrap(), 1);
        assert_eq!(found(&index, 1, i64::MIN, i64::MAX), [26, 21, 16, 11]);
        let retained = disk.list(Path::new("/keyindex")).unwrap();
        assert_eq!(retained.len(), 3, "two sealed files and the run: {retained:?}");
    }

    #[test]
    fn cached_keys_save_reads_and_hide_no_entry_at_any_memory_limit() {
        let disk = MemDisk::new();
        let index = open(&disk, u64::MAX);
        let topic = KeyHash::for_topic("T");
        let windows = [DeduplicationWindow { topic: "T".into(), since_ms: 0 }];
        let load_bloom_filters = |bytes_max| {
            index.load_bloom_filters(&windows, bytes_max, &|_, range| Ok(Some(range.collect()))).unwrap()
        };
        let hash = |n: u64| topic.hash_key(&n.to_string());
        let add = |numbers: std::ops::Range<u64>| {
            for n in numbers {
                index.extend(
                    &[IndexEntry { hash: hash(n), physical_offset: n * 100 }],
                    TimeSpan::at(n as i64),
                    n * 100,
                );
                index.persist().unwrap();
            }
        };
        add(0..25);
        assert!(index.may_contain(hash(99), topic, 0), "nothing is cached");
        load_bloom_filters(usize::MAX);
        add(25..45);
        for (bytes_max, is_exact) in [(usize::MAX, true), (BloomFilter::bytes(10), false)] {
            load_bloom_filters(bytes_max);
            assert!(
                (0..45).all(|n| index.may_contain(hash(n), topic, 0) && found(&index, hash(n), 0, 99) == [n])
            );
            assert_eq!(
                (index.may_contain(hash(99), topic, 0), index.may_contain(hash(99), topic, 30)),
                (!is_exact, false)
            );
        }
    }
}
