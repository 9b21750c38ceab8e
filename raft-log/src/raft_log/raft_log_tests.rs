//! Tests of `raft_log` that need its private parts.

use std::collections::BTreeMap;

use super::*;
use crate::Role;
use crate::storage::flush::FlushMode;
use crate::test_replica::{SEGMENT_BYTES, TestReplica, wait_until};

/// Two other members, which cannot be reached.
fn others() -> BTreeMap<u64, Member> {
    let member = |node| (node, Member::new("127.0.0.1:1".to_owned(), u128::from(node)));
    [1, 3].map(member).into()
}

/// A replica whose last run had this mode and was killed; the machine is up again.
async fn killed(flush: FlushMode) -> TestReplica {
    let test = TestReplica::new(2);
    test.set_boot_id("boot 1");
    test.write_log(others(), 10);
    drop(test.start(flush).await.unwrap());
    test.set_boot_id("boot 2");
    test
}

#[tokio::test]
async fn a_start_that_failed_half_way_still_records_that_the_power_was_lost() {
    for step in 0.. {
        let test = killed(FlushMode::Async).await;
        test.disk.power_off_after(step);
        let is_started = test.start(FlushMode::Async).await.is_ok();
        test.disk.crash();
        test.set_boot_id("boot 2");
        let (log, _) = test.start(FlushMode::Async).await.unwrap();
        assert!(log.replica.eligibility.is_missing_entries(), "step {step}");
        if is_started {
            break;
        }
    }
}

#[tokio::test]
async fn what_lost_power_may_have_taken_depends_on_the_mode_that_it_was_written_in() {
    for now in [FlushMode::Sync, FlushMode::Async] {
        for (before, is_missing_entries) in [(FlushMode::Async, true), (FlushMode::Sync, false)] {
            let (log, _) = killed(before).await.start(now).await.unwrap();
            assert_eq!(
                log.replica.eligibility.is_missing_entries(),
                is_missing_entries,
                "{before:?} {now:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_group_of_one_votes_for_itself_after_its_power_was_lost() {
    let test = TestReplica::new(2);
    test.set_boot_id("boot 1");
    test.write_log(BTreeMap::new(), 10);
    drop(test.start(FlushMode::Async).await.unwrap());
    test.set_boot_id("boot 2");
    let (log, _) = test.start(FlushMode::Async).await.unwrap();
    wait_until("it leads", || (log.status().borrow().role == Role::Leader).then_some(())).await;
}

/// Where the retention tests expire the log.
const EXPIRY_POSITION: u64 = 2 * SEGMENT_BYTES;

/// A replica with a few segments, and a boundary kept for each.
async fn segmented(test: &TestReplica) -> RaftLog {
    let (log, _) = test.start(FlushMode::Sync).await.unwrap();
    let newest = log.replica.log.segments().segment_start(log.replica.log.end());
    let boundary = || Some(log.replica.snapshots.boundary_snapshot_before(newest)?.next_position);
    wait_until("everything is applied", || (log.applied().0 == Some(60)).then_some(())).await;
    wait_until("the boundaries are kept", || boundary().filter(|boundary| *boundary == newest)).await;
    log
}

fn written_replica() -> TestReplica {
    let test = TestReplica::new(2);
    test.write_log(others(), 60);
    test
}

#[tokio::test]
async fn retention_hides_what_an_earlier_call_left_visible_before_it_unlinks_segments() {
    let log = segmented(&written_replica()).await;
    // As if that call had ended between the snapshot and the purge.
    let boundary = log.replica.snapshots.boundary_snapshot_before(EXPIRY_POSITION).unwrap();
    log.replica.snapshots.save(&boundary).unwrap();
    log.expire_before(EXPIRY_POSITION).await.unwrap();
    assert_eq!(
        (log.first_position(), log.replica.log.start_cursor().position),
        (EXPIRY_POSITION, EXPIRY_POSITION)
    );
}

#[tokio::test]
async fn retention_cut_short_anywhere_leaves_a_log_that_starts_and_expires_what_it_should_have() {
    for step in 0.. {
        let test = written_replica();
        let log = segmented(&test).await;
        test.disk.power_off_after(step);
        let is_done = log.expire_before(EXPIRY_POSITION).await.is_ok();
        drop(log);
        test.disk.crash();
        let log = segmented(&test).await;
        assert!(log.replica.log.start_cursor().position >= log.first_position(), "step {step}");
        log.expire_before(EXPIRY_POSITION).await.unwrap();
        assert_eq!(
            (log.first_position(), log.replica.log.start_cursor().position),
            (EXPIRY_POSITION, EXPIRY_POSITION),
            "step {step}"
        );
        if is_done {
            break;
        }
    }
}

#[tokio::test]
async fn a_disk_without_space_for_retentions_snapshot_does_not_stop_the_log() {
    let test = written_replica();
    let log = segmented(&test).await;
    test.disk.fail_write(1, std::io::ErrorKind::StorageFull);
    assert!(log.expire_before(EXPIRY_POSITION).await.is_err());
    assert_ne!(log.status().borrow().role, Role::Stopped);
    log.expire_before(EXPIRY_POSITION).await.unwrap();
    assert_eq!(log.first_position(), EXPIRY_POSITION);
}
