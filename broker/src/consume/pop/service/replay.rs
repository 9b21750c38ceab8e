//! A client that got no response repeats its pop with the same *attempt id*. It then gets the same messages and receipt handles
//! (docs/design/consumers.md#repeated-receives).

use progress::{
    AckAction, AckLookup, AckResult, AttemptResult, Delivery, PopQueueState, ReplayCheck, ReplayDecision,
};

use super::{PopRequest, PopService, requested_queues};
use crate::consume::pop::claimed::with_reconsume_times;
use crate::consume::pop::pop_result::{PopDelivery, PopResult};
use crate::consume::pop::table::ordered_delivery_change;
use crate::error::BrokerError;
use crate::state::Change;

/// The response to a replay, and the changes that must be in the log first.
type ReplayResponse = (PopResult, Vec<Change>);

impl PopService {
    pub(super) fn record_attempt(&self, pop: &PopRequest, delivered: &PopDelivery) {
        let Some(key) = pop.attempt_key() else { return };
        let queues = delivered.offsets.iter().filter(|_| !pop.is_ordered);
        let offsets = queues.flat_map(|(queue, offsets)| offsets.iter().map(|offset| (*queue, *offset)));
        let result = AttemptResult { popped_ms: delivered.popped_ms, offsets: offsets.collect() };
        self.parts.in_flight.attempts.lock().add(key, result, self.parts.runtime.now());
    }

    /// The response to a pop that repeats an attempt id; `None` for a new pop.
    pub(super) fn replay(
        &self,
        pop: &PopRequest,
        now_ms: i64,
    ) -> Result<Option<ReplayResponse>, BrokerError> {
        let Some(key) = pop.attempt_key() else { return Ok(None) };
        let (group, topic) = (pop.group_name(), pop.topic.name());
        let earlier = self.parts.in_flight.attempts.lock().get(key).cloned();
        let mut check = ReplayCheck::new(pop.owner, now_ms);
        if pop.is_ordered {
            for id in requested_queues(&pop.topic, pop.queue) {
                let Some(queue) = self.load_queue(group, topic, id, None, now_ms)? else { continue };
                if let PopQueueState::Ordered(fifo) = &queue.lock().pop_state
                    && fifo.is_same_attempt(pop.attempt_id())
                {
                    check.add(fifo.unacked().map(|(offset, last)| ((id, offset), last)));
                }
            }
        } else if let Some(AttemptResult { popped_ms, offsets }) = &earlier {
            for &(id, offset) in offsets.iter().filter(|(id, _)| pop.waits_for(*id)) {
                let queue = self.parts.table.find(group, topic, id);
                let last =
                    queue.and_then(|queue| queue.lock().pop_state.unacked_delivery(offset, *popped_ms));
                check.add(last.map(|last| ((id, offset), last)));
            }
        }
        Ok(match check.decide(earlier.is_some()) {
            ReplayDecision::Replay(deliveries) => self.replay_delivery(pop, &deliveries, now_ms),
            ReplayDecision::Finished => Some((PopResult::AttemptFinished, Vec::new())),
            ReplayDecision::NewReceive => None,
        })
    }

    /// Reads the messages, and restarts their invisible time. `None` if the consumer holds no readable one.
    fn replay_delivery(
        &self,
        pop: &PopRequest,
        deliveries: &[((u32, u64), Delivery)],
        now_ms: i64,
    ) -> Option<ReplayResponse> {
        let (group, topic, popped_ms) = (pop.group_name(), pop.topic.name(), deliveries.first()?.1.popped_ms);
        let PopRequest { invisible_ms, owner, is_ordered, .. } = *pop;
        let mut delivered = PopDelivery {
            popped_ms,
            invisible_ms,
            owner,
            is_ordered,
            has_uncounted_redelivery: true,
            ..PopDelivery::default()
        };
        let mut changes = Vec::new();
        for queue_deliveries in deliveries.chunk_by(|((one, _), _), ((next, _), _)| one == next) {
            let id = queue_deliveries[0].0.0;
            let read = |&((_, offset), last): &((u32, u64), Delivery)| {
                let record = self.message(topic, id, offset).ok()??;
                (is_ordered && !pop.filters_redeliveries || pop.tags.matches(&record)).then_some((
                    offset,
                    record,
                    last.count.saturating_sub(1),
                ))
            };
            let records: Vec<_> = queue_deliveries.iter().map_while(read).collect();
            let Some(queue) = self.parts.table.find(group, topic, id) else { continue };
            let (mut state, mut offsets) = (queue.lock(), Vec::new());
            for (offset, record, count) in records {
                let lookup = state.pop_state.apply_ack(
                    offset,
                    popped_ms,
                    AckAction::Renew(invisible_ms, owner),
                    now_ms,
                );
                if lookup != AckLookup::Resolved(AckResult::Accepted) || state.is_obsolete {
                    break;
                }
                delivered.add(if count == 0 { record } else { with_reconsume_times(&record, count) }, count);
                offsets.push(offset);
            }
            if offsets.is_empty() {
                continue;
            }
            self.parts.table.mark_dirty(&queue, &mut state);
            if let PopQueueState::Ordered(fifo) = &state.pop_state {
                changes.push(ordered_delivery_change(&queue.name, fifo));
            }
            delivered.offsets.push((id, offsets));
        }
        if delivered.messages.is_empty() {
            return None;
        }
        // The response to a pop for 0 messages reaches no client.
        if pop.count_max > 0 {
            self.parts.in_flight.attempts.lock().record_replay(group, popped_ms);
        }
        Some((PopResult::Messages(delivered), changes))
    }
}
