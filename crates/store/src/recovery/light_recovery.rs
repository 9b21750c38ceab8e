//! Brings the index of the light queues (RocketMQ's LMQ) up to the position at which recovery starts.

use disk::Segments;
use protocol::light_queue;

use super::startup::RecoveryStart;

use crate::commit_log::{LogReader, scan_light_events};
use crate::error::StoreError;
use crate::light::{LightLoadResult, LightQueues};

/// Whether the log has a message of a light queue, or may have one.
pub(crate) fn has_messages(segments: &Segments) -> bool {
    tracing::info!("searching the log once for messages of light queues");
    let mut is_found = false;
    let mut reader = LogReader::new(segments, segments.start(), segments.end())
        .repair_or_skip_corrupt()
        .with_progress_log("searching the log");
    let walked = reader.walk(&mut |record| {
        is_found = light_queue::queue_offsets(record.properties, record.physical_offset).is_some();
        Ok(!is_found)
    });
    is_found || walked.is_err()
}

/// Replays the log from the end of the light queue files to the checkpoint. Returns false if a rebuild is needed.
pub(crate) fn catch_up(
    light: &LightQueues,
    loaded: LightLoadResult,
    segments: &Segments,
    checkpoint: Option<u64>,
) -> bool {
    match (loaded, checkpoint) {
        (LightLoadResult::Unused, _) => true,
        (LightLoadResult::UpTo(from), Some(to))
            if segments.start() <= from && from <= to && to <= segments.end() =>
        {
            light.trim(segments.start());
            let walked = scan_light_events(segments, from, to, |batch| light.extend(batch));
            match &walked {
                // The replay skipped corruption.
                Ok(true) => light.mark_ends_lost(),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "failed to update the light queues"),
            }
            walked.is_ok()
        }
        (LightLoadResult::UpTo(_) | LightLoadResult::Corrupt, _) => false,
    }
}

/// Rebuilds the light queues from the log, up to `start`. Queues whose messages are all deleted keep their ends, if
/// known.
pub(crate) fn rebuild(
    light: &LightQueues,
    segments: &Segments,
    start: &RecoveryStart,
) -> Result<(), StoreError> {
    if !light.is_used() {
        return Ok(());
    }
    tracing::warn!("rebuilding the light queues from the log");
    let log_start = segments.start();
    light.mark_ends_lost();
    light.reset(log_start, log_start)?;
    scan_light_events(segments, log_start, start.end.position, |batch| light.extend(batch)).map(drop)
}
