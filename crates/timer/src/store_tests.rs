//! Tests of `TimerStore`, also against a model that keeps all timers in a list.

use doubles::{MemDisk, sample};
use fastrand::Rng;

use super::*;
use crate::Timer;
use crate::recalls::VISITS;

#[path = "store_corruption_tests.rs"]
mod corruption;

const ALL: BatchLimit = BatchLimit { count: usize::MAX, bytes: usize::MAX };

fn open(disk: &MemDisk, journal_bytes: u64) -> TimerStore {
    TimerStore::open(Arc::new(disk.clone()), PathBuf::from("/timers"), journal_bytes).unwrap()
}

/// All pending timers, in delivery order.
fn content(store: &TimerStore) -> Vec<Timer> {
    store.due(i64::MAX, ALL).map_or_else(Vec::new, |batch| batch.timers)
}

fn messages(batch: Option<&DueBatch>) -> Vec<&[u8]> {
    batch.map_or_else(Vec::new, |batch| batch.timers.iter().map(|timer| &timer.message[..]).collect())
}

#[test]
fn timers_come_in_the_order_of_their_due_times_and_never_early() {
    let mut store = open(&MemDisk::new(), 1_000);
    for (position, due_ms, message) in [(1, 300, "c"), (2, 100, "a"), (3, 300, "d"), (4, 200, "b")] {
        store.add(position, due_ms, b"", message.as_bytes()).unwrap();
    }
    assert_eq!(store.next_due_ms(), Some(100));
    assert_eq!(store.due(99, ALL), None);
    let first = store.due(299, ALL).unwrap();
    assert_eq!(messages(Some(&first)), [b"a", b"b"]);
    store.remove_delivered(first.delivered).unwrap();
    assert_eq!(messages(store.due(300, ALL).as_ref()), [b"c", b"d"]);
    let one = store.due(300, BatchLimit { count: 1, bytes: 1_000 }).unwrap();
    store.remove_delivered(one.delivered).unwrap();
    assert_eq!(messages(store.due(300, ALL).as_ref()), [b"d"]);
}

#[test]
fn a_recall_cancels_only_the_timers_before_it() {
    let mut store = open(&MemDisk::new(), 1_000);
    store.add(1, 100, b"x", b"recalled").unwrap();
    store.add(2, 100, b"y", b"other key").unwrap();
    store.add(3, 200, b"x", b"other time").unwrap();
    store.cancel(4, 100, b"x").unwrap();
    store.add(5, 100, b"x", b"added again").unwrap();
    let batch = store.due(200, ALL);
    assert_eq!(messages(batch.as_ref()), [&b"other key"[..], b"added again", b"other time"]);
    store.remove_delivered(batch.unwrap().delivered).unwrap();
    assert_eq!(store.next_due_ms(), None, "the recall is forgotten too");
}

#[test]
fn a_timer_whose_time_has_passed_is_the_next_one_whatever_was_delivered() {
    let mut store = open(&MemDisk::new(), 1_000);
    // The clock was hours ahead, and is right again.
    store.add(1, 10_000_000, b"", b"ahead").unwrap();
    let batch = store.due(10_000_000, ALL).unwrap();
    store.add(2, 50, b"", b"right").unwrap();
    store.remove_delivered(batch.delivered).unwrap();
    assert_eq!(store.due(49, ALL), None);
    assert_eq!(messages(store.due(50, ALL).as_ref()), [b"right"]);
}

/// Delivers all timers in batches of this size, and returns their positions.
fn drain(store: &mut TimerStore, count: usize) -> Vec<u64> {
    let mut positions = Vec::new();
    while let Some(batch) = store.due(i64::MAX, BatchLimit { count, ..ALL }) {
        positions.extend(batch.timers.iter().map(|timer| timer.position));
        store.remove_delivered(batch.delivered).unwrap();
        store.maintain().unwrap();
    }
    assert_eq!(store.pending_count(), 0);
    positions
}

#[test]
fn the_recalls_of_one_due_time_are_not_read_again_for_each_batch() {
    const TIMERS: u64 = 4_000;
    for journal_bytes in [20_000, TimerStore::JOURNAL_BYTES] {
        let mut store = open(&MemDisk::new(), journal_bytes);
        for number in 1..=TIMERS {
            let key = number.to_le_bytes();
            store.add(2 * number, 7, &key, b"message").unwrap();
            match number % 4 {
                1 => store.cancel(2 * number + 1, 7, &key).unwrap(),
                3 => store.cancel_one(2 * number + 1, 7, &key, b"message").unwrap(),
                _ => {}
            }
            store.maintain().unwrap();
        }
        VISITS.set(0);
        assert!(drain(&mut store, 20).into_iter().eq((4..=2 * TIMERS).step_by(4)));
        assert!(VISITS.get() < 8 * TIMERS, "{} visits", VISITS.get());
    }
}

#[test]
fn a_recall_with_a_fingerprint_cancels_one_earlier_timer_whatever_the_batches_and_files() {
    for seed in sample(7, 0..60) {
        let mut random = Rng::with_seed(seed);
        let mut store = open(&MemDisk::new(), random.u64(200..8_000));
        let mut pending = Vec::new();
        for position in 1..200 {
            let timer = (random.i64(0..2), [random.u8(..2)], [random.u8(..2)]);
            let (due_ms, key, message) = timer;
            if random.u8(..5) < 3 {
                store.add(position, due_ms, &key, &message).unwrap();
                pending.push((timer, position));
            } else {
                store.cancel_one(position, due_ms, &key, &message).unwrap();
                if let Some(first) = pending.iter().position(|(other, _)| *other == timer) {
                    pending.remove(first);
                }
            }
            store.maintain().unwrap();
        }
        pending.sort_by_key(|((due_ms, ..), _)| *due_ms);
        let expected: Vec<u64> = pending.iter().map(|(_, position)| *position).collect();
        assert_eq!(store.snapshot().map(|timer| timer.position).collect::<Vec<_>>(), expected, "seed {seed}");
        assert_eq!(drain(&mut store, random.usize(1..9)), expected, "seed {seed}");
    }
}

/// One call of the owner.
#[derive(Debug, Clone)]
enum Call {
    Add {
        due_ms: i64,
        key: u8,
        size: usize,
    },
    Cancel {
        due_ms: i64,
        key: u8,
    },
    /// Fetches a batch.
    Due {
        now_ms: i64,
        count: usize,
    },
    /// Removes the fetched batch.
    RemoveDelivered,
    Sync,
    Maintain,
}

fn calls(random: &mut Rng, count: usize) -> Vec<Call> {
    let call = |random: &mut Rng| match random.u8(..20) {
        0..=8 => {
            Call::Add { due_ms: random.i64(0..40), key: random.u8(..4), size: [0, 10, 90][random.usize(..3)] }
        }
        9 | 10 => Call::Cancel { due_ms: random.i64(0..40), key: random.u8(..4) },
        11 | 12 => Call::Due { now_ms: random.i64(0..45), count: random.usize(1..6) },
        13 | 14 => Call::RemoveDelivered,
        15 => Call::Sync,
        _ => Call::Maintain,
    };
    (0..count).map(|_| call(random)).collect()
}

/// What must be in a store, as a list.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    position: u64,
    timers: Vec<Timer>,
}

/// Plays calls on a store and on the model.
#[derive(Default)]
struct ModelRunner {
    model: Model,
    batch: Option<DueBatch>,
}

impl ModelRunner {
    fn call(&mut self, call: &Call, stores: &mut [&mut TimerStore]) -> Result<(), TimerError> {
        let position = self.model.position + 1;
        match call {
            Call::Add { due_ms, key, size } => {
                let message = vec![position as u8; *size];
                self.model.position = position;
                let (key, message) = (Bytes::copy_from_slice(&[*key]), Bytes::from(message));
                let timer = Timer { due_ms: *due_ms, position, key, message };
                let at = self.model.timers.partition_point(|other| other.due_ms <= *due_ms);
                self.model.timers.insert(at, timer.clone());
                stores
                    .iter_mut()
                    .try_for_each(|store| store.add(position, *due_ms, &timer.key, &timer.message))
            }
            Call::Cancel { due_ms, key } => {
                self.model.position = position;
                self.model.timers.retain(|timer| timer.due_ms != *due_ms || timer.key[..] != [*key]);
                stores.iter_mut().try_for_each(|store| store.cancel(position, *due_ms, &[*key]))
            }
            Call::Due { now_ms, count } => {
                self.batch = stores[0].due(*now_ms, BatchLimit { count: *count, bytes: 200 });
                Ok(())
            }
            Call::RemoveDelivered => {
                let Some(batch) = self.batch.take() else { return Ok(()) };
                self.model.timers.retain(|timer| {
                    batch.timers.iter().all(|delivered| delivered.position != timer.position)
                });
                stores.iter_mut().try_for_each(|store| store.remove_delivered(batch.delivered))
            }
            Call::Sync => stores.iter_mut().try_for_each(|store| store.sync()),
            Call::Maintain => stores[0].maintain().map(drop),
        }
    }
}

#[test]
fn replicas_with_the_same_calls_hold_the_same_timers_whatever_their_files_look_like() {
    for seed in sample(6, 0..12) {
        let mut random = Rng::with_seed(seed);
        let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
        let [mut small, mut large, mut lazy] =
            [(0, 300), (1, 5_000), (2, 300)].map(|(nth, bytes)| open(&disks[nth], bytes));
        let mut runner = ModelRunner::default();
        for (nth, call) in calls(&mut random, 1_500).iter().enumerate() {
            runner.call(call, &mut [&mut small, &mut large, &mut lazy]).unwrap();
            large.maintain().unwrap();
            if nth % 200 == 0 {
                while lazy.maintain().unwrap() {}
            }
            if nth % 400 == 7 {
                small.sync().unwrap();
                drop(small);
                small = open(&disks[0], 300);
            }
            if nth % 20 == 0 {
                assert_eq!(content(&small), runner.model.timers, "seed {seed}, call {nth}: {call:?}");
            }
        }
        assert_eq!(content(&large), runner.model.timers, "seed {seed}");
        assert_eq!(content(&lazy), runner.model.timers, "seed {seed}");
    }
}

#[test]
fn a_power_cut_at_any_write_leaves_what_some_call_since_the_last_sync_had_made() {
    for seed in sample(2, 0..2) {
        let calls = calls(&mut Rng::with_seed(seed), 250);
        let mut changes = 0;
        loop {
            let disk = MemDisk::new();
            let mut store = open(&disk, 300);
            disk.power_off_after(changes);
            let mut runner = ModelRunner::default();
            // The states that recovery may find: all since the last successful sync.
            let mut possible = vec![runner.model.clone()];
            let failed = calls.iter().any(|call| {
                let result = runner.call(call, &mut [&mut store]);
                if result.is_ok() && matches!(call, Call::Sync) {
                    possible.clear();
                }
                possible.push(runner.model.clone());
                result.is_err()
            });
            disk.crash_with(seed * 1_000 + changes);
            let mut store = open(&disk, 300);
            let found = Model { position: store.position(), timers: content(&store) };
            assert!(possible.contains(&found), "seed {seed}, cut after {changes} changes: {found:?}");
            // The recovered store keeps working.
            store.add(found.position + 1, 7, b"", b"next").unwrap();
            store.sync().unwrap();
            while store.maintain().unwrap() {}
            drop(store);
            disk.crash();
            assert_eq!(content(&open(&disk, 300)).len(), found.timers.len() + 1);
            if !failed {
                break;
            }
            changes += 1;
        }
        assert!(changes > 200, "there were only {changes} changes to cut at");
    }
}

#[test]
fn a_store_that_is_filled_from_copies_holds_the_same_timers_without_the_recalled_ones() {
    let mut random = Rng::with_seed(3);
    let mut first = open(&MemDisk::new(), 300);
    let mut runner = ModelRunner::default();
    calls(&mut random, 400).iter().for_each(|call| runner.call(call, &mut [&mut first]).unwrap());
    let snapshot = first.snapshot();
    let mut range = LogRange { rebuilt_from: snapshot.position(), complete_from: 0 };
    let disk = MemDisk::new();
    let mut second = open(&disk, 300);
    second.add(1, 5, b"", b"of another log").unwrap();
    second.clear(snapshot.position(), range).unwrap();
    // Both stores take more calls while the copies are added, some of them twice. No copied timer is delivered
    // meanwhile.
    let later = calls(&mut random, 400).into_iter().filter(|call| !matches!(call, Call::RemoveDelivered));
    later.for_each(|call| runner.call(&call, &mut [&mut first, &mut second]).unwrap());
    for copy in snapshot.collect::<Vec<_>>().iter().rev() {
        second.add_copy(copy.position, copy.due_ms, &copy.key, &copy.message).unwrap();
        if copy.position % 3 == 0 {
            second.rotate_journal().unwrap();
            second.add_copy(copy.position, copy.due_ms, &copy.key, &copy.message).unwrap();
        }
    }
    assert!(content(&second) == runner.model.timers);
    range.rebuilt_from = 0;
    second.advance(10_000, range).unwrap();
    second.sync().unwrap();
    drop(second);
    disk.crash();
    let second = open(&disk, 300);
    assert_eq!((second.position(), second.range()), (10_000, range));
    assert!(content(&second) == runner.model.timers);
}

#[test]
fn a_full_disk_loses_nothing_and_is_tried_again() {
    let disk = MemDisk::new();
    let mut store = open(&disk, 300);
    let mut position = 0;
    disk.set_capacity(Some(4_000));
    let error = loop {
        position += 1;
        let result = store
            .add(position, 1_000 - position as i64, b"", &[1; 50])
            .and_then(|()| store.sync())
            .and_then(|()| store.maintain());
        if let Err(error) = result {
            break error;
        }
    };
    assert!(error.is_full(), "{error}");
    disk.set_capacity(None);
    store.add(position, 1_000 - position as i64, b"", &[1; 50]).unwrap();
    store.sync().unwrap();
    while store.maintain().unwrap() {}
    assert_eq!(content(&store).len() as u64, position);
    drop(store);
    disk.crash();
    assert_eq!(content(&open(&disk, 300)).len() as u64, position);
}

#[test]
fn a_run_that_would_fill_the_disk_is_postponed() {
    let disk = MemDisk::new();
    let mut store = open(&disk, 300);
    (1..=20).for_each(|position| store.add(position, 7, b"", &[1; 60]).unwrap());
    store.sync().unwrap();
    disk.set_capacity(Some(3_000));
    assert!(!store.maintain().unwrap());
    disk.set_capacity(None);
    assert!(store.maintain().unwrap());
    assert_eq!(content(&store).len(), 20);
}

#[test]
fn many_timers_use_few_files_and_delivered_ones_free_their_space() {
    let disk = MemDisk::new();
    let mut store = open(&disk, 1_000);
    let files = || disk.list(Path::new("/timers")).unwrap();
    let mut random = Rng::with_seed(5);
    for position in 1..=20_000 {
        store.add(position, random.i64(0..1_000_000), b"key", &[7; 20]).unwrap();
        store.maintain().unwrap();
    }
    while store.maintain().unwrap() {}
    assert!(files().len() < 40, "{}", files().len());
    store.sync().unwrap();
    drop(store);
    let mut store = open(&disk, 1_000);
    assert_eq!(store.pending_count(), 20_000);
    let mut last = 0;
    let mut count = 0;
    while let Some(batch) = store.due(1_000_000, BatchLimit { count: 500, bytes: 100_000 }) {
        assert!(batch.timers.iter().all(|timer| std::mem::replace(&mut last, timer.due_ms) <= timer.due_ms));
        count += batch.timers.len();
        store.remove_delivered(batch.delivered).unwrap();
        while store.maintain().unwrap() {}
    }
    store.rotate_journal().unwrap();
    while store.maintain().unwrap() {}
    let left: u64 = files().iter().map(|file| file.bytes).sum();
    assert_eq!((count, store.pending_count()), (20_000, 0));
    assert!(left < 2_000, "{left} bytes for no timers");
}

#[test]
fn a_full_disk_keeps_a_store_from_being_cleared_and_changes_nothing() {
    let disk = MemDisk::new();
    let mut store = open(&disk, 300);
    for position in 1..=20 {
        store.add(position, 7, b"", &[1; 60]).unwrap();
        store.maintain().unwrap();
    }
    let before = (content(&store), store.position(), store.range());
    disk.set_capacity(Some(0));
    let error = store.clear(3, LogRange { rebuilt_from: 3, complete_from: 0 }).unwrap_err();
    assert!(error.is_full(), "{error}");
    assert_eq!((content(&store), store.position(), store.range()), before);
    disk.set_capacity(None);
    store.clear(3, LogRange { rebuilt_from: 3, complete_from: 0 }).unwrap();
    assert_eq!((content(&store).len(), store.position()), (0, 3));
}

#[test]
fn a_power_cut_at_any_step_of_reading_the_log_again_loses_no_timer() {
    const COUNT: u64 = 30;
    let fill = |store: &mut TimerStore| {
        (1..=COUNT).try_for_each(|position| store.add(position, 7, b"key", &[position as u8; 60]))
    };
    let mut changes = 0;
    loop {
        let disk = MemDisk::new();
        let mut store = open(&disk, 1_000);
        fill(&mut store).unwrap();
        store.rotate_journal().unwrap();
        drop(store);
        let files = disk.list(Path::new("/timers")).unwrap();
        let run = files.iter().find(|file| file.name.ends_with("run")).unwrap();
        disk.corrupt(&Path::new("/timers").join(&run.name), 50);
        let mut store = open(&disk, 1_000);
        assert!(store.corrupt_bytes() > 0);
        disk.power_off_after(changes);
        let rebuilt = store
            .clear(0, LogRange::default())
            .and_then(|()| fill(&mut store))
            .and_then(|()| store.sync())
            .and_then(|()| store.maintain());
        drop(store);
        disk.crash_with(changes);
        let mut store = open(&disk, 1_000);
        if store.corrupt_bytes() == 0 {
            fill(&mut store).unwrap();
            assert_eq!(content(&store).len() as u64, COUNT, "cut after {changes} changes");
        }
        if rebuilt.is_ok() {
            return assert_eq!(store.corrupt_bytes(), 0);
        }
        changes += 1;
    }
}
