//! Doctor rules about single processes: disks, clocks, certificates, failing tasks and permissions.

use diagnostics::{AWAITS_ADDITION, CertificateFacts, Diagnostics, FailingTask};
use protocol::body::RaftStatusBody;
use protocol::perm;
use raft_rules::{LeaderObstacle, LeaderRank, Quorum, TransferCandidate, TransferReason, successors};

use super::{RuleContext, name_servers};
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::formatting::{format_duration, format_list, host_of, pluralize, shell_quote};
use crate::doctor::snapshot::{BrokerSnapshot, ProcessSnapshot};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// A disk is slow if writes stalled in this many of the last 30 seconds, or if the median put takes `SLOW_PUT_MS`.
const STALLED_SECONDS_MIN: u32 = 8;
const SLOW_PUT_MS: i64 = 100;
/// Clocks that differ by more than this move delivery times and invisible times noticeably.
const CLOCK_SKEW_MAX_MS: i64 = 2_000;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    for broker in &ctx.snapshot.brokers {
        broker.leader().into_iter().for_each(|leader| check_blocking_settings(ctx, broker, leader));
    }
    for (broker, process, diagnostics) in ctx.snapshot.process_diagnostics() {
        check_slowness(ctx, broker, process, diagnostics);
        let subject = subject(broker, process);
        check_certificates(ctx, &subject, &process.address, &diagnostics.certificates);
        check_failing_tasks(ctx, &subject, &diagnostics.failing_tasks);
        if let Some(position) = diagnostics.disk.corrupt_at {
            report_corruption(ctx, subject, &process.address, position);
        }
        check_bulk_reads(ctx, broker, process, diagnostics);
    }
    for (address, facts) in ctx.snapshot.name_server_facts() {
        let subject = name_servers::subject(address);
        check_certificates(ctx, &subject, address, &facts.certificates);
        check_failing_tasks(ctx, &subject, &facts.failing_tasks);
    }
    check_clocks(ctx);
}

pub(super) fn subject<'a>(broker: &'a BrokerSnapshot, process: &ProcessSnapshot) -> FindingSubject<'a> {
    FindingSubject { server: Some(process.label()), ..FindingSubject::broker(&broker.name) }
}

fn check_bulk_reads(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    diagnostics: &Diagnostics,
) {
    const KEY: &str = "raftBulkReadBytesPerSecond";
    if diagnostics.slowed_groups.is_empty() {
        return;
    }
    let (advice, value) = match process.setting::<i64>(KEY).unwrap_or(0) {
        ..0 => return,
        0 => ("the rate follows the commit latency, so that sends stay fast. If the backlog matters more than the sends, turn the budget off:".to_owned(), -1),
        rate => (format!("{KEY} fixes the rate at {rate} bytes per second. Raise it, or let it follow the commit latency:"), 0),
    };
    ctx.add(
        Note,
        "backlog-slowed",
        subject(broker, process),
        "the budget for bulk reads throttles consumers that have a backlog",
    )
    .evidence(format!("responses were delayed for {}", format_list(&diagnostics.slowed_groups)))
    .advice(advice)
    .mqadmin("updateBrokerConfig", &[("-b", &process.address), ("-k", &KEY), ("-v", &value)])
    .comment_out_last();
}

fn check_slowness(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    diagnostics: &Diagnostics,
) {
    let disk = &diagnostics.disk;
    let recent =
        diagnostics.replication.unhealthy_ago_ms.iter().filter(|(_, ago_ms)| **ago_ms < 10 * MINUTE_MS);
    let (slow_disk, others): (Vec<_>, Vec<_>) = recent.partition(|(reason, _)| *reason == "slow_disk");
    let is_slow = disk.slow_seconds >= STALLED_SECONDS_MIN;
    let are_puts_slow = process.is_leader() && disk.median_put_ms >= SLOW_PUT_MS;
    if is_slow || are_puts_slow || !slow_disk.is_empty() {
        // A past leadership transfer alone is a note: a single slow sync triggers it, and busy machines have those.
        let severity = Warning.or_note_unless(is_slow || (are_puts_slow && !ctx.recently_restarted(broker)));
        let summary = if is_slow || !are_puts_slow {
            "the disk is slow"
        } else {
            "its disk or its replication is slow"
        };
        let finding = ctx.add(severity, "disk-slow", subject(broker, process), summary);
        if disk.slow_seconds > 0 {
            finding.evidence(format!(
                "writes stalled in {} of the last 30 seconds, for {} ms and more",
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
            finding.evidence(format!(
                "it gave up its leadership for that reason {} ago",
                format_duration(*ago_ms)
            ));
        }
        finding
            .advice("find what else uses the disk, or replace it.")
            .host_command(host_of(&process.address), "iostat -x 1 5");
        if let Some(node) = transfer_target(broker, process, diagnostics) {
            finding.mqadmin("transferLeader", &[("-b", &process.address), ("-i", &node)]);
        }
    }
    for (reason, ago_ms) in others {
        if reason == "refused" {
            report_refused_leader(ctx, broker, process, *ago_ms);
            continue;
        }
        let summary =
            format!("gave up its leadership {} ago: {}", format_duration(*ago_ms), reason.replace('_', " "));
        ctx.add(
            Warning.or_note_unless(reason != "stalls"),
            "machine-unhealthy",
            subject(broker, process),
            summary,
        )
        .advice("see its log, and docs/operate/recovery.md, \"An unhealthy machine\".");
    }
}

/// The replica that this process would pick as its successor by [`LeaderRank`], if it is a leader with a slow disk.
fn transfer_target<'a>(
    broker: &BrokerSnapshot,
    process: &'a ProcessSnapshot,
    diagnostics: &Diagnostics,
) -> Option<&'a str> {
    let healthy_rank = |status: &RaftStatusBody| {
        [LeaderRank::Healthy, LeaderRank::Preferred].into_iter().find(|rank| rank.to_string() == status.rank)
    };
    // A leader that still ranks as preferred would get the leadership back at once.
    let status =
        process.raft.as_ref().filter(|own| own.ready && healthy_rank(own) != Some(LeaderRank::Preferred))?;
    let voters = Vec::from_iter(status.peers.iter().filter(|peer| peer.is_voter));
    let others = (0..).zip(&voters).filter_map(|(index, peer)| {
        let replica = broker.replica(&peer.node).filter(|_| peer.node != status.node)?;
        let keeps_up = peer.alive == "yes" && !diagnostics.replication.behind_ms.contains_key(&peer.node);
        let is_slow =
            replica.diagnostics.as_ref().is_some_and(|own| own.disk.slow_seconds >= STALLED_SECONDS_MIN);
        let rank = healthy_rank(replica.raft.as_ref()?).filter(|_| keeps_up && !is_slow)?;
        Some(TransferCandidate::with_rank(index, rank))
    });
    let (reason, quorum) =
        (TransferReason::Obstacle(LeaderObstacle::SlowDisk), Quorum::for_voters(voters.len()));
    let best = successors(reason, LeaderRank::Unhealthy, &Vec::from_iter(others), quorum);
    best.first().map(|best| voters[best.node as usize].node.as_str())
}

/// Reports a leader that stepped down because a name server refused its registration. The problem counts as resolved once
/// a leader with the same `namesrvAddr` serves.
fn report_refused_leader(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    ago_ms: i64,
) {
    let is_resolved = broker
        .leader()
        .is_some_and(|leader| leader.settings.get("namesrvAddr") == process.settings.get("namesrvAddr"));
    let summary = format!(
        "gave up its leadership {} ago: a name server refused its Raft group",
        format_duration(ago_ms)
    );
    let finding = ctx.add(
        Warning.or_note_unless(!is_resolved),
        "registration-conflict",
        subject(broker, process),
        summary,
    );
    if !is_resolved {
        finding.advice("check its brokerName and namesrvAddr. Its log names that name server.");
    }
}

fn check_certificates(
    ctx: &mut RuleContext<'_>,
    subject: &FindingSubject<'_>,
    address: &str,
    certificates: &[CertificateFacts],
) {
    for certificate in certificates {
        let path = &certificate.path;
        let prefix = if certificate.is_expiry_of_authority { "a certificate authority of " } else { "" };
        let what = format!("{prefix}the certificate {path}");
        let (severity, summary) = match (&certificate.error, certificate.expires_in_ms) {
            (Some(error), _) => {
                (Warning, format!("{what} cannot be loaded, so a restart would fail: {error}"))
            }
            (_, Some(ms @ ..0)) => (Error, format!("{what} expired {} ago", format_duration(-ms))),
            (_, Some(ms)) if ms < 30 * DAY_MS => (
                Warning.or_note_unless(ms < 14 * DAY_MS),
                format!("{what} expires in {}", format_duration(ms)),
            ),
            _ => continue,
        };
        let finding = ctx.add(severity, "certificate-expiry", subject.clone(), summary);
        if certificate.is_expiry_of_authority {
            finding.advice(
                "renew the authority's certificate, which is in that file or among the trusted ones. Clients and servers must trust a \
                 new root before a server uses it.",
            );
        } else {
            finding
                .advice("replace the certificate and its key; the server reloads them within seconds.")
                .host_command(
                    host_of(address),
                    &format!("openssl x509 -noout -subject -enddate -in {}", shell_quote(path)),
                );
        }
    }
}

fn check_failing_tasks(ctx: &mut RuleContext<'_>, subject: &FindingSubject<'_>, tasks: &[FailingTask]) {
    for task in tasks {
        ctx.add(
            Warning.or_note_unless(task.for_ms >= ctx.patience_ms),
            "task-failing",
            subject.clone(),
            &task.effect,
        )
        .evidence(format!("for {}: {}", format_duration(task.for_ms), task.error))
        .advice("fix the cause of that error. The server keeps retrying.");
    }
}

fn report_corruption(ctx: &mut RuleContext<'_>, subject: FindingSubject<'_>, address: &str, position: u64) {
    ctx.add(Warning, "corrupt-messages", subject, "has skipped messages that are corrupt on its disk")
        .evidence(format!("the last one is at position {position} of the commit log"))
        .advice("check its disk. A backup, or the other broker of a master/slave pair, may have those messages. Its log lists them:")
        .host_command(host_of(address), "journalctl -u mqbroker --grep skipping");
}

/// Compares each clock with the median of all clocks, including this machine's.
fn check_clocks(ctx: &mut RuleContext<'_>) {
    let clocks = ctx
        .snapshot
        .process_diagnostics()
        .filter_map(|(broker, process, _)| Some((broker, process, process.clock_ahead_ms?)));
    let clocks: Vec<_> = clocks.collect();
    let mut ranges: Vec<(i64, i64)> = clocks.iter().map(|(.., range)| *range).chain([(0, 0)]).collect();
    ranges.sort_by_key(|(min_ms, max_ms)| min_ms + max_ms);
    // With two medians, take the one nearer to this machine's clock.
    let medians = [ranges[(ranges.len() - 1) / 2], ranges[ranges.len() / 2]];
    let median =
        medians.into_iter().min_by_key(|(min_ms, max_ms)| (min_ms + max_ms).abs()).unwrap_or_default();
    let subjects = clocks.iter().map(|(broker, process, range)| {
        // A replica reports its own offset from the other clocks of its Raft group; 0 if its clock is right.
        let in_group = process.diagnostics.as_ref().map_or(0, |facts| facts.replication.clock_ahead_ms);
        (subject(broker, process), host_of(&process.address), *range, in_group)
    });
    for (subject, host, (min_ms, max_ms), in_group) in
        subjects.chain([(FindingSubject::server("this machine".to_owned()), "this machine", (0, 0), 0)])
    {
        let summary = match (min_ms - median.1, median.0 - max_ms) {
            _ if in_group != 0 => {
                let side = if in_group > 0 { "ahead of" } else { "behind" };
                format!(
                    "its clock is {} {side} the others of its Raft group, so it does not lead",
                    format_duration(in_group.abs())
                )
            }
            (ahead_ms, _) if ahead_ms > CLOCK_SKEW_MAX_MS => {
                format!("its clock is {} ahead of the others", format_duration(ahead_ms))
            }
            (_, behind_ms) if behind_ms > CLOCK_SKEW_MAX_MS => {
                format!("its clock is {} behind the others", format_duration(behind_ms))
            }
            _ => continue,
        };
        ctx.add(Warning, "clock-skew", subject, summary)
            .advice("delivery times, invisible times and retention depend on the clock. Synchronize it:")
            .host_command(host, "timedatectl set-ntp true");
    }
}

/// Reports settings that stop a broker's sends or deliveries.
fn check_blocking_settings(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, leader: &ProcessSnapshot) {
    let permission = leader.setting("brokerPermission").unwrap_or(perm::READ | perm::WRITE);
    if !perm::is_readable(permission) || !perm::is_writable(permission) {
        let is_last_writable = ctx
            .snapshot
            .brokers
            .iter()
            .all(|other| other.setting("brokerPermission").is_none_or(|bits| !perm::is_writable(bits)));
        let severity = if is_last_writable || !perm::is_readable(permission) { Error } else { Warning };
        let delayed = broker.metadata.as_ref().map_or(0, |metadata| metadata.messages.delayed);
        let effect = if perm::is_readable(permission) { "rejects sends" } else { "delivers no messages" };
        let summary = format!("{effect}: brokerPermission is {permission}");
        let finding = ctx.add(severity, "broker-permission", FindingSubject::broker(&broker.name), summary);
        if permission == AWAITS_ADDITION {
            finding
                .advice("it waits to be added. Give it the cluster's topics, groups and users, and open it:")
                .mqadmin("addBroker", &[("-b", &broker.name)]);
        } else {
            finding
                .evidence(format!(
                    "{} still waiting there, retries included",
                    pluralize(delayed, "delayed message")
                ))
                .advice(
                    "to remove the broker, wait for mqadmin drainBroker. Otherwise restore the permission:",
                )
                .suggest_setting(&leader.address, "brokerPermission", perm::READ | perm::WRITE);
        }
    }
    let late_ms = leader.runtime_stat::<i64>("timerReadBehind").unwrap_or(0).saturating_mul(1_000);
    if leader.setting("timerStopDequeue") == Some(true) {
        ctx.add(
            Warning,
            "delayed-messages-late",
            FindingSubject::broker(&broker.name),
            "delivers no scheduled messages: timerStopDequeue is true",
        )
        .advice("resume the delivery:")
        .suggest_setting(&leader.address, "timerStopDequeue", false);
    } else if late_ms >= ctx.patience_ms * 3 && !ctx.recently_restarted(broker) {
        ctx.add(
            Warning,
            "delayed-messages-late",
            FindingSubject::broker(&broker.name),
            format!("delivers scheduled messages {} late", format_duration(late_ms)),
        )
        .advice("more messages are due than it can store; its log says if storing them fails.")
        .mqadmin("brokerStatus", &[("-b", &leader.address)]);
    }
}
