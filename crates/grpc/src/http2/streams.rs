//! The open streams of a connection, each with its call.
//!
//! Invariant: a stream keeps its slot while it is open, and the slot keeps its waker. So a call needs no task, and
//! waking it needs no allocation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use tokio::time::Instant;

use super::response_writer::ResponseState;
use super::settings::CALL_WINDOW;
use super::wake_queue::{CallWaker, WakeQueue};
use super::windows::ReceiveWindow;
use crate::budget::MemoryReservation;
use crate::call::{CallContext, ReadReceipt};
use crate::framing::MessageDecoder;
use crate::messages::Status;
use crate::methods::Method;
use crate::reply::BoxReply;
use crate::request_stream::RequestSender;
use crate::service;

/// What the server does with the body of a request.
#[derive(Debug)]
pub(super) enum RequestBody {
    /// Buffered until the call is admitted and its only message is complete.
    Buffered {
        method: Method,
        call: CallContext,
        messages: MessageDecoder,
        _long_headers: Option<MemoryReservation>,
    },
    /// Forwarded to the service as it arrives.
    Streaming(RequestSender),
    /// Dropped, because the call needs no more of it.
    Discarded,
}

pub(super) struct Stream {
    pub(super) id: u32,
    pub(super) body: RequestBody,
    /// The flow-control window for the request.
    pub(super) window: ReceiveWindow,
    /// The bytes of `content-length` not yet received.
    pub(super) content_remaining: Option<u64>,
    pub(super) is_request_complete: bool,
    /// The service's pending decision whether to serve the call.
    pub(super) admission: Option<service::ResponseFuture<Result<(), Status>>>,
    /// When `grpc-timeout` expires.
    pub(super) deadline: Option<Instant>,
    /// When the call was first seen stalled by its client.
    pub(super) stalled_since: Option<Instant>,
    /// `None` until the call starts.
    pub(super) reply: Option<BoxReply>,
    pub(super) response: ResponseState,
    pub(super) read_receipt: Option<ReadReceipt>,
    /// Whether the stream is in the connection's `blocked` queue.
    pub(super) is_blocked: bool,
}

impl Stream {
    pub(super) fn new(id: u32, body: RequestBody, response: ResponseState) -> Self {
        Self {
            id,
            body,
            window: ReceiveWindow::new(CALL_WINDOW),
            content_remaining: None,
            is_request_complete: false,
            admission: None,
            deadline: None,
            stalled_since: None,
            reply: None,
            response,
            read_receipt: None,
            is_blocked: false,
        }
    }

    /// The bytes of an unfinished request or an unread response; `None` if the call does not wait for its client.
    pub(super) fn stalled_bytes(&self) -> Option<usize> {
        match &self.body {
            _ if self.response.pending_bytes() > 0 => Some(self.response.pending_bytes()),
            RequestBody::Buffered { messages, .. } => Some(messages.buffered().0),
            RequestBody::Streaming(commands) => commands.partial_bytes(),
            RequestBody::Discarded => None,
        }
    }
}

/// A reusable entry of the [`StreamTable`].
struct Slot {
    stream: Option<Stream>,
    call_waker: Arc<CallWaker>,
    waker: Waker,
}

impl Slot {
    fn new(number: u32, wake_queue: &Arc<WakeQueue>) -> Box<Self> {
        let call_waker = CallWaker::new(number, wake_queue);
        Box::new(Self { stream: None, waker: Waker::from(Arc::clone(&call_waker)), call_waker })
    }
}

#[derive(Default)]
pub(super) struct StreamTable {
    /// `None` where [`Self::shrink`] has freed a slot.
    slots: Vec<Option<Box<Slot>>>,
    free: Vec<u32>,
    /// The number of slots that are not `None`.
    allocated: usize,
    /// The slot of each stream id.
    by_id: BTreeMap<u32, u32>,
    pub(super) wake_queue: Arc<WakeQueue>,
}

impl StreamTable {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// The memory of all allocated slots.
    pub(super) fn bytes(&self) -> usize {
        self.allocated * (size_of::<Slot>() + size_of::<CallWaker>())
    }

    pub(super) fn slot_of(&self, id: u32) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut Stream> {
        self.slots.get_mut(slot as usize)?.as_mut()?.stream.as_mut()
    }

    /// The stream in `slot` and its waker, which this rearms.
    pub(super) fn start_poll(&mut self, slot: u32) -> Option<(&mut Stream, &Waker)> {
        let Slot { stream, call_waker: call, waker } = &mut **self.slots.get_mut(slot as usize)?.as_mut()?;
        call.rearm();
        Some((stream.as_mut()?, waker))
    }

    pub(super) fn insert(&mut self, stream: Stream) -> u32 {
        let id = stream.id;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            // The limit on concurrent streams is far below `u32::MAX`.
            self.slots.len() as u32 - 1
        });
        let entry = &mut self.slots[slot as usize];
        self.allocated += usize::from(entry.is_none());
        entry.get_or_insert_with(|| Slot::new(slot, &self.wake_queue)).stream = Some(stream);
        self.by_id.insert(id, slot);
        slot
    }

    /// Removes a stream. Dropping it cancels its call.
    pub(super) fn remove(&mut self, slot: u32) -> Option<Stream> {
        let stream = self.slots.get_mut(slot as usize)?.as_mut()?.stream.take()?;
        self.by_id.remove(&stream.id);
        self.free.push(slot);
        Some(stream)
    }

    /// The slots of all open streams, by stream id.
    pub(super) fn occupied_slots(&self) -> Vec<u32> {
        self.by_id.values().copied().collect()
    }

    /// Frees the empty slots. Called only periodically, so that new calls can reuse them.
    pub(super) fn shrink(&mut self) {
        if self.by_id.is_empty() {
            (self.slots, self.free) = Default::default();
        }
        for slot in &self.free {
            self.slots[*slot as usize] = None;
        }
        self.allocated = self.by_id.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_streams_need_memory_for_long() {
        let mut streams = StreamTable::default();
        let open = |streams: &mut StreamTable, id| {
            streams.insert(Stream::new(id, RequestBody::Discarded, ResponseState::new(0)))
        };
        let slots: Vec<u32> = (0..100).map(|nth| open(&mut streams, 2 * nth + 1)).collect();
        slots[1..].iter().for_each(|slot| drop(streams.remove(*slot)));
        streams.shrink();
        assert_eq!(streams.slots.iter().flatten().count(), 1);
        assert_eq!(streams.get_mut(slots[0]).map(|stream| stream.id), Some(1));
        let again = open(&mut streams, 201);
        assert_eq!(
            (streams.slot_of(201), streams.get_mut(again).map(|stream| stream.id)),
            (Some(again), Some(201))
        );
        assert!(streams.start_poll(again).is_some() && streams.get_mut(slots[1]).is_none());
        drop((streams.remove(again), streams.remove(slots[0])));
        streams.shrink();
        assert!(streams.slots.is_empty() && streams.free.is_empty());
    }
}
