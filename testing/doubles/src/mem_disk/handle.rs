//! An open file of a `MemDisk`. A crash of the disk invalidates it.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use disk::DiskFile;
use parking_lot::Mutex;

use super::faults::input_output_error;
use super::inode::FileChange;
use super::{Inner, Stalled};

#[derive(Debug)]
pub(crate) struct MemFile {
    pub(crate) disk: Arc<Mutex<Inner>>,
    pub(crate) inode: usize,
    pub(crate) epoch: u64,
}

impl MemFile {
    /// Runs `action` unless the disk crashed since this handle was opened.
    fn with_live_disk<T>(&self, action: impl FnOnce(&mut Inner) -> io::Result<T>) -> io::Result<T> {
        let mut inner = self.disk.lock();
        if inner.epoch != self.epoch {
            return Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the disk crashed since this file was opened",
            ));
        }
        action(&mut inner)
    }
}

impl MemFile {
    fn wait_while(&self, is_stalled: impl Fn(&Stalled) -> bool) {
        let stalled = Arc::clone(&self.disk.lock().stalled);
        stalled.1.wait_while(&mut stalled.0.lock(), |stalled| is_stalled(stalled));
    }

    /// Passes up to `len` bytes to `take` in chunks, and returns their number.
    fn read(&self, position: u64, len: usize, take: impl FnMut(&[u8])) -> io::Result<usize> {
        self.with_live_disk(|inner| {
            inner.faults.read()?;
            let visible = &inner.inodes[self.inode].visible;
            let start = (position as usize).min(visible.len());
            let count = len.min(visible.len() - start);
            if !inner.inodes[self.inode].is_readable(&(start as u64..(start + count) as u64)) {
                return Err(input_output_error());
            }
            visible.read(start..start + count).for_each(take);
            Ok(count)
        })
    }

    fn write(&self, position: u64, bytes: Bytes) -> io::Result<()> {
        self.wait_while(|stalled| stalled.writes);
        self.with_live_disk(|inner| {
            inner.before_change()?;
            inner.faults.write()?;
            inner.check_free_space(self.inode, position + bytes.len() as u64)?;
            if !inner.inodes[self.inode].is_writable(&(position..position + bytes.len() as u64)) {
                return Err(input_output_error());
            }
            inner.change_file(self.inode, FileChange::Write { position, bytes });
            Ok(())
        })
    }
}

impl DiskFile for MemFile {
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(position, Bytes::copy_from_slice(bytes))
    }

    fn write_vectored_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(slices.iter().map(|slice| slice.len()).sum());
        for slice in slices {
            bytes.extend_from_slice(slice);
        }
        self.write(position, bytes.into())
    }

    fn read_at(&self, position: u64, mut buffer: &mut [u8]) -> io::Result<usize> {
        let len = buffer.len();
        self.read(position, len, |chunk| buffer.put_slice(chunk))
    }

    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let mut buffer = Vec::with_capacity(len);
        if self.read(position, len, |chunk| buffer.extend_from_slice(chunk))? < len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(buffer.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.wait_while(|stalled| stalled.syncs);
        self.with_live_disk(|inner| {
            inner.before_change()?;
            inner.syncs += 1;
            let outcome = inner.faults.sync();
            match outcome {
                Ok(()) => inner.inodes[self.inode].sync(),
                Err(_) => inner.inodes[self.inode].discard_unsynced(),
            }
            outcome
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with_live_disk(|inner| {
            inner.before_change()?;
            inner.check_free_space(self.inode, len)?;
            if (inner.inodes[self.inode].visible.len() as u64) < len {
                inner.change_file(self.inode, FileChange::SetLen(len));
            }
            Ok(())
        })
    }

    fn zero(&self, position: u64, len: u64) -> io::Result<()> {
        self.with_live_disk(|inner| {
            inner.before_change()?;
            inner.change_file(self.inode, FileChange::Zero { position, len });
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with_live_disk(|inner| Ok(inner.inodes[self.inode].visible.len() as u64))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with_live_disk(|inner| {
            inner.before_change()?;
            inner.change_file(self.inode, FileChange::SetLen(len));
            Ok(())
        })
    }
}
