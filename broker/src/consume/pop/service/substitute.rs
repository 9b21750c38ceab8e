//! Substitutes a dead letter for its original, which retention has deleted
//! (docs/design/consumers.md#retries-and-dead-letters).
//!
//! A POP group can only be redelivered an offset of its topic, and a dead letter does not record its original's offset. So it
//! borrows the offset of any deleted message, and is stored in `POPPED_MESSAGE_COPIES` as that message's copy.
//!
//! Invariant: an offset is borrowed only if no group has it unacked, at this leader or in the log, because all groups
//! share the copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use progress::GroupQueue;
use protocol::message::{MessageFields, MessageView, encode_record, set_offsets_and_store_time};
use protocol::properties::{self as names, Properties};
use protocol::topic::POPPED_MESSAGE_COPIES;
use store::{DiskAdmissionClass, PutStatus, StoreError};

use super::PopService;
use crate::error::{BrokerError, RedeliveryRejection};
use crate::log::await_append;
use crate::request::{read_in_pool, unsigned};

/// A dead letter as a message of its original's topic.
pub(super) struct SubstituteMessage {
    pub(super) queue: GroupQueue,
    pub(super) offset: u64,
    pub(super) record: Bytes,
}

impl PopService {
    /// Stores the dead letter at this offset as a deleted message of `topic`. The caller must mark that message unacked before
    /// the next call.
    pub(super) async fn store_substitute(
        self: &Arc<Self>,
        dead_letter_queue: GroupQueue,
        offset: u64,
        topic: String,
    ) -> Result<SubstituteMessage, BrokerError> {
        let this = Arc::clone(self);
        let substitute = read_in_pool(&self.parts.workers, 0, move || {
            this.build_substitute(&dead_letter_queue, offset, &topic)
        })
        .await?;
        let writer = &self.parts.dead_letters.writer;
        let copy = writer.fields(POPPED_MESSAGE_COPIES, 0, &substitute.record, writer.store_host());
        // The tool marks the dead letter as resent next, so the copy must be as durable as a send.
        let put = await_append(|done| {
            writer.append_with_admission(DiskAdmissionClass::Delivery, &copy, true, done)
        })
        .await?;
        if put.status == PutStatus::FlushDiskTimeout {
            return Err(StoreError::Unconfirmed.into());
        }
        Ok(substitute)
    }

    fn build_substitute(
        &self,
        dead_letter_queue: &GroupQueue,
        at: u64,
        topic: &str,
    ) -> Result<SubstituteMessage, BrokerError> {
        let refused =
            |reason| BrokerError::RedeliveryRefused { group: dead_letter_queue.group.to_string(), reason };
        let letter =
            self.parts.store.message_in_queue(&dead_letter_queue.topic, dead_letter_queue.queue, at)?;
        let letter = letter.ok_or_else(|| refused(RedeliveryRejection::Deleted))?;
        let letter = MessageView::parse(&letter)?;
        let free = self.free_offset(&dead_letter_queue.group, topic)?;
        let (queue, offset) = free.ok_or_else(|| refused(RedeliveryRejection::NoFreeOffset))?;

        let mut properties = Properties::parse(&letter.all_properties());
        for property in [names::RETRY_TOPIC, names::DELAY] {
            properties.remove(property);
        }
        let properties = properties.to_text();
        let fields = self.parts.dead_letters.writer.copy_fields(&letter, &properties, topic, queue.queue);
        let mut record = BytesMut::new();
        encode_record(&MessageFields { reconsume_times: 0, ..fields }, &mut record)?;
        set_offsets_and_store_time(&mut record, offset, letter.physical_offset, letter.store_timestamp);
        Ok(SubstituteMessage { queue, offset, record: record.freeze() })
    }

    /// The offset of a deleted message that this group is past, and that no group has unacked.
    fn free_offset(&self, group: &str, topic: &str) -> Result<Option<(GroupQueue, u64)>, BrokerError> {
        let (parts, now_ms) = (&self.parts, self.parts.runtime.unix_ms());
        let mut groups = parts.offsets.groups_of(topic);
        groups.insert(group.to_owned());
        for id in 0..parts.topics.get(topic).map_or(0, |known| known.read_queues()) {
            let Some(queue) = self.load_queue(group, topic, id, None, now_ms)? else { continue };
            let end = parts.store.min_offset(topic, id).min(queue.lock().pop_state.delivered_end());
            let name_for = |group: &String| GroupQueue { group: group.as_str().into(), ..queue.name.clone() };
            let unacked = BTreeSet::from_iter(
                groups.iter().flat_map(|group| self.unacked_before(&name_for(group), end)),
            );
            if let Some(offset) = (0..end).rev().find(|offset| !unacked.contains(offset)) {
                return Ok(Some((queue.name.clone(), offset)));
            }
        }
        Ok(None)
    }

    /// A group's unacked offsets before `end`, in the leader's memory or in the replicated state.
    fn unacked_before(&self, name: &GroupQueue, end: u64) -> Vec<u64> {
        let (table, GroupQueue { group, topic, queue }) = (&self.parts.table, name);
        let mut unacked = Vec::new();
        if let Some(live) = table.find(group, topic, *queue) {
            unacked.extend(live.lock().pop_state.all_unacked().map(|(at, _)| at).take_while(|at| *at < end));
        }
        let committed = table.offsets.get(group, topic, *queue).map_or(0, unsigned);
        if let Some(persisted) = table.persisted.lock().0.get(name) {
            unacked.extend(persisted.unacked_from(committed).map(|(at, _)| at).take_while(|at| *at < end));
        }
        unacked
    }
}
