//! Tests of the zeros that `Segments` writes ahead of a log.

use std::io::{ErrorKind, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use disk::Segments;
use doubles::MemDisk;

/// The sizes of docs/design/storage.md#the-commit-log.
const BLOCK_BYTES: u64 = 4096;
const REGION_BYTES: u64 = 256 * 1024;
const APPEND_BYTES_MAX: u64 = REGION_BYTES / 8;
/// A segment ends inside a region, and inside a block.
const SEGMENT_BYTES: u64 = 2 * REGION_BYTES + 3 * BLOCK_BYTES + 100;

fn open(disk: &MemDisk) -> Segments {
    Segments::open(Arc::new(disk.clone()), "/log".into(), SEGMENT_BYTES).unwrap()
}

/// Returns how many blocks were prefilled.
fn append(disk: &MemDisk, segments: &Segments, range: Range<u64>) -> u64 {
    let ones = vec![1; (range.end - range.start) as usize];
    segments.write_at(range.start, &[IoSlice::new(&ones)]).unwrap();
    let before = disk.changes();
    segments.prefill_after(range, 0);
    disk.changes() - before
}

fn fill_segment(disk: &MemDisk, segments: &Segments, len: u64) -> u64 {
    let (start, end) = (segments.end(), segments.end() + SEGMENT_BYTES);
    (start..end).step_by(len as usize).map(|at| append(disk, segments, at..end.min(at + len))).sum()
}

#[test]
fn small_appends_prefill_each_block_once_and_keep_their_bytes() {
    for (len, blocks) in [(BLOCK_BYTES, 64 + 3), (1_000, 63 + 2), (APPEND_BYTES_MAX + 1, 0)] {
        let disk = MemDisk::new();
        let segments = open(&disk);
        for start in [0, SEGMENT_BYTES] {
            assert_eq!(fill_segment(&disk, &segments, len), blocks, "appends of {len} bytes");
            assert!(segments.read(start, SEGMENT_BYTES as usize).unwrap().iter().all(|byte| *byte == 1));
        }
        assert_eq!(open(&disk).end(), 2 * SEGMENT_BYTES);
    }
}

#[test]
fn a_prefill_that_fails_or_loses_power_costs_no_synced_byte() {
    let end = REGION_BYTES + 10;
    for seed in 0..8 {
        let disk = MemDisk::new();
        let segments = open(&disk);
        append(&disk, &segments, 0..end);
        segments.sync(0, end).unwrap();
        disk.fail_write(1 + seed * 8, ErrorKind::StorageFull);
        segments.prefill_after(end - 100..end, 0);
        disk.crash_with(seed);
        let bytes = open(&disk).read(0, SEGMENT_BYTES as usize).unwrap();
        assert!((0..).zip(bytes).all(|(at, byte)| byte == u8::from(at < end)), "seed {seed}");
    }
}
