//! A shared connection handle, through which any thread may send.
//!
//! It holds the outgoing queue and the pending calls; the connection's task, in `driver`, does the I/O. A sender wakes
//! that task only if it is parked, so many responses share one wakeup and one write. A thread that responds on many
//! connections uses `write_batching` to write them itself, without any wakeup.

mod addresses;
mod call;
mod id;
mod reservation;
mod writing;

use std::any::Any;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use auth::Credentials;
use bytes::{Bytes, BytesMut};
use net::{PeerAddress, ReadHalf, RemoteHostRefused, Stream};
use parking_lot::{Mutex, RwLock};
use protocol::{RemotingCommand, SerializeType};
use smallvec::SmallVec;

use crate::call_table::{CallCompletion, CallRejection, CallTable, Callback};
use crate::error::RemotingError;
use crate::limits::ConnectionLimits;
use crate::memory::MemoryTotals;
use crate::outbound::OutboundBatch;
use crate::write_batching;

pub use call::Call;
use call::CallState;
pub use id::next_connection_id;
use reservation::Reservations;
pub use reservation::ResponseReservation;
pub(crate) use writing::FlushResult;
use writing::SocketWriter;

/// The side that opened the connection.
#[derive(Debug, Clone)]
pub(crate) enum ConnectionSide {
    /// The peer.
    Accepted,
    /// This side.
    Dialed {
        /// The credentials that sign requests.
        credentials: Option<Credentials>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionPhase {
    Open,
    /// Reading has stopped; the connection ends once every request has had its response.
    Draining,
    /// Reading and queueing have stopped; queued bytes get one last non-blocking write.
    Closing,
    Closed,
}

/// A snapshot of the outgoing queue, which the task checks before it reads or parks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutgoingState {
    pub(crate) phase: ConnectionPhase,
    /// Bytes not yet written.
    pub(crate) queued: usize,
    /// The number of the peer's requests that await a response.
    pub(crate) pending_requests: usize,
}

#[derive(Debug)]
struct OutgoingQueue {
    batch: OutboundBatch,
    /// Bytes that were moved to the [`SocketWriter`], and that the socket has not accepted yet.
    writing_bytes: usize,
    /// The heap memory of `writing_bytes`, which excludes memory-mapped bytes.
    writing_memory: usize,
    /// This connection's contribution to the server-wide [`MemoryTotals`].
    counted_memory: usize,
    pending_requests: usize,
    phase: ConnectionPhase,
    /// Whether the task is parked and must be woken for new bytes.
    needs_wake: bool,
    /// Whether the task has paused reading. It must then be woken after responses are sent, to check whether it can
    /// resume.
    paused: bool,
    /// Whether a thread that batches its writes will write the queued bytes, or wake the task.
    in_write_batch: bool,
    waker: Option<Waker>,
}

/// A connection. Shared by `Arc`; its identity is [`Connection::id`].
pub struct Connection {
    id: u64,
    peer: PeerAddress,
    local: SocketAddr,
    /// The cached check of the peer against the port's allowed hosts.
    admission: OnceLock<Result<(), RemoteHostRefused>>,
    side: ConnectionSide,
    limits: ConnectionLimits,
    memory: Arc<MemoryTotals>,
    this: Weak<Self>,
    outgoing: Mutex<OutgoingQueue>,
    writing: Mutex<SocketWriter>,
    /// Queue space promised to responses that are not built yet.
    reservations: Reservations,
    calls: Mutex<CallTable>,
    /// Whether a call was ever made, so that most connections never lock the table.
    has_calls: AtomicBool,
    serialize_type: AtomicU8,
    attached: RwLock<Option<Arc<dyn Any + Send + Sync>>>,
    created_at: Instant,
    /// Reads are paused until this time, in milliseconds since `created_at`. 0 if never throttled.
    throttled_until_ms: AtomicU64,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("id", &self.id).field("peer", &self.peer()).finish_non_exhaustive()
    }
}

impl Connection {
    /// Creates a connection over `stream`. Also returns the read half, for the connection's task.
    pub(crate) fn new(
        stream: Stream,
        side: ConnectionSide,
        limits: ConnectionLimits,
        memory: Arc<MemoryTotals>,
    ) -> (ReadHalf, Arc<Self>) {
        let (peer, local) = (stream.shared_peer(), stream.local());
        // Detects a vanished peer. Without it, `driver` notices later.
        if let Err(error) = stream.set_user_timeout(limits.stall_max) {
            tracing::debug!(%peer, %error, "failed to set TCP_USER_TIMEOUT");
        }
        let (reader, socket) = stream.into_split();
        let calls = CallTable::new(limits.calls_max);
        let connection = Arc::new_cyclic(|this| Self {
            id: next_connection_id(),
            peer,
            local,
            admission: OnceLock::new(),
            side,
            limits,
            memory,
            this: this.clone(),
            writing: Mutex::new(SocketWriter {
                batch: OutboundBatch::default(),
                socket: Some(socket),
                wrote: false,
            }),
            outgoing: Mutex::new(OutgoingQueue {
                batch: OutboundBatch::default(),
                writing_bytes: 0,
                writing_memory: 0,
                counted_memory: 0,
                pending_requests: 0,
                phase: ConnectionPhase::Open,
                needs_wake: false,
                paused: false,
                in_write_batch: false,
                waker: None,
            }),
            reservations: Reservations::default(),
            calls: Mutex::new(calls),
            has_calls: AtomicBool::new(false),
            serialize_type: AtomicU8::new(0),
            attached: RwLock::new(None),
            created_at: now(),
            throttled_until_ms: AtomicU64::new(0),
        });
        (reader, connection)
    }

    /// The connection's id, unique for the life of the process.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The header encoding of the peer's last request; JSON before the first.
    pub fn serialize_type(&self) -> SerializeType {
        if self.serialize_type.load(Ordering::Relaxed) == 0 {
            SerializeType::Json
        } else {
            SerializeType::RocketMq
        }
    }

    /// Queues a command, usually a response. Returns false, and drops the command, if the connection is closed. The
    /// connection closes when more than [`ConnectionLimits::queued_bytes_max`] bytes are queued.
    pub fn send(&self, command: RemotingCommand) -> bool {
        let responses = usize::from(command.is_response());
        self.queue(responses, false, |batch| batch.push(&command))
    }

    /// Queues a response from its encoded header and the memory-mapped slices of its body, which are not copied.
    pub fn send_slices(&self, head: Bytes, body: SmallVec<Bytes, 4>) -> bool {
        self.queue(1, false, |batch| batch.push_slices(&head, body))
    }

    /// Queues a response that `encode` writes as a whole frame.
    pub fn send_encoded(&self, encode: impl FnOnce(&mut BytesMut)) -> bool {
        self.queue(1, false, |batch| batch.push_encoded(encode))
    }

    /// Sends a request and returns its future response. The connection sets the opaque (request id). An accepted
    /// connection uses the peer's header encoding.
    pub fn call(self: &Arc<Self>, command: RemotingCommand, timeout: Duration) -> Call {
        let state = match self.register_call(command, timeout, None) {
            Ok(opaque) => CallState::Waiting(opaque),
            Err((error, _)) => CallState::Failed(error),
        };
        Call { connection: self.clone(), state }
    }

    /// Sends a request. `callback` gets the outcome on the connection's task, so it must not block; if the request cannot be
    /// sent, it is called at once.
    pub fn call_with(
        &self,
        command: RemotingCommand,
        timeout: Duration,
        callback: impl FnOnce(Result<RemotingCommand, RemotingError>) + Send + 'static,
    ) {
        if let Err((error, Some(callback))) = self.register_call(command, timeout, Some(Box::new(callback))) {
            callback(Err(error));
        }
    }

    /// Sends a one-way request.
    pub fn oneway(&self, mut command: RemotingCommand) -> Result<(), RemotingError> {
        command.mark_oneway();
        self.prepare_request(&mut command);
        self.check_queue_space()?;
        if self.queue(0, false, |batch| batch.push(&command)) { Ok(()) } else { Err(self.closed_error()) }
    }

    /// Closes the connection: reading and queueing stop, and pending calls fail. Queued bytes get one last non-blocking
    /// write.
    pub fn close(&self) {
        self.advance_phase(ConnectionPhase::Closing);
    }

    /// Whether nothing can be sent any more.
    pub fn is_closed(&self) -> bool {
        self.outgoing.lock().phase >= ConnectionPhase::Closing
    }

    /// The outgoing bytes not yet written to the socket.
    pub fn queued_bytes(&self) -> usize {
        let outgoing = self.outgoing.lock();
        outgoing.batch.len() + outgoing.writing_bytes
    }

    /// The number of calls waiting for the peer's response.
    pub fn pending_calls(&self) -> usize {
        self.calls.lock().pending()
    }

    /// Attaches a value to the connection, replacing any earlier one.
    pub fn attach<T: Any + Send + Sync>(&self, value: Arc<T>) {
        *self.attached.write() = Some(value);
    }

    /// The attached value, if it has this type.
    pub fn attached<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.attached.read().clone()?.downcast().ok()
    }

    /// Pauses reading for `duration`. For requests already read, the handler can check
    /// [`Connection::throttle_remaining`].
    pub fn throttle(&self, duration: Duration) {
        let until = now().saturating_duration_since(self.created_at) + duration;
        self.throttled_until_ms
            .fetch_max(u64::try_from(until.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// How much longer reading is throttled, if it is.
    pub fn throttle_remaining(&self) -> Option<Duration> {
        let until = self.throttled_until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return None;
        }
        let remaining =
            Duration::from_millis(until).checked_sub(now().saturating_duration_since(self.created_at));
        remaining.filter(|remaining| !remaining.is_zero())
    }

    /// Lets `fill` append to the outgoing queue. `responses` is how many of the peer's requests that completes.
    fn queue(&self, responses: usize, force_wake: bool, fill: impl FnOnce(&mut OutboundBatch)) -> bool {
        let mut outgoing = self.outgoing.lock();
        if outgoing.phase >= ConnectionPhase::Closing {
            return false;
        }
        fill(&mut outgoing.batch);
        outgoing.pending_requests = outgoing.pending_requests.saturating_sub(responses);
        let queued = outgoing.batch.len() + outgoing.writing_bytes;
        let overflows = queued > self.limits.queued_bytes_max || !self.account_memory(&mut outgoing);
        if overflows {
            outgoing.phase = ConnectionPhase::Closing;
            outgoing.batch.clear();
            self.account_memory(&mut outgoing);
        }
        // Wake the task even during a write batch: it must close after an overflow, or rearm its timer for an earlier deadline.
        let is_urgent = overflows || force_wake;
        // This thread writes the bytes when its batch ends, which saves waking the task.
        if outgoing.needs_wake && !is_urgent && !outgoing.in_write_batch && write_batching::is_open() {
            outgoing.in_write_batch = true;
            drop(outgoing);
            write_batching::add(self.this.upgrade().expect("a connection in use is alive"));
            return true;
        }
        let waker = if (outgoing.needs_wake && !outgoing.in_write_batch) || is_urgent {
            outgoing.needs_wake = false;
            outgoing.waker.clone()
        } else {
            None
        };
        drop(outgoing);
        if overflows {
            tracing::warn!(peer = %self.peer, queued, "closing connection: peer does not read its replies");
        }
        if let Some(waker) = waker {
            waker.wake();
        }
        !overflows
    }

    /// Updates this connection's share of the total queued bytes. A queue of up to `pause_bytes` counts as zero. Returns false
    /// if the share grew and the total exceeds its limit.
    fn account_memory(&self, outgoing: &mut OutgoingQueue) -> bool {
        let memory = outgoing.batch.memory() + outgoing.writing_memory;
        let (before, now) =
            (outgoing.counted_memory, if memory > self.limits.pause_bytes { memory } else { 0 });
        if before == now {
            return true;
        }
        outgoing.counted_memory = now;
        self.memory.update_response_bytes(before, now) <= self.limits.total_queued_bytes_max || now < before
    }

    fn register_call(
        &self,
        mut command: RemotingCommand,
        timeout: Duration,
        callback: Option<Callback>,
    ) -> Result<i32, (RemotingError, Option<Callback>)> {
        if let Err(error) = self.check_queue_space() {
            return Err((error, callback));
        }
        self.has_calls.store(true, Ordering::Release);
        let deadline = now() + timeout;
        let mut calls = self.calls.lock();
        let (previous_deadline, limit) = (calls.next_deadline(), calls.limit());
        let opaque = calls.register(deadline, callback).map_err(|(refused, callback)| {
            let error = match refused {
                CallRejection::Full => RemotingError::TooManyCalls { peer: self.peer(), limit },
                CallRejection::Closed => self.closed_error(),
            };
            (error, callback)
        })?;
        // A new earliest deadline forces a wakeup, so that the task rearms its timer.
        let is_earliest = calls.next_deadline() != previous_deadline;
        drop(calls);
        command.opaque = opaque;
        self.prepare_request(&mut command);
        if self.queue(0, is_earliest, |batch| batch.push(&command)) {
            return Ok(opaque);
        }
        // If the closing connection has called the callback already, `cancel` returns none.
        Err((self.closed_error(), self.calls.lock().cancel(opaque)))
    }

    /// Rejects a request if the queue is half full. The other half is reserved for responses, which cannot be rejected.
    fn check_queue_space(&self) -> Result<(), RemotingError> {
        let queued = self.queued_bytes();
        if queued > self.limits.queued_bytes_max / 2 {
            return Err(RemotingError::PeerSlow { peer: self.peer(), queued });
        }
        Ok(())
    }

    /// Prepares a request: an accepted connection uses the peer's serialize type, and a dialed one signs it.
    fn prepare_request(&self, command: &mut RemotingCommand) {
        match &self.side {
            ConnectionSide::Accepted => command.serialize_type = self.serialize_type(),
            ConnectionSide::Dialed { credentials: Some(credentials) } => credentials.sign(command),
            ConnectionSide::Dialed { credentials: None } => {}
        }
    }

    fn closed_error(&self) -> RemotingError {
        RemotingError::Closed { peer: self.peer() }
    }

    /// Enters `phase` and wakes the task, unless the connection has already reached it.
    fn advance_phase(&self, phase: ConnectionPhase) {
        let mut outgoing = self.outgoing.lock();
        if outgoing.phase < phase {
            outgoing.phase = phase;
            outgoing.needs_wake = false;
            let waker = outgoing.waker.clone();
            drop(outgoing);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

/// Functions for the connection's task.
impl Connection {
    /// Stops reading; the connection ends once every request has had its response.
    pub(crate) fn drain(&self) {
        self.advance_phase(ConnectionPhase::Draining);
    }

    pub(crate) fn limits(&self) -> &ConnectionLimits {
        &self.limits
    }

    /// Counts newly read requests. Must be called before the handler sees them.
    pub(crate) fn record_requests(&self, responses_owed: usize, serialize_type: SerializeType) {
        let word = match serialize_type {
            SerializeType::Json => 0,
            SerializeType::RocketMq => 1,
        };
        if self.serialize_type.load(Ordering::Relaxed) != word {
            self.serialize_type.store(word, Ordering::Relaxed);
        }
        if responses_owed > 0 {
            self.outgoing.lock().pending_requests += responses_owed;
        }
    }

    pub(crate) fn is_accepted(&self) -> bool {
        matches!(self.side, ConnectionSide::Accepted)
    }

    /// Parks the task. Returns false instead if the phase has changed since `seen`, or if there are new bytes that the socket
    /// can accept. `paused` says that the task has paused reading.
    pub(crate) fn try_park(
        &self,
        cx: &Context<'_>,
        seen: OutgoingState,
        socket_full: bool,
        paused: bool,
    ) -> bool {
        let mut outgoing = self.outgoing.lock();
        if outgoing.phase != seen.phase || (!socket_full && !outgoing.batch.is_empty()) {
            return false;
        }
        if !outgoing.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            outgoing.waker = Some(cx.waker().clone());
        }
        // While the socket is full, new bytes cannot be written: writability wakes the task instead.
        outgoing.needs_wake = !socket_full;
        outgoing.paused = paused;
        true
    }

    /// Matches responses to their pending calls.
    pub(crate) fn complete(
        &self,
        responses: &mut Vec<RemotingCommand>,
        completions: &mut Vec<CallCompletion>,
    ) {
        if !responses.is_empty() {
            let mut calls = self.calls.lock();
            completions.extend(responses.drain(..).filter_map(|response| calls.complete(response)));
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.has_calls.load(Ordering::Acquire) { self.calls.lock().next_deadline() } else { None }
    }

    /// Fails the calls whose deadline has passed.
    pub(crate) fn expire(&self, now: Instant, completions: &mut Vec<CallCompletion>) {
        let peer = self.peer();
        self.calls.lock().expire(now, || RemotingError::Timeout { peer }, completions);
    }

    pub(crate) fn release_buffers(&self) {
        self.writing.lock().batch.release();
        self.outgoing.lock().batch.release();
    }

    /// Tears the connection down: drops the socket and the queued bytes, and fails every call.
    pub(crate) fn end(&self) {
        let mut outgoing = self.outgoing.lock();
        outgoing.phase = ConnectionPhase::Closed;
        outgoing.batch = OutboundBatch::default();
        (outgoing.writing_bytes, outgoing.writing_memory) = (0, 0);
        outgoing.waker = None;
        self.account_memory(&mut outgoing);
        drop(outgoing);
        let mut writing = self.writing.lock();
        writing.batch = OutboundBatch::default();
        writing.socket = None;
        drop(writing);
        let mut completions = Vec::new();
        self.calls.lock().close(|| self.closed_error(), &mut completions);
        // Run the callbacks with no lock held: they may use this connection.
        completions.into_iter().for_each(CallCompletion::run);
    }
}

/// The clock of deadlines: tokio's, so that tests can pause it.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
