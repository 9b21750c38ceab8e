//! A disk that is full at any moment, also at a sync, as on thin volumes and network file systems: what was acknowledged stays.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};
use doubles::MemDisk;
use store::{FlushDiskType, MessageStore};

use crate::fixture::{FULL, RESPONSE_TIMEOUT, StoreFixture, record};

/// A disk that is full for a while.
#[derive(Debug, Clone)]
struct FullDisk {
    disk: MemDisk,
    /// This many changes succeed before the disk is full, and then as many fail.
    until_full: Arc<AtomicI64>,
    full_for: i64,
}

impl FullDisk {
    fn change(&self) -> io::Result<()> {
        let left = self.until_full.fetch_sub(1, Ordering::SeqCst);
        if (-self.full_for..0).contains(&left) { Err(FULL.into()) } else { Ok(()) }
    }
}

#[derive(Debug)]
struct FullFile {
    on: FullDisk,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
}

impl Disk for FullDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }
    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all_unsynced(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        self.disk.list(path)
    }
    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        self.disk.metadata(path)
    }
    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, how)?;
        Ok(Arc::new(FullFile { on: self.clone(), file, path: path.to_path_buf() }))
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_all(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_all(path)
    }
    fn exists(&self, path: &Path) -> bool {
        self.disk.exists(path)
    }
    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk.space(path)
    }
    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.disk.lock(path)
    }
}

impl DiskFile for FullFile {
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.on.change().and_then(|()| self.file.write_at(position, bytes))
    }
    fn write_vectored_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.on.change().and_then(|()| self.file.write_vectored_at(position, slices))
    }
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(position, buffer)
    }
    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.file.read_bytes(position, len)
    }
    fn sync_data(&self) -> io::Result<()> {
        // A failed sync of the log would be fatal.
        if !self.path.starts_with("/store/commitlog")
            && let Err(full) = self.on.change()
        {
            self.on.disk.fail_sync(1);
            let _ = self.file.sync_data();
            return Err(full);
        }
        self.file.sync_data()
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.on.change().and_then(|()| self.file.allocate(len))
    }
    fn zero(&self, position: u64, len: u64) -> io::Result<()> {
        self.file.zero(position, len)
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}

#[test]
fn a_disk_that_fills_at_any_step_refuses_puts_loses_nothing_and_resumes() {
    for (step, full_for) in (0..60).map(|step| (step, 1)).chain((0..20).map(|step| (step * 3, 6))) {
        let mut fixture = StoreFixture::new(FlushDiskType::Sync);
        fixture.store = None;
        fixture.disk = MemDisk::new();
        let full =
            FullDisk { disk: fixture.disk.clone(), until_full: Arc::new(AtomicI64::new(i64::MAX)), full_for };
        let open =
            || MessageStore::open(fixture.config.clone(), Arc::new(full.clone()), fixture.hooks()).unwrap();
        fixture.store = Some(open());
        full.until_full.store(step, Ordering::SeqCst);
        let mut acked = Vec::new();
        for n in 0..80 {
            let body = format!("{n} {}", "x".repeat(100)).into_bytes();
            let response = fixture.try_put("T", 0, record("T", 0, &body, ""), true);
            match response.and_then(|response| response.recv_timeout(RESPONSE_TIMEOUT).unwrap()) {
                Ok(_) => acked.push(body),
                // The next disk check finds free space.
                Err(error) => assert!(error.is_full() && fixture.store().clean(false).is_ok(), "{error}"),
            }
            if n % 10 == 9 {
                for done in [fixture.store().write_out_queues(), fixture.store().checkpoint()] {
                    assert!(done.is_ok() || done.is_err_and(|error| error.is_full()), "step {step}");
                }
            }
        }
        assert_eq!(fixture.fatal.load(Ordering::SeqCst), 0, "step {step}");
        assert!(acked.len() >= 60, "step {step}: {} were taken", acked.len());
        assert!(fixture.read_bodies("T", 0) == acked, "step {step}");
        fixture.power_cut(step as u64);
        assert!(fixture.read_bodies("T", 0) == acked, "step {step}: after a power cut");
    }
}
