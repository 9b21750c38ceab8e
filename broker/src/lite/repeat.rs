//! A receive that repeats an attempt id gets its messages again, under the same handles (docs/adr/0067).

use std::sync::Arc;

use futures_util::future::try_join_all;
use progress::{Answer, Answered, AttemptKey, Delivery, Holder, OrderedMessage, Repeat, Repeated, Sent};
use store::StoreError;

use super::acknowledge::delivered_message;
use super::receive::{Outgoing, Receive, Received};
use super::service::LiteService;
use super::table::Entry;
use crate::error::BrokerError;
use crate::pop::{DeliveryOwner, answered};
use crate::request::read_in;

/// A message, and its lite topic.
type Place = (Arc<str>, OrderedMessage);

impl Receive {
    fn holder(&self) -> Holder {
        Holder::of(self.is_leased().then_some(self.header.client_id.as_str()))
    }

    /// The sessions name the attempts of open deliveries. Only those of push consumers are remembered for longer.
    fn attempt_key(&self) -> Option<AttemptKey> {
        let id = self.attempt_id().filter(|_| self.is_leased())?;
        Some(AttemptKey::of(&self.header.consumer_group, &self.header.topic, self.holder(), id))
    }
}

impl LiteService {
    /// Remembers that a receive got messages.
    pub(super) fn note_attempt(&self, receive: &Receive, popped_ms: i64) {
        if let Some(key) = receive.attempt_key() {
            let sent = Sent { popped_ms, places: Vec::new() };
            self.parts.in_flight.attempts.lock().add(key, sent, self.table().now().at);
        }
    }

    /// `None` unless the receive repeats another one.
    pub(super) async fn repeat(
        self: &Arc<Self>,
        receive: &Receive,
        is_wildcard: bool,
    ) -> Result<Option<Received>, BrokerError> {
        match self.decide(receive, is_wildcard) {
            // Without the box, the future of every receive would be larger.
            Repeated::Again(again) => Box::pin(self.deliver_once_more(receive, again)).await,
            Repeated::Over => Ok(Some(Received::AttemptOver)),
            Repeated::No => Ok(None),
        }
    }

    fn decide(&self, receive: &Receive, is_wildcard: bool) -> Repeated<Place> {
        let (Some(id), client) = (receive.attempt_id(), receive.header.client_id.as_str()) else {
            return Repeated::No;
        };
        let is_known =
            receive.attempt_key().is_some_and(|key| self.parts.in_flight.attempts.lock().get(key).is_some());
        let (groups, now) = (self.table().lock(), self.table().now());
        let Some(Entry { state, dispatch }) = groups.get(receive.bound()) else { return Repeated::No };
        let mut repeat = Repeat::new(receive.holder(), now.ms);
        // An answer that is on its way to the log may return the messages.
        for name in state.delivered_to(client, Some(id)).filter(|name| !dispatch.hiding.contains_key(*name)) {
            let session = state.session(name);
            let Some(last) =
                session.delivery.as_deref().filter(|_| is_wildcard || session.has_subscriber(client))
            else {
                continue;
            };
            let leased_ms = dispatch.hidden_until_ms(name, last, groups.began, now);
            repeat.add(last.deliveries().map(|(message, delivery)| {
                let visible_ms = if delivery.held_by.is_client() { leased_ms } else { delivery.visible_ms };
                ((Arc::clone(name), *message), Delivery { visible_ms, ..delivery })
            }));
        }
        repeat.decide(is_known)
    }

    /// Lets the invisible time of the messages begin again, and reads them. `None` if the consumer holds none that can be read.
    async fn deliver_once_more(
        self: &Arc<Self>,
        receive: &Receive,
        again: Vec<(Place, Delivery)>,
    ) -> Result<Option<Received>, BrokerError> {
        let (header, at_ms) = (&receive.header, again[0].1.popped_ms);
        // The response to a receive of no messages reaches no client.
        if header.max_msg_num > 0 {
            self.parts.in_flight.attempts.lock().add_repeated(&header.consumer_group, at_ms);
        }
        // Before the read: during it the consumer may set another time, which must stand.
        let mut extensions = Vec::new();
        for (place, _) in &again {
            extensions.push(self.extend(receive, place, at_ms));
        }
        let are_leased = try_join_all(extensions).await?;
        let store = Arc::clone(&self.parts.writer.store);
        let positions: Vec<u64> = again.iter().map(|((_, message), _)| message.position).collect();
        let read = move || {
            positions.iter().map(|at| store.any_message_at(*at)).collect::<Result<Vec<_>, StoreError>>()
        };
        let (records, mut messages) =
            (read_in(&self.parts.readers, receive.caller.number(), read).await?, Vec::new());
        for ((((_, message), _), record), is_leased) in again.iter().zip(records).zip(are_leased) {
            let Some(record) = record.filter(|record| is_leased && receive.tags.matches(record)) else {
                break;
            };
            let OrderedMessage { offset, position, count, .. } = *message;
            messages.push(Outgoing { record, offset, position, count });
        }
        Ok((!messages.is_empty()).then_some(Received::Messages { at_ms, messages, room: None }))
    }

    /// Hides a message for the receive's invisible time at least. Returns whether the consumer still holds it.
    async fn extend(
        self: &Arc<Self>,
        receive: &Receive,
        (name, message): &Place,
        at_ms: i64,
    ) -> Result<bool, BrokerError> {
        let (header, now_ms) = (&receive.header, self.table().now().ms);
        let delivered = delivered_message(&header.topic, name, at_ms, message.offset);
        let target = delivered.in_group(&header.consumer_group);
        if receive.is_leased() {
            return Ok(self.renew(target, header.invisible_time, receive.holder()));
        }
        let ms = header.invisible_time.max(message.visible_ms.saturating_sub(now_ms));
        Ok(answered(self, target, Answer::After(ms)).await? == Answered::Done)
    }
}
