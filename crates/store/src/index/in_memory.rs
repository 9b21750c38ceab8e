//! In-memory lookups for the key index: a hash table over the newest entries (the "run"), and Bloom filters for
//! the immutable ("sealed") files. Only a broker that checks every send for a duplicate key has the filters.
//!
//! Invariant: neither has false negatives.

use super::file::IndexEntry;

/// The end of a chain.
const NONE: u32 = u32::MAX;
/// One bucket for each entry of the usual run.
const BUCKETS_MAX: usize = 1 << 19;
/// The sizes through which a table grows, so that an idle store has a small one.
const BUCKETS: [usize; 4] = [1 << 10, 1 << 13, 1 << 16, BUCKETS_MAX];
/// Keys in one word of a filter, on average. With `BITS_SET` bits for each, about one absent hash in 3,000 passes.
const KEYS_PER_WORD: u64 = 2;
const BITS_SET: u32 = 8;

/// A hash table over the unsealed entries, which stay in the order of the log.
#[derive(Debug)]
pub(super) struct RunHashTable {
    /// The newest entry of each bucket.
    newest: Box<[u32]>,
    /// For each entry the previous one of its bucket.
    previous: Vec<u32>,
}

impl RunHashTable {
    pub(super) fn new(run: &[IndexEntry]) -> Self {
        let buckets = BUCKETS.into_iter().find(|buckets| run.len() <= *buckets).unwrap_or(BUCKETS_MAX);
        let mut table = Self { newest: vec![NONE; buckets].into(), previous: Vec::new() };
        table.link(run);
        table
    }

    /// Rebuilds the table for `run`, reusing its memory.
    pub(super) fn reset(&mut self, run: &[IndexEntry]) {
        self.newest.fill(NONE);
        self.previous.clear();
        self.extend(run);
    }

    /// Adds the entries that were appended to the run.
    pub(super) fn extend(&mut self, run: &[IndexEntry]) {
        if self.newest.len() < run.len().min(BUCKETS_MAX) {
            *self = Self::new(run);
        } else {
            self.link(&run[self.previous.len()..]);
        }
    }

    fn link(&mut self, entries: &[IndexEntry]) {
        for entry in entries {
            let newest = &mut self.newest[slot(entry.hash, self.newest.len())];
            let number = self.previous.len() as u32;
            self.previous.push(std::mem::replace(newest, number));
        }
    }

    /// The entries of the run with this hash, newest first.
    pub(super) fn find<'a>(
        &'a self,
        run: &'a [IndexEntry],
        hash: u64,
    ) -> impl Iterator<Item = &'a IndexEntry> {
        debug_assert_eq!(self.previous.len(), run.len(), "the table covers the whole run");
        let to_index = |number: u32| (number != NONE).then_some(number as usize);
        let newest = to_index(self.newest[slot(hash, self.newest.len())]);
        let chain = std::iter::successors(newest, move |number| to_index(self.previous[*number]));
        chain.map(|number| &run[number]).filter(move |entry| entry.hash == hash)
    }
}

/// A Bloom filter over the hashes of a sealed file. The bits of a hash lie in one word, so that a test costs one cache miss.
#[derive(Debug)]
pub(super) struct BloomFilter(Box<[u64]>);

impl BloomFilter {
    pub(super) fn new(keys: u64) -> Self {
        Self(vec![0; Self::words(keys)].into())
    }

    pub(super) fn from_entries(entries: &[IndexEntry]) -> Self {
        let mut filter = Self::new(entries.len() as u64);
        filter.extend(entries);
        filter
    }

    pub(super) fn size(&self) -> usize {
        size_of_val(&*self.0)
    }

    /// The size of a filter for this many keys.
    pub(super) fn bytes(keys: u64) -> usize {
        Self::words(keys) * size_of::<u64>()
    }

    fn words(keys: u64) -> usize {
        (keys / KEYS_PER_WORD + 1) as usize
    }

    pub(super) fn extend(&mut self, entries: &[IndexEntry]) {
        for entry in entries {
            self.0[slot(entry.hash, self.0.len())] |= bits(entry.hash);
        }
    }

    pub(super) fn may_contain(&self, hash: u64) -> bool {
        self.0[slot(hash, self.0.len())] & bits(hash) == bits(hash)
    }
}

/// Uses the hash's high bits, so that sorted entries fill a filter sequentially.
fn slot(hash: u64, slots: usize) -> usize {
    ((u128::from(hash) * slots as u128) >> 64) as usize
}

/// Uses the hash's low bits.
fn bits(hash: u64) -> u64 {
    (0..BITS_SET).fold(0, |bits, nth| bits | 1 << (hash >> (6 * nth) & 63))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::KeyHash;

    fn entry(number: u64) -> IndexEntry {
        IndexEntry { hash: KeyHash::for_topic("T").hash_key(&number.to_string()), physical_offset: number }
    }

    #[test]
    fn a_filter_passes_all_its_hashes_and_few_others() {
        let entries: Vec<IndexEntry> = (0..50_000).map(entry).collect();
        let mut filter = BloomFilter::new(50_000);
        filter.extend(&entries);
        assert!(entries.iter().all(|entry| filter.may_contain(entry.hash)));
        let passed = (50_000..150_000).filter(|number| filter.may_contain(entry(*number).hash)).count();
        assert!(passed < 100, "{passed}");
    }

    #[test]
    fn a_table_grows_with_its_run_and_keeps_all_entries() {
        let run: Vec<IndexEntry> = (0..10_000).map(entry).collect();
        let mut table = RunHashTable::new(&[]);
        for (len, buckets) in [(0, 1_024), (1_024, 1_024), (1_025, 8_192), (5_000, 8_192), (10_000, 65_536)] {
            let run = &run[..len];
            table.extend(run);
            assert_eq!(table.newest.len(), buckets);
            assert!(run.iter().all(|entry| table.find(run, entry.hash).eq([entry])));
        }
    }

    #[test]
    fn a_table_finds_the_entries_of_a_hash_newest_first() {
        let run: Vec<IndexEntry> =
            (0..30).map(|nth| IndexEntry { physical_offset: nth, ..entry(nth % 10) }).collect();
        let found = |table: &RunHashTable, run: &[IndexEntry], number| -> Vec<u64> {
            table.find(run, entry(number).hash).map(|entry| entry.physical_offset).collect()
        };
        let mut table = RunHashTable::new(&run[..15]);
        table.extend(&run);
        assert_eq!((found(&table, &run, 3), found(&table, &run, 10)), (vec![23, 13, 3], vec![]));
        table.reset(&run[20..]);
        assert_eq!(found(&table, &run[20..], 3), [23]);
    }
}
