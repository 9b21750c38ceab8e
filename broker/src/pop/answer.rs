//! Applies the answers of consumers to the queues of groups that pop.
//!
//! Always true: an answer identifies a message by its offset and the time of its pop. It counts only for messages that were stored
//! before that time, and creates neither a group nor an offset.

use std::sync::Arc;

use disk::{Bug, planted};
use progress::{Answer, Answered, Consumption, Delivery, DeliveryId, Holder, Known, RENEWED_MS_MAX, Receipt};
use protocol::header::AckMessageRequestHeader;
use protocol::{Text, own_fields};

use super::in_progress::mark_retry;
use super::owner::{DeliveredMessage, DeliveryOwner, InFlight, OpenRecord, Target, malformed_handle};
use super::popper::Popper;
use super::queue::{PopQueue, QueueState};
use crate::client::check_queue;
use crate::consumer_group::Group;
use crate::error::BrokerError;
use crate::log::LogError;
use crate::message::SendBack;
use crate::request::{Request, unsigned};

impl DeliveryOwner for Popper {
    fn in_flight(&self) -> &InFlight {
        &self.parts.in_flight
    }

    fn dead_letters(&self) -> &SendBack {
        &self.parts.dead_letters
    }

    fn find_group(&self, name: &str) -> Option<Arc<Group>> {
        self.parts.groups.find(name)
    }

    fn check(&self, request: &Request, header: &AckMessageRequestHeader) -> Result<DeliveryId, BrokerError> {
        let mut receipt =
            Receipt::parse(&header.extra_info).ok_or_else(|| malformed_handle(&header.extra_info))?;
        receipt.id.offset = unsigned(header.offset);
        self.check_offset(&header.topic, header.queue_id, header.offset)?;
        if request.command.ext_fields.contains(own_fields::EXPIRES) {
            self.check_handle(header, &receipt)?;
        }
        Ok(receipt.id)
    }

    /// Responds at once, except for the few messages that an earlier leader delivered, or this broker before its restart: a worker
    /// thread has to read these.
    fn answer(
        self: &Arc<Self>,
        target: Target<'_>,
        answer: Answer,
        respond: impl FnOnce(Result<Answered, BrokerError>) + Send + 'static,
    ) {
        let Target { group, topic, id, expires, .. } = target;
        let answered = match self.parts.table.find(group, topic, id.queue) {
            Some(queue) => self.answer_to(&queue, target, answer),
            None if self.parts.groups.find(group).is_none() || self.topic(topic).is_none() => {
                Some(Answered::NotYours)
            }
            None => None,
        };
        if let Some(answered) = answered {
            return respond(Ok(answered));
        }
        let (there, group, topic) = (Arc::clone(self), group.clone(), topic.clone());
        let look = move |respond: Box<dyn FnOnce(Result<Answered, BrokerError>) + Send>| {
            let target = Target { group: &group, topic: &topic, lite_topic: "", id, expires };
            respond(there.answer_for_earlier(target, answer));
        };
        // Owner 0 is no connection: these jobs share one limit, and do not count towards a client's other requests.
        if let Err(respond) = self.parts.workers.try_do(0, 0, Box::new(respond) as Box<_>, look) {
            respond(Err(LogError::Busy.into()));
        }
    }

    fn renew(&self, target: Target<'_>, ms: i64, by: Holder) -> bool {
        let queue = self.parts.table.find(target.group, target.topic, target.id.queue);
        queue.is_some_and(|queue| {
            self.answer_to(&queue, target, Answer::Renew(ms, by)) == Some(Answered::Done)
        })
    }

    fn leased_to(&self, group: &str, client: &str) -> Result<Vec<DeliveredMessage>, BrokerError> {
        let (mut messages, holder, now_ms) =
            (Vec::new(), Holder::of(Some(client)), self.parts.runtime.unix_ms());
        for (topic, id) in self.parts.table.queues_of(group) {
            let Some(queue) = self.queue(group, &topic, id, None, now_ms)? else { continue };
            let (consumption, topic) = (&queue.lock().consumption, Text::from(&*topic));
            let is_ordered = matches!(consumption, Consumption::Ordered(_));
            let message = |(offset, Delivery { popped_ms, .. })| DeliveredMessage {
                topic: topic.clone(),
                lite_topic: Box::default(),
                id: DeliveryId { popped_ms, is_ordered, queue: id, offset },
            };
            messages.extend(consumption.all_open().filter(|(_, last)| last.held_by == holder).map(message));
        }
        Ok(messages)
    }

    fn read_open(
        &self,
        Target { group, topic, id, .. }: Target<'_>,
    ) -> Result<Option<OpenRecord>, BrokerError> {
        let queue = self.parts.table.find(group, topic, id.queue);
        let open = queue.and_then(|queue| queue.lock().consumption.open(id.offset, id.popped_ms));
        let Some(last) = open else { return Ok(None) };
        Ok(Some((self.message(topic, id.queue, id.offset)?, last.attempts())))
    }
}

impl Popper {
    pub(super) fn check_lease(&self) -> Result<(), BrokerError> {
        if self.parts.log.has_lease() { Ok(()) } else { Err(LogError::NotLeader { leader: None }.into()) }
    }

    /// Checks that a queue has a message with this offset.
    fn check_offset(&self, topic: &str, queue: i32, offset: i64) -> Result<(), BrokerError> {
        // A slave may lack the message, and a consumer does not repeat an answer that was refused for that reason.
        self.check_lease()?;
        let known = self.topic(topic);
        let known = known.ok_or_else(|| BrokerError::TopicUnknown { topic: topic.to_owned() })?;
        let queue = check_queue(&known, queue)?;
        let kept = match self.parts.store.find_queue(topic, queue) {
            Some(stored) => self.parts.store.min_offset(topic, queue)..stored.max_offset(),
            // The first offset of a light queue may have to be read from the disk.
            None => 0..self.parts.store.max_offset(topic, queue),
        };
        let at = unsigned(offset);
        let is_kept =
            offset >= 0 && at < kept.end && (at >= kept.start || at >= self.first_copied(topic, queue));
        if is_kept { Ok(()) } else { Err(BrokerError::PopOffsetUnknown { offset }) }
    }

    /// The effect of an answer; `None` if only the message shows whether it was stored before the time of its alleged pop.
    fn answer_to(&self, queue: &Arc<PopQueue>, target: Target<'_>, answer: Answer) -> Option<Answered> {
        let now_ms = self.parts.runtime.unix_ms();
        let DeliveryId { offset, popped_ms, is_ordered, .. } = target.id;
        let mut state = queue.lock();
        if state.is_gone {
            return None;
        }
        let budget = &self.parts.table.budget;
        let was_held_back = budget.holds_back(queue, &mut state);
        let QueueState { consumption, inherited_ms, .. } = &mut *state;
        let is_over = |last: Delivery| match answer {
            Answer::Renew(..) if planted(Bug::UnconfirmedRenewed) => false,
            Answer::Renew(..) => {
                let is_too_long = now_ms - popped_ms >= RENEWED_MS_MAX && !self.parts.advance.can_move();
                popped_ms <= *inherited_ms || is_too_long
            }
            // A push consumer's message is its own until the next delivery, even if its lease has expired.
            _ => target.expires && last.visible_ms <= now_ms && !last.held_by.is_client(),
        };
        if consumption.open(offset, popped_ms).is_some_and(is_over) {
            return Some(Answered::TooLate);
        }
        let answer = if is_ordered { mark_retry(answer, popped_ms, now_ms) } else { answer };
        let was_blocked = consumption.is_blocked(now_ms);
        let answered = match consumption.answer(offset, popped_ms, answer, now_ms) {
            Known::Is(answered) => answered,
            // Deliveries to an ordered group are always in the log.
            Known::IfOlder if is_ordered => Answered::NotYours,
            Known::IfOlder => return None,
        };
        if answered == Answered::Done {
            let is_visible = answer.hiding(now_ms).is_some_and(|(visible_ms, _)| visible_ms <= now_ms);
            let is_free = match consumption {
                Consumption::Ordinary(deliveries) => is_visible || was_blocked && !deliveries.is_full(),
                Consumption::Ordered(fifo) => fifo.last.visible_ms() <= now_ms,
            };
            self.parts.table.note(queue, &mut state);
            let has_share_again = was_held_back && !budget.holds_back(queue, &mut state);
            drop(state);
            if has_share_again {
                self.parts.waiting.wake_group(&queue.name.topic, &queue.name.group);
            } else if is_free {
                self.parts.waiting.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
            }
        }
        Some(answered)
    }

    /// Handles the answer to a delivery that this broker did not make during its current leadership.
    fn answer_for_earlier(&self, target: Target<'_>, answer: Answer) -> Result<Answered, BrokerError> {
        let (topic, DeliveryId { offset, popped_ms, queue: id, .. }) = (target.topic.as_str(), target.id);
        let now_ms = self.parts.runtime.unix_ms();
        loop {
            self.check_lease()?;
            let Some(queue) = self.queue(target.group, topic, id, None, now_ms)? else {
                return Ok(Answered::NotYours);
            };
            if let Some(answered) = self.answer_to(&queue, target, answer) {
                return Ok(answered);
            }
            let is_there = offset < self.parts.store.max_offset(topic, id);
            if !is_there || !self.is_older(topic, id, offset, popped_ms)? {
                return Ok(Answered::NotYours);
            }
            let mut state = queue.lock();
            if state.is_gone {
                continue;
            }
            if let Consumption::Ordinary(deliveries) = &mut state.consumption {
                deliveries.answer_ahead(offset, popped_ms, answer, now_ms);
                self.parts.table.note(&queue, &mut state);
            }
            return Ok(Answered::Done);
        }
    }
}
