//! A store whose `mappedFileSizeConsumeQueue` changed: every message stays, and the queues go on.

use std::sync::atomic::Ordering;

use disk::Disk;
use store::FlushDiskType;

use crate::fixture::{HOUR, StoreFixture};

/// Messages of the long queue at the start: it has files of 20 units.
const LONG: u32 = 110;
/// The sizes that are configured later, in units: larger and smaller, multiples and not.
const UNITS: [u64; 8] = [40, 10, 200, 30, 7, 1, 13, 300];

fn bodies(range: std::ops::Range<u32>) -> Vec<Vec<u8>> {
    range.map(|n| n.to_string().into_bytes()).collect()
}

fn filled() -> StoreFixture {
    let fixture = StoreFixture::new(FlushDiskType::Sync);
    (0..LONG).for_each(|n| _ = fixture.send("T", 0, n.to_string().as_bytes()));
    (0..5).for_each(|n| _ = fixture.send("T", 1, n.to_string().as_bytes()));
    fixture.store().checkpoint().unwrap();
    fixture
}

/// Reads both queues, and puts more messages than a file holds into the long one.
fn use_queues(fixture: &StoreFixture, what: &str, count: &mut u32) {
    assert!(fixture.read_bodies("T", 0) == bodies(0..*count), "{what}");
    assert!(fixture.read_bodies("T", 1) == bodies(0..5), "{what}");
    for n in *count..*count + 50 {
        assert_eq!(fixture.send("T", 0, n.to_string().as_bytes()).queue_offset, u64::from(n), "{what}");
    }
    *count += 50;
    fixture.store().write_out_queues().unwrap();
    assert!(fixture.read_bodies("T", 0) == bodies(0..*count), "{what}");
}

#[test]
fn a_changed_size_of_queue_files_hides_no_message() {
    for end in ["close", "kill", "power cut"] {
        for units in UNITS {
            let what = format!("{end}, {units} units");
            let (mut fixture, mut count) = (filled(), LONG);
            for units in [units, 20, units * 2] {
                fixture.config.queue_file_bytes = units * 20;
                match end {
                    "close" => fixture.restart(),
                    "kill" => fixture.kill(),
                    _ => fixture.power_cut(units),
                }
                use_queues(&fixture, &what, &mut count);
            }
            assert_eq!(fixture.fatal.load(Ordering::SeqCst), 0, "{what}");
        }
    }
}

#[test]
fn a_changed_size_of_queue_files_hides_no_message_of_a_rocketmq_store() {
    for is_crash in [false, true] {
        for units in UNITS {
            let what = format!("{units} units, crash: {is_crash}");
            let (mut fixture, mut count) = (filled(), LONG);
            fixture.store().close().unwrap();
            fixture.store = None;
            for entry in fixture.disk.list("/store".as_ref()).unwrap() {
                let path = format!("/store/{}", entry.name);
                match &*entry.name {
                    "commitlog" | "consumequeue" => {}
                    _ if entry.is_directory => fixture.disk.remove_dir_all(path.as_ref()).unwrap(),
                    _ => fixture.disk.remove(path.as_ref()).unwrap(),
                }
            }
            let mut java = vec![0; 4096];
            for at in [0, 8, 16] {
                java[at..at + 8].copy_from_slice(&(1_000 * HOUR).to_be_bytes());
            }
            disk::replace_file(&fixture.disk, "/store/checkpoint".as_ref(), &java).unwrap();
            if is_crash {
                disk::replace_file(&fixture.disk, "/store/abort".as_ref(), b"").unwrap();
            }
            fixture.config.queue_file_bytes = units * 20;
            fixture.open();
            use_queues(&fixture, &what, &mut count);
            fixture.kill();
            use_queues(&fixture, &what, &mut count);
        }
    }
}

#[test]
fn queues_whose_first_files_expired_keep_the_rest_when_the_size_changes() {
    for units in UNITS {
        let mut fixture = filled();
        // The log goes on in the next files, and only the last file of the queue has messages there.
        (0..60).for_each(|_| _ = fixture.send("U", 0, b"another queue"));
        let end = LONG + 3;
        (LONG..end).for_each(|n| _ = fixture.send("T", 0, n.to_string().as_bytes()));
        fixture.restart();
        fixture.clock.0.fetch_add(73 * HOUR, Ordering::Relaxed);
        while fixture.store().clean(true).unwrap() > 0 {}
        assert_eq!(fixture.disk.list("/store/consumequeue/T/0".as_ref()).unwrap().len(), 1);
        let retained = fixture.read_bodies("T", 0);
        fixture.config.queue_file_bytes = units * 20;
        for _ in 0..2 {
            fixture.kill();
            assert!(fixture.read_bodies("T", 0) == retained && !retained.is_empty(), "{units} units");
        }
        for n in end..end + 50 {
            assert_eq!(fixture.send("T", 0, n.to_string().as_bytes()).queue_offset, u64::from(n));
        }
        fixture.restart();
        assert_eq!(fixture.read_bodies("T", 0), [retained, bodies(end..end + 50)].concat(), "{units} units");
    }
}

#[test]
fn a_corrupt_queue_is_rebuilt_after_its_size_changed() {
    for units in UNITS {
        for file in ["00000000000000000400", "00000000000000000000", "00000000000000002000"] {
            let mut fixture = filled();
            fixture.store().close().unwrap();
            fixture.store = None;
            fixture.disk.remove(format!("/store/consumequeue/T/0/{file}").as_ref()).unwrap();
            fixture.config.queue_file_bytes = units * 20;
            fixture.open();
            let mut count = LONG;
            use_queues(&fixture, &format!("{units} units without {file}"), &mut count);
            fixture.restart();
            use_queues(&fixture, &format!("{units} units without {file}"), &mut count);
        }
    }
}

#[test]
fn a_foreign_file_among_a_queues_files_is_left_alone() {
    let mut fixture = filled();
    fixture.store().close().unwrap();
    fixture.store = None;
    let notes = "/store/consumequeue/T/0/notes.txt";
    disk::replace_file(&fixture.disk, notes.as_ref(), b"mine").unwrap();
    fixture.disk.create_dir_all("/store/consumequeue/T/1/lost+found".as_ref()).unwrap();
    fixture.open();
    let mut count = LONG;
    use_queues(&fixture, "a foreign file", &mut count);
    fixture.store().close().unwrap();
    fixture.store = None;
    for corrupt in ["0/00000000000000000400", "1/00000000000000000000"] {
        fixture.disk.remove(format!("/store/consumequeue/T/{corrupt}").as_ref()).unwrap();
    }
    fixture.open();
    use_queues(&fixture, "a foreign file in a queue that is built again", &mut count);
    assert!(fixture.disk.exists(notes.as_ref()));
}
