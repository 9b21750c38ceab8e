//! Dispatches (enqueues and indexes) what this store did not append itself: a master's bytes on a slave, and Raft entries.

use std::sync::atomic::Ordering;

use protocol::message::{RecordHead, record_head};

use super::group_commit::log_end_after_record;
use crate::commit_log::StoredRecord;
use crate::commit_log::dispatch::{DispatchBatch, DispatchResult};
use crate::commit_log::{LogItem, LogReader};
use crate::consume_queue::{ConsumeQueue, OffsetSource};
use crate::error::StoreError;
use crate::state::{LogEnd, StoreState};

impl StoreState {
    /// Dispatches a master's bytes up to `limit`. A partial record waits for its rest. Corruption copied from the
    /// master's disk is skipped.
    pub(crate) fn apply_raw(&self, end: &mut LogEnd, limit: u64) -> Result<(), StoreError> {
        let reader = LogReader::new(&self.segments, end.position, limit);
        let mut reader = reader.skip_corrupt().scanned_to(self.scanned_to.load(Ordering::Relaxed));
        self.dispatch_log(
            end,
            &mut reader,
            &|queue| queue.set_next_offset(queue.max_offset()),
            // A master's log has no metadata entries, and needs no extra verification.
            &|_| None,
            &mut |_| true,
        )?;
        self.scanned_to.store(limit, Ordering::Relaxed);
        if reader.has_segment_size_mismatch() {
            self.reject_master_bytes_from(end.position);
        }
        Ok(())
    }

    /// Makes the messages of a Raft group's log between two positions visible. `deleted_topics` returns the topics that an entry
    /// without messages deletes: their queues restart at offset 0.
    pub(crate) fn apply_log(
        &self,
        from: u64,
        to: u64,
        deleted_topics: &dyn Fn(&[u8]) -> Option<Vec<String>>,
        is_intact: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), StoreError> {
        let mut end = self.group_commit.applying.lock();
        self.page_checksums.interrupt();
        let mut reader = LogReader::new(&self.segments, from, to)
            .repair_or_skip_corrupt()
            .with_progress_log("rebuilding the consume queues");
        // The next offsets are assigned by the leader.
        self.dispatch_log(&mut end, &mut reader, &|_| {}, deleted_topics, is_intact)?;
        self.written.fetch_max(end.position, Ordering::AcqRel);
        self.hooks.listener.on_batch_end();
        if reader.position() < to { Err(reader.stop_error()) } else { Ok(()) }
    }

    /// Dispatches what `reader` finds, and calls `on_extended` for each queue that grew.
    fn dispatch_log(
        &self,
        end: &mut LogEnd,
        reader: &mut LogReader<'_>,
        on_extended: &dyn Fn(&ConsumeQueue),
        deleted_topics: &dyn Fn(&[u8]) -> Option<Vec<String>>,
        is_intact: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), StoreError> {
        let mut batch = DispatchBatch::new(self, OffsetSource::LogScan);
        let mut last = *end;
        let mut publish = |batch: &mut DispatchBatch<'_>, last: LogEnd| {
            batch.finish()?;
            batch.queues().iter().for_each(|queue| on_extended(queue));
            *end = last;
            self.set_applied(end.position);
            batch.notify_arrivals();
            Ok::<(), StoreError>(())
        };
        reader.walk_with_changes(is_intact, &mut |item| {
            match item {
                LogItem::Message(record) => {
                    batch.add(record)?;
                    last = self.advance_log_end(&last, &log_end_after_record(record));
                    if batch.is_full() {
                        publish(&mut batch, last)?;
                    }
                }
                LogItem::Changes { position, changes } => {
                    let topics = deleted_topics(changes);
                    batch.record_metadata_entry(position, topics.is_some());
                    if let Some(topics) = topics.filter(|topics| !topics.is_empty()) {
                        publish(&mut batch, last)?;
                        self.clear_deleted_queues(&topics, position)?;
                    }
                }
            }
            Ok(true)
        })?;
        publish(&mut batch, LogEnd { position: reader.position(), ..last })
    }

    /// Empties the queues of topics that the entry at `position` deletes. A queue with later messages belongs to a
    /// recreated topic and is kept.
    fn clear_deleted_queues(&self, topics: &[String], position: u64) -> Result<(), StoreError> {
        let is_deleted = |queue: &ConsumeQueue| topics.iter().any(|topic| **topic == **queue.topic());
        for queue in self.queues.filter(|queue| is_deleted(queue) && queue.log_end() <= position) {
            queue.restart_at(0)?;
        }
        Ok(())
    }

    /// Makes the records of `bytes`, which lie at `position` of the log, visible.
    pub(crate) fn apply(&self, position: u64, bytes: &[u8]) -> Result<DispatchResult, StoreError> {
        let mut end = self.group_commit.applying.lock();
        let mut batch = DispatchBatch::new(self, OffsetSource::RaftLeader);
        let mut last = *end;
        let (mut at, mut is_readable) = (0, true);
        while at < bytes.len() {
            let record_position = position + at as u64;
            let record =
                StoredRecord::parse(&bytes[at..]).filter(|record| record.physical_offset == record_position);
            let Some(record) = record else {
                tracing::error!(
                    position = record_position,
                    "a committed entry contains an invalid message record"
                );
                is_readable = false;
                let RecordHead::Message { len: len @ 1.. } = record_head(&bytes[at..]) else { break };
                at += len as usize;
                continue;
            };
            batch.add(&record)?;
            last = self.advance_log_end(&last, &log_end_after_record(&record));
            at += record.bytes.len();
        }
        batch.finish()?;
        *end = last;
        self.written.fetch_max(end.position, Ordering::AcqRel);
        self.set_applied(end.position);
        batch.notify_arrivals();
        self.hooks.listener.on_batch_end();
        self.page_checksums.add(position, bytes);
        Ok(if is_readable { batch.result() } else { DispatchResult::Unreadable })
    }

    /// Advances the applied position past an entry without messages.
    pub(crate) fn skip_to(&self, position: u64) {
        let mut end = self.group_commit.applying.lock();
        self.is_raft_log.store(true, Ordering::Release);
        end.position = end.position.max(position);
        self.written.fetch_max(position, Ordering::AcqRel);
        self.set_applied(end.position);
    }
}
