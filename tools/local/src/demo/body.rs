//! Message bodies that carry their run id and sequence number, and reveal corruption. No I/O.

use bytes::{BufMut, Bytes, BytesMut};

/// The size of the run id and the sequence number.
pub(crate) const BYTES_MIN: usize = 16;

/// The result of checking a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyCheck {
    /// An intact message of this run, with its number.
    Valid(u64),
    /// From another run on the same store.
    OtherRun,
    /// From this run, but altered.
    Corrupt,
}

/// The body of one message.
pub(crate) fn make(run: u64, number: u64, size: usize) -> Bytes {
    let size = size.max(BYTES_MIN);
    let mut body = BytesMut::with_capacity(size);
    body.put_u64(run);
    body.put_u64(number);
    body.resize(size, filler(number));
    body.freeze()
}

/// Reads a body of a run with `count` messages of this size.
pub(crate) fn read(body: &[u8], run: u64, count: u64, size: usize) -> BodyCheck {
    let word = |at: usize| body.get(at..at + 8).and_then(|word| word.try_into().ok()).map(u64::from_be_bytes);
    let (Some(body_run), Some(number)) = (word(0), word(8)) else { return BodyCheck::OtherRun };
    if body_run != run {
        return BodyCheck::OtherRun;
    }
    // A slice comparison is fast even in a debug build.
    let is_intact = number < count && body == make(run, number, size);
    if is_intact { BodyCheck::Valid(number) } else { BodyCheck::Corrupt }
}

fn filler(number: u64) -> u8 {
    number.to_be_bytes()[7] | 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_recognized_and_every_corruption_is_detected() {
        for size in [0, 16, 17, 1024] {
            let body = make(7, 300, size);
            assert_eq!(read(&body, 7, 301, size), BodyCheck::Valid(300));
            assert_eq!(read(&body, 8, 301, size), BodyCheck::OtherRun);
            assert_eq!(read(&body, 7, 300, size), BodyCheck::Corrupt, "no such number");
            assert_eq!(read(&[&body[..], b"x"].concat(), 7, 301, size), BodyCheck::Corrupt);
        }
        let mut body = make(7, 300, 1024).to_vec();
        body[1023] ^= 1;
        assert_eq!(read(&body, 7, 301, 1024), BodyCheck::Corrupt);
        assert_eq!(read(b"short", 7, 1, 1024), BodyCheck::OtherRun);
    }
}
