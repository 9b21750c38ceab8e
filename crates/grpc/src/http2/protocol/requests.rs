//! Turns the frames of a request into a call. A *slot* is a stream's index in the stream table.
//!
//! Invariant: a call is admitted or refused from its headers, before its request is decoded. It starts once its message
//! is complete, and is refused as soon as that exceeds the size limit or the memory budget.

use std::sync::Arc;

use bytes::Bytes;

use super::{ConnectionState, ShutdownPhase, catch_panic};
use crate::budget::{MemoryClass, MemoryReservation};
use crate::call::{CallContext, ReadReceipt};
use crate::error::GrpcError;
use crate::framing::MessageDecoder;
use crate::http2::frame::{
    ErrorCode, ProtocolViolation, connection_error, flag, put_reset, put_window_update,
};
use crate::http2::response_writer::ResponseState;
use crate::http2::settings::CALLS_MAX;
use crate::http2::streams::{RequestBody, Stream};
use crate::messages::Status;
use crate::methods::{Method, RawRequest, telemetry};
use crate::reply::{BoxReply, ErrorReply, StatusReply, UnknownMethodReply};
use crate::request_head::RequestHead;
use crate::request_stream::request_channel;
use crate::service::Admission;
use crate::standard::{self, STANDARD_MESSAGE_BYTES_MAX, StandardMethod};

/// `:status: 415` and `:status: 431`, HPACK-encoded. Source: RFC 7541, appendix A and 6.2.2.
const UNSUPPORTED_MEDIA_TYPE: &[u8] = b"\x08\x03415";
const HEADERS_TOO_LARGE: &[u8] = b"\x08\x03431";
/// The memory that the service needs for a call, in addition to its request.
const CALL_OVERHEAD_BYTES: usize = 1024;
/// The headers of RocketMQ's clients are smaller than this.
const USUAL_HEADER_BYTES: usize = 512;

impl ConnectionState {
    pub(in crate::http2) fn on_headers(
        &mut self,
        id: u32,
        block: &[u8],
        is_end: bool,
    ) -> Result<(), ProtocolViolation> {
        let mut head = RequestHead::default();
        let decoded = self.hpack.decode(block, |name, value, field| head.add(name, value, field));
        if decoded.is_err() {
            return connection_error(ErrorCode::Compression, "cannot decode the header block");
        }
        if let Some(slot) = self.streams.slot_of(id) {
            let is_request_complete =
                self.streams.get_mut(slot).is_some_and(|stream| stream.is_request_complete);
            return match (is_request_complete, head.is_trailers() && is_end) {
                (true, _) => Err(ProtocolViolation::Stream(id, ErrorCode::StreamClosed)),
                (false, true) => self.on_body(slot, Bytes::new(), true),
                (false, false) => Err(ProtocolViolation::Stream(id, ErrorCode::Protocol)),
            };
        }
        if id.is_multiple_of(2) {
            return connection_error(ErrorCode::Protocol, "a client's stream id must be odd");
        }
        if id <= self.last_stream_id && head.is_request() {
            return connection_error(ErrorCode::Protocol, "a new stream's id is not above the last");
        }
        if id <= self.last_stream_id {
            return self.on_closed(id);
        }
        if self.phase == ShutdownPhase::Draining {
            return Ok(());
        }
        self.last_stream_id = id;
        if !head.is_too_large() && !head.is_request() {
            return Err(ProtocolViolation::Stream(id, ErrorCode::Protocol));
        }
        if self.streams.len() >= CALLS_MAX {
            return Err(ProtocolViolation::Stream(id, ErrorCode::RefusedStream));
        }
        let status = match () {
            () if head.is_too_large() => HEADERS_TOO_LARGE,
            () if !head.is_grpc_call() => UNSUPPORTED_MEDIA_TYPE,
            () => return self.open_stream(id, head, is_end),
        };
        self.out.put_headers(id, status, flag::END_STREAM);
        if is_end { self.count_toward_flood_limit() } else { self.reset(id, ErrorCode::NoError) }
    }

    pub(in crate::http2) fn open_stream(
        &mut self,
        id: u32,
        head: RequestHead,
        is_end: bool,
    ) -> Result<(), ProtocolViolation> {
        let RequestHead { method, mut call, content_length, .. } = head;
        call.account = Some(Arc::clone(&self.env.account));
        let mut stream =
            Stream::new(id, RequestBody::Discarded, ResponseState::new(self.initial_stream_window));
        call.is_from_nginx = self.is_nginx;
        // A receipt tells, by a PING, whether the client has read the response. nginx would answer the PING itself.
        call.read_receipt =
            (!self.is_nginx && call.method() == Some("ReceiveMessage")).then(ReadReceipt::default);
        stream.read_receipt = call.read_receipt();
        stream.content_remaining = content_length;
        stream.deadline = call.timeout().and_then(|timeout| self.now.checked_add(timeout));
        stream.deadline.into_iter().for_each(|deadline| self.schedule_check(deadline));
        let Some(()) = catch_panic(|| self.admit(&mut stream, method, call)) else {
            return Err(ProtocolViolation::Stream(id, ErrorCode::Internal));
        };
        let is_polled = stream.reply.is_some() || stream.admission.is_some();
        let slot = self.streams.insert(stream);
        if is_polled {
            self.ready.push_back(slot);
        }
        self.on_body(slot, Bytes::new(), is_end)
    }

    /// Admits or refuses a new stream, and prepares for its body.
    fn admit(&mut self, stream: &mut Stream, method: Method, call: CallContext) {
        if let Method::Unknown(name) = method {
            stream.reply = Some(Box::new(UnknownMethodReply(name)));
            return;
        }
        let mut reservation = MemoryReservation::new(&self.env.account);
        let class = match method {
            Method::SingleRequest(_) | Method::Standard(StandardMethod::HealthCheck) => MemoryClass::Urgent,
            Method::Standard(_) => MemoryClass::Unauthenticated,
            _ => MemoryClass::LongLived,
        };
        let is_standard = matches!(method, Method::Standard(_));
        let excess = call.bytes().checked_sub(USUAL_HEADER_BYTES).filter(|bytes| *bytes > 0);
        let charged = reservation.try_grow(CALL_OVERHEAD_BYTES + call.bytes(), class);
        let _long_headers =
            match charged.and_then(|()| excess.map(|bytes| self.charge_long_headers(bytes)).transpose()) {
                Ok(reservation) => reservation,
                Err(error) => {
                    stream.reply = Some(if is_standard {
                        standard::error_reply(error)
                    } else {
                        Box::new(ErrorReply(error))
                    });
                    return;
                }
            };
        // Only `MessagingService` calls are authenticated.
        match call.method().map(|_| self.env.service.admit(&call)) {
            None | Some(Admission::Now(Ok(()))) => {}
            Some(Admission::Later(admission)) => stream.admission = Some(admission),
            Some(Admission::Now(Err(status))) => {
                stream.reply = Some(Box::new(StatusReply(status)));
                return;
            }
        }
        let bytes_max = if is_standard { STANDARD_MESSAGE_BYTES_MAX } else { self.env.message_bytes_max };
        let messages = MessageDecoder::new(bytes_max, call.encoding, reservation);
        stream.body = RequestBody::Buffered { method, call, messages, _long_headers };
    }

    /// Continues a call after a deferred admission.
    pub(in crate::http2) fn on_admission(&mut self, slot: u32, result: Result<(), Status>) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        stream.admission = None;
        match result {
            Ok(()) => {
                self.start_call(slot);
                self.reopen_window(slot);
            }
            Err(status) => self.reply(slot, Box::new(StatusReply(status))),
        }
    }

    pub(in crate::http2) fn on_data(
        &mut self,
        id: u32,
        bytes: Bytes,
        window: u32,
        is_end: bool,
    ) -> Result<(), ProtocolViolation> {
        if !self.window.consume(window) {
            return connection_error(ErrorCode::FlowControl, "DATA exceeds the connection's window");
        }
        if let Some(more) = self.window.reopen() {
            put_window_update(&mut self.out.bytes, 0, more);
        }
        if bytes.is_empty() && !is_end {
            self.count_toward_flood_limit()?;
        }
        let Some(slot) = self.streams.slot_of(id) else {
            self.check_opened(id)?;
            return self.on_closed(id);
        };
        let Some(stream) = self.streams.get_mut(slot) else { return Ok(()) };
        if stream.is_request_complete {
            return Err(ProtocolViolation::Stream(id, ErrorCode::StreamClosed));
        }
        if !stream.window.consume(window) {
            return Err(ProtocolViolation::Stream(id, ErrorCode::FlowControl));
        }
        self.on_body(slot, bytes, is_end)
    }

    /// Handles a frame on a closed stream.
    pub(in crate::http2) fn on_closed(&mut self, id: u32) -> Result<(), ProtocolViolation> {
        self.count_toward_flood_limit()?;
        // The client may have sent the frame before it saw the reset or the GOAWAY.
        if self.recent_resets.contains(&id) || self.phase == ShutdownPhase::Draining {
            return Ok(());
        }
        put_reset(&mut self.out.bytes, id, ErrorCode::StreamClosed);
        Ok(())
    }

    /// Handles a chunk of a request, and starts the call once it is complete.
    pub(in crate::http2) fn on_body(
        &mut self,
        slot: u32,
        bytes: Bytes,
        is_end: bool,
    ) -> Result<(), ProtocolViolation> {
        let Some(stream) = self.streams.get_mut(slot) else { return Ok(()) };
        stream.is_request_complete = is_end;
        if let Some(remaining) = stream.content_remaining {
            let remaining =
                remaining.checked_sub(bytes.len() as u64).filter(|remaining| !is_end || *remaining == 0);
            if remaining.is_none() {
                return Err(ProtocolViolation::Stream(stream.id, ErrorCode::Protocol));
            }
            stream.content_remaining = remaining;
        }
        match &mut stream.body {
            RequestBody::Discarded => {}
            RequestBody::Streaming(commands) => {
                commands.push(bytes, is_end);
                self.partial_requests.push(slot);
            }
            RequestBody::Buffered { messages, .. } => {
                let is_admitted = stream.admission.is_none();
                if !is_end || !is_admitted {
                    self.partial_requests.push(slot);
                }
                match messages.push(bytes) {
                    Ok(()) if is_admitted => self.start_call(slot),
                    Ok(()) => {}
                    Err(error) => self.refuse_call(slot, error),
                }
            }
        }
        if !is_end {
            self.reopen_window(slot);
        }
        Ok(())
    }

    /// Starts an admitted call, if enough of its request has arrived.
    fn start_call(&mut self, slot: u32) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let message = match &mut stream.body {
            RequestBody::Buffered { method: Method::SingleRequest(_), messages, .. } => {
                match messages.single_message(stream.is_request_complete) {
                    Ok(Some(message)) => message,
                    Ok(None) => return,
                    Err(error) => return self.refuse_call(slot, error),
                }
            }
            _ => Bytes::new(),
        };
        let RequestBody::Buffered { method, call, mut messages, .. } =
            std::mem::replace(&mut stream.body, RequestBody::Discarded)
        else {
            return;
        };
        let service = Arc::clone(&self.env.service);
        let reply = catch_panic(|| match method {
            Method::SingleRequest(handler) => {
                messages.charge_decoded_size(call.method().unwrap_or_default(), &message)?;
                handler(service, call, RawRequest { message, reservation: messages.into_reservation() })
            }
            Method::Telemetry | Method::Standard(_) => {
                let (sender, receiver) = request_channel(messages);
                sender.push(Bytes::new(), stream.is_request_complete);
                stream.body = RequestBody::Streaming(sender);
                Ok(match method {
                    Method::Standard(standard) => standard.serve(&self.env.health, receiver),
                    _ => telemetry(service, call, receiver),
                })
            }
            Method::Unknown(name) => Ok(Box::new(UnknownMethodReply(name)) as BoxReply),
        });
        match reply {
            Some(Ok(reply)) => {
                (stream.reply, stream.stalled_since) = (Some(reply), None);
                self.ready.push_back(slot);
                self.has_started_calls = true;
            }
            Some(Err(error)) => self.refuse_call(slot, error),
            None => {
                let id = stream.id;
                self.cancel(id, ErrorCode::Internal);
            }
        }
    }

    pub(in crate::http2) fn refuse_call(&mut self, slot: u32, error: GrpcError) {
        self.env.service.on_unreadable_request(&error);
        self.reply(slot, Box::new(ErrorReply(error)));
    }

    /// Drops all that a call holds, and ends it with this reply.
    fn reply(&mut self, slot: u32, reply: BoxReply) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let body = std::mem::replace(&mut stream.body, RequestBody::Discarded);
        let held = (body, stream.admission.take(), stream.reply.replace(reply));
        catch_panic(|| drop(held));
        self.ready.push_back(slot);
    }

    /// Sends a WINDOW_UPDATE for a stream, if one is due and the call can take more of its request.
    pub(in crate::http2) fn reopen_window(&mut self, slot: u32) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let may_send = match &stream.body {
            RequestBody::Streaming(commands) => commands.has_capacity(),
            _ => stream.admission.is_none(),
        };
        if !stream.is_request_complete
            && may_send
            && let Some(more) = stream.window.reopen()
        {
            let id = stream.id;
            put_window_update(&mut self.out.bytes, id, more);
        }
    }
}
