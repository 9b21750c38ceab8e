//! The leader's sweeps: deletes lite topics without new messages, and the sets of silent clients.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use protocol::light;
use store::{LightQueue, Shards};

use super::change::{Bound, Moves, Operation};
use super::dispatch::ALL;
use super::service::LiteService;
use super::session::{Progress, Session};
use super::table::Entry;
use crate::consumer_offset::{OffsetChange, QueueOffsets};
use crate::error::BrokerError;
use crate::log;
use crate::message::{Doomed, MessageWriter, Sweep};
use crate::request::signed;

/// Deletes all lite topics of a parent that is deleted, or that is created anew.
pub(crate) async fn delete_lite_topics(writer: &MessageWriter, parent: &str) -> Result<(), BrokerError> {
    let mut sweep = Sweep::new(writer);
    while writer.store.light().count_of(parent) > 0
        && let Some(doomed) = sweep.next(|own, _| own == Some(parent)).await
    {
        writer.delete_lite(&doomed).await?;
    }
    Ok(())
}

/// Runs until the broker stops.
pub(super) async fn expire_lite_topics(service: Arc<LiteService>) {
    // The leadership and the end of the log's expiries at which the offsets were last swept.
    let mut swept: Option<(Instant, u64)> = None;
    loop {
        tokio::time::sleep(service.parts.config.get().broker.lite_ttl_check.duration()).await;
        if !service.parts.writer.log.is_leader() {
            continue;
        }
        let mut outcome = service.delete_expired().await;
        let began = service.table().lock().began.at;
        let mark = Some((began, service.parts.writer.store.max_offset(light::EXPIRY_TOPIC, 0)));
        if outcome.is_ok() && swept != mark {
            outcome = service.forget_offsets().await.inspect(|()| swept = mark);
        }
        if let Err(error) = outcome {
            tracing::warn!(%error, "failed to delete expired lite topics; will retry");
        }
    }
}

/// Runs until the broker stops.
pub(super) async fn expire_clients(service: Arc<LiteService>) {
    loop {
        tokio::time::sleep(service.parts.config.get().broker.lite_subscription_check.duration()).await;
        if !service.parts.writer.log.is_leader() {
            continue;
        }
        for (parent, group, client) in service.known_clients() {
            let bound = Bound { parent: &parent, group: &group };
            if service.is_silent(bound, &client)
                && let Err(error) = service.remove_client(bound, &client).await
            {
                tracing::warn!(group, client, %error, "failed to end the subscriptions of a silent client; will retry");
                break;
            }
        }
        let mut groups = service.table().lock();
        for Entry { dispatch, .. } in groups.all_mut().filter(|entry| entry.dispatch.consumers.is_empty()) {
            dispatch.ready_queues.remove(ALL).inspect(|ready| ready.wakeup.notify_waiters());
        }
        groups.remove(|_, entry| entry.state.sessions.is_empty() && entry.dispatch.consumers.is_empty());
    }
}

impl LiteService {
    async fn delete_expired(&self) -> Result<(), BrokerError> {
        let writer = &*self.parts.writer;
        let (began, now) = (self.table().lock().began, self.table().now());
        let ttl_min_ms = signed(self.parts.config.get().broker.lite_ttl_min.0);
        // Consumers that could not reach the broker get the time to catch up.
        let is_settled = now.ms.saturating_sub(began.ms) >= ttl_min_ms;
        let expired_before_ms = |parent: &str| match self.parts.topics.get(parent) {
            Some(topic) => {
                let ttl_ms =
                    Some(topic.lite_expiration_minutes() * 60_000).filter(|ms| *ms > 0 && is_settled)?;
                Some(now.ms - ttl_ms.max(ttl_min_ms))
            }
            // A slave that has taken over may lack the configuration of a live topic.
            None => (writer.log.has_peers() || !writer.store.has_topic(parent)).then_some(now.ms),
        };
        let parents: Vec<Box<str>> =
            writer.store.light().with_ends(|ends| ends.parents().keys().cloned().collect());
        let limits: BTreeMap<&str, i64> =
            parents.iter().filter_map(|parent| Some((&**parent, expired_before_ms(parent)?))).collect();
        let is_expired = |parent: Option<&str>, queue: &LightQueue| {
            parent.and_then(|parent| limits.get(parent)).is_some_and(|ms| queue.last_time_ms < *ms)
        };
        let mut sweep = Sweep::new(writer);
        while !limits.is_empty()
            && let Some(doomed) = sweep.next(is_expired).await
        {
            // Before, in case this leader ends in between; and after, for a consumer that has read the old messages again meanwhile.
            self.reset_plain_groups(&doomed).await?;
            writer.delete_lite(&doomed).await?;
            self.reset_plain_groups(&doomed).await?;
        }
        Ok(())
    }

    /// Resets the groups that pull or pop these lite topics. Their offsets have no position, and would skip the next messages.
    async fn reset_plain_groups(&self, doomed: &Doomed) -> Result<(), BrokerError> {
        let names: HashSet<&str> = doomed.iter().map(|(name, _)| &**name).collect();
        let offsets = QueueOffsets::from([(0, 0)]);
        for (group, topic) in self.parts.offsets.readers_to_reset(|topic| names.contains(topic)) {
            let others = self
                .parts
                .features
                .iter()
                .flat_map(|feature| feature.reset_changes(&group, &topic, &offsets));
            let mut changes: Vec<_> = others.collect();
            changes
                .push(OffsetChange::Reset { group, topic: topic.clone(), offsets: offsets.clone() }.into());
            log::change(&*self.parts.writer.log, &changes).await?;
            self.parts.features.iter().for_each(|feature| feature.wake_topic(&topic));
        }
        Ok(())
    }

    /// Removes the offsets and old deliveries of lite topics that were deleted. They have no effect, and only take memory.
    async fn forget_offsets(&self) -> Result<(), BrokerError> {
        let names = |(bound, _): (Bound<'_>, &Entry)| (bound.parent.to_owned(), bound.group.to_owned());
        let all: Vec<_> = self.table().lock().all().map(names).collect();
        for (parent, group) in &all {
            let bound = Bound { parent, group };
            for shard in Shards::<()>::NUMBERS {
                let Some(moves) = self.stale_sessions(bound, shard) else { continue };
                if moves.is_empty() {
                    remoting::event_loop_tick::yield_now().await;
                } else {
                    self.change(bound.change(&Operation::Move(moves))).await?;
                }
            }
        }
        Ok(())
    }

    /// The moves that empty them in one shard; `None` if that has no session.
    fn stale_sessions(&self, bound: Bound<'_>, shard: usize) -> Option<Moves> {
        let (groups, now) = (self.table().lock(), self.table().now());
        let Entry { state, dispatch } = groups.get(bound)?;
        state.sessions.shard(shard).next()?;
        let is_stale = |name: &str, session: &Session| {
            let queue = self.parts.writer.store.light().get(&light::queue_of(bound.parent, name));
            match (&session.delivery, queue) {
                (Some(last), None) => dispatch.hidden_until_ms(name, last, groups.began, now) <= now.ms,
                (Some(_), Some(_)) => false,
                (None, _) if session.progress == Progress::default() => false,
                (None, queue) => {
                    queue.is_none_or(|queue| session.progress.offset_in(queue.begins_at).is_none())
                }
            }
        };
        let stale = state.sessions.shard(shard).filter(|(name, session)| is_stale(name, session));
        Some(
            stale
                .map(|(name, session)| (name.to_string(), Some(session.expected()), Progress::default()))
                .collect(),
        )
    }

    /// Parent, group and id of all clients.
    fn known_clients(&self) -> Vec<(String, String, String)> {
        let mut known = Vec::new();
        for (Bound { parent, group }, Entry { state, dispatch }) in self.table().lock().all() {
            let unheard =
                state.clients.keys().map(|id| &**id).filter(|id| !dispatch.consumers.contains_key(*id));
            let clients = unheard.chain(dispatch.consumers.keys().map(|id| &**id));
            known.extend(clients.map(|id| (parent.to_owned(), group.to_owned(), id.to_owned())));
        }
        known
    }

    /// Whether a client was silent for too long. Each leader counts anew.
    fn is_silent(&self, bound: Bound<'_>, client: &str) -> bool {
        let groups = self.table().lock();
        let consumer = groups.get(bound).and_then(|entry| entry.dispatch.consumers.get(client));
        let silence = self.table().now().at - consumer.map_or(groups.began.at, |consumer| consumer.heard_at);
        silence > self.parts.config.get().broker.lite_subscription_timeout.duration()
    }
}
