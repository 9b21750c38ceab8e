//! Doctor rules about name servers and unreachable servers. A "lost" broker name has left all name servers without a drain,
//! and a "displaced" process is one whose broker id another has taken.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use diagnostics::DepartedBroker;
use protocol::perm;

use super::RuleContext;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, FindingSubject};
use crate::doctor::formatting::{format_duration, format_list, host_of, pluralize, shell_quote};
use crate::doctor::snapshot::{
    BrokerSnapshot, NameServerState, ProcessSnapshot, RequestFailure, RequestFailureKind,
};
use crate::session::MASTER_ID;

/// A process is flapping if a name server has lost it this often. One or two crashes are not a crash loop.
const FLAPPING_DROPOUTS_MIN: usize = 3;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let snapshot = ctx.snapshot;
    if snapshot.name_servers.is_empty() {
        ctx.add(Error, "name-server-down", FindingSubject::default(), "no name server is given")
            .advice("use -n, or set NAMESRV_ADDR.");
    }
    let responding = snapshot
        .name_servers
        .iter()
        .filter_map(|one| Some((one.address.as_str(), one.server_state.as_ref().ok()?)));
    let responding: Vec<(&str, &NameServerState)> = responding.collect();
    for server in &snapshot.name_servers {
        match &server.server_state {
            Err(failure) => report_down(ctx, &server.address, failure, responding.is_empty()),
            Ok(server_state) => check_route_consistency(ctx, &server.address, server_state, &responding),
        }
    }
    if let Some((address, _)) = responding.first().filter(|_| {
        snapshot.brokers.is_empty()
            && snapshot.lost.is_empty()
            && snapshot.waiting_replicas().next().is_none()
    }) {
        let start = || format!("start the brokers, and check that their namesrvAddr includes {address}.");
        ctx.add(
            Error,
            "no-brokers",
            FindingSubject::default(),
            "no broker has registered with the name servers",
        )
        .advice(refused_registration_advice(&responding, None).unwrap_or_else(start));
    }
    check_flapping(ctx);
    let is_down = |name: &String| {
        !responding.is_empty() && snapshot.waiting_replicas().all(|view| view.own.broker != *name)
    };
    for (name, lost) in snapshot.lost.iter().filter(|(name, _)| is_down(name)) {
        let summary = format!("down for {}: its messages are unavailable", format_duration(lost.ago_ms));
        let finding = ctx.add(
            Error.or_note_unless(lost.ago_ms >= ctx.patience_ms || snapshot.brokers.is_empty()),
            "broker-down",
            FindingSubject::broker(name),
            summary,
        );
        finding.evidence(format!("no name server lists it any more; its last address was {}", lost.address));
        if let Some(advice) = refused_registration_advice(&responding, Some(name)) {
            finding.advice(advice);
            continue;
        }
        finding.advice(format!("start each of its processes that still has its store, and run the doctor again. If all are gone for good, restore a backup, or run mqadmin forgetBroker -b {}.", shell_quote(name)))
        .host_command(host_of(&lost.address), "systemctl start mqbroker");
    }
    for broker in &snapshot.brokers {
        check_unreachable(ctx, broker);
        check_name_conflict(ctx, broker);
        check_loopback(ctx, broker);
        check_wiped_permission(ctx, broker, &responding);
    }
}

/// The advice if the name servers refuse to register a running broker under `broker_name`, or under any name if `None`.
fn refused_registration_advice(
    responding: &[(&str, &NameServerState)],
    broker_name: Option<&String>,
) -> Option<String> {
    let mut refused = responding.iter().flat_map(|(_, server_state)| &server_state.displaced);
    let (address, name) =
        refused.find(|(_, name)| broker_name.is_none_or(|broker_name| broker_name == *name))?;
    Some(format!(
        "read the log of the broker at {address}. The name servers refuse to register it as {name}, and its log says why and what to do."
    ))
}

pub(super) fn subject(address: &str) -> FindingSubject<'static> {
    FindingSubject::server(format!("name server {address}"))
}

/// Reports a name server that is down. The duration comes from the brokers, which saw their connections close.
fn report_down(ctx: &mut RuleContext<'_>, address: &str, failure: &RequestFailure, is_total_outage: bool) {
    let failing =
        ctx.snapshot.process_diagnostics().flat_map(|(.., diagnostics)| &diagnostics.failing_name_servers);
    // Brokers may know the name server by another host name.
    let is_same_server =
        |name: &str| name == address || ctx.snapshot.name_servers.iter().all(|one| one.address != name);
    let down_ms = failing.filter(|(name, _)| is_same_server(name)).map(|(_, failing)| failing.for_ms).max();
    let is_restart = failure.may_be_shutdown() && down_ms.is_some_and(|ms| ms < ctx.patience_ms);
    let severity = if is_total_outage { Error } else { Warning.or_note_unless(!is_restart) };
    let summary = down_ms
        .map_or_else(|| "cannot be queried".to_owned(), |ms| format!("down for {}", format_duration(ms)));
    let finding = ctx.add(severity, "name-server-down", subject(address), summary).evidence(&failure.text);
    advise(finding, failure, address, "mqnamesrv");
}

/// Reports a process in a crash loop, which is never down long enough for the other rules.
fn check_flapping(ctx: &mut RuleContext<'_>) {
    let window_ms = ctx.patience_ms * 30;
    // By address, from the name server that has seen the most dropouts: another one may have restarted.
    let mut worst = BTreeMap::<&str, (usize, &str, &DepartedBroker)>::new();
    for (name_server, address, departed) in ctx.snapshot.departed() {
        let count = departed.dropouts_ago_ms.iter().filter(|ago_ms| **ago_ms < window_ms).count();
        if count >= worst.get(address).map_or(FLAPPING_DROPOUTS_MIN, |(most, ..)| *most) {
            worst.insert(address, (count, name_server, departed));
        }
    }
    for (address, (count, name_server, departed)) in worst {
        let subject =
            FindingSubject { server: Some(address.to_owned()), ..FindingSubject::broker(&departed.broker) };
        let summary = format!(
            "dropped out {count} times in {}, last {} ago",
            format_duration(window_ms),
            format_duration(departed.dropouts_ago_ms[0])
        );
        ctx.add(Warning, "broker-flapping", subject, summary)
            .evidence(format!("name server {name_server} lost it each time without an unregistration"))
            .advice("it keeps crashing, is killed, or loses its network. Its log and the kernel's log show which:")
            .host_command(host_of(address), "journalctl -u mqbroker -n 200")
            .host_command(host_of(address), "journalctl -k --grep 'Out of memory'");
    }
}

fn advise(finding: &mut Finding, failure: &RequestFailure, address: &str, service: &str) {
    if failure.kind == RequestFailureKind::Denied {
        finding.advice("give the credentials of an administrator: accessKey and secretKey, in conf/tools.yml under ROCKETMQ_HOME for mqadmin. \
             If the server has no users, run the doctor on its machine.");
    } else {
        finding
            .advice("check the address, the network and the TLS settings. If the process is down or hangs, restart it:")
            .host_command(host_of(address), &format!("systemctl restart {service}"));
    }
}

fn check_route_consistency(
    ctx: &mut RuleContext<'_>,
    address: &str,
    server_state: &NameServerState,
    all: &[(&str, &NameServerState)],
) {
    let mut has_all_brokers = true;
    for broker in &ctx.snapshot.brokers {
        let listed = server_state.brokers.get(&broker.name).map(|data| &data.broker_addrs);
        let is_listed = |process: &&ProcessSnapshot| {
            listed.is_some_and(|listed| listed.values().any(|one| *one == process.address))
        };
        has_all_brokers &= listed.is_some_and(|listed| listed.contains_key(&MASTER_ID));
        for process in broker.processes.iter().filter(|process| !is_listed(process) && !process.is_standby())
        {
            report_unlisted(ctx, address, broker, process);
        }
        let master = listed.and_then(|listed| listed.get(&MASTER_ID));
        if let (Some(master), Some(leader)) = (master, broker.leader())
            && *master != leader.address
        {
            let failover_ms = leader
                .diagnostics
                .as_ref()
                .map(|diagnostics| diagnostics.replication.failover_ago_ms.unwrap_or(i64::MAX));
            let is_old = failover_ms.is_some_and(|ms| ms >= ctx.patience_ms);
            let summary =
                format!("sends clients of {} to {master}, but its leader is {}", broker.name, leader.address);
            ctx.add(Warning.or_note_unless(is_old), "name-servers-disagree", subject(address), summary)
                .advice("check that the leader can reach this name server, and that no other broker has the same name.");
        }
    }
    let Some(topics) = server_state.topics.as_ref().filter(|_| has_all_brokers) else { return };
    let elsewhere = all.iter().filter_map(|(_, other)| other.topics.as_ref()).flatten();
    let missing: BTreeSet<&String> = elsewhere.filter(|topic| !topics.contains(*topic)).collect();
    if !missing.is_empty() {
        let summary = format!(
            "is missing {} that other name servers have: {}",
            pluralize(missing.len(), "topic"),
            format_list(&missing)
        );
        ctx.add(Warning, "name-servers-disagree", subject(address), summary)
            .advice("if the topics exist, restart this name server, so that all brokers register again. Delete stale topics with deleteTopic.")
            .host_command(host_of(address), "systemctl restart mqnamesrv");
    }
}

/// Reports a process that only other name servers list.
fn report_unlisted(
    ctx: &mut RuleContext<'_>,
    address: &str,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
) {
    let configured = process.settings.get("namesrvAddr").map_or("", String::as_str);
    let all: Vec<&str> = ctx.snapshot.name_servers.iter().map(|server| server.address.as_str()).collect();
    let failing = process.diagnostics.iter().flat_map(|diagnostics| &diagnostics.failing_name_servers);
    let failing = failing.max_by_key(|(_, failing)| failing.for_ms);
    let configured_servers: Vec<&str> =
        configured.split(';').map(str::trim).filter(|one| !one.is_empty()).collect();
    let has_host_name = configured_servers.iter().any(|one| one.parse::<SocketAddr>().is_err());
    let is_by_dns =
        has_host_name && process.settings.get("fetchNameSrvAddrByDnsLookup").is_some_and(|set| set == "true");
    let is_unconfigured = !configured_servers.is_empty()
        && !is_by_dns
        && !configured_servers.contains(&address)
        && (configured_servers.len() < all.len() || configured_servers.iter().all(|one| all.contains(one)));
    let is_persistent =
        is_unconfigured || failing.is_some_and(|(_, failing)| failing.for_ms >= ctx.patience_ms);
    let summary =
        format!("does not list {} of {}, which other name servers do", process.label(), broker.name);
    let finding =
        ctx.add(Warning.or_note_unless(is_persistent), "name-servers-disagree", subject(address), summary);
    finding.evidence(format!("that broker has namesrvAddr={configured}"));
    if let Some((name, failing)) = failing {
        finding.evidence(format!(
            "its registration at {name} has failed for {}: {}",
            format_duration(failing.for_ms),
            failing.error
        ));
    }
    if is_unconfigured {
        if has_host_name {
            finding
                .evidence("a host name counts as one name server, unless fetchNameSrvAddrByDnsLookup=true");
        }
        finding
            .advice("give the broker all name servers, and restart it:")
            .suggest_setting(&process.address, "namesrvAddr", all.join(";"))
            .host_command(host_of(&process.address), "systemctl restart mqbroker");
    } else {
        finding.advice("after a restart this resolves within 30 s. Otherwise check the network and the credentials between broker and name server.");
    }
}

fn check_unreachable(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    for (address, failure) in &broker.unreachable {
        let severity = if broker.leader().is_some() { Warning } else { Error };
        let subject =
            FindingSubject { server: Some(address.clone()), ..FindingSubject::broker(&broker.name) };
        let summary = match failure.kind {
            RequestFailureKind::Denied => "refuses to be checked: credentials are missing or insufficient",
            _ => "is registered, but cannot be queried",
        };
        let finding = ctx.add(severity, "broker-unreachable", subject, summary).evidence(&failure.text);
        if matches!(failure.kind, RequestFailureKind::Down | RequestFailureKind::Unreachable) {
            // A name server removes a broker as soon as its process exits.
            finding.advice(format!(
                "it is still registered, so its process probably runs. If clients have reached it before, check whether it hangs, and check its \
                 machine, the firewall and the TLS settings. Otherwise set brokerIP1 and listenPort to an address that clients reach: it \
                 advertises {address}, and in a container or behind NAT its own address is not the right one."
            ));
        } else if failure.kind == RequestFailureKind::Closed {
            finding.advice(
                "it accepts connections and closes them. Its log says whether it has reached connectionsMax or its limit of open files. \
                 Otherwise check the TLS settings, and any proxy at that address.",
            );
        } else {
            advise(finding, failure, address, "mqbroker");
        }
    }
    for process in &broker.processes {
        let Some(fast) = &process.fast_port_address else { continue };
        let severity = if process.is_listed_master { Error } else { Warning };
        let subject =
            FindingSubject { server: Some(process.address.clone()), ..FindingSubject::broker(&broker.name) };
        let limit = process.settings.get("connectionsMax").map_or("unknown", String::as_str);
        ctx.add(severity, "broker-unreachable", subject, "closes new connections")
            .evidence(format!("it responds at its fast (VIP) port, {fast}; connectionsMax is {limit}"))
            .advice("stop the clients that leak connections, or raise connectionsMax and the limit of open files, and restart the broker.");
    }
    if !broker.failed_checks.is_empty() {
        let severity = Warning.or_note_unless(!ctx.recently_restarted(broker));
        let finding = ctx.add(
            severity,
            "incomplete",
            FindingSubject::broker(&broker.name),
            "could not be checked completely",
        );
        broker.failed_checks.iter().for_each(|check| _ = finding.evidence(check));
        finding.advice("run the check again; if this persists, see the broker's log.");
    }
    if broker.metadata.as_ref().is_some_and(|metadata| metadata.messages.is_truncated) {
        let summary = "has so many queues with lag that only some were checked";
        ctx.add(Warning, "incomplete", FindingSubject::broker(&broker.name), summary)
            .advice("delete consumer groups that are no longer used. This lists all lag:")
            .mqadmin("consumerProgress", &[]);
    }
    if let Some(metadata) =
        broker.metadata.as_ref().filter(|metadata| !metadata.unresponsive_consumers.is_empty())
    {
        let summary = format!(
            "these consumers did not report their subscriptions: {}",
            format_list(&metadata.unresponsive_consumers)
        );
        ctx.add(Note, "incomplete", FindingSubject::broker(&broker.name), summary);
    }
    if broker.leader().is_some_and(|leader| leader.diagnostics_unsupported) {
        let summary =
            "is RocketMQ: filters, hot queues, transactions, clocks, certificates and logins are not checked";
        ctx.add(Note, "incomplete", FindingSubject::broker(&broker.name), summary);
    }
}

/// Reports two masters, or the leaders of two Raft groups, that both claim one broker name.
fn check_name_conflict(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let mut claimants = BTreeMap::new();
    for process in broker.processes.iter().chain(&broker.displaced) {
        let has_setting = |key: &str, value: &str| process.settings.get(key).is_some_and(|set| set == value);
        let is_master = has_setting("brokerId", "0")
            && has_setting("brokerName", &broker.name)
            && !has_setting("brokerRole", "SLAVE");
        // In RocketMQ's DLedger and controller modes, id 0 moves with the leadership.
        let is_elected =
            has_setting("enableDLegerCommitLog", "true") || has_setting("enableControllerMode", "true");
        match &process.raft {
            Some(raft) if raft.ready && !raft.group_id.is_empty() => {
                let group = format!("group {} in generation {}", raft.group_id, raft.generation);
                claimants.insert(group.clone(), format!("{} leads {group}", process.label()));
            }
            None if is_master && !is_elected => {
                // One process may be listed under two addresses.
                let process_key = (
                    process.runtime.get("bootTimestamp"),
                    process.settings.get("listenPort"),
                    process.settings.get("brokerIP1"),
                );
                claimants.insert(format!("{process_key:?}"), format!("{} is a master", process.address));
            }
            _ => {}
        }
    }
    if claimants.len() > 1 {
        let summary =
            format!("{} brokers claim this name, and consumers see only one of them", claimants.len());
        let finding = ctx.add(Error, "registration-conflict", FindingSubject::broker(&broker.name), summary);
        claimants.values().for_each(|claimant| _ = finding.evidence(claimant));
        finding.advice(
            "stop all but one, and give each its own brokerName; a slave needs brokerRole=SLAVE and its own brokerId. Keep their \
             stores: each may have messages that the others are missing.",
        );
    }
}

fn check_loopback(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let is_local = |address: &str| {
        let host = host_of(address).trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    };
    let is_remote = |address: &str| host_of(address).parse::<IpAddr>().is_ok_and(|ip| !ip.is_loopback());
    let name_servers = || ctx.snapshot.name_servers.iter().map(|server| server.address.as_str());
    let is_unreachable_loopback = |address: &&String| is_local(address) && !name_servers().all(is_local);
    let reached = broker.processes.iter().map(|process| &process.address);
    let reached = reached.filter(|address| is_local(address) && name_servers().any(is_remote));
    let addresses: Vec<&String> =
        broker.unreachable.keys().filter(is_unreachable_loopback).chain(reached).collect();
    if !addresses.is_empty() {
        let summary =
            format!("sends clients to {}, which only its own host can reach", format_list(addresses));
        ctx.add(Error, "loopback-address", FindingSubject::broker(&broker.name), summary)
            .advice("set brokerIP1 to an address that clients can reach, and restart the broker.");
    }
}

fn check_wiped_permission(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    all: &[(&str, &NameServerState)],
) {
    let wiped_at = all
        .iter()
        .filter(|(_, server_state)| server_state.read_only.contains(&broker.name))
        .map(|(address, _)| address);
    let wiped_at: Vec<_> = wiped_at.collect();
    if !wiped_at.is_empty() && broker.setting("brokerPermission").is_some_and(perm::is_writable) {
        let rule = if wiped_at.len() == all.len() { "broker-permission" } else { "name-servers-disagree" };
        let summary = format!(
            "gets no messages from producers that query {}: its write permission was wiped there",
            format_list(wiped_at)
        );
        ctx.add(Warning, rule, FindingSubject::broker(&broker.name), summary)
            .advice("unless the broker is being drained, restore the permission:")
            .mqadmin("addWritePerm", &[("-b", &broker.name)]);
    }
}
