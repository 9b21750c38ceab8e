//! Tests of `log`.

use std::assert_matches;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use disk::DiskError;
use doubles::MemDisk;
use runtime::Clock;

use super::*;
use crate::storage::entry::{EntryContent, NewEntry, StoredEntry};
use crate::storage::flush::{FlushMode, OnFlushed};
use crate::storage::manifest::ManifestSpec;
use crate::test_replica::{Noop, records};

#[path = "log_checkpoint_tests.rs"]
mod checkpoints;

const SEGMENT_BYTES: u64 = 1024;

fn id(term: u64, index: u64) -> EntryId {
    EntryId { term, node: 1, index }
}

fn entry(term: u64, index: u64) -> NewEntry {
    // Different sizes, so that segments end with different gaps.
    NewEntry { id: id(term, index), content: records(index as u8, 20 + (index * 37 % 150) as usize) }
}

fn open_with(disk: &MemDisk, flush: FlushMode, on_flushed: OnFlushed) -> Result<LocalLog, LogError> {
    open_on(Runtime::system(), disk, flush, on_flushed)
}

fn open_on(
    runtime: Runtime,
    disk: &MemDisk,
    flush: FlushMode,
    on_flushed: OnFlushed,
) -> Result<LocalLog, LogError> {
    open_sized(runtime, disk, SEGMENT_BYTES, flush, on_flushed)
}

fn open_sized(
    runtime: Runtime,
    disk: &MemDisk,
    segment_bytes: u64,
    flush: FlushMode,
    on_flushed: OnFlushed,
) -> Result<LocalLog, LogError> {
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let segments = Arc::new(Segments::open(shared.clone(), "/commitlog".into(), segment_bytes)?);
    LocalLog::open(LogOptions {
        node: 0,
        runtime,
        disk: shared,
        directory: "/raft".into(),
        segments,
        spec: ManifestSpec { group: "g".to_owned(), node: 1, segment_bytes, prefix_end: 0 },
        flush,
        flush_interval: Duration::from_secs(3600),
        on_flushed,
    })
}

fn open(disk: &MemDisk) -> Result<LocalLog, LogError> {
    open_with(disk, FlushMode::Sync, Box::new(|_| {}))
}

fn append(log: &LocalLog, term: u64, indexes: Range<u64>) -> Result<(), LogError> {
    let entries: Vec<_> = indexes.map(|index| entry(term, index)).collect();
    log.append(entries, &mut Noop, |_| {})?;
    log.flush().map(|_| ())
}

/// All visible entries, read back and checked.
fn ids(log: &LocalLog) -> Vec<EntryId> {
    let entries = log.read(0..u64::MAX, usize::MAX, Ok).unwrap();
    entries.iter().map(|entry| EntryHeader::check(&entry.bytes).unwrap().id).collect()
}

/// A step of the crash test.
#[derive(Debug, Clone)]
enum Operation {
    Append(u64, Range<u64>),
    TruncateAfter(EntryId),
    Vote(u64),
    Commit(EntryId),
    Purge(EntryId),
    Checkpoints,
    Reset(EntryId, u64),
}

fn history() -> Vec<Operation> {
    vec![
        Operation::Vote(1),
        Operation::Append(1, 0..3),
        Operation::Commit(id(1, 1)),
        Operation::Append(1, 3..12),
        Operation::Checkpoints,
        Operation::Append(1, 12..30),
        Operation::Checkpoints,
        Operation::Vote(2),
        Operation::TruncateAfter(id(1, 9)),
        Operation::Append(2, 10..14),
        Operation::Checkpoints,
        Operation::Purge(id(1, 5)),
        Operation::TruncateAfter(id(2, 12)),
        Operation::Checkpoints,
        Operation::Append(3, 13..25),
        Operation::Commit(id(3, 20)),
        Operation::Checkpoints,
        Operation::Purge(id(3, 14)),
        Operation::Checkpoints,
        Operation::Vote(4),
        Operation::Reset(id(5, 100), 8 * SEGMENT_BYTES),
        Operation::Append(5, 101..110),
        Operation::Checkpoints,
    ]
}

/// The state that must be there after a crash.
#[derive(Debug, Default, Clone)]
struct Model {
    entries: Vec<EntryId>,
    purged: Option<EntryId>,
    vote: Option<u64>,
}

impl Model {
    fn perform(&mut self, operation: &Operation) {
        match operation {
            Operation::Append(term, indexes) => {
                self.entries.extend(indexes.clone().map(|index| id(*term, index)))
            }
            Operation::TruncateAfter(last) => self.entries.retain(|entry| entry.index <= last.index),
            Operation::Vote(term) => self.vote = Some(*term),
            Operation::Commit(_) | Operation::Checkpoints => {}
            Operation::Purge(up_to) => {
                self.purged = Some(*up_to);
                self.entries.retain(|entry| entry.index > up_to.index);
            }
            Operation::Reset(last, _) => {
                self.purged = Some(*last);
                self.entries.clear();
            }
        }
    }

    /// Whether a log has this state, or an intermediate state of `operation`.
    fn allows(&self, log: &LocalLog, operation: &Operation) -> bool {
        let mut after = self.clone();
        after.perform(operation);
        let (found, purged, vote) = (ids(log), log.purged(), log.vote().map(|vote| vote.term));
        let is_known_vote = vote == self.vote || vote == after.vote;
        let is_between = match operation {
            // Some of the new entries may be there, or some of the truncated ones may be left.
            Operation::Append(..) => after.entries.starts_with(&found) && found.len() >= self.entries.len(),
            Operation::TruncateAfter(_) => {
                self.entries.starts_with(&found) && found.len() >= after.entries.len()
            }
            _ => {
                (purged == self.purged && found == self.entries)
                    || (purged == after.purged && found == after.entries)
            }
        };
        is_known_vote && is_between
    }
}

fn perform(log: &LocalLog, operation: &Operation) -> Result<(), LogError> {
    match operation.clone() {
        Operation::Append(term, indexes) => append(log, term, indexes),
        Operation::TruncateAfter(last) => log.truncate_after(Some(last)),
        Operation::Vote(term) => log.save_vote(Vote { term, node: 1, is_committed: false }),
        Operation::Commit(id) => log.save_committed(Some(id)),
        Operation::Checkpoints => log.save_checkpoints(),
        Operation::Purge(up_to) => {
            log.purge(up_to)?;
            log.save_purged()
        }
        Operation::Reset(last, next_position) => {
            log.reset(ResetPoint { last, last_crc: 77, next_position, is_copied: false })
        }
    }
}

#[test]
fn a_power_cut_at_any_operation_keeps_what_was_durable_and_the_log_continues() {
    for seed in 0..4 {
        for step in 0.. {
            let disk = MemDisk::new();
            let log = open(&disk).unwrap();
            disk.power_off_after(step);
            let mut model = Model::default();
            let failed = history().into_iter().find(|operation| {
                let is_failed = perform(&log, operation).is_err();
                if !is_failed {
                    model.perform(operation);
                }
                is_failed
            });
            drop(log);
            let Some(operation) = failed else { break };
            if seed == 0 {
                disk.crash()
            } else {
                disk.crash_with(seed)
            }
            let log =
                open(&disk).unwrap_or_else(|error| panic!("seed {seed} step {step} {operation:?}: {error}"));
            assert!(
                model.allows(&log, &operation),
                "seed {seed} step {step} {operation:?}: {model:?}, found {:?} {:?} {:?}",
                ids(&log),
                log.purged(),
                log.vote()
            );
            let last = log.last().map_or(0, |last| last.index + 1);
            append(&log, 9, last..last + 20).unwrap();
            drop(log);
            disk.crash();
            let again = open(&disk).unwrap();
            assert_eq!(again.last(), Some(id(9, last + 19)), "seed {seed} step {step}");
        }
    }
}

#[test]
fn a_log_with_the_reused_files_of_an_earlier_release_opens_without_their_old_bytes() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..20).unwrap();
    let (end, old) = (log.end(), log.segments().read(0, SEGMENT_BYTES as usize).unwrap());
    let left = (SEGMENT_BYTES - end % SEGMENT_BYTES) as usize;
    log.segments().write_at(end, &[IoSlice::new(&old[..left])]).unwrap();
    log.segments().write_at(end + left as u64, &[IoSlice::new(&old)]).unwrap();
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!((ids(&log).len(), log.segments().end()), (20, end + left as u64));
    assert_eq!(log.segments().read(end, left).unwrap(), vec![0; left]);
}

#[test]
fn corruption_below_the_durable_watermark_is_an_error_and_a_torn_tail_is_truncated() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..20).unwrap();
    let (position, end) = (log.header(7).unwrap().unwrap().position, log.end());
    // A record that was written but never synced, after the durable watermark.
    let torn = [IoSlice::new(&[0x11; 80])];
    log.segments().write_at(end, &torn).unwrap();
    drop(log);
    assert_eq!(ids(&open(&disk).unwrap()).len(), 20);
    let segment = format!("/commitlog/{:020}", position - position % SEGMENT_BYTES);
    disk.corrupt(Path::new(&segment), position % SEGMENT_BYTES + 70);
    let error = open(&disk).unwrap_err();
    assert_matches!(error, LogError::Corrupt { position: found, durable } if found == position && durable == end, "{error}");
    disk.corrupt(Path::new(&segment), position % SEGMENT_BYTES + 70);
    assert_eq!(ids(&open(&disk).unwrap()).len(), 20, "nothing was cut meanwhile");
}

/// An entry's file, and its offset in it.
fn location_of(log: &LocalLog, index: u64) -> (String, u64) {
    let position = log.header(index).unwrap().unwrap().position;
    (format!("/commitlog/{:020}", position - position % SEGMENT_BYTES), position % SEGMENT_BYTES)
}

#[test]
fn stale_entries_after_a_truncation_are_never_taken_for_the_log() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..2).unwrap();
    append(&log, 3, 2..5).unwrap();
    let cut = log.header(2).unwrap().unwrap().position;
    let stale = log.read_raw(cut, 4096).unwrap();
    log.truncate_after(Some(id(1, 1))).unwrap();
    append(&log, 2, 2..3).unwrap();
    let end = log.end();
    // As if zeroing the tail had been lost. A leader of term 4 brought entry 2 of term 2: the stale entry 3 of term 3 then
    // has the right index, the right position, a good checksum and a term that may follow. Only the checksum of the entry
    // before shows that it is stale.
    let after = stale.slice((end - cut) as usize..);
    let found = EntryHeader::decode(&after).unwrap();
    assert_eq!((found.id, found.position), (id(3, 3), end));
    log.segments().write_at(end, &[IoSlice::new(&after)]).unwrap();
    drop(log);
    assert_eq!(ids(&open(&disk).unwrap()).last(), Some(&id(2, 2)));
}

#[test]
fn a_follower_refuses_entries_that_do_not_continue_its_log_byte_for_byte() {
    let (leader, follower) = (open(&MemDisk::new()).unwrap(), open(&MemDisk::new()).unwrap());
    append(&leader, 1, 0..6).unwrap();
    let sent = |range: Range<u64>| {
        let new =
            |entry: StoredEntry| NewEntry { id: entry.header.id, content: EntryContent::Stored(entry.bytes) };
        leader.read(range, usize::MAX, |entry| Ok(new(entry))).unwrap()
    };
    follower.append(sent(0..3), &mut Noop, |_| {}).unwrap();
    let skipped = follower.append(sent(4..5), &mut Noop, |_| {}).unwrap_err();
    assert_matches!(skipped, LogError::Diverged { index: 4, .. }, "{skipped}");
    let elsewhere = open(&MemDisk::new()).unwrap();
    append(&elsewhere, 2, 0..3).unwrap();
    let foreign = elsewhere.append(sent(3..4), &mut Noop, |_| {}).unwrap_err();
    assert_matches!(foreign, LogError::Diverged { what: "the previous entry's checksum", .. }, "{foreign}");
    follower.append(sent(3..6), &mut Noop, |_| {}).unwrap();
    assert_eq!(leader.read_raw(0, 1000).unwrap(), follower.read_raw(0, 1000).unwrap());
}

#[test]
fn after_a_flush_that_failed_nothing_is_reported_as_durable() {
    let disk = MemDisk::new();
    let outcomes: Arc<Mutex<Vec<Result<u64, DiskError>>>> = Arc::default();
    let reported = outcomes.clone();
    let log =
        open_with(&disk, FlushMode::Sync, Box::new(move |outcome| reported.lock().push(outcome))).unwrap();
    append(&log, 1, 0..2).unwrap();
    assert!(outcomes.lock().drain(..).all(|outcome| outcome.is_ok()));
    disk.fail_sync(1);
    log.append([entry(1, 2)], &mut Noop, |_| {}).unwrap();
    assert!(log.flush().is_err());
    log.append([entry(1, 3)], &mut Noop, |_| {}).unwrap();
    assert!(log.flush().is_err());
    assert_matches!(outcomes.lock().as_slice(), [Err(_)]);
}

#[test]
fn a_power_cut_is_distinguished_from_a_killed_process() {
    let disk = MemDisk::new();
    let boot = Path::new("/proc/sys/kernel/random/boot_id");
    disk.create_dir_all(boot.parent().unwrap()).unwrap();
    let set_boot = |id: &[u8]| disk.open(boot, disk::OpenMode::Create).unwrap().write_at(0, id).unwrap();
    set_boot(b"first");
    let run_log = || {
        let log = open_with(&disk, FlushMode::Async, Box::new(|_| {})).unwrap();
        log.record_start(FlushMode::Async).unwrap();
        log
    };
    assert!(!run_log().lost_power);
    assert!(!run_log().lost_power, "killed, but the machine stayed up");
    set_boot(b"other");
    let log = run_log();
    assert!(log.lost_power);
    log.close().unwrap();
    drop(log);
    set_boot(b"third");
    assert!(
        !open_with(&disk, FlushMode::Async, Box::new(|_| {})).unwrap().lost_power,
        "it was closed in order before"
    );
}

#[test]
fn entries_whose_sync_failed_are_durable_before_a_start_counts_them() {
    // In the segment that is there, and beyond it.
    for (appended, failures) in [(5..6, 0), (5..6, 2), (5..20, 0), (5..20, 2)] {
        let disk = MemDisk::new();
        let log = open(&disk).unwrap();
        append(&log, 1, 0..5).unwrap();
        disk.fail_sync(1);
        append(&log, 1, appended).unwrap_err();
        drop(log);
        for sync in 1..=failures {
            // The disk fails once more while the start writes them again.
            disk.fail_sync(sync);
            open(&disk).unwrap_err();
        }
        let log = open(&disk).unwrap();
        let recovered = ids(&log);
        assert!(recovered.len() > 5);
        drop(log);
        disk.crash();
        assert_eq!(ids(&open(&disk).unwrap()), recovered, "after {failures} more failures");
    }
}

#[test]
fn an_entry_that_the_disk_cannot_read_is_corrupt_and_never_truncated() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..20).unwrap();
    let lost = log.header(3).unwrap().unwrap().position;
    disk.make_unreadable(Path::new("/commitlog/00000000000000000000"), lost + 70..lost + 71);
    let is_corrupt = |error| matches!(error, LogError::Corrupt { position, .. } if position == lost);
    assert!(is_corrupt(log.read(0..9, usize::MAX, Ok).unwrap_err()));
    assert_eq!(log.read(4..9, usize::MAX, Ok).unwrap().len(), 5);
    drop(log);
    assert!(is_corrupt(open(&disk).unwrap_err()));
}

#[test]
fn an_append_without_space_leaves_the_log_as_it_was_and_may_be_repeated() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    append(&log, 1, 0..4).unwrap();
    let entries: Vec<_> = (4..20).map(|index| entry(1, index)).collect();
    let plan = log.plan(log.end_cursor(), entries, &mut Noop).unwrap();
    disk.set_capacity(Some(disk.space(Path::new("/")).unwrap().used + 100));
    for _ in 0..3 {
        assert!(log.write(&plan).unwrap_err().is_full());
        assert_eq!(ids(&log).len(), 4);
        log.save_vote(Vote { term: 2, node: 1, is_committed: false }).unwrap();
    }
    // As after a crash during an append, some of it may be there.
    assert!((4..20).contains(&ids(&open(&disk).unwrap()).len()), "a start needs no room");
    disk.set_capacity(None);
    log.write(&plan).unwrap();
    log.commit(plan, |_| {});
    assert_eq!(ids(&log).len(), 20);
}

#[test]
fn a_vote_is_durable_and_that_it_was_won_costs_no_sync() {
    let disk = MemDisk::new();
    let log = open(&disk).unwrap();
    let vote = |term, is_committed| Vote { term, node: 2, is_committed };
    let before = disk.syncs();
    log.save_vote(vote(3, false)).unwrap();
    let voted = disk.syncs();
    assert!(voted > before);
    log.save_vote(vote(3, true)).unwrap();
    assert_eq!((disk.syncs(), log.vote()), (voted, Some(vote(3, true))));
    drop(log);
    disk.crash();
    let log = open(&disk).unwrap();
    assert_eq!(log.vote().map(|vote| vote.term), Some(3));
    log.save_vote(vote(4, false)).unwrap();
    drop(log);
    disk.crash();
    assert_eq!(open(&disk).unwrap().vote(), Some(vote(4, false)));
}

/// A clock that the test sets.
#[derive(Debug, Default)]
struct WallClock(AtomicI64);

impl Clock for WallClock {
    fn now(&self) -> Instant {
        Instant::now()
    }
    fn unix_ms(&self) -> i64 {
        self.0.load(Ordering::SeqCst)
    }
    fn hour(&self) -> u8 {
        0
    }
}

#[test]
fn a_clock_that_was_wrong_for_a_while_leaves_no_trace_in_later_entries() {
    const HOURS: i64 = 3_600_000;
    let (disk, clock) = (MemDisk::new(), Arc::new(WallClock::default()));
    let open =
        || open_on(Runtime::with_clock(clock.clone()), &disk, FlushMode::Sync, Box::new(|_| {})).unwrap();
    let log = open();
    for (index, hour) in [(0, 100), (1, 108), (2, 101)] {
        clock.0.store(hour * HOURS, Ordering::SeqCst);
        append(&log, 1, index..index + 1).unwrap();
        assert_eq!(log.header(index).unwrap().unwrap().timestamp, (hour * HOURS) as u64);
    }
    drop(log);
    append(&open(), 2, 3..4).unwrap();
    assert_eq!(open().header(3).unwrap().unwrap().timestamp, (101 * HOURS) as u64);
}
