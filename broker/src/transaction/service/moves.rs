//! Moves undecided half messages to the end of the log, and finds them again by the position that their producers know.
//!
//! A move appends a copy to the half queue, and then ends the original like a rollback, which every release
//! understands. The copy carries its transaction's identity in `preparedTransactionOffset`, which no producer can set.
//!
//! A *parked* transaction, whose checks have stopped at their limit, is resumed, moved, and parked again. An interrupted
//! move therefore leaves it open, and its checks restart.
//!
//! Invariant: the original ends only after its copy is stored, and no request ends it in between. If the leader crashes
//! in between, the next one ends the original.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Bug, planted};
use futures_util::future::join_all;
use protocol::message::{MessageFields, MessageView};
use protocol::properties as names;
use protocol::topic::TRANSACTION_HALF;
use store::{DiskAdmissionClass, KeyQuery, PutResult, StoreError};

use super::{EndTransactionRequest, TransactionService, classify_put};
use crate::error::BrokerError;
use crate::log::{await_append, on_appended};
use crate::request::{signed, unsigned};
use crate::transaction::table::AppendOutcome;
use crate::transaction::{half_identity, java};

/// The most half messages that move at once, and their bytes.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// An index of the moved half messages. It is filled only when a request or a check needs it.
#[derive(Debug, Default)]
pub(in crate::transaction) struct HalfCopyIndex {
    /// Every undecided half message before this offset was read.
    read_until: u64,
    /// The offset of the newest copy, by the identity of its transaction.
    newest: HashMap<i64, u64>,
    /// No entry is before this offset.
    min_offset: u64,
}

/// Some undecided half messages, in the order of their queue.
#[derive(Debug, Default)]
struct MoveBatch {
    records: Vec<Bytes>,
    /// The offsets of half messages that are missing, or corrupt beyond repair.
    lost: Vec<u64>,
    /// The offset after the last one; `None` for an empty batch.
    next: Option<u64>,
}

/// The identity of the transaction whose producer was given this position and queue offset. It is never 0.
fn identity(position: u64, queue_offset: u64) -> i64 {
    let hash = signed((((position ^ queue_offset.rotate_left(40)) << 2) >> 1) | 1);
    debug_assert!(hash > 0, "a positive value marks a moved half message");
    hash
}

fn transaction_identity(half: &MessageView<'_>) -> i64 {
    match half.prepared_transaction_offset {
        0 => identity(half.physical_offset, half.queue_offset),
        identity => identity,
    }
}

/// When a transaction started. A copy uses its born time, or each move would postpone its checks.
pub(crate) fn start_time_ms(half: &MessageView<'_>) -> i64 {
    let is_copy = half.prepared_transaction_offset != 0;
    if is_copy { half.born_timestamp.min(half.store_timestamp) } else { half.store_timestamp }
}

impl TransactionService {
    /// Calls `visit` with the position of each undecided half message before `before`, and the bytes that its move
    /// writes.
    pub(crate) fn for_each_before(
        &self,
        before: u64,
        visit: &mut dyn FnMut(u64, u32),
    ) -> Result<(), StoreError> {
        let Some(queue) = self.writer.store.find_queue(TRANSACTION_HALF, 0) else { return Ok(()) };
        let mut next = queue.min_offset();
        while let Some(&offset) = self.table.undecided_from(next, 1).first() {
            match queue.unit(offset)?.filter(|unit| unit.is_message()) {
                Some(unit) if unit.physical_offset >= before => break,
                // A parked one is also copied to TRANS_CHECK_MAX_TIME_TOPIC.
                Some(unit) if self.table.is_parked(offset) => visit(unit.physical_offset, 2 * unit.bytes),
                Some(unit) => visit(unit.physical_offset, unit.bytes),
                None => {}
            }
            next = offset + 1;
        }
        Ok(())
    }

    /// Moves the undecided half messages before a position of the log.
    pub(crate) async fn move_before(self: &Arc<Self>, before: u64) -> Result<(), BrokerError> {
        let mut from = self.writer.store.min_offset(TRANSACTION_HALF, 0);
        loop {
            let this = Arc::clone(self);
            let MoveBatch { records, lost, next } =
                self.writer.runtime.run_blocking(move || this.read_batch(from, before)).await?;
            let Some(next) = next else { return Ok(()) };
            let moved = join_all(records.iter().map(|record| self.move_one(record))).await;
            moved.into_iter().collect::<Result<(), _>>()?;
            if !lost.is_empty() {
                tracing::error!(offsets = ?lost, "discarding undecided transactions whose half messages are corrupt or missing");
                lost.into_iter().try_for_each(|offset| self.discard(offset))?;
            }
            debug_assert!(next > from, "every batch advances, so the move terminates");
            from = next;
        }
    }

    fn read_batch(&self, from: u64, before: u64) -> Result<MoveBatch, BrokerError> {
        let store = &self.writer.store;
        let (mut batch, mut bytes) = (MoveBatch::default(), 0);
        for offset in self.table.undecided_from(from, BATCH_MAX) {
            let position = store.queue_positions().needed_from(TRANSACTION_HALF, 0, offset);
            if position >= before || bytes >= BATCH_BYTES_MAX {
                break;
            }
            let is_intact =
                |record: &Bytes| MessageView::parse(record).is_ok_and(|half| half.verify_crc().is_ok());
            if let Some(record) = self.read_half(offset)?.filter(is_intact) {
                bytes += record.len();
                self.end_if_moved(&MessageView::parse(&record)?)?;
                batch.records.push(record);
            } else {
                // The queue of a store that RocketMQ wrote may have offsets without a message.
                if store.queue(TRANSACTION_HALF, 0)?.unit(offset)?.is_some_and(|unit| unit.is_message()) {
                    store.report_corruption(position)?;
                }
                batch.lost.push(offset);
            }
            batch.next = Some(offset + 1);
        }
        Ok(batch)
    }

    async fn move_one(&self, record: &[u8]) -> Result<(), BrokerError> {
        let half = MessageView::parse(record)?;
        let offset = half.queue_offset;
        if self.writer.purges.is_of_deleted_topic(record) {
            return self.discard(offset);
        }
        let is_parked = self.table.is_parked(offset);
        if is_parked {
            // A leader of release 0.11.0 completes an interrupted move only if the original is open.
            self.resume(offset).await?;
        }
        if !self.table.start_move_or_discard(offset) {
            return Ok(());
        }
        let properties = half.all_properties();
        let copy = MessageFields {
            prepared_transaction_offset: transaction_identity(&half),
            ..self.writer.copy_fields(&half, &properties, TRANSACTION_HALF, 0)
        };
        let stored = await_append(|done| {
            self.writer.append_with_admission(DiskAdmissionClass::Move, &copy, false, done)
        })
        .await;
        let (outcome, result) = match stored {
            Ok(put) if is_parked => return self.finish_parked_move(&half, &put).await,
            Ok(_) => return self.end_original(offset),
            Err(BrokerError::Log(error)) => classify_put(Err(error)),
            Err(error) => (AppendOutcome::Refused, Err(error)),
        };
        self.table.finish_end(offset, outcome, &result);
        result
    }

    /// Parks the copy of a half message, and then ends the original, which keeps its segment until then.
    async fn finish_parked_move(&self, half: &MessageView<'_>, copy: &PutResult) -> Result<(), BrokerError> {
        // No check or request may end the copy before the original has ended: after a crash, the original could be committed too.
        if !self.table.start_move_or_discard(copy.queue_offset) {
            return self.end_original(half.queue_offset);
        }
        let parked = self.park_copy(half, copy).await;
        let ended = self.end_original(half.queue_offset);
        // Only releases the copy: no outcome was appended for it.
        self.table.finish_end(copy.queue_offset, AppendOutcome::Refused, &Ok(()));
        parked.and(ended)
    }

    /// Ends a half message that has a copy in the log, or needs none. The caller has called `start_move_or_discard`.
    fn end_original(&self, offset: u64) -> Result<(), BrokerError> {
        let table = Arc::clone(&self.table);
        let done = on_appended(move |put| {
            let (outcome, result) = classify_put(put);
            table.finish_end(offset, outcome, &result);
        });
        let appended = self.append_op_message(offset, 0, done);
        if appended.is_err() {
            self.table.finish_end(offset, AppendOutcome::Refused, &appended);
        }
        appended
    }

    /// Completes an interrupted move: ends this half message if the log has a newer copy.
    pub(in crate::transaction) fn end_if_moved(&self, half: &MessageView<'_>) -> Result<(), BrokerError> {
        let offset = half.queue_offset;
        let is_copied = self.may_have_moved(half.physical_offset)
            && self.offset_of_copy(transaction_identity(half))?.is_some_and(|copy| copy > offset);
        if is_copied { self.discard(offset) } else { Ok(()) }
    }

    /// Ends a half message without delivering it, unless its outcome is in flight.
    pub(in crate::transaction) fn discard(&self, offset: u64) -> Result<(), BrokerError> {
        if self.table.start_move_or_discard(offset) { self.end_original(offset) } else { Ok(()) }
    }

    /// Whether a half message at this position can have a copy: none moves out of the current segment.
    pub(super) fn may_have_moved(&self, position: u64) -> bool {
        let store = &self.writer.store;
        position / store.segment_bytes() < store.applied() / store.segment_bytes()
    }

    /// The newest copy of the half message that a request names, and its offset in the half queue. May read from the disk.
    pub(super) fn find_moved_half(
        &self,
        request: &EndTransactionRequest,
    ) -> Result<Option<(Bytes, u64)>, BrokerError> {
        let header = &request.header;
        let (position, offset) =
            (unsigned(header.commit_log_offset), unsigned(header.tran_state_table_offset));
        if !self.may_have_moved(position) || planted(Bug::MovedHalfUnknown) {
            return Ok(None);
        }
        // A check response names the half message that was checked, which may itself be a copy.
        let named = self.read_half(offset)?;
        let named = named.as_deref().and_then(|record| MessageView::parse(record).ok());
        let named = named.filter(|half| half.physical_offset == position);
        let identity = named.map_or_else(|| identity(position, offset), |half| transaction_identity(&half));
        let Some(offset) = self.offset_of_copy(identity)? else { return Ok(None) };
        let Some(record) = self.read_half(offset)? else { return Ok(None) };
        let copy = MessageView::parse(&record)?;
        let is_match = copy.prepared_transaction_offset == identity
            && copy.property(names::PRODUCER_GROUP) == Some(header.producer_group.as_str())
            && half_identity::matches(&request.received.command, header, &copy);
        Ok(is_match.then_some((record, offset)))
    }

    /// The offset of the newest moved half message of a transaction, given any earlier record of it. Needs the key index.
    pub(in crate::transaction) fn offset_after_moves(
        &self,
        record: &MessageView<'_>,
    ) -> Result<Option<u64>, BrokerError> {
        let Some(key) = record.property(names::UNIQ_KEY) else { return Ok(None) };
        let query = KeyQuery { topic: TRANSACTION_HALF, key, count_max: 64, begin: 0, end: i64::MAX };
        let mut newest = None;
        for found in self.writer.store.query(&query)?.messages {
            let found = self.writer.store.with_logical_offset(found)?;
            let half = MessageView::parse(&found)?;
            let is_later_copy =
                half.prepared_transaction_offset != 0 && half.physical_offset > record.physical_offset;
            if is_later_copy && java::identity(&half) == java::identity(record) {
                newest = newest.max(Some(half.queue_offset));
            }
        }
        Ok(newest)
    }

    fn offset_of_copy(&self, identity: i64) -> Result<Option<u64>, StoreError> {
        let mut copies = self.copies.lock();
        let min = self.writer.store.min_offset(TRANSACTION_HALF, 0);
        if std::mem::replace(&mut copies.min_offset, min) != min {
            copies.newest.retain(|_, offset| *offset >= min);
        }
        while let Some(offset) = self.table.first_undecided(copies.read_until) {
            let record = self.read_half(offset)?;
            let half = record.as_deref().and_then(|record| MessageView::parse(record).ok());
            if let Some(identity @ 1..) = half.map(|half| half.prepared_transaction_offset) {
                copies.newest.insert(identity, offset);
            }
            copies.read_until = offset + 1;
        }
        Ok(copies.newest.get(&identity).copied())
    }

    /// The half message at an offset; `None` if it is deleted, or corrupt beyond repair.
    fn read_half(&self, offset: u64) -> Result<Option<Bytes>, StoreError> {
        self.writer.store.message_in_queue(TRANSACTION_HALF, 0, offset)
    }
}
