//! Resets the offsets of a consumer group in a topic, whether the group is online or not, and previews that.

use std::collections::BTreeMap;
use std::ops::Range;

use diagnostics::{ResourceUsage, UsageQuery};
use protocol::body::{ALL_LITE_TOPICS, ConsumeStats, MessageQueue};
use protocol::header::{GetConsumeStatsRequestHeader, ResetOffsetRequestHeader};
use protocol::{RemotingCommand, RequestCode, ResponseCode, light_queue};

use crate::change::{ResourceKind, fetch_usage};
use crate::concurrency::BatchedLookups;
use crate::error::AdminError;
use crate::session::{Session, read_body};
use crate::{offsets, topics};

/// All queues of a topic. Source: RocketMQ `ResetOffsetRequestHeader.queueId`.
pub(crate) const ALL_QUEUES: i32 = -1;
/// The timestamp that means the end of each queue.
pub const END_OF_QUEUE_TIMESTAMP: i64 = -1;

/// The GET_CONSUME_STATS field that requests a POP group's positions, and returns them as JSON by queue.
const POP_POSITIONS: &str = "popPositions";

/// A POP group's position in a queue. Its committed offset lags behind, at the oldest unacked message.
#[derive(Clone, Copy, Debug, Default, serde::Deserialize)]
struct PopPosition {
    /// The first offset not yet delivered.
    next: i64,
    /// How many delivered messages are in flight or await a retry.
    #[serde(rename = "open")]
    unacked: i64,
    /// Whether unacked messages block the queue.
    is_ordered: bool,
}

/// What a reset does in one queue.
#[derive(Clone, Debug, Default)]
pub struct QueueReset {
    /// The queue.
    pub queue: MessageQueue,
    /// The group's position, if it has one.
    pub current: Option<i64>,
    /// The new offset.
    pub new: i64,
    /// The offsets that the queue retains.
    retained: Range<i64>,
    unacked: i64,
    /// Whether the reset moves to the end of the queue, which also skips unacked messages.
    targets_end: bool,
}

impl QueueReset {
    /// How many messages the reset delivers again.
    pub fn redelivered(&self) -> u64 {
        (self.next_offset() - self.new).max(0).unsigned_abs()
    }

    /// How many messages the reset gives to a group that has no offset in the queue yet.
    pub fn first_deliveries(&self) -> u64 {
        if self.current.is_some() { 0 } else { (self.retained.end - self.new).max(0).unsigned_abs() }
    }

    /// How many messages the reset skips. Unacked ones count only if it moves forward, or to the end.
    pub fn skipped(&self) -> u64 {
        let ahead = self.new - self.next_offset();
        let is_to_end = self.targets_end && self.new >= self.retained.end;
        if ahead > 0 || is_to_end { (self.unacked + ahead.max(0)).unsigned_abs() } else { 0 }
    }

    fn next_offset(&self) -> i64 {
        self.current.unwrap_or(0).max(self.retained.start)
    }
}

/// What a reset would do at one broker name.
#[derive(Debug, Default)]
pub struct ResetPreview {
    /// The queues. Empty for a lite group, which consumes lite topics (light queues) instead.
    pub queues: Vec<QueueReset>,
    /// For a lite group: the broker's estimate of what is `repeated`, and skipped (`unread`).
    lite: ResourceUsage,
}

impl ResetPreview {
    /// How many messages the reset delivers again.
    pub fn redelivered(&self) -> u64 {
        self.queues.iter().map(QueueReset::redelivered).sum::<u64>() + self.lite.repeated
    }

    /// How many messages the reset delivers from queues where the group has no offset yet.
    pub fn first_deliveries(&self) -> u64 {
        self.queues.iter().map(QueueReset::first_deliveries).sum()
    }

    /// How many messages the reset skips.
    pub fn skipped(&self) -> u64 {
        self.queues.iter().map(QueueReset::skipped).chain(self.lite.unread.values().copied()).sum()
    }

    /// Whether the group has a position in the topic yet.
    pub(crate) fn has_started(&self) -> bool {
        self.queues.iter().any(|reset| reset.current.is_some()) || !self.lite.unread.is_empty()
    }
}

/// A reset of a group's offsets in a topic.
#[derive(Clone, Copy, Debug)]
pub struct OffsetReset<'a> {
    /// The group.
    pub group: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// Resets to the first message stored at or after this time, in Unix milliseconds, or to the end for [`END_OF_QUEUE_TIMESTAMP`].
    pub timestamp: i64,
    /// Whether offsets may also move forward.
    pub is_force: bool,
    /// If set, the reset goes to this cluster's brokers instead of the topic's.
    pub cluster: Option<&'a str>,
}

impl OffsetReset<'_> {
    /// Resets the offsets in all queues, and returns the new ones.
    pub async fn reset_all_queues(
        &self,
        session: &Session,
    ) -> Result<BTreeMap<MessageQueue, i64>, AdminError> {
        self.reset_queues_at_broker(session, None).await
    }

    /// Resets all queues at the broker name `only`, or at all, and returns the new offsets.
    pub async fn reset_queues_at_broker(
        &self,
        session: &Session,
        only: Option<&str>,
    ) -> Result<BTreeMap<MessageQueue, i64>, AdminError> {
        let route = session.route(self.cluster.unwrap_or(self.topic)).await?;
        let mut new_offsets = BTreeMap::new();
        for broker in
            route.broker_datas.iter().filter(|broker| only.is_none_or(|only| only == broker.broker_name))
        {
            let Some(address) = session.master_address(broker) else { continue };
            match offsets::reset(session, &address, &self.header(ALL_QUEUES, None)).await {
                Ok(body) => new_offsets.extend(body.offset_table),
                // Some brokers only forward the reset to connected consumers, and refuse it if there are none. Commit the
                // offsets directly instead.
                Err(error) if error.has_code(ResponseCode::ConsumerNotOnline) => {
                    let queues = offsets::readable_queues(self.topic, &route);
                    for queue in queues.into_iter().filter(|queue| queue.broker_name == broker.broker_name) {
                        let offset = self.target_offset(session, &address, &queue).await?;
                        offsets::commit_offset(session, &address, self.group, &queue, offset).await?;
                        new_offsets.insert(queue, offset);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(new_offsets)
    }

    /// Resets the offset in one queue, to `offset` if there is one, and returns the new offset.
    pub async fn reset_queue(
        &self,
        session: &Session,
        address: &str,
        queue: i32,
        offset: Option<i64>,
    ) -> Result<i64, AdminError> {
        let queue = MessageQueue::new(self.topic, "", queue);
        let offset = match offset {
            Some(offset) => offset,
            None => self.target_offset(session, address, &queue).await?,
        };
        match offsets::reset(session, address, &self.header(queue.queue_id, Some(offset))).await {
            // Commit the offset directly: no connected consumer can overwrite it.
            Err(error) if error.has_code(ResponseCode::ConsumerNotOnline) => {
                offsets::commit_offset(session, address, self.group, &queue, offset).await?;
                Ok(offset)
            }
            outcome => {
                let moved =
                    outcome?.offset_table.into_iter().find(|(listed, _)| listed.queue_id == queue.queue_id);
                Ok(moved.map_or(offset, |(_, offset)| offset))
            }
        }
    }

    async fn target_offset(
        &self,
        session: &Session,
        address: &str,
        queue: &MessageQueue,
    ) -> Result<i64, AdminError> {
        match self.timestamp {
            END_OF_QUEUE_TIMESTAMP => offsets::max(session, address, queue).await,
            timestamp => offsets::at_time(session, address, queue, timestamp).await,
        }
    }

    /// Previews the reset at one broker: for all queues, or for `only_queue` with an optional `offset`. Changes
    /// nothing.
    pub async fn preview(
        &self,
        session: &Session,
        address: &str,
        only_queue: Option<i32>,
        offset: Option<i64>,
    ) -> Result<ResetPreview, AdminError> {
        let Self { group, topic, .. } = *self;
        let unknown = |reason| AdminError::ImpactUnknown { reason };
        let (stats, mut pop_positions) = self.fetch_positions(session, address).await?;
        let is_parent = stats.offset_table.keys().any(|queue| queue.queue_id == ALL_LITE_TOPICS);
        if is_parent || (light_queue::lite_topic_of(topic).is_some() && offset.is_none()) {
            let time_ms = if self.timestamp == END_OF_QUEUE_TIMESTAMP { i64::MAX } else { self.timestamp };
            let query = UsageQuery::LiteReset { topic: topic.to_owned(), time_ms };
            let lite = fetch_usage(session, address, ResourceKind::Group, group, &query, None).await?;
            if lite.is_partial {
                return Err(unknown(format!(
                    "broker {address} could not search all lite topics of {topic} in time"
                )));
            } else if !lite.unread.is_empty() {
                return Ok(ResetPreview { queues: Vec::new(), lite });
            }
        }
        // With server-side resets, a broker moves forward even without force.
        let may_skip = self.is_force
            || session.fetch_settings(address).await?.get("useServerSideResetOffset") == Some("true");
        let mut queues = topics::stats_at_broker(session, address, topic).await?.offset_table;
        queues.retain(|queue, _| only_queue.is_none_or(|only| only == queue.queue_id));
        if queues.is_empty() && only_queue.is_some() {
            return Err(unknown(format!(
                "broker {address} has no such queue of topic {topic}: see mqadmin topicStatus"
            )));
        }
        // A single queue is reset to an explicit offset, which skips the message that blocks an ordered group. So compare
        // with that group's committed offset instead.
        pop_positions.retain(|_, position| !position.is_ordered || only_queue.is_none());
        let pop_positions = &pop_positions;
        let queues = Vec::from_iter(queues);
        let queues = &queues;
        let lookups = BatchedLookups::new(session, 0..queues.len(), |index| async move {
            let (queue, range) = &queues[index];
            let (min, max) = (range.min_offset, range.max_offset);
            let requested = match offset {
                Some(offset) if (0..=max + 1).contains(&offset) => offset.max(min).min(max),
                Some(offset) => {
                    return Err(unknown(format!(
                        "offset {offset} is outside the queue, which ends at {max}"
                    )));
                }
                None => self.target_offset(session, address, queue).await?,
            };
            let (current, unacked) = match pop_positions.get(&queue.queue_id) {
                Some(position) => (Some(position.next), position.unacked),
                None => (offsets::consumer_offset(session, address, group, queue).await?, 0),
            };
            let new = current.filter(|_| !may_skip).map_or(requested, |current| current.min(requested));
            let targets_end = may_skip && self.timestamp == END_OF_QUEUE_TIMESTAMP;
            Ok(QueueReset { queue: queue.clone(), current, new, retained: min..max, unacked, targets_end })
        });
        let resets = lookups.try_collect().await?.into_iter().map(|(_, reset)| reset).collect();
        Ok(ResetPreview { queues: resets, lite: ResourceUsage::default() })
    }

    /// The group's offsets at one broker, and its POP positions in queues with unacked messages. RocketMQ reports no
    /// positions.
    async fn fetch_positions(
        &self,
        session: &Session,
        address: &str,
    ) -> Result<(ConsumeStats, BTreeMap<i32, PopPosition>), AdminError> {
        let header = GetConsumeStatsRequestHeader {
            consumer_group: self.group.into(),
            topic: Some(self.topic.into()),
            topic_list: None,
        };
        let request = RemotingCommand::request_with(RequestCode::GetConsumeStats, &header);
        let response = session.call(address, request.with_ext(POP_POSITIONS, "true")).await?;
        let positions = response.ext_fields.get(POP_POSITIONS).and_then(|all| serde_json::from_str(all).ok());
        Ok((read_body(address, &response)?, positions.unwrap_or_default()))
    }

    fn header(&self, queue_id: i32, offset: Option<i64>) -> ResetOffsetRequestHeader {
        ResetOffsetRequestHeader {
            group: self.group.into(),
            topic: self.topic.into(),
            queue_id,
            offset,
            timestamp: self.timestamp,
            is_force: self.is_force,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reset_that_goes_forward_or_to_the_end_skips_unacked_messages() {
        let effect = |new, targets_end, retained| {
            let reset = QueueReset {
                current: Some(10),
                new,
                retained,
                unacked: 3,
                targets_end,
                ..QueueReset::default()
            };
            (reset.redelivered(), reset.skipped())
        };
        assert_eq!([effect(4, false, 0..10), effect(10, false, 0..10)], [(6, 0), (0, 0)]);
        assert_eq!(
            [effect(10, true, 0..10), effect(10, true, 0..12), effect(12, false, 0..12)],
            [(0, 3), (0, 0), (0, 5)]
        );
        assert_eq!(effect(20, false, 20..30), (0, 0), "expired messages are not skipped");
    }

    #[test]
    fn a_group_without_an_offset_gets_all_messages_from_the_new_one_on() {
        let reset = |current| QueueReset { current, new: 20, retained: 10..50, ..QueueReset::default() };
        assert_eq!([None, Some(20)].map(|current| reset(current).first_deliveries()), [30, 0]);
    }
}
