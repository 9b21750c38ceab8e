//! One immutable ("sealed") file of the key index: entries sorted by hash, then a footer.
//!
//! File: entries of 16 bytes (hash 8, physical offset 8, little endian), sorted; footer of 56 bytes: magic, count, first and
//! last physical offset, first and last store time, checksum of the entries, checksum of the footer before it.

use std::io;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenMode};
use parking_lot::RwLock;

use super::in_memory::BloomFilter;
use super::key_hash::KeyHash;
use crate::error::StoreError;

/// Entries read at once to build a Bloom filter.
const FILTER_READ_ENTRIES: u64 = 16 * 1024;
/// "TRIIDX" and the version of the format.
const MAGIC: [u8; 8] = *b"TRIIDX01";
pub(crate) const ENTRY_BYTES: usize = 16;
const FOOTER_BYTES: usize = 8 + 8 + 4 * 8 + 4 + 4;
/// Entries written at once: 64 KiB, which stay in the cache between encoding and writing.
const CHUNK_ENTRIES: usize = 4096;
/// Entries read at once while a hash's entries are walked.
const WALK_ENTRIES: u64 = 32;
/// Entries read at once by a search: 16 KiB. In a file of the usual size, the first guess is seldom further off.
const SEARCH_ENTRIES: u64 = 1024;
/// A search bisects after this many interpolations, because a key that many messages share misleads them.
const INTERPOLATIONS_MAX: u32 = 4;

/// An [`IndexEntry`] as a file stores it. A search reads a thousand entries, and decodes only the few that it compares.
type EncodedEntry = [u8; ENTRY_BYTES];

/// A key's hash and the position of a message with that key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexEntry {
    pub(crate) hash: u64,
    pub(crate) physical_offset: u64,
}

impl IndexEntry {
    pub(crate) fn encode(&self) -> [u8; ENTRY_BYTES] {
        (u128::from(self.hash) | u128::from(self.physical_offset) << 64).to_le_bytes()
    }

    pub(crate) fn decode(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let both = u128::from_le_bytes(*bytes);
        Self { hash: both as u64, physical_offset: (both >> 64) as u64 }
    }
}

/// An inclusive range of store times, in ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeSpan {
    pub(crate) first: i64,
    pub(crate) last: i64,
}

impl TimeSpan {
    /// Matches every time; for entries whose times are unknown.
    pub(crate) const ALL: Self = Self { first: i64::MIN, last: i64::MAX };

    pub(crate) fn at(time: i64) -> Self {
        Self { first: time, last: time }
    }

    /// The smallest span that covers both.
    pub(crate) fn union(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }

    pub(crate) fn overlaps(&self, start: i64, end: i64) -> bool {
        self.first <= end && start <= self.last
    }
}

#[derive(Debug)]
pub(crate) struct IndexFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub(crate) count: u64,
    pub(crate) first_physical_offset: u64,
    pub(crate) last_physical_offset: u64,
    pub(crate) times: TimeSpan,
    /// The checksum of the footer, which holds that of the entries.
    pub(crate) crc: u32,
    filter: RwLock<Option<HashFilter>>,
}

/// The in-memory Bloom filter of a file.
#[derive(Debug)]
enum HashFilter {
    /// Has all hashes.
    Complete(BloomFilter),
    /// Has the hashes of the messages that were sent to these topics, which are sorted.
    Partial { topics: Box<[KeyHash]>, hashes: BloomFilter },
}

impl IndexFile {
    /// Writes sorted entries to a new file, durably.
    pub(crate) fn seal(
        disk: &Arc<dyn Disk>,
        path: PathBuf,
        entries: &[IndexEntry],
        times: TimeSpan,
    ) -> Result<Self, StoreError> {
        assert!(entries.is_sorted(), "a sealed index is sorted");
        let offsets = || entries.iter().map(|entry| entry.physical_offset);
        let first_physical_offset = offsets().min().unwrap_or_default();
        let last_physical_offset = offsets().max().unwrap_or_default();
        let mut footer = Vec::with_capacity(FOOTER_BYTES);
        footer.extend_from_slice(&MAGIC);
        for number in [
            entries.len() as u64,
            first_physical_offset,
            last_physical_offset,
            times.first as u64,
            times.last as u64,
        ] {
            footer.extend_from_slice(&number.to_le_bytes());
        }
        // Remove a partial file, which would hold a full disk's last space.
        let crc = write_atomically(&**disk, &path, entries, footer)
            .inspect_err(|_| drop(disk.remove(&path.with_extension("tmp"))))?;
        let count = entries.len() as u64;
        let filter = RwLock::default();
        Ok(Self {
            disk: disk.clone(),
            path,
            count,
            first_physical_offset,
            last_physical_offset,
            times,
            crc,
            filter,
        })
    }

    /// Opens a sealed file by its footer; `None` when it is not one.
    pub(crate) fn open(disk: &Arc<dyn Disk>, path: PathBuf) -> Result<Option<Self>, StoreError> {
        let failed = |error| DiskError::io("read", &path, error);
        let file = disk.open(&path, OpenMode::Read).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let Some(entries_bytes) = len.checked_sub(FOOTER_BYTES as u64) else { return Ok(None) };
        let mut footer = [0; FOOTER_BYTES];
        file.read_at(entries_bytes, &mut footer).map_err(failed)?;
        // Footer offsets: count 8, first and last position 16 and 24, first and last time 32 and 40.
        let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| footer[at + byte]));
        let count = number(8);
        let crc = u32::from_le_bytes(std::array::from_fn(|byte| footer[FOOTER_BYTES - 4 + byte]));
        let is_intact = footer.starts_with(&MAGIC)
            && crc == crc32fast::hash(&footer[..FOOTER_BYTES - 4])
            && count.checked_mul(ENTRY_BYTES as u64) == Some(entries_bytes);
        if !is_intact {
            return Ok(None);
        }
        let times = TimeSpan { first: number(32) as i64, last: number(40) as i64 };
        let (first_physical_offset, last_physical_offset) = (number(16), number(24));
        let filter = RwLock::default();
        Ok(Some(Self {
            disk: disk.clone(),
            path,
            count,
            first_physical_offset,
            last_physical_offset,
            times,
            crc,
            filter,
        }))
    }

    /// Whether the entries match their checksum in the footer.
    pub(crate) fn is_intact(&self) -> Result<bool, StoreError> {
        let failed = |error| DiskError::io("read", &self.path, error);
        let file = self.disk.open(&self.path, OpenMode::Read).map_err(failed)?;
        let mut bytes = vec![0; self.count as usize * ENTRY_BYTES + FOOTER_BYTES];
        file.read_at(0, &mut bytes).map_err(failed)?;
        let (entries, footer) = bytes.split_at(self.count as usize * ENTRY_BYTES);
        Ok(footer[FOOTER_BYTES - 8..FOOTER_BYTES - 4] == crc32fast::hash(entries).to_le_bytes())
    }

    /// False if the file has no such hash, at least for messages sent to the topic `sent_to`. No I/O.
    pub(super) fn may_contain(&self, hash: u64, sent_to: Option<KeyHash>) -> bool {
        match &*self.filter.read() {
            None => true,
            Some(HashFilter::Complete(hashes)) => hashes.may_contain(hash),
            Some(HashFilter::Partial { topics, hashes }) => {
                sent_to.is_none_or(|topic| topics.binary_search(&topic).is_err()) || hashes.may_contain(hash)
            }
        }
    }

    /// Builds the filter from the file's entries, which the caller still has in memory.
    pub(super) fn set_filter(&self, entries: &[IndexEntry]) {
        *self.filter.write() = Some(HashFilter::Complete(BloomFilter::from_entries(entries)));
    }

    /// Builds a complete filter by reading the file, unless one is loaded.
    pub(super) fn load_filter(&self) -> Result<(), StoreError> {
        if !matches!(*self.filter.read(), Some(HashFilter::Complete(_))) {
            let mut filter = BloomFilter::new(self.count);
            self.scan(|entries| filter.extend(entries))?;
            *self.filter.write() = Some(HashFilter::Complete(filter));
        }
        Ok(())
    }

    /// Builds a filter for these sorted topics by reading the file, unless one is loaded. `positions` returns the
    /// sorted positions of their messages, or `None` if they are not known yet.
    pub(super) fn load_partial_filter(
        &self,
        topics: Box<[KeyHash]>,
        positions: impl FnOnce() -> Result<Option<Vec<u64>>, StoreError>,
    ) -> Result<(), StoreError> {
        if matches!(&*self.filter.read(), Some(HashFilter::Partial { topics: known, .. }) if *known == topics)
        {
            return Ok(());
        }
        let Some(positions) = positions()? else { return Ok(()) };
        debug_assert!(topics.is_sorted() && positions.is_sorted(), "binary searches need sorted input");
        let mut retained: Vec<IndexEntry> = Vec::new();
        if !positions.is_empty() {
            let is_retained = |entry: &&IndexEntry| positions.binary_search(&entry.physical_offset).is_ok();
            self.scan(|entries| retained.extend(entries.iter().filter(is_retained)))?;
        }
        *self.filter.write() =
            Some(HashFilter::Partial { topics, hashes: BloomFilter::from_entries(&retained) });
        Ok(())
    }

    pub(super) fn filter_bytes(&self) -> usize {
        match &*self.filter.read() {
            None => 0,
            Some(HashFilter::Complete(hashes)) => hashes.size(),
            Some(HashFilter::Partial { topics, hashes }) => size_of_val(&**topics) + hashes.size(),
        }
    }

    pub(super) fn drop_filter(&self) {
        *self.filter.write() = None;
    }

    /// Calls `visit` with the physical offsets under a hash, newest first.
    pub(crate) fn find(
        &self,
        hash: u64,
        visit: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let failed = |error| DiskError::io("read", &self.path, error);
        let file = self.disk.open(&self.path, OpenMode::Read).map_err(failed)?;
        let (mut start, mut entries) = self.search_upper_bound(&*file, hash)?;
        loop {
            for entry in entries.iter().rev().map(IndexEntry::decode) {
                if entry.hash != hash {
                    return Ok(ControlFlow::Continue(()));
                }
                if visit(entry.physical_offset).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            if start == 0 {
                return Ok(ControlFlow::Continue(()));
            }
            let count = start.min(WALK_ENTRIES);
            start -= count;
            entries = self.entries(&*file, start, count)?;
        }
    }

    /// The log range that contains the start positions of the file's messages.
    pub(super) fn positions(&self) -> Range<u64> {
        self.first_physical_offset..self.last_physical_offset.saturating_add(1)
    }

    /// Interpolation search for the end of the entries with hashes up to `hash`; usually one read. Returns the entries
    /// read just before that end, and the index of the first.
    fn search_upper_bound(
        &self,
        file: &dyn DiskFile,
        hash: u64,
    ) -> Result<(u64, Vec<EncodedEntry>), StoreError> {
        let mut range = 0..self.count;
        let mut hashes = 0..u64::MAX;
        let mut reads = 0;
        while !range.is_empty() {
            let len = range.end - range.start;
            let guess = if reads < INTERPOLATIONS_MAX && hashes.contains(&hash) {
                let width = u128::from(hashes.end - hashes.start);
                (u128::from(len) * u128::from(hash - hashes.start) / width) as u64
            } else {
                len / 2
            };
            let from = range.start + guess.saturating_sub(SEARCH_ENTRIES / 2);
            let mut page = self.entries(file, from, SEARCH_ENTRIES.min(range.end - from))?;
            reads += 1;
            let end = page.partition_point(|entry| IndexEntry::decode(entry).hash <= hash);
            let first_higher = page.get(end).map(IndexEntry::decode);
            page.truncate(end);
            match (page.last().map(IndexEntry::decode), first_higher) {
                (Some(_), Some(_)) => return Ok((from, page)),
                (Some(last), None) => {
                    range.start = from + end as u64;
                    hashes.start = last.hash;
                }
                (None, first) => {
                    range.end = from;
                    hashes.end = first.map_or(hashes.end, |first| first.hash);
                }
            }
        }
        Ok((range.start, Vec::new()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the file, unless it is gone already.
    pub(crate) fn remove(&self) -> Result<(), StoreError> {
        match self.disk.remove(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => Ok(removed.map_err(|error| DiskError::io("remove", &self.path, error))?),
        }
    }

    /// Calls `visit` with all entries, in chunks.
    fn scan(&self, mut visit: impl FnMut(&[IndexEntry])) -> Result<(), StoreError> {
        let file = self.disk.open(&self.path, OpenMode::Read);
        let file = file.map_err(|error| DiskError::io("read", &self.path, error))?;
        for from in (0..self.count).step_by(FILTER_READ_ENTRIES as usize) {
            let encoded = self.entries(&*file, from, FILTER_READ_ENTRIES.min(self.count - from))?;
            let entries: Vec<IndexEntry> = encoded.iter().map(IndexEntry::decode).collect();
            visit(&entries);
        }
        Ok(())
    }

    fn entries(&self, file: &dyn DiskFile, from: u64, count: u64) -> Result<Vec<EncodedEntry>, StoreError> {
        let mut entries = vec![[0; ENTRY_BYTES]; count as usize];
        let read = file
            .read_at(from * ENTRY_BYTES as u64, entries.as_flattened_mut())
            .map_err(|error| DiskError::io("read", &self.path, error))?;
        entries.truncate(read / ENTRY_BYTES);
        Ok(entries)
    }
}

/// Writes and syncs a temporary file, then renames it. Appends the two checksums to `footer`, and returns the footer's
/// own.
fn write_atomically(
    disk: &dyn Disk,
    path: &Path,
    entries: &[IndexEntry],
    mut footer: Vec<u8>,
) -> Result<u32, StoreError> {
    let temporary = path.with_extension("tmp");
    let failed = |error| DiskError::io("write", &temporary, error);
    if disk.exists(&temporary) {
        disk.remove(&temporary).map_err(failed)?;
    }
    let file = disk.open(&temporary, OpenMode::CreateNew).map_err(failed)?;
    let (mut at, mut crc) = (0, crc32fast::Hasher::new());
    let mut chunk = Vec::with_capacity(entries.len().min(CHUNK_ENTRIES) * ENTRY_BYTES);
    for batch in entries.chunks(CHUNK_ENTRIES) {
        chunk.clear();
        batch.iter().for_each(|entry| chunk.extend_from_slice(&entry.encode()));
        crc.update(&chunk);
        file.write_at(at, &chunk).map_err(failed)?;
        at += chunk.len() as u64;
    }
    footer.extend_from_slice(&crc.finalize().to_le_bytes());
    let footer_crc = crc32fast::hash(&footer);
    footer.extend_from_slice(&footer_crc.to_le_bytes());
    file.write_at(at, &footer).map_err(failed)?;
    file.sync_data().map_err(failed)?;
    disk.rename(&temporary, path).map_err(failed)?;
    if let Some(directory) = path.parent() {
        disk.sync_dir(directory).map_err(failed)?;
    }
    Ok(footer_crc)
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    fn sealed(hashes: &[u64]) -> (Arc<dyn Disk>, IndexFile) {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let mut entries: Vec<_> = hashes
            .iter()
            .enumerate()
            .map(|(at, hash)| IndexEntry { hash: *hash, physical_offset: at as u64 * 10 })
            .collect();
        entries.sort_unstable();
        let file = IndexFile::seal(&disk, "/0.idx".into(), &entries, TimeSpan { first: 5, last: 9 }).unwrap();
        (disk, file)
    }

    fn found(file: &IndexFile, hash: u64) -> Vec<u64> {
        let mut offsets = Vec::new();
        let walk = file.find(hash, &mut |offset| {
            offsets.push(offset);
            ControlFlow::Continue(())
        });
        assert_eq!(walk.unwrap(), ControlFlow::Continue(()));
        offsets
    }

    #[test]
    fn a_hash_is_found_newest_first_at_any_position() {
        let hashes: Vec<u64> = (0..500).map(|n| n % 7 * 1000).collect();
        let (disk, file) = sealed(&hashes);
        let reopened = IndexFile::open(&disk, "/0.idx".into()).unwrap().unwrap();
        for expected_hash in [0, 1000, 3000, 6000] {
            let expected: Vec<u64> =
                (0..500).rev().filter(|at| hashes[*at] == expected_hash).map(|at| at as u64 * 10).collect();
            assert_eq!(found(&file, expected_hash), expected);
            assert_eq!(found(&reopened, expected_hash), expected);
        }
        assert_eq!(found(&file, 999), [0; 0]);
        assert_eq!(found(&file, u64::MAX), [0; 0]);
        assert_eq!((reopened.first_physical_offset, reopened.last_physical_offset), (0, 4990));
        assert_eq!(reopened.times, TimeSpan { first: 5, last: 9 });
        assert!(reopened.is_intact().unwrap());
    }

    #[test]
    fn a_search_takes_a_few_reads_and_survives_a_key_that_most_messages_share() {
        let hash = |number: u64| KeyHash::for_topic("T").hash_key(&number.to_string());
        for (shared, reads_max) in [(0, 1), (100_000, 16)] {
            let entry = |number: u64| IndexEntry { hash: hash(number.min(50_000)), physical_offset: number };
            let mut entries: Vec<IndexEntry> = (0..50_000 + shared).map(entry).collect();
            entries.sort_unstable();
            let memory = MemDisk::new();
            let disk: Arc<dyn Disk> = Arc::new(memory.clone());
            let file = IndexFile::seal(&disk, "/0.idx".into(), &entries, TimeSpan::ALL).unwrap();
            assert_eq!(found(&file, hash(50_000)).len() as u64, shared);
            for number in (0..50_000).step_by(37) {
                memory.fail_read(reads_max + 1);
                assert_eq!(found(&file, hash(number)), [number]);
            }
        }
    }

    #[test]
    fn a_corrupt_footer_makes_no_index_and_corrupt_entries_are_detected() {
        let disk = MemDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let entries =
            [IndexEntry { hash: 1, physical_offset: 2 }, IndexEntry { hash: 3, physical_offset: 4 }];
        for at in 0..(2 * ENTRY_BYTES + FOOTER_BYTES) as u64 {
            IndexFile::seal(&shared, "/0.idx".into(), &entries, TimeSpan::ALL).unwrap();
            disk.corrupt(Path::new("/0.idx"), at);
            match IndexFile::open(&shared, "/0.idx".into()).unwrap() {
                None => assert!(at >= 2 * ENTRY_BYTES as u64),
                Some(file) => assert!(at < 2 * ENTRY_BYTES as u64 && !file.is_intact().unwrap(), "byte {at}"),
            }
        }
    }
}
