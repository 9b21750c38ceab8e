//! The periodic retention check: collects the members' disk and expiry reports, advances the group's log start, and deletes or
//! backfills the local log to match.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{Bug, planted};
use tokio::sync::Notify;

use super::backfill::Backfill;
use super::decision::RetentionReports;
use super::deletion::{delete, restore_log_start};
use super::eviction::Eviction;
use super::reporting::{ExpiryScope, collect_reports};
use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;
use crate::raft::retention::log_start::LogStart;
use crate::{BrokerLog, LogError, OperationError, ReplicaError, commit_changes};

/// How long the leader waits for a new log start to commit. After that, followers learn it from the leader's report.
const LOG_START_COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a manual deletion at the leader.
const DECISION_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a manual deletion waits for the followers to apply a shorter retention, and how often it polls them.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(1);
const AGREEMENT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The backoff between checks while segments are missing. It starts short, because the group may be waiting.
const INCOMPLETE_BACKOFF_MIN: Duration = Duration::from_millis(50);
const INCOMPLETE_BACKOFF_MAX: Duration = Duration::from_secs(1);

pub(in crate::raft) async fn run_retention(replica: Arc<RaftReplica>) {
    restore_log_start(&replica).await;
    let mut changed = replica.log_start.changed.subscribe();
    let (mut backfill, mut logged, mut backoff) = (Backfill::default(), String::new(), Duration::ZERO);
    let interval = || replica.config.get().store.clean_interval.duration();
    let mut due = replica.runtime.aligned_timer().deadline_after(replica.runtime.now(), interval());
    replica.log.set_expired_before(replica.log_start.get());
    let mut eviction = Eviction::default();
    let disk_pressure = Arc::new(Notify::new());
    let notified = Arc::clone(&disk_pressure);
    replica.store.on_disk_pressure(move || notified.notify_one());
    loop {
        let outcome = if replica.missing_bytes() > 0 {
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).clamp(INCOMPLETE_BACKOFF_MIN, INCOMPLETE_BACKOFF_MAX);
            check(&replica, &mut backfill, &mut eviction).await
        } else {
            tokio::select! {
                biased;
                _ = changed.changed() => {
                    backoff = Duration::ZERO;
                    delete(&replica).await.map(drop)
                }
                () = tokio::time::sleep_until(due.into()) => {
                    due = replica.runtime.aligned_timer().deadline_after(replica.runtime.now(), interval());
                    check(&replica, &mut backfill, &mut eviction).await
                }
                // A burst can fill this disk before the leader's next check.
                () = disk_pressure.notified() => delete_expired_now(&replica).await.map(drop),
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
    let spare_bytes = replica.runtime.run_blocking(move || store.disk_pressure()).await?.usage.spare_bytes;
    let mut reports = collect_reports(replica, ExpiryScope::OneBatch).await?;
    record_low_space(replica, reports.is_low_on_space_alone());
    advance_start(replica, &mut reports, /* is_manual */ false).await;
    delete(replica).await?;
    if !replica.has_supported_group_version() {
        // It is not known yet where the group's log starts.
        return Ok(());
    }
    // A full follower may delete its oldest segments early, if the others have them.
    if eviction.run(replica, &reports).await? {
        // The reports are out of date now.
        return Ok(());
    }
    // A rolling restart need not wait for missing segments that do not fit here, if a majority has them.
    let is_dispensable = reports.majority_retains(replica.log_start.log_start_needed_to_serve());
    let has_no_space_to_backfill =
        is_dispensable && reports.has_quorum() && replica.missing_bytes() > spare_bytes;
    replica.log_start.has_no_space_to_backfill.store(has_no_space_to_backfill, Ordering::Relaxed);
    if replica.missing_bytes() == 0 {
        backfill.discard(replica).await;
    } else if reports.first_retained() < reports.own.retained.start {
        // New entries get the space first: the group may need this replica to commit them.
        let segments = &replica.segments;
        let leader_end = reports.leader_report().map_or(0, |leader| leader.written);
        let reserved_bytes =
            leader_end.saturating_sub(segments.end()).next_multiple_of(segments.segment_bytes());
        backfill.run(replica, reports.first_retained(), spare_bytes.saturating_sub(reserved_bytes)).await?;
    } else if reports.has_quorum() {
        return Err(ReplicaError::NoMemberToBackfill {
            from: replica.log_start.log_start_needed_to_serve(),
            to: reports.own.retained.start,
        }
        .into());
    }
    Ok(())
}

/// Deletes all expired segments regardless of `deleteWhen`, for an operator or under disk pressure. Returns how many
/// were deleted locally.
pub(in crate::raft) async fn delete_expired_now(replica: &RaftReplica) -> Result<usize, OperationError> {
    let before = replica.segments.start();
    let leader = replica.log.status().borrow().leader.filter(|leader| *leader != replica.node_id);
    let reply = match leader {
        Some(leader) => replica.query_member(leader, MemberRequest::DeleteExpired, DECISION_TIMEOUT).await,
        None => None,
    };
    let start = if let Some(start) = reply { start } else { advance_log_start_now(replica).await? };
    replica.log_start.advance(start);
    delete(replica).await?;
    Ok((replica.segments.start().saturating_sub(before) / replica.segments.segment_bytes()) as usize)
}

/// Advances the group's log start past everything expired, regardless of `deleteWhen`, and returns it.
pub(in crate::raft) async fn advance_log_start_now(replica: &RaftReplica) -> Result<u64, OperationError> {
    // The operator may have shortened the retention a moment ago, and may restore it with the next command.
    let deadline = replica.runtime.now() + AGREEMENT_TIMEOUT;
    let mut reports = loop {
        let has_settings = replica.owner.are_group_settings_in_effect();
        let reports = collect_reports(replica, ExpiryScope::All).await?;
        if (has_settings && reports.agree_on_expiry()) || replica.runtime.now() >= deadline {
            break reports;
        }
        tokio::time::sleep(AGREEMENT_POLL_INTERVAL).await;
    };
    if !reports.has_quorum() {
        return Err(ReplicaError::NoMajorityToDelete {
            responding: reports.voter_reports.len(),
            voters: reports.voters,
        }
        .into());
    }
    advance_start(replica, &mut reports, /* is_manual */ true).await;
    let start = replica.log_start.get();
    if start < reports.new_log_start(true) {
        Err(LogError::NotLeader { leader: None }.into())
    } else {
        Ok(start)
    }
}

/// Adopts the leader's log start, or advances it as the leader. `is_manual` overrides `deleteWhen`.
async fn advance_start(replica: &RaftReplica, reports: &mut RetentionReports, is_manual: bool) {
    let start = &replica.log_start;
    start.advance(reports.decided_log_start());
    skip_lost_range(replica, reports);
    if planted(Bug::ReplicaDeletesAlone) {
        start.advance(reports.own.needed_before);
    }
    if !reports.may_advance_log_start() {
        return;
    }
    protect_unread(replica, reports, is_manual).await;
    let position = reports.new_log_start(is_manual).max(start.get());
    let desired = replica
        .segments
        .segment_start(reports.desired_log_start(is_manual).min(replica.store.not_uploaded_from()));
    if desired > position && replica.is_leader() {
        // Undelivered delayed or half messages pin these segments: have them re-appended at the log's end.
        replica.store.move_pending(reports.pinned_segments(desired));
    }
    if position > start.applied_start() {
        // On full disks the entry may not fit until this deletion frees space. The next check proposes it again.
        drop(
            tokio::time::timeout(
                LOG_START_COMMIT_TIMEOUT,
                commit_changes(replica, &[LogStart::change_to(position)]),
            )
            .await,
        );
    }
    if replica.log.status().borrow().term == reports.own.term {
        start.advance(position);
    }
}

/// Retains expired segments that have unread messages, and reports those deleted under disk pressure.
async fn protect_unread(replica: &RaftReplica, reports: &mut RetentionReports, is_manual: bool) {
    let start = replica.log_start.get();
    if !reports.keeps_unread() || reports.desired_log_start(is_manual) <= start {
        return;
    }
    let store = Arc::clone(&replica.store);
    // A leader that does not serve yet may not have applied the newest consumer offsets.
    reports.first_unread_segment = if reports.own.is_leader {
        replica.runtime.run_blocking(move || store.first_unread_segment()).await
    } else {
        0
    };
    let (store, position) = (Arc::clone(&replica.store), reports.new_log_start(is_manual));
    if position > start.max(reports.first_unread_segment) {
        replica.runtime.run_blocking(move || store.report_unread_deletion(position)).await;
    }
}

fn skip_lost_range(replica: &RaftReplica, reports: &RetentionReports) {
    let log_start_needed_to_serve = replica.log_start.log_start_needed_to_serve();
    let first_retained = reports.first_retained();
    let is_lost = first_retained > log_start_needed_to_serve
        && !reports.any_retains(log_start_needed_to_serve..first_retained);
    if is_lost
        && reports.members > 0
        && reports.all_members_reported()
        && replica.has_supported_group_version()
    {
        tracing::error!(
            from = log_start_needed_to_serve,
            to = first_retained,
            "no member has this part of the log, and retention has not deleted it: its messages are gone, and the log now starts after it"
        );
        replica.log_start.advance(first_retained);
    }
}

fn record_low_space(replica: &RaftReplica, is_low_on_space_alone: bool) {
    match (
        replica.retention.is_low_on_space_alone.swap(is_low_on_space_alone, Ordering::Relaxed),
        is_low_on_space_alone,
    ) {
        (false, true) => tracing::error!(
            "this disk is nearly full, and no majority reports the same: the group deletes nothing early, and this replica avoids \
             leadership. Free up space, or grow the disk"
        ),
        (true, false) => tracing::info!("this replica is no longer the only one that is low on disk space"),
        _ => {}
    }
}
