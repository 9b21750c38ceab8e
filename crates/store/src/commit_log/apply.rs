//! Makes messages visible that this store has not appended itself: a master's bytes, and the entries of a Raft group.

use std::sync::atomic::Ordering;

use protocol::message::{RecordHead, record_head};

use super::dispatch::{DispatchBatch, Fit};
use super::group_commit::end_of;
use super::log_reader::{Found, LogReader};
use super::record::Record;
use crate::consume_queue::{ConsumeQueue, Continuity};
use crate::error::StoreError;
use crate::state::{LogEnd, StoreState};

impl StoreState {
    /// Makes the messages in a master's bytes visible, up to `limit`. A record of which a part is missing waits for the rest.
    /// What is damaged on the master's disk is damaged here too, and is passed over.
    pub(super) fn apply_masters(&self, end: &mut LogEnd, limit: u64) -> Result<(), StoreError> {
        let reader = LogReader::new(&self.segments, end.position, limit);
        let mut reader = reader.over_damage().searched_to(self.searched_to.load(Ordering::Relaxed));
        self.show_log(
            end,
            &mut reader,
            &|queue| queue.set_next_offset(queue.max_offset()),
            &|_| None,
            &mut |_| true,
        )?;
        self.searched_to.store(limit, Ordering::Relaxed);
        if reader.has_other_files() {
            self.refuse_raw_from(end.position);
        }
        Ok(())
    }

    /// Makes the messages of a Raft group's log between two positions visible. `deleted_topics` returns the topics that an entry
    /// without messages deletes: their queues begin anew.
    pub(crate) fn apply_log(
        &self,
        from: u64,
        to: u64,
        deleted_topics: &dyn Fn(&[u8]) -> Option<Vec<String>>,
        is_sound: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), StoreError> {
        let mut end = self.group_commit.applying.lock();
        self.page_checksums.interrupt();
        let mut reader =
            LogReader::new(&self.segments, from, to).over_lost().logging("rebuilding the consume queues");
        // The next offsets are assigned by the leader.
        self.show_log(&mut end, &mut reader, &|_| {}, deleted_topics, is_sound)?;
        self.written.fetch_max(end.position, Ordering::AcqRel);
        self.hooks.listener.settled();
        if reader.position() < to { Err(reader.fault()) } else { Ok(()) }
    }

    /// Makes visible what a reader finds in the log, and calls `extended` with each queue that grew.
    fn show_log(
        &self,
        end: &mut LogEnd,
        reader: &mut LogReader<'_>,
        extended: &dyn Fn(&ConsumeQueue),
        deleted_topics: &dyn Fn(&[u8]) -> Option<Vec<String>>,
        is_sound: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), StoreError> {
        let mut batch = DispatchBatch::new(self, Continuity::Restored);
        let mut last = *end;
        let mut show = |batch: &mut DispatchBatch<'_>, last: LogEnd| {
            batch.finish()?;
            batch.queues().iter().for_each(|queue| extended(queue));
            *end = last;
            self.set_applied(end.position);
            batch.notify_arrivals();
            Ok::<(), StoreError>(())
        };
        reader.walk_with_changes(is_sound, &mut |found| {
            match found {
                Found::Message(record) => {
                    batch.add(record)?;
                    last = self.end_behind(&last, &end_of(record));
                    if batch.is_full() {
                        show(&mut batch, last)?;
                    }
                }
                Found::Changes { position, changes } => {
                    let topics = deleted_topics(changes);
                    batch.note_changes(position, topics.is_some());
                    if let Some(topics) = topics.filter(|topics| !topics.is_empty()) {
                        show(&mut batch, last)?;
                        self.empty_deleted(&topics, position)?;
                    }
                }
            }
            Ok(true)
        })?;
        show(&mut batch, LogEnd { position: reader.position(), ..last })
    }

    /// Empties the queues of topics that the entry at `position` deletes. A queue with messages behind it belongs to a later topic
    /// of the same name, and is whole.
    fn empty_deleted(&self, topics: &[String], position: u64) -> Result<(), StoreError> {
        let is_deleted = |queue: &ConsumeQueue| topics.iter().any(|topic| **topic == **queue.topic());
        for queue in self.queues.all(|queue| is_deleted(queue) && queue.log_end() <= position) {
            queue.restart_at(0)?;
        }
        Ok(())
    }

    /// Makes the records of `bytes`, which lie at `position` of the log, visible.
    pub(crate) fn apply(&self, position: u64, bytes: &[u8]) -> Result<Fit, StoreError> {
        let mut end = self.group_commit.applying.lock();
        let mut batch = DispatchBatch::new(self, Continuity::Demanded);
        let mut last = *end;
        let (mut at, mut is_whole) = (0, true);
        while at < bytes.len() {
            let here = position + at as u64;
            let record = Record::parse(&bytes[at..]).filter(|record| record.physical_offset == here);
            let Some(record) = record else {
                tracing::error!(position = here, "a committed entry has a record that is not a message");
                is_whole = false;
                let RecordHead::Message { len: len @ 1.. } = record_head(&bytes[at..]) else { break };
                at += len as usize;
                continue;
            };
            batch.add(&record)?;
            last = self.end_behind(&last, &end_of(&record));
            at += record.bytes.len();
        }
        batch.finish()?;
        *end = last;
        self.written.fetch_max(end.position, Ordering::AcqRel);
        self.set_applied(end.position);
        batch.notify_arrivals();
        self.hooks.listener.settled();
        self.page_checksums.add(position, bytes);
        Ok(if is_whole { batch.fit() } else { Fit::Unreadable })
    }

    /// Notes that the log was applied up to `position`, where an entry without messages ends.
    pub(crate) fn skip_to(&self, position: u64) {
        let mut end = self.group_commit.applying.lock();
        self.is_of_group.store(true, Ordering::Release);
        end.position = end.position.max(position);
        self.written.fetch_max(position, Ordering::AcqRel);
        self.set_applied(end.position);
    }
}
