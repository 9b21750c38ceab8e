//! Rules about disks that fill up, and what frees them.

use diagnostics::{Consumed, Disk, Unread};
use protocol::topic::{DEAD_LETTERS_GROUP, DLQ_PREFIX, TRANSACTION_CHECK_MAX_TIME};

use super::Exam;
use super::lite::bound_groups;
use super::machines::subject;
use super::messages::advise_deciding;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, Subject};
use crate::doctor::snapshot::{Broker, Process};
use crate::doctor::words::{host, list, quoted, size, span};

const HOUR_MS: i64 = 3_600_000;
/// An advised retention leaves the operator so much time to set the former one again.
const RESTORED_WITHIN_MS: i64 = HOUR_MS / 6;

pub(super) fn check(exam: &mut Exam<'_>) {
    for broker in &exam.snapshot.brokers {
        broker.processes.iter().for_each(|process| disk_usage(exam, broker, process));
        for disk in broker.processes.iter().filter_map(disk_of) {
            disk.held_by.iter().for_each(|unread| log_held(exam, broker, unread));
            disk.lost_by.iter().for_each(|unread| unread_expired(exam, broker, unread));
        }
    }
}

/// The consumer group that has failed, if these are open dead letters.
fn dead_letters_of(unread: &Unread) -> Option<&str> {
    unread.topic.strip_prefix(DLQ_PREFIX).filter(|_| unread.group == DEAD_LETTERS_GROUP)
}

fn subject_of<'a>(broker: &'a Broker, unread: &'a Unread) -> Subject<'a> {
    if unread.topic == TRANSACTION_CHECK_MAX_TIME {
        return Subject::topic(&unread.topic).at(&broker.name);
    }
    Subject::group(dead_letters_of(unread).unwrap_or(&unread.group)).in_topic(&unread.topic).at(&broker.name)
}

fn messages_of(unread: &Unread) -> &'static str {
    match dead_letters_of(unread) {
        Some(_) => "open dead letters",
        None if unread.topic == TRANSACTION_CHECK_MAX_TIME => "parked transactions",
        None => "unread messages",
    }
}

fn is_of_lite_topics(broker: &Broker, unread: &Unread) -> bool {
    let binding = (unread.group.as_str(), unread.topic.as_str());
    broker.tables.iter().flat_map(bound_groups).any(|known| known == binding)
}

fn advise_reading(finding: &mut Finding, broker: &Broker, unread: &Unread) {
    if let Some(group) = dead_letters_of(unread) {
        finding.advice("resend or dismiss the open dead letters:").mqadmin("deadLetters", &[("-g", &group)]);
    } else if unread.topic == TRANSACTION_CHECK_MAX_TIME {
        advise_deciding(finding, broker);
    } else if is_of_lite_topics(broker, unread) {
        let (cluster, parent) = (quoted(&broker.cluster), quoted(&unread.topic));
        finding
            .advice("a lite topic is unread even if the group has never subscribed to it. Start its consumers, or add disk space. If some lite topics are never read, let them expire, also with unread messages; this example keeps them for 30 days:")
            .last_resort(&format!("mqadmin updateTopic -c {cluster} -t {parent} -a +lite.topic.expiration=43200"));
    } else {
        let (address, group) = (quoted(broker.address()), quoted(&unread.group));
        finding
            .advice("start its consumers, or add disk space. If the group has dropped this topic, delete its offsets there. If it is abandoned, delete it:")
            .last_resort(&format!("mqadmin deleteConsumerOffset -b {address} -g {group} -t {} --force", quoted(&unread.topic)))
            .last_resort(&format!("mqadmin deleteSubGroup -b {address} -g {group} --force"));
    }
}

fn log_held(exam: &mut Exam<'_>, broker: &Broker, unread: &Unread) {
    let summary = format!("its {} keep {} of expired segments", messages_of(unread), size(unread.held_bytes));
    let ratio: u32 = if broker.setting("cleanFileForciblyEnable") == Some(true) {
        broker.setting("diskSpaceCleanForciblyRatio").unwrap_or(85)
    } else {
        broker.setting("diskSpaceWarningLevelRatio").unwrap_or(90)
    };
    let finding = exam.add(Note, "log-held", subject_of(broker, unread), summary);
    finding.evidence(format!("they are deleted as far as a disk needs their space to stay below {ratio} %"));
    advise_reading(finding, broker, unread);
}

fn unread_expired(exam: &mut Exam<'_>, broker: &Broker, unread: &Unread) {
    let summary = format!(
        "expired {} were deleted {} ago, because a disk needed their space",
        messages_of(unread),
        span(unread.lost_ago_ms)
    );
    let finding = exam.add(Warning, "unread-expired", subject_of(broker, unread), summary);
    finding.evidence("only their producers or a backup still have them");
    advise_reading(finding, broker, unread);
}

fn disk_of(process: &Process) -> Option<&Disk> {
    Some(&process.diagnostics.as_ref()?.disk)
}

/// The leader that refuses sends because it needs this follower. It may be elected, and unable to commit its first entry.
fn blocked_leader<'a>(broker: &'a Broker, follower: &Process) -> Option<&'a Process> {
    let node = &follower.raft.as_ref()?.node;
    broker
        .processes
        .iter()
        .find(|process| disk_of(process).is_some_and(|disk| disk.full_follower.as_ref() == Some(node)))
}

fn disk_usage(exam: &mut Exam<'_>, broker: &Broker, process: &Process) {
    let ratio = |key| process.statistic::<f64>(key).unwrap_or(0.0);
    let used = ratio("commitLogDiskRatio").max(ratio("consumeQueueDiskRatio")) * 100.0;
    let limit = |key, default: f64| process.setting(key).unwrap_or(default);
    let (refusing, forced) =
        (limit("diskSpaceWarningLevelRatio", 90.0), limit("diskSpaceCleanForciblyRatio", 85.0));
    let filling = limit("diskMaxUsedSpaceRatio", 75.0);
    let disk = disk_of(process);
    let full_in_ms = disk.and_then(|disk| disk.full_in_ms);
    let is_soon = full_in_ms.is_some_and(|ms| ms < HOUR_MS / 2 || (ms < 4 * HOUR_MS && used > 50.0));
    let is_forced = used > forced && process.setting("cleanFileForciblyEnable") != Some(false);
    let tiered = process.tiered();
    let blocked = blocked_leader(broker, process);
    let (severity, rule, effect) = if blocked.is_some() {
        (Error, "disk-full", "its Raft group has no majority without it, and rejects messages".to_owned())
    } else if disk.map_or(used > refusing, |disk| disk.is_full) {
        (Error, "disk-full", "it rejects messages".to_owned())
    } else if is_forced && tiered.is_some() {
        let effect =
            format!("uploaded segments leave it early, and above {refusing} % messages are rejected");
        (Warning, "disk-filling", effect)
    } else if is_forced && process.raft.is_some() {
        let effect = format!(
            "messages are deleted before they expire if a majority of its group is so full, and above {refusing} % rejected"
        );
        (Error, "disk-filling", effect)
    } else if is_forced {
        (
            Error,
            "disk-filling",
            format!("messages are deleted before they expire, and above {refusing} % rejected"),
        )
    } else if used > filling || is_soon {
        (Warning, "disk-filling", format!("above {refusing} % messages are rejected"))
    } else {
        return;
    };
    let finding =
        exam.add(severity, rule, subject(broker, process), format!("the disk is {used:.0} % full: {effect}"));
    if let Some(ms) = full_in_ms.filter(|ms| *ms > 0) {
        finding.evidence(format!("at the current rate it is full in {}", span(ms)));
    }
    if used > filling && has_minimum_retention(process) {
        let kept_below =
            if process.setting("cleanFileForciblyEnable") == Some(false) { refusing } else { forced };
        finding.evidence(format!(
            "to stay below {kept_below} %, expired messages are deleted even if they are unread"
        ));
    }
    if is_forced && tiered.is_some() {
        finding.evidence("messages that wait for a delay level or a commit are not uploaded, and can be lost with their segment");
    }
    if let Some(tiered) = tiered.filter(|tiered| tiered.behind_bytes > 0) {
        finding
            .evidence(format!("{} of it cannot be deleted before their upload", size(tiered.behind_bytes)));
    }
    if blocked.is_some_and(|leader| advise_start(finding, broker, leader)) {
        return;
    }
    // The deletion of the whole log would leave such a disk over the limit that it has passed.
    let limit_passed = [refusing, forced].into_iter().find(|limit| used > *limit).unwrap_or(filling);
    match disk.and_then(|disk| disk.log_percent).filter(|log| used - *log as f64 > limit_passed) {
        Some(log_percent) => {
            let advice = if severity == Error && used < 99.0 {
                "delete other files, or add disk space. If the free space is enough for your messages, set \
                 diskSpaceWarningLevelRatio=99 and diskSpaceCleanForciblyRatio=99 in the broker's file, and restart it."
            } else {
                "delete other files, or add disk space."
            };
            finding.evidence(format!("the commit log takes only {log_percent} % of it")).advice(advice);
        }
        None => advise_retention(finding, broker, process),
    }
}

/// Whether `fileReservedTime` has the plus sign with which unread messages outlive it.
fn has_minimum_retention(process: &Process) -> bool {
    process.setting::<String>("fileReservedTime").is_some_and(|hours| hours.starts_with('+'))
}

/// Names the voters that respond neither to this leader nor to the doctor. Returns whether there are any.
fn advise_start(finding: &mut Finding, broker: &Broker, leader: &Process) -> bool {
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
            .on_host(host(&peer.address), "systemctl start mqbroker");
    }
    let names = list(absent.iter().map(|peer| &peer.node));
    finding.advice(format!(
        "start {names}, or add space to this disk. The group deletes no message for one full disk."
    ));
    true
}

fn advise_retention(finding: &mut Finding, broker: &Broker, process: &Process) {
    // A full follower has old settings and offsets. The leader reports what is consumed only if it lacks space too.
    let leader = broker.leader().filter(|_| process.raft.is_some()).unwrap_or(process);
    let hours: i64 = leader.setting("fileReservedTime").unwrap_or(72);
    let consumed = disk_of(leader).filter(|_| leader.is_leader()).and_then(|disk| disk.consumed.as_ref());
    if let Some(Consumed { needed_by: Some((group, topic)), needed_age_ms, .. }) = consumed {
        finding.evidence(format!(
            "the consumer group {group} has not consumed messages of {topic} in a file that is {} old",
            span(*needed_age_ms)
        ));
    }
    let sparing = consumed.filter(|_| process.tiered().is_none()).and_then(sparing_hours);
    let sparing = sparing.filter(|sparing| *sparing < hours);
    finding.advice(match (sparing, consumed) {
        _ if process.tiered().is_some() => format!(
            "add disk space. Or shorten the local retention of {hours} h; uploaded messages stay readable until they expire in the object store:"
        ),
        (Some(sparing), _) => format!(
            "add disk space. Or delete consumed messages: {sparing} h is the shortest retention that spares every stored consumer \
             offset. It does not spare broadcasting consumers, dead letters, or queues without a consumer. Run all three commands \
             within {}. After that time, ask the doctor again first:", span(RESTORED_WITHIN_MS)
        ),
        (None, Some(Consumed { needed_by: Some(_), .. })) => format!(
            "add disk space, or let that group catch up: no retention that spares its offset frees a file. Or shorten the retention \
             of {hours} h, which deletes older messages even if they are unconsumed:"
        ),
        (None, Some(Consumed { oldest_age_ms: Some(age_ms @ ..HOUR_MS), .. })) => format!(
            "add disk space, or ask the doctor again in {}: 1 h is the shortest retention that spares new messages, and no file is \
             that old yet. Or shorten the retention of {hours} h, which deletes older messages even if they are unconsumed:",
            span(HOUR_MS - age_ms)
        ),
        (None, _) => format!(
            "add disk space. Or shorten the retention of {hours} h, which deletes older messages even if they are unconsumed:"
        ),
    });
    let address = quoted(&leader.address);
    // A time without the sign would let unread messages expire from then on.
    let sign = if has_minimum_retention(leader) { "+" } else { "" };
    let set =
        |hours: i64| format!("mqadmin updateBrokerConfig -b {address} -k fileReservedTime -v {sign}{hours}");
    finding
        .last_resort(&set(sparing.unwrap_or_else(|| (hours / 2).max(1))))
        .last_resort(&format!("mqadmin deleteExpiredCommitLog -b {address}"));
    if sparing.is_some() {
        finding.last_resort(&set(hours));
    }
}

/// The shortest retention that spares every stored consumer offset, if it frees a segment. It is never 0, which would delete the
/// messages that arrive next.
fn sparing_hours(consumed: &Consumed) -> Option<i64> {
    let hours = (consumed.needed_age_ms.max(0) + RESTORED_WITHIN_MS) / HOUR_MS + 1;
    (consumed.oldest_age_ms? >= hours * HOUR_MS).then_some(hours)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_retention_spares_the_slowest_group_and_frees_a_segment() {
        for (oldest_minutes, needed_minutes, hours) in [
            (Some(600), Some(130), Some(3)),
            (Some(600), Some(175), Some(4)),
            (Some(170), Some(130), None),
            (Some(1), None, None),
            (Some(1), Some(0), None),
            (Some(600), None, Some(1)),
            (None, None, None),
        ] {
            let consumed = Consumed {
                oldest_age_ms: oldest_minutes.map(|minutes: i64| minutes * 60_000),
                needed_by: needed_minutes.map(|_| ("billing".to_owned(), "orders".to_owned())),
                needed_age_ms: needed_minutes.unwrap_or(0) * 60_000,
            };
            assert_eq!(sparing_hours(&consumed), hours, "{consumed:?}");
        }
    }
}
