//! Batches of events (messages and expiries) for light queues, RocketMQ's LMQ, in log order.

use std::ops::Range;

use bytes::Buf;

use super::ends::{put_name, take_name};
use super::memtable::LightUnit;
use crate::consume_queue::ConsumeQueueUnit;

/// Encodes the body of a `protocol::light_queue::EXPIRY_TOPIC` message, which deletes each listed queue whose last
/// message is still at the given position.
pub fn light_expiry_body<'a>(queues: impl IntoIterator<Item = (&'a str, u64)>) -> Vec<u8> {
    let mut body = Vec::new();
    for (name, last_position) in queues {
        put_name(name, &mut body);
        body.extend_from_slice(&last_position.to_be_bytes());
    }
    body
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LightEvent {
    Message { unit: LightUnit, time_ms: i64 },
    Expiry { last_position: u64 },
}

/// Events, each with its queue's name and the position of its record.
#[derive(Debug, Default)]
pub(crate) struct LightBatch {
    names: String,
    events: Vec<(Range<usize>, u64, LightEvent)>,
}

impl LightBatch {
    /// Adds a message with the offset that its record stores. `unit` is its index entry.
    pub(crate) fn add_message(&mut self, name: &str, offset: u64, unit: ConsumeQueueUnit, time_ms: i64) {
        self.add(
            name,
            unit.physical_offset,
            LightEvent::Message { unit: LightUnit { offset, unit }, time_ms },
        );
    }

    /// Adds the expiries in the body of the record at `position`.
    pub(crate) fn add_expiries(&mut self, position: u64, mut body: &[u8]) {
        while let Some(name) = take_name(&mut body)
            && let Ok(last_position) = body.try_get_u64()
        {
            self.add(name, position, LightEvent::Expiry { last_position });
        }
    }

    fn add(&mut self, name: &str, position: u64, event: LightEvent) {
        let start = self.names.len();
        self.names.push_str(name);
        self.events.push((start..self.names.len(), position, event));
    }

    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn clear(&mut self) {
        self.names.clear();
        self.events.clear();
    }

    pub(super) fn events(&mut self) -> impl Iterator<Item = (&str, u64, &mut LightEvent)> {
        self.events.iter_mut().map(|(name, position, event)| (&self.names[name.clone()], *position, event))
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = (&str, &LightUnit)> {
        self.events.iter().filter_map(|(name, _, event)| match event {
            LightEvent::Message { unit, .. } => Some((&self.names[name.clone()], unit)),
            LightEvent::Expiry { .. } => None,
        })
    }
}
