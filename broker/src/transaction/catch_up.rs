//! Replays the log into the transaction table at startup, before the broker serves requests.
//!
//! A commit follows its half message in the log, so replay starts at the first undecided half message at the earliest.
//! Usually only the last seconds are missing. A replica's table is complete, unless an earlier release saved it.
//!
//! "Java" is RocketMQ's own broker, which may have used the store. Its *op messages* list the half messages that have ended.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use protocol::message::MessageView;
use protocol::topic;
use roaring::RoaringTreemap;
use store::{ConsumeQueue, MessageStore, StoreError, TimeBoundary};

use super::java::{ROCKETMQ_CHECK_GROUP, ROCKETMQ_CHECK_WINDOW_MS, identity, is_rocketmq_check_copy};
use super::op_message;
use super::table::TransactionTable;
use crate::log::{OperationError, StoreKind};
use crate::metadata::consumer_offset::OffsetTable;
use crate::request::unsigned;

/// A table this far behind the log is stale: a Java broker has used the store since, and its records are more recent.
const TABLE_LAG_BYTES_MAX: u64 = 4 << 30;
/// Java lists ended transactions within 3 s (`transactionOpBatchInterval`); this much is read again.
const OP_LIST_DELAY_MAX_MS: i64 = 10_000;

/// Brings the table up to the log of a store that was just opened.
pub(crate) fn catch_up(
    table: &TransactionTable,
    store: &Arc<MessageStore>,
    offsets: &OffsetTable,
    origin: StoreKind,
) -> Result<(), OperationError> {
    table.attach(store);
    let end = store.applied();
    if origin != StoreKind::Classic && table.is_snapshot_up_to_date() {
        table.mark_caught_up(end);
        return Ok(());
    }
    let half_queue = store.find_queue(topic::TRANSACTION_HALF, 0).filter(|queue| queue.max_offset() > 0);
    let Some(half_queue) = half_queue else {
        table.with_half_messages(|half_messages| half_messages.truncate(0));
        table.mark_caught_up(end);
        return Ok(());
    };
    let mut reader = CatchUpReader { table, store, half_queue, ended: RoaringTreemap::new() };
    match origin {
        StoreKind::Classic => {
            finish_rebuild(store)?;
            let saved = table.with_half_messages(|half_messages| half_messages.clone());
            let mut read = reader.read_classic(offsets, end);
            // Corruption in the middle of a queue shows only when it is read. Retry once for each of the two queues.
            for _ in 0..2 {
                if let Err(OperationError::Store(StoreError::QueueCorrupt { .. })) = read {
                    rebuild(store)?;
                    table.with_half_messages(|half_messages| half_messages.clone_from(&saved));
                    reader.ended.clear();
                    read = reader.read_classic(offsets, end);
                }
            }
            read?;
        }
        StoreKind::Group { classic_until } => {
            reader.load_half_messages(0, false);
            reader.read_log(table.applied_position().max(classic_until))?;
        }
    }
    table.mark_caught_up(end);
    let open = table.open_count();
    if open > 0 {
        tracing::info!(open, "loaded open transactions; their producers will get transaction checks");
    }
    Ok(())
}

/// A master's or slave's store opens before it has rebuilt the queues of a long log, as after a restore. The table needs two of
/// them now, and a failed start would restart the rebuild each time.
fn finish_rebuild(store: &MessageStore) -> Result<(), OperationError> {
    let is_unreadable =
        |name: &str| store.find_queue(name, 0).is_some_and(|queue| queue.unit(queue.min_offset()).is_err());
    if is_unreadable(topic::TRANSACTION_HALF) || is_unreadable(topic::TRANSACTION_OP_HALF) {
        rebuild(store)?;
    }
    Ok(())
}

fn rebuild(store: &MessageStore) -> Result<(), StoreError> {
    tracing::warn!("startup waits until the transaction queues are rebuilt from the log");
    store.rebuild_queues()
}

struct CatchUpReader<'a> {
    table: &'a TransactionTable,
    store: &'a Arc<MessageStore>,
    half_queue: Arc<ConsumeQueue>,
    /// Half messages whose outcome was found in the log.
    ended: RoaringTreemap,
}

impl CatchUpReader<'_> {
    /// Replays the log of a master or slave. A Java broker may have used the store since the table was saved.
    fn read_classic(&mut self, offsets: &OffsetTable, end: u64) -> Result<(), OperationError> {
        // Java has ended every half message before this one, or has written it again after it.
        let java_first = offsets.get(ROCKETMQ_CHECK_GROUP, topic::TRANSACTION_HALF, 0).map_or(0, unsigned);
        let (max, table_end) = (self.half_queue.max_offset(), self.table.applied_position());
        let shifts = self.store.offset_shifts_near(&self.half_queue, max).unwrap_or_default();
        if shifts.is_shifted() {
            // The offsets stored in some half messages differ from their queue offsets, so Java has applied op messages to
            // the wrong ones. Replay the log for the recent ones.
            let first = if table_end == 0 { shifts.resume_offset(java_first) } else { java_first };
            let since = self.last_store_time()?.unwrap_or(0) - ROCKETMQ_CHECK_WINDOW_MS;
            let recent = self.store.offset_by_time(topic::TRANSACTION_HALF, 0, since, TimeBoundary::Lower)?;
            self.load_half_messages(first.min(recent).min(max), true);
            self.read_log(0)?;
            return self.end_superseded_java_copies(0);
        }
        let known_until = self.load_half_messages(java_first.min(max), true);
        let is_written_by_java = table_end == 0 || end.saturating_sub(table_end) > TABLE_LAG_BYTES_MAX;
        let from =
            if is_written_by_java { table_end.max(self.read_new_op_messages(offsets)?) } else { table_end };
        self.read_log(from)?;
        self.end_superseded_java_copies(known_until)
    }

    fn last_store_time(&self) -> Result<Option<i64>, OperationError> {
        let Some((_, last)) = self.store.last_message()? else { return Ok(None) };
        Ok(Some(MessageView::parse(&last)?.store_timestamp))
    }

    /// Marks every half message from `first` on as open, until the log shows its outcome. Returns the first offset that the
    /// table did not know. A replica keeps half messages that expired on its own disk: only its leader removes them.
    fn load_half_messages(&self, first: u64, is_classic: bool) -> u64 {
        let (min, max) = (self.half_queue.min_offset(), self.half_queue.max_offset());
        let known_until = self.table.with_half_messages(|half_messages| {
            // Drop half messages lost in a power cut.
            half_messages.truncate(max);
            let known_until = half_messages.next_offset();
            // Half messages that an operator can still resume stay known.
            if known_until == 0 || is_classic {
                half_messages.remove_before(if known_until == 0 { min.max(first) } else { min });
            }
            half_messages.record_arrival(max - 1);
            known_until
        });
        if is_classic {
            self.park_by_recent_copies(first);
            self.table.with_half_messages(|half_messages| half_messages.remove_open_before(first));
        }
        known_until
    }

    /// *Parks* (stops checking) the open half messages whose copies in TRANS_CHECK_MAX_TIME_TOPIC are newer than the saved table.
    ///
    /// For an open half message before Java's offset, a copy of any age counts: either a slave saved that offset before
    /// its own table, or an operator has just resumed the checks.
    fn park_by_recent_copies(&self, java_first: u64) {
        let Some(&first) = self.table.open_from(0, 1).first() else {
            return;
        };
        let Some(copies) = self.store.find_queue(topic::TRANSACTION_CHECK_MAX_TIME, 0) else { return };
        let known_until = if first < java_first { 0 } else { self.table.applied_position() };
        let start = self.position_of(first).max(known_until);
        let units = (copies.min_offset()..copies.max_offset()).rev().filter_map(|at| copies.unit(at).ok()?);
        for unit in units.filter(|unit| unit.is_message()).take_while(|unit| unit.physical_offset >= start) {
            self.table.park_original_of_copy(unit.physical_offset);
        }
    }

    fn position_of(&self, half: u64) -> u64 {
        self.store.queue_positions().needed_from(topic::TRANSACTION_HALF, 0, half)
    }

    /// Replays the log from `from` on, as far as it can affect open half messages. For parked ones, it replays what the
    /// table has not applied.
    fn read_log(&mut self, from: u64) -> Result<(), OperationError> {
        let after = |offsets: Vec<u64>, from: u64| Some(self.position_of(*offsets.first()?).max(from));
        let first_open = after(self.table.open_from(0, 1), from);
        let first_parked = after(self.table.parked_from(0, 1), self.table.applied_position());
        let store = Arc::clone(self.store);
        if let Some(position) =
            first_open.into_iter().chain(first_parked).min().filter(|at| *at < store.applied())
        {
            store.messages_since(position, &mut |record| self.read(record))?;
        }
        Ok(())
    }

    fn read(&mut self, record: &[u8]) {
        let Ok(message) = MessageView::parse(record) else { return };
        if let Some(position) = message.committed_half_offset() {
            self.ended.extend(self.table.record_commit(position));
        }
        if message.topic == topic::TRANSACTION_OP_HALF {
            for offset in op_message::ended_offsets(self.store, &message) {
                self.table.record_end(offset);
                self.ended.insert(offset);
            }
        }
    }

    /// Reads the op messages that Java has not processed yet. They cover everything that ended before the returned
    /// position.
    fn read_new_op_messages(&mut self, offsets: &OffsetTable) -> Result<u64, OperationError> {
        let (store, name) = (self.store, topic::TRANSACTION_OP_HALF);
        let Some(queue) = store.find_queue(name, 0) else { return Ok(0) };
        let (min, max) = (queue.min_offset(), queue.max_offset());
        let known = offsets.get(ROCKETMQ_CHECK_GROUP, name, 0).map_or(0, unsigned);
        self.read_op_messages(known.clamp(min, max)..max)?;
        let Some(last) = self.last_store_time()? else { return Ok(0) };
        let recent = store.offset_by_time(name, 0, last - OP_LIST_DELAY_MAX_MS, TimeBoundary::Lower)?;
        let Some(before) = recent.checked_sub(1).filter(|before| *before >= min) else { return Ok(0) };
        Ok(queue.unit(before)?.map_or(0, |unit| unit.physical_offset))
    }

    fn read_op_messages(&mut self, offsets: Range<u64>) -> Result<(), OperationError> {
        for offset in offsets {
            if let Some(record) = self.store.message_in_queue(topic::TRANSACTION_OP_HALF, 0, offset)? {
                self.read(&record);
            }
        }
        Ok(())
    }

    /// A Java broker rewrites a half message whenever it checks it or postpones the check, and lists its end up to 3 s
    /// late. The newest copy represents the transaction, and an outcome of any copy ends it.
    fn end_superseded_java_copies(&mut self, known_until: u64) -> Result<(), OperationError> {
        let open = self.table.open_from(0, usize::MAX);
        if open.last().is_none_or(|last| *last < known_until) {
            return Ok(());
        }
        // The open half messages of each transaction, the oldest first, and whether each is a copy.
        let mut by_key: HashMap<(String, i64), Vec<(u64, bool)>> = HashMap::new();
        let mut oldest_ms = i64::MAX;
        for offset in open {
            self.with_half_message(offset, |half, key| {
                by_key.entry(key).or_default().push((offset, is_rocketmq_check_copy(half)));
                if is_rocketmq_check_copy(half) {
                    oldest_ms = oldest_ms.min(half.born_timestamp);
                }
            })?;
        }
        for copies in by_key.values() {
            let newest =
                copies.iter().rposition(|(_, is_rocketmq_check_copy)| *is_rocketmq_check_copy).unwrap_or(0);
            copies[..newest].iter().for_each(|(offset, _)| self.table.record_end(*offset));
        }
        // Java may have processed the op message that ended the original, but not yet the copy.
        if let Some(op_queue) =
            self.store.find_queue(topic::TRANSACTION_OP_HALF, 0).filter(|_| oldest_ms < i64::MAX)
        {
            let since = oldest_ms.saturating_sub(OP_LIST_DELAY_MAX_MS);
            let first = self.store.offset_by_time(op_queue.topic(), 0, since, TimeBoundary::Lower)?;
            self.read_op_messages(first..op_queue.max_offset())?;
        }
        for ended in &self.ended {
            self.with_half_message(ended, |half, key| {
                let same = by_key.get(&key).into_iter().flatten();
                same.filter(|(offset, is_open_copy)| {
                    *is_open_copy || (is_rocketmq_check_copy(half) && *offset < ended)
                })
                .for_each(|(offset, _)| self.table.record_end(*offset));
            })?;
        }
        Ok(())
    }

    fn with_half_message(
        &self,
        offset: u64,
        read: impl FnOnce(&MessageView<'_>, (String, i64)),
    ) -> Result<(), OperationError> {
        let Some(record) = self.store.message_in_queue(topic::TRANSACTION_HALF, 0, offset)? else {
            return Ok(());
        };
        let half = MessageView::parse(&record)?;
        if let Some(key) = identity(&half) {
            read(&half, key);
        }
        Ok(())
    }
}
