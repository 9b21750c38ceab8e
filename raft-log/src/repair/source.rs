//! Serves the members that repair their logs. A replica does so while it runs, while it waits for its own repair, and after an
//! operator has restarted the group without it (`--beginNewGroup` on another store).

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::error::LogError;
use crate::membership::replica::ReplicaState;
use crate::net::connection::{FrameWriter, PeerConnection};
use crate::net::frame::{ControlRequest, ControlResponse, EntriesResponse, FrameType};
use crate::net::handshake::CallError;
use crate::net::snapshot::{RAW_BYTES_MAX, send_chunked, write_raw_frame};
use crate::storage::codec;
use crate::storage::entry_header::{EntryId, FILLER_BYTES};
use crate::storage::recovery::ScanCursor;
use crate::storage::segment_scanner::SegmentScanner;

/// Serves the replica that has taken over, which may only read.
pub(crate) async fn serve_take_over_repairs(
    mut connection: PeerConnection,
    replica: &ReplicaState,
) -> Result<(), CallError> {
    loop {
        let (frame, payload) = connection.reader.read().await?;
        match (frame, codec::decode("request", &payload)) {
            (FrameType::Control, Ok(ControlRequest::Fetch { position, len })) => {
                RepairSource::for_replica(replica, None)
                    .send_applied(&mut connection.writer, position, len)
                    .await?;
            }
            (FrameType::Control, Ok(ControlRequest::Entries { after, position })) => {
                RepairSource::for_replica(replica, after)
                    .send_entries(&mut connection.writer, position)
                    .await?;
            }
            _ => return Err(CallError::Unexpected),
        }
    }
}

/// What a replica can supply from its own log.
#[derive(Debug, Clone)]
pub(crate) struct RepairSource {
    pub(crate) scanner: SegmentScanner,
    /// Retention has deleted everything before this position on all members.
    pub(crate) expired_before: u64,
    /// The end of the applied entries.
    pub(crate) applied_end: u64,
    /// The end of the entries that the requester could use.
    pub(crate) end: u64,
    /// The end of the entries that this replica has stored, intact or not.
    pub(crate) written_end: u64,
    /// The response for positions from `written_end` on.
    pub(crate) response_past_end: EntriesResponse,
}

impl RepairSource {
    /// A running replica's source, for a member whose entries follow the entry `after`.
    pub(crate) fn for_replica(replica: &ReplicaState, after: Option<EntryId>) -> Self {
        let log = &replica.log;
        // A replica may vote only if it has lost nothing, so only then does a missing entry prove that it never had it.
        let never_stored = EntriesResponse::NeverStored {
            is_certain: replica.eligibility.may_vote() && log.last().is_some(),
        };
        let is_committed = |after: EntryId| log.committed().is_some_and(|last| last.index >= after.index);
        let (end, written_end, response_past_end) = match after {
            Some(after) if log.purged() > Some(after) => (log.end(), 0, EntriesResponse::Purged),
            // This log does not contain `after`, so it has none of the requester's later entries.
            Some(after) if !log.contains(after).unwrap_or(true) => {
                (0, 0, if is_committed(after) { EntriesResponse::Superseded } else { never_stored })
            }
            _ => (log.end(), log.end(), never_stored),
        };
        let expired_before = replica.expired_before.load(Ordering::Relaxed);
        Self {
            scanner: replica.scanner(),
            expired_before,
            applied_end: replica.applied.position(),
            end,
            written_end,
            response_past_end,
        }
    }

    /// Sends raw bytes of the applied part of the log, up to the first that the disk cannot read. The member checks them.
    pub(crate) async fn send_applied(
        &self,
        writer: &mut FrameWriter,
        position: u64,
        len: u32,
    ) -> Result<(), CallError> {
        let segments = &self.scanner.segments;
        if position < segments.start() || position >= self.applied_end {
            // An empty response names a later position only if the group has deleted everything before it.
            let expired = self.expired_before.min(segments.start());
            return write_raw_frame(writer, expired.max(position), Bytes::new()).await;
        }
        let end = self.applied_end.min(self.scanner.segment_end(position));
        let mut len = (end - position).min(len.into()).min(RAW_BYTES_MAX as u64) as usize;
        loop {
            match segments.read(position, len) {
                Ok(bytes) => return write_raw_frame(writer, position, bytes).await,
                Err(error) if error.is_unreadable() && len > FILLER_BYTES => len /= 2,
                Err(error) => return Err(CallError::Failed(error.to_string())),
            }
        }
    }

    /// Sends the intact entries that start at `position`, committed or not, or why there are none.
    pub(crate) async fn send_entries(
        &self,
        writer: &mut FrameWriter,
        position: u64,
    ) -> Result<(), CallError> {
        let bytes = self.intact_from(position).map_err(|error| CallError::Failed(error.to_string()))?;
        let response = match bytes.len() as u64 {
            0 if position < self.written_end => EntriesResponse::NoCopy,
            0 => self.response_past_end,
            bytes => EntriesResponse::Intact { bytes },
        };
        let encoded = codec::encode("response", &ControlResponse::Entries(response))
            .map_err(|_| CallError::Unexpected)?;
        writer.write(FrameType::ControlResponse, &encoded).await?;
        send_chunked(writer, &bytes).await
    }

    fn intact_from(&self, position: u64) -> Result<Vec<u8>, LogError> {
        let (mut cursor, mut bytes) = (ScanCursor::at(position), Vec::new());
        while cursor.position < self.end
            && cursor.position < self.scanner.segment_end(position)
            && bytes.len() < RAW_BYTES_MAX
            && let Some(item) = self.scanner.item_at(cursor)?.filter(|item| !item.is_classic_record())
        {
            bytes.extend_from_slice(&item.bytes);
            cursor = item.next;
        }
        Ok(bytes)
    }
}
