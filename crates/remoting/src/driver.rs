//! The task that drives a connection's I/O.
//!
//! The task loops: write the queued bytes, read once, pass the frames to the handler. When idle, it parks until the
//! socket, a sender or its timer wakes it. So responses that the handler queues inline go out in one write, without a
//! wakeup. A server stops reading from a client that does not read its responses.
//!
//! Invariant: however a connection ends, its pending calls fail and the handler is notified once. A panic in a request
//! closes only that connection.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use net::{PeekedStream, ReadHalf};
use protocol::RemotingCommand;
use protocol::error::FrameError;
use tokio::io::AsyncReadExt;
use tokio::time::Sleep;

use crate::call_table::CallCompletion;
use crate::connection::{Connection, ConnectionPhase, FlushResult, OutgoingState, now};
use crate::event_loop_tick;
use crate::handler::Handler;
use crate::inbound::InboundBuffer;
use crate::limits::{ConnectionLimits, FRAME_BYTES_PER_SECOND};
use crate::memory::{InboundMemory, MemoryTotals};
use crate::write_batching;

/// Timer ticks per idle or stall timeout, whichever is shorter. A timeout fires at most one tick late.
const TICKS_PER_TIMEOUT: u32 = 8;

/// The recheck interval while a memory limit pauses reading.
const MEMORY_BACKOFF: Duration = Duration::from_millis(5);

#[derive(Debug)]
enum CloseReason {
    /// The peer closed, or this side did.
    Closed,
    /// A graceful stop has sent all pending responses.
    Drained,
    Idle,
    /// The peer does not read.
    Stalled,
    MemoryExhausted,
    /// A partial frame was not completed in time.
    FrameTimeout,
    Frame(FrameError),
    /// The peer speaks HTTP.
    Http,
    Socket(io::Error),
    Panicked,
}

impl CloseReason {
    /// The reason to report to [`Handler::refused`], if any.
    fn refusal(&self) -> Option<String> {
        match self {
            Self::Frame(error) => Some(format!("malformed or oversized frame: {error}")),
            Self::MemoryExhausted => Some("too many request bytes are buffered".to_owned()),
            // TLS and PROXY protocol errors have this kind.
            Self::Socket(error) if error.kind() == io::ErrorKind::InvalidData => Some(error.to_string()),
            _ => None,
        }
    }
}

/// Serves one connection until it ends, then fails its pending calls and notifies the handler.
pub(crate) async fn serve(
    reader: ReadHalf,
    connection: Arc<Connection>,
    handler: Arc<dyn Handler>,
    memory: Arc<MemoryTotals>,
) {
    let guard = CloseGuard { connection, handler };
    let mut driver = ConnectionDriver::new(reader, guard.connection.clone(), guard.handler.clone(), memory);
    let end = std::future::poll_fn(|cx| {
        // A panic can corrupt only this connection's state, which is dropped. A panic while changing the log or
        // replicated state ends the process instead (`runtime::critical`).
        catch_unwind(AssertUnwindSafe(|| driver.run(cx))).unwrap_or(Poll::Ready(CloseReason::Panicked))
    })
    .await;
    let peer = guard.connection.peer();
    if let Some(reason) = end.refusal() {
        guard.handler.refused(peer, &reason);
    }
    match end {
        CloseReason::Http => {
            let (stream, handler) = (driver.into_peeked_stream(), Arc::clone(&guard.handler));
            drop(guard);
            if let Some(served) = stream.and_then(|stream| handler.serve_http(stream)) {
                served.await;
            }
        }
        CloseReason::Closed | CloseReason::Drained => tracing::debug!(%peer, ?end, "connection ended"),
        CloseReason::Idle => tracing::info!(%peer, "closing connection: idle"),
        CloseReason::Stalled => tracing::warn!(%peer, "closing connection: peer does not read"),
        CloseReason::MemoryExhausted => {
            tracing::warn!(%peer, "closing connection: too many request bytes are buffered");
        }
        CloseReason::FrameTimeout => {
            tracing::warn!(%peer, "closing connection: timed out in the middle of a frame")
        }
        CloseReason::Frame(error) => tracing::warn!(%peer, %error, "closing connection: malformed frame"),
        CloseReason::Socket(error) => tracing::debug!(%peer, %error, "connection failed"),
        CloseReason::Panicked => {
            tracing::error!(%peer, "closing connection: panic while serving its requests");
            // The panic may have left this thread's write batch open, and no other code would flush it.
            write_batching::end();
        }
    }
}

/// Ends the connection even if its task is cancelled.
struct CloseGuard {
    connection: Arc<Connection>,
    handler: Arc<dyn Handler>,
}

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.connection.end();
        let closed = catch_unwind(AssertUnwindSafe(|| self.handler.closed(&self.connection)));
        if closed.is_err() {
            tracing::error!(peer = %self.connection.peer(), "panic while closing a connection");
        }
    }
}

struct ConnectionDriver {
    reader: ReadHalf,
    connection: Arc<Connection>,
    handler: Arc<dyn Handler>,
    inbound: InboundBuffer,
    memory: InboundMemory,
    /// Set while a memory limit pauses reading.
    memory_pause: Option<Pin<Box<Sleep>>>,
    /// Set while the connection is throttled.
    throttle: Option<Pin<Box<Sleep>>>,
    outgoing: OutgoingState,
    socket_full: bool,
    requests: Vec<RemotingCommand>,
    responses: Vec<RemotingCommand>,
    completions: Vec<CallCompletion>,
    timer: IdleTimer,
}

/// Detects timeouts by counting ticks, so that the hot path never reads the clock.
struct IdleTimer {
    sleep: Pin<Box<Sleep>>,
    tick_interval: Duration,
    tick_at: Instant,
    armed_for: Instant,
    has_read: bool,
    idle_ticks: u32,
    idle_ticks_max: u32,
    stalled_ticks: u32,
    stalled_ticks_max: u32,
    /// The age of the partial frame in ticks, excluding those in which reading was paused.
    partial_frame_ticks: u32,
}

impl ConnectionDriver {
    fn new(
        reader: ReadHalf,
        connection: Arc<Connection>,
        handler: Arc<dyn Handler>,
        memory: Arc<MemoryTotals>,
    ) -> Self {
        let limits = connection.limits();
        let tick_interval =
            (limits.idle_max.min(limits.stall_max) / TICKS_PER_TIMEOUT).max(Duration::from_millis(1));
        let ticks_in = |limit: Duration| {
            u32::try_from(limit.as_millis().div_ceil(tick_interval.as_millis().max(1)))
                .unwrap_or(u32::MAX)
                .max(1)
        };
        let tick_at = now() + tick_interval;
        let timer = IdleTimer {
            sleep: Box::pin(tokio::time::sleep_until(tick_at.into())),
            tick_interval,
            tick_at,
            armed_for: tick_at,
            has_read: false,
            idle_ticks: 0,
            idle_ticks_max: ticks_in(limits.idle_max),
            stalled_ticks: 0,
            stalled_ticks_max: ticks_in(limits.stall_max),
            partial_frame_ticks: 0,
        };
        Self {
            reader,
            connection,
            handler,
            inbound: InboundBuffer::new(),
            memory: InboundMemory::new(memory),
            memory_pause: None,
            throttle: None,
            outgoing: OutgoingState { phase: ConnectionPhase::Open, queued: 0, pending_requests: 0 },
            socket_full: false,
            requests: Vec::new(),
            responses: Vec::new(),
            completions: Vec::new(),
            timer,
        }
    }

    /// Hands over the socket and the bytes already read, so that an HTTP server can take over the connection.
    fn into_peeked_stream(self) -> Option<PeekedStream> {
        let Self { reader, connection, inbound, .. } = self;
        let writer = connection.take_socket()?;
        Some(PeekedStream::new(inbound.into_bytes(), reader, writer, connection.addrs()))
    }

    /// Runs until the task can park or the connection ends.
    fn run(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        loop {
            // Write before reading, so that the responses to the previous read go out together.
            if let Err(error) = self.write_queued(cx) {
                return Poll::Ready(CloseReason::Socket(error));
            }
            if let Some(end) = self.phase_close_reason() {
                return Poll::Ready(end);
            }
            let has_memory = self.memory.has_space(self.connection.limits());
            if let Some(throttle) = self.connection.throttle_remaining().filter(|_| self.throttle.is_none()) {
                self.throttle = Some(Box::pin(tokio::time::sleep(throttle)));
            }
            let may_read = has_memory && self.throttle.is_none() && self.may_read();
            if may_read {
                match self.read(cx) {
                    Poll::Ready(Ok(())) => continue,
                    Poll::Ready(Err(end)) => return Poll::Ready(end),
                    Poll::Pending => {}
                }
            }
            if let Poll::Ready(end) = self.poll_timer(cx, may_read) {
                return Poll::Ready(end);
            }
            // Freeing request memory wakes no task, so poll for it.
            if !has_memory && self.poll_memory_pause(cx).is_ready() {
                continue;
            }
            if self.throttle.as_mut().is_some_and(|throttle| throttle.as_mut().poll(cx).is_ready()) {
                self.throttle = None;
                continue;
            }
            // Parking fails if another thread has queued bytes or changed the phase since the write above.
            if self.connection.try_park(cx, self.outgoing, self.socket_full, !may_read) {
                return Poll::Pending;
            }
        }
    }

    fn poll_memory_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let pause = self.memory_pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(MEMORY_BACKOFF)));
        ready!(pause.as_mut().poll(cx));
        self.memory_pause = None;
        Poll::Ready(())
    }

    fn write_queued(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        loop {
            match self.connection.flush() {
                FlushResult::Empty(outgoing) => {
                    self.outgoing = outgoing;
                    self.socket_full = false;
                    return Ok(());
                }
                FlushResult::Full(outgoing) => {
                    self.outgoing = outgoing;
                    if self.connection.poll_write_ready(cx)?.is_pending() {
                        self.socket_full = true;
                        return Ok(());
                    }
                }
                FlushResult::Failed(error) => return Err(error),
            }
        }
    }

    fn phase_close_reason(&self) -> Option<CloseReason> {
        match self.outgoing.phase {
            ConnectionPhase::Open => None,
            ConnectionPhase::Draining => (self.outgoing.queued == 0 && self.outgoing.pending_requests == 0)
                .then_some(CloseReason::Drained),
            ConnectionPhase::Closing | ConnectionPhase::Closed => Some(CloseReason::Closed),
        }
    }

    fn may_read(&self) -> bool {
        let limits = self.connection.limits();
        // Only the server pauses: if both sides waited for the other to read, a burst of requests would deadlock.
        let is_paused = self.connection.is_accepted() && self.outgoing.queued > limits.pause_bytes;
        self.outgoing.phase == ConnectionPhase::Open
            && !is_paused
            && self.outgoing.pending_requests < limits.pending_requests_max
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        let buffer = self.inbound.prepare_read();
        let count = match ready!(pin!(self.reader.read_buf(buffer)).poll(cx)) {
            Ok(0) => return Poll::Ready(Err(CloseReason::Closed)),
            Ok(count) => count,
            Err(error) => return Poll::Ready(Err(CloseReason::Socket(error))),
        };
        self.inbound.record_read(count);
        self.timer.has_read = true;
        Poll::Ready(self.dispatch())
    }

    /// Dispatches all complete frames, including those before a malformed one.
    fn dispatch(&mut self) -> Result<(), CloseReason> {
        let mut responses_owed = 0;
        let malformed = loop {
            match self.inbound.next_frame() {
                Ok(Some(command)) if command.is_response() => self.responses.push(command),
                Ok(Some(mut command)) => {
                    self.memory.track_request(&mut command);
                    responses_owed += usize::from(!command.is_oneway());
                    self.requests.push(command);
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        if !self.responses.is_empty() || !self.requests.is_empty() {
            self.timer.partial_frame_ticks = 0;
        }
        self.connection.complete(&mut self.responses, &mut self.completions);
        self.completions.drain(..).for_each(CallCompletion::run);
        if let Some(last) = self.requests.last() {
            // Count the requests first: the handler may respond inline, which decrements the count.
            self.connection.record_requests(responses_owed, last.serialize_type);
            self.handler.handle(&self.connection, &mut self.requests);
            self.requests.clear();
            // Runs the work that handlers have deferred, such as a commit log write, if enough has accumulated.
            event_loop_tick::finish_tick_if_long();
        }
        if let Some(error) = malformed {
            // An HTTP client shows up as an invalid frame length.
            let is_http = self.handler.accepts_http(self.inbound.unframed());
            return Err(if is_http { CloseReason::Http } else { CloseReason::Frame(error) });
        }
        let limits = self.connection.limits();
        let has_space = self.memory.update_partial_frame(self.inbound.buffered(), limits);
        if has_space && !self.memory.is_exhausted(limits) {
            Ok(())
        } else {
            Err(CloseReason::MemoryExhausted)
        }
    }

    /// Fails expired calls and enforces the connection's timeouts. `may_read` is false while reading is paused.
    fn poll_timer(&mut self, cx: &mut Context<'_>, may_read: bool) -> Poll<CloseReason> {
        loop {
            let wake_at =
                self.connection.next_deadline().map_or(self.timer.tick_at, |due| due.min(self.timer.tick_at));
            if wake_at != self.timer.armed_for {
                self.timer.sleep.as_mut().reset(wake_at.into());
                self.timer.armed_for = wake_at;
            }
            ready!(self.timer.sleep.as_mut().poll(cx));
            let now = now();
            // A timer that has fired must be set again, even for the same instant.
            self.timer.armed_for = now - Duration::from_nanos(1);
            self.connection.expire(now, &mut self.completions);
            self.completions.drain(..).for_each(CallCompletion::run);
            if now >= self.timer.tick_at {
                let wrote = self.connection.take_has_written();
                if let Some(end) = self.timer.tick(now, self.socket_full, wrote) {
                    return Poll::Ready(end);
                }
                let (limits, partial_bytes) = (self.connection.limits(), self.inbound.buffered());
                if !self.timer.tick_partial_frame(partial_bytes, may_read, limits) {
                    return Poll::Ready(CloseReason::FrameTimeout);
                }
                if !self.memory.fits_fair_share(limits) {
                    return Poll::Ready(CloseReason::MemoryExhausted);
                }
                self.inbound.shrink();
                self.connection.release_buffers();
            }
        }
    }
}

impl IdleTimer {
    fn tick(&mut self, now: Instant, socket_full: bool, wrote: bool) -> Option<CloseReason> {
        self.tick_at = now + self.tick_interval;
        self.idle_ticks = if self.has_read || wrote { 0 } else { self.idle_ticks + 1 };
        self.stalled_ticks = if socket_full && !wrote { self.stalled_ticks + 1 } else { 0 };
        self.has_read = false;
        if self.stalled_ticks >= self.stalled_ticks_max {
            return Some(CloseReason::Stalled);
        }
        (self.idle_ticks >= self.idle_ticks_max).then_some(CloseReason::Idle)
    }

    /// Counts a tick for the partial frame, of which `partial_bytes` have arrived. Returns false on timeout.
    fn tick_partial_frame(
        &mut self,
        partial_bytes: usize,
        may_read: bool,
        limits: &ConnectionLimits,
    ) -> bool {
        if partial_bytes == 0 {
            self.partial_frame_ticks = 0;
            return true;
        }
        self.partial_frame_ticks += u32::from(may_read);
        let length_allowance = Duration::from_secs((partial_bytes / FRAME_BYTES_PER_SECOND) as u64);
        // The frame may have started just before the first tick, so do not count that one.
        self.tick_interval * self.partial_frame_ticks.saturating_sub(1)
            <= limits.frame_time_max + length_allowance
    }
}
