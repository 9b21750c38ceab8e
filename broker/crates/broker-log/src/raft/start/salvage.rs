//! `mqbroker --beginNewGroup --salvage`: discards and lists the corrupt entries in the last copy of a log.
//!
//! Invariant: the saved metadata is removed before the log changes. The next start derives metadata and queues from the
//! salvaged log, as every replica that copies it does.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, Segments};
use raft_log::{CopyCheck, LogError, LostRange, Salvage};
use raft_rules::TakeOverRefusalReason;
use store::StoredRecord;

use super::log_starter::{LogStarter, is_intact_record};
use crate::OperationError;
use crate::raft::applying::state_file::StateFile;

/// Starts a corruption check of a replica's log that is about to be copied. `directory` has its Raft files.
pub fn start_copy_check(disk: &dyn Disk, directory: &Path, segments: Segments) -> Option<CopyCheck> {
    CopyCheck::new(disk, directory, segments, is_intact_record)
}

/// Checks the whole log. Corruption is an error, unless there is a `report` for what is discarded. Nothing is discarded
/// if the member `survivor` may have an intact copy. `is_copy_checked`: a [`CopyCheck`] has just found the log intact.
pub(in crate::raft) fn salvage(
    parts: &LogStarter<'_>,
    survivor: Option<u64>,
    is_copy_checked: bool,
    report: Option<&mut dyn FnMut(&str)>,
) -> Result<Result<(), TakeOverRefusalReason>, OperationError> {
    let config = parts.repair_config();
    if let Some((position, _)) = raft_log::find_corruption(&config, &parts.disk, &parts.segments)? {
        parts.accept_missing_first_segments(&config, position);
    } else if is_copy_checked {
        return Ok(Ok(()));
    }
    let Some(salvage) = Salvage::plan(&config, &parts.disk, &parts.segments)? else {
        return Ok(Ok(()));
    };
    let lost = salvage.lost();
    if let Some(first) = lost.first() {
        let position = first.positions.start;
        if let Some(node) = survivor {
            salvage.leave_to_repair()?;
            return Ok(Err(TakeOverRefusalReason::Corrupt { node, position }));
        }
        let Some(report) = report else {
            return Err(LogError::LastCopyCorrupt { position }.into());
        };
        for LostRange { positions, indexes } in &lost {
            let entries = match indexes {
                None => "the last entries".to_owned(),
                Some(indexes) if indexes.start + 1 == indexes.end => format!("entry {}", indexes.start),
                Some(indexes) => format!("entries {} to {}", indexes.start, indexes.end - 1),
            };
            report(&format!(
                "Lost: {entries}, from {} to {} in the commit log",
                positions.start, positions.end
            ));
            if list_messages(&parts.segments, positions, report)? == 0 {
                report(
                    "  no message is readable there. It may have held messages, or changes of topics, groups or offsets",
                );
            }
        }
        if !salvage.needs_broker_state_file()? {
            StateFile::new(Arc::clone(&parts.disk), parts.config).remove()?;
        }
    }
    Ok(salvage.apply().map(Ok)?)
}

/// Reports the messages whose headers still parse, and returns their number. The reported fields may be corrupt.
fn list_messages(
    segments: &Segments,
    positions: &Range<u64>,
    report: &mut dyn FnMut(&str),
) -> Result<usize, disk::DiskError> {
    let (mut at, mut count) = (positions.start.max(segments.start()), 0);
    while at < positions.end.min(segments.end()) {
        let end = positions.end.min(segments.segment_start(at) + segments.segment_bytes());
        // Reads past I/O errors: unreadable bytes become 0xFF.
        let bytes = segments.read_best_effort(at, (end - at) as usize)?;
        for (from, position) in (0..bytes.len()).zip(at..) {
            if let Some(record) =
                StoredRecord::parse(&bytes[from..]).filter(|record| record.physical_offset == position)
            {
                let StoredRecord { queue_id, queue_offset, .. } = record;
                let topic = record.topic_text().escape_debug();
                report(&format!(
                    "  message of topic {topic}, queue {queue_id}, offset {queue_offset}, at {position}"
                ));
                count += 1;
            }
        }
        at = end;
    }
    Ok(count)
}
