//! Memory maps of files, and a process-wide budget for their resident pages (docs/store.md#memory-maps).
//!
//! Each 2 MiB region of a map that a reader uses is counted against the budget ("charged"). A worker unmaps the pages
//! of the oldest regions, and closes a map that has no charged region left. The pages stay in the page cache.
//!
//! Invariant: bytes that a reader holds stay valid, and the budget closes maps only on its worker, never on a reader's thread.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use memmap2::Mmap;
use parking_lot::{Mutex, RwLock};
use runtime::{NextStep, Runtime, Wake, Work, Worker};

use crate::mmap;
use crate::populated_pages::PopulatedPages;

/// What one page table covers. Reading a single byte can make the kernel map all of it.
const REGION_BYTES: usize = 2 << 20;
const REGIONS_PER_STEP: usize = 8;

/// Page tables belong to the process, so all its files share one budget.
pub(crate) static PROCESS_BUDGET: MapBudget = MapBudget::new(256 << 20);

/// Holds the open map of a file.
type Slot = RwLock<Option<MapView>>;

/// The map of one file, which is opened whenever a read needs it.
#[derive(Debug)]
pub(crate) struct FileMap {
    slot: Arc<Slot>,
    /// Counts the live maps of the file: each holds a clone.
    users: Arc<()>,
    budget: &'static MapBudget,
}

/// Keeps a map open.
#[derive(Debug, Clone)]
pub(crate) struct MapView {
    map: Arc<Mapping>,
    /// The whole file as it was when it was mapped. These bytes and all their slices share one reference to the map.
    pub(crate) bytes: Bytes,
}

#[derive(Debug)]
struct Mapping {
    memory: Mmap,
    populated: PopulatedPages,
    /// For each region, whether it is charged to the budget.
    charged: Box<[AtomicBool]>,
    budget: &'static MapBudget,
    slot: Weak<Slot>,
    _user: Arc<()>,
}

/// Limits how many regions keep their pages mapped.
#[derive(Debug)]
pub(crate) struct MapBudget {
    regions_max: usize,
    /// The charged regions, as map and region index, oldest first.
    charged: Mutex<VecDeque<(Weak<Mapping>, usize)>>,
    /// Maps that readers still hold although no region is charged. Locked during a step of the worker.
    in_use: Mutex<Vec<Weak<Mapping>>>,
    /// Starts when the budget is first exceeded.
    worker: Mutex<Option<Worker>>,
}

impl FileMap {
    pub(crate) fn new(budget: &'static MapBudget) -> Self {
        Self { slot: Arc::default(), users: Arc::default(), budget }
    }

    /// Returns the range's bytes if their pages were faulted in ("populated") recently.
    pub(crate) fn get_populated(&self, range: Range<usize>) -> Option<Bytes> {
        let slot = self.slot.read();
        let MapView { map, bytes } = slot.as_ref()?;
        (range.end <= bytes.len() && map.populated.is_populated(&range)).then(|| bytes.slice(range))
    }

    /// A map that covers `range`. A file that has grown is mapped again, and old slices keep the old map.
    pub(crate) fn view(&self, file: &File, range: &Range<usize>) -> io::Result<MapView> {
        let open = self.slot.read().clone().filter(|view| range.end <= view.bytes.len());
        let view = open.map_or_else(|| self.open(file, range.end), Ok)?;
        // The worker finds a map only through its charged regions, and the caller may populate none.
        view.charge(range.start / REGION_BYTES);
        Ok(view)
    }

    /// Sets the size of the file, unless that would truncate its map.
    pub(crate) fn set_len(&self, file: &File, len: u64) -> io::Result<()> {
        let slot = self.slot.read();
        if slot.as_ref().is_some_and(|view| len < view.bytes.len() as u64) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "cannot truncate a memory-mapped file"));
        }
        file.set_len(len)
    }

    /// Drops the open map, and returns whether the file has no map left.
    pub(crate) fn close(&self) -> bool {
        *self.slot.write() = None;
        Arc::strong_count(&self.users) == 1
    }

    fn open(&self, file: &File, end: usize) -> io::Result<MapView> {
        let mut slot = self.slot.write();
        if let Some(view) = slot.as_ref().filter(|view| end <= view.bytes.len()) {
            return Ok(view.clone());
        }
        let len = usize::try_from(file.metadata()?.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
        if len < end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let map = Mapping {
            memory: mmap::map(file, len)?,
            populated: PopulatedPages::default(),
            charged: (0..len.div_ceil(REGION_BYTES)).map(|_| AtomicBool::new(false)).collect(),
            budget: self.budget,
            slot: Arc::downgrade(&self.slot),
            _user: Arc::clone(&self.users),
        };
        Ok(slot.insert(MapView::new(&Arc::new(map))).clone())
    }
}

impl MapView {
    fn new(map: &Arc<Mapping>) -> Self {
        struct Owner(Arc<Mapping>);

        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &self.0.memory
            }
        }

        Self { map: Arc::clone(map), bytes: Bytes::from_owner(Owner(Arc::clone(map))) }
    }

    /// Calls [`PopulatedPages::populate`] one region at a time, so that the budget also bounds a read that exceeds it.
    /// `data_end` is the end of the file's written part.
    pub(crate) fn populate(&self, range: &Range<usize>, data_end: usize) -> bool {
        (range.start / REGION_BYTES..range.end.div_ceil(REGION_BYTES)).all(|region| {
            self.charge(region);
            let start = region * REGION_BYTES;
            let chunk = range.start.max(start)..range.end.min(start + REGION_BYTES);
            self.map.populated.populate(&self.bytes, &chunk, data_end)
        })
    }

    fn charge(&self, region: usize) {
        let is_charged = &self.map.charged[region];
        if !is_charged.load(Relaxed) && !is_charged.swap(true, Relaxed) {
            self.map.budget.add(&self.map, region);
        }
    }
}

impl Mapping {
    /// Unmaps the pages of all uncharged regions, and returns whether that was the whole map. Regions from earlier
    /// steps are unmapped again, because a reader that holds bytes can fault them back in.
    fn unmap_uncharged(&self) -> bool {
        let charged: Vec<bool> = self.charged.iter().map(|is_charged| is_charged.load(Relaxed)).collect();
        let mut start = 0;
        for run in charged.chunk_by(|one, next| one == next) {
            let end = self.memory.len().min(start + run.len() * REGION_BYTES);
            if !run[0] {
                mmap::unmap_pages(&self.memory, start..end);
            }
            start = end;
        }
        !charged.contains(&true)
    }

    /// Closes the map unless a reader holds it. Most kernels free the page tables only then.
    fn close_if_unused(self: Arc<Self>) {
        let Some(slot) = self.slot.upgrade() else { return };
        let mut slot = slot.write();
        let was_open = slot.take_if(|view| Arc::ptr_eq(&view.map, &self)).is_some();
        if was_open && Arc::strong_count(&self) > 1 {
            *slot = Some(MapView::new(&self));
        }
    }
}

impl MapBudget {
    const fn new(bytes_max: usize) -> Self {
        Self {
            regions_max: bytes_max / REGION_BYTES,
            charged: Mutex::new(VecDeque::new()),
            in_use: Mutex::new(Vec::new()),
            worker: Mutex::new(None),
        }
    }

    fn add(&'static self, map: &Arc<Mapping>, region: usize) {
        let mut charged = self.charged.lock();
        charged.push_back((Arc::downgrade(map), region));
        if charged.len() <= self.regions_max {
            return;
        }
        drop(charged);
        let mut worker = self.worker.lock();
        match &*worker {
            Some(worker) => worker.wake(),
            // If the thread cannot start, the next charge retries.
            None => *worker = Runtime::system().spawn("disk-unmap", &Wake::default(), self).ok(),
        }
    }

    /// Unmaps the oldest regions. Returns false if the budget was not exceeded.
    fn unmap_oldest(&self) -> bool {
        let mut in_use = self.in_use.lock();
        let oldest: Vec<_> = {
            let mut charged = self.charged.lock();
            if charged.len() <= self.regions_max {
                return false;
            }
            charged.drain(..REGIONS_PER_STEP).collect()
        };
        let mut maps: Vec<Arc<Mapping>> = in_use.drain(..).filter_map(|map| map.upgrade()).collect();
        for (map, region) in oldest {
            let Some(map) = map.upgrade() else { continue };
            map.charged[region].store(false, Relaxed);
            if !maps.iter().any(|listed| Arc::ptr_eq(listed, &map)) {
                maps.push(map);
            }
        }
        for map in maps {
            if map.unmap_uncharged() {
                in_use.push(Arc::downgrade(&map));
                map.close_if_unused();
            }
        }
        true
    }
}

impl Work for &'static MapBudget {
    fn step(&mut self, _now: Instant) -> NextStep {
        if self.unmap_oldest() { NextStep::Now } else { NextStep::OnWake }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::FileExt;

    use tempfile::NamedTempFile;

    use super::*;

    const BUDGET_BYTES: usize = REGIONS_PER_STEP * REGION_BYTES;
    const FILE_BYTES: usize = 3 * BUDGET_BYTES + 100;

    struct MappedFile {
        file: NamedTempFile,
        map: FileMap,
    }

    impl MappedFile {
        /// Two files that share a budget.
        fn pair() -> [Self; 2] {
            let budget: &MapBudget = Box::leak(Box::new(MapBudget::new(BUDGET_BYTES)));
            [(); 2].map(|()| {
                let file = NamedTempFile::new().unwrap();
                file.as_file().set_len(FILE_BYTES as u64).unwrap();
                file.as_file().write_all_at(b"record", 0).unwrap();
                Self { file, map: FileMap::new(budget) }
            })
        }

        /// Reads the first `len` bytes, and enforces the budget after each region.
        fn read(&self, len: usize) -> Bytes {
            let view = self.map.view(self.file.as_file(), &(0..len)).unwrap();
            for start in (0..len).step_by(REGION_BYTES) {
                let chunk = start..len.min(start + REGION_BYTES);
                view.populate(&chunk, usize::MAX);
                touch(&view.bytes[chunk]);
                while self.map.budget.unmap_oldest() {}
            }
            view.bytes.slice(..len)
        }

        /// The map's RSS according to the kernel; `None` if the file has no map.
        fn resident_bytes(&self) -> Option<usize> {
            let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let (_, own) = maps.split_once(self.file.path().file_name()?.to_str()?)?;
            let kib = own.split_once("Rss:")?.1.split_whitespace().next()?;
            Some(kib.parse::<usize>().unwrap() << 10)
        }
    }

    fn touch(bytes: &[u8]) {
        std::hint::black_box(bytes.iter().step_by(mmap::page_bytes()).max());
    }

    #[test]
    fn reads_within_the_budget_stay_mapped_and_start_no_thread() {
        let [file, _] = MappedFile::pair();
        assert_eq!(file.read(BUDGET_BYTES).as_ptr(), file.read(BUDGET_BYTES).as_ptr());
        assert!(file.resident_bytes().is_some());
        assert!(file.map.budget.worker.lock().is_none());
    }

    #[test]
    fn a_replay_stays_within_the_budget_and_closes_the_maps_that_it_has_passed() {
        let [first, second] = MappedFile::pair();
        first.read(FILE_BYTES);
        assert!(first.resident_bytes().unwrap() <= BUDGET_BYTES);
        second.read(FILE_BYTES);
        assert_eq!(first.resident_bytes(), None);
        assert_eq!(first.read(6), b"record"[..]);
    }

    #[test]
    fn held_bytes_stay_valid_without_their_pages_and_their_reader_closes_no_map() {
        let [first, second] = MappedFile::pair();
        let held = first.read(FILE_BYTES);
        for _ in 0..2 {
            second.read(FILE_BYTES);
            assert_eq!(first.resident_bytes(), Some(0));
            assert!(held.starts_with(b"record"));
            touch(&held);
        }
        assert!(first.map.set_len(first.file.as_file(), 1).is_err());
        drop(held);
        assert!(first.resident_bytes().is_some());
        second.read(FILE_BYTES);
        assert_eq!(first.resident_bytes(), None);
    }
}
