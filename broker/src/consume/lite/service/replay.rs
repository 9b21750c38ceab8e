//! A client that got no response repeats its receive with the same *attempt id*. It then gets the same messages and receipt
//! handles (docs/design/consumers.md#repeated-receives).

use std::sync::Arc;

use futures_util::future::try_join_all;
use progress::{AckAction, AckResult, AttemptResult, Delivery, OrderedMessage, ReplayCheck, ReplayDecision};
use store::StoreError;

use super::LiteService;
use super::acknowledge::delivered_message;
use super::receive::{LiteReceive, OutgoingMessage, ReceiveResult};
use crate::consume::lite::table::LiteGroupEntry;
use crate::consume::pop::{DeliveryTracker, ack_and_wait};
use crate::error::BrokerError;
use crate::request::read_in_pool;

type LiteTopicMessage = (Arc<str>, OrderedMessage);

impl LiteService {
    pub(super) fn record_attempt(&self, receive: &LiteReceive, popped_ms: i64) {
        if let Some(key) = receive.attempt_key() {
            let result = AttemptResult { popped_ms, offsets: Vec::new() };
            self.parts.in_flight.attempts.lock().add(key, result, self.table().now().at);
        }
    }

    /// The result for a receive that repeats an attempt id; `None` for a new receive.
    pub(super) async fn replay(
        self: &Arc<Self>,
        receive: &LiteReceive,
        is_wildcard: bool,
    ) -> Result<Option<ReceiveResult>, BrokerError> {
        match self.decide_replay(receive, is_wildcard) {
            // Without the box, the future of every receive would be larger.
            ReplayDecision::Replay(deliveries) => Box::pin(self.replay_delivery(receive, deliveries)).await,
            ReplayDecision::Finished => Ok(Some(ReceiveResult::AttemptFinished)),
            ReplayDecision::NewReceive => Ok(None),
        }
    }

    fn decide_replay(&self, receive: &LiteReceive, is_wildcard: bool) -> ReplayDecision<LiteTopicMessage> {
        let (Some(id), client) = (receive.attempt_id(), receive.header.client_id.as_str()) else {
            return ReplayDecision::NewReceive;
        };
        let is_known =
            receive.attempt_key().is_some_and(|key| self.parts.in_flight.attempts.lock().get(key).is_some());
        let (groups, now) = (self.table().lock(), self.table().now());
        let Some(LiteGroupEntry { state, dispatch }) = groups.get(receive.bound_group()) else {
            return ReplayDecision::NewReceive;
        };
        let mut check = ReplayCheck::new(receive.owner(), now.ms);
        // An in-flight ack may return the messages.
        for name in state
            .sessions_held_by_client(client, Some(id))
            .filter(|name| !dispatch.pending_acks.contains_key(*name))
        {
            let session = state.session(name);
            let Some(last) =
                session.delivery.as_deref().filter(|_| is_wildcard || session.has_subscriber(client))
            else {
                continue;
            };
            let leased_ms = dispatch.invisible_until_ms(name, last, groups.leader_since, now);
            check.add(last.deliveries().map(|(message, delivery)| {
                let visible_ms = if delivery.held_by.is_client() { leased_ms } else { delivery.visible_ms };
                ((Arc::clone(name), *message), Delivery { visible_ms, ..delivery })
            }));
        }
        check.decide(is_known)
    }

    /// Restarts the messages' invisible time, and reads them. `None` if the consumer holds no readable one.
    async fn replay_delivery(
        self: &Arc<Self>,
        receive: &LiteReceive,
        deliveries: Vec<(LiteTopicMessage, Delivery)>,
    ) -> Result<Option<ReceiveResult>, BrokerError> {
        let (header, at_ms) = (&receive.header, deliveries[0].1.popped_ms);
        // The response to a receive for 0 messages reaches no client.
        if header.max_msg_num > 0 {
            self.parts.in_flight.attempts.lock().record_replay(&header.consumer_group, at_ms);
        }
        // Extend before the read, so as not to overwrite a time that the consumer sets during it.
        let mut extensions = Vec::new();
        for ((name, message), _) in &deliveries {
            extensions.push(self.extend_invisible(receive, name, message, at_ms));
        }
        let are_leased = try_join_all(extensions).await?;
        let store = Arc::clone(&self.parts.writer.store);
        let positions: Vec<u64> = deliveries.iter().map(|((_, message), _)| message.position).collect();
        let read = move || {
            positions
                .iter()
                .map(|at| store.local_or_tiered_message_at(*at))
                .collect::<Result<Vec<_>, StoreError>>()
        };
        let (records, mut messages) =
            (read_in_pool(&self.parts.readers, receive.caller.connection_id(), read).await?, Vec::new());
        for ((((_, message), _), record), is_leased) in deliveries.iter().zip(records).zip(are_leased) {
            let Some(record) = record.filter(|record| is_leased && receive.tags.matches(record)) else {
                break;
            };
            let OrderedMessage { offset, position, count, .. } = *message;
            messages.push(OutgoingMessage { record, offset, position, count });
        }
        Ok((!messages.is_empty()).then_some(ReceiveResult::Messages { at_ms, messages, reservation: None }))
    }

    /// Returns whether the consumer still holds the message.
    async fn extend_invisible(
        self: &Arc<Self>,
        receive: &LiteReceive,
        name: &Arc<str>,
        message: &OrderedMessage,
        at_ms: i64,
    ) -> Result<bool, BrokerError> {
        let (header, now_ms) = (&receive.header, self.table().now().ms);
        let delivered = delivered_message(&header.topic, name, at_ms, message.offset);
        let target = delivered.to_ack_target(&header.consumer_group);
        if receive.is_leased() {
            return Ok(self.renew(target, header.invisible_time, receive.owner()));
        }
        let ms = header.invisible_time.max(message.visible_ms.saturating_sub(now_ms));
        Ok(ack_and_wait(self, target, AckAction::RetryAfter(ms)).await? == AckResult::Accepted)
    }
}
