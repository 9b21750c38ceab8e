//! What a store does when it opens: it finds the end of the log, and brings queues and index in line with the log.
//!
//! It begins at the checkpoint, up to which everything is on the disk, reads the log message by message, and dispatches each again.
//! Damage is skipped. The log ends where nothing sound follows, or where a crash has lost a write; never before the checkpoint.
//! Where queues or index contradict the log, the log counts.

use std::sync::Arc;
use std::time::Duration;

use disk::{Bug, Rare, Segments, planted, reached};
use protocol::message::{RecordHead, physical_offset, record_head};
use runtime::Runtime;

use super::checkpoint::Checkpoint;
use crate::commit_log::dispatch::DispatchBatch;
use crate::commit_log::store_times::ADJUSTED_MS;
use crate::commit_log::{HEAD_BYTES, LogReader, Record, SPACER, UNWRITTEN_MAX, end_of, lacks_a_write};
use crate::consume_queue::{
    BufferedUnits, ConsumeQueue, ConsumeQueueUnit, Continuity, QueueEnd, QueueEnds, QueueTable,
};
use crate::error::{StoreError, unless_full};
use crate::state::{LogEnd, StoreState};

/// The margin for the times of a Java checkpoint. Source: RocketMQ `StoreCheckpoint.getMinTimestamp`, 3 s.
const MARGIN_MS: i64 = 3000;
/// Every broker syncs its log much more often, whatever the flush mode.
const SYNCED_WITHIN_MS: i64 = 60_000;

/// How long a start checks the files of queues, and then the same time for the index. The rest is checked while the store serves.
pub(crate) const CHECK_WITHIN: Duration = Duration::from_millis(200);
/// It checks no more queues than these, unless one of them is damaged.
const CHECKED_MAX: usize = 1_000;

/// Where a recovery begins to read the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Start {
    /// Everything before is on the disk, in log, queues and index.
    pub(crate) end: LogEnd,
    /// The position is exact and was written last: after a clean stop the queues need no second check.
    pub(crate) is_exact: bool,
    /// The log was on the disk up to here: damage before this position is no end, because the log was whole there once. A crash may
    /// have torn what lies behind.
    pub(crate) durable: u64,
}

/// The queues as a start finds them.
pub(crate) struct Found {
    /// Where to read the log from.
    pub(crate) start: Start,
    /// Where the queues ended at a checkpoint that cannot be used as it is: no offset before these ends is given out again.
    pub(crate) lost: Vec<QueueEnd>,
}

/// What a start knows of the store before it reads the log.
pub(crate) struct Known<'a> {
    pub(crate) segments: &'a Segments,
    pub(crate) checkpoint: &'a Checkpoint,
    /// Where the queues ended at the checkpoint.
    pub(crate) ends: Option<Vec<QueueEnd>>,
    /// The units that the checkpoint holds.
    pub(crate) buffered: BufferedUnits,
    /// The newest known ends, which are less certain: a Java broker may have worked on the store since.
    pub(crate) newest: QueueEnds,
    /// Whether this store writes the log itself.
    pub(crate) is_writer: bool,
    /// Whether the store was not closed.
    pub(crate) is_crash: bool,
    /// Whether the light queues have to be built again. A replica does that with all its queues, from its snapshot.
    pub(crate) lacks_light: bool,
}

/// Restores the queues from the checkpoint, and checks as many of them as time allows. Where that is not possible, the queues are
/// found by their files, or built again from the whole log.
pub(crate) fn find_queues(
    queues: &QueueTable,
    known: Known<'_>,
    runtime: &Runtime,
) -> Result<Found, StoreError> {
    let Known { segments, checkpoint, is_writer, is_crash, .. } = known;
    let exact = if checkpoint.is_damaged { None } else { exact_start(segments, checkpoint, is_writer)? };
    let (Some(end), Some(ends)) = (exact, &known.ends) else {
        let start = search_queues(queues, &known)?;
        let is_of_java = checkpoint.position.is_none() && checkpoint.timestamp > 0;
        let newest = if is_of_java { Vec::new() } else { known.newest.queues };
        return Ok(Found { start, lost: known.ends.unwrap_or(newest) });
    };
    let is_trimmed = checkpoint.log_start != segments.start();
    let is_any_missing = queues.restore((ends, &known.buffered), is_crash, is_trimmed, !is_writer)?;
    let start = Start { end, is_exact: true, durable: end.position.max(known.newest.position) };
    // The queues have dropped the units of files that were missing at an earlier start, and are back.
    let has_grown = segments.start() < segments.segment_start(checkpoint.log_start);
    if !has_grown
        && (is_writer || !(is_any_missing || known.lacks_light))
        && check_queues(queues, segments, is_writer, runtime)?
    {
        // The newest checkpoint may be lost while the queue ends that were stored with it are not.
        let is_newer = known.newest.position > end.position;
        return Ok(Found { start, lost: if is_newer { known.newest.queues } else { Vec::new() } });
    }
    reached(Rare::AllQueuesRebuild);
    tracing::warn!("rebuilding all queues from the log");
    queues.clear()?;
    let start = Start { end: beginning(segments), is_exact: false, ..start };
    Ok(Found { start, lost: known.ends.unwrap_or_default() })
}

/// Checks the files of the first queues; a classic broker as many as time allows. Damaged queues are built again, see `QueueRebuild`. Returns false for a
/// replica with damaged queues, which applies its log from the beginning.
fn check_queues(
    queues: &QueueTable,
    segments: &Segments,
    is_writer: bool,
    runtime: &Runtime,
) -> Result<bool, StoreError> {
    let deadline = runtime.now() + CHECK_WITHIN;
    let mut is_any_damaged = false;
    for (checked, queue) in queues.list().iter().enumerate() {
        // The log is read once for all damaged queues.
        if (checked >= CHECKED_MAX || (is_writer && runtime.now() > deadline)) && !is_any_damaged {
            break;
        }
        match check_queue(segments, queue) {
            Err(StoreError::QueueDamaged { .. }) if is_writer => is_any_damaged = true,
            Err(StoreError::QueueDamaged { .. }) => return Ok(false),
            checked => checked?,
        }
    }
    Ok(true)
}

/// Checks that the files of a queue hold what the log says, and removes the units of messages that the log has deleted.
pub(crate) fn check_queue(segments: &Segments, queue: &ConsumeQueue) -> Result<(), StoreError> {
    queue.check_files(segments.start(), &|unit| is_true(segments, queue, unit))?;
    trim_queue(segments, queue)
}

/// Removes the units of messages that the log has deleted.
pub(crate) fn trim_queue(segments: &Segments, queue: &ConsumeQueue) -> Result<(), StoreError> {
    queue.trim(segments.start(), &|unit| is_true(segments, queue, unit)).map(drop)
}

/// The start of the log, from where everything is built again.
fn beginning(segments: &Segments) -> LogEnd {
    let position = segments.start();
    LogEnd { position, last_record: position, timestamp: 0 }
}

/// The checkpoint's position, if the log does not contradict it.
fn exact_start(
    segments: &Segments,
    checkpoint: &Checkpoint,
    is_writer: bool,
) -> Result<Option<LogEnd>, StoreError> {
    let (last_record, timestamp) = (checkpoint.last_record, checkpoint.timestamp);
    let is_inside = |position: &u64| (segments.start()..=segments.end()).contains(position);
    let Some(position) = checkpoint.position.filter(is_inside) else { return Ok(None) };
    let end = LogEnd { position, last_record, timestamp };
    // The writer of a replica's log has checked it already.
    if !is_writer || ends_there(segments, &end)? {
        return Ok(Some(end));
    }
    tracing::warn!(position, "the log contradicts the checkpoint");
    Ok(None)
}

/// Finds the queues by their files, where no checkpoint of ours has their ends: after a Java broker, or after damage.
fn search_queues(queues: &QueueTable, known: &Known<'_>) -> Result<Start, StoreError> {
    let Known { segments, checkpoint, is_writer, .. } = *known;
    let found = match queues.load() {
        Err(error @ StoreError::QueueDamaged { .. }) => {
            tracing::warn!(%error, "rebuilding all queues from the log");
            queues.clear()?;
            0
        }
        found => found?,
    };
    let are_lost =
        checkpoint.is_damaged || (found == 0 && (checkpoint.queues > 0 || checkpoint.position.is_none()));
    let durable = if is_writer { durable_end(known)? } else { u64::MAX };
    let from_beginning = Start { end: beginning(segments), is_exact: false, durable };
    let start = if are_lost {
        from_beginning
    } else if checkpoint.position.is_some() || !is_writer {
        // Which units the files should have is not known any more.
        from_beginning
    } else {
        let position = by_time(segments, checkpoint.timestamp.saturating_sub(MARGIN_MS))?;
        Start { end: LogEnd { position, last_record: position, timestamp: 0 }, is_exact: false, durable }
    };
    match rewind_queues(queues, segments, &start) {
        Err(error @ StoreError::QueueDamaged { .. }) => {
            tracing::warn!(%error, "rebuilding all queues from the log");
            return queues.clear().map(|()| from_beginning);
        }
        rewound => rewound?,
    }
    for queue in queues.list().iter() {
        trim_queue(segments, queue)?;
    }
    Ok(start)
}

/// Up to which position the log was certainly on the disk when the store ended.
fn durable_end(known: &Known<'_>) -> Result<u64, StoreError> {
    let Known { segments, checkpoint, is_crash, .. } = *known;
    let found = match checkpoint.position {
        Some(position) => Ok(position),
        None if !is_crash => Ok(u64::MAX),
        None if checkpoint.timestamp > 0 => by_time(segments, checkpoint.timestamp.saturating_sub(MARGIN_MS)),
        None => {
            let newest = newest_time(segments)?;
            let since = newest.map(|time| by_time(segments, time - SYNCED_WITHIN_MS));
            since.unwrap_or_else(|| Ok(segments.start()))
        }
    };
    Ok(found?.max(known.newest.position))
}

/// Whether the last record before the checkpoint's position is in the log and ends there, or before a filler that ends there.
/// Damage between the two is no contradiction: then the record before it still ends where the damage begins.
fn ends_there(segments: &Segments, end: &LogEnd) -> Result<bool, StoreError> {
    if end.position > segments.end() {
        return Ok(false);
    }
    if end.last_record >= end.position || end.last_record < segments.start() {
        // No record is left before the position.
        return Ok(end.position == segments.segment_start(end.position) || end.last_record < segments.start());
    }
    let inside = segments.segment_bytes() - end.last_record % segments.segment_bytes();
    let last = segments.read(end.last_record, inside.min(end.position - end.last_record) as usize);
    if last.as_ref().is_ok_and(|bytes| **bytes == SPACER) {
        // A restored log has nothing else before its first message.
        return Ok(true);
    }
    if last.is_err_and(|error| error.is_unreadable()) {
        // An unreadable record contradicts nothing.
        return Ok(true);
    }
    let mut reader = LogReader::new(segments, end.last_record, end.position);
    let mut count = 0;
    reader.walk(&mut |_| {
        count += 1;
        Ok(true)
    })?;
    if count == 1 && reader.position() == end.position {
        return Ok(true);
    }
    let is_damaged = count <= 1 && is_written(segments, reader.position(), end.position)?;
    Ok(is_damaged && is_reached(segments, end.last_record)?)
}

/// Whether a message, or a file, ends at a position.
fn is_reached(segments: &Segments, position: u64) -> Result<bool, StoreError> {
    let mut reader = LogReader::new(segments, segments.segment_start(position), position).over_damage();
    reader.walk(&mut |_| Ok(true))?;
    Ok(reader.position() == position)
}

/// Whether any byte between two positions is not zero.
fn is_written(segments: &Segments, from: u64, to: u64) -> Result<bool, StoreError> {
    let mut at = from;
    while at < to {
        let end = to.min(segments.segment_start(at) + segments.segment_bytes());
        if segments.salvage(at, (end - at) as usize)?.iter().any(|byte| *byte != 0) {
            return Ok(true);
        }
        at = end;
    }
    Ok(false)
}

/// The start of the newest segment whose first message was stored at or before `timestamp`.
fn by_time(segments: &Segments, timestamp: i64) -> Result<u64, StoreError> {
    let mut start = segments.end();
    while start > segments.start() {
        start -= segments.segment_bytes();
        if first_time(segments, start)?.is_some_and(|stored| stored <= timestamp) {
            return Ok(start);
        }
    }
    Ok(start)
}

/// The store time of the newest message that a segment begins with.
fn newest_time(segments: &Segments) -> Result<Option<i64>, StoreError> {
    let mut start = segments.end();
    while start > segments.start() {
        start -= segments.segment_bytes();
        if let Some(time) = first_time(segments, start)? {
            return Ok(Some(time));
        }
    }
    Ok(None)
}

/// The store time of the message that begins at `start`, or of the next one.
pub(crate) fn first_time(segments: &Segments, start: u64) -> Result<Option<i64>, StoreError> {
    let mut time = None;
    LogReader::new(segments, start, segments.end()).walk(&mut |record| {
        time = Some(record.store_timestamp);
        Ok(false)
    })?;
    Ok(time)
}

/// Cuts the queues back to the part that is on the disk.
fn rewind_queues(queues: &QueueTable, segments: &Segments, start: &Start) -> Result<(), StoreError> {
    for queue in queues.list().iter() {
        let ask_log = |unit: &ConsumeQueueUnit| is_true(segments, queue, unit);
        queue.keep_before(start.end.position, &ask_log)?;
    }
    Ok(())
}

/// Whether the log has a message of the queue where a unit says so. For a message that was deleted, or that the disk has damaged or
/// cannot read, the unit counts as true. The message may bear another queue offset: see `ConsumeQueue::extend`.
pub(crate) fn is_true(
    segments: &Segments,
    queue: &ConsumeQueue,
    unit: &ConsumeQueueUnit,
) -> Result<bool, StoreError> {
    if unit.physical_offset < segments.start() {
        return Ok(true);
    }
    let inside = segments.segment_bytes() - unit.physical_offset % segments.segment_bytes();
    if unit.end() > segments.end() || u64::from(unit.bytes) > inside {
        return Ok(false);
    }
    let (position, len) = (unit.physical_offset, unit.bytes as usize);
    let bytes = match segments.read_cached_or_exactly(position, len) {
        Err(error) if error.is_unreadable() => return Ok(true),
        read => read?,
    };
    let record = Record::parse(&bytes);
    let is_of_queue = record.is_some_and(|record| {
        record.is_near(position)
            && record.queue_id == queue.queue_id()
            && record.topic == queue.topic().as_bytes()
    });
    // A rebuild of the queue would drop the message, which a slave may still have.
    let is_damaged = || {
        record_head(&bytes) == (RecordHead::Message { len: unit.bytes })
            && physical_offset(&bytes) == Some(position)
            && record.is_none_or(|record| !record.is_sound())
    };
    Ok(is_of_queue || (segments.is_only_copy() && is_damaged()))
}

/// Walks the log from `start` on, dispatches its messages, and cuts off what lies behind its end. The last run synced the log up to
/// `flushed` at least.
pub(crate) fn replay(
    state: &Arc<StoreState>,
    start: &Start,
    is_crash: bool,
    flushed: u64,
) -> Result<LogEnd, StoreError> {
    let segments = &state.segments;
    let mut end = start.end;
    // A message that is much older than the one before it.
    let mut set_back: Option<LogEnd> = None;
    let mut records = 0u64;
    let reader = LogReader::new(segments, start.end.position, segments.end());
    let mut reader =
        reader.over_damage().with_damaged().torn_from(start.durable).logging("recovering the log");
    let mut batch = DispatchBatch::new(state, Continuity::Replayed);
    reader.walk(&mut |record| {
        batch.add(record)?;
        let next = end_of(record);
        let is_back = next.timestamp < end.timestamp - ADJUSTED_MS;
        if let Some(back) = set_back.take() {
            // If the next message is not older too, the time of this one is damaged.
            let back = if is_back { back } else { LogEnd { timestamp: end.timestamp, ..back } };
            end = state.end_behind(&end, &back);
        }
        if next.timestamp < end.timestamp - ADJUSTED_MS {
            set_back = Some(next);
        } else {
            end = state.end_behind(&end, &next);
        }
        records += 1;
        if batch.is_full() {
            take_back(state, &mut batch)?;
        }
        Ok(true)
    })?;
    if let Some(back) = set_back {
        end = state.end_behind(&end, &back);
    }
    if let Some(position) = reader.first_entry() {
        return Err(StoreError::GroupLog { position });
    }
    take_back(state, &mut batch)?;
    for queue in state.queues.list().iter() {
        queue.settle()?;
    }
    end.position = reader.position();
    let durable = start.durable.min(segments.end());
    let is_lost = start.durable == u64::MAX || lacks_a_write(segments, end.position, durable)?;
    if !is_lost && is_written(segments, end.position, durable)? {
        tracing::error!(
            from = end.position,
            to = durable,
            "the last messages before the checkpoint are corrupt"
        );
        end.position = durable;
    }
    if is_crash || has_more(segments, end.position)? {
        // Bytes behind the end are of records that were never acknowledged. They must not follow the next ones.
        segments.truncate(end.position)?;
    }
    // Consumers see from now on what was recovered: the next power cut must not take it.
    if is_crash && !planted(Bug::CacheTrusted) {
        segments.write_again(flushed.max(start.end.position).min(end.position), end.position)?;
    }
    segments.sync(start.end.position, end.position)?;
    for queue in state.queues.list().iter() {
        queue.set_next_offset(queue.max_offset());
    }
    tracing::info!(from = start.end.position, to = end.position, records, is_crash, "log recovered");
    Ok(end)
}

/// Dispatches a batch, and writes out long queues: memory must not grow with the log.
fn take_back(state: &StoreState, batch: &mut DispatchBatch<'_>) -> Result<(), StoreError> {
    batch.finish()?;
    for queue in batch.queues().iter().filter(|queue| queue.unwritten() >= UNWRITTEN_MAX / 8) {
        unless_full(queue.write_out(), "units of a queue")?;
    }
    if let Some(index) = state.index.as_ref().filter(|index| index.is_full()) {
        unless_full(index.persist().map(drop), "index entries")?;
    }
    batch.clear();
    Ok(())
}

/// Lets queues go on where they ended, although the log has lost their last messages: consumers have passed these offsets.
pub(crate) fn continue_offsets(queues: &QueueTable, lost: &[QueueEnd]) -> Result<(), StoreError> {
    for QueueEnd { topic, queue_id, end, .. } in lost {
        let queue = queues.get_or_make(topic, *queue_id)?;
        let found = queue.max_offset();
        if found == 0 {
            queue.set_end(*end)?;
        } else if found < *end {
            tracing::warn!(%topic, queue_id, found, end, "messages are missing from the log; the queue continues after them");
            queue.leave_out(*end)?;
            queue.set_next_offset(*end);
        }
    }
    Ok(())
}

/// Lets the queues of a replica go on where they ended at `position`, if all of their messages have expired: the log from which the
/// queues are built again does not name them, and the other replicas know these ends.
pub(crate) fn continue_expired(
    state: &StoreState,
    mut ends: Vec<QueueEnd>,
    position: u64,
) -> Result<(), StoreError> {
    let log_start = state.segments.start();
    // A topic may have been deleted behind that position. Only a log that reaches back to it says so.
    ends.retain(|end| end.log_end <= log_start && log_start <= position);
    continue_offsets(&state.queues, &ends)
}

/// Whether there are bytes where the log should have ended, or where its next file begins.
fn has_more(segments: &Segments, position: u64) -> Result<bool, StoreError> {
    let next = segments.segment_start(position) + segments.segment_bytes();
    for at in [position, next] {
        if at < segments.end() {
            let left = segments.segment_bytes() - at % segments.segment_bytes();
            if is_written(segments, at, at + left.min(HEAD_BYTES as u64))? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
