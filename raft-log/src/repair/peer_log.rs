//! Another member's log, from which a replica fetches what it has lost.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use disk::Disk;

use crate::membership::group_file::GroupFile;
use crate::membership::marker_file::{MarkerFile, TAKE_OVER_CHECK_MARKER};
use crate::net::connection::PeerConnection;
use crate::net::frame::{ControlRequest, ControlResponse, EntriesResponse, FrameType};
use crate::net::handshake::{CallError, Channel, Dialer, HandshakeRefusal};
use crate::net::snapshot::{RAW_BYTES_MAX, decode_raw, receive_chunked};
use crate::storage::codec;
use crate::storage::entry_header::FILLER_BYTES;
use crate::storage::members::Member;
use crate::storage::recovery::ScanCursor;
use crate::storage::segment_scanner::{LogItem, SegmentScanner};

pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a member may take to accept a connection. A reader waits meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a member did not supply a [`LogItem`] (entry, padding or pre-Raft record). The texts continue "node N …".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FetchFailure {
    #[error("does not respond ({0})")]
    Unreachable(String),
    /// A member from before a take-over (`--beginNewGroup`) may never return, so only readers of the corrupt entry wait for it.
    #[error("is superseded, and does not respond ({0})")]
    RetiredUnreachable(String),
    #[error("has no intact copy either")]
    NoCopy,
    /// `is_certain` is false if the member may have lost entries.
    #[error("never had this entry")]
    NeverStored { is_certain: bool },
    #[error("may have another entry there")]
    MayDiffer,
    #[error("has an entry of a later leader there")]
    Superseded,
    /// `is_group_wide` is false if the member then failed the `Entries` request; a majority must then agree.
    #[error("has deleted everything before {before}")]
    Deleted { before: u64, is_group_wide: bool },
}

/// A fetched item, and whether the member has applied it.
pub(crate) type FetchedItem = (LogItem, bool);

/// Another member's log, fetched in large chunks: a replica that lost a file is missing many entries.
pub(crate) struct PeerLog {
    pub(crate) node: u64,
    member: Member,
    acked: Option<u64>,
    channel: Channel,
    connection: Option<PeerConnection>,
    /// Why connecting failed. A repair attempt does not retry it.
    connect_error: Option<String>,
    applied: FetchWindow,
    entries: FetchWindow,
}

/// A position, and the bytes fetched from there.
#[derive(Default)]
struct FetchWindow(u64, Bytes);

impl FetchWindow {
    fn get(&self, position: u64, len: usize) -> Option<Bytes> {
        let at = usize::try_from(position.checked_sub(self.0)?).ok()?;
        (at.checked_add(len)? <= self.1.len()).then(|| self.1.slice(at..at + len))
    }

    fn item(&self, scanner: &SegmentScanner, cursor: ScanCursor) -> Option<LogItem> {
        let len = scanner.claimed_len(&self.get(cursor.position, FILLER_BYTES)?, cursor.position)?;
        scanner.check(self.get(cursor.position, len)?, cursor)
    }
}

impl PeerLog {
    /// `acked` is the last index that the member's store acknowledged to this node.
    pub(crate) fn new(node: u64, member: Member, acked: Option<u64>) -> Self {
        let applied = FetchWindow::default();
        let entries = FetchWindow::default();
        let channel = Channel::Control;
        Self { node, member, acked, channel, connection: None, connect_error: None, applied, entries }
    }

    /// The members that this store has superseded, while its log is still being verified.
    pub(crate) fn superseded(group: &GroupFile, take_over_check: &MarkerFile) -> Vec<Self> {
        let channel = Channel::Repair { generation: group.identity().generation };
        let members = if take_over_check.is_set() { group.superseded() } else { Vec::new() };
        members.into_iter().map(|(node, member)| Self { channel, ..Self::new(node, member, None) }).collect()
    }

    pub(crate) fn superseded_from_disk(disk: &Arc<dyn Disk>, directory: &Path) -> Vec<Self> {
        let take_over_check = MarkerFile::open(disk.clone(), directory, TAKE_OVER_CHECK_MARKER);
        Self::superseded(&GroupFile::open(disk.clone(), directory), &take_over_check)
    }

    /// Whether the member runs with the expected store.
    pub(crate) async fn is_running(&self, dialer: &Dialer) -> bool {
        dialer.connect(self.node, &self.member, self.channel, self.acked, CONNECT_TIMEOUT).await.is_ok()
    }

    /// Whether the member's log has this group's history. A superseded member's may have diverged.
    pub(crate) fn is_current_member(&self) -> bool {
        self.channel == Channel::Control
    }

    pub(crate) async fn fetch_item(
        &mut self,
        dialer: &Dialer,
        scanner: &SegmentScanner,
        cursor: ScanCursor,
    ) -> Result<FetchedItem, FetchFailure> {
        let fetched = self.fetch_item_as_reported(dialer, scanner, cursor).await;
        if self.is_current_member() {
            return fetched;
        }
        // What a superseded member has applied, replaced or deleted says nothing about this group. But both logs start with the
        // same messages from before Raft.
        match fetched {
            Ok((item, is_applied)) => {
                let is_applied = is_applied && item.is_classic_record();
                Ok((item, is_applied))
            }
            Err(FetchFailure::Unreachable(reason)) => Err(FetchFailure::RetiredUnreachable(reason)),
            Err(FetchFailure::NoCopy) => Err(FetchFailure::NoCopy),
            Err(_) => Err(FetchFailure::MayDiffer),
        }
    }

    async fn fetch_item_as_reported(
        &mut self,
        dialer: &Dialer,
        scanner: &SegmentScanner,
        cursor: ScanCursor,
    ) -> Result<FetchedItem, FetchFailure> {
        if let Some(item) = self.entries.item(scanner, cursor) {
            return Ok((item, false));
        }
        self.connect(dialer).await?;
        let deleted_before = match self.fetch_applied(scanner, cursor).await {
            Ok(Some(item)) => return Ok((item, true)),
            Ok(None) => None,
            Err(CallError::Deleted { before }) => Some(before),
            Err(_) => {
                self.connection = None;
                None
            }
        };
        self.connect(dialer).await?;
        let response = self.fetch_entries(cursor).await;
        if response.is_err() {
            self.connection = None;
        }
        if let Some(before) = deleted_before {
            return Err(FetchFailure::Deleted { before, is_group_wide: response.is_ok() });
        }
        match response {
            Ok(EntriesResponse::Intact { .. }) => {
                self.entries.item(scanner, cursor).map(|item| (item, false)).ok_or(FetchFailure::MayDiffer)
            }
            Ok(EntriesResponse::Superseded) => Err(FetchFailure::Superseded),
            Ok(EntriesResponse::Purged) => Err(FetchFailure::MayDiffer),
            Ok(EntriesResponse::NoCopy) => Err(FetchFailure::NoCopy),
            Ok(EntriesResponse::NeverStored { is_certain }) => Err(FetchFailure::NeverStored { is_certain }),
            Err(error) => Err(self.mark_unreachable(&error)),
        }
    }

    async fn connect(&mut self, dialer: &Dialer) -> Result<(), FetchFailure> {
        if let Some(reason) = &self.connect_error {
            return Err(FetchFailure::Unreachable(reason.clone()));
        }
        while self.connection.is_none() {
            match dialer.connect(self.node, &self.member, self.channel, self.acked, CONNECT_TIMEOUT).await {
                Ok((connection, _)) => self.connection = Some(connection),
                // The member may have rejoined with a new store while this replica was down.
                Err(CallError::Refused(HandshakeRefusal::StoreReplaced)) if self.member.store != 0 => {
                    (self.member.store, self.acked) = (0, None);
                }
                Err(error) => return Err(self.mark_unreachable(&error)),
            }
        }
        Ok(())
    }

    fn mark_unreachable(&mut self, error: &CallError) -> FetchFailure {
        FetchFailure::Unreachable(self.connect_error.insert(error.to_string()).clone())
    }

    async fn fetch_applied(
        &mut self,
        scanner: &SegmentScanner,
        cursor: ScanCursor,
    ) -> Result<Option<LogItem>, CallError> {
        // Every item starts with its size and magic, which take `FILLER_BYTES`.
        let head = self.read_applied(cursor.position, FILLER_BYTES).await?;
        let Some(len) = scanner.claimed_len(&head, cursor.position) else { return Ok(None) };
        Ok(scanner.check(self.read_applied(cursor.position, len).await?, cursor))
    }

    /// Reads applied bytes, and caches the rest of the response.
    async fn read_applied(&mut self, position: u64, len: usize) -> Result<Bytes, CallError> {
        if let Some(bytes) = self.applied.get(position, len) {
            return Ok(bytes);
        }
        let connection = self.connection.as_mut().ok_or(CallError::Unexpected)?;
        let mut bytes = BytesMut::new();
        while bytes.len() < len {
            bytes.extend_from_slice(&fetch(connection, position + bytes.len() as u64, u64::MAX).await?);
        }
        self.applied = FetchWindow(position, bytes.freeze());
        Ok(self.applied.1.slice(..len))
    }

    async fn fetch_entries(&mut self, cursor: ScanCursor) -> Result<EntriesResponse, CallError> {
        let connection = self.connection.as_mut().ok_or(CallError::Unexpected)?;
        let (frame, payload) =
            call(connection, &ControlRequest::Entries { after: cursor.last, position: cursor.position })
                .await?;
        let (FrameType::ControlResponse, Ok(ControlResponse::Entries(response))) =
            (frame, codec::decode("response", &payload))
        else {
            return Err(CallError::Unexpected);
        };
        if let EntriesResponse::Intact { bytes } = response {
            self.entries = FetchWindow(cursor.position, receive_chunked(connection, bytes).await?.into());
        }
        Ok(response)
    }
}

async fn call(
    connection: &mut PeerConnection,
    request: &ControlRequest,
) -> Result<(FrameType, Bytes), CallError> {
    let request = codec::encode("request", request).map_err(|_| CallError::Unexpected)?;
    let response =
        tokio::time::timeout(RESPONSE_TIMEOUT, connection.call(FrameType::Control, &request)).await;
    Ok(response.map_err(|_| CallError::TimedOut)??)
}

/// Fetches up to `bytes_max` unverified bytes of the applied log. A response is limited in size, and to one segment.
pub(crate) async fn fetch(
    connection: &mut PeerConnection,
    position: u64,
    bytes_max: u64,
) -> Result<Bytes, CallError> {
    let request = ControlRequest::Fetch { position, len: bytes_max.min(RAW_BYTES_MAX as u64) as u32 };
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
