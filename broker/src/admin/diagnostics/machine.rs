//! Diagnostics of this process: replication, the disk, certificates and failing tasks.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use daemon::tls::TlsFiles;
use diagnostics::{
    CertificateFacts, ConsumedPrefix, DiskFacts, FailingTask, ReplicationFacts, UnreadMessages,
};
use protocol::body::RaftStatusBody;
use protocol::topic;
use store::StoreStats;

use crate::admin::lite_lag;
use crate::config::{BrokerRole, FlushDiskType};
use crate::error::BrokerError;
use crate::log::SlaveRole;
use crate::log::raft::RaftReplica;
use crate::parts::BrokerParts;
use crate::request::{signed, unsigned};
use crate::stats::disk_watch::time_until_full;
use crate::stats::history::{MachineHistory, ReplicationProblem};

/// Disk samples retained, one per second.
const DISK_SAMPLES: usize = 30;
/// The most consumer groups reported for keeping retention from deleting expired segments.
const PINNING_READERS_MAX: usize = 20;
/// A write or sync that has waited this long at a sample is slow.
const SLOW_MS: i64 = 100;
/// With a longer flush interval, bytes that are unflushed after a second say nothing about the disk.
const FLUSH_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// A slave counts as connected only this long after its last failure: one that cannot store its master's data reconnects
/// briefly every second.
const RECONNECT_GRACE: Duration = Duration::from_secs(2);

/// Samples replication and the disk. Called every second.
pub(crate) fn sample(parts: &BrokerParts, stats: &StoreStats) {
    let (mut history, now_ms) = (parts.stats.history.machine.lock(), parts.runtime.unix_ms());
    let mut waited = stats.current_append_duration;
    let problems = if let Some(replica) = parts.log.replica() {
        let sync_latency = replica.raft_log().recent_sync_latency();
        waited = waited.max(sync_latency.current).max(sync_latency.slow_streak);
        for (reason, count) in
            replica.health_transfers_by_reason().into_iter().filter(|(_, count)| *count > 0)
        {
            if history.health_transfers.get(reason).is_none_or(|(recorded, _)| *recorded < count) {
                history.health_transfers.insert(reason, (count, now_ms));
            }
        }
        raft_problems(&replica.status(), &mut history)
    } else {
        let config = parts.config.get();
        let flushes_often = config.store.flush_disk_type == FlushDiskType::SyncFlush
            || config.store.flush_interval.duration() <= FLUSH_INTERVAL_MAX;
        if flushes_often && parts.store.flushed() < history.log_end {
            waited = waited.max(Duration::from_secs(1) - FLUSH_INTERVAL_MAX);
        }
        master_slave_problems(parts, &mut history)
    };
    let since = |condition: ReplicationProblem| {
        let since_ms = history.problems.get(&condition).copied().unwrap_or(now_ms);
        (condition, since_ms)
    };
    history.problems = problems.into_iter().map(since).collect();
    history.log_end = stats.commit_log_max;
    if history.disk_waits_ms.len() == DISK_SAMPLES {
        history.disk_waits_ms.pop_front();
    }
    history.disk_waits_ms.push_back(to_ms(waited));
    sample_tasks(parts, &mut history, now_ms);
}

fn sample_tasks(parts: &BrokerParts, history: &mut MachineHistory, now_ms: i64) {
    let tasks = [
        (
            "cannot copy its master's metadata, so topics, consumer groups or offsets would be missing after a promotion",
            parts.log.slave().and_then(SlaveRole::metadata_copy_error),
        ),
        (
            "cannot reload its accounts, so the previous ones stay in effect and a restart would fail",
            parts.auth.accounts.as_ref().and_then(|accounts| accounts.error()),
        ),
    ];
    let failing = tasks.into_iter().filter_map(|(effect, error)| {
        let since_ms = history.failing_tasks.get(effect).map_or(now_ms, |(since_ms, _)| *since_ms);
        Some((effect, (since_ms, error?)))
    });
    history.failing_tasks = failing.collect();
}

fn raft_problems(status: &RaftStatusBody, history: &mut MachineHistory) -> Vec<ReplicationProblem> {
    let previous_last_index = std::mem::replace(&mut history.last_index, status.last);
    let mut problems = Vec::new();
    if status.leader.is_empty() || (status.leader == status.node && !status.ready) {
        problems.push(ReplicationProblem::Leaderless);
    }
    // Only a leader knows the progress of the others.
    for peer in status.peers.iter().filter(|peer| status.leader == status.node && peer.node != status.node) {
        // A member whose responses are all late never counts as alive. Its progress shows that it is not down.
        if history.matched.insert(peer.node.clone(), peer.matched).is_some_and(|before| before < peer.matched)
        {
            history.problems.remove(&ReplicationProblem::Down(peer.node.clone()));
        }
        if peer.alive == "no" {
            problems.push(ReplicationProblem::Down(peer.node.clone()));
        }
        // On a slow link a member looks unresponsive for seconds between responses. It still counts as lagging then.
        if peer.matched < previous_last_index {
            problems.push(ReplicationProblem::Lagging(peer.node.clone()));
        }
    }
    problems
}

fn master_slave_problems(parts: &BrokerParts, history: &mut MachineHistory) -> Vec<ReplicationProblem> {
    let status = parts.log.ha_status();
    if !status.master {
        let failure = parts.log.slave().and_then(SlaveRole::last_failure);
        let is_connected = status.ha_client_runtime_info.activated == Some(true)
            && failure.is_none_or(|(at, _)| at + RECONNECT_GRACE <= parts.runtime.now());
        return Vec::from_iter((!is_connected).then_some(ReplicationProblem::WithoutMaster));
    }
    let slaves = status.ha_connection_info;
    history.had_slave |= !slaves.is_empty();
    let needs_slave = history.had_slave || parts.config.get().store.broker_role == BrokerRole::SyncMaster;
    if slaves.is_empty() && needs_slave {
        return vec![ReplicationProblem::WithoutSlave];
    }
    let lagging = slaves.into_iter().filter(|slave| slave.slave_ack_offset < signed(history.log_end));
    lagging.map(|slave| ReplicationProblem::Lagging(slave.addr)).collect()
}

pub(super) fn replication(parts: &BrokerParts, now_ms: i64) -> ReplicationFacts {
    let failover = parts.log.replica().map(|replica| replica.failover().at_ms).filter(|at_ms| *at_ms > 0);
    let history = parts.stats.history.machine.lock();
    let health_transfers =
        history.health_transfers.iter().map(|(reason, (_, at_ms))| ((*reason).to_owned(), now_ms - at_ms));
    let mut replication = ReplicationFacts {
        failover_ago_ms: failover.map(|at_ms| now_ms - at_ms),
        unhealthy_ago_ms: health_transfers.collect::<BTreeMap<_, _>>(),
        clock_ahead_ms: parts.log.replica().map_or(0, RaftReplica::clock_ahead_ms),
        // Bytes at the start of the group's log that this replica does not have.
        missing_bytes: parts.log.replica().map_or(0, RaftReplica::missing_bytes),
        ..ReplicationFacts::default()
    };
    for (condition, since_ms) in &history.problems {
        let duration_ms = now_ms - since_ms;
        match condition {
            ReplicationProblem::Leaderless => replication.leaderless_ms = Some(duration_ms),
            ReplicationProblem::Down(node) => _ = replication.down_ms.insert(node.clone(), duration_ms),
            ReplicationProblem::Lagging(node) => _ = replication.behind_ms.insert(node.clone(), duration_ms),
            ReplicationProblem::WithoutSlave => replication.without_slave_ms = Some(duration_ms),
            ReplicationProblem::WithoutMaster => {
                replication.without_master_ms = Some(duration_ms);
                replication.slave_error =
                    parts.log.slave().and_then(SlaveRole::last_failure).map(|(_, error)| error);
            }
        }
    }
    replication
}

pub(super) fn disk(parts: &BrokerParts) -> Result<DiskFacts, BrokerError> {
    let stats = parts.store.stats()?;
    let waits_ms = parts.stats.history.machine.lock().disk_waits_ms.clone();
    // A follower whose full disk makes this leader refuse sends.
    let full_follower = parts.full_follower();
    let usage = parts.store.disk_usage()?;
    let is_filling = usage.is_filling() || full_follower.is_some();
    let retains_unread = parts.config.get().keeps_unread();
    let has_space = usage.headroom_bytes >= parts.store.segment_bytes() && full_follower.is_none();
    // The consumer groups whose unread messages retention has deleted.
    let lost_by = parts.retention.pin.unread.recent_losses().into_iter().map(|((group, topic), ago)| {
        UnreadMessages { group, topic, lost_ago_ms: to_ms(ago), ..UnreadMessages::default() }
    });
    let log_bytes = stats.commit_log_max.saturating_sub(stats.commit_log_min);
    Ok(DiskFacts {
        log_percent: (log_bytes * 100).checked_div(stats.disk_used + stats.disk_available),
        full_follower: full_follower.map(|node| format!("n{node}")),
        consumed: is_filling.then(|| oldest_needed_segment(parts)),
        keeps_unread: retains_unread && has_space,
        held_by: if retains_unread && parts.log.is_leader() {
            groups_pinning_expired_segments(parts)
        } else {
            Vec::new()
        },
        lost_by: lost_by.collect(),
        corrupt_at: parts.store.last_corrupt_position(),
        is_full: parts.store.is_disk_full(),
        full_in_ms: time_until_full(&parts.stats.disk, &stats, &parts.config.get()).map(to_ms),
        slow_seconds: waits_ms.iter().map(|waited_ms| u32::from(*waited_ms >= SLOW_MS)).sum(),
        slowest_ms: waits_ms.iter().copied().max().unwrap_or(0),
        median_put_ms: parts.stats.put_latency.percentile(0.5, &stats.put_time_histogram) as i64,
    })
}

/// The consumer groups whose unread messages keep retention from deleting expired segments, furthest behind first.
fn groups_pinning_expired_segments(parts: &BrokerParts) -> Vec<UnreadMessages> {
    let store = &parts.store;
    // The log position at which the expired segments end.
    let expired_before = store.expired_before(u64::MAX);
    if expired_before == 0 {
        return Vec::new();
    }
    let readers = parts.retention.pin.unread.readers_with_unread_before(store.local_queues(), expired_before);
    let mut pinning = Vec::from_iter(readers.into_iter().map(|((group, topic), position)| {
        let from = store.queue_positions().segment_start(position).max(store.commit_log_min());
        UnreadMessages {
            group,
            topic,
            held_bytes: expired_before.saturating_sub(from),
            ..UnreadMessages::default()
        }
    }));
    pinning.sort_by_key(|unread| Reverse(unread.held_bytes));
    pinning.truncate(PINNING_READERS_MAX);
    pinning
}

/// Finds the oldest segment that a consumer group still needs.
fn oldest_needed_segment(parts: &BrokerParts) -> ConsumedPrefix {
    let store = &parts.store;
    let queues = store.queue_positions();
    let now_ms = parts.runtime.unix_ms();
    let age_of =
        |position: u64| Some(now_ms - store.segment_finished_ms(position.max(store.commit_log_min()))?);
    let oldest_age_ms = age_of(0);
    let offsets = parts
        .metadata
        .offsets
        .all()
        .into_iter()
        .filter(|((group, name), _)| group != topic::DEAD_LETTERS_GROUP && !topic::is_internal(name));
    let needed = offsets.filter_map(|(reader, offsets)| {
        let positions =
            offsets.iter().map(|(queue, offset)| queues.needed_from(&reader.1, *queue, unsigned(*offset)));
        Some((positions.min()?, reader))
    });
    let needed = needed.min().filter(|(position, _)| *position < u64::MAX).map(|(position, reader)| {
        let is_finished = position < queues.segment_start(store.applied());
        // A sealed segment whose time is unreadable is assumed to be the oldest.
        (age_of(position).or(oldest_age_ms).filter(|_| is_finished).unwrap_or(0), reader)
    });
    // Consumers of lite topics (light queues below a parent topic) have their offsets in another table.
    let lags = lite_lag::cached_lags(parts);
    let lite_ages = lags
        .iter()
        .filter_map(|(group, lag)| Some((now_ms - lag.oldest_ms?, (group.clone(), lag.parent.clone()))));
    let (needed_age_ms, needed_by) = lite_ages.chain(needed).max().unzip();
    ConsumedPrefix { oldest_age_ms, needed_by, needed_age_ms: needed_age_ms.unwrap_or(0) }
}

pub(super) fn certificates(parts: &BrokerParts, now_ms: i64) -> Vec<CertificateFacts> {
    let status = parts.stats.history.tls.get().map(TlsFiles::status).unwrap_or_default();
    let used = status.expiries.into_iter();
    let used =
        used.map(|(path, end)| CertificateFacts::expiring(path, end.at, end.is_ca_certificate, now_ms));
    used.chain(status.errors.into_iter().map(CertificateFacts::unusable)).collect()
}

pub(super) fn failing_tasks(parts: &BrokerParts, now_ms: i64) -> Vec<FailingTask> {
    let tasks = parts.stats.history.machine.lock().failing_tasks.clone().into_iter();
    tasks
        .map(|(effect, (since_ms, error))| FailingTask {
            effect: effect.to_owned(),
            error,
            for_ms: now_ms - since_ms,
        })
        .collect()
}

fn to_ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use protocol::body::RaftPeerStatus;

    use super::*;

    /// The conditions that n0 reports for n1, which is missing entries.
    fn problems(leader: &str, alive: &str) -> Vec<ReplicationProblem> {
        let peer =
            RaftPeerStatus { node: "n1".to_owned(), alive: alive.to_owned(), ..RaftPeerStatus::default() };
        let (node, leader, peers) = ("n0".to_owned(), leader.to_owned(), vec![peer]);
        let status = RaftStatusBody { node, leader, peers, ready: true, ..RaftStatusBody::default() };
        raft_problems(&status, &mut MachineHistory { last_index: 9, ..MachineHistory::default() })
    }

    #[test]
    fn a_member_stays_behind_while_unresponsive_and_a_follower_never_reports_its_leader_as_behind() {
        assert_eq!(problems("n0", "yes"), [ReplicationProblem::Lagging("n1".to_owned())]);
        assert!(problems("n0", "no").contains(&ReplicationProblem::Lagging("n1".to_owned())));
        assert_eq!(problems("n1", "yes"), []);
    }
}
