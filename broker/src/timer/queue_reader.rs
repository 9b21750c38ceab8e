//! Reads the queue of `rmq_sys_wheel_timer` into the timer store, on every broker that has the log.
//!
//! Always true: the timer store has the state of the queue up to the offset that was read. Its files can always be
//! rebuilt from the queue, which holds every waiting message. They hold nothing that a power cut can take from the log.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Bug, Disk, planted};
use protocol::MessageError;
use protocol::message::MessageView;
use protocol::topic::TIMER;
use store::{MessageStore, ReadRequest, ReadResult, StoreError};
use timer::{Delivered, LogRange, TimerError, TimerStore};

use super::entry::{Entry, Note, fingerprint, fingerprint_before};
use super::progress::TimerProgress;
use crate::error::BrokerError;
use crate::message::end_of_second;

/// The most messages of one read; the store's own limits may be lower.
pub(super) const READ_MAX: usize = 512;

/// The timers, and the offset up to which the queue was read.
#[derive(Debug)]
pub(super) struct QueueReader {
    pub(super) timers: TimerStore,
    messages: Arc<MessageStore>,
    progress: Arc<TimerProgress>,
    /// Messages that are due up to this time may be in delivery: a recall of them comes too late.
    pub(super) handed_over_ms: i64,
    /// What a RocketMQ broker has delivered. That can be days of POP's records, so it is not stored first and forgotten later.
    pub(super) delivered_at_rocketmq: Option<Delivered>,
}

/// The position in the timer store after the message at this queue offset. Each message has two positions.
pub(super) fn position_behind(queue_offset: u64) -> u64 {
    2 * (queue_offset + 1)
}

/// Reads messages of the timers' queue.
pub(super) fn read_queue(
    store: &MessageStore,
    queue_offset: u64,
    count_max: usize,
) -> Result<ReadResult, StoreError> {
    store.read(&ReadRequest {
        topic: TIMER,
        queue_id: 0,
        queue_offset,
        count_max,
        bytes_max: None,
        tags: None,
        properties: None,
    })
}

impl QueueReader {
    /// Opens the files, or starts with empty ones when they are unusable.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        directory: PathBuf,
        messages: Arc<MessageStore>,
        progress: Arc<TimerProgress>,
    ) -> Result<Self, TimerError> {
        let open = || TimerStore::open(Arc::clone(disk), directory.clone(), TimerStore::JOURNAL_BYTES);
        let mut timers = match open() {
            Err(error) if error.is_manifest_lost() => {
                tracing::error!(%error, "the timer files are unusable; rebuilding them from the log");
                let removed = disk.remove_dir_all(&directory);
                removed.map_err(|error| disk::DiskError::io("remove", &directory, error))?;
                open()
            }
            other => other,
        }?;
        timers.compare_by(fingerprint);
        if !planted(Bug::TimersOutliveLog) {
            let log = Arc::clone(&messages);
            timers.write_after(move || {
                log.sync_visible().map_err(|error| {
                    let kind = if error.is_full() { ErrorKind::StorageFull } else { ErrorKind::Other };
                    disk::DiskError::io("sync the log before", &directory, std::io::Error::new(kind, error))
                })
            });
        }
        tracing::info!(waiting = timers.waiting(), "pending timers loaded");
        Ok(Self { timers, messages, progress, handed_over_ms: i64::MIN, delivered_at_rocketmq: None })
    }

    /// The next queue offset to read.
    pub(super) fn next_offset(&self) -> u64 {
        self.timers.position() / 2
    }

    /// Whether the queue holds every waiting message, itself or as a copy. The timer store holds more after the retention of
    /// a slave, or of an earlier release.
    pub(super) fn is_log_complete(&self) -> bool {
        self.messages.min_offset(TIMER, 0) <= self.timers.range().complete_from
    }

    /// Notes that the part of the queue that was read is no longer needed, if none of its messages waits.
    pub(super) fn release_if_empty(&mut self) -> Result<(), TimerError> {
        let (range, complete_from) = (self.timers.range(), self.next_offset());
        let is_rebuilt = self.timers.damaged_bytes() > 0 && self.is_log_complete();
        if self.timers.waiting() > 0 || is_rebuilt || range.complete_from >= complete_from {
            return Ok(());
        }
        self.timers.pass(self.timers.position(), LogRange { complete_from, ..range })
    }

    /// Reads the queue again when some waiting messages were damaged on the disk; returns whether it does.
    pub(super) fn make_whole(&mut self, damaged_bytes: u64) -> Result<bool, TimerError> {
        if damaged_bytes == 0 || !self.is_log_complete() {
            return Ok(false);
        }
        tracing::error!(damaged_bytes, "rebuilding corrupt timers from the log");
        self.begin_anew()?;
        Ok(true)
    }

    /// Clears the timers and reads the queue from its beginning.
    pub(super) fn begin_anew(&mut self) -> Result<(), TimerError> {
        let from = self.messages.min_offset(TIMER, 0);
        tracing::info!(from, next = self.next_offset(), "rebuilding the timers from the log");
        self.timers.clear(2 * from, LogRange { began: 2 * from, complete_from: from })
    }

    /// Reads some new messages; returns whether there are more. `has_floor` says that the log has deleted no message while it waited.
    pub(super) fn read(&mut self, leads: bool, has_floor: bool) -> Result<bool, BrokerError> {
        let (min, max) = (self.messages.min_offset(TIMER, 0), self.messages.max_offset(TIMER, 0));
        if self.next_offset() < min {
            self.pass_deleted(min, has_floor)?;
        } else if 2 * min < self.timers.range().began
            && self.next_offset() <= max
            && self.messages.message_in_queue(TIMER, 0, min)?.is_some()
        {
            // An incomplete replica has fetched earlier messages.
            self.begin_anew()?;
        }
        let next = self.next_offset();
        if next >= max {
            return Ok(false);
        }
        let mut read = read_queue(&self.messages, next, READ_MAX)?;
        if self.take_all(&read.slices, leads)?.is_some() {
            // A damaged message is skipped alone.
            read = read_queue(&self.messages, self.next_offset(), 1)?;
            if let Some(error) = self.take_all(&read.slices, leads)? {
                let offset = self.next_offset();
                self.messages.report_damage(self.messages.queue_positions().needed_from(TIMER, 0, offset))?;
                tracing::error!(offset, %error, "skipping a corrupt message in {TIMER}");
            }
        }
        self.pass(read.next_begin_offset)?;
        self.progress.note_read(self.next_offset());
        Ok(read.next_begin_offset > next && read.next_begin_offset < max)
    }

    /// Handles messages that the log deleted before they were read here. Usually the log has copies of all waiting messages, and
    /// is read from its beginning: the deleted part may have recalled or delivered any timer. Otherwise the timers keep what they have.
    fn pass_deleted(&mut self, min: u64, has_floor: bool) -> Result<(), BrokerError> {
        if has_floor || self.has_copies_behind(min)? {
            return Ok(self.begin_anew()?);
        }
        let next = self.next_offset();
        tracing::error!(next, min, "retention deleted delayed messages before they were scheduled");
        Ok(self.timers.pass(2 * min, LogRange { began: 2 * min, complete_from: 0 })?)
    }

    /// Whether the queue from this offset on holds every waiting message.
    fn has_copies_behind(&self, min: u64) -> Result<bool, BrokerError> {
        let (mut next, max) = (min, self.messages.max_offset(TIMER, 0));
        while next < max {
            let read = read_queue(&self.messages, next, READ_MAX)?;
            let messages = read.slices.iter().flat_map(|slice| MessageView::iter(slice)).flatten();
            let mut notes = messages.filter_map(|message| Entry::of(&message));
            if notes.any(|entry| matches!(entry, Entry::Note(Note::Copied { from }) if from >= min)) {
                return Ok(true);
            }
            next = read.next_begin_offset.max(next + 1);
        }
        Ok(false)
    }

    /// Takes messages of the queue up to the first damaged one, and returns the error of that one.
    fn take_all(&mut self, slices: &[Bytes], leads: bool) -> Result<Option<MessageError>, TimerError> {
        let mut next = self.next_offset();
        for message in slices.iter().flat_map(|slice| MessageView::iter(slice)) {
            let sound = message.and_then(|message| message.verify_crc().map(|()| message));
            let message = match sound {
                Ok(message) => message,
                Err(error) => return self.pass(next).map(|()| Some(error)),
            };
            if leads || !planted(Bug::TimersUnread) {
                self.take(&message)?;
            }
            next = message.queue_offset + 1;
        }
        Ok(None)
    }

    /// Moves on to this offset, whatever the queue held before it.
    fn pass(&mut self, next: u64) -> Result<(), TimerError> {
        if self.next_offset() < next { self.timers.pass(2 * next, self.timers.range()) } else { Ok(()) }
    }

    fn take(&mut self, message: &MessageView<'_>) -> Result<(), TimerError> {
        let (timers, position) = (&mut self.timers, position_behind(message.queue_offset));
        let is_delivered = |due_ms| {
            self.delivered_at_rocketmq.is_some_and(|known| due_ms <= known.due_ms && position <= known.seen)
        };
        match Entry::of(message) {
            Some(Entry::Waits { due_ms, .. }) if is_delivered(due_ms) => Ok(()),
            Some(Entry::Waits { due_ms, key }) => {
                self.progress.count_came();
                timers.add(position, due_ms, key.as_bytes(), message.bytes)
            }
            Some(Entry::Again { due_ms, key }) => {
                timers.cancel_one(
                    position - 1,
                    due_ms,
                    key.as_bytes(),
                    &fingerprint_before(message.bytes, 1),
                )?;
                timers.add(position, due_ms, key.as_bytes(), message.bytes)
            }
            // A broker that has read the queue since the first one already has it.
            Some(Entry::Copy { origin, due_ms, key }) if origin <= timers.range().began => {
                timers.add_copy(origin, due_ms, key.as_bytes(), message.bytes)
            }
            Some(Entry::Copy { .. }) => Ok(()),
            Some(Entry::Recall { due_ms, key }) => {
                if due_ms <= self.handed_over_ms {
                    self.progress.note_late(message.queue_offset);
                }
                // A handle from a RocketMQ broker names any time within the second.
                timers.cancel(position - 1, end_of_second(due_ms), key.as_bytes())?;
                timers.cancel(position, due_ms, key.as_bytes())
            }
            Some(Entry::Note(Note::Delivered { due_ms, position, seen })) => {
                timers.forget(Delivered { due_ms, position, seen })
            }
            Some(Entry::Note(Note::Copied { from })) => {
                let LogRange { began, complete_from } = timers.range();
                let began = if began <= 2 * from { 0 } else { began };
                timers.pass(position, LogRange { began, complete_from: from.max(complete_from) })
            }
            None => {
                let queue_offset = message.queue_offset;
                tracing::warn!(queue_offset, "skipping a message in {TIMER} that has no delivery time");
                Ok(())
            }
        }
    }
}
