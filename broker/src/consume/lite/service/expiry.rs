//! The leader's periodic cleanup of expired lite topics and of idle clients' subscriptions.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use protocol::light_queue;
use store::{LightQueue, ShardedMap};

use super::LiteService;
use crate::consume::lite::change::{BoundGroup, LiteOperation, SessionMoves};
use crate::consume::lite::dispatch::WILDCARD_CLIENT;
use crate::consume::lite::session::{LiteProgress, LiteSession};
use crate::consume::lite::table::LiteGroupEntry;
use crate::error::BrokerError;
use crate::log;
use crate::metadata::consumer_offset::{OffsetChange, QueueOffsets};
use crate::produce::{LightQueueDeletions, LightQueueSweep, MessageWriter};
use crate::request::signed;

/// Deletes all lite topics of a parent that is deleted or recreated.
pub(crate) async fn delete_lite_topics(writer: &MessageWriter, parent: &str) -> Result<(), BrokerError> {
    let mut sweep = LightQueueSweep::new(writer);
    while writer.store.light().lite_topic_count(parent) > 0
        && let Some(to_delete) = sweep.next_batch(|queue_parent, _| queue_parent == Some(parent)).await
    {
        writer.delete_lite_queues(&to_delete).await?;
    }
    Ok(())
}

pub(super) async fn expire_lite_topics(service: Arc<LiteService>) {
    // At the last sweep of stale offsets: when this broker became the leader, and the end of the topic that logs deletions.
    let mut swept: Option<(Instant, u64)> = None;
    loop {
        tokio::time::sleep(service.parts.config.get().broker.lite_ttl_check.duration()).await;
        if !service.parts.writer.log.is_leader() {
            continue;
        }
        let mut result = service.delete_expired().await;
        let leader_since = service.table().lock().leader_since.at;
        let sweep_point =
            Some((leader_since, service.parts.writer.store.max_offset(light_queue::EXPIRY_TOPIC, 0)));
        if result.is_ok() && swept != sweep_point {
            result = service.remove_stale_offsets().await.inspect(|()| swept = sweep_point);
        }
        if let Err(error) = result {
            tracing::warn!(%error, "failed to delete expired lite topics; will retry");
        }
    }
}

pub(super) async fn expire_clients(service: Arc<LiteService>) {
    loop {
        tokio::time::sleep(service.parts.config.get().broker.lite_subscription_check.duration()).await;
        if !service.parts.writer.log.is_leader() {
            continue;
        }
        for (parent, group, client) in service.known_clients() {
            let bound = BoundGroup { parent: &parent, group: &group };
            if service.is_idle(bound, &client)
                && let Err(error) = service.remove_client(bound, &client).await
            {
                tracing::warn!(group, client, %error, "failed to remove the subscriptions of an idle client; will retry");
                break;
            }
        }
        let mut groups = service.table().lock();
        for LiteGroupEntry { dispatch, .. } in
            groups.all_mut().filter(|entry| entry.dispatch.consumers.is_empty())
        {
            dispatch.ready_queues.remove(WILDCARD_CLIENT).inspect(|ready| ready.wakeup.notify_waiters());
        }
        groups.remove(|_, entry| entry.state.sessions.is_empty() && entry.dispatch.consumers.is_empty());
    }
}

impl LiteService {
    async fn delete_expired(&self) -> Result<(), BrokerError> {
        let writer = &*self.parts.writer;
        let (leader_since, now) = (self.table().lock().leader_since, self.table().now());
        let ttl_min_ms = signed(self.parts.config.get().broker.lite_ttl_min.0);
        // After a leader change, consumers that could not reach the broker get time to catch up.
        let is_settled = now.ms.saturating_sub(leader_since.ms) >= ttl_min_ms;
        let expired_before_ms = |parent: &str| match self.parts.topics.get(parent) {
            Some(topic) => {
                let ttl_ms =
                    Some(topic.lite_expiration_minutes() * 60_000).filter(|ms| *ms > 0 && is_settled)?;
                Some(now.ms - ttl_ms.max(ttl_min_ms))
            }
            // A promoted slave may be missing the configuration of a live topic.
            None => (writer.log.is_raft_replica() || !writer.store.has_topic(parent)).then_some(now.ms),
        };
        let parents: Vec<Box<str>> =
            writer.store.light().with_queue_ends(|ends| ends.parents().keys().cloned().collect());
        let limits: BTreeMap<&str, i64> =
            parents.iter().filter_map(|parent| Some((&**parent, expired_before_ms(parent)?))).collect();
        let is_expired = |parent: Option<&str>, queue: &LightQueue| {
            parent.and_then(|parent| limits.get(parent)).is_some_and(|ms| queue.last_time_ms < *ms)
        };
        let mut sweep = LightQueueSweep::new(writer);
        while !limits.is_empty()
            && let Some(to_delete) = sweep.next_batch(is_expired).await
        {
            // Reset before the deletion in case this leader fails midway, and again after it in case a consumer reread
            // the old messages.
            self.reset_non_lite_groups(&to_delete).await?;
            writer.delete_lite_queues(&to_delete).await?;
            self.reset_non_lite_groups(&to_delete).await?;
        }
        Ok(())
    }

    /// Resets the groups that pull or pop these lite topics. Their offsets carry no log position, so they would skip
    /// the messages of a recreated topic.
    async fn reset_non_lite_groups(&self, to_delete: &LightQueueDeletions) -> Result<(), BrokerError> {
        let names: HashSet<&str> = to_delete.iter().map(|(name, _)| &**name).collect();
        let offsets = QueueOffsets::from([(0, 0)]);
        for (group, topic) in self.parts.offsets.light_readers_to_reset(|topic| names.contains(topic)) {
            let feature_changes = self
                .parts
                .features
                .iter()
                .flat_map(|feature| feature.reset_changes(&group, &topic, &offsets));
            let mut changes: Vec<_> = feature_changes.collect();
            changes
                .push(OffsetChange::Reset { group, topic: topic.clone(), offsets: offsets.clone() }.into());
            log::commit_changes(&*self.parts.writer.log, &changes).await?;
            self.parts.features.iter().for_each(|feature| feature.wake_topic(&topic));
        }
        Ok(())
    }

    /// Removes the offsets and old deliveries of deleted lite topics, which only take memory.
    async fn remove_stale_offsets(&self) -> Result<(), BrokerError> {
        let names =
            |(bound, _): (BoundGroup<'_>, &LiteGroupEntry)| (bound.parent.to_owned(), bound.group.to_owned());
        let all: Vec<_> = self.table().lock().all().map(names).collect();
        for (parent, group) in &all {
            let bound = BoundGroup { parent, group };
            for shard in ShardedMap::<()>::SHARD_RANGE {
                let Some(moves) = self.stale_sessions(bound, shard) else { continue };
                if moves.is_empty() {
                    remoting::event_loop_tick::yield_now().await;
                } else {
                    self.change(bound.change(&LiteOperation::Move(moves))).await?;
                }
            }
        }
        Ok(())
    }

    /// The resets of the group's *sessions* (state per lite topic) whose topic is deleted; `None` if the shard is empty.
    fn stale_sessions(&self, bound: BoundGroup<'_>, shard: usize) -> Option<SessionMoves> {
        let (groups, now) = (self.table().lock(), self.table().now());
        let LiteGroupEntry { state, dispatch } = groups.get(bound)?;
        state.sessions.shard(shard).next()?;
        let is_stale = |name: &str, session: &LiteSession| {
            let queue = self.parts.writer.store.light().get(&light_queue::queue_of(bound.parent, name));
            match (&session.delivery, queue) {
                (Some(last), None) => {
                    dispatch.invisible_until_ms(name, last, groups.leader_since, now) <= now.ms
                }
                (Some(_), Some(_)) => false,
                (None, _) if session.progress == LiteProgress::default() => false,
                (None, queue) => {
                    queue.is_none_or(|queue| session.progress.resume_offset(queue.first_position).is_none())
                }
            }
        };
        let stale = state.sessions.shard(shard).filter(|(name, session)| is_stale(name, session));
        Some(
            stale
                .map(|(name, session)| (name.to_string(), Some(session.expected()), LiteProgress::default()))
                .collect(),
        )
    }

    /// The parent topic, consumer group and id of each client.
    fn known_clients(&self) -> Vec<(String, String, String)> {
        let mut known = Vec::new();
        for (BoundGroup { parent, group }, LiteGroupEntry { state, dispatch }) in self.table().lock().all() {
            let unseen =
                state.clients.keys().map(|id| &**id).filter(|id| !dispatch.consumers.contains_key(*id));
            let clients = unseen.chain(dispatch.consumers.keys().map(|id| &**id));
            known.extend(clients.map(|id| (parent.to_owned(), group.to_owned(), id.to_owned())));
        }
        known
    }

    /// Whether a client has timed out. A new leader restarts the timeout.
    fn is_idle(&self, bound: BoundGroup<'_>, client: &str) -> bool {
        let groups = self.table().lock();
        let consumer = groups.get(bound).and_then(|entry| entry.dispatch.consumers.get(client));
        let idle_time =
            self.table().now().at - consumer.map_or(groups.leader_since.at, |consumer| consumer.last_seen_at);
        idle_time > self.parts.config.get().broker.lite_subscription_timeout.duration()
    }
}
