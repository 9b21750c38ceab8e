//! The store's API for light queues (RocketMQ's LMQ). The methods for consume queues accept them too, with the light
//! queue's name as topic and queue id 0.

use protocol::light_queue::is_light;

use super::MessageStore;
use crate::error::StoreError;
use crate::light::{LightEnds, LightQueue, LightQueues};
use crate::read_request::{ReadRequest, ReadResult};
use crate::state::read::light_reader::LightMessage;
use crate::state::read::verified::VerifiedRead;

impl MessageStore {
    /// The index of the light queues.
    pub fn light(&self) -> &LightQueues {
        &self.state.light
    }

    /// Reads a light queue. Each slice of the result is one record, and the vector holds their offsets in the light queue.
    pub fn read_light(&self, request: &ReadRequest<'_>) -> Result<(ReadResult, Vec<u64>), StoreError> {
        self.fall_back_to_tiered(request, self.state.read_light(request))
    }

    /// A light queue and its messages from `from` on, for a consumer whose progress is recorded later in the same log.
    /// Unlike a read with ASYNC_FLUSH, it needs no sync. The first message is returned whatever its size.
    pub fn light_messages(
        &self,
        name: &str,
        from: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Option<(LightQueue, Vec<LightMessage>)>, StoreError> {
        let Some(queue) = self.light().get(name) else { return Ok(None) };
        // Fast path without opening an index file: a consumer that keeps up usually needs just the last message.
        let last = queue
            .last_unit()
            .filter(|last| last.offset == from && queue.last_position >= self.commit_log_min());
        let found = match last {
            Some(last) => Some((queue, vec![last])),
            None => self.state.light_units(name, from, count_max)?,
        };
        let Some((queue, units)) = found else { return Ok(None) };
        let (mut messages, mut bytes) = (Vec::with_capacity(units.len()), 0);
        let mut read = VerifiedRead::for_consumer(&self.state, self.state.now());
        self.state.prefetch_records(units.iter().map(|unit| unit.unit.range()));
        for unit in &units {
            bytes += unit.unit.bytes as usize;
            match LightMessage::read(&mut read, unit) {
                Ok(message) if messages.is_empty() || bytes <= bytes_max => messages.push(message),
                Err(error) if messages.is_empty() => return Err(error),
                _ => break,
            }
        }
        let is_local = |first: &LightMessage| first.offset == from && first.position >= self.commit_log_min();
        if !messages.first().is_some_and(is_local)
            && let Some(tiered) = self.tiered_if_not_local(name, 0, from)?
        {
            let remote = tiered.messages(from, count_max, bytes_max)?;
            // The queue may have expired and restarted meanwhile.
            let is_same =
                self.light().get(name).is_some_and(|now| now.first_position == queue.first_position);
            if !remote.is_empty() && is_same {
                messages = remote;
            }
        }
        Ok(Some((queue, messages)))
    }

    /// Sets the light queues' ends from a Raft snapshot, as `set_queue_ends` does for consume queues.
    pub fn set_light_ends(&self, ends: LightEnds) -> Result<(), StoreError> {
        self.state.light.restore(ends, self.applied())
    }

    /// Whether this names a light queue. False if a consume queue of that name exists, because earlier releases treated such
    /// names as ordinary topics.
    pub(super) fn is_light(&self, topic: &str, queue_id: u32) -> bool {
        queue_id == 0 && is_light(topic) && self.find_queue(topic, queue_id).is_none()
    }

    pub(super) fn find_light(&self, topic: &str, queue_id: u32) -> Option<LightQueue> {
        self.is_light(topic, queue_id).then(|| self.light().get(topic)).flatten()
    }
}
