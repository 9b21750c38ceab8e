//! The outgoing buffer of a connection, filled by any thread under the connection's lock.
//!
//! A batch is one contiguous buffer of encoded bytes, interleaved with shared slices (message bodies, memory-mapped files).
//! So small responses go out in one `send`, and slices in one `sendmsg` without a copy. A connection swaps two batches
//! to reuse their memory.

use std::io::IoSlice;

use bytes::{Bytes, BytesMut};
use protocol::{RemotingCommand, frame};

/// Bodies up to this length are copied after their header, which is cheaper than a separate slice.
const COPY_BYTES_MAX: usize = 2048;

/// The limit on slices per system call. Linux allows 1024, but the gain ends long before.
pub(crate) const SLICES_MAX: usize = 64;

/// A buffer larger than this is freed once written.
const RETAINED_BYTES_MAX: usize = 256 * 1024;

/// A contiguous part of a batch.
#[derive(Debug)]
enum Chunk {
    /// The next bytes of `encoded`, of this length.
    Encoded(usize),
    /// Shared bytes, not copied.
    Slice(Bytes),
}

/// Responses and requests in sending order.
#[derive(Debug, Default)]
pub(crate) struct OutboundBatch {
    encoded: BytesMut,
    /// Empty while everything is in `encoded`.
    chunks: Vec<Chunk>,
    /// How many bytes of `encoded` are covered by `chunks`.
    encoded_in_chunks: usize,
    /// The total length of the slices, including those already written.
    slice_bytes: usize,
    /// The part of `slice_bytes` that is memory-mapped and takes no heap.
    mapped_bytes: usize,
    written: usize,
    /// The first chunk not fully written, the offset in it, and its start in `encoded`.
    cursor: WriteCursor,
}

#[derive(Debug, Default, Clone, Copy)]
struct WriteCursor {
    chunk: usize,
    offset: usize,
    encoded: usize,
}

impl OutboundBatch {
    /// The bytes not yet written.
    pub(crate) fn len(&self) -> usize {
        self.encoded.len() + self.slice_bytes - self.written
    }

    /// Roughly the heap memory of the unwritten bytes. Mapped bytes are subtracted even after they are written.
    pub(crate) fn memory(&self) -> usize {
        self.len().saturating_sub(self.mapped_bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn push(&mut self, command: &RemotingCommand) {
        if command.body.len() <= COPY_BYTES_MAX {
            frame::encode(command, &mut self.encoded);
            return;
        }
        // False for an oversized frame, whose body must not follow.
        if frame::encode_head(command, command.body.len(), &mut self.encoded) {
            self.push_slice(command.body.clone());
        }
    }

    pub(crate) fn push_encoded(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        encode(&mut self.encoded);
    }

    /// Appends an encoded header and the slices of its body, which must be memory-mapped: they do not count as heap memory.
    pub(crate) fn push_slices(&mut self, head: &[u8], body: impl IntoIterator<Item = Bytes>) {
        self.encoded.extend_from_slice(head);
        for slice in body {
            self.mapped_bytes += slice.len();
            self.push_slice(slice);
        }
    }

    fn push_slice(&mut self, slice: Bytes) {
        if slice.is_empty() {
            return;
        }
        self.close_encoded();
        self.slice_bytes += slice.len();
        self.chunks.push(Chunk::Slice(slice));
    }

    fn close_encoded(&mut self) {
        let open = self.encoded.len() - self.encoded_in_chunks;
        if open > 0 {
            self.chunks.push(Chunk::Encoded(open));
            self.encoded_in_chunks = self.encoded.len();
        }
    }

    /// The unwritten bytes, if they are contiguous.
    pub(crate) fn contiguous(&self) -> Option<&[u8]> {
        self.chunks.is_empty().then(|| &self.encoded[self.written..])
    }

    /// Fills `slices` with the next bytes; returns how many were filled.
    pub(crate) fn slices<'a>(&'a mut self, slices: &mut [IoSlice<'a>]) -> usize {
        self.close_encoded();
        let mut position = self.cursor;
        let mut filled = 0;
        for chunk in &self.chunks[self.cursor.chunk..] {
            let Some(slot) = slices.get_mut(filled) else { break };
            *slot = match chunk {
                Chunk::Encoded(len) => {
                    let start = position.encoded + position.offset;
                    let end = position.encoded + len;
                    position.encoded = end;
                    IoSlice::new(&self.encoded[start..end])
                }
                Chunk::Slice(bytes) => IoSlice::new(&bytes[position.offset..]),
            };
            position.offset = 0;
            filled += 1;
        }
        filled
    }

    /// Marks `count` bytes as written, and drops each fully written slice.
    pub(crate) fn advance(&mut self, mut count: usize) {
        self.written += count;
        assert!(
            self.written <= self.encoded.len() + self.slice_bytes,
            "more bytes were written than were queued"
        );
        while let Some(chunk) = self.chunks.get_mut(self.cursor.chunk) {
            let remaining = match chunk {
                Chunk::Encoded(len) => *len,
                Chunk::Slice(bytes) => bytes.len(),
            } - self.cursor.offset;
            if count < remaining {
                self.cursor.offset += count;
                return;
            }
            count -= remaining;
            match chunk {
                Chunk::Encoded(len) => self.cursor.encoded += *len,
                // Drop the slice now: it may pin a whole read buffer.
                Chunk::Slice(bytes) => *bytes = Bytes::new(),
            }
            self.cursor.chunk += 1;
            self.cursor.offset = 0;
        }
    }

    /// Empties the batch and keeps its memory, unless that grew far beyond the usual.
    pub(crate) fn clear(&mut self) {
        if self.encoded.capacity() > RETAINED_BYTES_MAX {
            self.encoded = BytesMut::new();
        }
        self.encoded.clear();
        self.chunks.clear();
        self.encoded_in_chunks = 0;
        self.slice_bytes = 0;
        self.mapped_bytes = 0;
        self.written = 0;
        self.cursor = WriteCursor::default();
    }

    /// Frees the memory if the batch is empty.
    pub(crate) fn release(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }
}
