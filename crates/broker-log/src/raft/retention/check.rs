//! The periodic check: asks the members for their reports, moves the start of the group's log, and brings this replica's log to it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{Bug, planted};
use tokio::sync::Notify;

use super::backfill::Backfill;
use super::decision::Reports;
use super::deletion::{delete, recall_start};
use super::eviction::Eviction;
use super::reporting::{Expired, collect};
use crate::raft::members::questions::Question;
use crate::raft::replica::RaftReplica;
use crate::raft::retention::log_start::LogStart;
use crate::{BrokerLog, LogError, OperationError, ReplicaError, change};

/// How long the leader waits for the log to record its decision, before its report carries it.
const RECORDED_WITHIN: Duration = Duration::from_secs(1);
/// How long the leader may take for a deletion that an operator waits for.
const DECIDED_WITHIN: Duration = Duration::from_secs(4);
/// How long such a deletion waits for the followers to apply a shorter retention, and how often it asks them.
const AGREED_WITHIN: Duration = Duration::from_secs(1);
const AGREEMENT_PAUSE: Duration = Duration::from_millis(20);
/// The pause between the checks of an incomplete replica. It doubles up to the maximum, because its group may wait for the first ones.
const INCOMPLETE_PAUSE_MIN: Duration = Duration::from_millis(50);
const INCOMPLETE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(in crate::raft) async fn run_retention(replica: Arc<RaftReplica>) {
    recall_start(&replica).await;
    let mut changed = replica.log_start.changed.subscribe();
    let (mut backfill, mut logged, mut pause) = (Backfill::default(), String::new(), Duration::ZERO);
    let interval = || replica.config.get().store.clean_interval.duration();
    let mut due = replica.runtime.grid().after(replica.runtime.now(), interval());
    replica.log.set_expired_before(replica.log_start.get());
    let mut eviction = Eviction::default();
    let crowded = Arc::new(Notify::new());
    let notified = Arc::clone(&crowded);
    replica.store.on_crowded(move || notified.notify_one());
    loop {
        let outcome = if replica.missing_bytes() > 0 {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).clamp(INCOMPLETE_PAUSE_MIN, INCOMPLETE_PAUSE_MAX);
            check(&replica, &mut backfill, &mut eviction).await
        } else {
            tokio::select! {
                biased;
                _ = changed.changed() => {
                    pause = Duration::ZERO;
                    delete(&replica).await.map(drop)
                }
                () = tokio::time::sleep_until(due.into()) => {
                    due = replica.runtime.grid().after(replica.runtime.now(), interval());
                    check(&replica, &mut backfill, &mut eviction).await
                }
                // A burst can fill this disk before the leader's next check.
                () = crowded.notified() => delete_on_request(&replica).await.map(drop),
            }
        };
        let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
        if !error.is_empty() && error != logged {
            tracing::warn!(%error, "retention failed; will retry");
        }
        logged = error;
    }
}

async fn check(
    replica: &RaftReplica,
    backfill: &mut Backfill,
    eviction: &mut Eviction,
) -> Result<(), OperationError> {
    let store = Arc::clone(&replica.store);
    let spare_bytes = replica.runtime.blocking(move || store.disk_pressure()).await?.usage.spare_bytes;
    let mut reports = collect(replica, Expired::OneBatch).await?;
    note_shortage(replica, reports.is_short_alone());
    move_start(replica, &mut reports, false).await;
    delete(replica).await?;
    if !replica.has_served_version() {
        // It is not known yet where the group's log starts.
        return Ok(());
    }
    if eviction.run(replica, &reports).await? {
        // The reports are out of date now.
        return Ok(());
    }
    let is_dispensable = reports.majority_retains(replica.log_start.needed_from());
    let stays = is_dispensable && reports.are_of_majority() && replica.missing_bytes() > spare_bytes;
    replica.log_start.stays_incomplete.store(stays, Ordering::Relaxed);
    if replica.missing_bytes() == 0 {
        backfill.discard(replica).await;
    } else if reports.first_retained() < reports.own.held.start {
        // New entries get the space first: the group may need this replica to commit them.
        let segments = &replica.segments;
        let leader_end = reports.of_leader().map_or(0, |leader| leader.written);
        let owed = leader_end.saturating_sub(segments.end()).next_multiple_of(segments.segment_bytes());
        backfill.run(replica, reports.first_retained(), spare_bytes.saturating_sub(owed)).await?;
    } else if reports.are_of_majority() {
        return Err(ReplicaError::NoMemberToBackfill {
            from: replica.log_start.needed_from(),
            to: reports.own.held.start,
        }
        .into());
    }
    Ok(())
}

/// Deletes all expired segments at any hour, for an operator or a crowded disk. Returns the number of segments that were deleted here.
pub(in crate::raft) async fn delete_on_request(replica: &RaftReplica) -> Result<usize, OperationError> {
    let before = replica.segments.start();
    let leader = replica.log.status().borrow().leader.filter(|leader| *leader != replica.number);
    let reply = match leader {
        Some(leader) => replica.ask(leader, Question::DeleteExpired, DECIDED_WITHIN).await,
        None => None,
    };
    let start = if let Some(start) = reply { start } else { decide_on_request(replica).await? };
    replica.log_start.learn(start);
    delete(replica).await?;
    Ok((replica.segments.start().saturating_sub(before) / replica.segments.segment_bytes()) as usize)
}

/// Moves the start of the group's log past what has expired, at any hour, and returns it.
pub(in crate::raft) async fn decide_on_request(replica: &RaftReplica) -> Result<u64, OperationError> {
    // The operator may have shortened the retention a moment ago, and may restore it with the next command.
    let give_up = replica.runtime.now() + AGREED_WITHIN;
    let mut reports = loop {
        let has_settings = replica.owner.uses_group_settings();
        let reports = collect(replica, Expired::All).await?;
        if (has_settings && reports.agree_on_expiry()) || replica.runtime.now() >= give_up {
            break reports;
        }
        tokio::time::sleep(AGREEMENT_PAUSE).await;
    };
    if !reports.are_of_majority() {
        return Err(ReplicaError::NoMajorityToDelete {
            answering: reports.of_voters.len(),
            voters: reports.voters,
        }
        .into());
    }
    move_start(replica, &mut reports, true).await;
    let start = replica.log_start.get();
    if start < reports.trim_position(true) {
        Err(LogError::NotLeader { leader: None }.into())
    } else {
        Ok(start)
    }
}

/// Learns what the leader has decided, or decides as the leader.
async fn move_start(replica: &RaftReplica, reports: &mut Reports, asked: bool) {
    let start = &replica.log_start;
    start.learn(reports.decided_start());
    give_up_what_no_member_has(replica, reports);
    if planted(Bug::ReplicaDeletesAlone) {
        start.learn(reports.own.needed_before);
    }
    if !reports.may_decide() {
        return;
    }
    mind_unread(replica, reports, asked).await;
    let position = reports.trim_position(asked).max(start.get());
    let wanted = replica.segments.segment_start(reports.wanted(asked).min(replica.store.not_uploaded_from()));
    if wanted > position && replica.is_leader() {
        replica.store.move_waiting(reports.pinned_segments(wanted));
    }
    if position > start.recorded() {
        // On full disks the entry may find no room until this deletion has made some. The next check proposes it again.
        drop(tokio::time::timeout(RECORDED_WITHIN, change(replica, &[LogStart::record(position)])).await);
    }
    if replica.log.status().borrow().term == reports.own.term {
        start.learn(position);
    }
}

/// Keeps expired segments for their unread messages, and reports those that a crowded disk costs.
async fn mind_unread(replica: &RaftReplica, reports: &mut Reports, asked: bool) {
    let start = replica.log_start.get();
    if !reports.keeps_unread() || reports.wanted(asked) <= start {
        return;
    }
    let store = Arc::clone(&replica.store);
    // A leader that does not serve yet may not have applied the newest consumer offsets.
    reports.unconsumed_from =
        if reports.own.leads { replica.runtime.blocking(move || store.unconsumed_from()).await } else { 0 };
    let (store, position) = (Arc::clone(&replica.store), reports.trim_position(asked));
    if position > start.max(reports.unconsumed_from) {
        replica.runtime.blocking(move || store.tell_unconsumed_before(position)).await;
    }
}

fn give_up_what_no_member_has(replica: &RaftReplica, reports: &Reports) {
    let needed_from = replica.log_start.needed_from();
    let first_retained = reports.first_retained();
    let is_gone = first_retained > needed_from && !reports.any_retains(needed_from..first_retained);
    if is_gone && reports.members > 0 && reports.are_of_all() && replica.has_served_version() {
        tracing::error!(
            from = needed_from,
            to = first_retained,
            "no member has this part of the log, and retention has not deleted it: its messages are gone, and the log starts behind it"
        );
        replica.log_start.learn(first_retained);
    }
}

fn note_shortage(replica: &RaftReplica, is_short_alone: bool) {
    match (replica.retention.is_short_alone.swap(is_short_alone, Ordering::Relaxed), is_short_alone) {
        (false, true) => tracing::error!(
            "this disk is nearly full, and no majority reports the same: the group deletes nothing early, and this replica leaves \
             the leadership to others. Free space, or grow the disk"
        ),
        (true, false) => tracing::info!("this replica is no longer alone in being short of disk space"),
        _ => {}
    }
}
