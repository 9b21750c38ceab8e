//! Tests of a timer store with corrupt files.

use std::assert_matches;

use super::*;

#[test]
fn a_corrupt_sector_loses_only_its_own_timers() {
    for at in (0..3_000).step_by(37) {
        let disk = MemDisk::new();
        let mut store = open(&disk, 4_000);
        for position in 1..=40 {
            store.add(position, position as i64, b"key", &[position as u8; 60]).unwrap();
        }
        store.rotate_journal().unwrap();
        drop(store);
        let run =
            disk.list(Path::new("/timers")).unwrap().into_iter().find(|file| file.name.ends_with("run"));
        disk.corrupt(&Path::new("/timers").join(run.unwrap().name), at);
        let mut store = open(&disk, 4_000);
        let batch = store.due(100, ALL).unwrap();
        assert_eq!((batch.timers.len(), batch.corrupt_bytes), (39, 91), "a bit at {at}");
        store.remove_delivered(batch.delivered).unwrap();
        assert_eq!((store.due(100, ALL), store.pending_count()), (None, 0));
    }
}

#[test]
fn an_unreadable_range_loses_only_its_own_timers() {
    let disk = MemDisk::new();
    let mut store = open(&disk, 20_000);
    for position in 1..=200 {
        store.add(position, position as i64, b"key", &[position as u8; 60]).unwrap();
    }
    store.rotate_journal().unwrap();
    drop(store);
    let run = disk.list(Path::new("/timers")).unwrap().into_iter().find(|file| file.name.ends_with("run"));
    disk.make_unreadable(&Path::new("/timers").join(run.unwrap().name), 4096..8192);
    let batch = open(&disk, 20_000).due(1000, BatchLimit { count: 1000, bytes: 1 << 20 }).unwrap();
    // 46 records of 91 bytes lie in that page, or reach into it.
    assert_eq!((batch.timers.len(), batch.corrupt_bytes), (154, 46 * 91));
}

/// A run with a message of `len` bytes that looks like the header of a long record at every eighth byte, followed by an
/// ordinary timer. Returns the disk and the run's path.
fn misleading_run(len: usize) -> (MemDisk, PathBuf) {
    let disk = MemDisk::new();
    let mut store = open(&disk, 1_000);
    // Timestamps, as an application may store them. Read as record lengths, they are arbitrary.
    let message: Vec<u8> = (0..len as u64 / 8)
        .flat_map(|nth| ((0x18B << 32) + nth % 256 * (len as u64 / 256) + (nth % 7)).to_le_bytes())
        .collect();
    store.add(1, 5, b"", &message).unwrap();
    store.add(2, 6, b"", b"sound").unwrap();
    store.rotate_journal().unwrap();
    let files = disk.list(Path::new("/timers")).unwrap();
    let run = files.iter().find(|file| file.name.ends_with("run")).unwrap();
    (disk, Path::new("/timers").join(&run.name))
}

#[test]
fn the_search_after_corruption_reads_the_file_once_whatever_it_holds() {
    // With a checksum over each claimed length, this reads terabytes.
    let (disk, run) = misleading_run(8 << 20);
    disk.corrupt(&run, 100);
    let mut store = open(&disk, 1_000);
    assert_eq!(messages(store.due(10, ALL).as_ref()), [b"sound"]);
    let batch = store.due(10, ALL).unwrap();
    assert_eq!(batch.corrupt_bytes, 28 + (8 << 20));
    store.remove_delivered(batch.delivered).unwrap();
    assert_eq!(store.pending_count(), 0);
}

#[test]
fn a_lost_manifest_is_an_error_and_not_an_empty_store() {
    for message in [10, 200] {
        let disk = MemDisk::new();
        let mut store = open(&disk, 100);
        store.add(1, 5, b"", &vec![0; message]).unwrap();
        store.sync().unwrap();
        while store.maintain().unwrap() {}
        drop(store);
        for name in ["manifest", "manifest.bak"] {
            let path = Path::new("/timers").join(name);
            assert!(!disk.exists(&path) || disk.remove(&path).is_ok());
        }
        let error = TimerStore::open(Arc::new(disk), PathBuf::from("/timers"), 100).unwrap_err();
        assert_matches!(error, TimerError::ManifestMissing { .. }, "{error}");
    }
}

/// What may happen to a file.
#[derive(Debug, Clone, Copy)]
enum Corruption {
    Removed,
    Emptied,
    Halved,
    /// One bit is flipped, this many 64ths into the file.
    Flipped(u64),
}

fn corrupt_file(disk: &MemDisk, path: &Path, corruption: Corruption) {
    let bytes = disk.metadata(path).unwrap().bytes;
    let cut = |len| disk.open(path, disk::OpenMode::Write).unwrap().set_len(len).unwrap();
    match corruption {
        Corruption::Removed => disk.remove(path).unwrap(),
        Corruption::Emptied => cut(0),
        Corruption::Halved => cut(bytes / 2),
        Corruption::Flipped(part) => disk.corrupt(path, bytes * part / 64),
    }
}

#[test]
fn a_corrupt_file_is_reported_or_refilled_from_the_log() {
    const COUNT: u64 = 60;
    let fill = |store: &mut TimerStore| {
        (1..=COUNT).for_each(|position| store.add(position, 7, b"key", &[position as u8; 60]).unwrap());
    };
    let flips = (0..64).step_by(3).map(Corruption::Flipped);
    let corruptions: Vec<_> =
        [Corruption::Removed, Corruption::Emptied, Corruption::Halved].into_iter().chain(flips).collect();
    // Most timers are in runs, carried over into the journal, or appended to it.
    for journal_bytes in [1_000, 100_000, 1_000_000] {
        let make = || {
            let disk = MemDisk::new();
            let mut store = open(&disk, journal_bytes);
            fill(&mut store);
            store.sync().unwrap();
            while store.maintain().unwrap() {}
            if journal_bytes == 100_000 {
                store.rotate_journal().unwrap();
            }
            store.sync().unwrap();
            disk
        };
        let files = make().list(Path::new("/timers")).unwrap();
        for (file, corruption) in
            files.iter().flat_map(|file| corruptions.iter().map(move |corruption| (file, *corruption)))
        {
            if file.bytes == 0 {
                continue;
            }
            let disk = make();
            corrupt_file(&disk, &Path::new("/timers").join(&file.name), corruption);
            let what = format!("{} {corruption:?}, {journal_bytes}", file.name);
            match TimerStore::open(Arc::new(disk.clone()), PathBuf::from("/timers"), journal_bytes) {
                Err(error) => assert!(error.is_manifest_lost(), "{what}: {error}"),
                Ok(mut store) => {
                    // Replay the log.
                    fill(&mut store);
                    let batch = store.due(7, ALL);
                    let found = batch.as_ref().map_or(0, |batch| batch.timers.len() as u64);
                    let corrupt = batch.map_or(0, |batch| batch.corrupt_bytes) + store.corrupt_bytes();
                    assert!(found == COUNT || corrupt > 0, "{what}: {found} are left");
                    store.clear(0, LogRange::default()).unwrap();
                    fill(&mut store);
                    store.sync().unwrap();
                    drop(store);
                    let store = open(&disk, journal_bytes);
                    assert_eq!((content(&store).len() as u64, store.corrupt_bytes()), (COUNT, 0), "{what}");
                }
            }
        }
    }
}
