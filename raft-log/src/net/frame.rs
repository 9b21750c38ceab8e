//! The wire frames between Raft members. AppendEntries has a custom layout, because it carries the log's own bytes; control
//! requests use `codec`.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::error::LogError;
use crate::storage::entry::StoredEntry;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId};
use crate::storage::snapshots::Snapshot;
use crate::storage::vote::Vote;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameType {
    /// Opens the handshake; the response is `Welcome` or `Refused`.
    Hello,
    Welcome,
    Refused,
    Append,
    AppendResponse,
    Control,
    ControlResponse,
    /// A chunk of log bytes, or of a large payload.
    Raw,
    Failed,
    /// Follows the welcome on `Channel::Handshake`: the latest log format version that the member reads.
    Version,
    /// A hello whose caller demands a proof of the group's secret.
    AuthHello,
    /// The response to a hello if either side requires authentication.
    Challenge,
    /// The proof: first the caller's, then that of the called node.
    Proof,
}

impl FrameType {
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Welcome => 2,
            Self::Refused => 3,
            Self::Append => 4,
            Self::AppendResponse => 5,
            Self::Control => 6,
            Self::ControlResponse => 7,
            Self::Raw => 8,
            Self::Failed => 9,
            Self::Version => 10,
            Self::AuthHello => 11,
            Self::Challenge => 12,
            Self::Proof => 13,
        }
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        let all = [
            Self::Hello,
            Self::Welcome,
            Self::Refused,
            Self::Append,
            Self::AppendResponse,
            Self::Control,
            Self::ControlResponse,
            Self::Raw,
            Self::Failed,
            Self::Version,
            Self::AuthHello,
            Self::Challenge,
            Self::Proof,
        ];
        all.into_iter().find(|frame| frame.number() == number)
    }
}

#[derive(Debug, Error)]
pub(crate) enum FrameError {
    #[error("truncated frame")]
    Truncated,
    #[error("invalid value in a frame")]
    InvalidValue,
    #[error(transparent)]
    Entry(#[from] LogError),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ControlRequest {
    Vote(RequestVote),
    PreVote(RequestVote),
    Transfer {
        from_leader: Vote,
        to: u64,
        last: Option<EntryId>,
    },
    /// Starts a snapshot transfer. `Raw` frames follow with `state_bytes` of state and the log from `first_position` on, then
    /// `Install`.
    Snapshot {
        vote: Vote,
        snapshot: Box<Snapshot>,
        state_bytes: u64,
        first_position: u64,
    },
    Install,
    /// Requests raw bytes of the applied log.
    Fetch {
        position: u64,
        len: u32,
    },
    /// A query to the peer's broker. `QueryAck` follows at once, and `QueryResponse` later.
    Query(Vec<u8>),
    /// Requests the intact entries that start at `position` and follow the entry `after`, committed or not.
    Entries {
        after: Option<EntryId>,
        position: u64,
    },
    /// A vote request that names the leader that transfers leadership.
    TransferVote {
        request: RequestVote,
        from_leader: Vote,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntriesResponse {
    /// Raw frames follow, with this many bytes in all.
    Intact { bytes: u64 },
    /// The member had an entry there, and has no intact copy.
    NoCopy,
    /// The member has no such entry. `is_certain` is false if it may have lost entries.
    NeverStored { is_certain: bool },
    /// The member has committed another entry at the index of `after`.
    Superseded,
    /// A snapshot has replaced `after`, so the member cannot compare the logs.
    Purged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestVote {
    pub(crate) vote: Vote,
    /// The candidate's last entry.
    pub(crate) last: Option<EntryId>,
    /// Whether the leader offered this candidate the leadership. No voter reads it, but the frame's layout is fixed.
    pub(crate) is_transfer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ControlResponse {
    Vote {
        vote: Vote,
        last: Option<EntryId>,
        is_granted: bool,
    },
    Transferred(TransferResult),
    Installed(Vote),
    QueryAck,
    /// Raw frames follow, with this many bytes in all.
    QueryResponse {
        bytes: u64,
    },
    Entries(EntriesResponse),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferResult {
    Accepted,
    VoteChanged { expected: Vote, actual: Vote },
    NotFlushed { expected: Option<EntryId>, actual: Option<EntryId> },
}

/// An AppendEntries request. `E` is the reader's entry type.
#[derive(Debug)]
pub(crate) struct AppendRequest<E> {
    pub(crate) vote: Vote,
    /// The entry before the first one.
    pub(crate) previous: Option<EntryId>,
    pub(crate) committed: Option<EntryId>,
    /// The last index that the leader holds.
    pub(crate) leader_last_index: u64,
    pub(crate) entries: Vec<E>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    /// Both logs are the same up to this entry.
    Matched(Option<EntryId>),
    /// There is no such entry here.
    Conflict(EntryId),
    /// This node has voted for another candidate since.
    HigherVote(Vote),
}

/// Encodes a request's header. The entries follow it byte for byte as in the log.
pub(crate) fn encode_append(request: &AppendRequest<Bytes>) -> BytesMut {
    let mut head = BytesMut::with_capacity(128);
    put_vote(&mut head, &request.vote);
    put_id(&mut head, request.previous);
    put_id(&mut head, request.committed);
    head.put_u64(request.leader_last_index);
    head.put_u32(request.entries.len() as u32);
    head
}

/// Decodes a request and checks each entry's checksum, which a follower does only here. `convert` turns each entry into the
/// caller's type.
pub(crate) fn decode_append<E>(
    mut payload: Bytes,
    convert: impl Fn(StoredEntry) -> Result<E, LogError>,
) -> Result<AppendRequest<E>, FrameError> {
    let vote = get_vote(&mut payload)?;
    let previous = get_id(&mut payload)?;
    let committed = get_id(&mut payload)?;
    let leader_last_index = payload.try_get_u64().map_err(|_| FrameError::Truncated)?;
    let count = payload.try_get_u32().map_err(|_| FrameError::Truncated)? as usize;
    if count > payload.len() / ENTRY_HEADER_BYTES {
        return Err(FrameError::Truncated);
    }
    let mut entries: Vec<E> = Vec::with_capacity(count);
    let mut next_index = previous.map_or(Some(0), |id| id.index.checked_add(1));
    for _ in 0..count {
        let header = EntryHeader::decode(&payload).ok_or(FrameError::InvalidValue)?;
        if header.total_bytes as usize > payload.len() {
            return Err(FrameError::Truncated);
        }
        let bytes = payload.split_to(header.total_bytes as usize);
        let header = EntryHeader::check(&bytes)?;
        if next_index != Some(header.id.index) || header.id.term > vote.term {
            return Err(FrameError::InvalidValue);
        }
        next_index = header.id.index.checked_add(1);
        entries.push(convert(StoredEntry::new(header, bytes)?)?);
    }
    // A leader holds no entry of a later term than its own.
    let is_later = |id: Option<EntryId>| id.is_some_and(|id| id.term > vote.term);
    if !payload.is_empty() || is_later(previous) || is_later(committed) {
        return Err(FrameError::InvalidValue);
    }
    Ok(AppendRequest { vote, previous, committed, leader_last_index, entries })
}

pub(crate) fn encode_append_response(response: &AppendResponse) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(32);
    match response {
        AppendResponse::Matched(matched) => {
            bytes.put_u8(0);
            put_id(&mut bytes, *matched);
        }
        AppendResponse::Conflict(at) => {
            bytes.put_u8(1);
            put_id(&mut bytes, Some(*at));
        }
        AppendResponse::HigherVote(vote) => {
            bytes.put_u8(2);
            put_vote(&mut bytes, vote);
        }
    }
    bytes
}

pub(crate) fn decode_append_response(mut payload: Bytes) -> Result<AppendResponse, FrameError> {
    match payload.try_get_u8().map_err(|_| FrameError::Truncated)? {
        0 => Ok(AppendResponse::Matched(get_id(&mut payload)?)),
        1 => Ok(AppendResponse::Conflict(get_id(&mut payload)?.ok_or(FrameError::InvalidValue)?)),
        2 => Ok(AppendResponse::HigherVote(get_vote(&mut payload)?)),
        _ => Err(FrameError::InvalidValue),
    }
}

fn put_vote(bytes: &mut BytesMut, vote: &Vote) {
    bytes.put_u64(vote.term);
    bytes.put_u64(vote.node);
    bytes.put_u8(vote.is_committed.into());
}

fn get_vote(payload: &mut Bytes) -> Result<Vote, FrameError> {
    let mut get = || payload.try_get_u64().map_err(|_| FrameError::Truncated);
    let (term, node) = (get()?, get()?);
    let is_committed = match payload.try_get_u8().map_err(|_| FrameError::Truncated)? {
        0 => false,
        1 => true,
        _ => return Err(FrameError::InvalidValue),
    };
    Ok(Vote { term, node, is_committed })
}

fn put_id(bytes: &mut BytesMut, id: Option<EntryId>) {
    match id {
        None => bytes.put_u8(0),
        Some(id) => {
            bytes.put_u8(1);
            bytes.put_u64(id.term);
            bytes.put_u64(id.node);
            bytes.put_u64(id.index);
        }
    }
}

fn get_id(payload: &mut Bytes) -> Result<Option<EntryId>, FrameError> {
    match payload.try_get_u8().map_err(|_| FrameError::Truncated)? {
        0 => Ok(None),
        1 => {
            let mut get = || payload.try_get_u64().map_err(|_| FrameError::Truncated);
            let (term, node, index) = (get()?, get()?, get()?);
            Ok(Some(EntryId { term, node, index }))
        }
        _ => Err(FrameError::InvalidValue),
    }
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
