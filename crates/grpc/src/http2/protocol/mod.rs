//! The HTTP/2 state machine of a connection, without I/O.
//!
//! [`requests`](super::protocol::requests) turns frames into calls, and [`call_polling`](super::protocol::call_polling)
//! turns their responses into frames.
//!
//! Invariant: each stream that the client opens gets one response, or a reset.

mod call_polling;
pub(crate) mod deadlines;
mod read_receipts;
mod requests;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use bytes::BytesMut;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::buffer_pool;
use super::frame::{
    ErrorCode, ProtocolViolation, WINDOW_DEFAULT, WINDOW_MAX, connection_error, flag, kind, put_go_away,
    put_header, put_ping, put_reset,
};
use super::frame_decoder::{Frame, FrameDecoder, PAYLOAD_BYTES_MAX};
use super::hpack::HpackDecoder;
use super::response_writer::SendBuffer;
use super::settings::{CONNECTION_WINDOW, PeerSettings, put_preface};
use super::streams::{RequestBody, StreamTable};
use super::windows::ReceiveWindow;
use crate::budget::{MemoryAccount, MemoryClass, MemoryReservation};
use crate::connections::CallEnvironment;
use crate::error::GrpcError;
use crate::request_head::HeaderField;
use read_receipts::{RECEIPT_PING, ReadReceiptTracker};

/// How long the final GOAWAY waits for the client to acknowledge [`SHUTDOWN_PING`].
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);
/// How many reset streams are remembered, to ignore their frames in flight.
const RECENT_RESETS_MAX: usize = 128;
/// The largest capacity of `ready` that an idle connection retains.
const IDLE_READY_CAPACITY: usize = 32;
/// Limits the unusually long headers of a connection's calls that have not started; half of it is usable. With HPACK,
/// one byte can expand to a long header.
const LONG_HEADERS_BUDGET: usize = 2 << 20;
/// The PING payloads for keepalive and for graceful shutdown.
const KEEPALIVE_PING: [u8; 8] = *b"are you ";
const SHUTDOWN_PING: [u8; 8] = *b"we leave";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownPhase {
    Open,
    /// The first GOAWAY was sent; new streams are still served.
    GoingAway {
        until: Instant,
    },
    /// The final GOAWAY was sent; new streams are ignored.
    Draining,
}

pub(super) struct ConnectionState {
    pub(super) env: CallEnvironment,
    frames: FrameDecoder,
    pub(super) hpack: HpackDecoder<Option<HeaderField>>,
    pub(super) streams: StreamTable,
    /// The highest stream id that the client has opened.
    pub(super) last_stream_id: u32,
    pub(super) window: ReceiveWindow,
    /// The initial send window of a stream.
    pub(super) initial_stream_window: i64,
    pub(super) out: SendBuffer,
    /// The slots (in `streams`) of requests that continue in a later read.
    pub(super) partial_requests: SmallVec<u32, 4>,
    /// Whether calls have started since the last `on_calls_started`.
    pub(super) has_started_calls: bool,
    /// The slots of the calls to poll.
    pub(super) ready: VecDeque<u32>,
    /// The slots of responses blocked by flow control.
    pub(super) blocked: VecDeque<u32>,
    /// The latest streams reset before their request was complete.
    pub(super) recent_resets: VecDeque<u32>,
    pub(super) read_receipts: ReadReceiptTracker,
    pub(super) is_nginx: bool,
    /// The account for [`LONG_HEADERS_BUDGET`], created on first use.
    long_headers: Option<Arc<MemoryAccount>>,
    pub(super) phase: ShutdownPhase,
    /// The time of the last read or timer expiry.
    pub(super) now: Instant,
    /// When deadlines are next checked.
    pub(super) next_check_at: Option<Instant>,
}

impl ConnectionState {
    pub(super) fn new(env: CallEnvironment, now: Instant) -> Self {
        let mut out = SendBuffer::new(Arc::clone(&env.account));
        put_preface(&mut out.bytes);
        Self {
            env,
            frames: FrameDecoder::default(),
            hpack: HpackDecoder::default(),
            streams: StreamTable::default(),
            last_stream_id: 0,
            window: ReceiveWindow::new(CONNECTION_WINDOW),
            initial_stream_window: WINDOW_DEFAULT,
            out,
            partial_requests: SmallVec::new(),
            has_started_calls: false,
            ready: VecDeque::new(),
            blocked: VecDeque::new(),
            recent_resets: VecDeque::new(),
            read_receipts: ReadReceiptTracker::default(),
            is_nginx: false,
            long_headers: None,
            phase: ShutdownPhase::Open,
            now,
            next_check_at: None,
        }
    }

    /// Handles all complete frames in `bytes`; true if there was any. An error ends the connection.
    pub(super) fn receive(&mut self, bytes: &mut BytesMut) -> Result<bool, ProtocolViolation> {
        let mut has_frame = false;
        loop {
            let result = match self.frames.next(bytes) {
                Ok(None) => {
                    self.detach_buffers();
                    return Ok(has_frame);
                }
                Ok(Some(frame)) => self.handle_frame(frame),
                Err(violation) => Err(violation),
            };
            has_frame = true;
            match result {
                Ok(()) => {}
                // A stream that was never open cannot be reset. Source: RFC 9113, 6.4.
                Err(ProtocolViolation::Stream(stream, code)) if self.check_opened(stream).is_err() => {
                    return connection_error(code, "invalid frame on an idle stream");
                }
                Err(ProtocolViolation::Stream(stream, code)) => self.reset(stream, code)?,
                Err(violation) => return Err(violation),
            }
        }
    }

    /// Copies partial requests out of the read buffer, so that none pins it.
    fn detach_buffers(&mut self) {
        while let Some(slot) = self.partial_requests.pop() {
            match self.streams.get_mut(slot).map(|stream| &mut stream.body) {
                Some(RequestBody::Buffered { messages, .. }) => messages.copy_out_of_read_buffer(),
                Some(RequestBody::Streaming(commands)) => commands.copy_out_of_read_buffer(),
                Some(RequestBody::Discarded) | None => continue,
            }
            self.schedule_stall_check();
        }
    }

    fn handle_frame(&mut self, frame: Frame) -> Result<(), ProtocolViolation> {
        match frame {
            Frame::Data { stream, bytes, window, is_end } => {
                return self.on_data(stream, bytes, window, is_end);
            }
            Frame::Headers { stream, block, is_end } => return self.on_headers(stream, &block, is_end),
            Frame::Settings(settings) => self.on_settings(settings)?,
            Frame::Ping(payload) => put_ping(&mut self.out.bytes, flag::ACK, payload),
            Frame::Pong(SHUTDOWN_PING) if matches!(self.phase, ShutdownPhase::GoingAway { .. }) => {
                self.send_final_go_away()
            }
            Frame::Pong(RECEIPT_PING) => self.read_receipts.on_pong(),
            Frame::WindowUpdate { stream, bytes } => self.on_window_update(stream, bytes)?,
            Frame::Reset { stream, is_error } => match self.streams.slot_of(stream) {
                Some(slot) => self.remove(slot),
                None => {
                    self.check_opened(stream)?;
                    if is_error {
                        self.read_receipts.cancel(stream);
                    }
                }
            },
            Frame::Pong(_) | Frame::PartialHeaders | Frame::Ignored => {}
        }
        self.count_toward_flood_limit()
    }

    pub(super) fn count_toward_flood_limit(&mut self) -> Result<(), ProtocolViolation> {
        if self.out.flood_limiter.try_count() {
            Ok(())
        } else {
            connection_error(ErrorCode::EnhanceYourCalm, "too many frames that advance no call")
        }
    }

    /// Refuses a frame on a stream that the client has not opened.
    pub(super) fn check_opened(&self, stream: u32) -> Result<(), ProtocolViolation> {
        // Streams that came after the last GOAWAY are not served, and their frames are skipped.
        let is_opened =
            stream % 2 == 1 && (stream <= self.last_stream_id || self.phase == ShutdownPhase::Draining);
        if is_opened {
            Ok(())
        } else {
            connection_error(ErrorCode::Protocol, "unexpected frame on an idle stream")
        }
    }

    fn on_settings(&mut self, settings: PeerSettings) -> Result<(), ProtocolViolation> {
        self.is_nginx |= settings.matches_nginx();
        self.out.needs_table_size_update |= settings.table_bytes_max.is_some();
        if let Some(bytes) = settings.payload_bytes_max {
            self.out.payload_bytes_max = bytes.min(PAYLOAD_BYTES_MAX);
        }
        if let Some(window) = settings.initial_stream_window {
            let more = window - self.initial_stream_window;
            self.initial_stream_window = window;
            for slot in self.streams.occupied_slots() {
                let Some(stream) = self.streams.get_mut(slot) else { continue };
                stream.response.window += more;
                if stream.response.window > WINDOW_MAX {
                    return connection_error(ErrorCode::FlowControl, "a window is too large");
                }
                self.mark_blocked(slot);
            }
        }
        put_header(&mut self.out.bytes, 0, kind::SETTINGS, flag::ACK, 0);
        Ok(())
    }

    fn on_window_update(&mut self, id: u32, bytes: u32) -> Result<(), ProtocolViolation> {
        if id == 0 {
            self.out.window += i64::from(bytes);
            return match bytes {
                0 => connection_error(ErrorCode::Protocol, "WINDOW_UPDATE with an increment of 0"),
                _ if self.out.window > WINDOW_MAX => {
                    connection_error(ErrorCode::FlowControl, "a window is too large")
                }
                _ => Ok(()),
            };
        }
        let Some(slot) = self.streams.slot_of(id) else { return self.check_opened(id) };
        let Some(stream) = self.streams.get_mut(slot) else { return Ok(()) };
        stream.response.window += i64::from(bytes);
        if bytes == 0 {
            return Err(ProtocolViolation::Stream(id, ErrorCode::Protocol));
        }
        if stream.response.window > WINDOW_MAX {
            return Err(ProtocolViolation::Stream(id, ErrorCode::FlowControl));
        }
        self.mark_blocked(slot);
        Ok(())
    }

    /// Resets a stream for a client error, which counts towards the flood limit.
    pub(super) fn reset(&mut self, id: u32, code: ErrorCode) -> Result<(), ProtocolViolation> {
        self.cancel(id, code);
        self.count_toward_flood_limit()
    }

    /// Resets a stream without counting towards the flood limit.
    pub(super) fn cancel(&mut self, id: u32, code: ErrorCode) {
        put_reset(&mut self.out.bytes, id, code);
        if let Some(slot) = self.streams.slot_of(id) {
            self.remove(slot);
        }
        self.record_reset(id);
    }

    pub(super) fn record_reset(&mut self, id: u32) {
        if self.recent_resets.len() >= RECENT_RESETS_MAX {
            self.recent_resets.pop_front();
        }
        self.recent_resets.push_back(id);
    }

    pub(super) fn remove(&mut self, slot: u32) {
        if let Some(stream) = self.streams.remove(slot) {
            if stream.is_blocked {
                self.blocked.retain(|other| *other != slot);
            }
            // A panic while dropping one call must not end the others.
            catch_panic(|| drop(stream));
        }
    }

    /// Charges the bytes by which a call's headers exceed the usual size to [`LONG_HEADERS_BUDGET`].
    pub(super) fn charge_long_headers(&mut self, bytes: usize) -> Result<MemoryReservation, GrpcError> {
        let account =
            self.long_headers.get_or_insert_with(|| Arc::new(MemoryAccount::new(LONG_HEADERS_BUDGET)));
        let mut reservation = MemoryReservation::new(account);
        reservation.try_grow(bytes, MemoryClass::Bulk).map(|()| reservation)
    }

    /// The connection's own memory, excluding that of its calls.
    pub(super) fn bytes(&self) -> usize {
        self.out.bytes.capacity() + self.frames.bytes() + self.streams.bytes()
    }

    /// Called before the task sleeps; false if a call can make progress.
    pub(super) fn try_sleep(&mut self, cx: &Context<'_>) -> bool {
        let has_more = !self.ready.is_empty() || self.out.window > 0 && !self.blocked.is_empty();
        (self.out.is_full() || !has_more) && self.streams.wake_queue.try_sleep(cx)
    }

    /// Starts a graceful shutdown. Streams opened before the client sees the GOAWAY are served.
    pub(super) fn stop(&mut self, now: Instant) {
        if self.phase == ShutdownPhase::Open {
            self.phase = ShutdownPhase::GoingAway { until: now + GOAWAY_TIMEOUT };
            self.schedule_check(now + GOAWAY_TIMEOUT);
            // `WINDOW_MAX` is also the largest stream id, so this GOAWAY rejects no stream yet.
            put_go_away(&mut self.out.bytes, WINDOW_MAX as u32, ErrorCode::NoError);
            put_ping(&mut self.out.bytes, 0, SHUTDOWN_PING);
        }
    }

    pub(super) fn send_final_go_away(&mut self) {
        self.phase = ShutdownPhase::Draining;
        put_go_away(&mut self.out.bytes, self.last_stream_id, ErrorCode::NoError);
    }

    /// Whether the final GOAWAY was sent and all streams have ended.
    pub(super) fn is_drained(&self) -> bool {
        self.phase == ShutdownPhase::Draining && self.streams.len() == 0
    }

    pub(super) fn send_go_away(&mut self, code: ErrorCode) {
        put_go_away(&mut self.out.bytes, self.last_stream_id, code);
    }

    /// Sends a keepalive PING.
    pub(super) fn ping(&mut self) {
        put_ping(&mut self.out.bytes, 0, KEEPALIVE_PING);
    }

    /// Frees what only a busy connection needs.
    pub(super) fn release_buffers(&mut self) {
        if self.out.bytes.is_empty() {
            buffer_pool::recycle_write_buffer(std::mem::take(&mut self.out.bytes));
        }
        if self.ready.is_empty() && self.ready.capacity() > IDLE_READY_CAPACITY {
            self.ready = VecDeque::new();
        }
        self.partial_requests = SmallVec::new();
    }

    pub(super) fn tick(&mut self) {
        self.out.flood_limiter.tick();
        self.streams.shrink();
    }
}

/// Runs service code for one call. `None` after a panic, which must not end the other calls.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).ok()
}
