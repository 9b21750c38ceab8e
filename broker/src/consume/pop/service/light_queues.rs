//! Lets an ordinary POP group read a light queue (RocketMQ's LMQ) as if it were a topic.
//!
//! Invariant: a popped record carries queue 0 and its light queue offset, not its offset in its own topic. Clients build the
//! receipt handles of redelivered messages from these.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use protocol::light_queue;
use protocol::message::patch_queue_position;
use store::{ReadRequest, ReadResult};

use super::{PopRequest, PopService};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::metadata::consumer_offset::OffsetChange;
use crate::metadata::topic::Topic;
use crate::request::unsigned;

impl PopService {
    pub(super) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        let parts = &self.parts;
        parts.topics.get_or_light(name, &parts.store, &parts.config)
    }

    pub(in crate::consume::pop) fn is_light(&self, topic: &str, queue: u32) -> bool {
        light_queue::is_light(topic) && queue == 0 && self.parts.store.find_queue(topic, queue).is_none()
    }

    pub(super) fn read_queue(&self, request: &ReadRequest<'_>) -> Result<ReadResult, BrokerError> {
        if !self.is_light(request.topic, request.queue_id) {
            return Ok(self.parts.store.read(request)?);
        }
        let (mut read, offsets) = self.parts.store.read_light(request)?;
        for (record, offset) in read.slices.iter_mut().zip(offsets) {
            *record = with_queue_offset(record, offset);
        }
        Ok(read)
    }

    /// Reads one message. If retention has deleted it, reads the copy that retention made.
    pub(in crate::consume::pop) fn message(
        &self,
        topic: &str,
        queue: u32,
        offset: u64,
    ) -> Result<Option<Bytes>, BrokerError> {
        let record = self.parts.store.message_in_queue(topic, queue, offset)?;
        if record.is_none() {
            return Ok(self.parts.table.copies.read(
                self.parts.store.queue_positions(),
                topic,
                queue,
                offset,
            )?);
        }
        Ok(record.map(
            |record| if self.is_light(topic, queue) { with_queue_offset(&record, offset) } else { record },
        ))
    }

    /// Whether the pop's group is past the end of its light queue, which must therefore have expired.
    pub(super) fn is_past_expired_queue(&self, pop: &PopRequest) -> bool {
        if !pop.topic.is_light() {
            return false;
        }
        let (parts, group, topic) = (&self.parts, pop.group_name(), pop.topic.name());
        let live = parts.table.find(group, topic, 0);
        let live = live.filter(|_| parts.offsets.pending_reset(group, topic, 0).is_none());
        let delivered_end = live.map(|queue| queue.lock().pop_state.delivered_end());
        let reached = delivered_end.max(parts.offsets.get(group, topic, 0).map(unsigned));
        reached.is_some_and(|reached| reached > parts.store.max_offset(topic, 0))
    }

    /// Resets the pop's group to the first message of its light queue, and then runs the pop again.
    pub(super) fn reset_to_light_queue_start(self: &Arc<Self>, pop: PopRequest) {
        let (group, topic) = (pop.group_name().to_owned(), pop.topic.name().to_owned());
        let reset = OffsetChange::Reset { group, topic, offsets: [(0, 0)].into() };
        let this = Arc::clone(self);
        let done = Box::new(move |result: Result<(), LogError>| match result {
            Ok(()) => this.submit(pop),
            Err(error) => pop.reply.respond(Err(error.into())),
        });
        self.parts.log.propose(&[reset.into()], done);
    }
}

fn with_queue_offset(record: &[u8], offset: u64) -> Bytes {
    let mut copy = BytesMut::from(record);
    patch_queue_position(&mut copy, 0, offset);
    copy.freeze()
}
