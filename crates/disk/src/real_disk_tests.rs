//! Tests of `real_disk`.

use std::assert_matches;

use super::*;
use crate::{DiskError, Segments, replace_file};

#[test]
fn bytes_read_from_a_map_show_what_was_written_and_outlive_the_file() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("segment");
    let file = RealDisk.open(&path, OpenMode::CreateNew).unwrap();
    file.allocate(1 << 20).unwrap();
    file.write_vectored_at(100, &[IoSlice::new(b"one"), IoSlice::new(b""), IoSlice::new(b"two")]).unwrap();
    let bytes = file.read_bytes(100, 6).unwrap();
    file.write_at(106, b"three").unwrap();
    assert_eq!(file.read_bytes(106, 5).unwrap(), b"three"[..], "the map shows later writes");
    RealDisk.remove(&path).unwrap();
    drop(file);
    assert_eq!(bytes, b"onetwo"[..]);
}

#[test]
fn more_slices_than_one_system_call_takes_are_written_whole() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = RealDisk.open(&temp_dir.path().join("file"), OpenMode::Create).unwrap();
    let chunks: Vec<[u8; 2]> = (0..3000_u16).map(u16::to_be_bytes).collect();
    let slices: Vec<IoSlice<'_>> = chunks.iter().map(|chunk| IoSlice::new(chunk)).collect();
    file.write_vectored_at(7, &slices).unwrap();
    let mut read = vec![0; 6000];
    assert_eq!(file.read_at(7, &mut read).unwrap(), 6000);
    assert_eq!(read, chunks.concat());
}

#[test]
fn a_mapped_file_is_not_made_shorter_and_a_grown_one_is_mapped_again() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = RealDisk.open(&temp_dir.path().join("file"), OpenMode::Create).unwrap();
    file.write_at(0, b"abc").unwrap();
    let early = file.read_bytes(0, 3).unwrap();
    assert_eq!(file.set_len(1).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    assert_eq!(file.read_bytes(2, 2).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    file.write_at(3, b"def").unwrap();
    assert_eq!(file.read_bytes(2, 4).unwrap(), b"cdef"[..]);
    assert_eq!(early, b"abc"[..]);
}

#[test]
fn a_file_is_released_only_when_it_has_no_name_and_no_reader() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (path, backup) = (temp_dir.path().join("file"), temp_dir.path().join("backup"));
    let file = RealDisk.open(&path, OpenMode::Create).unwrap();
    file.write_at(0, &[7; 10_000]).unwrap();
    let held = file.read_bytes(9_000, 1_000).unwrap();
    RealDisk.link(&path, &backup).unwrap();
    RealDisk.remove(&path).unwrap();
    assert_eq!(file.release(6_000).unwrap(), ReleaseResult::All);
    assert_eq!(fs::read(&backup).unwrap(), [7; 10_000]);
    RealDisk.remove(&backup).unwrap();
    // Before Linux 5.14 a reader holds a copy.
    if mmap::populate(&file.read_bytes(0, 1).unwrap()) {
        assert_eq!(file.release(6_000).unwrap(), ReleaseResult::InUse);
    }
    assert_eq!(held, [7; 1_000][..]);
    drop(held);
    assert_eq!((file.release(6_000).unwrap(), file.len().unwrap()), (ReleaseResult::Partial, 4_000));
    assert_eq!((file.release(6_000).unwrap(), file.len().unwrap()), (ReleaseResult::All, 0));
}

#[test]
fn everything_is_synced_at_once() {
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = temp_dir.path().join("a/b");
    RealDisk.create_dir_all_unsynced(&directory).unwrap();
    RealDisk.create_dir_all_unsynced(&directory).unwrap();
    RealDisk.open(&directory.join("file"), OpenMode::Create).unwrap().write_at(0, b"x").unwrap();
    RealDisk.sync_all(&directory).unwrap();
}

#[test]
fn zero_clears_a_range_and_keeps_the_size() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = RealDisk.open(&temp_dir.path().join("file"), OpenMode::Create).unwrap();
    file.write_at(0, &[7; 10_000]).unwrap();
    file.zero(100, 9_000).unwrap();
    let read = file.read_bytes(0, 10_000).unwrap();
    assert!(read[..100].iter().all(|byte| *byte == 7) && read[9_100..].iter().all(|byte| *byte == 7));
    assert!(read[100..9_100].iter().all(|byte| *byte == 0));
    write_zeros(&File::options().write(true).open(temp_dir.path().join("file")).unwrap(), 0, 10_000).unwrap();
    assert!(file.read_bytes(0, 10_000).unwrap().iter().all(|byte| *byte == 0));
}

#[test]
fn a_lock_excludes_a_second_broker_in_the_same_process_until_it_is_dropped() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("lock");
    let lock = RealDisk.lock(&path).unwrap();
    assert_eq!(RealDisk.lock(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    drop(lock);
    RealDisk.lock(&path).unwrap();
}

#[test]
fn space_and_listing_are_accurate() {
    let temp_dir = tempfile::tempdir().unwrap();
    let space = RealDisk.space(temp_dir.path()).unwrap();
    assert!(space.total >= space.available && space.available > 0);
    assert!((0.0..=1.0).contains(&space.used_ratio()));
    let deep = temp_dir.path().join("a/b/c");
    RealDisk.create_dir_all(&deep).unwrap();
    RealDisk.create_dir_all(&deep).unwrap();
    replace_file(&RealDisk, &deep.join("2"), b"22").unwrap();
    replace_file(&RealDisk, &deep.join("1"), b"1").unwrap();
    let names: Vec<_> =
        RealDisk.list(&deep).unwrap().into_iter().map(|entry| (entry.name, entry.bytes)).collect();
    assert_eq!(names, [("1".to_owned(), 1), ("2".to_owned(), 2)]);
    RealDisk.remove_dir_all(&temp_dir.path().join("a")).unwrap();
    assert!(!RealDisk.exists(&deep));
}

/// A Java broker creates its commit log by mapping sparse files of 1 GiB, one ahead of the one it writes.
#[test]
fn segments_written_by_a_java_broker_open() {
    const GIB: u64 = 1 << 30;
    let temp_dir = tempfile::tempdir().unwrap();
    for start in [5 * GIB, 6 * GIB] {
        let file = File::create(temp_dir.path().join(format!("{start:020}"))).unwrap();
        file.set_len(GIB).unwrap();
        file.write_all_at(b"record", 0).unwrap();
    }
    let segments = Segments::open(Arc::new(RealDisk), temp_dir.path().to_path_buf(), GIB).unwrap();
    assert_eq!((segments.start(), segments.end()), (5 * GIB, 7 * GIB));
    assert_eq!(segments.read(6 * GIB, 6).unwrap(), b"record"[..]);
    segments.write_at(5 * GIB + 6, &[IoSlice::new(b"more")]).unwrap();
    assert_eq!(segments.read(5 * GIB, 10).unwrap(), b"recordmore"[..]);
    segments.truncate(5 * GIB + 3).unwrap();
    assert_eq!(segments.end(), 6 * GIB);
    assert_eq!(segments.read(5 * GIB, 6).unwrap(), b"rec\0\0\0"[..]);
}

#[test]
fn readers_keep_the_bytes_of_a_dropped_segment() {
    let temp_dir = tempfile::tempdir().unwrap();
    let segments = Segments::open(Arc::new(RealDisk), temp_dir.path().join("log"), 4096).unwrap();
    segments.write_at(10, &[IoSlice::new(b"kept")]).unwrap();
    segments.write_at(4096, &[IoSlice::new(b"next")]).unwrap();
    let bytes = segments.read(10, 4).unwrap();
    assert_eq!(segments.drop_before(8191).unwrap(), [0]);
    assert_matches!(segments.read(10, 4), Err(DiskError::OutOfRange { start: 4096, .. }));
    assert_eq!(bytes, b"kept"[..]);
    assert_eq!(segments.list().unwrap().len(), 1);
}

/// A page beyond the end of a file is the one unreadable page that a test can create on every machine.
#[test]
fn bytes_that_cannot_be_read_are_an_error_and_no_signal() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("segment");
    let file = RealDisk.open(&path, OpenMode::Create).unwrap();
    file.allocate(1 << 20).unwrap();
    file.write_at(0, b"there").unwrap();
    assert_eq!(file.read_bytes(0, 5).unwrap(), b"there"[..]);
    File::options().write(true).open(&path).unwrap().set_len(300_000).unwrap();
    assert!(file.read_bytes(500_000, 10).is_err());
    assert!(file.read_bytes(299_990, 20).is_err());
    assert_eq!(file.read_bytes(299_990, 10).unwrap(), [0; 10][..], "its neighbour on the same page is there");
    assert_eq!(file.read_bytes(0, 5).unwrap(), b"there"[..]);
}

#[test]
fn bytes_of_every_part_of_a_large_file_are_read_as_they_were_written() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = RealDisk.open(&temp_dir.path().join("file"), OpenMode::Create).unwrap();
    let content: Vec<u8> = (0..6_000_000_u32).map(|at| (at / 997) as u8).collect();
    file.write_at(0, &content).unwrap();
    let mut at = 1;
    for step in 0..2000_usize {
        at = (at * 31 + step) % content.len();
        let len = (step * step % 200_000 + 1).min(content.len() - at);
        assert_eq!(file.read_bytes(at as u64, len).unwrap(), content[at..at + len]);
    }
}

#[test]
fn a_listing_describes_what_a_symbolic_link_names() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    fs::write(path("file"), [0; 4096]).unwrap();
    std::os::unix::fs::symlink(path("file"), path("link")).unwrap();
    std::os::unix::fs::symlink(path("missing"), path("loose")).unwrap();
    let listed = RealDisk.list(directory.path()).unwrap();
    assert_eq!((listed.len(), listed[1].bytes), (3, 4096));
}
