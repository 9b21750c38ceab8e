//! The rules of `mqadmin doctor` about the replicas, or master and slaves, of one broker name: their health and lag, and
//! differences in their versions and settings.
//!
//! Time thresholds derive from `patience_ms`: how long a problem may last before it is more than a note, 20 s by default.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use config::Config;
use diagnostics::ReplicationFacts;
use protocol::body::{RaftPeerStatus, RaftStatusBody};

use super::RuleContext;
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::formatting::{format_duration, format_list, host_of, size};
use crate::doctor::snapshot::{BrokerSnapshot, ClusterSnapshot, ProcessSnapshot};
use crate::peer_address::is_member_address;

/// The lag above which a replica counts as behind, if its leader does not report the lag's duration.
const LAG_THRESHOLD_BYTES: i64 = 16 << 20;
/// Settings that each replica reads from its own configuration file, but that should be equal on all.
const MATCHING_FILE_KEYS: [&str; 16] = [
    "aclEnable",
    "authenticationEnabled",
    "authorizationEnabled",
    "brokerClusterName",
    "dLegerGroup",
    "localAdminOnly",
    "mappedFileSizeCommitLog",
    "messageStorePlugIn",
    "preferredLeaderId",
    "preferredLeaderIds",
    "raftElectionTimeoutMax",
    "raftElectionTimeoutMin",
    "raftGroupAddress",
    "raftGroupExternalAddress",
    "raftHeartbeatInterval",
    "tls.server.mode",
];
/// Settings in which a standby, a non-voting replica at a second site, differs from the voters on purpose.
const STANDBY_SPECIFIC_KEYS: [&str; 4] =
    ["preferredLeaderId", "preferredLeaderIds", "raftGroupAddress", "raftGroupExternalAddress"];
/// Settings in which a slave often differs from its master on purpose.
const SLAVE_SPECIFIC_KEYS: [&str; 2] = ["brokerPermission", "flushDiskType"];

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let config = Config::default();
    for broker in &ctx.snapshot.brokers {
        if broker.processes.iter().any(|process| process.raft.is_some()) {
            check_raft_group(ctx, broker);
        } else {
            check_master_and_slaves(ctx, broker);
        }
        check_versions(ctx, broker);
        check_settings(ctx, broker, &config);
    }
}

fn subject(broker: &BrokerSnapshot, title: String) -> FindingSubject<'_> {
    FindingSubject { server: Some(title), ..FindingSubject::broker(&broker.name) }
}

fn replication_facts(process: &ProcessSnapshot) -> Option<&ReplicationFacts> {
    process.diagnostics.as_ref().map(|diagnostics| &diagnostics.replication)
}

fn check_raft_group(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    if let Some((leader, status)) = broker.leader().and_then(|leader| Some((leader, leader.raft.as_ref()?))) {
        for peer in status.peers.iter().filter(|peer| peer.node != status.node && !peer.is_standby) {
            check_follower(ctx, broker, leader, status, peer);
        }
    }
    for process in &broker.processes {
        process.raft.iter().for_each(|status| check_replica_state(ctx, broker, process, status));
    }
    for (process, leader) in broker.forwarding_failures() {
        // Clients are never routed to a standby, so they are unaffected.
        let severity = if process.is_standby() { Note } else { Error };
        let summary =
            format!("cannot forward the requests of its clients to the leader at {}", leader.address);
        ctx.add(severity, "forwarding-fails", subject(broker, process.label()), summary)
            .evidence(&leader.error)
            .advice(
                "if that is not the leader's address, correct the leader's brokerIP1 or its DNS record, and restart the \
                 leader. Otherwise check the firewall, the TLS settings and the credentials between the two.",
            );
    }
}

fn check_follower(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    leader: &ProcessSnapshot,
    status: &RaftStatusBody,
    peer: &RaftPeerStatus,
) {
    let address = member_address(ctx.snapshot, broker, status, peer);
    let subject = subject(broker, format!("replica {} ({address})", peer.node));
    let since = |select: fn(&ReplicationFacts) -> &BTreeMap<String, i64>| {
        replication_facts(leader).map(|facts| select(facts).get(&peer.node).copied().unwrap_or(0))
    };
    let for_ms = |ms: Option<i64>| ms.map(|ms| format!(" for {}", format_duration(ms))).unwrap_or_default();
    let is_running = broker.replica(&peer.node).is_some()
        || ctx.snapshot.waiting_replicas().any(|view| {
            view.own.broker == broker.name && Some(view.own.node) == config::parse_node_id(&peer.node)
        });
    let (down_ms, behind_ms) = (since(|facts| &facts.down_ms), since(|facts| &facts.behind_ms));
    let has_lasted = |ms: Option<i64>| ms.is_none_or(|ms| ms >= ctx.patience_ms);
    let is_planned = is_in_planned_stop(ctx, broker, address);
    // Over a slow link, seconds pass between a replica's responses. Report such a replica as behind, not as down.
    let is_slow = is_running && !has_lasted(down_ms) && has_lasted(behind_ms) && peer.matched < status.last;
    if peer.alive == "no" && !is_slow {
        let alive = status.peers.iter().filter(|peer| peer.is_voter && peer.alive == "yes").count();
        let voters = status.peers.iter().filter(|peer| peer.is_voter).count();
        let severity = Warning.or_note_unless(has_lasted(down_ms) && !is_planned);
        let summary = format!("down{}; {alive} of {voters} replicas are left", for_ms(down_ms));
        let finding = ctx.add(severity, "replica-down", subject, summary);
        if is_planned {
            finding.evidence("it was shut down gracefully; its process may still be waiting for clients");
        }
        if is_running {
            finding.advice(format!(
                "it runs, but does not respond to its leader on {}: check that port, its disk and its log.",
                peer.address
            ));
        } else {
            finding
                .advice("start it. If its machine is permanently lost, replace it (docs/operate/replace-a-machine.md).")
                .host_command(host_of(&peer.address), "systemctl start mqbroker");
        }
        return;
    }
    if behind_ms.map_or(peer.behind_bytes > LAG_THRESHOLD_BYTES, |ms| ms >= ctx.patience_ms / 4)
        && peer.matched < status.last
    {
        let is_persistent = has_lasted(behind_ms) && !ctx.recently_restarted(broker) && !is_planned;
        let entries = status.last - peer.matched.max(0);
        let summary = format!(
            "behind its leader{}, by {entries} entries ({} KiB)",
            for_ms(behind_ms),
            peer.behind_bytes.max(0) >> 10
        );
        ctx.add(Warning.or_note_unless(is_persistent), "replica-behind", subject, summary)
            .advice("check its disk and its network. Restart no other replica until this command returns:")
            .mqadmin("waitForReplica", &[("-b", &address)]);
    } else if !peer.is_voter {
        ctx.add(Note, "replica-not-voting", subject, "is copying the log, and votes when it has caught up");
    }
}

/// The address under which a Raft member is or was last registered, or else the one that its Raft group knows.
fn member_address<'a>(
    snapshot: &'a ClusterSnapshot,
    broker: &'a BrokerSnapshot,
    status: &RaftStatusBody,
    peer: &'a RaftPeerStatus,
) -> &'a str {
    if let Some(process) = broker.replica(&peer.node) {
        return &process.address;
    }
    let departed = snapshot.departed().filter(|(.., departed)| departed.broker == broker.name);
    let mut absent = BTreeSet::from_iter(departed.map(|(_, address, _)| address));
    absent.extend(broker.unreachable.keys().map(String::as_str));
    absent.retain(|address| broker.processes.iter().all(|process| process.address != *address));
    let absent_voters = status.peers.iter().filter(|one| one.is_voter && broker.replica(&one.node).is_none());
    let is_only_one = peer.is_voter && absent.len() == 1 && absent_voters.count() == 1;
    // The only absent address belongs to the only absent voter, unless it is an IP address that differs from the voter's.
    let is_own = |address: &&str| {
        is_member_address(peer, address) || (is_only_one && address.parse::<SocketAddr>().is_err())
    };
    let in_group = if peer.broker_address.is_empty() { &peer.address } else { &peer.broker_address };
    absent.into_iter().find(is_own).unwrap_or(in_group)
}

/// Whether a replica unregistered so recently that its restart may be in progress. A follower stops at once, but its process
/// may host replicas of other Raft groups, which delay the exit by up to `handOverWaitTimeSeconds` for their clients.
fn is_in_planned_stop(ctx: &RuleContext<'_>, broker: &BrokerSnapshot, address: &str) -> bool {
    let wait_ms = broker.setting::<u32>("handOverWaitTimeSeconds").map_or(0, |wait| i64::from(wait) * 1_000);
    let departures = ctx.snapshot.departed().filter(|(_, departed, _)| *departed == address);
    let mut stops = departures.filter_map(|(.., departed)| departed.unregistered_ago_ms);
    stops.any(|ago_ms| ago_ms < wait_ms + ctx.patience_ms)
}

fn check_replica_state(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    status: &RaftStatusBody,
) {
    let subject = || subject(broker, process.label());
    match status.state.as_str() {
        "diverged" => {
            _ = ctx
                .add(
                    Error,
                    "replica-diverged",
                    subject(),
                    "its queues or metadata have diverged from its Raft group, and are being rebuilt",
                )
                .advice(
                    "wait for it, and check its disk. If it stays diverged, replace it with an empty disk.",
                )
                .mqadmin("waitForReplica", &[("-b", &process.address)])
        }
        "disputed" => {
            _ = ctx
                .add(
                    Error,
                    "replica-diverged",
                    subject(),
                    "has diverged from another replica, and no third one can break the tie",
                )
                .advice("start, upgrade or remove the third replica.")
                .mqadmin("raftStatus", &[("-b", &process.address)])
        }
        "incomplete" if broker.leader().is_some() => {
            let bytes = process.diagnostics.as_ref().map_or(0, |facts| facts.replication.missing_bytes);
            let summary =
                format!("is missing the first {} of its group's log, and serves nothing", size(bytes));
            ctx.add(Error, "replica-incomplete", subject(), summary)
                .advice("it fetches that part once its disk has free space and a replica with that part is up. Check its log, and wait for it.")
                .mqadmin("waitForReplica", &[("-b", &process.address)]);
        }
        _ if status.rebuilds > 0 => {
            let summary = format!(
                "diverged from its group and rebuilt itself; rebuilds since its startup: {}",
                status.rebuilds
            );
            ctx.add(Warning, "replica-diverged", subject(), summary)
                .advice("its log says what differed. Check its disk; a restart clears this finding.")
                .host_command(host_of(&process.address), "journalctl -u mqbroker --grep diverged");
        }
        _ => {}
    }
    if status.on_probation && broker.leader().is_some() {
        ctx.add(
            Note,
            "replica-not-voting",
            subject(),
            "lost its latest writes, and votes again when it has caught up",
        );
    }
}

fn check_master_and_slaves(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let Some(master) = broker.leader() else {
        if broker.unreachable.is_empty() {
            let slaves = format_list(broker.processes.iter().map(|process| &process.address));
            let disconnected_ms = |slave| {
                replication_facts(slave).map_or(i64::MAX, |facts| facts.without_master_ms.unwrap_or(0))
            };
            let is_persistent =
                broker.processes.iter().any(|slave| disconnected_ms(slave) >= ctx.patience_ms);
            ctx.add(
                Error.or_note_unless(is_persistent),
                "no-master",
                FindingSubject::broker(&broker.name),
                "has no master, so it accepts no messages",
            )
            .evidence(format!("its slaves still serve consumers: {slaves}"))
            .advice("start the master.");
        }
        return;
    };
    let is_sync = master.setting::<String>("brokerRole").is_some_and(|role| role == "SYNC_MASTER");
    let slaves = master.ha.as_ref().map(|ha| &ha.ha_connection_info[..]);
    let disconnected_ms = replication_facts(master).and_then(|facts| facts.without_slave_ms);
    if slaves.is_some_and(<[_]>::is_empty) && (is_sync || disconnected_ms.is_some()) {
        let is_persistent =
            replication_facts(master).is_none() || disconnected_ms.is_some_and(|ms| ms >= ctx.patience_ms);
        let (severity, effect) = if is_sync {
            (Error, "sends get SLAVE_NOT_AVAILABLE")
        } else {
            (Warning, "new messages have no copy")
        };
        let since = disconnected_ms.map(|ms| format!(" for {}", format_duration(ms))).unwrap_or_default();
        ctx.add(
            severity.or_note_unless(is_persistent),
            "replica-down",
            subject(broker, master.label()),
            format!("no slave{since}: {effect}"),
        )
        .advice("start the slave, and check that it reaches the master's haListenPort.")
        .mqadmin("haStatus", &[("-b", &master.address)]);
    }
    for slave in slaves.unwrap_or_default() {
        let behind_ms =
            replication_facts(master).map(|facts| facts.behind_ms.get(&slave.addr).copied().unwrap_or(0));
        if behind_ms.map_or(slave.diff > LAG_THRESHOLD_BYTES, |ms| ms >= ctx.patience_ms) {
            let summary = format!("behind its master by {} KiB", slave.diff >> 10);
            ctx.add(
                Warning.or_note_unless(!ctx.recently_restarted(broker)),
                "replica-behind",
                subject(broker, format!("slave {}", slave.addr)),
                summary,
            )
            .advice("check its disk and its network.")
            .mqadmin("haStatus", &[("-b", &master.address)]);
        }
    }
    for slave in broker.processes.iter().filter(|process| !process.is_listed_master) {
        check_slave_log_start(ctx, broker, master, slave);
        if let Some(ms) = replication_facts(slave)
            .and_then(|facts| facts.without_master_ms)
            .filter(|ms| *ms >= ctx.patience_ms)
        {
            let summary =
                format!("has not replicated for {}: it is not connected to its master", format_duration(ms));
            let finding = ctx.add(Warning, "replica-behind", subject(broker, slave.label()), summary);
            if let Some(error) = replication_facts(slave).and_then(|facts| facts.slave_error.as_ref()) {
                finding.evidence(error);
            }
            finding
                .advice("check that it reaches the master's brokerIP2 and haListenPort. If the master closes the connection, the master's log says why.")
                .mqadmin("haStatus", &[("-b", &slave.address)]);
        }
    }
    for other in broker.processes.iter().filter(|one| one.is_listed_master && one.address != master.address) {
        let summary = format!("has two masters: {} and {}", master.address, other.address);
        ctx.add(Error, "two-masters", FindingSubject::broker(&broker.name), summary)
            .advice("stop one of them, or give it another brokerName.");
    }
}

/// Reports a slave without its master's oldest segments: an empty slave gets the log only from the newest segment on.
fn check_slave_log_start(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    master: &ProcessSnapshot,
    slave: &ProcessSnapshot,
) {
    let log_start = |process: &ProcessSnapshot| process.runtime_stat::<u64>("commitLogMinOffset");
    let Some((master_start, slave_start)) = log_start(master).zip(log_start(slave)) else { return };
    let uploaded_to = slave.tiered().and_then(|_| master.tiered()).map_or(0, |tiered| tiered.uploaded_to);
    let missing = slave_start.saturating_sub(master_start.max(uploaded_to));
    // Master and slave delete expired segments independently. If the slave's first message has expired, so has
    // everything that it is missing.
    let first_ms = slave.runtime_stat::<i64>("earliestMessageTimeStamp").filter(|ms| *ms > 0);
    let retention_ms = master.setting::<i64>("fileReservedTime").unwrap_or(72).saturating_mul(3_600_000);
    let is_expired = first_ms.is_some_and(|ms| ctx.snapshot.at_ms - ms >= retention_ms);
    if missing > 0 && !is_expired {
        let summary = format!(
            "is missing the first {} of its master's log: those messages have no copy",
            size(missing)
        );
        ctx.add(Warning, "replica-incomplete", subject(broker, slave.label()), summary).advice(
            "this finding clears when they expire. To copy them now, give the slave an empty store with a copy of the master's completed \
             commit log files (docs/deploy/master-slave.md, \"Copy the older log files\").",
        );
    }
}

/// Whether the broker may be in a rolling restart, in which its replicas differ for some minutes.
pub(super) fn is_in_rolling_restart(ctx: &RuleContext<'_>, broker: &BrokerSnapshot) -> bool {
    broker.restarted_within(ctx.patience_ms * 6)
}

/// A key that sorts processes by release, the newest last.
fn release_key(process: &ProcessSnapshot) -> (bool, Vec<u64>, i64) {
    let version = process.runtime.get("brokerVersionDesc").map_or("", String::as_str);
    let numbers = version.split(|one: char| !one.is_ascii_digit()).filter_map(|number| number.parse().ok());
    (!process.diagnostics_unsupported, numbers.collect(), process.runtime_stat("brokerVersion").unwrap_or(0))
}

fn check_versions(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let Some(newest) = broker.processes.iter().max_by_key(|process| release_key(process)) else { return };
    let name = |process: &ProcessSnapshot| {
        let version = process.runtime.get("brokerVersionDesc").map_or("", String::as_str).replace('_', " ");
        if process.diagnostics_unsupported { format!("{version} without diagnostics") } else { version }
    };
    for older in broker.processes.iter().filter(|process| release_key(process) < release_key(newest)) {
        let summary = format!("runs an older version than {}", newest.label());
        ctx.add(
            Warning.or_note_unless(!is_in_rolling_restart(ctx, broker)),
            "replica-version",
            subject(broker, older.label()),
            summary,
        )
        .evidence(format!("{}, and {}", name(older), name(newest)))
        .advice("upgrade it.")
        .host_command(
            host_of(&older.address),
            "dpkg -i trireme_*.deb && systemctl restart mqnamesrv mqbroker",
        );
    }
    let statuses = || broker.processes.iter().filter_map(|process| process.raft.as_ref());
    let supported = statuses().map(|status| status.group_version_max).min().unwrap_or(0);
    if let Some(status) = broker.leader().and_then(|leader| leader.raft.as_ref())
        && statuses().count() == status.peers.len()
        && status.group_version < supported
    {
        let summary =
            format!("is at group version {}, and all replicas support {supported}", status.group_version);
        ctx.add(Note, "upgrade-not-finalized", FindingSubject::broker(&broker.name), summary)
            .advice("when no rollback is needed any more:")
            .mqadmin("finalizeUpgrade", &[("-b", &broker.address())]);
    }
}

fn check_settings(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, config: &Config) {
    let Some(first) = broker.leader().or_else(|| broker.processes.first()) else { return };
    // After a restore, a standby is outside the Raft membership until it is added again.
    let is_non_member = |process: &ProcessSnapshot| {
        let statuses = broker.leader().and_then(|leader| leader.raft.as_ref()).zip(process.raft.as_ref());
        statuses.is_some_and(|(leader, own)| leader.peers.iter().all(|peer| peer.node != own.node))
    };
    for key in first.settings.keys() {
        // Other releases have other defaults, and the site of a standby has its own preferred leader and address.
        let is_comparable = |process: &&ProcessSnapshot| {
            release_key(process) == release_key(first)
                && !((process.is_standby() || is_non_member(process))
                    && STANDBY_SPECIFIC_KEYS.contains(&key.as_str()))
        };
        let comparable = || broker.processes.iter().filter(is_comparable);
        let values: BTreeSet<&String> =
            comparable().filter_map(|process| process.settings.get(key)).collect();
        if values.len() < 2 || (first.raft.is_none() && SLAVE_SPECIFIC_KEYS.contains(&key.as_str())) {
            continue;
        }
        // A shared key is replicated through the Raft log; a local one is set only in the file.
        let is_shared = config.is_shared(key);
        if !is_shared && !MATCHING_FILE_KEYS.contains(&key.as_str()) {
            continue;
        }
        let processes_with = |value: &String| {
            comparable().filter(|process| process.settings.get(key) == Some(value)).collect::<Vec<_>>()
        };
        let majority = values
            .iter()
            .copied()
            .max_by_key(|value| (processes_with(value).len(), *value == &first.settings[key]));
        let Some(majority) = majority else { continue };
        let summary = format!("the setting {key} differs between its replicas");
        let severity = Warning.or_note_unless(!is_in_rolling_restart(ctx, broker));
        let finding = ctx.add(severity, "settings-differ", FindingSubject::broker(&broker.name), summary);
        for value in &values {
            finding.evidence(format!(
                "{key}={value} on {}",
                format_list(processes_with(value).into_iter().map(ProcessSnapshot::label))
            ));
        }
        finding.advice(if config.is_local(key) {
            "make the configuration files equal, and restart the replicas that differ:"
        } else {
            "choose one value, such as that of most replicas:"
        });
        for outlier in
            comparable().filter(|process| process.settings.get(key).is_some_and(|value| value != majority))
        {
            if !config.is_local(key) {
                finding.suggest_setting(&outlier.address, key, majority);
            }
            if !config.applies_without_restart(key) {
                finding.host_command(host_of(&outlier.address), "systemctl restart mqbroker");
            }
        }
    }
}
