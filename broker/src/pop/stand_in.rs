//! Lets a dead letter stand in for its original, which retention has deleted (docs/adr/0084-open-dead-letters.md).
//!
//! A group that pops gets a message again only at an offset of its topic, and a dead letter does not record that of its original.
//! So it borrows the offset of any deleted message, and is stored as the copy of that message.
//!
//! Always true: no group has a borrowed offset open, neither at this leader nor in the log, because all groups share the copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use progress::QueueName;
use protocol::message::{MessageFields, MessageView, encode_record, patch_record};
use protocol::properties::{self as names, Properties};
use protocol::topic::POP_COPIES;
use store::{Admission, PutStatus, StoreError};

use super::popper::Popper;
use crate::error::{BrokerError, RedeliveryReason};
use crate::log::outcome_of;
use crate::request::{read_in, unsigned};

/// A dead letter as a message of its original's topic.
pub(super) struct StandIn {
    pub(super) queue: QueueName,
    pub(super) offset: u64,
    pub(super) record: Bytes,
}

impl Popper {
    /// Stores the dead letter at this offset as a deleted message of `topic`. The caller must open that message before the next call.
    pub(super) async fn store_stand_in(
        self: &Arc<Self>,
        letters: QueueName,
        offset: u64,
        topic: String,
    ) -> Result<StandIn, BrokerError> {
        let there = Arc::clone(self);
        let stand_in =
            read_in(&self.parts.workers, 0, move || there.stand_in(&letters, offset, &topic)).await?;
        let writer = &self.parts.dead_letters.writer;
        let copy = writer.fields(POP_COPIES, 0, &stand_in.record, writer.store_host());
        // The tool closes the dead letter next, so the copy waits for the disk as a send does.
        let put = outcome_of(|done| writer.append_as(Admission::Delivery, &copy, true, done)).await?;
        if put.status == PutStatus::FlushDiskTimeout {
            return Err(StoreError::Unconfirmed.into());
        }
        Ok(stand_in)
    }

    fn stand_in(&self, letters: &QueueName, at: u64, topic: &str) -> Result<StandIn, BrokerError> {
        let refused = |reason| BrokerError::RedeliveryRefused { group: letters.group.to_string(), reason };
        let letter = self.parts.store.message_in_queue(&letters.topic, letters.queue, at)?;
        let letter = letter.ok_or_else(|| refused(RedeliveryReason::Deleted))?;
        let letter = MessageView::parse(&letter)?;
        let free = self.free_offset(&letters.group, topic)?;
        let (queue, offset) = free.ok_or_else(|| refused(RedeliveryReason::NoFreeOffset))?;

        let mut properties = Properties::parse(&letter.all_properties());
        for of_dead_letter in [names::RETRY_TOPIC, names::DELAY] {
            properties.remove(of_dead_letter);
        }
        let properties = properties.to_text();
        let fields = self.parts.dead_letters.writer.copy_of(&letter, &properties, topic, queue.queue);
        let mut record = BytesMut::new();
        encode_record(&MessageFields { reconsume_times: 0, ..fields }, &mut record)?;
        patch_record(&mut record, offset, letter.physical_offset, letter.store_timestamp);
        Ok(StandIn { queue, offset, record: record.freeze() })
    }

    /// The offset of a deleted message that this group has passed, and that no group has open.
    fn free_offset(&self, group: &str, topic: &str) -> Result<Option<(QueueName, u64)>, BrokerError> {
        let (parts, now_ms) = (&self.parts, self.parts.runtime.unix_ms());
        let mut groups = parts.offsets.groups_of(topic);
        groups.insert(group.to_owned());
        for id in 0..parts.topics.get(topic).map_or(0, |known| known.read_queues()) {
            let Some(queue) = self.queue(group, topic, id, None, now_ms)? else { continue };
            let end = parts.store.min_offset(topic, id).min(queue.lock().consumption.handed_out());
            let name_for = |group: &String| QueueName { group: group.as_str().into(), ..queue.name.clone() };
            let open =
                BTreeSet::from_iter(groups.iter().flat_map(|group| self.open_before(&name_for(group), end)));
            if let Some(offset) = (0..end).rev().find(|offset| !open.contains(offset)) {
                return Ok(Some((queue.name.clone(), offset)));
            }
        }
        Ok(None)
    }

    /// The offsets before `end` that a group has open here, or that the next leader would find open.
    fn open_before(&self, name: &QueueName, end: u64) -> Vec<u64> {
        let (table, QueueName { group, topic, queue }) = (&self.parts.table, name);
        let mut open = Vec::new();
        if let Some(live) = table.find(group, topic, *queue) {
            open.extend(live.lock().consumption.all_open().map(|(at, _)| at).take_while(|at| *at < end));
        }
        let committed = table.offsets.get(group, topic, *queue).map_or(0, unsigned);
        if let Some(kept) = table.kept.lock().0.get(name) {
            open.extend(kept.open_from(committed).map(|(at, _)| at).take_while(|at| *at < end));
        }
        open
    }
}
