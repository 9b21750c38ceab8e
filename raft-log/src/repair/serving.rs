//! Serves the members that repair their logs. A replica does so while it runs, while it waits for its own repair, and after it
//! has retired.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::error::LogError;
use crate::membership::replica::Replica;
use crate::net::connection::{Connection, Writer};
use crate::net::frame::{Control, Controlled, EntriesAnswer, FrameType};
use crate::net::handshake::CallError;
use crate::net::snapshot::{RAW_BYTES_MAX, send_state, write_raw_frame};
use crate::storage::codec;
use crate::storage::entry_header::{EntryId, FILLER_BYTES};
use crate::storage::pieces::Pieces;
use crate::storage::recovery::Start;

/// Serves the store that has superseded this one. It may read, and nothing else.
pub(crate) async fn serve_successor(mut connection: Connection, replica: &Replica) -> Result<(), CallError> {
    loop {
        let (frame, payload) = connection.reader.read().await?;
        match (frame, codec::decode("request", &payload)) {
            (FrameType::Control, Ok(Control::Fetch { position, len })) => {
                Stock::of(replica, None).send_applied(&mut connection.writer, position, len).await?;
            }
            (FrameType::Control, Ok(Control::Entries { after, position })) => {
                Stock::of(replica, after).send_entries(&mut connection.writer, position).await?;
            }
            _ => return Err(CallError::Unexpected),
        }
    }
}

/// What a replica knows of its own log.
#[derive(Debug, Clone)]
pub(crate) struct Stock {
    pub(crate) pieces: Pieces,
    /// The start of the group's log.
    pub(crate) expired_before: u64,
    /// The end of the applied entries.
    pub(crate) applied_end: u64,
    /// Behind this it has no entry that the member could use.
    pub(crate) end: u64,
    /// Up to here it has had entries.
    pub(crate) had_end: u64,
    /// What it says of entries behind that.
    pub(crate) beyond: EntriesAnswer,
}

impl Stock {
    /// That of a running replica, for a member whose entries follow the entry `after`.
    pub(crate) fn of(replica: &Replica, after: Option<EntryId>) -> Self {
        let log = &replica.log;
        let never = EntriesAnswer::Never { is_sure: replica.eligibility.may_vote() && log.last().is_some() };
        let is_committed = |after: EntryId| log.committed().is_some_and(|last| last.index >= after.index);
        let (end, had_end, beyond) = match after {
            Some(after) if log.purged() > Some(after) => (log.end(), 0, EntriesAnswer::Purged),
            // A log that lacks an entry lacks all that follow it in another log.
            Some(after) if !log.holds(after).unwrap_or(true) => {
                (0, 0, if is_committed(after) { EntriesAnswer::Superseded } else { never })
            }
            _ => (log.end(), log.end(), never),
        };
        let expired_before = replica.expired_before.load(Ordering::Relaxed);
        Self {
            pieces: replica.pieces(),
            expired_before,
            applied_end: replica.applied.position(),
            end,
            had_end,
            beyond,
        }
    }

    /// Sends raw bytes of the applied part of the log, up to the first that the disk cannot read. The member checks them.
    pub(crate) async fn send_applied(
        &self,
        writer: &mut Writer,
        position: u64,
        len: u32,
    ) -> Result<(), CallError> {
        let segments = &self.pieces.segments;
        if position < segments.start() || position >= self.applied_end {
            // An answer without bytes names a later position only if the group has deleted everything before that.
            let expired = self.expired_before.min(segments.start());
            return write_raw_frame(writer, expired.max(position), Bytes::new()).await;
        }
        let end = self.applied_end.min(self.pieces.segment_end(position));
        let mut len = (end - position).min(len.into()).min(RAW_BYTES_MAX as u64) as usize;
        loop {
            match segments.read(position, len) {
                Ok(bytes) => return write_raw_frame(writer, position, bytes).await,
                Err(error) if error.is_unreadable() && len > FILLER_BYTES => len /= 2,
                Err(error) => return Err(CallError::Failed(error.to_string())),
            }
        }
    }

    /// Sends the sound entries that begin at `position`, committed or not, or why there are none.
    pub(crate) async fn send_entries(&self, writer: &mut Writer, position: u64) -> Result<(), CallError> {
        let bytes = self.sound_from(position).map_err(|error| CallError::Failed(error.to_string()))?;
        let answered = match bytes.len() as u64 {
            0 if position < self.had_end => EntriesAnswer::NoCopy,
            0 => self.beyond,
            bytes => EntriesAnswer::Sound { bytes },
        };
        let answer =
            codec::encode("answer", &Controlled::Entries(answered)).map_err(|_| CallError::Unexpected)?;
        writer.write(FrameType::Controlled, &answer).await?;
        send_state(writer, &bytes).await
    }

    fn sound_from(&self, position: u64) -> Result<Vec<u8>, LogError> {
        let (mut here, mut bytes) = (Start::at(position), Vec::new());
        while here.position < self.end
            && here.position < self.pieces.segment_end(position)
            && bytes.len() < RAW_BYTES_MAX
            && let Some(piece) = self.pieces.at(here)?.filter(|piece| !piece.is_record())
        {
            bytes.extend_from_slice(&piece.bytes);
            here = piece.next;
        }
        Ok(bytes)
    }
}
