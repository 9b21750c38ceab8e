//! The periodic check: asks the members for their reports, moves the start of the group's log, and brings this replica's log to it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{Bug, planted};
use futures_util::future::join_all;
use store::DiskPressure;

use super::backfill::Backfill;
use super::decision::{Report, Reports};
use super::deletion::{delete, recall_start};
use super::eviction::Eviction;
use crate::raft::log_start::LogStart;
use crate::raft::questions::{Question, Reply};
use crate::raft::replica::RaftReplica;
use crate::{BrokerLog, GroupVersion, LogError, OperationError, ReplicaError, change};

/// How long a member may take for its report, and the leader for a deletion that an operator waits for.
const REPORTED_WITHIN: Duration = Duration::from_secs(1);
const DECIDED_WITHIN: Duration = Duration::from_secs(4);
/// The pause between the checks of an incomplete replica. It doubles up to the maximum, because its group may wait for the first ones.
const INCOMPLETE_PAUSE_MIN: Duration = Duration::from_millis(50);
const INCOMPLETE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_checking(replica: Arc<RaftReplica>) {
    recall_start(&replica).await;
    let mut changed = replica.log_start.changed.subscribe();
    let (mut backfill, mut logged, mut pause) = (Backfill::default(), String::new(), Duration::ZERO);
    let interval = || replica.config.get().store.clean_interval.duration();
    let mut due = replica.runtime.grid().after(replica.runtime.now(), interval());
    replica.log.set_expired_before(replica.log_start.get());
    let mut eviction = Eviction::default();
    loop {
        let outcome = if replica.missing_bytes() > 0 {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).clamp(INCOMPLETE_PAUSE_MIN, INCOMPLETE_PAUSE_MAX);
            check(&replica, &mut backfill, &mut eviction).await
        } else if tokio::time::timeout_at(due.into(), changed.changed()).await.is_ok() {
            pause = Duration::ZERO;
            delete(&replica).await.map(drop)
        } else {
            due = replica.runtime.grid().after(replica.runtime.now(), interval());
            check(&replica, &mut backfill, &mut eviction).await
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
    let pressure = pressure(replica).await?;
    let reports = collect(replica).await?;
    note_shortage(replica, reports.is_short_alone());
    // A leader that is incomplete may fail to record the start, and must fetch all the same.
    let decided = decide(replica, &reports, false).await;
    delete(replica).await?;
    if is_recorded(replica) && eviction.run(replica, &reports).await? {
        // The reports are out of date now.
        return decided;
    }
    // Release 0.3.0 deletes most on the fullest disk, so an upgrade finds such replicas in a healthy group.
    let is_dispensable = !is_recorded(replica) || reports.majority_holds(replica.log_start.get());
    let stays = is_dispensable && reports.are_of_majority() && replica.missing_bytes() > pressure.room_bytes;
    replica.log_start.stays_incomplete.store(stays, Ordering::Relaxed);
    if replica.missing_bytes() == 0 {
        backfill.discard(replica).await;
    } else if reports.first_held() < reports.own.held.start {
        // New entries get the space first: the group may need this replica to commit them.
        let segments = &replica.segments;
        let owed =
            reports.leader_end.saturating_sub(segments.end()).next_multiple_of(segments.segment_bytes());
        backfill.run(replica, reports.first_held(), pressure.room_bytes.saturating_sub(owed)).await?;
    } else if reports.are_of_majority() {
        return Err(ReplicaError::NoMemberToBackfill {
            from: replica.log_start.get(),
            to: reports.own.held.start,
        }
        .into());
    }
    decided
}

/// Deletes expired segments at any hour, for an operator. Returns the number of segments that were deleted here.
pub(in crate::raft) async fn delete_on_request(replica: &RaftReplica) -> Result<usize, OperationError> {
    let before = replica.segments.start();
    let leader = replica.log.status().borrow().leader.filter(|leader| *leader != replica.number);
    let reply = match leader {
        Some(leader) => replica.ask(leader, Question::DeleteExpired, DECIDED_WITHIN).await,
        None => Reply::None,
    };
    let start = if let Reply::Answer(start) = reply { start } else { decide_on_request(replica).await? };
    replica.log_start.learn(start);
    delete(replica).await?;
    Ok((replica.segments.start().saturating_sub(before) / replica.segments.segment_bytes()) as usize)
}

/// Moves the start of the group's log behind what has expired, at any hour, and returns it.
pub(in crate::raft) async fn decide_on_request(replica: &RaftReplica) -> Result<u64, OperationError> {
    let reports = collect(replica).await?;
    if !reports.are_of_majority() {
        return Err(ReplicaError::NoMajorityToDelete {
            answering: reports.of_voters.len(),
            voters: reports.voters,
        }
        .into());
    }
    decide(replica, &reports, true).await?;
    let start = replica.log_start.get();
    if start < reports.decided(true) { Err(LogError::NotLeader { leader: None }.into()) } else { Ok(start) }
}

/// Whether the log may record the start.
fn is_recorded(replica: &RaftReplica) -> bool {
    replica.group_version() >= GroupVersion::V5
}

async fn decide(replica: &RaftReplica, reports: &Reports, asked: bool) -> Result<(), OperationError> {
    let start = &replica.log_start;
    start.learn(reports.start());
    give_up_what_no_member_has(replica, reports);
    let decided = reports.decided(asked);
    let wanted = replica.segments.segment_start(reports.wanted(asked).min(replica.store.not_uploaded_from()));
    if wanted > decided.max(start.get()) && replica.is_leader() {
        replica.store.move_waiting(reports.held_back(wanted));
    }
    if planted(Bug::ReplicaDeletesAlone) {
        start.learn(reports.own.needed_before);
    }
    if !is_recorded(replica) || !replica.log.has_room() || reports.is_stopped_by_disks() {
        // On a full disk the entry may find no room until this deletion has made some.
        start.learn(decided);
        delete(replica).await?;
    }
    let position = decided.max(start.get());
    if is_recorded(replica) && reports.own.leads && position > start.recorded() {
        change(replica, &[LogStart::record(position)]).await?;
    }
    Ok(())
}

fn give_up_what_no_member_has(replica: &RaftReplica, reports: &Reports) {
    let (start, first_held) = (&replica.log_start, reports.first_held());
    // Below version 5, a member that lags may hold what has expired.
    let has_copy = is_recorded(replica) && reports.hold_any_of(start.get()..first_held);
    if reports.members > 0 && reports.are_of_all() && first_held > start.get() && !has_copy {
        if is_recorded(replica) {
            tracing::error!(
                from = start.get(),
                to = first_held,
                "no member has this part of the log, and retention has not deleted it: its messages are gone, and the log starts behind it"
            );
        }
        start.learn(first_held);
    }
    if is_recorded(replica) {
        start.presume(0);
    } else if reports.are_of_majority() {
        start.presume(reports.deleted_by_majority());
    }
}

fn note_shortage(replica: &RaftReplica, is_short_alone: bool) {
    match (replica.is_short_alone.swap(is_short_alone, Ordering::Relaxed), is_short_alone) {
        (false, true) => tracing::error!(
            "this disk is nearly full, and those of the majority are not: the group deletes nothing early, and this replica leaves \
             the leadership to others. Free space, or grow the disk"
        ),
        (true, false) => tracing::info!("this replica is no longer alone in being short of disk space"),
        _ => {}
    }
}

async fn pressure(replica: &RaftReplica) -> Result<DiskPressure, OperationError> {
    let store = Arc::clone(&replica.store);
    Ok(replica.runtime.blocking(move || store.disk_pressure()).await?)
}

fn written(replica: &RaftReplica) -> u64 {
    replica.log.status().borrow().last_position
}

fn unconfirmed(replica: &RaftReplica) -> Vec<u64> {
    let status = replica.log.status().borrow().clone();
    let lagging =
        status.peers.iter().filter(|peer| peer.node != replica.number && peer.matched < status.last);
    if status.leader == Some(replica.number) { lagging.map(|peer| peer.node).collect() } else { Vec::new() }
}

/// This replica's report.
pub(in crate::raft) async fn own_report(replica: &RaftReplica) -> Result<Report, OperationError> {
    let (store, leads) = (Arc::clone(&replica.store), replica.log.status().borrow().ready);
    let is_current = (leads || replica.log.is_near_leader()) && replica.owner.uses_group_settings();
    let is_on_time = *replica.clock.is_compared.borrow() && replica.clock.ahead_ms() == 0;
    let (held, start) = (replica.held(), replica.log_start.get());
    let segments = Arc::clone(&replica.segments);
    let absences = Some(replica.absences.lengths(replica.runtime.now()));
    let (node, written, unconfirmed) = (replica.number, Some(written(replica)), unconfirmed(replica));
    let evicted = replica.log_start.evicted_before.load(Ordering::Relaxed).min(held.start);
    let evicted = Some(evicted).filter(|before| *before > start);
    let report = move || {
        let pressure = store.disk_pressure()?;
        // A replica that is behind may have missed a longer `fileReservedTime`. Full disks can keep all replicas from catching up.
        let expired_before =
            if is_current || pressure.is_short { store.expired_before(pressure.pass_end) } else { 0 };
        let keep_from = store.applied().min(store.waiting_from()).min(store.not_uploaded_from());
        Ok(Report {
            node,
            misses_leader: false,
            start,
            held,
            written,
            unconfirmed,
            room_until: pressure.is_full.then(|| segments.end()),
            leads,
            is_due: pressure.is_due || (pressure.is_hour && is_on_time),
            is_short: pressure.is_short || evicted.is_some(),
            is_full: pressure.is_full || evicted.is_some(),
            absences,
            expired_before,
            needed_before: pressure.needed_before.max(evicted.unwrap_or(0)),
            keep_from: segments.segment_start(keep_from),
        })
    };
    let report: Result<Report, OperationError> = replica.runtime.blocking(report).await;
    if replica.is_rescue { Ok(Report { expired_before: 0, needed_before: 0, ..report? }) } else { report }
}

async fn collect(replica: &RaftReplica) -> Result<Reports, OperationError> {
    let (members, voters) = (replica.members(|_| true), replica.members(|member| member.is_voter));
    let ask = |&node: &u64| async move {
        let report = match replica.ask(node, Question::Retention, REPORTED_WITHIN).await {
            Reply::Answer(report) => Some(report),
            Reply::EarlierRelease => {
                replica.log.first_position_of(node).await.map(Report::of_earlier_release)
            }
            Reply::None => None,
        };
        Some(Report { node, ..report? })
    };
    let mut answers = join_all(members.iter().filter(|node| **node != replica.number).map(ask)).await;
    let (log, mut present) = (replica.log_start.get()..replica.held().end, vec![replica.number]);
    let leader = replica.log.status().borrow().leader;
    let (leader_end, unconfirmed) = match answers.iter().flatten().find(|report| Some(report.node) == leader)
    {
        Some(report) => (report.written.unwrap_or(report.held.end), report.unconfirmed.clone()),
        None if leader == Some(replica.number) => (written(replica), unconfirmed(replica)),
        None => (0, Vec::new()),
    };
    for report in answers.iter_mut().flatten() {
        report.misses_leader = report.absences.iter().flatten().any(|(node, _)| Some(*node) == leader);
        if replica.absences.stands_still(report.node, report.held.end)
            && report.lags_despite_deletions(&log, &unconfirmed)
        {
            report.count_as_silent();
        } else {
            present.push(report.node);
        }
    }
    replica
        .absences
        .record(voters.iter().copied().filter(|node| !present.contains(node)), replica.runtime.now());
    // Last, so that it has the settings of now although this process was paused meanwhile.
    let own = own_report(replica).await?;
    let own_if_member = members.contains(&replica.number).then(|| own.clone());
    let reports = answers.into_iter().flatten().chain(own_if_member);
    let (of_voters, of_learners) = reports.partition(|report| voters.contains(&report.node));
    let standbys = replica.members(|member| member.is_standby);
    let configured = replica.peer_addresses().into_keys().filter(|node| !standbys.contains(node)).count();
    let is_pair = configured.max(members.len().saturating_sub(standbys.len())) == 2;
    Ok(Reports {
        own,
        of_voters,
        of_learners,
        voters: voters.len(),
        members: members.len(),
        is_pair,
        leader_end,
    })
}
