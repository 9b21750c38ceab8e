//! Admin requests that dump, clone, initialize and remove consumer offsets.

use std::sync::Arc;

use diagnostics::GroupsByTopic;
use protocol::body::{Body, QueryCorrectionOffsetBody};
use protocol::header::{CloneGroupOffsetRequestHeader, QueryCorrectionOffsetHeader};
use protocol::{RequestCode, topic, trireme_fields};

use super::offset_reset::{reset_server_side, save_deliveries};
use super::subscriber::Subscriber;
use crate::consume::pop::GroupQueue;
use crate::error::BrokerError;
use crate::log::{commit_changes, fence};
use crate::metadata::consumer_offset::{OffsetChange, QueueOffsets};
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};

/// Field that turns a clone from a group to itself, otherwise a no-op, into a removal of its offsets in the topic.
const REMOVE_OFFSETS: &str = "forget";

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    vec![
        HandlerSpec::new(RequestCode::GetAllConsumerOffset, Read, Runner::worker(parts, get_all)),
        HandlerSpec::new(RequestCode::GetAllDelayOffset, Read, Runner::inline(parts, get_all_delay_offsets)),
        HandlerSpec::new(RequestCode::CloneGroupOffset, Change, Runner::task(parts, clone_group)),
        HandlerSpec::new(RequestCode::InitConsumerOffsets, Change, Runner::task(parts, init_offsets))
            .with_read_barrier(),
        HandlerSpec::new(RequestCode::QueryCorrectionOffset, Read, Runner::worker(parts, query_correction)),
    ]
}

fn get_all(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    Ok(success().with_body(parts.metadata.offsets.body().encode()))
}

/// GET_ALL_DELAY_OFFSET, for slaves. A slave also reports in it that pending messages (delayed, timer or half messages)
/// block its retention, because only the master can move them to the end of the log.
fn get_all_delay_offsets(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    if let Ok(before) = request.field(trireme_fields::PINNED_BEFORE) {
        parts.store.move_pending_before(before);
    }
    Ok(success().with_body(parts.scheduled.delay_progress.body().encode()))
}

/// CLONE_GROUP_OFFSET: copies the offsets of one group to another.
async fn clone_group(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: CloneGroupOffsetRequestHeader = request.header()?;
    let topic = header.topic.as_deref().filter(|topic| !topic.is_empty()).map(str::to_owned);
    let (source, target) = (header.src_group.as_str(), header.dest_group.as_str());
    if request.command.ext_fields.contains(REMOVE_OFFSETS) {
        return remove_offsets(&parts, target, &topic.unwrap_or_default()).await;
    }
    let clone =
        OffsetChange::Clone { source: source.to_owned(), target: target.to_owned(), topic: topic.clone() };
    commit_changes(&*parts.log, &[clone.into()]).await?;
    for topic in topic.map_or_else(|| parts.metadata.offsets.topics_of(source), |topic| [topic].into()) {
        clone_positions(&parts, source, target, &topic).await?;
    }
    Ok(success())
}

/// Removes a group's offsets and unacked deliveries in one topic. Its retries and dead letters stay.
async fn remove_offsets(parts: &BrokerParts, group: &str, name: &str) -> HandlerResult {
    let invalid =
        |name, value: &str, allowed| Err(BrokerError::Parameter { name, value: value.to_owned(), allowed });
    // Without offsets, all retries would be redelivered, and all dead letters would count as unhandled.
    if name.is_empty() || name == topic::retry_topic(group) || topic::is_internal(name) {
        return invalid("topic", name, "a topic that the group has subscribed to, and not its retry topic");
    }
    if group.starts_with(topic::SYSTEM_GROUP_PREFIX) {
        return invalid("group", group, "a consumer group of an application");
    }
    if parts
        .metadata
        .groups
        .get(group)
        .is_some_and(|config| config.lite().is_some_and(|lite| lite.parent == name))
    {
        return invalid(
            "group",
            group,
            "an ordinary group: a lite group stays bound to its topic until it is deleted",
        );
    }
    let mut had_offsets = false;
    // `fence`, a read barrier, also flushes buffered offsets into the log. The second pass removes offsets committed meanwhile.
    for _ in 0..2 {
        let mut changes = parts.consume.pop.table.removal_changes(group, name);
        fence(&*parts.log).await?;
        changes.extend(parts.metadata.offsets.removal_changes(group, name));
        if !changes.is_empty() {
            commit_changes(&*parts.log, &changes).await?;
            had_offsets = true;
        }
    }
    let remark = format!("consumer group {group} has no offsets in topic {name}");
    Ok(if had_offsets { success() } else { success().with_remark(remark) })
}

/// Clones the state that overrides stored offsets: pending resets and POP deliveries. The target's state is replaced by the
/// source's unacked messages, so the target does not repeat later messages that the source has acknowledged.
async fn clone_positions(
    parts: &BrokerParts,
    source: &str,
    target: &str,
    topic: &str,
) -> Result<(), BrokerError> {
    if source == target {
        return Ok(());
    }
    let table = &parts.consume.pop.table;
    let source_subscriber = Subscriber::new(parts, source, topic);
    let is_copied =
        |queue: u32| source_subscriber.pop_position(queue).is_some_and(|position| !position.is_ordered);
    let mut offsets = parts.metadata.offsets.queue_offsets(source, topic);
    let copied: Vec<u32> = offsets.keys().copied().filter(|queue| is_copied(*queue)).collect();
    offsets.retain(|queue, _| {
        copied.contains(queue)
            || table.has_group_popped(target, topic)
            || table.progress(target, topic, *queue).is_some()
            || parts.metadata.offsets.pending_reset(target, topic, *queue).is_some()
    });
    if !offsets.is_empty() {
        reset_server_side(parts, target, topic, offsets).await?;
    }
    if copied.is_empty() {
        return Ok(());
    }
    let name_of = |queue| GroupQueue { group: target.into(), topic: topic.into(), queue };
    let names: Vec<GroupQueue> = copied.into_iter().map(name_of).collect();
    // Drop the in-memory POP state, so that no pop continues from the target's old position after the reset.
    table.reload(&names);
    let now_ms = parts.runtime.unix_ms();
    let changes: Vec<_> = names.iter().flat_map(|name| table.copy_position(source, name, now_ms)).collect();
    let saved = save_deliveries(parts, &changes).await;
    table.reload(&names);
    parts.consume.pop.pending_pops.wake_topic(topic);
    saved
}

/// INIT_CONSUMER_OFFSETS: starts each group at the first message of every queue in which it has no offset.
async fn init_offsets(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    parts.metadata.topic_writer.init_offsets(&groups_by_topic(&request)?).await?;
    Ok(success())
}

pub(super) fn groups_by_topic(request: &Request) -> Result<GroupsByTopic, BrokerError> {
    serde_json::from_slice(request.body()).map_err(|error| BrokerError::Parameter {
        name: "body",
        value: format!("malformed at column {}", error.column()),
        allowed: "a JSON object with a list of groups for each topic",
    })
}

/// QUERY_CORRECTION_OFFSET: returns each queue's smallest offset among the groups not in `filterGroups`, or `i64::MAX` if
/// `compareGroup` is behind that offset.
fn query_correction(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: QueryCorrectionOffsetHeader = request.header()?;
    let excluded: Vec<&str> = header.filter_groups.as_deref().unwrap_or_default().split(',').collect();
    let offsets = &parts.metadata.offsets;
    let mut smallest = QueueOffsets::new();
    for group in offsets.groups_of(&header.topic).iter().filter(|group| !excluded.contains(&group.as_str())) {
        for (queue, offset) in offsets.queue_offsets(group, &header.topic) {
            let min_offset = smallest.entry(queue).or_insert(offset);
            *min_offset = offset.min(*min_offset);
        }
    }
    for (queue, compared) in offsets.queue_offsets(&header.compare_group, &header.topic) {
        let min_offset = smallest.entry(queue).or_insert(i64::MAX);
        if *min_offset > compared {
            *min_offset = i64::MAX;
        }
    }
    let by_id = smallest.into_iter().filter_map(|(queue, offset)| Some((i32::try_from(queue).ok()?, offset)));
    Ok(success().with_body(QueryCorrectionOffsetBody { correction_offsets: by_id.collect() }.encode()))
}
