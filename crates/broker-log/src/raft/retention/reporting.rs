//! Writes this replica's report, and collects those of the other members.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store::{Admission, DiskLevel};

use super::decision::{Report, Reports};
use crate::OperationError;
use crate::raft::members::questions::Question;
use crate::raft::replica::RaftReplica;
use crate::raft::retention::group_room::EvictionPermit;

/// How long a member may take for its report.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);
/// How often the leader looks at its followers' room.
const ROOM_PERIOD: Duration = Duration::from_secs(1);

/// How many of its expired segments a replica reports. A leader deletes no more than its own report has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) enum Expired {
    /// Those that one periodic check deletes.
    OneBatch,
    All,
}

/// This replica's report for another member, which may be deleting at an operator's request.
pub(in crate::raft) async fn own_report(replica: &RaftReplica) -> Result<Report, OperationError> {
    report_with(replica, Expired::All).await
}

async fn report_with(replica: &RaftReplica, expired: Expired) -> Result<Report, OperationError> {
    let is_current = (replica.elected_term().is_some() || replica.log.is_near_leader())
        && replica.owner.uses_group_settings();
    let store = Arc::clone(&replica.store);
    let measure = move || {
        let pressure = store.disk_pressure()?;
        let limit = if expired == Expired::All { u64::MAX } else { pressure.pass_end };
        // A replica that is behind may have missed a longer `fileReservedTime`. Full disks can keep all replicas from catching up.
        let expired_before =
            if is_current || pressure.usage.is_short() { store.expired_before(limit) } else { 0 };
        let uploaded_before = store.uploaded_before();
        let keep_from = store.applied().min(store.waiting_from()).min(store.not_uploaded_from());
        Ok::<_, OperationError>((pressure, expired_before, uploaded_before, keep_from))
    };
    let (pressure, expired_before, uploaded_before, keep_from) = replica.runtime.blocking(measure).await?;
    let is_on_time = *replica.clock.is_compared.borrow() && replica.clock.ahead_ms() == 0;
    let status = replica.log.status().borrow().clone();
    let crowded_before = pressure.crowded_before.max(needed_by_followers(replica, status.last_position));
    let report = Report {
        node: replica.number,
        term: status.term,
        start: replica.log_start.get(),
        held: replica.retained(),
        written: status.last_position,
        room_until: pressure.room_until,
        leads: status.ready,
        is_due: pressure.usage.level() > DiskLevel::Normal || (pressure.is_hour && is_on_time),
        is_short: pressure.usage.is_short(),
        is_filling: crowded_before > 0 && !replica.retention.is_rescue,
        crowded_before,
        keeps_unread: replica.config.get().keeps_unread(),
        expired_before,
        needed_before: pressure.needed_before,
        uploaded_before,
        keep_from: replica.segments.segment_start(keep_from),
        eviction: *replica.retention.group_room.eviction.lock(),
    };
    Ok(if replica.retention.is_rescue {
        Report { expired_before: 0, needed_before: 0, ..report }
    } else {
        report
    })
}

/// The end of the first segment, if this leader's own disk takes sends and no majority has space for another segment; 0 otherwise.
/// A follower that stays above `diskSpaceWarningLevelRatio` in any case reports no need itself, and copies the log until it is full.
fn needed_by_followers(replica: &RaftReplica, log_end: u64) -> u64 {
    let segment_bytes = replica.segments.segment_bytes();
    let is_blocking =
        replica.retention.room_limit().is_some_and(|limit| limit.room_until < log_end + segment_bytes);
    if is_blocking && replica.has_room() { replica.segments.start() + segment_bytes } else { 0 }
}

/// Asks all members for their reports. `expired` applies to that of this replica.
pub(in crate::raft) async fn collect(
    replica: &RaftReplica,
    expired: Expired,
) -> Result<Reports, OperationError> {
    let members = replica.members(|_| true);
    let ask = |&node: &u64| async move {
        let report: Report = replica.ask(node, Question::Retention, REPORTED_WITHIN).await?;
        replica.retention.group_room.note_report(node, report.room_until);
        Some(Report { node, ..report })
    };
    let answers = join_all(members.iter().filter(|node| **node != replica.number).map(ask)).await;
    // Last, so that it has the settings of now although this process was paused meanwhile.
    let own = report_with(replica, expired).await?;
    let own_if_member = members.contains(&replica.number).then(|| own.clone());
    let voters = replica.log.committed_voters();
    let reports = answers.into_iter().flatten().chain(own_if_member);
    let (of_voters, of_learners) = reports.partition(|report| voters.contains(&report.node));
    Ok(Reports {
        leader: replica.log.status().borrow().leader,
        is_elected: replica.elected_term() == Some(own.term),
        deletes_early: replica.owner.uses_group_settings() && replica.config.get().store.clean_forcibly,
        unconsumed_from: u64::MAX,
        own,
        of_voters,
        of_learners,
        voters: voters.len(),
        members: members.len(),
    })
}

/// Keeps the leader's limit for appends up to date, and lets the follower that sets it evict. Runs until it is dropped.
pub(in crate::raft) async fn watch_followers(replica: Arc<RaftReplica>) {
    let room = &replica.retention.group_room;
    let update = || {
        let status = replica.log.status().borrow().clone();
        room.update(&status, replica.number, replica.segments.segment_bytes(), replica.runtime.now());
    };
    let mut logged = None;
    loop {
        replica.runtime.grid().sleep(ROOM_PERIOD).await;
        update();
        // Near the limit, the reports of the last check are too old.
        let reports =
            if room.limit().is_some() { collect(&replica, Expired::OneBatch).await.ok() } else { None };
        update();
        let full = replica.follower_without_room(Admission::Send);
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
        // An eviction helps only if the leader's own disk takes what the follower cannot.
        let blocking = if replica.has_room() { full } else { replica.follower_without_room(Admission::Move) };
        let voters = replica.members(|member| member.is_voter);
        *room.eviction.lock() = blocking
            .zip(reports)
            .map(|(node, reports)| EvictionPermit { node, before: reports.eviction_of(node, &voters) });
    }
}
