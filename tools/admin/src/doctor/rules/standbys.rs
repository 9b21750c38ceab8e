//! The rules of `mqadmin doctor` about standbys, the non-voting replicas at a second site: how much would be lost if that
//! site took over now.
//!
//! Time thresholds derive from `patience_ms`: how long a problem may last before it is more than a note, 20 s by default.

use protocol::body::{RaftPeerStatus, RaftStatusBody};

use super::RuleContext;
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Note, Warning};
use crate::doctor::formatting::{format_duration, host_of};
use crate::doctor::snapshot::{BrokerSnapshot, ProcessSnapshot};

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    for broker in &ctx.snapshot.brokers {
        let statuses =
            || broker.processes.iter().filter_map(|process| Some((process, process.raft.as_ref()?)));
        for (process, status) in statuses().filter(|(_, status)| status.is_standby()) {
            check_lag(ctx, broker, process, status);
        }
        let Some((leader, status)) = broker.leader().and_then(|leader| Some((leader, leader.raft.as_ref()?)))
        else {
            continue;
        };
        for peer in status.peers.iter().filter(|peer| peer.is_standby) {
            if statuses().all(|(_, replica)| replica.node != peer.node || !replica.is_standby()) {
                report_leader_view(ctx, broker, leader, peer);
            }
        }
    }
}

fn check_lag(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    status: &RaftStatusBody,
) {
    let (lag_ms, leader_idle_ms) = (status.lag_millis, status.leader_silence_millis);
    if lag_ms < ctx.patience_ms / 4 {
        return;
    }
    let subject = FindingSubject { server: Some(process.label()), ..FindingSubject::broker(&broker.name) };
    let summary = format!(
        "is {} behind its group: a take-over would lose the messages of that period",
        format_duration(lag_ms)
    );
    let is_partitioned = leader_idle_ms >= ctx.patience_ms / 4;
    let finding =
        ctx.add(Warning.or_note_unless(lag_ms >= ctx.patience_ms), "standby-behind", subject, summary);
    if is_partitioned {
        finding
            .evidence(format!("it has heard from no leader for {}", format_duration(leader_idle_ms)))
            .advice("check that the group has a leader, and that the leader reaches its Raft port.");
    } else {
        finding.advice("check its disk, and the bandwidth between the sites.");
    }
    finding.mqadmin("raftStatus", &[("-b", &process.address)]);
}

/// Reports a standby known only from its leader's status.
fn report_leader_view(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    leader: &ProcessSnapshot,
    peer: &RaftPeerStatus,
) {
    let address = if peer.broker_address.is_empty() { &peer.address } else { &peer.broker_address };
    let subject = FindingSubject {
        server: Some(format!("standby {} ({address})", peer.node)),
        ..FindingSubject::broker(&broker.name)
    };
    if peer.alive != "no" {
        let summary = "responds to its leader, and has not reported its lag: it still copies the log, or cannot be queried from here";
        ctx.add(Note, "standby-behind", subject, summary);
        return;
    }
    let down_ms =
        leader.diagnostics.as_ref().and_then(|diagnostics| diagnostics.replication.down_ms.get(&peer.node));
    let down_ms = down_ms.copied().unwrap_or(0);
    let summary = format!("down for {}: it has no copy of newer messages", format_duration(down_ms));
    ctx.add(Warning.or_note_unless(down_ms >= ctx.patience_ms), "standby-down", subject, summary)
        .advice("start it, or check the link between the sites. If it is permanently lost, remove it with removeReplica.")
        .host_command(host_of(&peer.address), "systemctl start mqbroker");
}
