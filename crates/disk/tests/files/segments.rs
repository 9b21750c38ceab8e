//! Tests of `Segments`.

use std::assert_matches;
use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, DiskError, OpenMode, Segments};
use doubles::MemDisk;
use proptest::prelude::*;

const SEGMENT_BYTES: u64 = 64;

fn open(disk: &MemDisk) -> Result<Segments, DiskError> {
    Segments::open(Arc::new(disk.clone()), "/log".into(), SEGMENT_BYTES)
}

fn put(disk: &MemDisk, name: &str, bytes: &[u8]) {
    disk.create_dir_all(Path::new("/log")).unwrap();
    disk.open(&Path::new("/log").join(name), OpenMode::Create).unwrap().write_at(0, bytes).unwrap();
}

fn write(segments: &Segments, position: u64, bytes: &[u8]) {
    segments.write_at(position, &[IoSlice::new(bytes)]).unwrap();
}

#[test]
fn a_new_segment_is_never_an_existing_file() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    put(&disk, "00000000000000000000", &[7; 64]);
    for _ in 0..2 {
        let error = segments.write_at(0, &[IoSlice::new(b"new")]).unwrap_err();
        assert_matches!(error, DiskError::Io { action: "create", .. }, "{error}");
    }
    assert_eq!(open(&disk).unwrap().read(0, 64).unwrap(), [7; 64][..]);
}

#[test]
fn a_foreign_file_is_named_and_the_volume_directory_is_not_foreign() {
    for name in ["notes.txt", "00000000000000000001", "0000000000000000064", "abort"] {
        let disk = MemDisk::new();
        put(&disk, name, &[0; 64]);
        let error = open(&disk).unwrap_err();
        assert_matches!(&error, DiskError::ForeignFile { name: named, .. } if named == name, "{error}");
    }
    let disk = MemDisk::new();
    disk.create_dir_all(Path::new("/log/lost+found")).unwrap();
    open(&disk).unwrap();
    disk.create_dir_all(Path::new("/log/00000000000000000064")).unwrap();
    assert_matches!(open(&disk), Err(DiskError::ForeignFile { .. }));
}

#[test]
fn no_sync_succeeds_after_that_of_a_truncation_has_failed() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, b"not synced");
    disk.fail_sync(1);
    assert!(segments.truncate(8).is_err());
    assert_matches!(segments.sync(0, 8), Err(DiskError::FlushFailed));
}

#[test]
fn a_gap_and_a_wrong_size_are_errors_and_a_short_last_segment_is_extended() {
    let disk = MemDisk::new();
    put(&disk, "00000000000000000064", &[1; 64]);
    put(&disk, "00000000000000000192", &[1; 64]);
    assert_matches!(open(&disk), Err(DiskError::SegmentGap { missing: 128, next: 192, .. }));
    put(&disk, "00000000000000000128", &[1; 63]);
    assert_matches!(open(&disk), Err(DiskError::SegmentSize { bytes: 63, .. }));
    put(&disk, "00000000000000000128", &[1; 64]);
    put(&disk, "00000000000000000256", &[1; 3]);
    let segments = open(&disk).unwrap();
    assert_eq!((segments.start(), segments.end()), (64, 320));
    assert_eq!(segments.read(256, 64).unwrap()[..4], [1, 1, 1, 0]);
    put(&disk, "00000000000000000256", &[1; 65]);
    assert_matches!(open(&disk), Err(DiskError::SegmentSize { bytes: 65, .. }));
}

#[test]
fn an_empty_log_starts_where_it_is_first_written() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    assert_eq!((segments.start(), segments.end()), (0, 0));
    write(&segments, 640 + 7, b"x");
    assert_eq!((segments.start(), segments.end()), (640, 704));
    assert_eq!((open(&disk).unwrap().start(), open(&disk).unwrap().end()), (640, 704));
    segments.clear().unwrap();
    assert_eq!((segments.start(), segments.end()), (640, 640));
    write(&segments, 64, b"y");
    assert_eq!((segments.start(), segments.end()), (64, 128));
}

#[test]
fn writes_and_reads_outside_or_across_segments_are_refused() {
    let segments = open(&MemDisk::new()).unwrap();
    write(&segments, 0, &[1; 64]);
    let slices = [IoSlice::new(&[2; 8])];
    assert_matches!(segments.write_at(60, &slices), Err(DiskError::OutOfRange { position: 60, len: 8, .. }));
    assert_matches!(segments.write_at(128, &slices), Err(DiskError::OutOfRange { start: 0, end: 64, .. }));
    assert!(segments.read(60, 8).is_err() && segments.read(64, 1).is_err());
    assert_eq!(segments.read(64, 0).unwrap(), Bytes::new());
    write(&segments, 64, &[2; 8]);
    segments.drop_before(64).unwrap();
    assert!(
        segments.write_at(0, &slices).is_err()
            && segments.read(0, 1).is_err()
            && segments.truncate(3).is_err()
    );
}

#[test]
fn the_next_segment_can_be_prepared_once_by_another_thread() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    segments.prepare_next(0).unwrap();
    assert_eq!(segments.end(), 0, "there is no segment yet that another could follow");
    write(&segments, 5, b"x");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| segments.prepare_next(5).unwrap());
        }
    });
    assert_eq!(segments.end(), 128);
    let changes = disk.changes();
    write(&segments, 64, b"y");
    assert_eq!(disk.changes(), changes + 1, "only the write itself was left to do");
}

#[test]
fn a_full_disk_fails_the_new_segment_and_leaves_the_log_usable() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, &[1; 64]);
    disk.set_capacity(Some(100));
    let error = segments.write_at(64, &[IoSlice::new(b"x")]).unwrap_err();
    assert!(error.is_full(), "{error}");
    assert_eq!(segments.end(), 64);
    assert_eq!(open(&disk).unwrap().end(), 64, "a restart does not need the room that was not there");
    disk.set_capacity(None);
    write(&segments, 64, b"x");
    assert_eq!(open(&disk).unwrap().end(), 128);
}

#[test]
fn a_segment_that_does_not_fit_uses_no_disk_space() {
    for has_space in [false, true] {
        let disk = MemDisk::new();
        let segments = open(&disk).unwrap();
        write(&segments, 0, &[1; 64]);
        if has_space {
            disk.power_off_after(1);
        } else {
            disk.set_capacity(Some(100));
        }
        assert!(segments.prepare_next(0).is_err());
        if !has_space {
            assert_eq!(disk.list(Path::new("/log")).unwrap().len(), 1);
        }
    }
}

#[test]
fn a_repair_that_failed_can_be_tried_again() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, b"damaged");
    disk.fail_write(1, std::io::ErrorKind::Other);
    assert!(segments.repair(0, b"whole! ").is_err());
    segments.repair(0, b"whole! ").unwrap();
    assert_eq!(segments.read(0, 7).unwrap()[..], b"whole! "[..]);
}

#[test]
fn a_short_last_segment_of_the_only_copy_gets_its_size_only_while_it_is_blank() {
    let open_only_copy = |disk: &MemDisk| Segments::open_only_copy(Arc::new(disk.clone()), "/log".into(), 64);
    for (content, is_opened) in [(&[][..], true), (&[0; 20], true), (b"a record", false)] {
        let disk = MemDisk::new();
        disk.create_dir_all("/log".as_ref()).unwrap();
        let path = Path::new("/log/00000000000000000000");
        disk.open(path, OpenMode::Create).unwrap().write_at(0, content).unwrap();
        match open_only_copy(&disk) {
            Ok(segments) => assert_eq!((is_opened, segments.end()), (true, 64)),
            Err(error) => {
                assert_matches!(error, DiskError::SegmentSize { bytes: 8, segment_bytes: 64, .. }, "{error}");
                assert!(!is_opened);
                let stored = disk::read_file(&disk, path).unwrap().unwrap();
                assert_eq!(stored, content, "nothing was touched");
            }
        }
    }
}

#[test]
fn a_repair_changes_the_log_but_not_the_bytes_that_readers_hold() {
    for is_last in [false, true] {
        let temp_dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(disk::RealDisk);
        let open = || Segments::open(disk.clone(), temp_dir.path().join("log"), SEGMENT_BYTES).unwrap();
        let segments = open();
        write(&segments, 0, b"damaged, and more");
        if !is_last {
            write(&segments, 64, b"x");
        }
        let held = segments.read(0, 7).unwrap();
        segments.repair(0, b"whole! ").unwrap();
        assert_eq!(
            (&held[..], &segments.read(0, 17).unwrap()[..]),
            (&b"damaged"[..], &b"whole! , and more"[..])
        );
        write(&segments, 20, b"goes on");
        assert_eq!(open().read(0, 27).unwrap()[20..], b"goes on"[..]);
        assert!(segments.repair(60, b"beyond").is_err() && segments.repair(640, b"x").is_err());
    }
}

#[test]
fn a_power_cut_during_a_repair_leaves_the_old_segment_or_the_new_one() {
    for step in 0..9 {
        let disk = MemDisk::new();
        let segments = open(&disk).unwrap();
        write(&segments, 0, b"damaged");
        segments.sync(0, 7).unwrap();
        disk.power_off_after(step);
        let is_done = segments.repair(0, b"whole! ").is_ok();
        disk.crash_with(step);
        let found = open(&disk).unwrap().read(0, 7).unwrap();
        assert!(found == b"whole! "[..] || (!is_done && found == b"damaged"[..]), "step {step}: {found:?}");
        assert_eq!(disk.list(Path::new("/log")).unwrap().len(), 1, "step {step}");
    }
}

#[test]
fn bytes_lost_by_a_failed_sync_are_durable_after_a_rewrite() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, b"kept");
    segments.sync(0, 4).unwrap();
    write(&segments, 4, b"lost");
    write(&segments, 64, b"lost");
    disk.fail_sync(1);
    assert!(segments.sync(4, 68).is_err());
    assert!(segments.sync(4, 68).is_err(), "the kernel would say that all is well now");
    // The process ends and starts again: the kernel still has the bytes.
    let segments = open(&disk).unwrap();
    disk.fail_sync(2);
    assert!(segments.rewrite(4, 68).is_err(), "it may fail once more");
    let segments = open(&disk).unwrap();
    segments.rewrite(4, 68).unwrap();
    disk.crash();
    let segments = open(&disk).unwrap();
    assert_eq!(segments.read(0, 8).unwrap(), b"keptlost"[..]);
    assert_eq!((segments.read(64, 4).unwrap(), segments.end()), (Bytes::from("lost"), 128));
}

#[test]
fn a_directory_whose_sync_failed_is_synced_before_the_log_continues() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    disk.fail_sync_dir(1);
    assert!(segments.write_at(0, &[IoSlice::new(b"x")]).is_err());
    assert_eq!(segments.end(), 0);
    write(&segments, 0, b"x");
    segments.sync(0, 1).unwrap();
    disk.crash();
    assert_eq!(open(&disk).unwrap().read(0, 1).unwrap(), b"x"[..]);
}

#[test]
fn a_segment_that_does_not_fit_leaves_the_free_space_unchanged() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, &[1; 64]);
    disk.set_capacity(Some(100));
    for _ in 0..3 {
        assert!(segments.prepare_next(0).unwrap_err().is_full());
        assert_eq!(disk.space(Path::new("/")).unwrap().available, 36);
    }
    assert_eq!(disk.list(Path::new("/log")).unwrap().len(), 1);
}

#[test]
fn unreadable_ranges_are_reported_and_the_rest_is_salvaged() {
    const SEGMENT: u64 = 3 << 20;
    let disk = MemDisk::new();
    let segments = Segments::open(Arc::new(disk.clone()), "/log".into(), SEGMENT).unwrap();
    write(&segments, SEGMENT, &vec![7; SEGMENT as usize]);
    let path = Path::new("/log").join(format!("{SEGMENT:020}"));
    assert_eq!(
        (segments.unreadable_ranges(SEGMENT).unwrap(), segments.unreadable_position()),
        (Vec::new(), None)
    );
    disk.make_unreadable(&path, 8192..12288);
    disk.make_unreadable(&path, SEGMENT - 4096..SEGMENT);
    let lost = [SEGMENT + 8192..SEGMENT + 12288, 2 * SEGMENT - 4096..2 * SEGMENT];
    assert_eq!(segments.unreadable_ranges(2 * SEGMENT - 1).unwrap(), lost);
    assert!(segments.read(SEGMENT + 8000, 500).unwrap_err().is_unreadable());
    assert_eq!(segments.unreadable_position(), Some(SEGMENT + 8000), "until it is repaired");
    let salvaged = segments.read_best_effort(SEGMENT + 8000, 5000).unwrap();
    assert!(salvaged[..192].iter().chain(&salvaged[192 + 4096..]).all(|byte| *byte == 7));
    assert!(salvaged[192..192 + 4096].iter().all(|byte| *byte == 0xff));
}

#[test]
fn a_repair_must_cover_all_unreadable_ranges_of_a_segment() {
    const SEGMENT: u64 = 64 << 10;
    let disk = MemDisk::new();
    let segments = Segments::open(Arc::new(disk.clone()), "/log".into(), SEGMENT).unwrap();
    write(&segments, 0, &vec![7; SEGMENT as usize]);
    let path = Path::new("/log/00000000000000000000");
    disk.make_unreadable(path, 0..4096);
    disk.make_unreadable(path, 20480..24576);
    assert!(segments.repair(0, &[8; 4096]).unwrap_err().is_unreadable());
    assert_eq!(disk.list(Path::new("/log")).unwrap().len(), 1);
    segments.repair_ranges(&[(0, &[8; 4096]), (20000, &[9; 5000])]).unwrap();
    let read = segments.read(0, SEGMENT as usize).unwrap();
    assert_eq!(segments.unreadable_position(), None);
    assert!(read[..4096] == [8; 4096] && read[4096] == 7 && read[20000..25000] == [9; 5000]);
}

#[test]
fn a_segment_that_another_program_has_cut_is_unreadable_until_its_repair() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, &[7; 64]);
    disk.open(Path::new("/log/00000000000000000000"), OpenMode::Write).unwrap().set_len(10).unwrap();
    assert!(segments.read(20, 4).unwrap_err().is_unreadable());
    assert_eq!(segments.unreadable_position(), Some(20));
    segments.repair(0, &[7; 64]).unwrap();
    assert_eq!((segments.read(0, 64).unwrap(), segments.unreadable_position()), (vec![7; 64].into(), None));
}

#[test]
fn a_repair_needs_no_free_space() {
    let disk = MemDisk::new();
    let segments = open(&disk).unwrap();
    write(&segments, 0, b"damaged");
    disk.set_capacity(Some(100));
    segments.repair(0, b"whole! ").unwrap();
    assert_eq!(disk.list(Path::new("/log")).unwrap().len(), 1);
    assert_eq!(segments.read(0, 7).unwrap(), b"whole! "[..]);
}

#[test]
fn writes_during_a_repair_are_preserved() {
    const SEGMENT: u64 = 2 << 20;
    let disk = MemDisk::new();
    let segments = Segments::open(Arc::new(disk), "/log".into(), SEGMENT).unwrap();
    write(&segments, 0, &[1; 100]);
    let number = |number: u64| (number + 1).to_be_bytes();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for count in 0..5_000 {
                write(&segments, 100 + count * 8, &number(count));
            }
        });
        let mut repairs = 0;
        while !writer.is_finished() || repairs == 0 {
            segments.repair(10, &[2; 10]).unwrap();
            repairs += 1;
        }
    });
    let log = segments.read(0, 100 + 5_000 * 8).unwrap();
    assert_eq!(log[10..20], [2; 10]);
    for count in 0..5_000 {
        assert_eq!(log[100 + count as usize * 8..][..8], number(count));
    }
}

/// What a test does to the log; positions are taken modulo what the log has.
#[derive(Debug, Clone)]
enum Step {
    Append(u8, u8),
    Sync,
    Truncate(u16),
    DropBefore(u16),
    Prepare,
    Crash(u64),
    CutPower(u8, u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..30_u8, any::<u8>()).prop_map(|(len, fill)| Step::Append(len, fill | 1)),
        3 => Just(Step::Sync),
        1 => any::<u16>().prop_map(Step::Truncate),
        1 => any::<u16>().prop_map(Step::DropBefore),
        1 => Just(Step::Prepare),
        1 => any::<u64>().prop_map(Step::Crash),
        1 => (0..12_u8, any::<u64>()).prop_map(|(changes, seed)| Step::CutPower(changes, seed)),
    ]
}

/// The expected log: every byte written, and how much of it must survive.
#[derive(Debug, Default)]
struct Model {
    start: u64,
    bytes: Vec<u8>,
    durable: u64,
    /// A truncation that was in flight at the power cut: it may or may not have happened.
    pending_truncation: Option<u64>,
}

impl Model {
    fn end(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Checks that all durable bytes survived a crash, then truncates log and model as a log's owner would.
    fn recover(&mut self, disk: &MemDisk) -> Segments {
        let segments = open(disk).unwrap();
        let keep = self.pending_truncation.take().map_or(self.durable, |cut| cut.min(self.durable));
        assert!(segments.start() <= self.start, "a dropped segment may come back, a kept one must not go");
        if keep > self.start {
            assert!(segments.end() >= keep, "{} < {keep}", segments.end());
        }
        self.bytes.truncate(keep as usize);
        self.check(&segments);
        if segments.end() > segments.start() {
            segments.drop_before(self.start).unwrap();
            if segments.end() > keep && segments.start() <= keep {
                segments.truncate(keep).unwrap();
            }
        }
        self.durable = keep;
        segments
    }

    fn check(&self, segments: &Segments) {
        for position in self.start..self.end() {
            assert_eq!(
                segments.read(position, 1).unwrap()[0],
                self.bytes[position as usize],
                "at {position}"
            );
        }
    }
}

fn append(segments: &Segments, model: &mut Model, len: u8, fill: u8) -> Result<(), DiskError> {
    let left = SEGMENT_BYTES - model.end() % SEGMENT_BYTES;
    let len = u64::from(len).min(left) as usize;
    let (head, tail) = (vec![fill; len / 2], vec![fill; len - len / 2]);
    segments.write_at(model.end(), &[IoSlice::new(&head), IoSlice::new(&tail)])?;
    model.bytes.extend(std::iter::repeat_n(fill, len));
    Ok(())
}

fn perform(segments: &Segments, model: &mut Model, step: &Step) -> Result<(), DiskError> {
    match step {
        Step::Append(len, fill) => append(segments, model, *len, *fill)?,
        Step::Sync => {
            segments.sync(model.durable, model.end())?;
            model.durable = model.end();
        }
        Step::Truncate(to) if model.end() > model.start => {
            let to = model.start + u64::from(*to) % (model.end() - model.start + 1);
            model.pending_truncation = Some(to);
            segments.truncate(to)?;
            model.pending_truncation = None;
            model.bytes.truncate(to as usize);
            model.durable = model.durable.min(to);
        }
        // Retention drops durable bytes only.
        Step::DropBefore(to) if model.durable > model.start => {
            let to = model.start + u64::from(*to) % (model.durable - model.start);
            // Dropped segments are gone whether the call succeeds or not.
            model.start = segments.segment_start(to);
            segments.drop_before(to)?;
        }
        Step::Prepare => segments.prepare_next(model.end())?,
        Step::Truncate(_) | Step::DropBefore(_) | Step::Crash(_) | Step::CutPower(..) => {}
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn segments_keep_what_was_synced_through_any_crash(steps in proptest::collection::vec(step(), 1..60)) {
        let disk = MemDisk::new();
        let mut segments = open(&disk).unwrap();
        let mut model = Model::default();
        let mut crash_seed = None;
        for step in &steps {
            match step {
                Step::Crash(seed) => {
                    disk.crash_with(*seed);
                    segments = model.recover(&disk);
                }
                Step::CutPower(changes, seed) if crash_seed.is_none() => {
                    disk.power_off_after(u64::from(*changes));
                    crash_seed = Some(*seed);
                }
                step => {
                    if let Err(error) = perform(&segments, &mut model, step) {
                        let seed = crash_seed.take().unwrap_or_else(|| panic!("{step:?} failed by itself: {error}"));
                        disk.crash_with(seed);
                        segments = model.recover(&disk);
                    } else {
                        model.check(&segments);
                    }
                }
            }
            if matches!(step, Step::Crash(_)) {
                crash_seed = None;
            }
        }
    }
}
