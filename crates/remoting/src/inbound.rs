//! The read buffer of a connection, from which frames are split off without copying.
//!
//! The buffer is allocated in chunks. A retained frame pins its whole chunk, so chunks start at 4 KiB and grow to 128 KiB only
//! while reads fill them. If no frame is retained, the chunk is reused. Space for a large frame is allocated as its bytes
//! arrive, so a large length prefix alone costs nothing.

use bytes::BytesMut;
use protocol::error::FrameError;
use protocol::{RemotingCommand, frame};

const CHUNK_MIN: usize = 4 * 1024;
const CHUNK_MAX: usize = 128 * 1024;

/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

#[derive(Debug)]
pub(crate) struct InboundBuffer {
    buffer: BytesMut,
    chunk_bytes: usize,
    /// The free space that the last `prepare_read` offered.
    offered: usize,
    /// The largest read since the last `shrink`.
    read_max: usize,
}

impl InboundBuffer {
    pub(crate) fn new() -> Self {
        Self { buffer: BytesMut::new(), chunk_bytes: CHUNK_MIN, offered: 0, read_max: 0 }
    }

    /// Returns the buffer, with free space for the next read.
    pub(crate) fn prepare_read(&mut self) -> &mut BytesMut {
        if self.buffer.is_empty() {
            // Reuse the chunk if no frame pins it. Otherwise use its remainder while that is worth a system call.
            if !self.buffer.try_reclaim(self.chunk_bytes) && self.buffer.capacity() < self.chunk_bytes / 2 {
                self.buffer = BytesMut::with_capacity(self.chunk_bytes);
            }
        } else {
            let missing = self.missing_bytes();
            let spare = self.buffer.capacity() - self.buffer.len();
            if spare < missing {
                self.buffer.reserve(missing.min(self.buffer.len().max(self.chunk_bytes)));
            }
        }
        self.offered = self.buffer.capacity() - self.buffer.len();
        &mut self.buffer
    }

    /// The bytes still missing from the first frame, at least one.
    fn missing_bytes(&self) -> usize {
        let Some(word) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return self.chunk_bytes };
        let claimed = usize::try_from(u32::from_be_bytes(*word)).unwrap_or(usize::MAX);
        claimed.saturating_add(LENGTH_BYTES).saturating_sub(self.buffer.len()).max(1)
    }

    /// Grows the chunk size if a read of `count` bytes filled the buffer.
    pub(crate) fn record_read(&mut self, count: usize) {
        self.read_max = self.read_max.max(count);
        if count >= self.offered {
            self.chunk_bytes = (self.chunk_bytes * 2).min(CHUNK_MAX);
        }
    }

    /// The length of the partial frame.
    pub(crate) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// The bytes not yet decoded.
    pub(crate) fn unframed(&self) -> &[u8] {
        &self.buffer
    }

    pub(crate) fn into_bytes(self) -> BytesMut {
        self.buffer
    }

    pub(crate) fn next_frame(&mut self) -> Result<Option<RemotingCommand>, FrameError> {
        if self.buffer.len() < LENGTH_BYTES { Ok(None) } else { frame::decode(&mut self.buffer) }
    }

    /// Frees capacity that was not needed since the last call. Called periodically.
    pub(crate) fn shrink(&mut self) {
        if self.read_max < self.chunk_bytes / 4 {
            self.chunk_bytes = (self.chunk_bytes / 2).max(CHUNK_MIN);
        }
        if self.buffer.is_empty() && (self.read_max == 0 || self.buffer.capacity() > CHUNK_MAX) {
            self.buffer = BytesMut::new();
        } else if self.read_max == 0 && self.buffer.capacity() > 2 * self.buffer.len() + CHUNK_MIN {
            // A stalled partial frame must not pin a whole chunk.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        self.read_max = 0;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::RequestCode;

    use super::*;

    fn encoded(body_bytes: usize) -> Vec<u8> {
        let mut out = BytesMut::new();
        let body = Bytes::from(vec![7; body_bytes]);
        frame::encode(&RemotingCommand::request(RequestCode::SendMessageV2).with_body(body), &mut out);
        out.to_vec()
    }

    /// Feeds bytes as a socket would, filling the offered space.
    fn feed(inbound: &mut InboundBuffer, mut bytes: &[u8]) -> Vec<RemotingCommand> {
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            let buffer = inbound.prepare_read();
            let count = (buffer.capacity() - buffer.len()).min(bytes.len());
            assert!(count > 0, "there is always room for something");
            buffer.extend_from_slice(&bytes[..count]);
            inbound.record_read(count);
            bytes = &bytes[count..];
            while let Some(frame) = inbound.next_frame().unwrap() {
                frames.push(frame);
            }
        }
        frames
    }

    #[test]
    fn frames_come_out_whole_however_they_are_cut() {
        let mut bytes = Vec::new();
        for size in [0, 1, 300, 5_000, 200_000, 3] {
            bytes.extend(encoded(size));
        }
        for cut in [1, 3, 7, 64, 4096, 1 << 20] {
            let mut inbound = InboundBuffer::new();
            let frames: Vec<_> = bytes.chunks(cut).flat_map(|part| feed(&mut inbound, part)).collect();
            let sizes: Vec<_> = frames.iter().map(|frame| frame.body.len()).collect();
            assert_eq!(sizes, [0, 1, 300, 5_000, 200_000, 3]);
        }
    }

    #[test]
    fn one_chunk_serves_all_frames_that_are_not_retained() {
        let mut inbound = InboundBuffer::new();
        feed(&mut inbound, &encoded(100));
        let start = inbound.prepare_read().as_ptr();
        for _ in 0..1000 {
            feed(&mut inbound, &encoded(1024));
            assert_eq!(inbound.prepare_read().as_ptr(), start);
        }
    }

    #[test]
    fn a_retained_small_frame_pins_no_more_than_a_small_chunk() {
        let mut inbound = InboundBuffer::new();
        for _ in 0..100 {
            let retained = feed(&mut inbound, &encoded(10));
            assert!(inbound.prepare_read().capacity() <= CHUNK_MIN);
            drop(retained);
        }
    }

    #[test]
    fn a_claim_of_sixteen_mebibytes_takes_no_memory_before_its_bytes_come() {
        let mut inbound = InboundBuffer::new();
        feed(&mut inbound, &[0, 0xFF, 0xFF, 0xF0]);
        assert!(inbound.prepare_read().capacity() <= 2 * CHUNK_MAX);
    }

    #[test]
    fn a_quiet_connection_holds_no_buffer() {
        let mut inbound = InboundBuffer::new();
        feed(&mut inbound, &encoded(2_000_000));
        for _ in 0..8 {
            inbound.shrink();
        }
        assert_eq!((inbound.buffer.capacity(), inbound.chunk_bytes), (0, CHUNK_MIN));
    }

    #[test]
    fn a_frame_that_stops_in_the_middle_holds_no_more_than_its_bytes() {
        let mut inbound = InboundBuffer::new();
        let mut bytes = encoded(1_000_000);
        bytes.extend([0, 0, 1]);
        assert_eq!(feed(&mut inbound, &bytes).len(), 1);
        inbound.shrink();
        inbound.shrink();
        assert!(inbound.buffer.capacity() < CHUNK_MIN, "{}", inbound.buffer.capacity());
        assert_eq!(feed(&mut inbound, &encoded(5)[3..]).len(), 0, "the frame goes on where it stopped");
    }
}
