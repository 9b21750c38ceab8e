//! INVOKE_BROKER_TO_RESET_OFFSET: moves a consumer group to another offset in a topic.
//!
//! By default the reset is server-side: the broker records the new offsets and responds to each queue's pulls with
//! PULL_OFFSET_MOVED until a pull is at the new offset. Until then it ignores the clients' commits. With
//! `useServerSideResetOffset=false`, or in a broadcasting group, it is client-side: the broker sends the offsets to the
//! group's push consumers, which reset themselves.
//!
//! For a POP group, the target is compared with the next offset to deliver, not with the consumer offset. A reset that does
//! not go beyond that offset keeps older unacked messages, unless it targets the end of the queue. An *ordered* group pops FIFO.

use std::sync::Arc;

use protocol::body::{Body, ConsumeType, MessageQueue, ResetOffsetBody, ResetOffsetBodyForC};
use protocol::header::ResetOffsetRequestHeader;
use protocol::{LanguageCode, RemotingCommand, RequestCode, light_queue};
use store::{LightQueue, TimeBoundary};

use super::subscriber::Subscriber;
use crate::consume::check_queue;
use crate::consume::pop::{GroupQueue, PopPosition};
use crate::error::BrokerError;
use crate::log::commit_changes;
use crate::metadata::consumer_offset::{OffsetChange, QueueOffsets};
use crate::metadata::topic::Topic;
use crate::parts::BrokerParts;
use crate::request::{
    Access, HandlerResult, HandlerSpec, Request, Runner, pending_download, read_in_pool, signed, signed_id,
    success, unsigned,
};
use crate::state::{Change, TableId};

/// The time that means "the end of the queue".
const QUEUE_END_TIME: i64 = -1;
/// The offset that means "search by the time".
const BY_TIME: i64 = -1;
/// The most lite topics in one change, and in the response.
const LITE_TOPIC_BATCH: usize = 1_000;

enum QueueReset {
    /// The group discards its deliveries and resumes at this offset.
    Move(i64),
    /// An unordered group rewinds, and keeps its older unacked messages.
    Rewind,
    /// No change: an ordered group has acknowledged nothing from the target offset on.
    Stay,
}

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::InvokeBrokerToResetOffset, Access::Change, Runner::task(parts, reset))
            .with_read_barrier(),
    ]
}

async fn reset(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: ResetOffsetRequestHeader = request.header()?;
    let topic = parts.metadata.topic_writer.find(&header.topic);
    let topic =
        topic.ok_or_else(|| BrokerError::AdminTopicUnknown { topic: header.topic.as_str().to_owned() })?;
    let group = parts.metadata.group_writer.find(&header.group);
    let group = group.ok_or_else(|| BrokerError::GroupUnknown { group: header.group.as_str().to_owned() })?;
    if let Some(lite) = group.lite() {
        return reset_lite_group(&parts, header, &lite.parent).await;
    }
    // Searching an offset by time reads the log.
    let (task_parts, reset_header) = (Arc::clone(&parts), header.clone());
    let offsets = read_in_pool(&parts.pools.workers, request.caller.connection_id(), move || {
        new_offsets(&task_parts, &reset_header, &topic)
    })
    .await?;
    let body = reset_body(&parts, &header, &offsets);
    if requires_client_side_reset(&parts, &header)? || prefers_client_side_reset(&parts, &header, &offsets) {
        notify_members(&parts, &header, &body)?;
    } else {
        move_group(&parts, &header, offsets).await?;
    }
    if header.queue_id < 0 {
        parts.clients.connected.clear_filter_skips(&header.group, &header.topic);
    }
    Ok(success().with_body(body.encode()))
}

async fn move_group(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    offsets: QueueOffsets,
) -> Result<(), BrokerError> {
    let (group, topic) = (header.group.as_str(), header.topic.as_str());
    let subscriber = Subscriber::new(parts, group, topic);
    let mut moved = QueueOffsets::new();
    let mut rewinds = Vec::new();
    for (queue, offset) in offsets {
        match plan_reset(parts, header, queue, offset, subscriber.pop_position(queue)) {
            QueueReset::Move(offset) => drop(moved.insert(queue, offset)),
            QueueReset::Rewind => {
                let name = GroupQueue { group: group.into(), topic: topic.into(), queue };
                // The rewind returns `None` if the group has just acked its older messages.
                match parts.consume.pop.table.rewind(&name, unsigned(offset), parts.runtime.unix_ms())? {
                    Some(changes) => rewinds.extend(changes),
                    None => drop(moved.insert(queue, offset)),
                }
            }
            QueueReset::Stay => {}
        }
    }
    if !rewinds.is_empty() {
        parts.consume.pop.pending_pops.wake_topic(topic);
        save_deliveries(parts, &rewinds).await?;
    }
    if moved.is_empty() { Ok(()) } else { reset_server_side(parts, group, topic, moved).await }
}

/// Plans the reset of one queue. `position` is `Some` if the group has unacked popped messages there.
fn plan_reset(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    queue: u32,
    offset: i64,
    position: Option<PopPosition>,
) -> QueueReset {
    let Some(position) = position.filter(|at| at.first_unacked < offset && offset <= at.next) else {
        return QueueReset::Move(offset);
    };
    let is_explicit = explicit_offset(header).is_some();
    let is_to_end = header.timestamp == QUEUE_END_TIME
        && may_skip(parts, header)
        && (!is_explicit || offset >= signed(parts.store.max_offset(&header.topic, queue)));
    match position.is_ordered {
        _ if is_to_end => QueueReset::Move(offset),
        false => QueueReset::Rewind,
        // This is how an operator skips the message that blocks a queue.
        true if is_explicit => QueueReset::Move(offset),
        true if position.has_later_acks() => QueueReset::Move(position.first_unacked),
        true => QueueReset::Stay,
    }
}

/// Whether the reset may move forward. Without force, a client-side reset only rewinds, so that it skips nothing by accident.
fn may_skip(parts: &BrokerParts, header: &ResetOffsetRequestHeader) -> bool {
    header.is_force || parts.config.get().broker.server_side_reset
}

/// The offset that the request names for its one queue.
fn explicit_offset(header: &ResetOffsetRequestHeader) -> Option<i64> {
    header.offset.filter(|offset| *offset != BY_TIME && header.queue_id >= 0)
}

/// Commits and persists changes to POP deliveries. A master without Raft otherwise persists them only periodically.
pub(super) async fn save_deliveries(parts: &BrokerParts, changes: &[Change]) -> Result<(), BrokerError> {
    // Each change is correct without the ones after it, and together they may be too large for one entry.
    for one in changes.chunks(1) {
        commit_changes(&*parts.log, one).await?;
    }
    let log = Arc::clone(&parts.log);
    Ok(parts.runtime.run_blocking(move || log.persist_tables(&[TableId::Pops])).await?)
}

/// Moves a group to these offsets with its next pull or pop.
pub(super) async fn reset_server_side(
    parts: &BrokerParts,
    group: &str,
    topic: &str,
    offsets: QueueOffsets,
) -> Result<(), BrokerError> {
    // Features such as POP reset their own state in the same commit.
    let others = parts.features.iter().flat_map(|feature| feature.reset_changes(group, topic, &offsets));
    let mut changes: Vec<_> = others.collect();
    changes.push(OffsetChange::Reset { group: group.to_owned(), topic: topic.to_owned(), offsets }.into());
    commit_changes(&*parts.log, &changes).await?;
    parts.features.iter().for_each(|feature| feature.wake_topic(topic));
    Ok(())
}

/// Whether the configuration selects a client-side reset, and the members can apply it. POP and pull consumers cannot.
fn prefers_client_side_reset(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    offsets: &QueueOffsets,
) -> bool {
    let subscriber = Subscriber::new(parts, &header.group, &header.topic);
    let kind =
        parts.clients.connected.read().consumer_group(&header.group).map(|group| group.settings.consume_type);
    !parts.config.get().broker.server_side_reset
        && kind != Some(ConsumeType::ConsumeActively)
        && !parts.consume.pop.table.has_group_popped(&header.group, &header.topic)
        && offsets.keys().all(|queue| subscriber.pop_position(*queue).is_none())
}

/// Whether the reset must be client-side, because broadcasting members store their own offsets. Pull consumers ignore a
/// client-side reset. A server-side one ends when the first member has moved, so it works only for a single pull consumer.
fn requires_client_side_reset(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
) -> Result<bool, BrokerError> {
    if !parts.clients.connected.is_broadcasting(&header.group, &header.topic, &parts.metadata.offsets) {
        return Ok(false);
    }
    let allowed = match parts.clients.connected.read().consumer_group(&header.group) {
        Some(group) if group.settings.consume_type != ConsumeType::ConsumeActively => return Ok(true),
        Some(group) if group.client_ids().len() == 1 => return Ok(false),
        Some(_) => "a broadcasting group of push consumers; let each pull consumer seek instead",
        // Not `ConsumerOffline`: tools would then store offsets that no broadcasting member reads.
        None => {
            "a group with connected members, because broadcasting consumers keep their offsets themselves"
        }
    };
    Err(BrokerError::Parameter { name: "group", value: header.group.as_str().to_owned(), allowed })
}

/// Resets a lite group (a consumer group of lite topics) in one lite topic, or by time in all those of its parent topic.
async fn reset_lite_group(
    parts: &Arc<BrokerParts>,
    header: ResetOffsetRequestHeader,
    parent: &str,
) -> HandlerResult {
    let is_in_parent = |queue: &str| {
        light_queue::lite_topic_of(queue).is_some_and(|(queue_parent, _)| queue_parent == parent)
    };
    let queues: Vec<Arc<str>> = if is_in_parent(&header.topic) && header.queue_id <= 0 {
        vec![header.topic.as_str().into()]
    } else if header.topic.as_str() == parent && header.queue_id < 0 {
        let all = parts.store.light().snapshot();
        all.iter().map(|(queue, _)| queue).filter(|queue| is_in_parent(queue)).map(Arc::from).collect()
    } else {
        let allowed = "the lite group's parent topic without a queue, or %LMQ%$parent$name with queue 0";
        return Err(BrokerError::Parameter {
            name: "topic",
            value: header.topic.as_str().to_owned(),
            allowed,
        });
    };
    let mut body = ResetOffsetBody::default();
    for batch in queues.chunks(LITE_TOPIC_BATCH) {
        let (task_parts, reset_header, batch) = (Arc::clone(parts), header.clone(), batch.to_vec());
        let search = move || -> Result<Vec<_>, BrokerError> {
            let mut found = Vec::new();
            for name in batch {
                // Look up before the search: if the queue expires meanwhile, the offset must not apply to a new one of its name.
                let Some(queue) = task_parts.store.light().get(&name) else { continue };
                let reset_header =
                    ResetOffsetRequestHeader { topic: (&*name).into(), ..reset_header.clone() };
                found.push((name, queue, target_offset(&task_parts, &reset_header, 0)?));
            }
            Ok(found)
        };
        let found = read_in_pool(&parts.pools.workers, 0, search).await?;
        let moved = |(name, queue, offset): &(Arc<str>, LightQueue, i64)| {
            let position = parts.consume.lite.table.position(parent, &header.group, name, queue);
            match plan_reset(parts, &header, 0, *offset, position) {
                QueueReset::Move(offset) => Some((Arc::clone(name), *queue, offset)),
                QueueReset::Rewind | QueueReset::Stay => None,
            }
        };
        let moved: Vec<_> = found.iter().filter_map(moved).collect();
        commit_changes(&*parts.log, &[parts.consume.lite.table.reset(parent, &header.group, &moved)?])
            .await?;
        let listed = found.iter().take(LITE_TOPIC_BATCH - body.offset_table.len());
        let broker = &*parts.identity.broker;
        body.offset_table
            .extend(listed.map(|(name, _, offset)| (MessageQueue::new(&**name, broker, 0), *offset)));
    }
    Ok(success().with_body(body.encode()))
}

fn new_offsets(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    topic: &Topic,
) -> Result<QueueOffsets, BrokerError> {
    let queues = if header.queue_id < 0 {
        0..topic.queues()
    } else {
        let queue = check_queue(topic, header.queue_id)?;
        queue..queue + 1
    };
    let subscriber = Subscriber::new(parts, &header.group, &header.topic);
    let (mut offsets, mut download_error) = (QueueOffsets::new(), None);
    for queue in queues {
        // Continue after a pending download from tiered storage, so that the downloads of all queues run concurrently.
        let target = match target_offset(parts, header, queue) {
            Ok(target) => target,
            Err(error) if pending_download(&error).is_some() => {
                download_error = Some(error);
                continue;
            }
            Err(error) => return Err(download_error.unwrap_or(error)),
        };
        let position = subscriber.pop_position(queue).map(|position| position.next);
        let consumed = position.or_else(|| parts.metadata.offsets.get(&header.group, &header.topic, queue));
        let consumed = consumed.filter(|_| !may_skip(parts, header));
        let offset = consumed.map_or(target, |consumed| target.min(consumed));
        offsets.insert(queue, offset);
    }
    download_error.map_or(Ok(offsets), Err)
}

fn target_offset(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    queue: u32,
) -> Result<i64, BrokerError> {
    let (min, max) =
        (parts.store.min_offset(&header.topic, queue), parts.store.expose_max_offset(&header.topic, queue)?);
    if let Some(offset) = explicit_offset(header) {
        // A mistyped offset would skip the backlog. RocketMQ allows one past the end. An offset below `min` skips nothing.
        if !(0..=signed(max) + 1).contains(&offset) {
            return Err(BrokerError::ResetOutsideQueue { offset, min, max });
        }
        return Ok(offset.clamp(signed(min), signed(max)));
    }
    if header.timestamp == QUEUE_END_TIME {
        return Ok(signed(max));
    }
    Ok(signed(
        parts.store.offset_by_time(&header.topic, queue, header.timestamp, TimeBoundary::Lower)?.min(max),
    ))
}

fn reset_body(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    offsets: &QueueOffsets,
) -> ResetOffsetBody {
    let queue_of =
        |queue: u32| MessageQueue::new(header.topic.as_str(), &*parts.identity.broker, signed_id(queue));
    ResetOffsetBody {
        offset_table: offsets.iter().map(|(&queue, &offset)| (queue_of(queue), offset)).collect(),
    }
}

fn notify_members(
    parts: &BrokerParts,
    header: &ResetOffsetRequestHeader,
    body: &ResetOffsetBody,
) -> Result<(), BrokerError> {
    let clients = parts.clients.connected.read();
    let offline = || BrokerError::ConsumerOffline { group: header.group.as_str().to_owned() };
    let mut members: Vec<_> = clients.consumer_group(&header.group).ok_or_else(offline)?.members().collect();
    parts.clients.connected.dedup_by_client_id(&mut members, |member| &member.client_id);
    for member in members {
        // C++ clients cannot parse objects as keys.
        let body = match member.language {
            LanguageCode::Cpp => ResetOffsetBodyForC::from(body).encode(),
            _ => body.encode(),
        };
        let command =
            RemotingCommand::request_with(RequestCode::ResetConsumerClientOffset, header).with_body(body);
        if let Err(error) = member.channel.send_oneway(command) {
            tracing::warn!(client = &*member.client_id, %error, "failed to notify a consumer of its offset reset");
        }
    }
    Ok(())
}
