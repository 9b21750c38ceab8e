//! A block, the unit in which tiered storage reads an object: entries sorted by key, compressed with LZ4.
//!
//! ```text
//! for each entry: u16 key length, u32 value length, key, value
//! ```

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

const ENTRY_HEAD_BYTES: usize = 2 + 4;

/// Where a block lies in its object.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockHandle {
    pub(crate) at: u64,
    pub(crate) bytes: u32,
    /// Its size before compression.
    pub(crate) raw_bytes: u32,
    /// CRC-32 of the stored bytes.
    pub(crate) crc: u32,
}

impl BlockHandle {
    pub(crate) fn end(&self) -> u64 {
        self.at + u64::from(self.bytes)
    }
}

#[derive(Debug, Default)]
pub(crate) struct BlockWriter {
    raw: Vec<u8>,
}

impl BlockWriter {
    pub(crate) fn len(&self) -> usize {
        self.raw.len()
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.raw.put_u16(u16::try_from(key.len()).expect("a key holds at most a topic name and a queue id"));
        self.raw.put_u32(u32::try_from(value.len()).expect("a value holds at most one record"));
        self.raw.put_slice(key);
        self.raw.put_slice(value);
    }

    /// Adds an entry that points to another block, whose first entry has this key and this store time.
    pub(crate) fn add_pointer(&mut self, key: &[u8], handle: BlockHandle, stored_ms: i64) {
        let mut value = Vec::new();
        value.put_u64(handle.at);
        [handle.bytes, handle.raw_bytes, handle.crc].into_iter().for_each(|word| value.put_u32(word));
        value.put_i64(stored_ms);
        self.add(key, &value);
    }

    /// Returns the stored form of the block, to be written at `at`, and resets the writer.
    pub(crate) fn finish(&mut self, at: u64) -> (BlockHandle, Vec<u8>) {
        let stored = lz4_flex::block::compress(&self.raw);
        let (bytes, raw_bytes) = (stored.len() as u32, self.raw.len() as u32);
        self.raw.clear();
        (BlockHandle { at, bytes, raw_bytes, crc: crc32fast::hash(&stored) }, stored)
    }
}

/// A decompressed block whose checksum was verified.
#[derive(Debug)]
pub(crate) struct Block {
    raw: Bytes,
    starts: Vec<u32>,
}

impl Block {
    /// `None` if the bytes are corrupt.
    pub(crate) fn decode(handle: BlockHandle, stored: &[u8]) -> Option<Self> {
        if stored.len() != handle.bytes as usize || crc32fast::hash(stored) != handle.crc {
            return None;
        }
        let raw = lz4_flex::block::decompress(stored, handle.raw_bytes as usize).ok()?;
        let (mut starts, mut rest) = (Vec::new(), &raw[..]);
        while !rest.is_empty() {
            starts.push((raw.len() - rest.len()) as u32);
            let bytes = usize::from(rest.try_get_u16().ok()?) + rest.try_get_u32().ok()? as usize;
            rest = rest.get(bytes..)?;
        }
        Some(Self { raw: raw.into(), starts })
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn key(&self, nth: usize) -> &[u8] {
        self.entry(self.starts[nth]).0
    }

    pub(crate) fn value(&self, nth: usize) -> &[u8] {
        self.entry(self.starts[nth]).1
    }

    /// A value that shares the block's memory.
    pub(crate) fn shared_value(&self, nth: usize) -> Bytes {
        self.raw.slice_ref(self.value(nth))
    }

    /// The index of the first entry whose key is at least `key`.
    pub(crate) fn lower_bound(&self, key: &[u8]) -> usize {
        self.starts.partition_point(|start| self.entry(*start).0 < key)
    }

    /// In a block of pointers: the index of the pointer to the block where a search for `key` starts.
    pub(crate) fn pointer_index(&self, key: &[u8]) -> usize {
        self.starts.partition_point(|start| self.entry(*start).0 <= key).saturating_sub(1)
    }

    /// Decodes an entry that `add_pointer` wrote.
    pub(crate) fn pointer(&self, nth: usize) -> (BlockHandle, i64) {
        let mut value = self.value(nth);
        let (at, bytes, raw_bytes, crc) =
            (value.get_u64(), value.get_u32(), value.get_u32(), value.get_u32());
        (BlockHandle { at, bytes, raw_bytes, crc }, value.get_i64())
    }

    fn entry(&self, start: u32) -> (&[u8], &[u8]) {
        let (mut head, rest) = self.raw[start as usize..].split_at(ENTRY_HEAD_BYTES);
        let (key, rest) = rest.split_at(usize::from(head.get_u16()));
        (key, &rest[..head.get_u32() as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_returns_its_entries_and_rejects_any_corrupt_byte() {
        let mut writer = BlockWriter::default();
        writer.add(b"b", b"one");
        writer.add(b"d", b"");
        let (handle, stored) = writer.finish(7);
        let block = Block::decode(handle, &stored).unwrap();
        assert_eq!((block.key(0), block.value(0), block.value(1)), (&b"b"[..], &b"one"[..], &b""[..]));
        assert_eq!([b"a", b"b", b"c", b"e"].map(|key| block.lower_bound(key)), [0, 0, 1, 2]);
        assert_eq!([b"a", b"c", b"d", b"e"].map(|key| block.pointer_index(key)), [0, 0, 1, 1]);
        for at in 0..stored.len() {
            let mut wrong = stored.clone();
            wrong[at] ^= 1;
            assert!(
                Block::decode(handle, &wrong).is_none() && Block::decode(handle, &stored[..at]).is_none()
            );
        }
    }
}
