//! The rules of `mqadmin doctor` about tiered storage: failing or lagging uploads, failing reads, inaccessible objects, and
//! settings that are not applied.
//!
//! Time thresholds derive from `patience_ms`: how long a problem may last before it is more than a note, 20 s by default.

use diagnostics::TieredFacts;
use protocol::body::TopicConfig;

use super::RuleContext;
use super::processes::subject;
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::formatting::{format_duration, format_list, host_of, pluralize, size};
use crate::doctor::snapshot::{BrokerSnapshot, ProcessSnapshot};

/// This many segments awaiting upload are a backlog.
const BACKLOG_SEGMENTS: u64 = 4;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    for (broker, process, diagnostics) in ctx.snapshot.process_diagnostics() {
        let is_leader = broker.leader().is_some_and(|leader| leader.address == process.address);
        let Some(tiered) = &diagnostics.tiered else {
            if is_leader {
                check_reserve_time(ctx, broker);
            }
            continue;
        };
        if tiered.is_disabled {
            if is_leader {
                report_disabled(ctx, broker, process, tiered);
            }
        } else if tiered.location.is_empty() {
            report_unconfigured(ctx, broker, process, tiered);
        } else {
            if is_leader && tiered.reads_only {
                report_read_only(ctx, broker, process, tiered);
            } else if is_leader {
                check_uploads(ctx, broker, process, tiered, diagnostics.disk.is_full);
                check_shorter_retention(ctx, broker, process, tiered);
            }
            check_reads(ctx, broker, process, tiered);
        }
    }
}

fn check_reserve_time(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let (Some(metadata), Some(local)) = (&broker.metadata, broker.setting::<i64>("fileReservedTime")) else {
        return;
    };
    let hours = |config: &TopicConfig| config.attributes.get("reserve.time")?.parse::<i64>().ok();
    let longer =
        metadata.topics.iter().filter(|(_, config)| hours(config).is_some_and(|hours| hours > local));
    let topics: Vec<&String> = longer.map(|(name, _)| name).collect();
    if !topics.is_empty() {
        let summary =
            format!("has no tiered storage, so reserve.time has no effect: messages expire after {local} h");
        ctx.add(Warning, "reserve-time-unused", FindingSubject::broker(&broker.name), summary)
            .evidence(format!("topics with a longer reserve.time: {}", format_list(topics)))
            .advice("turn tiered storage on (docs/tiered-storage.md), raise fileReservedTime with a plus sign, as in +96, or remove the attribute.");
    }
}

fn report_read_only(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    leader: &ProcessSnapshot,
    tiered: &TieredFacts,
) {
    let summary = format!("was restored or copied, and only reads {}", tiered.location);
    ctx.add(Warning, "tiered-reads-only", FindingSubject::broker(&broker.name), summary)
        .evidence("it uploads nothing, so its disk fills")
        .advice("that is expected in a restore drill. Otherwise make sure that the original never runs again, and take over:")
        .mqadmin("takeOverTiered", &[("-b", &leader.address)]);
}

fn check_shorter_retention(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    leader: &ProcessSnapshot,
    tiered: &TieredFacts,
) {
    if tiered.shorter_settings.is_empty() {
        return;
    }
    let summary = "its settings specify a shorter retention than the one in effect";
    let finding = ctx.add(Warning, "tiered-retention-differs", FindingSubject::broker(&broker.name), summary);
    for shorter in &tiered.shorter_settings {
        finding.evidence(shorter);
    }
    finding
        .advice("correct the settings, or see what the shorter retention would remove:")
        .mqadmin("shortenTieredRetention", &[("-b", &leader.address)]);
}

fn report_disabled(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    leader: &ProcessSnapshot,
    tiered: &TieredFacts,
) {
    // If the operator also removed the object store, the objects were abandoned on purpose.
    let severity = Warning.or_note_unless(tiered.objects > 0 && !tiered.location.is_empty());
    let summary = "tiered storage is disabled: retention deletes segments that are not uploaded";
    let finding = ctx.add(severity, "tiered-disabled", FindingSubject::broker(&broker.name), summary);
    if tiered.objects > 0 && tiered.location.is_empty() {
        finding.evidence(format!(
            "consumers skip the messages that are only in its {}",
            pluralize(tiered.objects, "object")
        ));
    }
    if tiered.location.is_empty() {
        return;
    }
    finding.advice("unless that is intended, enable it:").suggest_setting(
        &leader.address,
        "tieredStorageLevel",
        "NOT_IN_DISK",
    );
}

fn report_unconfigured(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    tiered: &TieredFacts,
) {
    let summary = "has no object store configured, although its broker name uses tiered storage";
    ctx.add(Error, "tiered-unconfigured", subject(broker, process), summary)
        .evidence(format!(
            "it cannot read the messages in {}, and its retention deletes nothing, so its disk fills",
            pluralize(tiered.objects, "object")
        ))
        .advice("give it messageStorePlugIn and the keys of the object store (docs/tiered-storage.md), and restart it:")
        .host_command(host_of(&process.address), "systemctl restart mqbroker");
}

fn check_uploads(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    leader: &ProcessSnapshot,
    tiered: &TieredFacts,
    is_full: bool,
) {
    let is_waiting = tiered.behind_bytes > 0;
    let has_waited = |multiple: i64| is_waiting && tiered.behind_ms >= ctx.patience_ms * multiple;
    let segment_bytes: u64 = leader.setting("mappedFileSizeCommitLog").unwrap_or(1 << 30);
    let (severity, rule, summary) = if let Some(error) = &tiered.upload_error {
        let summary = format!("uploads or deletions in the object store fail: {error}");
        (Warning.or_note_unless(!is_waiting || has_waited(1)), "tiered-uploads-fail", summary)
    } else if has_waited(30) {
        (
            Warning,
            "tiered-uploads-behind",
            format!("has uploaded nothing for {}", format_duration(tiered.behind_ms)),
        )
    } else if tiered.behind_bytes / segment_bytes.max(1) >= BACKLOG_SEGMENTS || (is_waiting && is_full) {
        (Note, "tiered-uploads-behind", "uploads are behind".to_owned())
    } else {
        return;
    };
    let severity = if is_waiting && is_full { Error } else { severity };
    let finding = ctx.add(severity, rule, FindingSubject::broker(&broker.name), summary);
    if is_waiting {
        finding.evidence(format!("{} of completed segments await upload", size(tiered.behind_bytes)));
    }
    finding.evidence(
        "retention keeps a segment until it is uploaded: without uploads the disk fills, and sends are then rejected",
    );
    finding
        .advice(format!("check {}, the brokers' permissions there, and the network to it.", tiered.location))
        .mqadmin("tieredStatus", &[("-b", &leader.address)]);
}

fn check_reads(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    process: &ProcessSnapshot,
    tiered: &TieredFacts,
) {
    let Some(error) = &tiered.read_error else { return };
    let summary = format!("a read from the object store failed in the last minute: {error}");
    // Consumers read from the leader.
    let severity = if process.is_leader() { Error } else { Warning };
    ctx.add(severity, "tiered-reads-fail", subject(broker, process), summary)
        .evidence("consumers of these messages get an error and try again; they skip nothing")
        .advice(format!(
            "check {}, the brokers' permissions there, and that no lifecycle rule expires or archives objects.",
            tiered.location
        ))
        .mqadmin("tieredStatus", &[("-b", &process.address)]);
}
