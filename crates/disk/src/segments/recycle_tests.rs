//! Tests of `recycle`.

use super::*;
use crate::{MemDisk, RealDisk};

const SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES;

/// A log whose first two segments, full of ones, were dropped with room for `spares` of them. `meanwhile` runs before that.
fn log<T>(
    disk: Arc<dyn Disk>,
    home: &Path,
    spares: usize,
    meanwhile: impl FnOnce(&Segments) -> T,
) -> (Segments, T) {
    let segments = Segments::open(disk, home.to_owned(), SEGMENT_BYTES).unwrap();
    for number in 0..3 {
        write(&segments, number * SEGMENT_BYTES, &[1; SEGMENT_BYTES as usize]);
    }
    segments.sync(0, 3 * SEGMENT_BYTES).unwrap();
    let held = meanwhile(&segments);
    segments.keep_spares(spares);
    assert_eq!(segments.drop_before(2 * SEGMENT_BYTES).unwrap(), [0, SEGMENT_BYTES]);
    (segments, held)
}

fn in_memory(disk: &MemDisk, spares: usize) -> Segments {
    log(Arc::new(disk.clone()), "/log".as_ref(), spares, |_| ()).0
}

fn write(segments: &Segments, position: u64, bytes: &[u8]) {
    segments.write_at(position, &[IoSlice::new(bytes)]).unwrap();
}

fn spare_files(segments: &Segments) -> usize {
    segments.disk.list("/log.spare".as_ref()).unwrap().len()
}

/// Creates the next segment, and says whether its file is an old one.
fn is_next_reused(segments: &Segments) -> bool {
    let start = segments.end();
    write(segments, start, &[2]);
    segments.read(start + SEGMENT_BYTES - 1, 1).unwrap()[0] == 1
}

#[test]
fn a_file_is_not_reused_while_a_power_cut_could_bring_its_old_name_back() {
    let disk = MemDisk::new();
    let segments = in_memory(&disk, 0);
    write(&segments, 3 * SEGMENT_BYTES, &[1]);
    segments.keep_spares(1);
    disk.fail_sync_dir(1);
    assert!(segments.drop_before(3 * SEGMENT_BYTES).is_err());
    assert!(!is_next_reused(&segments));
}

#[test]
fn a_spare_file_that_was_removed_by_hand_makes_room_for_another() {
    let disk = MemDisk::new();
    let segments = in_memory(&disk, 1);
    disk.remove("/log.spare/00000000000000000000".as_ref()).unwrap();
    segments.keep_spares(1);
    assert!(!is_next_reused(&segments));
    segments.drop_before(3 * SEGMENT_BYTES).unwrap();
    assert!(is_next_reused(&segments));
}

#[test]
fn dropped_segments_are_reused_up_to_the_limit() {
    let segments = in_memory(&MemDisk::new(), 1);
    assert_eq!(spare_files(&segments), 1);
    assert!(is_next_reused(&segments));
    assert_eq!(spare_files(&segments), 0);
    assert!(!is_next_reused(&segments));
}

#[test]
fn zeros_follow_each_write_and_a_finished_file_equals_a_new_one() {
    let (reused, new) = (in_memory(&MemDisk::new(), 2), in_memory(&MemDisk::new(), 0));
    let start = 3 * SEGMENT_BYTES;
    // Inside a block, to its very end, and behind a gap.
    for (at, len) in [(0, 100), (100, BLOCK_BYTES - 100), (2 * BLOCK_BYTES + 5, 10)] {
        for segments in [&reused, &new] {
            write(segments, start + at, &vec![2; len as usize]);
        }
        let known = (at + len + END_BYTES) as usize;
        assert_eq!(reused.read(start, known).unwrap(), new.read(start, known).unwrap());
    }
    let whole = |segments: &Segments| segments.read(start, SEGMENT_BYTES as usize).unwrap();
    assert_ne!(whole(&reused), whole(&new));
    write(&reused, start + SEGMENT_BYTES, &[3]);
    assert_eq!(whole(&reused), whole(&new));
}

#[test]
fn padding_overwrites_nothing_after_a_repair_or_a_truncation() {
    let segments = in_memory(&MemDisk::new(), 2);
    let start = 3 * SEGMENT_BYTES;
    write(&segments, start, &[2; 5000]);
    segments.repair(start + 10, &[3]).unwrap();
    write(&segments, start + 5000, &[2; 5000]);
    write(&segments, start + 20, &[4]);
    let mut wanted = [vec![2; 10_000], vec![0; END_BYTES as usize]].concat();
    (wanted[10], wanted[20]) = (3, 4);
    assert_eq!(segments.read(start, wanted.len()).unwrap(), wanted);
    segments.truncate(start + 30).unwrap();
    wanted.truncate(30);
    wanted.resize(SEGMENT_BYTES as usize, 0);
    assert_eq!(segments.read(start, wanted.len()).unwrap(), wanted);
}

#[test]
fn a_file_is_not_reused_while_a_reader_or_a_second_name_holds_it() {
    let root = tempfile::tempdir().unwrap();
    let (home, link) = (root.path().join("log"), root.path().join("backup"));
    let (segments, held) = log(Arc::new(RealDisk), &home, 2, |segments| {
        std::fs::hard_link(Segment::named(&home, SEGMENT_BYTES).path, &link).unwrap();
        segments.read(0, 10).unwrap()
    });
    assert!(!is_next_reused(&segments));
    assert_eq!(held, [1; 10][..]);
    drop(held);
    assert!(is_next_reused(&segments));
    assert!(!is_next_reused(&segments));
    assert_eq!(std::fs::read(link).unwrap(), [1; SEGMENT_BYTES as usize]);
}

#[test]
fn spare_files_go_when_the_room_is_needed_or_the_limit_falls() {
    let segments = in_memory(&MemDisk::new(), 2);
    segments.keep_spares(1);
    assert_eq!(spare_files(&segments), 1);
    segments.release_now();
    assert_eq!(spare_files(&segments), 0);
}

#[test]
fn the_spare_files_of_the_last_run_are_removed_and_not_reused() {
    let disk = MemDisk::new();
    drop(in_memory(&disk, 2));
    let segments = Segments::open(Arc::new(disk), "/log".into(), SEGMENT_BYTES).unwrap();
    assert!(!is_next_reused(&segments));
    segments.keep_spares(2);
    assert_eq!(spare_files(&segments), 0);
}

#[test]
fn a_block_that_the_disk_had_lost_in_the_old_segment_is_written_without_reading_it() {
    let disk = MemDisk::new();
    let lose =
        |_: &Segments| disk.lose(&Segment::named("/log".as_ref(), 0).path, BLOCK_BYTES..3 * BLOCK_BYTES);
    let (segments, _) = log(Arc::new(disk.clone()), "/log".as_ref(), 1, lose);
    let start = 3 * SEGMENT_BYTES;
    (0..100).for_each(|number| write(&segments, start + number * 150, &[2; 150]));
    assert_eq!(segments.read(start, 15_000).unwrap(), [2; 15_000][..]);
}
