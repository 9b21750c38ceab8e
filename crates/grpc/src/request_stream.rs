//! A channel for a streaming request, such as telemetry, from the connection to the service.
//!
//! Invariant: the client's window reopens only when the service has consumed most of the earlier bytes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use prost::Message;

use crate::error::GrpcError;
use crate::framing::{MessageDecoder, decode};
use crate::messages::TelemetryCommand;

/// The client's window stays closed while more than this many bytes wait for the service.
const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// The connection's end.
#[derive(Debug, Clone)]
pub(crate) struct RequestSender(Arc<Mutex<Inner>>);

/// The service's end.
#[derive(Debug)]
pub(crate) struct RequestReceiver(Arc<Mutex<Inner>>);

/// Tells the reply why the request stream failed.
#[derive(Debug)]
pub(crate) struct StreamFailure(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    messages: MessageDecoder,
    /// Whether the service has taken a message that is still charged to the memory budget.
    has_taken: bool,
    /// Whether the client has ended its side.
    has_ended: bool,
    /// Why no more messages can be read, and whether that error was returned to the service.
    failure: Option<(GrpcError, bool)>,
    waker: Option<Waker>,
}

pub(crate) fn request_channel(messages: MessageDecoder) -> (RequestSender, RequestReceiver) {
    let inner = Inner { messages, has_taken: false, has_ended: false, failure: None, waker: None };
    let inner = Arc::new(Mutex::new(inner));
    (RequestSender(Arc::clone(&inner)), RequestReceiver(inner))
}

impl RequestSender {
    /// Adds the next bytes of the stream, and its end.
    pub(crate) fn push(&self, chunk: Bytes, is_end: bool) {
        let mut inner = self.0.lock();
        if inner.failure.is_some() {
            return;
        }
        inner.failure = inner.messages.push(chunk).err().map(|error| (error, false));
        inner.has_ended = is_end;
        let waker = inner.waker.take();
        drop(inner);
        waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn copy_out_of_read_buffer(&self) {
        self.0.lock().messages.copy_out_of_read_buffer();
    }

    /// Whether the client may send more.
    pub(crate) fn has_capacity(&self) -> bool {
        let (bytes, is_partial) = self.0.lock().messages.buffered();
        is_partial || bytes <= BUFFERED_BYTES_MAX
    }

    pub(crate) fn partial_bytes(&self) -> Option<usize> {
        let (bytes, is_partial) = self.0.lock().messages.buffered();
        (is_partial && bytes > 0).then_some(bytes)
    }
}

impl RequestReceiver {
    /// The next message, which counts against the budget as a request of `method`.
    pub(crate) fn poll_message<Q: Message + Default>(
        &self,
        cx: &mut Context<'_>,
        method: &str,
    ) -> Poll<Option<Result<Q, GrpcError>>> {
        let mut inner = self.0.lock();
        if let Some((error, is_reported)) = &mut inner.failure {
            // After an error the stream has ended.
            return Poll::Ready((!std::mem::replace(is_reported, true)).then(|| Err(error.clone())));
        }
        match inner.next_message(method) {
            Ok(None) if !inner.has_ended => {
                inner.waker = Some(cx.waker().clone());
                Poll::Pending
            }
            Ok(command) => Poll::Ready(command.map(Ok)),
            Err(error) => {
                inner.failure = Some((error.clone(), true));
                Poll::Ready(Some(Err(error)))
            }
        }
    }

    pub(crate) fn failure(&self) -> StreamFailure {
        StreamFailure(Arc::clone(&self.0))
    }
}

impl StreamFailure {
    /// The error, if a message could not be read.
    pub(crate) fn get(&self) -> Option<GrpcError> {
        self.0.lock().failure.as_ref().map(|(error, _)| error.clone())
    }
}

impl Inner {
    fn next_message<Q: Message + Default>(&mut self, method: &str) -> Result<Option<Q>, GrpcError> {
        if std::mem::take(&mut self.has_taken) {
            self.messages.release_returned_messages();
        }
        let Some(message) = self.messages.next()? else {
            return if self.has_ended { self.messages.check_end().map(|()| None) } else { Ok(None) };
        };
        self.has_taken = true;
        self.messages.charge_decoded_size(method, &message)?;
        decode(message).map(Some)
    }
}

impl Stream for RequestReceiver {
    type Item = Result<TelemetryCommand, GrpcError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_message(cx, "Telemetry")
    }
}
