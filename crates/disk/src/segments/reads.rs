//! Reads within one segment. The variants differ in read-ahead, and in what stays in the page cache.

use std::io;

use bytes::Bytes;

use super::Segments;
use crate::disk::DiskFile;
use crate::error::DiskError;

impl Segments {
    /// Reads `len` bytes, with read-ahead; zero-copy on a real disk.
    pub fn read(&self, position: u64, len: usize) -> Result<Bytes, DiskError> {
        self.read_with(position, len, |file, at| file.read_bytes(at, len))
    }

    /// Like [`Self::read`], but `None` unless these bytes and those around them are in the page cache.
    pub fn read_cached(&self, position: u64, len: usize) -> Result<Option<Bytes>, DiskError> {
        self.read_with(position, len, |file, at| file.read_cached(at, len))
    }

    /// Copies `len` bytes, without read-ahead.
    pub fn read_exact(&self, position: u64, len: usize) -> Result<Bytes, DiskError> {
        self.read_with(position, len, |file, at| copy(file, at, len))
    }

    /// Like [`Self::read_exact`], but zero-copy if the bytes are in the page cache.
    pub fn read_cached_or_exact(&self, position: u64, len: usize) -> Result<Bytes, DiskError> {
        self.read_cached(position, len)?.map_or_else(|| self.read_exact(position, len), Ok)
    }

    /// Reads `len` bytes, which stay in the page cache only if they were there.
    pub fn read_without_caching(&self, position: u64, len: usize) -> Result<Bytes, DiskError> {
        self.read_with(position, len, |file, at| match file.read_cached(at, len)? {
            Some(bytes) => Ok(bytes),
            None => copy(file, at, len).inspect(|_| file.evict(at, len)),
        })
    }

    /// Prefetches these bytes, up to the end of their segment. The later read reports errors.
    pub fn advise_will_need(&self, position: u64, len: usize) {
        let len = len.min((self.segment_bytes - position % self.segment_bytes) as usize);
        let _ = self.read_with(position, len, |file, at| {
            file.advise_will_need(at, len);
            Ok(())
        });
    }

    fn read_with<T: Default>(
        &self,
        position: u64,
        len: usize,
        read: impl FnOnce(&dyn DiskFile, u64) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        let at = position % self.segment_bytes;
        if at + len as u64 > self.segment_bytes {
            return Err(self.out_of_range(position, len as u64));
        }
        if len == 0 {
            return Ok(T::default());
        }
        // Read without the list's lock, so that a slow disk blocks neither a new segment nor other readers.
        let segment = self.segment_at(position).ok_or_else(|| self.out_of_range(position, len as u64))?;
        let read = read(&**segment.file(&*self.disk)?, at);
        read.map_err(|error| self.record_read_error(position, DiskError::io("read", &segment.path, error)))
    }
}

fn copy(file: &dyn DiskFile, at: u64, len: usize) -> io::Result<Bytes> {
    file.advise_will_need(at, len);
    let mut bytes = vec![0; len];
    if file.read_at(at, &mut bytes)? < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes.into())
}
