//! Builds this replica's [`RetentionReport`], and collects those of the other members.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store::{DiskAdmissionClass, DiskLevel};

use super::decision::{RetentionReport, RetentionReports};
use crate::OperationError;
use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;
use crate::raft::retention::group_space::EvictionPermit;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many of its expired segments a replica reports. A leader deletes no more than its own report has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) enum ExpiryScope {
    /// The segments that one periodic check deletes.
    OneBatch,
    All,
}

/// This replica's report for another member, which may be deleting at an operator's request.
pub(in crate::raft) async fn own_report(replica: &RaftReplica) -> Result<RetentionReport, OperationError> {
    report_with(replica, ExpiryScope::All).await
}

async fn report_with(replica: &RaftReplica, scope: ExpiryScope) -> Result<RetentionReport, OperationError> {
    let is_current = (replica.elected_term().is_some() || replica.log.is_nearly_caught_up())
        && replica.owner.are_group_settings_in_effect();
    let store = Arc::clone(&replica.store);
    let measure = move || {
        let pressure = store.disk_pressure()?;
        let limit = if scope == ExpiryScope::All { u64::MAX } else { pressure.deletion_limit };
        // A lagging replica may have missed a longer `fileReservedTime`. Report anyway when low on space: full disks
        // can keep all replicas from catching up.
        let expired_before =
            if is_current || pressure.usage.is_low_on_space() { store.expired_before(limit) } else { 0 };
        let uploaded_before = store.uploaded_before();
        // Retention must keep what is not applied, not delivered (delayed and half messages), or not in tiered storage.
        let keep_from = store.applied().min(store.first_pending_position()).min(store.not_uploaded_from());
        Ok::<_, OperationError>((pressure, expired_before, uploaded_before, keep_from))
    };
    let (pressure, expired_before, uploaded_before, keep_from) =
        replica.runtime.run_blocking(measure).await?;
    let is_clock_correct = *replica.clock.is_compared.borrow() && replica.clock.ahead_ms() == 0;
    let status = replica.log.status().borrow().clone();
    let pressure_before = pressure.reclaim_before.max(needed_by_followers(replica, status.last_position));
    let report = RetentionReport {
        node: replica.node_id,
        term: status.term,
        start: replica.log_start.get(),
        retained: replica.retained(),
        written: status.last_position,
        writable_until: pressure.writable_until,
        is_leader: status.ready,
        is_due: pressure.usage.level() > DiskLevel::Normal || (pressure.is_delete_hour && is_clock_correct),
        is_low_on_space: pressure.usage.is_low_on_space(),
        is_under_pressure: pressure_before > 0 && !replica.retention.is_rescue,
        pressure_before,
        keeps_unread: replica.config.get().keeps_unread(),
        expired_before,
        needed_before: pressure.must_delete_before,
        uploaded_before,
        keep_from: replica.segments.segment_start(keep_from),
        eviction: *replica.retention.group_space.eviction.lock(),
    };
    // A superseded store that runs with `--rescue`, only to be read, deletes nothing.
    Ok(if replica.retention.is_rescue {
        RetentionReport { expired_before: 0, needed_before: 0, ..report }
    } else {
        report
    })
}

/// The end of the first segment, if the leader's disk accepts sends but no majority has space for another segment; otherwise 0.
/// A follower that deletion cannot bring below `diskSpaceWarningLevelRatio` reports no need itself, and would fill up.
fn needed_by_followers(replica: &RaftReplica, log_end: u64) -> u64 {
    let segment_bytes = replica.segments.segment_bytes();
    let is_blocking =
        replica.retention.space_limit().is_some_and(|limit| limit.writable_until < log_end + segment_bytes);
    if is_blocking && replica.has_space() { replica.segments.start() + segment_bytes } else { 0 }
}

/// Collects all members' reports. `scope` applies to this replica's own.
pub(in crate::raft) async fn collect_reports(
    replica: &RaftReplica,
    scope: ExpiryScope,
) -> Result<RetentionReports, OperationError> {
    let members = replica.member_ids(|_| true);
    let fetch = |&node: &u64| async move {
        let report: RetentionReport =
            replica.query_member(node, MemberRequest::Retention, REPORT_TIMEOUT).await?;
        replica.retention.group_space.record_report(node, report.writable_until);
        Some(RetentionReport { node, ..report })
    };
    let responses = join_all(members.iter().filter(|node| **node != replica.node_id).map(fetch)).await;
    // Build our own report last, so that its settings are current even if this process was paused meanwhile.
    let own = report_with(replica, scope).await?;
    let own_if_member = members.contains(&replica.node_id).then(|| own.clone());
    let voters = replica.log.committed_voters();
    let reports = responses.into_iter().flatten().chain(own_if_member);
    let (voter_reports, learner_reports) = reports.partition(|report| voters.contains(&report.node));
    Ok(RetentionReports {
        leader: replica.log.status().borrow().leader,
        is_elected: replica.elected_term() == Some(own.term),
        deletes_early: replica.owner.are_group_settings_in_effect()
            && replica.config.get().store.clean_forcibly,
        first_unread_segment: u64::MAX,
        own,
        voter_reports,
        learner_reports,
        voters: voters.len(),
        members: members.len(),
    })
}

/// Tracks how far the followers' disks let the log grow, and lets the limiting follower delete its oldest segments.
pub(in crate::raft) async fn watch_follower_space(replica: Arc<RaftReplica>) {
    let space = &replica.retention.group_space;
    let update = || {
        let status = replica.log.status().borrow().clone();
        space.update(&status, replica.node_id, replica.segments.segment_bytes(), replica.runtime.now());
    };
    let mut logged = None;
    loop {
        replica.runtime.aligned_timer().sleep(SPACE_CHECK_INTERVAL).await;
        update();
        // Near the limit, the reports of the last check are too old.
        let reports = if space.limit().is_some() {
            collect_reports(&replica, ExpiryScope::OneBatch).await.ok()
        } else {
            None
        };
        update();
        let full = replica.follower_without_space(DiskAdmissionClass::Send);
        match (std::mem::replace(&mut logged, full), full) {
            (None, Some(node)) => tracing::error!(
                "the disk is full on replica n{node}, and the group has no majority without it: messages are refused. Run \
                 `mqadmin doctor` for the next step"
            ),
            (Some(_), None) => {
                tracing::info!("a follower's full disk no longer makes this replica refuse messages")
            }
            _ => {}
        }
        // An eviction helps only if the leader's disk accepts the appends that the follower blocks. `Move`s, which
        // re-append undelivered messages for retention, are refused last.
        let blocking =
            if replica.has_space() { full } else { replica.follower_without_space(DiskAdmissionClass::Move) };
        let voters = replica.member_ids(|member| member.is_voter);
        *space.eviction.lock() = blocking
            .zip(reports)
            .map(|(node, reports)| EvictionPermit { node, before: reports.eviction_limit(node, &voters) });
    }
}
