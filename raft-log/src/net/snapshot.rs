//! Transfers snapshots between members. A new replica also copies the raw bytes before the snapshot's end, which are not
//! replicated entry by entry: mainly *classic* records, which were stored without Raft.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use disk::{Bug, planted};
use runtime::Runtime;

use crate::bulk::{BulkBudget, COPY_BYTES_MAX};
use crate::error::LogError;
use crate::net::connection::{FrameWriter, PeerConnection};
use crate::net::frame::{ControlRequest, ControlResponse, FrameType};
use crate::net::handshake::{CallError, with_timeout};
use crate::storage::codec;
use crate::storage::entry_header::crc32c;
use crate::storage::log::{LocalLog, write_raw};
use crate::storage::recovery::ScanCursor;
use crate::storage::segment_scanner::SegmentScanner;
use crate::storage::snapshots::Snapshot;
use crate::storage::vote::Vote;

/// The most raw bytes in one frame.
pub(crate) const RAW_BYTES_MAX: usize = 1024 * 1024;

/// The most bytes that a snapshot's *state* (the broker's metadata) may have.
const STATE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// How long the peer may take to accept a frame, or to send the next one.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the peer may take to install the snapshot: it builds its queues from a whole store. TCP keepalive detects a dead peer
/// sooner.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(3600);

/// A receiver syncs after copying this many bytes.
const UNSYNCED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// How long the peer has to send the reason why it stopped reading.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a snapshot and the raw bytes before its end, and returns the peer's vote. A peer that has everything responds
/// at once.
pub(crate) async fn send_snapshot(
    scanner: &SegmentScanner,
    budget: &BulkBudget,
    connection: &mut PeerConnection,
    vote: Vote,
    snapshot: &Snapshot,
) -> Result<Vote, CallError> {
    let PeerConnection { reader, writer } = connection;
    let sent = tokio::select! {
        biased;
        response = reader.read() => {
            let (frame, payload) = response?;
            return decode_installed(frame, &payload);
        }
        sent = send_all(scanner, budget, writer, vote, snapshot) => sent,
    };
    let timeout = if sent.is_ok() { INSTALL_TIMEOUT } else { REASON_TIMEOUT };
    match (tokio::time::timeout(timeout, reader.read()).await, sent) {
        (Ok(Ok((frame, payload))), _) => decode_installed(frame, &payload),
        (_, Err(error)) => Err(error),
        (Ok(Err(error)), Ok(())) => Err(error.into()),
        (Err(_), Ok(())) => Err(CallError::TimedOut),
    }
}

fn decode_installed(frame: FrameType, payload: &[u8]) -> Result<Vote, CallError> {
    match (frame, codec::decode("response", payload)) {
        (FrameType::ControlResponse, Ok(ControlResponse::Installed(vote))) => Ok(vote),
        (FrameType::Failed, _) => Err(CallError::Failed(String::from_utf8_lossy(payload).into_owned())),
        _ => Err(CallError::Unexpected),
    }
}

async fn send_all(
    scanner: &SegmentScanner,
    budget: &BulkBudget,
    writer: &mut FrameWriter,
    vote: Vote,
    snapshot: &Snapshot,
) -> Result<(), CallError> {
    let next_position = snapshot.next_position;
    let first_position = snapshot.first_position.max(scanner.segments.start()).min(next_position);
    let head = Snapshot {
        state: Vec::new(),
        last: snapshot.last,
        last_crc: snapshot.last_crc,
        members: snapshot.members.clone(),
        next_position,
        first_position: snapshot.first_position,
    };
    let state_bytes = snapshot.state.len() as u64;
    let start = ControlRequest::Snapshot { vote, snapshot: Box::new(head), state_bytes, first_position };
    write_control(writer, &start).await?;
    send_chunked(writer, &snapshot.state).await?;
    let (mut position, mut checked) = (first_position, ScanCursor::at(first_position));
    let failed = |error: LogError| CallError::Failed(error.to_string());
    while position < next_position {
        let end = next_position.min(position + COPY_BYTES_MAX as u64).min(scanner.segment_end(position));
        budget.acquire_for_copy((end - position) as usize).await;
        checked = check_items(scanner, checked, end).map_err(failed)?;
        let bytes = scanner
            .segments
            .read(position, (end - position) as usize)
            .map_err(|error| failed(error.into()))?;
        position += bytes.len() as u64;
        write_raw_frame(writer, position - bytes.len() as u64, bytes).await?;
        // Elections and the clients' messages run on the same thread.
        tokio::task::yield_now().await;
    }
    write_control(writer, &ControlRequest::Install).await
}

/// Verifies the entries and records that start before `to`. Corruption fails the transfer, and requests a repair. Classic records
/// of which no member has a better copy are sent as they are.
fn check_items(scanner: &SegmentScanner, mut cursor: ScanCursor, to: u64) -> Result<ScanCursor, LogError> {
    loop {
        cursor = scanner.skip_intact(cursor, to)?;
        if cursor.position >= to || planted(Bug::SnapshotCopiesCorruption) {
            return Ok(cursor);
        }
        let (next, is_classic) = scanner.skip_corruption(cursor, u64::MAX)?;
        let is_checked = !is_classic || scanner.record_validator.is_some();
        if is_checked && (scanner.segments.request_repair(cursor.position) || !is_classic) {
            return Err(LogError::Corrupt { position: cursor.position, durable: to });
        }
        cursor = next;
    }
}

/// Sends a large payload, such as a snapshot's state, in raw frames.
pub(crate) async fn send_chunked(writer: &mut FrameWriter, state: &[u8]) -> Result<(), CallError> {
    for (number, part) in state.chunks(RAW_BYTES_MAX).enumerate() {
        let position = (number * RAW_BYTES_MAX) as u64;
        write_raw_frame(writer, position, Bytes::copy_from_slice(part)).await?;
    }
    Ok(())
}

async fn write_control(writer: &mut FrameWriter, control: &ControlRequest) -> Result<(), CallError> {
    let bytes = codec::encode("request", control).map_err(|_| CallError::Unexpected)?;
    with_timeout(FRAME_TIMEOUT, writer.write(FrameType::Control, &bytes)).await
}

/// Writes a raw frame: position, checksum, bytes.
pub(crate) async fn write_raw_frame(
    writer: &mut FrameWriter,
    position: u64,
    bytes: Bytes,
) -> Result<(), CallError> {
    let mut head = BytesMut::with_capacity(12);
    head.put_u64(position);
    head.put_u32(crc32c(&bytes));
    with_timeout(FRAME_TIMEOUT, writer.write_slices(FrameType::Raw, &head, &[bytes])).await
}

/// Reads a raw frame's position and checked bytes.
pub(crate) fn decode_raw(mut payload: Bytes) -> io::Result<(u64, Bytes)> {
    if payload.len() < 12 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let (position, crc) = (payload.get_u64(), payload.get_u32());
    if crc32c(&payload) == crc { Ok((position, payload)) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Receives a large payload from raw frames. Allocates as bytes arrive, not by the announced size.
pub(crate) async fn receive_chunked(
    connection: &mut PeerConnection,
    state_bytes: u64,
) -> Result<Vec<u8>, CallError> {
    if state_bytes > STATE_BYTES_MAX {
        return Err(CallError::Failed(format!("a state of {state_bytes} bytes is too large")));
    }
    let mut state = Vec::new();
    while (state.len() as u64) < state_bytes {
        let bytes = receive_raw(connection, state.len() as u64, state_bytes).await?;
        state.extend_from_slice(&bytes);
    }
    Ok(state)
}

/// Receives raw bytes of the log up to `next_position`, for a log that has no entries.
pub(crate) async fn receive_log(
    runtime: &Runtime,
    log: &LocalLog,
    connection: &mut PeerConnection,
    first_position: u64,
    next_position: u64,
) -> Result<(), CallError> {
    let failed = |error: LogError| CallError::Failed(error.to_string());
    if log.has_only_pre_raft_records() {
        let text =
            "this store holds records of its own: the group must be formed on it, or its directory emptied";
        return Err(CallError::Failed(text.to_owned()));
    }
    if first_position < next_position {
        if log.last().is_some() {
            return Err(CallError::Failed("raw bytes are only copied into an empty log".to_owned()));
        }
        log.start_raw_copy().map_err(failed)?;
    }
    let (mut position, mut synced) = (first_position, first_position);
    while position < next_position {
        let bytes = receive_raw(connection, position, next_position).await?;
        let (segments, at) = (log.segments().clone(), position);
        position += bytes.len() as u64;
        // Many unsynced bytes delay all other writes to the disk. Write and sync on another thread, because this one
        // responds to the leader.
        let sync_from =
            (position == next_position || position >= synced + UNSYNCED_BYTES_MAX).then_some(synced);
        synced = if sync_from.is_some() { position } else { synced };
        let write = move || {
            write_raw(&segments, at, &bytes)?;
            sync_from.map_or(Ok(()), |from| Ok(segments.sync(from, at + bytes.len() as u64)?))
        };
        runtime.run_blocking(write).await.map_err(failed)?;
    }
    Ok(())
}

/// Waits for the frame that ends a snapshot.
pub(crate) async fn receive_install(connection: &mut PeerConnection) -> Result<(), CallError> {
    let (frame, payload) = with_timeout(FRAME_TIMEOUT, connection.reader.read()).await?;
    let is_install = frame == FrameType::Control
        && matches!(codec::decode("request", &payload), Ok(ControlRequest::Install));
    if is_install { Ok(()) } else { Err(CallError::Unexpected) }
}

async fn receive_raw(connection: &mut PeerConnection, position: u64, end: u64) -> Result<Bytes, CallError> {
    let (FrameType::Raw, payload) = with_timeout(FRAME_TIMEOUT, connection.reader.read()).await? else {
        return Err(CallError::Unexpected);
    };
    let (at, bytes) = decode_raw(payload)?;
    let is_next = at == position && !bytes.is_empty() && bytes.len() as u64 <= end - position;
    if is_next { Ok(bytes) } else { Err(CallError::Unexpected) }
}
