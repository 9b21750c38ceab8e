//! Brings the transaction table up to date at a start, before the broker serves requests: the log may have more than the table.
//!
//! A commit lies after its half message in the log, so the log is read from the first undecided half message at the earliest. Usually
//! the table lacks only the last seconds. A replica's table lacks nothing, unless an earlier release saved it.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use protocol::message::MessageView;
use protocol::topic;
use roaring::RoaringTreemap;
use store::{Boundary, ConsumeQueue, MessageStore, StoreError};

use super::java::{GIVEN_UP_WITHIN_MS, GROUP, identity, is_copy};
use super::op_message;
use super::table::TransactionTable;
use crate::consumer_offset::OffsetTable;
use crate::log::{OperationError, StoreOrigin};
use crate::request::unsigned;

/// A table that is this much older than the log is outdated: a Java broker has used the store since, and its records say more.
const OWN_BYTES_MAX: u64 = 4 << 30;
/// Java lists ended transactions within 3 s (`transactionOpBatchInterval`); this much is read again.
const LISTED_WITHIN_MS: i64 = 10_000;

/// Brings the table up to the log of a store that was just opened.
pub(crate) fn catch_up(
    table: &TransactionTable,
    store: &Arc<MessageStore>,
    offsets: &OffsetTable,
    origin: StoreOrigin,
) -> Result<(), OperationError> {
    table.attach(store);
    let end = store.applied();
    if origin != StoreOrigin::Classic && table.is_in_step() {
        table.caught_up(end);
        return Ok(());
    }
    let half_queue = store.find_queue(topic::TRANSACTION_HALF, 0).filter(|queue| queue.max_offset() > 0);
    let Some(half_queue) = half_queue else {
        table.with_halves(|halves| halves.cut(0));
        table.caught_up(end);
        return Ok(());
    };
    let mut reading = Reading { table, store, half_queue, ended: RoaringTreemap::new() };
    match origin {
        StoreOrigin::Classic => {
            finish_rebuild(store)?;
            let saved = table.with_halves(|halves| halves.clone());
            let mut read = reading.read_classic(offsets, end);
            // Damage in the middle of a queue shows only when it is read, and there are two queues.
            for _ in 0..2 {
                if let Err(OperationError::Store(StoreError::QueueDamaged { .. })) = read {
                    rebuild(store)?;
                    table.with_halves(|halves| halves.clone_from(&saved));
                    reading.ended.clear();
                    read = reading.read_classic(offsets, end);
                }
            }
            read?;
        }
        StoreOrigin::Group { classic_until } => {
            reading.know_half_messages(0, false);
            reading.read_log(table.followed().max(classic_until))?;
        }
    }
    table.caught_up(end);
    let open = table.open();
    if open > 0 {
        tracing::info!(open, "open transactions loaded; checking back with their producers");
    }
    Ok(())
}

/// A classic store opens before it has rebuilt the queues of a long log, as after a restore. The table needs two of them now, and a
/// start that failed would begin the rebuild anew each time.
fn finish_rebuild(store: &MessageStore) -> Result<(), OperationError> {
    let is_unreadable =
        |name: &str| store.find_queue(name, 0).is_some_and(|queue| queue.unit(queue.min_offset()).is_err());
    if is_unreadable(topic::TRANSACTION_HALF) || is_unreadable(topic::TRANSACTION_OP_HALF) {
        rebuild(store)?;
    }
    Ok(())
}

fn rebuild(store: &MessageStore) -> Result<(), StoreError> {
    tracing::warn!("the start waits until the queues of transactions are rebuilt from the log");
    store.rebuild_queues()
}

struct Reading<'a> {
    table: &'a TransactionTable,
    store: &'a Arc<MessageStore>,
    half_queue: Arc<ConsumeQueue>,
    /// Half messages whose outcome was found in the log.
    ended: RoaringTreemap,
}

impl Reading<'_> {
    /// A Java broker may have used the store since we wrote our table.
    fn read_classic(&mut self, offsets: &OffsetTable, end: u64) -> Result<(), OperationError> {
        // Java has ended every half message before this one, or has written it again after it.
        let java_first = offsets.get(GROUP, topic::TRANSACTION_HALF, 0).map_or(0, unsigned);
        let (max, followed) = (self.half_queue.max_offset(), self.table.followed());
        let shifts = self.store.shifts_around(&self.half_queue, max).unwrap_or_default();
        if shifts.is_shifted() {
            // Java has taken some of its own lists for those of other half messages. So the log decides about the recent ones.
            let first = if followed == 0 { shifts.continued(java_first) } else { java_first };
            let since = self.last_store_time()?.unwrap_or(0) - GIVEN_UP_WITHIN_MS;
            let recent = self.store.offset_by_time(topic::TRANSACTION_HALF, 0, since, Boundary::Lower)?;
            self.know_half_messages(first.min(recent).min(max), true);
            self.read_log(0)?;
            return self.end_copies(0);
        }
        let seen = self.know_half_messages(java_first.min(max), true);
        let is_java_s = followed == 0 || end.saturating_sub(followed) > OWN_BYTES_MAX;
        let from = if is_java_s { followed.max(self.read_new_lists(offsets)?) } else { followed };
        self.read_log(from)?;
        self.end_copies(seen)
    }

    fn last_store_time(&self) -> Result<Option<i64>, OperationError> {
        let Some((_, last)) = self.store.last_message()? else { return Ok(None) };
        Ok(Some(MessageView::parse(&last)?.store_timestamp))
    }

    /// Marks every half message in the queue from `first` on as open, until the log shows its outcome. Returns the offset before
    /// which the table knew them. A replica does not forget those that have expired on its own disk: its leader decides that.
    fn know_half_messages(&self, first: u64, is_classic: bool) -> u64 {
        let (min, max) = (self.half_queue.min_offset(), self.half_queue.max_offset());
        let seen = self.table.with_halves(|halves| {
            // A power cut took the half messages after this.
            halves.cut(max);
            let seen = halves.next();
            // Half messages that an operator can still resume stay known.
            if seen == 0 || is_classic {
                halves.forget_before(if seen == 0 { min.max(first) } else { min });
            }
            halves.arrived(max - 1);
            seen
        });
        if is_classic {
            self.park_copied(first);
            self.table.with_halves(|halves| halves.superseded_before(first));
        }
        seen
    }

    /// Parks the open half messages whose copies in TRANS_CHECK_MAX_TIME_TOPIC are newer than the saved table.
    ///
    /// An open half message before Java's offset is not superseded if it has a copy of any age. A slave has saved that offset before
    /// its own table, or an operator has just resumed the checks.
    fn park_copied(&self, java_first: u64) {
        let Some(&first) = self.table.open_from(0, 1).first() else {
            return;
        };
        let Some(copies) = self.store.find_queue(topic::TRANSACTION_CHECK_MAX_TIME, 0) else { return };
        let known_until = if first < java_first { 0 } else { self.table.followed() };
        let begin = self.position_of(first).max(known_until);
        let units = (copies.min_offset()..copies.max_offset()).rev().filter_map(|at| copies.unit(at).ok()?);
        for unit in units.filter(|unit| unit.is_message()).take_while(|unit| unit.physical_offset >= begin) {
            self.table.follow_copy(unit.physical_offset);
        }
    }

    fn position_of(&self, half: u64) -> u64 {
        self.store.queue_positions().needed_from(topic::TRANSACTION_HALF, 0, half)
    }

    /// Reads the log from `from` on, as far as it can concern open half messages. Parked ones need the part that the table lacks.
    fn read_log(&mut self, from: u64) -> Result<(), OperationError> {
        let after = |halves: Vec<u64>, from: u64| Some(self.position_of(*halves.first()?).max(from));
        let of_open = after(self.table.open_from(0, 1), from);
        let of_parked = after(self.table.parked_from(0, 1), self.table.followed());
        let store = Arc::clone(self.store);
        if let Some(position) = of_open.into_iter().chain(of_parked).min().filter(|at| *at < store.applied())
        {
            store.messages_since(position, &mut |record| self.read(record))?;
        }
        Ok(())
    }

    fn read(&mut self, record: &[u8]) {
        let Ok(message) = MessageView::parse(record) else { return };
        if let Some(position) = message.committed_half() {
            self.ended.extend(self.table.committed(position));
        }
        if message.topic == topic::TRANSACTION_OP_HALF {
            for offset in op_message::ended(self.store, &message) {
                self.table.ended(offset);
                self.ended.insert(offset);
            }
        }
    }

    /// Reads the lists of ended transactions that Java has not processed yet. They contain everything that ended before the
    /// returned position.
    fn read_new_lists(&mut self, offsets: &OffsetTable) -> Result<u64, OperationError> {
        let (store, name) = (self.store, topic::TRANSACTION_OP_HALF);
        let Some(queue) = store.find_queue(name, 0) else { return Ok(0) };
        let (min, max) = (queue.min_offset(), queue.max_offset());
        let known = offsets.get(GROUP, name, 0).map_or(0, unsigned);
        self.read_lists(known.clamp(min, max)..max)?;
        let Some(last) = self.last_store_time()? else { return Ok(0) };
        let recent = store.offset_by_time(name, 0, last - LISTED_WITHIN_MS, Boundary::Lower)?;
        let Some(before) = recent.checked_sub(1).filter(|before| *before >= min) else { return Ok(0) };
        Ok(queue.unit(before)?.map_or(0, |unit| unit.physical_offset))
    }

    fn read_lists(&mut self, offsets: Range<u64>) -> Result<(), OperationError> {
        for offset in offsets {
            if let Some(record) = self.store.message_in_queue(topic::TRANSACTION_OP_HALF, 0, offset)? {
                self.read(&record);
            }
        }
        Ok(())
    }

    /// A Java broker writes a half message again whenever it checks back, or may not do so yet, and lists its end up to 3 s late.
    /// The newest copy represents the transaction, and the outcome of any copy has ended it.
    fn end_copies(&mut self, seen: u64) -> Result<(), OperationError> {
        let open = self.table.open_from(0, usize::MAX);
        if open.last().is_none_or(|last| *last < seen) {
            return Ok(());
        }
        // The open half messages of each transaction, the oldest first, and whether each is a copy.
        let mut by_key: HashMap<(String, i64), Vec<(u64, bool)>> = HashMap::new();
        let mut oldest_ms = i64::MAX;
        for offset in open {
            self.with_half(offset, |half, key| {
                by_key.entry(key).or_default().push((offset, is_copy(half)));
                if is_copy(half) {
                    oldest_ms = oldest_ms.min(half.born_timestamp);
                }
            })?;
        }
        for halves in by_key.values() {
            let newest = halves.iter().rposition(|(_, is_copy)| *is_copy).unwrap_or(0);
            halves[..newest].iter().for_each(|(offset, _)| self.table.ended(*offset));
        }
        // Java may have processed the list that ended the original, and still has the copy before it.
        if let Some(lists) =
            self.store.find_queue(topic::TRANSACTION_OP_HALF, 0).filter(|_| oldest_ms < i64::MAX)
        {
            let since = oldest_ms.saturating_sub(LISTED_WITHIN_MS);
            let first = self.store.offset_by_time(lists.topic(), 0, since, Boundary::Lower)?;
            self.read_lists(first..lists.max_offset())?;
        }
        for ended in &self.ended {
            self.with_half(ended, |half, key| {
                let same = by_key.get(&key).into_iter().flatten();
                same.filter(|(offset, is_open_copy)| *is_open_copy || (is_copy(half) && *offset < ended))
                    .for_each(|(offset, _)| self.table.ended(*offset));
            })?;
        }
        Ok(())
    }

    fn with_half(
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
