//! A run: an immutable file with the units (index entries) of all light queues (RocketMQ's LMQ) for one range of the log.
//!
//! Queues are bucketed by the hash of their names, so that a lookup needs nothing in memory. Numbers are big-endian,
//! and sizes in bytes.
//!
//! | part | content |
//! |---|---|
//! | bounds | where each bucket begins, and where the last one ends: 4 bytes each |
//! | bucket | spans, then a CRC-32 |
//! | span | length 1 and name, previous run 4, first offset 8, number of units 4, file offset of the first unit 4 |
//! | units | as in a consume queue, each followed by a CRC-32 |
//!
//! The offsets of a span are consecutive. Each checksum also covers the run's number and the location of its bytes.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use disk::DiskFile;

use super::ends::{put_name, take_name};
use super::memtable::{LightUnit, Memtable};
use crate::consume_queue::{ConsumeQueueUnit, UNIT_BYTES};

const QUEUES_PER_BUCKET: usize = 8;
const CRC_BYTES: usize = 4;
const STORED_UNIT_BYTES: usize = UNIT_BYTES as usize + CRC_BYTES;
/// Size of a span, excluding the name.
const SPAN_BYTES: usize = 4 + 8 + 4 + 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LightRun {
    pub(crate) number: u32,
    /// Where in the log its first message begins, and its last one ends.
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(super) buckets: u32,
}

/// Consecutive units of one queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnitSpan {
    /// The previous run that may have units of this queue; 0 if none.
    pub(super) previous: u32,
    pub(super) first: u64,
    pub(super) count: u32,
    at: u32,
}

impl LightRun {
    /// The run for a memtable; `None` if the memtable has no message.
    pub(super) fn from_memtable(table: &Memtable) -> Option<Self> {
        let buckets = table.queues.len().div_ceil(QUEUES_PER_BUCKET) as u32;
        table.span.map(|(from, to)| Self { number: table.number, from, to, buckets })
    }

    pub(super) fn encode(&self, table: &Memtable) -> Vec<u8> {
        let mut spans = Vec::with_capacity(table.queues.len());
        for (name, queue_units) in &table.queues {
            let consecutive = queue_units.units.chunk_by(|one, next| one.offset + 1 == next.offset);
            spans.extend(
                consecutive.map(|units| (self.bucket_of(name), &**name, queue_units.previous, units)),
            );
        }
        spans.sort_unstable_by_key(|(bucket, name, _, units)| (*bucket, *name, units[0].offset));
        let buckets = self.buckets as usize;
        let in_buckets: usize = spans.iter().map(|(_, name, ..)| 1 + name.len() + SPAN_BYTES).sum();
        let mut units_at = (buckets + 1) * 4 + in_buckets + buckets * CRC_BYTES;
        let mut out = vec![0; (buckets + 1) * 4];
        let mut left = spans.iter().peekable();
        for bucket in 0..=buckets {
            let start = out.len();
            out[bucket * 4..][..4].copy_from_slice(&(start as u32).to_be_bytes());
            while let Some((_, name, previous, units)) = left.next_if(|span| span.0 as usize == bucket) {
                put_name(name, &mut out);
                out.put_u32(*previous);
                out.put_u64(units[0].offset);
                out.put_u32(units.len() as u32);
                out.put_u32(units_at as u32);
                units_at += units.len() * STORED_UNIT_BYTES;
            }
            if bucket < buckets {
                out.put_u32(self.crc(bucket as u64, &out[start..]));
            }
        }
        for unit in spans.iter().flat_map(|(.., units)| *units) {
            let (at, bytes) = (out.len() as u64, unit.unit.encode());
            out.put_slice(&bytes);
            out.put_u32(self.crc(at, &bytes));
        }
        debug_assert_eq!(out.len(), units_at, "the units lie at the offsets that their spans record");
        out
    }

    fn bucket_of(&self, name: &str) -> u32 {
        ((u64::from(crc32fast::hash(name.as_bytes())) * u64::from(self.buckets)) >> 32) as u32
    }

    fn crc(&self, offset: u64, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.number);
        hasher.update(&offset.to_be_bytes());
        hasher.update(bytes);
        hasher.finalize()
    }
}

/// A run's open file. Methods return `None` if it is corrupt or unreadable.
pub(super) struct RunFile {
    pub(super) run: LightRun,
    pub(super) file: Arc<dyn DiskFile>,
}

impl RunFile {
    /// The spans of a queue, in the order of their offsets.
    pub(super) fn spans(&self, name: &str) -> Option<Vec<UnitSpan>> {
        let bucket = u64::from(self.run.bucket_of(name));
        let bounds = self.read(bucket * 4, 8)?;
        let mut bounds = &bounds[..];
        let (start, end) = (bounds.get_u32(), bounds.get_u32());
        let len = end.checked_sub(start)? as usize;
        // A corrupt bound must not cause a huge allocation.
        if len > 1 << 16 && u64::from(end) > self.file.len().ok()? {
            return None;
        }
        let bytes = self.read(start.into(), len)?;
        let mut bytes = self.checked(bucket, &bytes)?;
        let mut spans = Vec::new();
        while !bytes.is_empty() {
            let (own, mut numbers) = (take_name(&mut bytes)?, bytes.split_off(..SPAN_BYTES)?);
            if own == name {
                let (previous, first) = (numbers.get_u32(), numbers.get_u64());
                spans.push(UnitSpan { previous, first, count: numbers.get_u32(), at: numbers.get_u32() });
            }
        }
        Some(spans)
    }

    /// Up to `count` units of a span, after the first `skipped`.
    pub(super) fn units(&self, span: &UnitSpan, skipped: u32, count: usize) -> Option<Vec<LightUnit>> {
        let at = u64::from(span.at) + u64::from(skipped) * STORED_UNIT_BYTES as u64;
        let bytes = self.read(at, count.min((span.count - skipped) as usize) * STORED_UNIT_BYTES)?;
        let unit = |(nth, stored): (u64, &[u8])| {
            let bytes = self.checked(at + nth * STORED_UNIT_BYTES as u64, stored)?;
            let unit = ConsumeQueueUnit::decode(bytes.first_chunk()?);
            Some(LightUnit { offset: span.first + u64::from(skipped) + nth, unit })
        };
        (0..).zip(bytes.chunks(STORED_UNIT_BYTES)).map(unit).collect()
    }

    fn checked<'a>(&self, offset: u64, stored: &'a [u8]) -> Option<&'a [u8]> {
        let (bytes, crc) = stored.split_last_chunk()?;
        (self.run.crc(offset, bytes) == u32::from_be_bytes(*crc)).then_some(bytes)
    }

    fn read(&self, at: u64, len: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len];
        (self.file.read_at(at, &mut bytes).ok()? == len).then_some(bytes)
    }
}
