//! Applies consumers' acks to the queues of POP groups.
//!
//! Invariant: an ack identifies a message by offset and pop time. It applies only to messages stored before that time,
//! and creates neither a group nor an offset.

use std::sync::Arc;

use disk::{Bug, planted};
use progress::{
    AckAction, AckLookup, AckResult, Delivery, DeliveryId, LeaseOwner, PopQueueState, RENEW_MS_MAX,
    ReceiptHandle,
};
use protocol::header::AckMessageRequestHeader;
use protocol::{Text, trireme_fields};

use super::PopService;
use crate::consume::check_queue;
use crate::consume::pop::delivery_owner::{
    AckTarget, DeliveredMessage, DeliveryTracker, InFlightState, UnackedRecord, malformed_handle,
};
use crate::consume::pop::in_progress::make_retry_detectable;
use crate::consume::pop::queue::{LiveQueueState, PopQueue};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::metadata::consumer_group::Group;
use crate::produce::SendBackService;
use crate::request::{Request, unsigned};

impl DeliveryTracker for PopService {
    fn in_flight(&self) -> &InFlightState {
        &self.parts.in_flight
    }

    fn dead_letters(&self) -> &SendBackService {
        &self.parts.dead_letters
    }

    fn find_group(&self, name: &str) -> Option<Arc<Group>> {
        self.parts.groups.find(name)
    }

    fn check(&self, request: &Request, header: &AckMessageRequestHeader) -> Result<DeliveryId, BrokerError> {
        let mut receipt =
            ReceiptHandle::parse(&header.extra_info).ok_or_else(|| malformed_handle(&header.extra_info))?;
        receipt.id.offset = unsigned(header.offset);
        self.check_offset(&header.topic, header.queue_id, header.offset)?;
        if request.command.ext_fields.contains(trireme_fields::IGNORE_IF_EXPIRED) {
            self.check_handle(header, &receipt)?;
        }
        Ok(receipt.id)
    }

    /// Responds immediately, except for deliveries by an earlier leader or process, whose messages a worker thread must read.
    fn apply_ack(
        self: &Arc<Self>,
        target: AckTarget<'_>,
        action: AckAction,
        respond: impl FnOnce(Result<AckResult, BrokerError>) + Send + 'static,
    ) {
        let AckTarget { group, topic, id, ignore_if_expired, .. } = target;
        let ack_result = match self.parts.table.find(group, topic, id.queue) {
            Some(queue) => self.ack_in_queue(&queue, target, action),
            None if self.parts.groups.find(group).is_none() || self.topic(topic).is_none() => {
                Some(AckResult::UnknownDelivery)
            }
            None => None,
        };
        if let Some(ack_result) = ack_result {
            return respond(Ok(ack_result));
        }
        let (this, group, topic) = (Arc::clone(self), group.clone(), topic.clone());
        let job = move |respond: Box<dyn FnOnce(Result<AckResult, BrokerError>) + Send>| {
            let target = AckTarget { group: &group, topic: &topic, lite_topic: "", id, ignore_if_expired };
            respond(this.ack_inherited(target, action));
        };
        // Owner 0 is no connection: these jobs share one limit, and do not count towards a client's other requests.
        if let Err(respond) = self.parts.workers.try_submit(0, 0, Box::new(respond) as Box<_>, job) {
            respond(Err(LogError::Busy.into()));
        }
    }

    fn renew(&self, target: AckTarget<'_>, ms: i64, owner: LeaseOwner) -> bool {
        let queue = self.parts.table.find(target.group, target.topic, target.id.queue);
        queue.is_some_and(|queue| {
            self.ack_in_queue(&queue, target, AckAction::Renew(ms, owner)) == Some(AckResult::Accepted)
        })
    }

    fn leased_messages(&self, group: &str, client: &str) -> Result<Vec<DeliveredMessage>, BrokerError> {
        let (mut messages, owner, now_ms) =
            (Vec::new(), LeaseOwner::from_client_id(Some(client)), self.parts.runtime.unix_ms());
        for (topic, id) in self.parts.table.queues_of(group) {
            let Some(queue) = self.load_queue(group, &topic, id, None, now_ms)? else { continue };
            let (pop_state, topic) = (&queue.lock().pop_state, Text::from(&*topic));
            let is_ordered = matches!(pop_state, PopQueueState::Ordered(_));
            let message = |(offset, Delivery { popped_ms, .. })| DeliveredMessage {
                topic: topic.clone(),
                lite_topic: Box::default(),
                id: DeliveryId { popped_ms, is_ordered, queue: id, offset },
            };
            messages.extend(pop_state.all_unacked().filter(|(_, last)| last.held_by == owner).map(message));
        }
        Ok(messages)
    }

    fn read_unacked(
        &self,
        AckTarget { group, topic, id, .. }: AckTarget<'_>,
    ) -> Result<Option<UnackedRecord>, BrokerError> {
        let queue = self.parts.table.find(group, topic, id.queue);
        let unacked =
            queue.and_then(|queue| queue.lock().pop_state.unacked_delivery(id.offset, id.popped_ms));
        let Some(last) = unacked else { return Ok(None) };
        Ok(Some((self.message(topic, id.queue, id.offset)?, last.attempts())))
    }
}

impl PopService {
    pub(in crate::consume::pop) fn check_leader_lease(&self) -> Result<(), BrokerError> {
        if self.parts.log.has_lease() { Ok(()) } else { Err(LogError::NotLeader { leader: None }.into()) }
    }

    fn check_offset(&self, topic: &str, queue: i32, offset: i64) -> Result<(), BrokerError> {
        // A slave may be missing the message, and a consumer does not retry an ack refused for that reason.
        self.check_leader_lease()?;
        let topic_entry = self.topic(topic);
        let topic_entry = topic_entry.ok_or_else(|| BrokerError::TopicUnknown { topic: topic.to_owned() })?;
        let queue = check_queue(&topic_entry, queue)?;
        let retained = match self.parts.store.find_queue(topic, queue) {
            Some(stored) => self.parts.store.min_offset(topic, queue)..stored.max_offset(),
            // The first offset of a light queue may have to be read from the disk.
            None => 0..self.parts.store.max_offset(topic, queue),
        };
        let at = unsigned(offset);
        let is_retained = offset >= 0
            && at < retained.end
            && (at >= retained.start || at >= self.first_copied_offset(topic, queue));
        if is_retained { Ok(()) } else { Err(BrokerError::PopOffsetUnknown { offset }) }
    }

    /// Applies an ack in memory; `None` if the message must be read to check that it predates the pop time.
    fn ack_in_queue(
        &self,
        queue: &Arc<PopQueue>,
        target: AckTarget<'_>,
        action: AckAction,
    ) -> Option<AckResult> {
        let now_ms = self.parts.runtime.unix_ms();
        let DeliveryId { offset, popped_ms, is_ordered, .. } = target.id;
        let mut state = queue.lock();
        if state.is_obsolete {
            return None;
        }
        let budget = &self.parts.table.budget;
        let was_throttled = budget.is_throttled(queue, &mut state);
        let LiveQueueState { pop_state, inherited_until_ms, .. } = &mut *state;
        let is_expired = |last: Delivery| match action {
            AckAction::Renew(..) if planted(Bug::UnconfirmedRenewed) => false,
            AckAction::Renew(..) => {
                // A test's clock may jump past the limit.
                let is_too_long = now_ms - popped_ms >= RENEW_MS_MAX && !self.parts.advance.is_test_clock();
                popped_ms <= *inherited_until_ms || is_too_long
            }
            // A push consumer keeps its message until the next delivery, even after its lease expires.
            _ => target.ignore_if_expired && last.visible_ms <= now_ms && !last.held_by.is_client(),
        };
        if pop_state.unacked_delivery(offset, popped_ms).is_some_and(is_expired) {
            return Some(AckResult::Expired);
        }
        let action = if is_ordered { make_retry_detectable(action, popped_ms, now_ms) } else { action };
        let was_blocked = pop_state.is_blocked(now_ms);
        let ack_result = match pop_state.apply_ack(offset, popped_ms, action, now_ms) {
            AckLookup::Resolved(ack_result) => ack_result,
            // Deliveries to an ordered group are always in the log.
            AckLookup::AcceptIfStoredBeforePop if is_ordered => AckResult::UnknownDelivery,
            AckLookup::AcceptIfStoredBeforePop => return None,
        };
        if ack_result == AckResult::Accepted {
            let is_visible =
                action.next_visibility(now_ms).is_some_and(|(visible_ms, _)| visible_ms <= now_ms);
            let is_deliverable = match pop_state {
                PopQueueState::Ordinary(deliveries) => is_visible || was_blocked && !deliveries.is_full(),
                PopQueueState::Ordered(fifo) => fifo.last.visible_ms() <= now_ms,
            };
            self.parts.table.mark_dirty(queue, &mut state);
            let is_unthrottled = was_throttled && !budget.is_throttled(queue, &mut state);
            drop(state);
            if is_unthrottled {
                self.parts.pending_pops.wake_group(&queue.name.topic, &queue.name.group);
            } else if is_deliverable {
                self.parts.pending_pops.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
            }
        }
        Some(ack_result)
    }

    /// Applies an ack for a delivery by an earlier leader or process.
    fn ack_inherited(&self, target: AckTarget<'_>, action: AckAction) -> Result<AckResult, BrokerError> {
        let (topic, DeliveryId { offset, popped_ms, queue: id, .. }) = (target.topic.as_str(), target.id);
        let now_ms = self.parts.runtime.unix_ms();
        loop {
            self.check_leader_lease()?;
            let Some(queue) = self.load_queue(target.group, topic, id, None, now_ms)? else {
                return Ok(AckResult::UnknownDelivery);
            };
            if let Some(ack_result) = self.ack_in_queue(&queue, target, action) {
                return Ok(ack_result);
            }
            let exists = offset < self.parts.store.max_offset(topic, id);
            if !exists || !self.was_stored_before(topic, id, offset, popped_ms)? {
                return Ok(AckResult::UnknownDelivery);
            }
            let mut state = queue.lock();
            if state.is_obsolete {
                continue;
            }
            if let PopQueueState::Ordinary(deliveries) = &mut state.pop_state {
                deliveries.apply_ack_of_untracked_delivery(offset, popped_ms, action, now_ms);
                self.parts.table.mark_dirty(&queue, &mut state);
            }
            return Ok(AckResult::Accepted);
        }
    }
}
