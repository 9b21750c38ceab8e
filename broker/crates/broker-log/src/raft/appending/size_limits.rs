//! The size limits for messages in a Raft group (docs/design/replication.md#batching).
//!
//! Invariant: the leader proposes no entry that a member would refuse. A body above `PROPOSAL_BYTES_DEFAULT` (5 MiB) is
//! accepted only if every copy of its message, such as a retry, fits into an entry too.

use protocol::frame::FRAME_BYTES_MAX;
use protocol::properties::PROPERTIES_BYTES_MAX;
use raft_log::{ENTRY_HEADER_BYTES, FILLER_BYTES, PROPOSAL_BYTES_DEFAULT};

use crate::LogError;
use crate::raft::RaftReplica;

/// The longest body. It leaves 64 KiB of a remoting frame for the record's other fields and the request or response header.
pub const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - (64 << 10);
/// The most bytes of a record besides its body: properties, topic and fixed fields.
const RECORD_OVERHEAD_BYTES: usize = PROPERTIES_BYTES_MAX + 1024;
const ENTRY_OVERHEAD_BYTES: usize = ENTRY_HEADER_BYTES + FILLER_BYTES;

/// The most bytes of records in one entry. All members have segments of one size, so they have the same limit.
pub(in crate::raft) fn proposal_bytes_max(segment_bytes: u64) -> usize {
    (segment_bytes as usize).min(FRAME_BYTES_MAX).saturating_sub(ENTRY_OVERHEAD_BYTES)
}

impl RaftReplica {
    /// Refuses a message whose body is too long for this group.
    pub fn check_body_size(&self, bytes: usize) -> Result<(), LogError> {
        if bytes <= PROPOSAL_BYTES_DEFAULT {
            return Ok(());
        }
        if bytes > BODY_BYTES_MAX {
            return Err(LogError::TooLarge { bytes, bytes_max: BODY_BYTES_MAX as u64 });
        }
        let segment_bytes = self.segments.segment_bytes();
        if bytes + RECORD_OVERHEAD_BYTES > proposal_bytes_max(segment_bytes) {
            return Err(LogError::TooLargeForSegment { bytes, segment_bytes });
        }
        Ok(())
    }
}
