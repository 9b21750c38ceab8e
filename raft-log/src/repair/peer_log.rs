//! Another member's log, from which a replica fetches what it has lost.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use disk::Disk;

use crate::membership::group_file::GroupFile;
use crate::membership::mark_file::{LOG_CHECK, MarkFile};
use crate::net::connection::Connection;
use crate::net::frame::{Control, Controlled, EntriesAnswer, FrameType};
use crate::net::handshake::{CallError, Caller, Channel, Refusal};
use crate::net::snapshot::{RAW_BYTES_MAX, decode_raw, receive_state};
use crate::storage::codec;
use crate::storage::entry_header::FILLER_BYTES;
use crate::storage::members::Member;
use crate::storage::pieces::{Piece, Pieces};
use crate::storage::recovery::Start;

/// How long a member may take for one answer.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a member may take to accept a connection. A reader waits meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a member has not supplied a piece.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lack {
    #[error("does not answer ({0})")]
    Silent(String),
    /// It may never return, so only readers of a damaged entry wait for it.
    #[error("is superseded, and does not answer ({0})")]
    Gone(String),
    #[error("has no intact copy either")]
    NoCopy,
    /// A member that may have lost entries is not sure.
    #[error("never had it")]
    Never { is_sure: bool },
    #[error("may have another entry there")]
    Differs,
    #[error("has an entry of a later leader there")]
    Superseded,
    /// `is_by_group` is false if the member failed before its second answer, so that a majority must say the same.
    #[error("has deleted everything before {before}")]
    Deleted { before: u64, is_by_group: bool },
}

/// A member's piece, and whether the member has applied it.
pub(crate) type Offer = (Piece, bool);

/// Another member's log. It is fetched in large parts: a replica that lost a file lacks many entries.
pub(crate) struct PeerLog {
    pub(crate) node: u64,
    member: Member,
    acked: Option<u64>,
    channel: Channel,
    connection: Option<Connection>,
    /// Why it cannot be reached. One repair tries that once.
    silence: Option<String>,
    applied: Window,
    entries: Window,
}

/// Fetched bytes, and where they begin.
#[derive(Default)]
struct Window(u64, Bytes);

impl Window {
    fn get(&self, position: u64, len: usize) -> Option<Bytes> {
        let at = usize::try_from(position.checked_sub(self.0)?).ok()?;
        (at.checked_add(len)? <= self.1.len()).then(|| self.1.slice(at..at + len))
    }

    fn piece(&self, pieces: &Pieces, here: Start) -> Option<Piece> {
        let len = pieces.claimed(&self.get(here.position, FILLER_BYTES)?, here.position)?;
        pieces.check(self.get(here.position, len)?, here)
    }
}

impl PeerLog {
    /// `acked` is the last index that the member's store acknowledged to this node.
    pub(crate) fn new(node: u64, member: Member, acked: Option<u64>) -> Self {
        let applied = Window::default();
        let entries = Window::default();
        let channel = Channel::Control;
        Self { node, member, acked, channel, connection: None, silence: None, applied, entries }
    }

    /// The members that this store has superseded, as long as its `log_check` is set.
    pub(crate) fn superseded(group: &GroupFile, log_check: &MarkFile) -> Vec<Self> {
        let channel = Channel::Repair { generation: group.identity().generation };
        let members = if log_check.is_set() { group.superseded() } else { Vec::new() };
        members.into_iter().map(|(node, member)| Self { channel, ..Self::new(node, member, None) }).collect()
    }

    /// The same for the log in this directory, which does not run.
    pub(crate) fn superseded_of_stopped(disk: &Arc<dyn Disk>, directory: &Path) -> Vec<Self> {
        let log_check = MarkFile::open(disk.clone(), directory, LOG_CHECK);
        Self::superseded(&GroupFile::open(disk.clone(), directory), &log_check)
    }

    /// Whether it runs with the same store.
    pub(crate) async fn runs(&self, caller: &Caller) -> bool {
        caller.connect(self.node, &self.member, self.channel, self.acked, CONNECT_TIMEOUT).await.is_ok()
    }

    /// Whether its log has the history of this group. That of a superseded member may have gone on differently.
    pub(crate) fn is_of_group(&self) -> bool {
        self.channel == Channel::Control
    }

    /// The member's piece that continues the walk at `here`.
    pub(crate) async fn piece(
        &mut self,
        caller: &Caller,
        pieces: &Pieces,
        here: Start,
    ) -> Result<Offer, Lack> {
        let offer = self.offer(caller, pieces, here).await;
        if self.is_of_group() {
            return offer;
        }
        // What a superseded member has applied, replaced or deleted says nothing about this group. But both logs begin with the same
        // classic store.
        match offer {
            Ok((piece, is_applied)) => {
                let is_applied = is_applied && piece.is_record();
                Ok((piece, is_applied))
            }
            Err(Lack::Silent(reason)) => Err(Lack::Gone(reason)),
            Err(Lack::NoCopy) => Err(Lack::NoCopy),
            Err(_) => Err(Lack::Differs),
        }
    }

    async fn offer(&mut self, caller: &Caller, pieces: &Pieces, here: Start) -> Result<Offer, Lack> {
        if let Some(piece) = self.entries.piece(pieces, here) {
            return Ok((piece, false));
        }
        self.connect(caller).await?;
        let deleted_before = match self.fetch_applied(pieces, here).await {
            Ok(Some(piece)) => return Ok((piece, true)),
            Ok(None) => None,
            Err(CallError::Deleted { before }) => Some(before),
            Err(_) => {
                self.connection = None;
                None
            }
        };
        self.connect(caller).await?;
        let answered = self.fetch_entries(here).await;
        if answered.is_err() {
            self.connection = None;
        }
        if let Some(before) = deleted_before {
            return Err(Lack::Deleted { before, is_by_group: answered.is_ok() });
        }
        match answered {
            Ok(EntriesAnswer::Sound { .. }) => {
                self.entries.piece(pieces, here).map(|piece| (piece, false)).ok_or(Lack::Differs)
            }
            Ok(EntriesAnswer::Superseded) => Err(Lack::Superseded),
            Ok(EntriesAnswer::Purged) => Err(Lack::Differs),
            Ok(EntriesAnswer::NoCopy) => Err(Lack::NoCopy),
            Ok(EntriesAnswer::Never { is_sure }) => Err(Lack::Never { is_sure }),
            Err(error) => Err(self.fall_silent(&error)),
        }
    }

    async fn connect(&mut self, caller: &Caller) -> Result<(), Lack> {
        if let Some(reason) = &self.silence {
            return Err(Lack::Silent(reason.clone()));
        }
        while self.connection.is_none() {
            match caller.connect(self.node, &self.member, self.channel, self.acked, CONNECT_TIMEOUT).await {
                Ok((connection, _)) => self.connection = Some(connection),
                // It may have been added again while this replica was away.
                Err(CallError::Refused(Refusal::StoreReplaced)) if self.member.store != 0 => {
                    (self.member.store, self.acked) = (0, None);
                }
                Err(error) => return Err(self.fall_silent(&error)),
            }
        }
        Ok(())
    }

    fn fall_silent(&mut self, error: &CallError) -> Lack {
        Lack::Silent(self.silence.insert(error.to_string()).clone())
    }

    async fn fetch_applied(&mut self, pieces: &Pieces, here: Start) -> Result<Option<Piece>, CallError> {
        let head = self.hold(here.position, FILLER_BYTES).await?;
        let Some(len) = pieces.claimed(&head, here.position) else { return Ok(None) };
        Ok(pieces.check(self.hold(here.position, len).await?, here))
    }

    /// Applied bytes, and with them as many behind them as one answer has.
    async fn hold(&mut self, position: u64, len: usize) -> Result<Bytes, CallError> {
        if let Some(bytes) = self.applied.get(position, len) {
            return Ok(bytes);
        }
        let connection = self.connection.as_mut().ok_or(CallError::Unexpected)?;
        let mut bytes = BytesMut::new();
        while bytes.len() < len {
            bytes.extend_from_slice(&fetch(connection, position + bytes.len() as u64, u64::MAX).await?);
        }
        self.applied = Window(position, bytes.freeze());
        Ok(self.applied.1.slice(..len))
    }

    async fn fetch_entries(&mut self, here: Start) -> Result<EntriesAnswer, CallError> {
        let connection = self.connection.as_mut().ok_or(CallError::Unexpected)?;
        let (frame, payload) =
            call(connection, &Control::Entries { after: here.last, position: here.position }).await?;
        let (FrameType::Controlled, Ok(Controlled::Entries(answered))) =
            (frame, codec::decode("answer", &payload))
        else {
            return Err(CallError::Unexpected);
        };
        if let EntriesAnswer::Sound { bytes } = answered {
            self.entries = Window(here.position, receive_state(connection, bytes).await?.into());
        }
        Ok(answered)
    }
}

async fn call(connection: &mut Connection, request: &Control) -> Result<(FrameType, Bytes), CallError> {
    let request = codec::encode("request", request).map_err(|_| CallError::Unexpected)?;
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, connection.call(FrameType::Control, &request)).await;
    Ok(answer.map_err(|_| CallError::TimedOut)??)
}

/// Fetches up to `wanted` raw bytes of the applied log, unchecked; an answer holds those of one segment, up to a limit.
pub(crate) async fn fetch(
    connection: &mut Connection,
    position: u64,
    wanted: u64,
) -> Result<Bytes, CallError> {
    let request = Control::Fetch { position, len: wanted.min(RAW_BYTES_MAX as u64) as u32 };
    match call(connection, &request).await? {
        (FrameType::Raw, payload) => match decode_raw(payload)? {
            (at, bytes) if at == position && !bytes.is_empty() => Ok(bytes),
            (before, bytes) if before > position && bytes.is_empty() => Err(CallError::Deleted { before }),
            _ => Err(CallError::Failed("the peer does not hold these bytes".to_owned())),
        },
        (FrameType::Failed, payload) => {
            Err(CallError::Failed(String::from_utf8_lossy(&payload).into_owned()))
        }
        _ => Err(CallError::Unexpected),
    }
}
