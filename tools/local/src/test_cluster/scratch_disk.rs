//! A `Disk` for throwaway stores: no syncs, sparse files, and other programs' disk usage ignored. Data survives a
//! process kill, but not a machine crash.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, RealDisk};

#[derive(Debug)]
pub(super) struct ScratchDisk;

impl Disk for ScratchDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all_unsynced(path)
    }

    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all_unsynced(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        RealDisk.list(path)
    }

    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        RealDisk.metadata(path)
    }

    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ScratchFile(RealDisk.open(path, how)?)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.link(from, to)
    }

    fn sync_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn exists(&self, path: &Path) -> bool {
        RealDisk.exists(path)
    }

    /// Reports the free space as the whole disk, so that no percentage limit applies before it is really full.
    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let available = RealDisk.space(path)?.available;
        Ok(DiskSpace { total: available, available, used: 0 })
    }

    /// A restarted replica concludes from an unchanged value that it has lost nothing.
    fn boot_and_mount_id(&self, _path: &Path) -> Option<u128> {
        Some(1)
    }

    fn file_identity(&self, path: &Path) -> Option<u128> {
        RealDisk.file_identity(path)
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        RealDisk.lock(path)
    }
}

#[derive(Debug)]
struct ScratchFile(Arc<dyn DiskFile>);

impl DiskFile for ScratchFile {
    fn descriptor(&self) -> Option<u64> {
        self.0.descriptor()
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(position, bytes)
    }

    fn write_vectored_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.0.write_vectored_at(position, slices)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(position, buffer)
    }

    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.0.read_bytes(position, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.0.len()? < len { self.0.set_len(len) } else { Ok(()) }
    }

    fn zero(&self, position: u64, len: u64) -> io::Result<()> {
        self.0.zero(position, len)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}
