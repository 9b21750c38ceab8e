//! Tests of the reads that recovery checkpoints save, and of the corruption that they hide.

use std::assert_matches;

use super::*;
use crate::CopyCheck;

/// Checks a disk's log as a restore would, in chunks that end inside entries. Returns whether the purged part is
/// intact.
fn check_as_copied(disk: &MemDisk) -> bool {
    let (shared, directory): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), Path::new("/raft"));
    shared.remove_dir_all(&directory.join("recovery_checkpoints")).unwrap();
    let segments = Segments::open(shared.clone(), "/commitlog".into(), SEGMENT_BYTES).unwrap();
    let parts = (segments.start()..segments.end()).step_by(128);
    let mut check = CopyCheck::new(disk, directory, segments, |_, _| false).unwrap();
    parts.for_each(|start| check.advance(start..start + 128));
    check.finish(&shared, directory).unwrap()
}

#[test]
fn the_check_of_a_copy_leaves_nothing_for_a_start_to_read_and_hides_no_corruption() {
    for (purged, corrupt) in
        [None, Some(9)].into_iter().flat_map(|purged| (0..40).map(move |at| (purged, at)))
    {
        let written = || {
            let disk = MemDisk::new();
            let log = open(&disk).unwrap();
            append(&log, 1, 0..40).unwrap();
            let (file, at) = location_of(&log, corrupt);
            purged.inspect(|purged| log.purge(id(1, *purged)).unwrap());
            log.close().unwrap();
            let corrupt = disk.clone();
            (disk, move || corrupt.corrupt(Path::new(&file), at + 70))
        };
        let is_purged = Some(corrupt) <= purged;

        let (disk, inject) = written();
        inject();
        assert_eq!(check_as_copied(&disk), !is_purged, "{corrupt}");
        assert_eq!(matches!(open(&disk), Err(LogError::Corrupt { .. })), !is_purged, "{corrupt}");

        // A start that read the entry would fail.
        let (disk, inject) = written();
        assert!(check_as_copied(&disk));
        inject();
        let log = open(&disk).unwrap();
        let mut indexes = purged.map_or(0, |purged| purged + 1)..40;
        assert!(indexes.all(|index| log.header(index).unwrap().unwrap().id == id(1, index)));
        assert_eq!(log.verify_next_chunk(0, log.end()).is_ok(), is_purged, "{corrupt}");
    }
}

#[test]
fn only_the_first_start_trusts_the_check_of_a_copy_for_the_entries_that_it_will_apply() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    let location = location_of(&log, 30);
    drop(log);
    assert!(check_as_copied(&disk));
    disk.corrupt(Path::new(&location.0), location.1 + 70);
    let log = open(&disk).unwrap();
    log.verify_startup_entries(5).unwrap();
    log.require_checksums_on_read();
    assert!(log.read(30..31, usize::MAX, Ok).is_err());
    drop(log);
    assert_matches!(open(&disk).unwrap().verify_startup_entries(5), Err(LogError::Corrupt { .. }));
}

#[test]
fn a_start_reads_what_was_written_since_the_last_checkpoint_and_no_more() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    log.save_checkpoints().unwrap();
    append(&log, 1, 40..60).unwrap();
    let (checkpointed, later) = (location_of(&log, 7), location_of(&log, 45));
    let positions: Vec<_> = (0..60).map(|index| log.header(index).unwrap().unwrap().position).collect();
    drop(log);
    disk.crash();
    // A bit in a part that a checkpoint describes: this start does not read it, `scrub` will.
    disk.corrupt(Path::new(&checkpointed.0), checkpointed.1 + 70);
    let log = open(&disk).unwrap();
    assert_eq!((log.last(), log.purged()), (Some(id(1, 59)), None));
    // Every entry is found, through the checkpoints' sparse points or the scan's dense ones.
    for (index, position) in (0..).zip(&positions) {
        let found = log.header(index).unwrap().unwrap();
        assert_eq!((found.id, found.position), (id(1, index), *position));
    }
    append(&log, 2, 60..70).unwrap();
    drop(log);
    disk.corrupt(Path::new(&later.0), later.1 + 70);
    assert_matches!(open(&disk), Err(LogError::Corrupt { .. }), "what is not described is read");
}

#[test]
fn corruption_that_a_checkpoint_hides_is_found_when_its_entries_are_needed_again() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    log.save_checkpoints().unwrap();
    let (corrupt, end) = (log.header(7).unwrap().unwrap().position, log.end());
    let after = log.header(8).unwrap().unwrap().position;
    let location = location_of(&log, 7);
    log.verify_range(0, end).unwrap();
    drop(log);
    disk.corrupt(Path::new(&location.0), location.1 + 70);
    let log = open(&disk).unwrap();
    log.verify_range(after, end).unwrap();
    let found = log.verify_range(0, end).unwrap_err();
    assert_matches!(found, LogError::Corrupt { position, .. } if position == corrupt, "{found}");
    drop(log);
    assert_matches!(open(&disk), Err(LogError::Corrupt { position, .. }) if position == corrupt);
}

#[test]
fn corruption_before_the_applied_entry_is_found_by_the_check_before_a_start() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    log.save_checkpoints().unwrap();
    let corrupt = log.header(17).unwrap().unwrap().position;
    let location = location_of(&log, 17);
    drop(log);
    disk.corrupt(Path::new(&location.0), location.1 + 4);
    let log = open(&disk).unwrap();
    log.verify_startup_entries(39).unwrap();
    assert_matches!(log.verify_startup_entries(17), Err(LogError::Corrupt { position, .. }) if position == corrupt);
    drop(log);
    assert_matches!(open(&disk), Err(LogError::Corrupt { position, .. }) if position == corrupt);
}

#[test]
fn corruption_where_a_start_searches_for_terms_is_found_by_the_check_before_it() {
    for index in [0, 19, 29] {
        let disk = MemDisk::new();
        let log = open(&disk).unwrap();
        append(&log, 1, 0..25).unwrap();
        append(&log, 2, 25..40).unwrap();
        log.save_checkpoints().unwrap();
        let location = location_of(&log, index);
        drop(log);
        disk.corrupt(Path::new(&location.0), location.1 + 70);
        assert!(open(&disk).unwrap().verify_startup_entries(39).is_err(), "{index}");
        assert_matches!(open(&disk), Err(LogError::Corrupt { .. }), "{index}");
    }
}

#[test]
fn corruption_after_a_purged_applied_entry_is_found_by_the_check_before_a_start() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    log.purge(id(1, 9)).unwrap();
    log.save_purged().unwrap();
    log.save_checkpoints().unwrap();
    let location = location_of(&log, 17);
    log.verify_startup_entries(9).unwrap();
    drop(log);
    disk.corrupt(Path::new(&location.0), location.1 + 70);
    assert!(open(&disk).unwrap().verify_startup_entries(9).is_err());
}

#[test]
fn a_corrupt_header_that_a_start_meets_is_read_by_the_next_one_and_nothing_is_truncated() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    // A start looks for this entry, which a checkpoint describes.
    log.save_committed(Some(id(1, 38))).unwrap();
    log.close().unwrap();
    let location = location_of(&log, 38);
    drop(log);
    // As after a power cut: the durable watermark is not synced each time.
    disk.remove(Path::new("/raft/durable")).unwrap();
    disk.corrupt(Path::new(&location.0), location.1 + 20);
    for _ in 0..3 {
        assert_matches!(open(&disk), Err(LogError::Corrupt { .. }));
    }
    disk.corrupt(Path::new(&location.0), location.1 + 20);
    assert_eq!(ids(&open(&disk).unwrap()).len(), 40);
}

#[test]
fn a_size_that_is_corrupted_before_its_checkpoint_is_saved_leads_no_start_between_two_entries() {
    let mut is_filler_missing = false;
    for corrupt in 0..40 {
        let disk = MemDisk::new();
        let log = open(&disk).unwrap();
        append(&log, 1, 0..40).unwrap();
        let (location, start) = (location_of(&log, corrupt), log.header(corrupt).unwrap().unwrap().position);
        let ends_segment = corrupt < 39 && location_of(&log, corrupt + 1).1 == 0;
        disk.corrupt(Path::new(&location.0), location.1 + 3);
        log.close().unwrap();
        drop(log);
        match open(&disk).and_then(|log| log.verify_range(0, log.end())).unwrap_err() {
            LogError::Corrupt { position, .. } if position == start => {}
            // The repair writes a filler there, for which even a single voter needs no copy.
            LogError::Corrupt { position, .. } if ends_segment && position > start => {
                is_filler_missing = true
            }
            other => panic!("{corrupt}: {other}"),
        }
    }
    assert!(is_filler_missing, "the last entry of a segment has never got a checkpoint");
}

/// Without them, a start would read the log from that entry on, and a single voter would not start at all.
#[test]
fn a_body_that_is_corrupted_before_its_checkpoint_is_saved_costs_no_checkpoint() {
    for corrupt in 0..40 {
        let disk = MemDisk::new();
        let log = open(&disk).unwrap();
        append(&log, 1, 0..40).unwrap();
        let (location, header) = (location_of(&log, corrupt), log.header(corrupt).unwrap().unwrap());
        disk.corrupt(Path::new(&location.0), location.1 + u64::from(header.total_bytes) - 1);
        log.close().unwrap();
        drop(log);
        assert_eq!(open(&disk).unwrap().last().map(|last| last.index), Some(39), "{corrupt}");
    }
}

#[test]
fn a_log_checkpointed_to_its_end_continues_after_it_and_one_without_checkpoints_is_read_as_a_whole() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..40).unwrap();
    log.purge(id(1, 9)).unwrap();
    log.close().unwrap();
    let checkpointed = location_of(&log, 20);
    drop(log);
    let log = open(&disk).unwrap();
    append(&log, 1, 40..50).unwrap();
    assert_eq!(ids(&log), (10..50).map(|index| id(1, index)).collect::<Vec<_>>());
    drop(log);
    disk.corrupt(Path::new(&checkpointed.0), checkpointed.1 + 70);
    drop(open(&disk).unwrap());
    disk.remove_dir_all(Path::new("/raft/recovery_checkpoints")).unwrap();
    assert_matches!(open(&disk), Err(LogError::Corrupt { .. }));
}

#[test]
#[cfg(target_os = "linux")]
fn a_cold_start_reads_one_header_of_each_segment_and_nothing_around_it() {
    use disk::{OpenMode, RealDisk};

    use crate::storage::recovery::ScanResult;

    const COUNT: u64 = 8;
    const BYTES: u64 = 1 << 20;
    let memory = MemDisk::new();
    let log = open_sized(Runtime::system(), &memory, BYTES, FlushMode::Sync, Box::new(|_| {})).unwrap();
    for index in 0..2 * COUNT {
        let entry = NewEntry { id: id(1, index), content: records(7, 400_000) };
        log.append(vec![entry], &mut Noop, |_| {}).unwrap();
    }
    log.flush().unwrap();
    log.save_checkpoints().unwrap();
    let home = tempfile::tempdir().unwrap();
    let copy = |start: u64| {
        let file = RealDisk.open(&home.path().join(format!("{start:020}")), OpenMode::CreateNew).unwrap();
        file.write_at(0, &log.segments.read(start, BYTES as usize).unwrap()).unwrap();
        file.sync_data().unwrap();
        file
    };
    let files: Vec<_> = (0..COUNT).map(|nth| copy(nth * BYTES)).collect();
    let read_bytes = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0)
    };
    let start = |_| {
        files.iter().for_each(|file| file.evict(0, BYTES as usize));
        let segments = Segments::open(Arc::new(RealDisk), home.path().into(), BYTES).unwrap();
        let mut found = ScanResult::at(ScanCursor::at(0));
        let before = read_bytes();
        log.checkpoints.advance(&segments, &mut found).unwrap();
        assert_eq!(found.end, log.end());
        read_bytes() - before
    };
    // The first start also loads the program's code. A page has at most 64 KiB, which is half of the usual read-ahead.
    let cost = (0..3).map(start).min().unwrap();
    assert!(cost <= COUNT * (64 << 10), "{cost} bytes");
}
