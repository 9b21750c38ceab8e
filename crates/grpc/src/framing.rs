//! gRPC message framing: a compression flag, a four-byte length, and the message.
//!
//! Invariant: a message that arrives in one chunk is not copied, and none over the size limit is ever buffered. Source:
//! gRPC, "gRPC over HTTP2".

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::budget::{MemoryClass, MemoryReservation};
use crate::compression::{Encoding, gunzip};
use crate::decoded_size;
use crate::error::GrpcError;

/// One byte for the compression flag, and four for the length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// Larger requests are charged as [`MemoryClass::Bulk`].
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Encodes a message with its prefix.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + length);
    put(message, length, &mut out);
    out.freeze()
}

/// Appends a message of this length, with its prefix.
pub(crate) fn put(message: &impl Message, length: usize, out: &mut BytesMut) {
    let start = out.len();
    out.resize(start + PREFIX_BYTES + length, 0);
    // Writing a byte to a slice is one instruction; to a growable buffer, a function call.
    let mut target = &mut out[start + 1..];
    // A message of 4 GiB would not be in memory.
    target.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // Cannot fail: the slice fits the message.
    message.encode(&mut target).unwrap_or_default();
}

/// The received bytes of a body that are not consumed yet.
#[derive(Debug)]
enum BodyBuffer {
    /// One chunk, not copied.
    Single(Bytes),
    /// Copied together from several reads.
    Joined(BytesMut),
}

/// Splits one body into messages.
#[derive(Debug)]
pub(crate) struct MessageDecoder {
    buffer: BodyBuffer,
    message_bytes_max: usize,
    encoding: Encoding,
    /// Covers the call's overhead, the buffer, and the messages that `next` has already returned.
    reservation: MemoryReservation,
    call_bytes: usize,
    buffer_bytes: usize,
}

impl MessageDecoder {
    /// `reservation` covers the call's overhead, without any message.
    pub(crate) fn new(message_bytes_max: usize, encoding: Encoding, reservation: MemoryReservation) -> Self {
        let (buffer, call_bytes) = (BodyBuffer::Single(Bytes::new()), reservation.bytes());
        Self { buffer, message_bytes_max, encoding, reservation, call_bytes, buffer_bytes: 0 }
    }

    pub(crate) fn push(&mut self, chunk: Bytes) -> Result<(), GrpcError> {
        let bytes = self.bytes().len() + chunk.len();
        match &mut self.buffer {
            _ if chunk.is_empty() => {}
            BodyBuffer::Joined(joined) if bytes <= joined.capacity() => joined.extend_from_slice(&chunk),
            _ if bytes == chunk.len() => {
                self.charge_buffer(bytes)?;
                self.buffer = BodyBuffer::Single(chunk);
            }
            _ => {
                // The length that the client claims only limits the growth: bytes that it has not sent take no memory.
                let frame_bytes = self
                    .length()?
                    .map(|length| PREFIX_BYTES + length)
                    .filter(|frame_bytes| bytes <= *frame_bytes);
                let capacity = frame_bytes.unwrap_or(usize::MAX).min(2 * bytes);
                self.charge_buffer(capacity)?;
                let mut joined = BytesMut::with_capacity(capacity);
                joined.extend_from_slice(self.bytes());
                joined.extend_from_slice(&chunk);
                self.buffer = BodyBuffer::Joined(joined);
            }
        }
        Ok(())
    }

    fn charge_buffer(&mut self, bytes: usize) -> Result<(), GrpcError> {
        if bytes > self.buffer_bytes {
            self.charge(bytes - self.buffer_bytes)?;
            self.buffer_bytes = bytes;
        }
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), GrpcError> {
        let class = if self.reservation.bytes() + bytes > SMALL_BYTES_MAX {
            MemoryClass::Bulk
        } else {
            MemoryClass::Urgent
        };
        self.reservation.try_grow(bytes, class)
    }

    /// Charges the memory that `message` will need once it is decoded as a request of `method`.
    pub(crate) fn charge_decoded_size(&mut self, method: &str, message: &[u8]) -> Result<(), GrpcError> {
        self.charge(decoded_size::estimate(method, message)?)
    }

    /// The next message's length, once its prefix has arrived. Rejects an oversized message before its bytes arrive.
    fn length(&self) -> Result<Option<usize>, GrpcError> {
        let Some([flag, length @ ..]) = self.bytes().first_chunk::<PREFIX_BYTES>().copied() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(length) as usize;
        match (flag, self.encoding) {
            (0, _) | (1, Encoding::Gzip) => {}
            (1, Encoding::Unknown) => return Err(GrpcError::EncodingUnknown),
            _ => {
                return Err(GrpcError::Malformed(
                    format!("compression flag {flag} without a grpc-encoding").into(),
                ));
            }
        }
        if length > self.message_bytes_max {
            return Err(GrpcError::TooLong { bytes: length, max: self.message_bytes_max });
        }
        Ok(Some(length))
    }

    /// The only message of a unary request, once the body has ended.
    pub(crate) fn single_message(&mut self, has_ended: bool) -> Result<Option<Bytes>, GrpcError> {
        if self.length()?.is_some_and(|length| self.bytes().len() > PREFIX_BYTES + length) {
            return Err(GrpcError::Malformed(
                "this method takes one message, and the request has more".into(),
            ));
        }
        if !has_ended {
            return Ok(None);
        }
        self.next()?.map(Some).ok_or_else(|| GrpcError::Truncated { bytes: self.bytes().len() })
    }

    /// The next message, if all of it is there.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, GrpcError> {
        let Some(length) = self.length()? else { return Ok(None) };
        if self.bytes().len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        let is_compressed = self.bytes()[0] != 0;
        let mut message = match &mut self.buffer {
            BodyBuffer::Single(first) => first.split_to(PREFIX_BYTES + length),
            BodyBuffer::Joined(joined) => joined.split_to(PREFIX_BYTES + length).freeze(),
        };
        message.advance(PREFIX_BYTES);
        if is_compressed {
            message = gunzip(&message, self.message_bytes_max, &mut self.reservation)?;
        }
        Ok(Some(message))
    }

    /// The number of buffered bytes, and whether they are less than a whole message.
    pub(crate) fn buffered(&self) -> (usize, bool) {
        let bytes = self.bytes().len();
        (bytes, self.length().is_ok_and(|length| length.is_none_or(|length| bytes < PREFIX_BYTES + length)))
    }

    /// Copies a partial message, which would otherwise pin the whole read buffer.
    pub(crate) fn copy_out_of_read_buffer(&mut self) {
        if let BodyBuffer::Single(first) = &self.buffer
            && !first.is_empty()
        {
            self.buffer = BodyBuffer::Joined(BytesMut::from(&first[..]));
        }
    }

    /// Refuses a body that ends within a message.
    pub(crate) fn check_end(&self) -> Result<(), GrpcError> {
        match self.bytes().len() {
            0 => Ok(()),
            bytes => Err(GrpcError::Truncated { bytes }),
        }
    }

    /// Releases the charge for the messages that `next` has returned. Also frees their buffer if no whole message remains.
    pub(crate) fn release_returned_messages(&mut self) {
        if let (bytes, true) = self.buffered() {
            self.buffer = BodyBuffer::Joined(BytesMut::from(self.bytes()));
            self.buffer_bytes = bytes;
        }
        self.reservation.resize(self.call_bytes + self.buffer_bytes);
    }

    /// The reservation, which still covers the messages that `next` has returned.
    pub(crate) fn into_reservation(self) -> MemoryReservation {
        self.reservation
    }

    fn bytes(&self) -> &[u8] {
        match &self.buffer {
            BodyBuffer::Single(first) => first,
            BodyBuffer::Joined(joined) => joined,
        }
    }
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, GrpcError> {
    decode_into(M::default(), message)
}

/// Decodes a message into an empty one.
pub(crate) fn decode_into<M: Message>(mut empty: M, message: Bytes) -> Result<M, GrpcError> {
    empty.merge(message)?;
    Ok(empty)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn plain(message_bytes_max: usize) -> MessageDecoder {
        MessageDecoder::new(message_bytes_max, Encoding::Identity, MemoryReservation::default())
    }

    proptest! {
        #[test]
        fn messages_come_out_whole_however_they_are_cut(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..5),
            cuts in prop::collection::vec(1_usize..40, 1..8),
        ) {
            let mut rest = Vec::new();
            for body in &bodies {
                rest.extend([&[0], &(body.len() as u32).to_be_bytes()[..], body].concat());
            }
            let mut rest = Bytes::from(rest);
            let (mut messages, mut taken) = (plain(50), Vec::new());
            for cut in cuts.into_iter().cycle() {
                messages.push(rest.split_to(cut.min(rest.len()))).unwrap();
                while let Some(message) = messages.next().unwrap() {
                    taken.push(message.to_vec());
                }
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(taken, bodies);
            prop_assert!(messages.check_end().is_ok());
        }
    }

    #[test]
    fn a_truncated_compressed_or_long_message_is_refused() {
        let first = |bytes: &'static [u8]| {
            let mut messages = plain(3);
            messages.push(Bytes::from_static(bytes)).unwrap();
            messages.next().and_then(|message| if message.is_some() { Ok(()) } else { messages.check_end() })
        };
        assert!(first(&[0, 0, 0, 0, 1, 7]).is_ok());
        assert_matches!(first(&[0, 0, 0, 0, 1]), Err(GrpcError::Truncated { bytes: 5 }));
        assert_matches!(first(&[1, 0, 0, 0, 1, 7]), Err(GrpcError::Malformed(_)));
        assert_matches!(first(&[0, 0, 0, 0, 4]), Err(GrpcError::TooLong { bytes: 4, max: 3 }));
    }

    #[test]
    fn a_partial_message_pins_no_read_buffer() {
        let read = Bytes::from(vec![0, 0, 0, 0, 2, 7, 7, 0, 0, 0, 0]);
        let mut messages = plain(3);
        for (chunk, message) in [(0..6, None), (6..11, Some(&[7, 7][..])), (0..0, None)] {
            messages.push(read.slice(chunk)).unwrap();
            assert_eq!(messages.next().unwrap().as_deref(), message);
            messages.copy_out_of_read_buffer();
            assert!(read.is_unique());
        }
        assert_eq!(messages.bytes(), [0; 4]);
    }

    #[test]
    fn a_single_message_is_returned_when_the_body_ends_and_a_second_is_refused() {
        let mut messages = plain(3);
        messages.push(Bytes::from_static(&[0, 0, 0, 0, 1, 7])).unwrap();
        assert_eq!(messages.single_message(false).unwrap(), None);
        messages.push(Bytes::from_static(&[9])).unwrap();
        assert_matches!(messages.single_message(false), Err(GrpcError::Malformed(_)));
        let mut messages = plain(3);
        messages.push(Bytes::from_static(&[0, 0, 0, 0, 4])).unwrap();
        assert_matches!(messages.single_message(false), Err(GrpcError::TooLong { .. }));
    }
}
