//! The body of a test message: a value and padding derived from it, so that any changed byte is detected.

use crate::Rng;

/// The beginning of every test body.
const MAGIC: &[u8; 8] = b"trireme\x01";

/// The size of the smallest body: magic, value, and eight bytes of padding.
pub const BYTES_MIN: usize = 24;

/// The body of a value.
pub fn encode(value: u64, bytes: usize) -> Vec<u8> {
    let mut body = Vec::with_capacity(bytes.max(BYTES_MIN));
    body.extend_from_slice(MAGIC);
    body.extend_from_slice(&value.to_be_bytes());
    let mut rng = Rng::new(value);
    while body.len() < bytes {
        let chunk = rng.next_u64().to_be_bytes();
        let len = (bytes - body.len()).min(chunk.len());
        body.extend_from_slice(&chunk[..len]);
    }
    body
}

/// The value of a body, if every byte of it is as it was sent.
pub fn decode(body: &[u8]) -> Option<u64> {
    let value = u64::from_be_bytes(body.get(8..16)?.try_into().ok()?);
    (body.len() >= BYTES_MIN && encode(value, body.len()) == body).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_decodes_only_if_intact() {
        for bytes in [BYTES_MIN, 25, 100, 1_024] {
            let body = encode(7, bytes);
            assert_eq!(body.len(), bytes);
            assert_eq!(decode(&body), Some(7));
            for at in [0, 10, bytes - 1] {
                let mut changed = body.clone();
                changed[at] ^= 1;
                assert_eq!(decode(&changed), None, "byte {at} of {bytes}");
            }
        }
        assert_eq!(decode(b""), None);
        assert_eq!(decode(b"hello"), None);
    }
}
