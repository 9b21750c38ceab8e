//! Rules about name servers, and about servers that could not be asked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use diagnostics::Departed;
use protocol::perm;

use super::Exam;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, Subject};
use crate::doctor::snapshot::{Broker, Failure, FailureKind, Process, Routes};
use crate::doctor::words::{host, list, quoted, several, span};
use crate::session::MASTER_ID;

/// A process that has dropped out so often is flapping. One or two crashes are no loop.
const FLAPPING_MIN: usize = 3;

pub(super) fn check(exam: &mut Exam<'_>) {
    let snapshot = exam.snapshot;
    if snapshot.name_servers.is_empty() {
        exam.add(Error, "name-server-down", Subject::default(), "no name server is given")
            .advice("use -n, or set NAMESRV_ADDR.");
    }
    let responding = snapshot
        .name_servers
        .iter()
        .filter_map(|one| Some((one.address.as_str(), one.routes.as_ref().ok()?)));
    let responding: Vec<(&str, &Routes)> = responding.collect();
    for server in &snapshot.name_servers {
        match &server.routes {
            Err(failure) => down(exam, &server.address, failure, responding.is_empty()),
            Ok(routes) => disagreement(exam, &server.address, routes, &responding),
        }
    }
    if let Some((address, _)) = responding.first().filter(|_| {
        snapshot.brokers.is_empty() && snapshot.lost.is_empty() && snapshot.waiting().next().is_none()
    }) {
        let start = || format!("start the brokers, and check that their namesrvAddr includes {address}.");
        exam.add(Error, "no-brokers", Subject::default(), "no broker has registered with the name servers")
            .advice(advice_for_refused(&responding, None).unwrap_or_else(start));
    }
    flapping(exam);
    let is_down =
        |name: &String| !responding.is_empty() && snapshot.waiting().all(|view| view.own.broker != *name);
    for (name, lost) in snapshot.lost.iter().filter(|(name, _)| is_down(name)) {
        let summary = format!("down for {}: its messages are unavailable", span(lost.ago_ms));
        let finding = exam.add(
            Error.once(lost.ago_ms >= exam.patience_ms || snapshot.brokers.is_empty()),
            "broker-down",
            Subject::broker(name),
            summary,
        );
        finding.evidence(format!("no name server lists it any more; its last address was {}", lost.address));
        if let Some(advice) = advice_for_refused(&responding, Some(name)) {
            finding.advice(advice);
            continue;
        }
        finding.advice(format!("start every process of it that still has its store, and ask again. If all are gone for good, restore a backup, or run mqadmin forgetBroker -b {}.", quoted(name)))
        .on_host(host(&lost.address), "systemctl start mqbroker");
    }
    for broker in &snapshot.brokers {
        unreachable(exam, broker);
        claimants(exam, broker);
        loopback(exam, broker);
        wiped(exam, broker, &responding);
    }
}

/// The advice if a broker runs, but does not get this broker name, or any name.
fn advice_for_refused(responding: &[(&str, &Routes)], wanted: Option<&String>) -> Option<String> {
    let mut refused = responding.iter().flat_map(|(_, routes)| &routes.displaced);
    let (address, name) = refused.find(|(_, name)| wanted.is_none_or(|wanted| wanted == *name))?;
    Some(format!(
        "read the log of the broker at {address}. The name servers refuse it the name {name}, and its log says why and what to do."
    ))
}

pub(super) fn subject(address: &str) -> Subject<'static> {
    Subject::server(format!("name server {address}"))
}

/// Brokers know since when a name server is down, because their connections to it end.
fn down(exam: &mut Exam<'_>, address: &str, failure: &Failure, is_last: bool) {
    let failing = exam.snapshot.diagnosed().flat_map(|(.., known)| &known.failing_name_servers);
    // Brokers may know it by another name.
    let is_meant =
        |name: &str| name == address || exam.snapshot.name_servers.iter().all(|one| one.address != name);
    let down_ms = failing.filter(|(name, _)| is_meant(name)).map(|(_, failing)| failing.for_ms).max();
    let is_restart = failure.may_be_shutdown() && down_ms.is_some_and(|ms| ms < exam.patience_ms);
    let severity = if is_last { Error } else { Warning.once(!is_restart) };
    let summary = down_ms.map_or_else(|| "cannot be asked".to_owned(), |ms| format!("down for {}", span(ms)));
    let finding = exam.add(severity, "name-server-down", subject(address), summary).evidence(&failure.text);
    advise(finding, failure, address, "mqnamesrv");
}

/// A process in a crash loop is never away for long enough for the other rules.
fn flapping(exam: &mut Exam<'_>) {
    let within_ms = exam.patience_ms * 30;
    // By address, from the name server that has seen the most dropouts: another one may have restarted.
    let mut worst = BTreeMap::<&str, (usize, &str, &Departed)>::new();
    for (name_server, address, departed) in exam.snapshot.departed() {
        let count = departed.dropouts_ago_ms.iter().filter(|ago_ms| **ago_ms < within_ms).count();
        if count >= worst.get(address).map_or(FLAPPING_MIN, |(most, ..)| *most) {
            worst.insert(address, (count, name_server, departed));
        }
    }
    for (address, (count, name_server, departed)) in worst {
        let subject = Subject { server: Some(address.to_owned()), ..Subject::broker(&departed.broker) };
        let summary = format!(
            "dropped out {count} times in {}, last {} ago",
            span(within_ms),
            span(departed.dropouts_ago_ms[0])
        );
        exam.add(Warning, "broker-flapping", subject, summary)
            .evidence(format!("name server {name_server} lost it each time without an unregistration"))
            .advice("it keeps crashing, is killed, or loses its network. Its log and the kernel's say which:")
            .on_host(host(address), "journalctl -u mqbroker -n 200")
            .on_host(host(address), "journalctl -k --grep 'Out of memory'");
    }
}

fn advise(finding: &mut Finding, failure: &Failure, address: &str, service: &str) {
    if failure.kind == FailureKind::Denied {
        finding.advice("give the credentials of an administrator: accessKey and secretKey, in conf/tools.yml under ROCKETMQ_HOME for mqadmin. \
             If the server has no users, run the doctor on its machine.");
    } else {
        finding
            .advice("check the address, the network and the TLS settings. If the process is down or hangs, restart it:")
            .on_host(host(address), &format!("systemctl restart {service}"));
    }
}

fn disagreement(exam: &mut Exam<'_>, address: &str, routes: &Routes, all: &[(&str, &Routes)]) {
    let mut has_all_brokers = true;
    for broker in &exam.snapshot.brokers {
        let listed = routes.brokers.get(&broker.name).map(|data| &data.broker_addrs);
        let is_listed = |process: &&Process| {
            listed.is_some_and(|listed| listed.values().any(|one| *one == process.address))
        };
        has_all_brokers &= listed.is_some_and(|listed| listed.contains_key(&MASTER_ID));
        for process in broker.processes.iter().filter(|process| !is_listed(process) && !process.is_standby())
        {
            unlisted(exam, address, broker, process);
        }
        let master = listed.and_then(|listed| listed.get(&MASTER_ID));
        if let (Some(master), Some(leader)) = (master, broker.leader())
            && *master != leader.address
        {
            let failover_ms = leader
                .diagnostics
                .as_ref()
                .map(|known| known.replication.failover_ago_ms.unwrap_or(i64::MAX));
            let is_old = failover_ms.is_some_and(|ms| ms >= exam.patience_ms);
            let summary =
                format!("sends clients of {} to {master}, but its leader is {}", broker.name, leader.address);
            exam.add(Warning.once(is_old), "name-servers-disagree", subject(address), summary)
                .advice("check that the leader can reach this name server, and that no other broker has the same name.");
        }
    }
    let Some(own) = routes.topics.as_ref().filter(|_| has_all_brokers) else { return };
    let elsewhere = all.iter().filter_map(|(_, other)| other.topics.as_ref()).flatten();
    let missing: BTreeSet<&String> = elsewhere.filter(|topic| !own.contains(*topic)).collect();
    if !missing.is_empty() {
        let summary = format!(
            "lacks {} that other name servers have: {}",
            several(missing.len(), "topic"),
            list(&missing)
        );
        exam.add(Warning, "name-servers-disagree", subject(address), summary)
            .advice("if the topics exist, restart this name server, so that all brokers register again. Delete stale topics with deleteTopic.")
            .on_host(host(address), "systemctl restart mqnamesrv");
    }
}

/// A process that another name server lists.
fn unlisted(exam: &mut Exam<'_>, address: &str, broker: &Broker, process: &Process) {
    let configured = process.settings.get("namesrvAddr").map_or("", String::as_str);
    let all: Vec<&str> = exam.snapshot.name_servers.iter().map(|server| server.address.as_str()).collect();
    let failing = process.diagnostics.iter().flat_map(|known| &known.failing_name_servers);
    let failing = failing.max_by_key(|(_, failing)| failing.for_ms);
    let own: Vec<&str> = configured.split(';').map(str::trim).filter(|one| !one.is_empty()).collect();
    let has_name = own.iter().any(|one| one.parse::<SocketAddr>().is_err());
    let is_by_dns =
        has_name && process.settings.get("fetchNameSrvAddrByDnsLookup").is_some_and(|set| set == "true");
    let is_unconfigured = !own.is_empty()
        && !is_by_dns
        && !own.contains(&address)
        && (own.len() < all.len() || own.iter().all(|one| all.contains(one)));
    let is_lasting =
        is_unconfigured || failing.is_some_and(|(_, failing)| failing.for_ms >= exam.patience_ms);
    let summary =
        format!("does not list {} of {}, which other name servers do", process.title(), broker.name);
    let finding = exam.add(Warning.once(is_lasting), "name-servers-disagree", subject(address), summary);
    finding.evidence(format!("that broker has namesrvAddr={configured}"));
    if let Some((name, failing)) = failing {
        finding.evidence(format!(
            "its registration at {name} has failed for {}: {}",
            span(failing.for_ms),
            failing.error
        ));
    }
    if is_unconfigured {
        if has_name {
            finding
                .evidence("a host name counts as one name server, unless fetchNameSrvAddrByDnsLookup=true");
        }
        finding
            .advice("give the broker all name servers, and restart it:")
            .put_setting(&process.address, "namesrvAddr", all.join(";"))
            .on_host(host(&process.address), "systemctl restart mqbroker");
    } else {
        finding.advice("after a restart this ends within 30 s. Otherwise check the network and the credentials between the two.");
    }
}

fn unreachable(exam: &mut Exam<'_>, broker: &Broker) {
    for (address, failure) in &broker.unreachable {
        let severity = if broker.leader().is_some() { Warning } else { Error };
        let subject = Subject { server: Some(address.clone()), ..Subject::broker(&broker.name) };
        let summary = match failure.kind {
            FailureKind::Denied => "refuses to be checked: credentials are missing or insufficient",
            _ => "is registered, but cannot be asked",
        };
        let finding = exam.add(severity, "broker-unreachable", subject, summary).evidence(&failure.text);
        if matches!(failure.kind, FailureKind::Down | FailureKind::Unreachable) {
            // A name server forgets a broker as soon as its process ends.
            finding.advice(format!(
                "it is still registered, so its process probably runs. If clients have reached it before, check whether it hangs, and its \
                 machine, the firewall and the TLS settings. Otherwise set brokerIP1 and listenPort to an address that clients reach: it \
                 advertises {address}, and in a container or behind NAT its own address is not the right one."
            ));
        } else if failure.kind == FailureKind::Closed {
            finding.advice(
                "it accepts connections and closes them. Its log says whether it has reached connectionsMax or its limit of open files. \
                 Otherwise check the TLS settings, and any proxy at that address.",
            );
        } else {
            advise(finding, failure, address, "mqbroker");
        }
    }
    for process in &broker.processes {
        let Some(fast) = &process.fast_address else { continue };
        let severity = if process.is_listed_master { Error } else { Warning };
        let subject = Subject { server: Some(process.address.clone()), ..Subject::broker(&broker.name) };
        let limit = process.settings.get("connectionsMax").map_or("unknown", String::as_str);
        exam.add(severity, "broker-unreachable", subject, "closes new connections")
            .evidence(format!("it responds at its fast port, {fast}; connectionsMax is {limit}"))
            .advice("stop the clients that leak connections, or raise connectionsMax and the limit of open files, and restart the broker.");
    }
    if !broker.gaps.is_empty() {
        let severity = Warning.once(!exam.is_settling(broker));
        let finding = exam.add(
            severity,
            "incomplete",
            Subject::broker(&broker.name),
            "could not be checked completely",
        );
        broker.gaps.iter().for_each(|gap| _ = finding.evidence(gap));
        finding.advice("run the check again; if this persists, see the broker's log.");
    }
    if broker.tables.as_ref().is_some_and(|tables| tables.messages.is_truncated) {
        let summary = "has so many queues with lag that only some were checked";
        exam.add(Warning, "incomplete", Subject::broker(&broker.name), summary)
            .advice("delete consumer groups that are no longer used. This lists all lag:")
            .mqadmin("consumerProgress", &[]);
    }
    if let Some(tables) = broker.tables.as_ref().filter(|tables| !tables.silent_consumers.is_empty()) {
        let summary =
            format!("these consumers did not report their subscriptions: {}", list(&tables.silent_consumers));
        exam.add(Note, "incomplete", Subject::broker(&broker.name), summary);
    }
    if broker.leader().is_some_and(|leader| leader.is_without_diagnostics) {
        let summary =
            "is RocketMQ: filters, hot queues, transactions, clocks, certificates and logins are not checked";
        exam.add(Note, "incomplete", Subject::broker(&broker.name), summary);
    }
}

/// Two masters, or the leaders of two groups, that both claim one broker name.
fn claimants(exam: &mut Exam<'_>, broker: &Broker) {
    let mut claimants = BTreeMap::new();
    for process in broker.processes.iter().chain(&broker.displaced) {
        let is = |key: &str, value: &str| process.settings.get(key).is_some_and(|set| set == value);
        let is_master = is("brokerId", "0") && is("brokerName", &broker.name) && !is("brokerRole", "SLAVE");
        // RocketMQ's replicas have id 0 in turns.
        let is_elected = is("enableDLegerCommitLog", "true") || is("enableControllerMode", "true");
        match &process.raft {
            Some(raft) if raft.ready && !raft.group_id.is_empty() => {
                let group = format!("group {} in generation {}", raft.group_id, raft.generation);
                claimants.insert(group.clone(), format!("{} leads {group}", process.title()));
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
        let finding = exam.add(Error, "registration-conflict", Subject::broker(&broker.name), summary);
        claimants.values().for_each(|claimant| _ = finding.evidence(claimant));
        finding.advice(
            "stop all but one, and give each its own brokerName; a slave needs brokerRole=SLAVE and its own brokerId. Keep their \
             stores: each may have messages that the others lack.",
        );
    }
}

/// Reports a broker that advertises a loopback address to other machines.
fn loopback(exam: &mut Exam<'_>, broker: &Broker) {
    let is_local = |address: &str| {
        let host = host(address).trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    };
    let is_remote = |address: &str| host(address).parse::<IpAddr>().is_ok_and(|ip| !ip.is_loopback());
    let name_servers = || exam.snapshot.name_servers.iter().map(|server| server.address.as_str());
    let is_unreachable_afar = |address: &&String| is_local(address) && !name_servers().all(is_local);
    let reached = broker.processes.iter().map(|process| &process.address);
    let reached = reached.filter(|address| is_local(address) && name_servers().any(is_remote));
    let addresses: Vec<&String> =
        broker.unreachable.keys().filter(is_unreachable_afar).chain(reached).collect();
    if !addresses.is_empty() {
        let summary = format!("sends clients to {}, which only its own host can reach", list(addresses));
        exam.add(Error, "loopback-address", Subject::broker(&broker.name), summary)
            .advice("set brokerIP1 to an address that clients can reach, and restart the broker.");
    }
}

fn wiped(exam: &mut Exam<'_>, broker: &Broker, all: &[(&str, &Routes)]) {
    let wiped_at =
        all.iter().filter(|(_, routes)| routes.read_only.contains(&broker.name)).map(|(address, _)| address);
    let wiped_at: Vec<_> = wiped_at.collect();
    if !wiped_at.is_empty() && broker.setting("brokerPermission").is_some_and(perm::is_writable) {
        let rule = if wiped_at.len() == all.len() { "broker-permission" } else { "name-servers-disagree" };
        let summary = format!(
            "gets no messages from producers that ask {}: its write permission was wiped there",
            list(wiped_at)
        );
        exam.add(Warning, rule, Subject::broker(&broker.name), summary)
            .advice("unless the broker is being drained, restore the permission:")
            .mqadmin("addWritePerm", &[("-b", &broker.name)]);
    }
}
