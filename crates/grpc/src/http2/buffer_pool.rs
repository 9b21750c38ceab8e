//! A thread-local pool of connection buffers.
//!
//! An idle connection has no buffers. Allocating on each wake-up would miss the CPU caches, so the connections of a
//! thread share a few.
//!
//! Invariant: a read buffer has exactly the requested size, whether new or reused. So a retained request pins no more
//! than its own connection would, and simulations are deterministic.

use std::cell::RefCell;

use bytes::BytesMut;

/// The size of a read buffer is a power of two between these.
pub(super) const READ_BYTES_MIN: usize = 4 << 10;
pub(super) const READ_BYTES_MAX: usize = 128 << 10;
const READ_SIZES: usize = (READ_BYTES_MAX / READ_BYTES_MIN).ilog2() as usize + 1;

/// A larger write buffer is freed instead of pooled.
const WRITE_BYTES_MAX: usize = 128 << 10;

#[derive(Default)]
struct BufferPool {
    /// One of each size.
    for_reads: [Option<BytesMut>; READ_SIZES],
    for_writes: BytesMut,
}

thread_local! {
    static POOL: RefCell<BufferPool> = RefCell::default();
}

fn size_class(bytes: usize) -> usize {
    (bytes / READ_BYTES_MIN).ilog2() as usize
}

pub(super) fn take_read_buffer(bytes: usize) -> BytesMut {
    let pooled = POOL.with_borrow_mut(|pooled| pooled.for_reads[size_class(bytes)].take());
    pooled.unwrap_or_else(|| BytesMut::with_capacity(bytes))
}

/// Pools an empty buffer, if it has this size and no request still refers to it.
pub(super) fn recycle_read_buffer(mut buffer: BytesMut, bytes: usize) {
    if buffer.try_reclaim(bytes) && buffer.capacity() == bytes {
        POOL.with_borrow_mut(|pool| pool.for_reads[size_class(bytes)] = Some(buffer));
    }
}

/// An empty buffer of any size.
pub(super) fn take_write_buffer() -> BytesMut {
    POOL.with_borrow_mut(|pool| std::mem::take(&mut pool.for_writes))
}

pub(super) fn recycle_write_buffer(mut buffer: BytesMut) {
    // Requesting more than the remaining capacity rewinds the buffer to the start of its allocation.
    let _ = buffer.try_reclaim(buffer.capacity() + 1);
    if buffer.capacity() <= WRITE_BYTES_MAX {
        POOL.with_borrow_mut(|pool| pool.for_writes = buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_unless_a_request_refers_to_it() {
        let read = |bytes| {
            let mut buffer = take_read_buffer(bytes);
            assert_eq!((buffer.len(), buffer.capacity()), (0, bytes));
            buffer.extend_from_slice(b"request");
            let request = buffer.split().freeze();
            (request, buffer)
        };
        for bytes in [READ_BYTES_MIN, READ_BYTES_MAX] {
            let (request, buffer) = read(bytes);
            let first = request.as_ptr();
            drop(request);
            recycle_read_buffer(buffer, bytes);
            let (retained, buffer) = read(bytes);
            assert_eq!(retained.as_ptr(), first);
            recycle_read_buffer(buffer, bytes);
            assert_ne!(read(bytes).0.as_ptr(), first);
        }
    }
}
