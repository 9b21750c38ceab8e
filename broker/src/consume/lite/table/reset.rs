//! Resets a lite consumer group's offsets, for admin requests.

use std::sync::Arc;

use protocol::light_queue;
use store::LightQueue;

use super::LiteTable;
use crate::consume::lite::change::{BoundGroup, LiteOperation};
use crate::consume::lite::service::{TABLE_FULL, has_capacity};
use crate::consume::lite::session::{LiteProgress, progress_at};
use crate::consume::pop::PopPosition;
use crate::error::BrokerError;
use crate::request::{signed, unsigned};
use crate::state::Change;

impl LiteTable {
    /// A group's position in a light queue (a lite topic in the store), if it has an unacked delivery there.
    pub(crate) fn position(
        &self,
        parent: &str,
        group: &str,
        name: &str,
        queue: &LightQueue,
    ) -> Option<PopPosition> {
        let groups = self.lock();
        let session =
            groups.get(BoundGroup { parent, group })?.state.session(light_queue::lite_topic_of(name)?.1);
        let messages = &session.delivery.as_ref()?.messages;
        // The delivery may belong to an expired queue of the same name.
        let first = messages.first().filter(|first| first.position >= queue.first_position)?;
        Some(PopPosition {
            is_ordered: true,
            first_unacked: signed(first.offset),
            next: signed(messages.last()?.offset + 1),
            unacked: signed(messages.iter().filter(|message| !message.is_done).count() as u64),
        })
    }

    /// The change that moves a group to an offset in each of these light queues, and ends its deliveries there.
    pub(crate) fn reset(
        &self,
        parent: &str,
        group: &str,
        offsets: &[(Arc<str>, LightQueue, i64)],
    ) -> Result<Change, BrokerError> {
        if !has_capacity(&self.lock()) {
            return Err(TABLE_FULL);
        }
        let moved = |(name, queue, offset): &(Arc<str>, LightQueue, i64)| {
            let offset = unsigned(*offset);
            // The first message is the default, which needs no stored state.
            let to = if offset <= queue.first { LiteProgress::default() } else { progress_at(offset, queue) };
            Some((light_queue::lite_topic_of(name)?.1.to_owned(), None, to))
        };
        Ok(BoundGroup { parent, group }
            .change(&LiteOperation::Move(offsets.iter().filter_map(moved).collect())))
    }
}
