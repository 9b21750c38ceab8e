//! Reads the queue of `rmq_sys_wheel_timer` into the timer store, on every broker that has the log.
//!
//! Invariant: the timer store reflects the queue up to the read offset. Its files can always be rebuilt from the queue,
//! which holds every pending message from offset `complete_from` on. They never get ahead of the flushed log. Timers up to
//! position `rebuilt_from` predate the last rebuild, and are known only from copies.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Bug, Disk, planted};
use protocol::MessageError;
use protocol::message::MessageView;
use protocol::topic::TIMER;
use store::{MessageStore, ReadRequest, ReadResult, StoreError};
use timer::{DeliveredRange, LogRange, TimerError, TimerStore};

use super::entry::{ProgressRecord, TimerEntry, fingerprint, fingerprint_before_rolls};
use super::progress::TimerProgress;
use crate::error::BrokerError;
use crate::produce::ceil_to_second;

/// The most messages of one read; the store's own limits may be lower.
pub(super) const READ_MAX: usize = 512;

/// The timers, and the offset up to which the queue was read.
#[derive(Debug)]
pub(super) struct TimerQueueReader {
    pub(super) timers: TimerStore,
    messages: Arc<MessageStore>,
    progress: Arc<TimerProgress>,
    /// Messages that are due up to this time may be being delivered, so a recall comes too late.
    pub(super) in_delivery_until_ms: i64,
    /// What a RocketMQ broker has delivered. That can be days of its POP checkpoints, so none of it is stored.
    pub(super) delivered_by_rocketmq: Option<DeliveredRange>,
}

/// The position in the timer store of the message at this queue offset. Each offset has two positions, `2 * offset + 1` and this
/// one, because one record can cause two operations.
pub(super) fn timer_store_position(queue_offset: u64) -> u64 {
    2 * (queue_offset + 1)
}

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

impl TimerQueueReader {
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
        timers.set_fingerprint(fingerprint);
        if !planted(Bug::TimersOutliveLog) {
            let log = Arc::clone(&messages);
            timers.set_before_write(move || {
                log.sync_visible().map_err(|error| {
                    let kind = if error.is_full() { ErrorKind::StorageFull } else { ErrorKind::Other };
                    disk::DiskError::io("sync the log before", &directory, std::io::Error::new(kind, error))
                })
            });
        }
        tracing::info!(waiting = timers.pending_count(), "pending timers loaded");
        Ok(Self { timers, messages, progress, in_delivery_until_ms: i64::MIN, delivered_by_rocketmq: None })
    }

    pub(super) fn next_offset(&self) -> u64 {
        self.timers.position() / 2
    }

    /// Whether the queue holds every pending message, or a copy of it. Retention on a slave, or in an earlier release,
    /// may have deleted some.
    pub(super) fn is_log_complete(&self) -> bool {
        self.messages.min_offset(TIMER, 0) <= self.timers.range().complete_from
    }

    /// Lets retention delete the part of the queue read so far, if no timer is pending.
    pub(super) fn unpin_log_if_empty(&mut self) -> Result<(), TimerError> {
        let (range, complete_from) = (self.timers.range(), self.next_offset());
        let is_rebuilt = self.timers.corrupt_bytes() > 0 && self.is_log_complete();
        if self.timers.pending_count() > 0 || is_rebuilt || range.complete_from >= complete_from {
            return Ok(());
        }
        self.timers.advance(self.timers.position(), LogRange { complete_from, ..range })
    }

    /// Rereads the queue if the timer files are corrupt; returns whether it does.
    pub(super) fn rebuild_if_corrupt(&mut self, corrupt_bytes: u64) -> Result<bool, TimerError> {
        if corrupt_bytes == 0 || !self.is_log_complete() {
            return Ok(false);
        }
        tracing::error!(corrupt_bytes, "rebuilding corrupt timers from the log");
        self.rebuild()?;
        Ok(true)
    }

    /// Clears the timers and reads the queue from its start.
    pub(super) fn rebuild(&mut self) -> Result<(), TimerError> {
        let from = self.messages.min_offset(TIMER, 0);
        tracing::info!(from, next = self.next_offset(), "rebuilding the timers from the log");
        self.timers.clear(2 * from, LogRange { rebuilt_from: 2 * from, complete_from: from })
    }

    /// Reads some new messages; returns whether there are more. `has_retention_pin` guarantees that the log has deleted
    /// no pending message.
    pub(super) fn read(&mut self, is_leader: bool, has_retention_pin: bool) -> Result<bool, BrokerError> {
        let (min, max) = (self.messages.min_offset(TIMER, 0), self.messages.max_offset(TIMER, 0));
        if self.next_offset() < min {
            self.skip_deleted(min, has_retention_pin)?;
        } else if 2 * min < self.timers.range().rebuilt_from
            && self.next_offset() <= max
            && self.messages.message_in_queue(TIMER, 0, min)?.is_some()
        {
            // This replica was missing the log's start, and has now fetched it.
            self.rebuild()?;
        }
        let next = self.next_offset();
        if next >= max {
            return Ok(false);
        }
        let mut read = read_queue(&self.messages, next, READ_MAX)?;
        if self.apply_all(&read.slices, is_leader)?.is_some() {
            // Reread one message, so that only the corrupt one is skipped.
            read = read_queue(&self.messages, self.next_offset(), 1)?;
            if let Some(error) = self.apply_all(&read.slices, is_leader)? {
                let offset = self.next_offset();
                self.messages
                    .report_corruption(self.messages.queue_positions().needed_from(TIMER, 0, offset))?;
                tracing::error!(offset, %error, "skipping a corrupt message in {TIMER}");
            }
        }
        self.advance_to(read.next_begin_offset)?;
        self.progress.set_read_offset(self.next_offset());
        Ok(read.next_begin_offset > next && read.next_begin_offset < max)
    }

    /// Handles messages that retention deleted before they were read here. If the log has copies of all pending
    /// messages, the timers are rebuilt from it, because the deleted part may have recalled or delivered any of them.
    /// Otherwise they are kept.
    fn skip_deleted(&mut self, min: u64, has_retention_pin: bool) -> Result<(), BrokerError> {
        if has_retention_pin || self.has_copies_from(min)? {
            return Ok(self.rebuild()?);
        }
        let next = self.next_offset();
        tracing::error!(next, min, "retention deleted delayed messages before they were scheduled");
        Ok(self.timers.advance(2 * min, LogRange { rebuilt_from: 2 * min, complete_from: 0 })?)
    }

    /// Whether the queue from this offset on holds every pending message.
    fn has_copies_from(&self, min: u64) -> Result<bool, BrokerError> {
        let (mut next, max) = (min, self.messages.max_offset(TIMER, 0));
        while next < max {
            let read = read_queue(&self.messages, next, READ_MAX)?;
            let messages = read.slices.iter().flat_map(|slice| MessageView::iter(slice)).flatten();
            let mut entries = messages.filter_map(|message| TimerEntry::parse(&message));
            if entries.any(
                |entry| matches!(entry, TimerEntry::Progress(ProgressRecord::Copied { from }) if from >= min),
            ) {
                return Ok(true);
            }
            next = read.next_begin_offset.max(next + 1);
        }
        Ok(false)
    }

    /// Applies messages up to the first corrupt one, and returns its error.
    fn apply_all(&mut self, slices: &[Bytes], is_leader: bool) -> Result<Option<MessageError>, TimerError> {
        let mut next = self.next_offset();
        for message in slices.iter().flat_map(|slice| MessageView::iter(slice)) {
            let verified = message.and_then(|message| message.verify_crc().map(|()| message));
            let message = match verified {
                Ok(message) => message,
                Err(error) => return self.advance_to(next).map(|()| Some(error)),
            };
            if is_leader || !planted(Bug::FollowerIgnoresTimers) {
                self.apply(&message)?;
            }
            next = message.queue_offset + 1;
        }
        Ok(None)
    }

    fn advance_to(&mut self, next: u64) -> Result<(), TimerError> {
        if self.next_offset() < next { self.timers.advance(2 * next, self.timers.range()) } else { Ok(()) }
    }

    fn apply(&mut self, message: &MessageView<'_>) -> Result<(), TimerError> {
        let (timers, position) = (&mut self.timers, timer_store_position(message.queue_offset));
        let is_delivered = |due_ms| {
            self.delivered_by_rocketmq
                .is_some_and(|known| due_ms <= known.due_ms && position <= known.added_up_to_position)
        };
        match TimerEntry::parse(message) {
            Some(TimerEntry::Pending { due_ms, .. }) if is_delivered(due_ms) => Ok(()),
            Some(TimerEntry::Pending { due_ms, key }) => {
                self.progress.count_enqueued();
                timers.add(position, due_ms, key.as_bytes(), message.bytes)
            }
            Some(TimerEntry::Rolled { due_ms, key }) => {
                timers.cancel_one(
                    position - 1,
                    due_ms,
                    key.as_bytes(),
                    &fingerprint_before_rolls(message.bytes, 1),
                )?;
                timers.add(position, due_ms, key.as_bytes(), message.bytes)
            }
            // A broker that has read the original already has this timer.
            Some(TimerEntry::Copy { origin, due_ms, key }) if origin <= timers.range().rebuilt_from => {
                timers.add_copy(origin, due_ms, key.as_bytes(), message.bytes)
            }
            Some(TimerEntry::Copy { .. }) => Ok(()),
            Some(TimerEntry::Recall { due_ms, key }) => {
                if due_ms <= self.in_delivery_until_ms {
                    self.progress.record_late_recall(message.queue_offset);
                }
                // RocketMQ rounds due times up to a second, but its recall handles have the exact time.
                timers.cancel(position - 1, ceil_to_second(due_ms), key.as_bytes())?;
                timers.cancel(position, due_ms, key.as_bytes())
            }
            Some(TimerEntry::Progress(ProgressRecord::Delivered {
                due_ms,
                position,
                seen: added_up_to_position,
            })) => timers.remove_delivered(DeliveredRange { due_ms, position, added_up_to_position }),
            Some(TimerEntry::Progress(ProgressRecord::Copied { from })) => {
                let LogRange { rebuilt_from, complete_from } = timers.range();
                let rebuilt_from = if rebuilt_from <= 2 * from { 0 } else { rebuilt_from };
                timers.advance(position, LogRange { rebuilt_from, complete_from: from.max(complete_from) })
            }
            None => {
                let queue_offset = message.queue_offset;
                tracing::warn!(queue_offset, "skipping a message in {TIMER} that has no delivery time");
                Ok(())
            }
        }
    }
}
