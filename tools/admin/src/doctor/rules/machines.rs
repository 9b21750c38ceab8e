//! Rules about single processes: disks, clocks, certificates, failing tasks and permissions.

use diagnostics::{Certificate, Diagnostics, FailingTask};
use protocol::body::RaftStatusBody;
use protocol::perm;
use raft_rules::{Candidate, Obstacle, Quorum, Rank, Reason, successors};

use super::{Exam, name_servers};
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::Subject;
use crate::doctor::snapshot::{Broker, Process};
use crate::doctor::words::{host, list, quoted, several, span};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// A disk is slow if it was so in this many of the last 30 seconds, or if most messages take this long.
const SLOW_SECONDS: u32 = 8;
const SLOW_PUT_MS: i64 = 100;
/// Clocks that differ by more than this move delivery times and invisible times noticeably.
const SKEW_MS: i64 = 2_000;

pub(super) fn check(exam: &mut Exam<'_>) {
    for broker in &exam.snapshot.brokers {
        broker.leader().into_iter().for_each(|leader| services(exam, broker, leader));
    }
    for (broker, process, diagnostics) in exam.snapshot.diagnosed() {
        slowness(exam, broker, process, diagnostics);
        let subject = subject(broker, process);
        certificates(exam, &subject, &process.address, &diagnostics.certificates);
        failing_tasks(exam, &subject, &diagnostics.failing_tasks);
        if let Some(position) = diagnostics.disk.corrupt_at {
            corruption(exam, subject, &process.address, position);
        }
        bulk_reads(exam, broker, process, diagnostics);
    }
    for (address, facts) in exam.snapshot.name_server_facts() {
        let subject = name_servers::subject(address);
        certificates(exam, &subject, address, &facts.certificates);
        failing_tasks(exam, &subject, &facts.failing_tasks);
    }
    clocks(exam);
}

pub(super) fn subject<'a>(broker: &'a Broker, process: &Process) -> Subject<'a> {
    Subject { server: Some(process.title()), ..Subject::broker(&broker.name) }
}

fn bulk_reads(exam: &mut Exam<'_>, broker: &Broker, process: &Process, diagnostics: &Diagnostics) {
    const KEY: &str = "raftBulkReadBytesPerSecond";
    if diagnostics.slowed_groups.is_empty() {
        return;
    }
    let (advice, value) = match process.setting::<i64>(KEY).unwrap_or(0) {
        ..0 => return,
        0 => ("the rate follows the commit latency, so that sends stay fast. If the backlog matters more than the sends, turn the budget off:".to_owned(), -1),
        rate => (format!("{KEY} fixes the rate at {rate} bytes a second. Raise it, or let it follow the commit latency:"), 0),
    };
    exam.add(
        Note,
        "backlog-slowed",
        subject(broker, process),
        "the budget for bulk reads slows consumers that have a backlog",
    )
    .evidence(format!("responses were delayed for {}", list(&diagnostics.slowed_groups)))
    .advice(advice)
    .mqadmin("updateBrokerConfig", &[("-b", &process.address), ("-k", &KEY), ("-v", &value)])
    .commented_out();
}

fn slowness(exam: &mut Exam<'_>, broker: &Broker, process: &Process, diagnostics: &Diagnostics) {
    let disk = &diagnostics.disk;
    let recent =
        diagnostics.replication.unhealthy_ago_ms.iter().filter(|(_, ago_ms)| **ago_ms < 10 * MINUTE_MS);
    let (slow_disk, others): (Vec<_>, Vec<_>) = recent.partition(|(reason, _)| *reason == "slow_disk");
    let is_slow = disk.slow_seconds >= SLOW_SECONDS;
    let are_puts_slow = process.is_leader() && disk.median_put_ms >= SLOW_PUT_MS;
    if is_slow || are_puts_slow || !slow_disk.is_empty() {
        // One slow sync is enough to transfer the leadership, and a busy machine has some.
        let severity = Warning.once(is_slow || (are_puts_slow && !exam.is_settling(broker)));
        let summary = if is_slow || !are_puts_slow {
            "the disk is slow"
        } else {
            "its disk or its replication is slow"
        };
        let finding = exam.add(severity, "disk-slow", subject(broker, process), summary);
        if disk.slow_seconds > 0 {
            finding.evidence(format!(
                "writes waited in {} of the last 30 seconds, for {} ms and more",
                disk.slow_seconds, disk.slowest_ms
            ));
        }
        if are_puts_slow {
            finding.evidence(format!(
                "half of the last minute's messages took over {} ms to store",
                disk.median_put_ms
            ));
        }
        for (_, ago_ms) in slow_disk {
            finding.evidence(format!("it gave up its leadership for that reason {} ago", span(*ago_ms)));
        }
        finding
            .advice("find what else uses the disk, or replace it.")
            .on_host(host(&process.address), "iostat -x 1 5");
        if let Some(node) = successor(broker, process, diagnostics) {
            finding.mqadmin("transferLeader", &[("-b", &process.address), ("-i", &node)]);
        }
    }
    for (reason, ago_ms) in others {
        if reason == "refused" {
            refused(exam, broker, process, *ago_ms);
            continue;
        }
        let summary = format!("gave up its leadership {} ago: {}", span(*ago_ms), reason.replace('_', " "));
        exam.add(Warning.once(reason != "stalls"), "machine-unhealthy", subject(broker, process), summary)
            .advice("see its log, and docs/operate/recovery.md, \"An unhealthy machine\".");
    }
}

/// The replica to which the rank would have this process hand over, if it leads with a slow disk.
fn successor<'a>(broker: &Broker, process: &'a Process, diagnostics: &Diagnostics) -> Option<&'a str> {
    let healthy_rank = |status: &RaftStatusBody| {
        [Rank::Healthy, Rank::Preferred].into_iter().find(|rank| rank.to_string() == status.rank)
    };
    // A leader that still ranks as preferred would get the leadership back at once.
    let status =
        process.raft.as_ref().filter(|own| own.ready && healthy_rank(own) != Some(Rank::Preferred))?;
    let voters = Vec::from_iter(status.peers.iter().filter(|peer| peer.is_voter));
    let others = (0..).zip(&voters).filter_map(|(place, peer)| {
        let replica = broker.replica(&peer.node).filter(|_| peer.node != status.node)?;
        let keeps_up = peer.alive == "yes" && !diagnostics.replication.behind_ms.contains_key(&peer.node);
        let is_slow = replica.diagnostics.as_ref().is_some_and(|own| own.disk.slow_seconds >= SLOW_SECONDS);
        let rank = healthy_rank(replica.raft.as_ref()?).filter(|_| keeps_up && !is_slow)?;
        Some(Candidate::of_rank(place, rank))
    });
    let (reason, quorum) = (Reason::Obstacle(Obstacle::SlowDisk), Quorum::of(voters.len()));
    let best = successors(reason, Rank::Unhealthy, &Vec::from_iter(others), quorum);
    best.first().map(|best| voters[best.node as usize].node.as_str())
}

/// The machine of a refused leader is sound. The trouble is over once a leader with the same name servers serves.
fn refused(exam: &mut Exam<'_>, broker: &Broker, process: &Process, ago_ms: i64) {
    let is_over = broker
        .leader()
        .is_some_and(|leader| leader.settings.get("namesrvAddr") == process.settings.get("namesrvAddr"));
    let summary = format!("gave up its leadership {} ago: a name server refused its group", span(ago_ms));
    let finding =
        exam.add(Warning.once(!is_over), "registration-conflict", subject(broker, process), summary);
    if !is_over {
        finding.advice("check its brokerName and namesrvAddr. Its log names that name server.");
    }
}

fn certificates(exam: &mut Exam<'_>, subject: &Subject<'_>, address: &str, certificates: &[Certificate]) {
    for certificate in certificates {
        let path = &certificate.path;
        let whose = if certificate.is_expiry_of_authority { "a certificate authority of " } else { "" };
        let what = format!("{whose}the certificate {path}");
        let (severity, summary) = match (&certificate.error, certificate.expires_in_ms) {
            (Some(error), _) => {
                (Warning, format!("{what} cannot be loaded, so a restart would fail: {error}"))
            }
            (_, Some(ms @ ..0)) => (Error, format!("{what} expired {} ago", span(-ms))),
            (_, Some(ms)) if ms < 30 * DAY_MS => {
                (Warning.once(ms < 14 * DAY_MS), format!("{what} expires in {}", span(ms)))
            }
            _ => continue,
        };
        let finding = exam.add(severity, "certificate-expiry", subject.clone(), summary);
        if certificate.is_expiry_of_authority {
            finding.advice(
                "renew the authority's certificate, which is in that file or among the trusted ones. Clients and servers must trust a \
                 new root before a server uses it.",
            );
        } else {
            finding
                .advice("replace the certificate and its key; the server reloads them within seconds.")
                .on_host(
                    host(address),
                    &format!("openssl x509 -noout -subject -enddate -in {}", quoted(path)),
                );
        }
    }
}

fn failing_tasks(exam: &mut Exam<'_>, subject: &Subject<'_>, tasks: &[FailingTask]) {
    for task in tasks {
        exam.add(
            Warning.once(task.for_ms >= exam.patience_ms),
            "task-failing",
            subject.clone(),
            &task.effect,
        )
        .evidence(format!("for {}: {}", span(task.for_ms), task.error))
        .advice("remove the cause of that error. The server keeps trying.");
    }
}

fn corruption(exam: &mut Exam<'_>, subject: Subject<'_>, address: &str, position: u64) {
    exam.add(Warning, "corrupt-messages", subject, "has skipped messages that are corrupt on its disk")
        .evidence(format!("the last one is at position {position} of the commit log"))
        .advice("check its disk. A backup, or the other broker of a master/slave pair, may have those messages. Its log lists them:")
        .on_host(host(address), "journalctl -u mqbroker --grep skipping");
}

/// Compares each clock with the median of all, this machine's among them.
fn clocks(exam: &mut Exam<'_>) {
    let clocks = exam
        .snapshot
        .diagnosed()
        .filter_map(|(broker, process, _)| Some((broker, process, process.clock_ahead_ms?)));
    let clocks: Vec<_> = clocks.collect();
    let mut ranges: Vec<(i64, i64)> = clocks.iter().map(|(.., range)| *range).chain([(0, 0)]).collect();
    ranges.sort_by_key(|(least, most)| least + most);
    // Of two medians the one nearer to this machine's clock counts.
    let medians = [ranges[(ranges.len() - 1) / 2], ranges[ranges.len() / 2]];
    let usual = medians.into_iter().min_by_key(|(least, most)| (least + most).abs()).unwrap_or_default();
    let subjects = clocks.iter().map(|(broker, process, range)| {
        // A replica has compared its clock with those of its group.
        let in_group = process.diagnostics.as_ref().map_or(0, |facts| facts.replication.clock_ahead_ms);
        (subject(broker, process), host(&process.address), *range, in_group)
    });
    for (subject, host, (least, most), in_group) in
        subjects.chain([(Subject::server("this machine".to_owned()), "this machine", (0, 0), 0)])
    {
        let summary = match (least - usual.1, usual.0 - most) {
            _ if in_group != 0 => {
                let side = if in_group > 0 { "ahead of" } else { "behind" };
                format!(
                    "its clock is {} {side} the others of its group, so it does not lead",
                    span(in_group.abs())
                )
            }
            (ahead_ms, _) if ahead_ms > SKEW_MS => {
                format!("its clock is {} ahead of the others", span(ahead_ms))
            }
            (_, behind_ms) if behind_ms > SKEW_MS => {
                format!("its clock is {} behind the others", span(behind_ms))
            }
            _ => continue,
        };
        exam.add(Warning, "clock-skew", subject, summary)
            .advice("delivery times, invisible times and retention depend on the clock. Synchronize it:")
            .on_host(host, "timedatectl set-ntp true");
    }
}

/// Settings that stop a whole broker from taking or delivering messages.
fn services(exam: &mut Exam<'_>, broker: &Broker, leader: &Process) {
    let permission = leader.setting("brokerPermission").unwrap_or(perm::READ | perm::WRITE);
    if !perm::is_readable(permission) || !perm::is_writable(permission) {
        let is_last = exam
            .snapshot
            .brokers
            .iter()
            .all(|other| other.setting("brokerPermission").is_none_or(|bits| !perm::is_writable(bits)));
        let severity = if is_last || !perm::is_readable(permission) { Error } else { Warning };
        let delayed = broker.tables.as_ref().map_or(0, |tables| tables.messages.delayed);
        let effect = if perm::is_readable(permission) { "rejects sends" } else { "delivers no messages" };
        exam.add(
            severity,
            "broker-permission",
            Subject::broker(&broker.name),
            format!("{effect}: brokerPermission is {permission}"),
        )
        .evidence(format!("{} still waiting there, retries included", several(delayed, "delayed message")))
        .advice("to remove it, wait for mqadmin drainBroker. Otherwise restore the permission:")
        .put_setting(&leader.address, "brokerPermission", perm::READ | perm::WRITE);
    }
    let late_ms = leader.statistic::<i64>("timerReadBehind").unwrap_or(0).saturating_mul(1_000);
    if leader.setting("timerStopDequeue") == Some(true) {
        exam.add(
            Warning,
            "delayed-messages-late",
            Subject::broker(&broker.name),
            "delivers no scheduled messages: timerStopDequeue is true",
        )
        .advice("resume the delivery:")
        .put_setting(&leader.address, "timerStopDequeue", false);
    } else if late_ms >= exam.patience_ms * 3 && !exam.is_settling(broker) {
        exam.add(
            Warning,
            "delayed-messages-late",
            Subject::broker(&broker.name),
            format!("delivers scheduled messages {} late", span(late_ms)),
        )
        .advice("more messages are due than it can store; its log says if storing them fails.")
        .mqadmin("brokerStatus", &[("-b", &leader.address)]);
    }
}
