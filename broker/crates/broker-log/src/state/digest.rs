//! Digests of metadata tables and queues, which replicas compare.
//!
//! A digest is a sum of its parts, so their order does not matter, and one can be replaced without reading the others.
//! It is not cryptographic.

use std::iter::Sum;
use std::ops::{Add, Sub};

use crc_fast::CrcAlgorithm::Crc64Nvme;
use runtime::hash_u64;
use serde::{Deserialize, Serialize};

/// The digest of some state. The default is the digest of empty state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// Differs if the state does.
    pub hash: u64,
    /// Grows with the state.
    pub size: u64,
}

impl Digest {
    /// The digest of encoded state.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self { hash: crc_fast::checksum(Crc64Nvme, bytes), size: bytes.len() as u64 }
    }

    /// The digest of one offset in a queue. `names` qualify it, such as by topic and consumer group.
    pub fn from_offset(names: &[&str], queue: u32, offset: u64) -> Self {
        let mut name = crc_fast::Digest::new(Crc64Nvme);
        for part in names {
            name.update(part.as_bytes());
            name.update(&[0]);
        }
        name.update(&queue.to_be_bytes());
        // Mix, because a CRC is linear: two differences could cancel each other in a sum.
        Self { hash: hash_u64(hash_u64(name.finalize()).wrapping_add(offset)), size: offset }
    }
}

impl Add for Digest {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { hash: self.hash.wrapping_add(other.hash), size: self.size.wrapping_add(other.size) }
    }
}

impl Sub for Digest {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { hash: self.hash.wrapping_sub(other.hash), size: self.size.wrapping_sub(other.size) }
    }
}

impl Sum for Digest {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_queues_that_swap_their_offsets_have_another_digest() {
        let digest = |queue, offset| Digest::from_offset(&["T"], queue, offset);
        assert_eq!(digest(0, 1) + digest(1, 2), digest(1, 2) + digest(0, 1));
        assert_ne!(digest(0, 1) + digest(1, 2), digest(0, 2) + digest(1, 1));
        assert_ne!(Digest::from_offset(&["ab", "c"], 0, 1), Digest::from_offset(&["a", "bc"], 0, 1));
        assert_eq!(digest(0, 1) + digest(1, 2) - digest(1, 2), digest(0, 1));
    }

    #[test]
    fn a_table_without_bytes_adds_nothing() {
        assert_eq!(Digest::from_bytes(&[]), Digest::default());
    }
}
