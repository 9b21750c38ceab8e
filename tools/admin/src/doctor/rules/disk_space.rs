//! Doctor rules about disks that fill up, and how to free space.

use diagnostics::{ConsumedPrefix, DiskFacts, UnreadMessages};
use protocol::topic::{DEAD_LETTERS_GROUP, DLQ_PREFIX, TRANSACTION_CHECK_MAX_TIME};

use super::RuleContext;
use super::lite::lite_groups_with_parents;
use super::messages::advise_resuming_checks;
use super::processes::subject;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, FindingSubject};
use crate::doctor::formatting::{format_duration, format_list, host_of, shell_quote, size};
use crate::doctor::snapshot::{BrokerSnapshot, ProcessSnapshot};

const HOUR_MS: i64 = 3_600_000;
/// How long the operator has to restore the former retention after applying the shorter one that a finding advises.
const RETENTION_RESTORE_WINDOW_MS: i64 = HOUR_MS / 6;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    for broker in &ctx.snapshot.brokers {
        broker.processes.iter().for_each(|process| check_disk_usage(ctx, broker, process));
        for disk in broker.processes.iter().filter_map(disk_facts) {
            // Unread messages that keep expired segments, and those that disk pressure has deleted.
            disk.held_by.iter().for_each(|unread| report_retained_log(ctx, broker, unread));
            disk.lost_by.iter().for_each(|unread| report_expired_unread(ctx, broker, unread));
        }
    }
}

fn dead_letter_group(unread: &UnreadMessages) -> Option<&str> {
    unread.topic.strip_prefix(DLQ_PREFIX).filter(|_| unread.group == DEAD_LETTERS_GROUP)
}

fn subject_of<'a>(broker: &'a BrokerSnapshot, unread: &'a UnreadMessages) -> FindingSubject<'a> {
    if unread.topic == TRANSACTION_CHECK_MAX_TIME {
        return FindingSubject::topic(&unread.topic).on_broker(&broker.name);
    }
    FindingSubject::group(dead_letter_group(unread).unwrap_or(&unread.group))
        .in_topic(&unread.topic)
        .on_broker(&broker.name)
}

fn message_kind(unread: &UnreadMessages) -> &'static str {
    match dead_letter_group(unread) {
        Some(_) => "open dead letters",
        None if unread.topic == TRANSACTION_CHECK_MAX_TIME => "parked transactions",
        None => "unread messages",
    }
}

fn is_lite_binding(broker: &BrokerSnapshot, unread: &UnreadMessages) -> bool {
    let binding = (unread.group.as_str(), unread.topic.as_str());
    broker.metadata.iter().flat_map(lite_groups_with_parents).any(|bound| bound == binding)
}

fn advise_consuming(finding: &mut Finding, broker: &BrokerSnapshot, unread: &UnreadMessages) {
    if let Some(group) = dead_letter_group(unread) {
        finding.advice("resend or dismiss the open dead letters:").mqadmin("deadLetters", &[("-g", &group)]);
    } else if unread.topic == TRANSACTION_CHECK_MAX_TIME {
        advise_resuming_checks(finding, broker);
    } else if is_lite_binding(broker, unread) {
        let (cluster, parent) = (shell_quote(&broker.cluster), shell_quote(&unread.topic));
        finding
            .advice("a lite topic counts as unread even if the group has never subscribed to it. Start its consumers, or add disk space. If some lite topics are never read, let them expire, even with unread messages; this example keeps them for 30 days:")
            .last_resort(&format!("mqadmin updateTopic -c {cluster} -t {parent} -a +lite.topic.expiration=43200"));
    } else {
        let (address, group) = (shell_quote(broker.address()), shell_quote(&unread.group));
        finding
            .advice("start its consumers, or add disk space. If the group no longer reads this topic, delete its offsets there. If it is abandoned, delete it:")
            .last_resort(&format!("mqadmin deleteConsumerOffset -b {address} -g {group} -t {} --force", shell_quote(&unread.topic)))
            .last_resort(&format!("mqadmin deleteSubGroup -b {address} -g {group} --force"));
    }
}

fn report_retained_log(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, unread: &UnreadMessages) {
    let summary =
        format!("its {} keep {} of expired segments", message_kind(unread), size(unread.held_bytes));
    let ratio: u32 = if broker.setting("cleanFileForciblyEnable") == Some(true) {
        broker.setting("diskSpaceCleanForciblyRatio").unwrap_or(85)
    } else {
        broker.setting("diskSpaceWarningLevelRatio").unwrap_or(90)
    };
    let finding = ctx.add(Note, "log-held", subject_of(broker, unread), summary);
    finding.evidence(format!(
        "the segments are deleted only when a disk needs their space to stay below {ratio} %"
    ));
    advise_consuming(finding, broker, unread);
}

fn report_expired_unread(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, unread: &UnreadMessages) {
    let summary = format!(
        "expired {} were deleted {} ago, because a disk needed their space",
        message_kind(unread),
        format_duration(unread.lost_ago_ms)
    );
    let finding = ctx.add(Warning, "unread-expired", subject_of(broker, unread), summary);
    finding.evidence("only their producers or a backup still have them");
    advise_consuming(finding, broker, unread);
}

fn disk_facts(process: &ProcessSnapshot) -> Option<&DiskFacts> {
    Some(&process.diagnostics.as_ref()?.disk)
}

/// The leader that refuses sends because its quorum needs this follower, whose disk is full. That leader may be newly
/// elected, and unable to commit its first entry.
fn blocked_leader<'a>(broker: &'a BrokerSnapshot, follower: &ProcessSnapshot) -> Option<&'a ProcessSnapshot> {
    let node = &follower.raft.as_ref()?.node;
    broker
        .processes
        .iter()
        .find(|process| disk_facts(process).is_some_and(|disk| disk.full_follower.as_ref() == Some(node)))
}

fn check_disk_usage(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, process: &ProcessSnapshot) {
    let ratio = |key| process.runtime_stat::<f64>(key).unwrap_or(0.0);
    let used = ratio("commitLogDiskRatio").max(ratio("consumeQueueDiskRatio")) * 100.0;
    let limit = |key, default: f64| process.setting(key).unwrap_or(default);
    let (reject_percent, force_clean_percent) =
        (limit("diskSpaceWarningLevelRatio", 90.0), limit("diskSpaceCleanForciblyRatio", 85.0));
    let used_percent_max = limit("diskMaxUsedSpaceRatio", 75.0);
    let disk = disk_facts(process);
    let full_in_ms = disk.and_then(|disk| disk.full_in_ms);
    let is_full_soon = full_in_ms.is_some_and(|ms| ms < HOUR_MS / 2 || (ms < 4 * HOUR_MS && used > 50.0));
    let is_forced = used > force_clean_percent && process.setting("cleanFileForciblyEnable") != Some(false);
    let tiered = process.tiered();
    let blocked = blocked_leader(broker, process);
    let (severity, rule, effect) = if blocked.is_some() {
        (Error, "disk-full", "its Raft group has no majority without it, and rejects messages".to_owned())
    } else if disk.map_or(used > reject_percent, |disk| disk.is_full) {
        (Error, "disk-full", "it rejects messages".to_owned())
    } else if is_forced && tiered.is_some() {
        let effect = format!(
            "uploaded segments are deleted from it early, and above {reject_percent} % messages are rejected"
        );
        (Warning, "disk-filling", effect)
    } else if is_forced && process.raft.is_some() {
        let effect = format!(
            "messages are deleted before they expire if a majority of its Raft group is this full, and rejected above {reject_percent} %"
        );
        (Error, "disk-filling", effect)
    } else if is_forced {
        (
            Error,
            "disk-filling",
            format!("messages are deleted before they expire, and rejected above {reject_percent} %"),
        )
    } else if used > used_percent_max || is_full_soon {
        (Warning, "disk-filling", format!("above {reject_percent} % messages are rejected"))
    } else {
        return;
    };
    let finding =
        ctx.add(severity, rule, subject(broker, process), format!("the disk is {used:.0} % full: {effect}"));
    if let Some(ms) = full_in_ms.filter(|ms| *ms > 0) {
        finding.evidence(format!("at the current rate it is full in {}", format_duration(ms)));
    }
    if used > used_percent_max && has_minimum_retention(process) {
        let target_percent = if process.setting("cleanFileForciblyEnable") == Some(false) {
            reject_percent
        } else {
            force_clean_percent
        };
        finding.evidence(format!(
            "to stay below {target_percent} %, expired messages are deleted even if they are unread"
        ));
    }
    if is_forced && tiered.is_some() {
        finding.evidence("messages that wait for a delay level or a commit are not uploaded, and can be lost with their segment");
    }
    if let Some(tiered) = tiered.filter(|tiered| tiered.behind_bytes > 0) {
        finding
            .evidence(format!("{} of it cannot be deleted before their upload", size(tiered.behind_bytes)));
    }
    if blocked.is_some_and(|leader| advise_starting_voters(finding, broker, leader)) {
        return;
    }
    // If deleting the whole log would still leave the disk over its limit, a shorter retention cannot help.
    let exceeded_limit = [reject_percent, force_clean_percent]
        .into_iter()
        .find(|limit| used > *limit)
        .unwrap_or(used_percent_max);
    match disk.and_then(|disk| disk.log_percent).filter(|log| used - *log as f64 > exceeded_limit) {
        Some(log_percent) => {
            let advice = if severity == Error && used < 99.0 {
                "delete other files, or add disk space. If the free space is enough for your messages, set \
                 diskSpaceWarningLevelRatio=99 and diskSpaceCleanForciblyRatio=99 in the broker's configuration file, and restart it."
            } else {
                "delete other files, or add disk space."
            };
            finding.evidence(format!("the commit log takes only {log_percent} % of the disk")).advice(advice);
        }
        None => advise_retention(finding, broker, process),
    }
}

/// Whether `fileReservedTime` starts with `+`, which retains unread messages for longer.
fn has_minimum_retention(process: &ProcessSnapshot) -> bool {
    process.setting::<String>("fileReservedTime").is_some_and(|hours| hours.starts_with('+'))
}

/// Advises starting the voters that respond to neither this leader nor the doctor. Returns whether there are any.
fn advise_starting_voters(finding: &mut Finding, broker: &BrokerSnapshot, leader: &ProcessSnapshot) -> bool {
    let peers = leader.raft.iter().flat_map(|status| &status.peers);
    let absent = Vec::from_iter(
        peers.filter(|peer| peer.is_voter && peer.alive == "no" && broker.replica(&peer.node).is_none()),
    );
    if absent.is_empty() {
        return false;
    }
    for peer in &absent {
        finding
            .evidence(format!("the voter {} ({}) does not respond to the leader", peer.node, peer.address))
            .host_command(host_of(&peer.address), "systemctl start mqbroker");
    }
    let names = format_list(absent.iter().map(|peer| &peer.node));
    finding.advice(format!(
        "start {names}, or add space to this disk. A Raft group deletes no messages because of a single full disk."
    ));
    true
}

fn advise_retention(finding: &mut Finding, broker: &BrokerSnapshot, process: &ProcessSnapshot) {
    // A follower with a full disk has stale settings and offsets, so use the leader's. The leader reports how much of its
    // log is consumed only if it is low on space too.
    let leader = broker.leader().filter(|_| process.raft.is_some()).unwrap_or(process);
    let hours: i64 = leader.setting("fileReservedTime").unwrap_or(72);
    let consumed = disk_facts(leader).filter(|_| leader.is_leader()).and_then(|disk| disk.consumed.as_ref());
    if let Some(ConsumedPrefix { needed_by: Some((group, topic)), needed_age_ms, .. }) = consumed {
        finding.evidence(format!(
            "the consumer group {group} has not consumed messages of {topic} in a file that is {} old",
            format_duration(*needed_age_ms)
        ));
    }
    let safe_hours = consumed.filter(|_| process.tiered().is_none()).and_then(safe_retention_hours);
    let safe_hours = safe_hours.filter(|safe_hours| *safe_hours < hours);
    finding.advice(match (safe_hours, consumed) {
        _ if process.tiered().is_some() => format!(
            "add disk space. Or shorten the local retention of {hours} h; uploaded messages stay readable until they expire in the object store:"
        ),
        (Some(safe_hours), _) => format!(
            "add disk space. Or delete consumed messages: {safe_hours} h is the shortest retention that protects every stored consumer \
             offset. It does not protect broadcasting consumers, dead letters, or queues without a consumer. Run all three commands \
             within {}. After that time, run the doctor again first:", format_duration(RETENTION_RESTORE_WINDOW_MS)
        ),
        (None, Some(ConsumedPrefix { needed_by: Some(_), .. })) => format!(
            "add disk space, or let that group catch up: no retention that protects its offset frees a file. Or shorten the retention \
             of {hours} h, which deletes older messages even if they are unconsumed:"
        ),
        (None, Some(ConsumedPrefix { oldest_age_ms: Some(age_ms @ ..HOUR_MS), .. })) => format!(
            "add disk space, or run the doctor again in {}: 1 h is the shortest retention that protects new messages, and no file is \
             that old yet. Or shorten the retention of {hours} h, which deletes older messages even if they are unconsumed:",
            format_duration(HOUR_MS - age_ms)
        ),
        (None, _) => format!(
            "add disk space. Or shorten the retention of {hours} h, which deletes older messages even if they are unconsumed:"
        ),
    });
    let address = shell_quote(&leader.address);
    // Keep the `+`, or unread messages would expire from then on.
    let sign = if has_minimum_retention(leader) { "+" } else { "" };
    let set =
        |hours: i64| format!("mqadmin updateBrokerConfig -b {address} -k fileReservedTime -v {sign}{hours}");
    finding
        .last_resort(&set(safe_hours.unwrap_or_else(|| (hours / 2).max(1))))
        .last_resort(&format!("mqadmin deleteExpiredCommitLog -b {address}"));
    if safe_hours.is_some() {
        finding.last_resort(&set(hours));
    }
}

/// The shortest retention that deletes nothing after any stored consumer offset, if it frees a segment. It is never 0,
/// which would delete the messages that arrive next.
fn safe_retention_hours(consumed: &ConsumedPrefix) -> Option<i64> {
    let hours = (consumed.needed_age_ms.max(0) + RETENTION_RESTORE_WINDOW_MS) / HOUR_MS + 1;
    (consumed.oldest_age_ms? >= hours * HOUR_MS).then_some(hours)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_retention_is_safe_for_the_slowest_group_and_frees_a_segment() {
        for (oldest_minutes, needed_minutes, hours) in [
            (Some(600), Some(130), Some(3)),
            (Some(600), Some(175), Some(4)),
            (Some(170), Some(130), None),
            (Some(1), None, None),
            (Some(1), Some(0), None),
            (Some(600), None, Some(1)),
            (None, None, None),
        ] {
            let consumed = ConsumedPrefix {
                oldest_age_ms: oldest_minutes.map(|minutes: i64| minutes * 60_000),
                needed_by: needed_minutes.map(|_| ("billing".to_owned(), "orders".to_owned())),
                needed_age_ms: needed_minutes.unwrap_or(0) * 60_000,
            };
            assert_eq!(safe_retention_hours(&consumed), hours, "{consumed:?}");
        }
    }
}
