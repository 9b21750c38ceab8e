//! Startup recovery: finds the end of the log, and makes the queues and the index consistent with it.
//!
//! The log is replayed from the checkpoint, skipping corruption. It ends where no intact record follows or where a
//! crash lost a write, but never before the checkpoint. Where the queues or the index contradict the log, the log wins.
//!
//! A *unit* is a consume queue entry. `is_writer` is true on a master or slave, and false on a Raft replica.

use std::sync::Arc;
use std::time::Duration;

use disk::{Bug, RareBranch, Segments, planted, record_coverage};
use protocol::message::{RecordHead, physical_offset, record_head};
use runtime::Runtime;

use super::checkpoint::Checkpoint;
use crate::commit_log::dispatch::DispatchBatch;
use crate::commit_log::store_times::CLOCK_TOLERANCE_MS;
use crate::commit_log::{LogReader, PADDING_RECORD, RECORD_HEAD_BYTES, StoredRecord, has_missing_write};
use crate::consume_queue::{
    ConsumeQueue, ConsumeQueueUnit, OffsetSource, QueueEnd, QueueEnds, QueueTable, UnitsInCheckpoint,
};
use crate::error::{StoreError, ignore_disk_full};
use crate::state::group_commit::{IN_MEMORY_UNITS_MAX, log_end_after_record};
use crate::state::{LogEnd, StoreState};

/// The safety margin for the timestamps in a checkpoint of RocketMQ (Java). Source: RocketMQ
/// `StoreCheckpoint.getMinTimestamp`, 3 s.
const MARGIN_MS: i64 = 3000;
/// An upper bound on the time between two syncs of any broker's log, whatever its flush mode.
const SYNC_INTERVAL_MAX_MS: i64 = 60_000;

/// How long startup checks queue files, and then how long it rebuilds the index. The rest is done in the background.
pub(crate) const STARTUP_CHECK_TIMEOUT: Duration = Duration::from_millis(200);
/// Startup checks at most this many queues, unless one is corrupt.
const STARTUP_CHECKED_QUEUES_MAX: usize = 1_000;

/// Where a recovery begins to read the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecoveryStart {
    /// Everything before is on the disk, in log, queues and index.
    pub(crate) end: LogEnd,
    /// Whether this is the checkpoint's position, with the queues restored from it and not searched or rebuilt.
    pub(crate) is_from_checkpoint: bool,
    /// The log was durable up to here, so earlier corruption does not end it. Later bytes may be torn.
    pub(crate) durable: u64,
}

pub(crate) struct RecoveredQueues {
    pub(crate) start: RecoveryStart,
    /// Queue ends from a checkpoint that cannot be used directly. Offsets below them are not reissued.
    pub(crate) known_ends: Vec<QueueEnd>,
}

/// What startup knows of the store before it reads the log.
pub(crate) struct RecoveryInput<'a> {
    pub(crate) segments: &'a Segments,
    pub(crate) checkpoint: &'a Checkpoint,
    /// Where the queues ended at the checkpoint.
    pub(crate) ends: Option<Vec<QueueEnd>>,
    /// The units that the checkpoint holds.
    pub(crate) buffered: UnitsInCheckpoint,
    /// The newest known ends, which are less certain: RocketMQ may have written to the store since.
    pub(crate) newest: QueueEnds,
    pub(crate) is_writer: bool,
    /// Whether the store was not closed.
    pub(crate) is_crash: bool,
    /// Whether the light queues (RocketMQ's LMQ) must be rebuilt. A replica then rebuilds all its queues, using its snapshot.
    pub(crate) needs_light_rebuild: bool,
}

/// Restores the queues from the checkpoint, and checks as many of them as time allows. Without a usable checkpoint, the
/// queues are recovered from their files, or rebuilt from the whole log.
pub(crate) fn recover_queues(
    queues: &QueueTable,
    input: RecoveryInput<'_>,
    runtime: &Runtime,
) -> Result<RecoveredQueues, StoreError> {
    let RecoveryInput { segments, checkpoint, is_writer, is_crash, .. } = input;
    let exact = if checkpoint.is_corrupt { None } else { checkpoint_start(segments, checkpoint, is_writer)? };
    let (Some(end), Some(ends)) = (exact, &input.ends) else {
        let start = search_queues(queues, &input)?;
        let is_from_java = checkpoint.position.is_none() && checkpoint.timestamp > 0;
        let newest = if is_from_java { Vec::new() } else { input.newest.queues };
        return Ok(RecoveredQueues { start, known_ends: input.ends.unwrap_or(newest) });
    };
    let is_trimmed = checkpoint.log_start != segments.start();
    let is_any_missing = queues.restore(ends, &input.buffered, is_crash, is_trimmed, !is_writer)?;
    let start =
        RecoveryStart { end, is_from_checkpoint: true, durable: end.position.max(input.newest.position) };
    // Segments that were missing at an earlier startup are back, but the queues have dropped their units.
    let has_grown = segments.start() < segments.segment_start(checkpoint.log_start);
    if !has_grown
        && (is_writer || !(is_any_missing || input.needs_light_rebuild))
        && check_queues(queues, segments, is_writer, runtime)?
    {
        // The newest checkpoint may be lost while the queue ends that were stored with it are not.
        let is_newer = input.newest.position > end.position;
        return Ok(RecoveredQueues {
            start,
            known_ends: if is_newer { input.newest.queues } else { Vec::new() },
        });
    }
    record_coverage(RareBranch::AllQueuesRebuild);
    tracing::warn!("rebuilding all queues from the log");
    queues.clear()?;
    let start = RecoveryStart { end: log_start_point(segments), is_from_checkpoint: false, ..start };
    Ok(RecoveredQueues { start, known_ends: input.ends.unwrap_or_default() })
}

/// Checks the first queues' files; on a master or slave, as many as time allows. `QueueRebuild` repairs corrupt ones.
/// Returns false for a replica with corrupt queues, which must reapply its whole log.
fn check_queues(
    queues: &QueueTable,
    segments: &Segments,
    is_writer: bool,
    runtime: &Runtime,
) -> Result<bool, StoreError> {
    let deadline = runtime.now() + STARTUP_CHECK_TIMEOUT;
    let mut is_any_corrupt = false;
    for (checked, queue) in queues.list().iter().enumerate() {
        // After one corrupt queue, check all, so that a single log scan rebuilds them.
        if (checked >= STARTUP_CHECKED_QUEUES_MAX || (is_writer && runtime.now() > deadline))
            && !is_any_corrupt
        {
            break;
        }
        match check_queue(segments, queue) {
            Err(StoreError::QueueCorrupt { .. }) if is_writer => is_any_corrupt = true,
            Err(StoreError::QueueCorrupt { .. }) => return Ok(false),
            checked => checked?,
        }
    }
    Ok(true)
}

/// Checks that the files of a queue hold what the log says, and removes the units of messages that the log has deleted.
pub(crate) fn check_queue(segments: &Segments, queue: &ConsumeQueue) -> Result<(), StoreError> {
    queue.check_files(segments.start(), &|unit| matches_log(segments, queue, unit))?;
    trim_queue(segments, queue)
}

/// Removes the units of messages that the log has deleted.
pub(crate) fn trim_queue(segments: &Segments, queue: &ConsumeQueue) -> Result<(), StoreError> {
    queue.trim(segments.start(), &|unit| matches_log(segments, queue, unit)).map(drop)
}

/// The start of the log, from which a full rebuild replays.
fn log_start_point(segments: &Segments) -> LogEnd {
    let position = segments.start();
    LogEnd { position, last_record: position, timestamp: 0 }
}

/// The checkpoint's position, if the log does not contradict it.
fn checkpoint_start(
    segments: &Segments,
    checkpoint: &Checkpoint,
    is_writer: bool,
) -> Result<Option<LogEnd>, StoreError> {
    let (last_record, timestamp) = (checkpoint.last_record, checkpoint.timestamp);
    let is_inside = |position: &u64| (segments.start()..=segments.end()).contains(position);
    let Some(position) = checkpoint.position.filter(is_inside) else { return Ok(None) };
    let end = LogEnd { position, last_record, timestamp };
    // On a replica, the Raft log has already verified the log.
    if !is_writer || log_ends_at(segments, &end)? {
        return Ok(Some(end));
    }
    tracing::warn!(position, "the log contradicts the checkpoint");
    Ok(None)
}

/// Recovers the queues from their files when no checkpoint of ours has their ends: after a Java broker, or after
/// corruption.
fn search_queues(queues: &QueueTable, input: &RecoveryInput<'_>) -> Result<RecoveryStart, StoreError> {
    let RecoveryInput { segments, checkpoint, is_writer, .. } = *input;
    let found = match queues.load() {
        Err(error @ StoreError::QueueCorrupt { .. }) => {
            tracing::warn!(%error, "rebuilding all queues from the log");
            queues.clear()?;
            0
        }
        found => found?,
    };
    let are_lost =
        checkpoint.is_corrupt || (found == 0 && (checkpoint.queues > 0 || checkpoint.position.is_none()));
    let durable = if is_writer { durable_end(input)? } else { u64::MAX };
    let from_log_start = RecoveryStart { end: log_start_point(segments), is_from_checkpoint: false, durable };
    let start = if are_lost {
        from_log_start
    } else if checkpoint.position.is_some() || !is_writer {
        // The queue ends are lost, so it is unknown which units the files should have.
        from_log_start
    } else {
        let position = last_segment_before_time(segments, checkpoint.timestamp.saturating_sub(MARGIN_MS))?;
        RecoveryStart {
            end: LogEnd { position, last_record: position, timestamp: 0 },
            is_from_checkpoint: false,
            durable,
        }
    };
    match rewind_queues(queues, segments, &start) {
        Err(error @ StoreError::QueueCorrupt { .. }) => {
            tracing::warn!(%error, "rebuilding all queues from the log");
            return queues.clear().map(|()| from_log_start);
        }
        rewound => rewound?,
    }
    for queue in queues.list().iter() {
        trim_queue(segments, queue)?;
    }
    Ok(start)
}

/// The position up to which the log was certainly durable when the last run stopped.
fn durable_end(input: &RecoveryInput<'_>) -> Result<u64, StoreError> {
    let RecoveryInput { segments, checkpoint, is_crash, .. } = *input;
    let found = match checkpoint.position {
        Some(position) => Ok(position),
        None if !is_crash => Ok(u64::MAX),
        None if checkpoint.timestamp > 0 => {
            last_segment_before_time(segments, checkpoint.timestamp.saturating_sub(MARGIN_MS))
        }
        None => {
            let newest = newest_time(segments)?;
            let since = newest.map(|time| last_segment_before_time(segments, time - SYNC_INTERVAL_MAX_MS));
            since.unwrap_or_else(|| Ok(segments.start()))
        }
    };
    Ok(found?.max(input.newest.position))
}

/// Whether the checkpoint's last record is in the log and ends at its position, directly or via a filler (segment
/// padding). Corruption between the two is no contradiction if the previous record ends where it begins.
fn log_ends_at(segments: &Segments, end: &LogEnd) -> Result<bool, StoreError> {
    if end.position > segments.end() {
        return Ok(false);
    }
    if end.last_record >= end.position || end.last_record < segments.start() {
        // No record is left before the position.
        return Ok(end.position == segments.segment_start(end.position) || end.last_record < segments.start());
    }
    let segment_left = segments.segment_bytes() - end.last_record % segments.segment_bytes();
    let last = segments.read(end.last_record, segment_left.min(end.position - end.last_record) as usize);
    if last.as_ref().is_ok_and(|bytes| **bytes == PADDING_RECORD) {
        // A log restored from tiered storage may have only a `PADDING_RECORD` (padding) before its first message.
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
    let is_corrupt = count <= 1 && is_written(segments, reader.position(), end.position)?;
    Ok(is_corrupt && is_record_boundary(segments, end.last_record)?)
}

/// Whether a record or a segment ends at `position`.
fn is_record_boundary(segments: &Segments, position: u64) -> Result<bool, StoreError> {
    let mut reader = LogReader::new(segments, segments.segment_start(position), position).skip_corrupt();
    reader.walk(&mut |_| Ok(true))?;
    Ok(reader.position() == position)
}

/// Whether any byte between two positions is not zero.
fn is_written(segments: &Segments, from: u64, to: u64) -> Result<bool, StoreError> {
    let mut at = from;
    while at < to {
        let end = to.min(segments.segment_start(at) + segments.segment_bytes());
        if segments.read_best_effort(at, (end - at) as usize)?.iter().any(|byte| *byte != 0) {
            return Ok(true);
        }
        at = end;
    }
    Ok(false)
}

/// The start of the newest segment whose first message was stored at or before `timestamp`.
fn last_segment_before_time(segments: &Segments, timestamp: i64) -> Result<u64, StoreError> {
    let mut start = segments.end();
    while start > segments.start() {
        start -= segments.segment_bytes();
        if first_store_time(segments, start)?.is_some_and(|stored| stored <= timestamp) {
            return Ok(start);
        }
    }
    Ok(start)
}

/// The store time of the first message in the newest segment that has one.
fn newest_time(segments: &Segments) -> Result<Option<i64>, StoreError> {
    let mut start = segments.end();
    while start > segments.start() {
        start -= segments.segment_bytes();
        if let Some(time) = first_store_time(segments, start)? {
            return Ok(Some(time));
        }
    }
    Ok(None)
}

/// The store time of the first message from `start` on.
pub(crate) fn first_store_time(segments: &Segments, start: u64) -> Result<Option<i64>, StoreError> {
    let mut time = None;
    LogReader::new(segments, start, segments.end()).walk(&mut |record| {
        time = Some(record.store_timestamp);
        Ok(false)
    })?;
    Ok(time)
}

/// Truncates the queues to the recovery's start position.
fn rewind_queues(queues: &QueueTable, segments: &Segments, start: &RecoveryStart) -> Result<(), StoreError> {
    for queue in queues.list().iter() {
        let matches_log_at = |unit: &ConsumeQueueUnit| matches_log(segments, queue, unit);
        queue.retain_before(start.end.position, &matches_log_at)?;
    }
    Ok(())
}

/// Whether `unit` points to a message of `queue`. Also true if the message is deleted or unreadable, or corrupt in the
/// log's only copy. The stored offset may differ: see `ConsumeQueue::extend`.
pub(crate) fn matches_log(
    segments: &Segments,
    queue: &ConsumeQueue,
    unit: &ConsumeQueueUnit,
) -> Result<bool, StoreError> {
    if unit.physical_offset < segments.start() {
        return Ok(true);
    }
    let segment_left = segments.segment_bytes() - unit.physical_offset % segments.segment_bytes();
    if unit.end() > segments.end() || u64::from(unit.bytes) > segment_left {
        return Ok(false);
    }
    let (position, len) = (unit.physical_offset, unit.bytes as usize);
    let bytes = match segments.read_cached_or_exact(position, len) {
        Err(error) if error.is_unreadable() => return Ok(true),
        read => read?,
    };
    let record = StoredRecord::parse(&bytes);
    let belongs_to_queue = record.is_some_and(|record| {
        record.position_matches_within_one_bit(position)
            && record.queue_id == queue.queue_id()
            && record.topic == queue.topic().as_bytes()
    });
    // A rebuild of the queue would drop the message, which a slave may still have.
    let is_corrupt = || {
        record_head(&bytes) == (RecordHead::Message { len: unit.bytes })
            && physical_offset(&bytes) == Some(position)
            && record.is_none_or(|record| !record.is_intact())
    };
    Ok(belongs_to_queue || (segments.is_only_copy() && is_corrupt()))
}

/// Replays the log from `start`, and truncates whatever follows its end. The last run synced at least up to `flushed`.
pub(crate) fn replay(
    state: &Arc<StoreState>,
    start: &RecoveryStart,
    is_crash: bool,
    flushed: u64,
) -> Result<LogEnd, StoreError> {
    let segments = &state.segments;
    let mut end = start.end;
    // A message with a much earlier store time than its predecessor: possibly a clock rollback.
    let mut rollback: Option<LogEnd> = None;
    let mut records = 0u64;
    let reader = LogReader::new(segments, start.end.position, segments.end());
    let mut reader = reader
        .skip_corrupt()
        .include_corrupt()
        .torn_from(start.durable)
        .with_progress_log("recovering the log");
    let mut batch = DispatchBatch::new(state, OffsetSource::RecoveryScan);
    reader.walk(&mut |record| {
        batch.add(record)?;
        let next = log_end_after_record(record);
        let is_rollback = next.timestamp < end.timestamp - CLOCK_TOLERANCE_MS;
        if let Some(back) = rollback.take() {
            // Unless the next message is old too, this timestamp is corrupt and not a clock rollback.
            let back = if is_rollback { back } else { LogEnd { timestamp: end.timestamp, ..back } };
            end = state.advance_log_end(&end, &back);
        }
        if next.timestamp < end.timestamp - CLOCK_TOLERANCE_MS {
            rollback = Some(next);
        } else {
            end = state.advance_log_end(&end, &next);
        }
        records += 1;
        if batch.is_full() {
            flush_batch(state, &mut batch)?;
        }
        Ok(true)
    })?;
    if let Some(back) = rollback {
        end = state.advance_log_end(&end, &back);
    }
    if let Some(position) = reader.first_entry() {
        return Err(StoreError::RaftOwnedLog { position });
    }
    flush_batch(state, &mut batch)?;
    for queue in state.queues.list().iter() {
        queue.finish_replay()?;
    }
    end.position = reader.position();
    let durable = start.durable.min(segments.end());
    let is_lost = start.durable == u64::MAX || has_missing_write(segments, end.position, durable)?;
    if !is_lost && is_written(segments, end.position, durable)? {
        tracing::error!(
            from = end.position,
            to = durable,
            "the last messages before the checkpoint are corrupt"
        );
        end.position = durable;
    }
    if is_crash || has_trailing_bytes(segments, end.position)? {
        // Bytes past the end were never acknowledged, and must not reappear after new records.
        segments.truncate(end.position)?;
    }
    // Consumers will see the recovered messages, so they must survive the next power cut.
    if is_crash && !planted(Bug::CacheTrusted) {
        segments.rewrite(flushed.max(start.end.position).min(end.position), end.position)?;
    }
    segments.sync(start.end.position, end.position)?;
    for queue in state.queues.list().iter() {
        queue.set_next_offset(queue.max_offset());
    }
    tracing::info!(from = start.end.position, to = end.position, records, is_crash, "log recovered");
    Ok(end)
}

/// Dispatches a batch, and writes out long queues: memory must not grow with the log.
fn flush_batch(state: &StoreState, batch: &mut DispatchBatch<'_>) -> Result<(), StoreError> {
    batch.finish()?;
    for queue in batch.queues().iter().filter(|queue| queue.in_memory_units() >= IN_MEMORY_UNITS_MAX / 8) {
        ignore_disk_full(queue.write_out(), "consume queue entries")?;
    }
    if let Some(index) = state.index.as_ref().filter(|index| index.is_full()) {
        ignore_disk_full(index.persist().map(drop), "index entries")?;
    }
    batch.clear();
    Ok(())
}

/// Resumes queues at their known ends even if the log lost their last messages, because consumers have seen those
/// offsets.
pub(crate) fn resume_offsets(queues: &QueueTable, known_ends: &[QueueEnd]) -> Result<(), StoreError> {
    for QueueEnd { topic, queue_id, end, .. } in known_ends {
        let queue = queues.get_or_create(topic, *queue_id)?;
        let found = queue.max_offset();
        if found == 0 {
            queue.clear_and_set_end(*end)?;
        } else if found < *end {
            tracing::warn!(%topic, queue_id, found, end, "messages are missing from the log; the queue continues after them");
            queue.skip_to(*end)?;
            queue.set_next_offset(*end);
        }
    }
    Ok(())
}

/// Restores the ends at `position` of a replica's queues whose messages have all expired. A rebuild from the log cannot
/// find them, but the other replicas have them.
pub(crate) fn restore_expired_queue_ends(
    state: &StoreState,
    mut ends: Vec<QueueEnd>,
    position: u64,
) -> Result<(), StoreError> {
    let log_start = state.segments.start();
    // A topic may have been deleted after `position`. Only a log that reaches back that far shows it.
    ends.retain(|end| end.log_end <= log_start && log_start <= position);
    resume_offsets(&state.queues, &ends)
}

/// Whether non-zero bytes follow the log's end at `position`, there or at the start of the next segment.
fn has_trailing_bytes(segments: &Segments, position: u64) -> Result<bool, StoreError> {
    let next = segments.segment_start(position) + segments.segment_bytes();
    for at in [position, next] {
        if at < segments.end() {
            let left = segments.segment_bytes() - at % segments.segment_bytes();
            if is_written(segments, at, at + left.min(RECORD_HEAD_BYTES as u64))? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
