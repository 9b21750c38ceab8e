//! Reads messages for diagnostics, within a byte budget. Unreadable messages count as missing, as do those only in the
//! object store: the console polls every few seconds and must not cause downloads.

use bytes::Bytes;
use diagnostics::MessageSummary;
use protocol::message::MessageView;
use protocol::message_id::OffsetMessageId;
use protocol::properties;
use store::MessageStore;

use crate::parts::BrokerParts;
use crate::request::{signed, unsigned};

const BUDGET_BYTES: usize = 32 << 20;
/// Each read counts as at least a page.
const READ_BYTES_MIN: usize = 4_096;

pub(super) struct BudgetedReader<'a> {
    store: &'a MessageStore,
    remaining_bytes: usize,
}

impl<'a> BudgetedReader<'a> {
    pub(super) fn new(parts: &'a BrokerParts) -> Self {
        Self { store: &parts.store, remaining_bytes: BUDGET_BYTES }
    }

    pub(super) fn read<T>(
        &mut self,
        topic: &str,
        queue: u32,
        offset: i64,
        inspect: impl FnOnce(&MessageView<'_>) -> T,
    ) -> Option<T> {
        if self.store.find_queue(topic, queue).is_some_and(|local| offset < signed(local.min_offset())) {
            return None;
        }
        let record =
            self.read_within_budget(|store| store.message_in_queue(topic, queue, unsigned(offset)).ok()?)?;
        MessageView::parse(&record).ok().map(|message| inspect(&message))
    }

    pub(super) fn message(&mut self, topic: &str, queue: u32, offset: i64) -> Option<MessageSummary> {
        self.read(topic, queue, offset, describe)
    }

    /// The queue id and offset of the original message of a retry or a dead letter.
    pub(super) fn origin(&mut self, topic: &str, origin_id: &str) -> Option<(u32, i64)> {
        let id = OffsetMessageId::parse(origin_id).ok()?;
        // The queue offset that a record stores may differ from its actual (logical) one.
        let record = self.read_within_budget(|store| {
            store.with_logical_offset(store.message_at(id.physical_offset).ok()??).ok()
        })?;
        let original = MessageView::parse(&record).ok()?;
        describe(&original).position.filter(|_| original.topic == topic && original.offset_message_id() == id)
    }

    fn read_within_budget(&mut self, read: impl FnOnce(&MessageStore) -> Option<Bytes>) -> Option<Bytes> {
        let record = read((self.remaining_bytes > 0).then_some(self.store)?)?;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(record.len().max(READ_BYTES_MIN));
        Some(record)
    }
}

/// Summarizes a stored message, with the id and topic that its producer knows.
pub(super) fn describe(message: &MessageView<'_>) -> MessageSummary {
    let sent_to =
        message.property(properties::RETRY_TOPIC).or_else(|| message.property(properties::REAL_TOPIC));
    let topic = sent_to.unwrap_or(message.topic);
    let id = message.property(properties::UNIQ_KEY).map(|id| id.chars().take(128).collect());
    let position = u32::try_from(message.queue_id).ok().filter(|_| topic == message.topic);
    MessageSummary {
        id: id.unwrap_or_else(|| message.offset_message_id().text()),
        topic: topic.to_owned(),
        position: position.map(|queue| (queue, signed(message.queue_offset))),
    }
}
