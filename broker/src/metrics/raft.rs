//! Replication: the Raft group as this replica sees it, or a master and its slaves.
//!
//! The *group version* is the format version that all replicas support. A *digest* is the hash of a replica's state, which
//! replicas compare. *Bulk reads* read old data, as for backlogs and backups. A *standby* neither votes nor serves clients.

use std::fmt;
use std::time::Duration;

use protocol::body::{HAConnectionRuntimeInfo, RaftPeerStatus, RaftStatusBody};
use raft_rules::Quorum;

use super::page::{MetricsPage, Series, duration_buckets, labels};
use crate::parts::BrokerParts;

const ROLES: [&str; 6] = ["leader", "follower", "candidate", "learner", "standby", "stopped"];

pub(super) fn write(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    write_ha(parts, page)?;
    let Some(replica) = parts.log.replica() else { return Ok(()) };
    let (status, failover) = (replica.status(), replica.failover());
    let node_labels = || labels(&[("node", &status.node)]);
    let role = status.role.to_lowercase();
    let roles = ROLES.map(|name| {
        let line_labels = labels(&[("node", &status.node), ("role", name)]);
        (line_labels, f64::from(u8::from(name == role)))
    });
    page.gauge("rocketmq_raft_role", "1 for the replica's current role, 0 for the others", roles.into())?;
    let mut gauge = |name: &str, help: &str, value: f64| page.gauge(name, help, vec![(node_labels(), value)]);
    gauge("rocketmq_raft_term", "the current term", status.term as f64)?;
    gauge(
        "rocketmq_raft_group_version",
        "the group version that the Raft group uses",
        status.group_version as f64,
    )?;
    let help = "the latest group version that this replica supports";
    gauge("rocketmq_raft_group_version_max", help, status.group_version_max as f64)?;
    let has_leader = f64::from(u8::from(has_leader(&status)));
    gauge("rocketmq_raft_has_leader", "1 while this replica knows of a leader", has_leader)?;
    let needs_operator = f64::from(u8::from(!status.needs.is_empty()));
    gauge(
        "rocketmq_raft_needs_operator",
        "1 if operator action is required; see mqadmin raftStatus",
        needs_operator,
    )?;
    let on_probation = f64::from(u8::from(status.on_probation));
    gauge(
        "rocketmq_raft_catching_up_before_voting",
        "1 while this replica cannot vote because it lost acknowledged entries",
        on_probation,
    )?;
    let integrity = replica.integrity();
    gauge(
        "rocketmq_raft_diverged",
        "1 while this replica's queues or metadata have diverged and are not served",
        f64::from(u8::from(integrity.state.differs())),
    )?;
    gauge(
        "rocketmq_raft_last_digest_timestamp_seconds",
        "time of the last confirmation of this replica's digest, in Unix seconds; 0 if none",
        integrity.compared_ms as f64 / 1_000.0,
    )?;
    let (at, took) = (failover.at_ms as f64 / 1_000.0, failover.took.as_secs_f64());
    gauge(
        "rocketmq_raft_last_failover_timestamp_seconds",
        "time of the last leader change, in Unix seconds; 0 if none",
        at,
    )?;
    gauge("rocketmq_raft_last_failover_seconds", "time without a leader at the last failover", took)?;
    let help = "current rate limit of the process for bulk reads; -1 without a limit";
    gauge(
        "rocketmq_raft_bulk_read_limit_bytes_per_second",
        help,
        parts.consume.backlog_read_throttle.budget().bytes_per_second().unwrap_or(-1.0),
    )?;
    let help = "time that responses to consumers were delayed by the bulk read limit";
    page.counter(
        "rocketmq_raft_bulk_read_delay_milliseconds",
        help,
        vec![(node_labels(), parts.consume.backlog_read_throttle.delayed_ms())],
    )?;
    let help = "leader changes since startup";
    page.counter("rocketmq_raft_failovers", help, vec![(node_labels(), failover.count)])?;
    let help = "leader changes since startup in which the former leader did not transfer leadership";
    page.counter("rocketmq_raft_unplanned_failovers", help, vec![(node_labels(), failover.unplanned)])?;
    let help = "divergences of this replica from its group";
    page.counter("rocketmq_raft_divergences", help, vec![(node_labels(), integrity.divergences)])?;
    let help = "rebuilds of queues and metadata after a divergence";
    page.counter("rocketmq_raft_rebuilds", help, vec![(node_labels(), integrity.rebuilds)])?;
    let help = "times this replica transferred or lost leadership while its host was unhealthy";
    let transfers = replica.health_transfers_by_reason();
    let transfers =
        transfers.map(|(reason, count)| (labels(&[("node", &status.node), ("reason", reason)]), count));
    page.counter("rocketmq_raft_lead_given_away", help, transfers.into())?;
    let latencies = replica.raft_log().latencies().map(|(stage, durations)| {
        (
            labels(&[("node", &status.node), ("stage", stage)]),
            duration_buckets(Duration::from_secs(1), &durations),
        )
    });
    page.histogram(
        "rocketmq_raft_stage_seconds",
        "time in each stage of the replicated log",
        latencies.into(),
    )?;
    let standby_series = |millis: i64| {
        let seconds = if millis < 0 { -1.0 } else { millis as f64 / 1_000.0 };
        Vec::from_iter(status.is_standby().then(|| (node_labels(), seconds)))
    };
    let help = "time since this standby last had everything that its leader had committed; -1 if unknown";
    page.gauge("rocketmq_raft_standby_lag_seconds", help, standby_series(status.lag_millis))?;
    let help = "time since this standby last heard from a leader";
    page.gauge("rocketmq_raft_standby_silence_seconds", help, standby_series(status.leader_silence_millis))?;
    let voters = status.peers.iter().filter(|peer| peer.is_voter).count();
    page.gauge("rocketmq_raft_members", "voting members of the group", vec![(node_labels(), voters as f64)])?;
    if status.role != "LEADER" {
        return Ok(());
    }
    // Only the leader knows the state of the others.
    let alive = status.peers.iter().filter(|peer| peer.is_voter && peer.alive == "yes").count();
    page.gauge(
        "rocketmq_raft_members_alive",
        "voting members that respond",
        vec![(node_labels(), alive as f64)],
    )?;
    let per_peer = |value: fn(&RaftPeerStatus) -> f64| -> Vec<Series<f64>> {
        status.peers.iter().map(|peer| (labels(&[("member", &peer.node)]), value(peer))).collect()
    };
    let help = "1 while the member responds to the leader";
    page.gauge(
        "rocketmq_raft_member_alive",
        help,
        per_peer(|peer| f64::from(u8::from(peer.alive == "yes"))),
    )?;
    let help = "replication lag of the member in bytes; -1 if unknown";
    page.gauge("rocketmq_raft_member_behind_bytes", help, per_peer(|peer| peer.behind_bytes as f64))
}

/// Whether there is a leader with contact to a majority: a leader that lost its followers still sees itself as one.
fn has_leader(status: &RaftStatusBody) -> bool {
    let voters = || status.peers.iter().filter(|peer| peer.is_voter);
    let alive = voters().filter(|peer| peer.alive == "yes").count();
    !status.leader.is_empty()
        && (status.role != "LEADER" || Quorum::for_voters(voters().count()).is_met_by(alive))
}

/// Master and slave replication. RocketMQ has no such metrics; its tools show the same values with `haStatus`.
fn write_ha(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    let status = parts.log.ha_status();
    let slaves = &status.ha_connection_info;
    page.single_gauge("rocketmq_ha_slaves", "connected slaves or followers", slaves.len() as f64)?;
    if !status.master {
        let is_connected = f64::from(u8::from(status.ha_client_runtime_info.activated == Some(true)));
        page.single_gauge(
            "rocketmq_ha_master_connected",
            "1 while the master or leader is connected",
            is_connected,
        )?;
    }
    let refused = parts.masters_refused() as f64;
    page.single_gauge(
        "rocketmq_ha_masters_refused",
        "times this slave refused a master whose log differs",
        refused,
    )?;
    let per_peer = |value: fn(&HAConnectionRuntimeInfo) -> i64| -> Vec<Series<f64>> {
        slaves.iter().map(|slave| (labels(&[("slave", &slave.addr)]), value(slave) as f64)).collect()
    };
    let help = "commit log offset acknowledged by the slave";
    page.gauge("rocketmq_ha_slave_offset", help, per_peer(|slave| slave.slave_ack_offset))?;
    let help = "replication lag of the slave in bytes";
    page.gauge("rocketmq_ha_slave_lag_bytes", help, per_peer(|slave| slave.diff))
}
