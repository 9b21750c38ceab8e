//! The outgoing bytes of one socket: filled by any thread under the connection's lock, emptied by its task.
//!
//! A batch is one contiguous buffer of encoded bytes with foreign slices (message bodies, slices of mapped
//! segments) in between. A batch of small replies is therefore one plain buffer and leaves in one `send`; slices
//! are never copied and leave in one `sendmsg`. Two batches swap roles, so their memory is allocated once.

use std::io::IoSlice;

use bytes::{Bytes, BytesMut};
use protocol::{RemotingCommand, frame};

/// Bodies up to this length are copied behind their header: cheaper than a slice of their own.
const COPY_BYTES_MAX: usize = 2048;

/// How many slices go into one system call; Linux takes 1024, and the gain ends long before.
pub(crate) const SLICES_MAX: usize = 64;

/// Memory above this is freed once a batch has left.
const RETAINED_BYTES_MAX: usize = 256 * 1024;

/// One piece in sending order.
#[derive(Debug)]
enum Chunk {
    /// The next bytes of `encoded`, of this length.
    Encoded(usize),
    /// Bytes that live elsewhere.
    Slice(Bytes),
}

/// Replies and requests in sending order.
#[derive(Debug, Default)]
pub(crate) struct OutboundBatch {
    encoded: BytesMut,
    /// Empty while everything is in `encoded`.
    chunks: Vec<Chunk>,
    /// From here on, the bytes of `encoded` belong to no piece yet.
    encoded_in_chunks: usize,
    /// Bytes of slices that were added.
    slice_bytes: usize,
    /// How many of them lie in mapped files and take no memory of this process.
    mapped_bytes: usize,
    /// Bytes that left already.
    written: usize,
    /// The first piece that has not left entirely, how much of it has left, and where its encoded bytes begin.
    cursor: WriteCursor,
}

#[derive(Debug, Default, Clone, Copy)]
struct WriteCursor {
    chunk: usize,
    offset: usize,
    encoded: usize,
}

impl OutboundBatch {
    /// Bytes that are still to leave.
    pub(crate) fn len(&self) -> usize {
        self.encoded.len() + self.slice_bytes - self.written
    }

    /// The memory that they take, roughly: mapped bytes that have left still count.
    pub(crate) fn memory(&self) -> usize {
        self.len().saturating_sub(self.mapped_bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a command.
    pub(crate) fn push(&mut self, command: &RemotingCommand) {
        if command.body.len() <= COPY_BYTES_MAX {
            frame::encode(command, &mut self.encoded);
            return;
        }
        if frame::encode_head(command, command.body.len(), &mut self.encoded) {
            self.push_slice(command.body.clone());
        }
    }

    /// Appends the bytes that `encode` writes.
    pub(crate) fn push_encoded(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        encode(&mut self.encoded);
    }

    /// Appends an encoded head and the slices of its body, which lie in mapped files.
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

    /// The whole rest as one buffer, if it is one.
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

    /// Notes that `count` bytes have left; foreign slices are dropped as soon as they have left entirely.
    pub(crate) fn advance(&mut self, mut count: usize) {
        self.written += count;
        assert!(self.written <= self.encoded.len() + self.slice_bytes, "more bytes left than there were");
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
                // Its length is not needed any more, and it may pin a whole read buffer.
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

    /// Frees the memory, because the connection has been quiet.
    pub(crate) fn release(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }
}
