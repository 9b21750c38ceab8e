//! The two frames of RocketMQ's HA protocol (`DefaultHAClient`, `DefaultHAConnection`). A slave sends a report: its log
//! end, in eight bytes. The master sends a transfer: offset, size and log bytes. Size zero is a heartbeat.

use bytes::{Buf, Bytes, BytesMut};

/// Offset 8, size 4. Source: RocketMQ 5.3.3 `DefaultHAConnection.TRANSFER_HEADER_SIZE`.
pub(super) const HEADER_BYTES: usize = 8 + 4;
/// A slave's report. Source: RocketMQ 5.3.3 `DefaultHAClient.REPORT_HEADER_SIZE`.
pub(super) const REPORT_BYTES: usize = 8;
/// The largest accepted body. A Java slave's read buffer holds 4 MiB, so no master sends more.
pub(super) const BODY_BYTES_MAX: u32 = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransferHeader {
    /// Physical offset of the body's first byte.
    pub(super) position: u64,
    pub(super) bytes: u32,
}

impl TransferHeader {
    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&self.position.to_be_bytes());
        header[8..].copy_from_slice(&self.bytes.to_be_bytes());
        header
    }

    fn decode(mut header: &[u8]) -> Self {
        Self { position: header.get_u64(), bytes: header.get_u32() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a transfer at {position} claims {bytes} bytes")]
pub(super) struct OversizedTransfer {
    position: u64,
    bytes: u32,
}

pub(super) fn take_transfer(
    buffer: &mut BytesMut,
) -> Result<Option<(TransferHeader, Bytes)>, OversizedTransfer> {
    if buffer.len() < HEADER_BYTES {
        return Ok(None);
    }
    let header = TransferHeader::decode(&buffer[..HEADER_BYTES]);
    if header.bytes > BODY_BYTES_MAX {
        return Err(OversizedTransfer { position: header.position, bytes: header.bytes });
    }
    if buffer.len() < HEADER_BYTES + header.bytes as usize {
        buffer.reserve(HEADER_BYTES + header.bytes as usize - buffer.len());
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    Ok(Some((header, buffer.split_to(header.bytes as usize).freeze())))
}

/// Removes all complete reports from `buffer`, and returns the newest.
pub(super) fn take_report(buffer: &mut BytesMut) -> Option<u64> {
    let complete_bytes = buffer.len() / REPORT_BYTES * REPORT_BYTES;
    let mut last = None;
    let mut reports = buffer.split_to(complete_bytes);
    while reports.has_remaining() {
        last = Some(reports.get_u64());
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_decoded_only_when_it_is_complete() {
        let header = TransferHeader { position: 1 << 40, bytes: 3 };
        let wire = [&header.encode()[..], b"abc"].concat();
        for cut in 0..wire.len() {
            let mut buffer = BytesMut::from(&wire[..cut]);
            assert_eq!(take_transfer(&mut buffer), Ok(None));
            assert_eq!(buffer.len(), cut);
        }
        let mut buffer = BytesMut::from(&wire[..]);
        assert_eq!(take_transfer(&mut buffer), Ok(Some((header, Bytes::from_static(b"abc")))));
        assert!(buffer.is_empty());
    }

    #[test]
    fn a_transfer_has_the_bytes_that_java_writes() {
        let header = TransferHeader { position: 0x0102_0304_0506_0708, bytes: 0x0a0b_0c0d };
        assert_eq!(header.encode(), [1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12, 13]);
    }

    #[test]
    fn an_oversized_transfer_is_refused_before_allocating() {
        let mut buffer = BytesMut::from(&TransferHeader { position: 0, bytes: u32::MAX }.encode()[..]);
        assert!(take_transfer(&mut buffer).is_err());
    }

    #[test]
    fn the_newest_of_several_reports_counts_and_a_torn_one_waits() {
        let mut buffer = BytesMut::new();
        buffer.extend_from_slice(&7u64.to_be_bytes());
        buffer.extend_from_slice(&9u64.to_be_bytes());
        buffer.extend_from_slice(&[0, 0]);
        assert_eq!(take_report(&mut buffer), Some(9));
        assert_eq!(buffer.len(), 2);
        assert_eq!(take_report(&mut buffer), None);
    }
}
