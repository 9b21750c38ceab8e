//! Polls the ready calls and turns their responses into frames. A *slot* is a stream's index in the stream table.
//!
//! Invariant: a call is polled only after its previous message has passed flow control.

use std::task::{Context, Poll};

use super::{ConnectionState, catch_panic};
use crate::http2::frame::{ErrorCode, put_reset};
use crate::http2::response_writer::ResponseWriter;
use crate::http2::streams::RequestBody;

impl ConnectionState {
    /// Polls the woken calls until the send buffer is full. The rest continue after the next write.
    pub(in crate::http2) fn poll_ready_calls(&mut self) {
        self.streams.wake_queue.drain_into(&mut self.ready);
        self.flush_blocked();
        while !self.out.is_full()
            && let Some(slot) = self.ready.pop_front()
        {
            self.poll_call(slot);
        }
        self.ping_for_receipts();
        self.notify_calls_started();
    }

    /// Polls the ready calls although the socket is full. Each writes at most one message, which is charged to the
    /// memory budget; left inside the service, it would be unaccounted memory.
    pub(in crate::http2) fn poll_calls_while_blocked(&mut self) {
        for slot in std::mem::take(&mut self.ready) {
            self.poll_call(slot);
        }
        self.notify_calls_started();
        self.schedule_stall_check();
    }

    fn notify_calls_started(&mut self) {
        if std::mem::take(&mut self.has_started_calls) {
            self.env.service.on_calls_started();
        }
    }

    /// Polls the call in `slot` until it is pending or blocked by the client.
    pub(in crate::http2) fn poll_call(&mut self, slot: u32) {
        let Some((stream, waker)) = self.streams.start_poll(slot) else { return };
        let (id, mut cx) = (stream.id, Context::from_waker(waker));
        // The service is still deciding whether to serve the call.
        if let Some(admission) = &mut stream.admission {
            return match catch_panic(|| admission.as_mut().poll(&mut cx)) {
                Some(Poll::Pending) => {}
                Some(Poll::Ready(result)) => self.on_admission(slot, result),
                None => self.cancel(id, ErrorCode::Internal),
            };
        }
        let Some(reply) = &mut stream.reply else { return };
        while stream.response.is_ready() {
            let mut writer = ResponseWriter::new(id, &mut stream.response, &mut self.out);
            match catch_panic(|| reply.poll_write(&mut cx, &mut writer)) {
                Some(written) if written.is_pending() => break,
                Some(_) => stream.stalled_since = None,
                None => return self.cancel(id, ErrorCode::Internal),
            }
            if self.out.is_full() && stream.response.is_ready() {
                self.ready.push_back(slot);
                return;
            }
        }
        if stream.response.has_ended {
            return self.finish_stream(slot);
        }
        if stream.response.is_over_budget {
            return self.cancel(id, ErrorCode::EnhanceYourCalm);
        }
        if matches!(stream.body, RequestBody::Streaming(_)) {
            self.reopen_window(slot);
        }
        self.mark_blocked(slot);
    }

    /// Removes a stream whose response is written. Resets it if the client is still sending.
    pub(in crate::http2) fn finish_stream(&mut self, slot: u32) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        let (id, has_request, read_receipt) =
            (stream.id, stream.is_request_complete, stream.read_receipt.take());
        self.remove(slot);
        if let Some(read_receipt) = read_receipt {
            self.read_receipts.add(id, read_receipt);
        }
        if !has_request {
            put_reset(&mut self.out.bytes, id, ErrorCode::NoError);
            self.record_reset(id);
        }
    }

    /// Queues a stream with pending bytes for [`Self::flush_blocked`], if its own window is open.
    pub(in crate::http2) fn mark_blocked(&mut self, slot: u32) {
        let Some(stream) = self.streams.get_mut(slot).filter(|stream| stream.response.pending_bytes() > 0)
        else {
            return;
        };
        if !stream.is_blocked && stream.response.window > 0 {
            stream.is_blocked = true;
            self.blocked.push_back(slot);
        }
        self.schedule_stall_check();
    }

    /// Writes the pending bytes of blocked streams, round-robin.
    pub(in crate::http2) fn flush_blocked(&mut self) {
        while self.out.window > 0
            && !self.out.is_full()
            && let Some(slot) = self.blocked.pop_front()
        {
            let Some(stream) = self.streams.get_mut(slot) else { continue };
            stream.is_blocked = false;
            ResponseWriter::new(stream.id, &mut stream.response, &mut self.out).flush_pending();
            if stream.response.has_ended {
                self.finish_stream(slot);
            } else if stream.response.is_ready() {
                self.ready.push_back(slot);
            } else {
                self.mark_blocked(slot);
            }
        }
    }
}
