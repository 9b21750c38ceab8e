//! A store with very many queues closes without their files, and the next start has every message.

use std::sync::Arc;

use disk::{Disk, Segments};
use store::{FlushDiskType, MessageStore};

use crate::modes::{apply_entries, open_on, raft_log};
use crate::rig::{Rig, exists, request};

/// More than a complete close takes on, which is 16 in this rig.
const MANY: u32 = 40;

struct Replica {
    rig: Rig,
    segments: Arc<Segments>,
    store: Arc<MessageStore>,
    queues: u32,
}

impl Replica {
    /// Each queue has two messages, which are in its files if `is_written`, and one more that is only in memory.
    fn with(queues: u32, is_written: bool) -> Self {
        let rig = Rig::buffering_units(FlushDiskType::Async);
        let segments = raft_log(&rig);
        let store = open_on(&rig, &segments);
        let replica = Self { rig, segments, store, queues };
        replica.apply(2);
        if is_written {
            replica.store.write_out_queues().unwrap();
        }
        replica.store.checkpoint().unwrap();
        replica.apply(1);
        replica
    }

    fn apply(&self, count: u64) {
        let end = apply_entries(&self.segments, &self.store, &Vec::from_iter(0..self.queues), count);
        self.segments.sync(0, end).unwrap();
        self.store.log_flushed(end);
    }

    /// Closes as a replica does, and returns how many changes of the disk that took.
    fn close(&self) -> u64 {
        let before = self.rig.disk.changes();
        self.store.shorten_close();
        self.store.checkpoint_at(self.store.moment(|| ()).0).unwrap();
        self.store.close().unwrap();
        self.rig.disk.changes() - before
    }

    /// Opens the store again, and applies the log behind its checkpoint. Returns the position of that checkpoint too.
    fn reopen(self) -> (Self, u64) {
        let Self { rig, store, queues, .. } = self;
        let end = store.applied();
        drop(store);
        let segments = raft_log(&rig);
        let store = open_on(&rig, &segments);
        let found = store.applied();
        store.apply_log(found, end, &|_| None).unwrap();
        store.log_flushed(end);
        (Self { rig, segments, store, queues }, found)
    }

    fn assert_messages(&self, count: u64) {
        for queue_id in 0..self.queues {
            let mut offset = 0;
            while offset < count {
                let read = self.store.read(&request("T", queue_id, offset)).unwrap();
                assert!(!read.slices.is_empty(), "queue {queue_id} at {offset}");
                offset = read.next_begin_offset;
            }
            assert_eq!(self.store.max_offset("T", queue_id), count);
        }
    }

    fn buffers_units(&self) -> bool {
        let ends = disk::read_whole(&self.rig.disk, "/raft/queueends".as_ref());
        ends.unwrap().unwrap().starts_with(b"TRIQEND3")
    }

    /// Whether the store takes its last run for a crash.
    fn is_after_crash(&self) -> bool {
        self.store.unanswered_before(self.store.applied()).unwrap() < self.store.applied()
    }
}

#[test]
fn a_short_close_changes_as_few_files_with_ten_times_the_queues() {
    for is_written in [false, true] {
        let [few, many] = [MANY, 10 * MANY].map(|queues| Replica::with(queues, is_written).close());
        assert_eq!(few, many);
    }
}

#[test]
fn the_start_after_a_short_close_reads_no_log_and_sees_no_crash() {
    for is_written in [false, true] {
        let replica = Replica::with(MANY, is_written);
        replica.close();
        assert!(replica.buffers_units());
        replica.rig.disk.crash();
        let (replica, found) = replica.reopen();
        assert_eq!((found, replica.is_after_crash()), (replica.store.applied(), false));
        replica.assert_messages(3);
    }
}

#[test]
fn a_close_with_few_queues_is_complete() {
    let replica = Replica::with(16, false);
    replica.close();
    assert!(!replica.buffers_units());
}

#[test]
fn a_short_close_leaves_the_blanking_after_a_kill_to_the_next_run() {
    let replica = Replica::with(MANY, true);
    let without_kill = Replica::with(MANY, true).close();
    let (replica, _) = replica.reopen();
    assert!(replica.is_after_crash());
    assert!(replica.close() < without_kill + u64::from(MANY), "no change for each queue");
    let (replica, _) = replica.reopen();
    assert!(!replica.is_after_crash());
    replica.assert_messages(3);
    // Blanking cuts a file and extends it again.
    let complete = |replica: &Replica| {
        let before = replica.rig.disk.changes();
        replica.store.close().unwrap();
        replica.rig.disk.changes() - before
    };
    let never_killed = Replica::with(MANY, true);
    never_killed.close();
    assert!(complete(&replica) >= complete(&never_killed.reopen().0) + 2 * u64::from(MANY));
}

#[test]
fn a_power_cut_at_any_step_of_a_short_close_loses_nothing() {
    for steps in 0..=Replica::with(MANY, true).close() {
        let replica = Replica::with(MANY, true);
        replica.rig.disk.power_off_after(steps);
        replica.store.shorten_close();
        let _ = replica.store.close();
        replica.rig.disk.crash_with(steps);
        let (replica, _) = replica.reopen();
        replica.apply(1);
        replica.assert_messages(4);
    }
}

/// A backup leaves them out.
#[test]
fn a_copy_without_the_files_of_queues_has_every_message() {
    for is_written in [false, true] {
        let replica = Replica::with(MANY, is_written);
        replica.close();
        replica.rig.disk.remove_dir_all("/raft/consumequeue".as_ref()).unwrap();
        replica.reopen().0.assert_messages(3);
    }
}

#[test]
fn a_short_close_does_not_wait_for_retention_and_the_next_run_completes_it() {
    let replica = Replica::with(MANY, true);
    replica.store.skip_to(replica.segments.segment_bytes());
    replica.apply(1);
    replica.segments.drop_before(replica.segments.segment_bytes()).unwrap();
    replica.store.shorten_close();
    replica.store.trim_to_log().unwrap();
    assert_eq!(replica.store.min_offset("T", 0), 0);
    replica.close();
    let (replica, found) = replica.reopen();
    assert_eq!(found, replica.store.applied());
    assert!((0..MANY).all(|queue_id| replica.store.min_offset("T", queue_id) == 3));
}

/// Each queue has one message, which a consumer has seen before it was synced.
fn classic(queues: u32) -> Rig {
    let rig = Rig::buffering_units(FlushDiskType::Async);
    (0..queues).for_each(|queue_id| _ = rig.send("T", queue_id, b"first"));
    (0..queues).for_each(|queue_id| assert_eq!(rig.drain("T", queue_id).len(), 1));
    rig
}

fn close_classic(rig: &Rig) -> u64 {
    rig.store().flush().unwrap();
    let before = rig.disk.changes();
    rig.store().shorten_close();
    rig.store().close().unwrap();
    rig.disk.changes() - before
}

#[test]
fn a_classic_store_closes_as_fast_with_ten_times_the_queues_and_leaves_no_gap() {
    let [few, mut many] = [MANY, 10 * MANY].map(classic);
    assert!(close_classic(&many) < close_classic(&few) + u64::from(MANY), "no change for each queue");
    many.power_cut(1);
    for queue_id in 0..10 * MANY {
        many.send("T", queue_id, b"second");
        assert_eq!(many.drain("T", queue_id), [(0, b"first".to_vec()), (1, b"second".to_vec())]);
    }
}

/// RocketMQ trusts the files of the queues unless it finds `abort`.
#[test]
fn a_classic_store_looks_closed_to_rocketmq_only_with_every_unit_in_its_files() {
    let mut rig = classic(MANY);
    close_classic(&rig);
    assert!(exists(&rig.disk, "/store/abort"));
    rig.config.checkpoint_queues = 100_000_000;
    rig.open();
    close_classic(&rig);
    assert!(!exists(&rig.disk, "/store/abort"));
    assert_eq!(rig.disk.list("/store/consumequeue/T".as_ref()).unwrap().len(), MANY as usize);
}
