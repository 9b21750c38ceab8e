//! The I/O loop of one connection, which runs as a single task.
//!
//! Each iteration polls the ready calls, writes all their responses at once, reads once, and starts the new calls. When
//! idle, the task releases its buffers and sleeps until the socket, a call or the timer wakes it.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use net::PeekedStream;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep};

use super::buffer_pool::{self, READ_BYTES_MAX, READ_BYTES_MIN};
use super::frame::ProtocolViolation;
use super::protocol::ConnectionState;
use super::protocol::deadlines::SHORT_STALL_TIMEOUT;
use crate::budget::MemoryReservation;
use crate::connections::CallEnvironment;

/// The idle time before a keepalive PING, and the timeout for its ack.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the client closed it")]
    Closed,
    #[error("all calls have completed")]
    Drained,
    #[error("the client is unresponsive")]
    Unresponsive,
    #[error("the client violated the protocol: {0}")]
    Violation(#[from] ProtocolViolation),
    #[error(transparent)]
    Socket(#[from] io::Error),
}

pub(crate) struct Connection {
    stream: PeekedStream,
    protocol: ConnectionState,
    incoming: BytesMut,
    /// The read size, which grows while reads fill it.
    read_bytes: usize,
    /// Charges the memory budget for the buffers that are retained while the task sleeps.
    reservation: MemoryReservation,
    timer: Pin<Box<Sleep>>,
    /// When the next keepalive PING or its ack is due.
    keepalive_due: Instant,
    /// When the client last sent a frame, or read from a full socket.
    last_activity: Instant,
    is_ping_sent: bool,
    is_socket_full: bool,
    /// Set when only the last frames are left to write.
    close_reason: Option<CloseReason>,
}

impl Connection {
    pub(crate) fn new(stream: PeekedStream, env: CallEnvironment) -> Self {
        let now = Instant::now();
        Self {
            stream,
            reservation: MemoryReservation::new(&env.account),
            protocol: ConnectionState::new(env, now),
            incoming: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            timer: Box::pin(tokio::time::sleep(PING_INTERVAL)),
            keepalive_due: now + PING_INTERVAL,
            last_activity: now,
            is_ping_sent: false,
            is_socket_full: false,
            close_reason: None,
        }
    }

    /// Starts a graceful shutdown. The connection ends when its calls have completed.
    pub(crate) fn stop(&mut self) {
        let now = Instant::now();
        if self.close_reason.is_some() {
            return self.timer.as_mut().reset(now + SHORT_STALL_TIMEOUT);
        }
        self.protocol.stop(now);
    }

    /// Runs until there is nothing to do but sleep.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        if self.protocol.out.bytes.is_empty() {
            self.protocol.out.bytes = buffer_pool::take_write_buffer();
        }
        loop {
            if self.close_reason.is_some() {
                return self.poll_close(cx);
            }
            // Poll before writing, so that the responses of all ready calls share one write.
            self.protocol.poll_ready_calls();
            self.is_socket_full = match self.write(cx) {
                Poll::Ready(Ok(())) => false,
                Poll::Ready(Err(error)) => return Poll::Ready(CloseReason::Socket(error)),
                Poll::Pending => true,
            };
            if !self.is_socket_full && self.protocol.is_drained() {
                self.close_reason = Some(CloseReason::Drained);
                continue;
            }
            if self.is_socket_full {
                self.protocol.poll_calls_while_blocked();
            }
            // Backpressure: read nothing more from a client that leaves many bytes unread.
            if !self.protocol.out.is_full() {
                match self.read(cx) {
                    Poll::Ready(Ok(())) => continue,
                    Poll::Ready(Err(close_reason)) => {
                        self.start_close(close_reason);
                        continue;
                    }
                    Poll::Pending => {}
                }
            }
            match self.poll_timer(cx) {
                Poll::Ready(Ok(())) => continue,
                Poll::Ready(Err(close_reason)) => return Poll::Ready(close_reason),
                Poll::Pending => {}
            }
            // A call woken during this iteration has not woken the task, so check the wake queue before sleeping.
            if self.protocol.try_sleep(cx) {
                self.release_buffers();
                return Poll::Pending;
            }
        }
    }

    /// Starts closing, with a GOAWAY after a protocol violation.
    fn start_close(&mut self, close_reason: CloseReason) {
        if let CloseReason::Violation(ProtocolViolation::Connection(code, _)) = close_reason {
            self.protocol.send_go_away(code);
        }
        self.timer.as_mut().reset(
            Instant::now()
                + if self.protocol.has_short_stall_timeout() { SHORT_STALL_TIMEOUT } else { PING_TIMEOUT },
        );
        self.close_reason = Some(close_reason);
    }

    /// Writes what is left, for a limited time.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        if !matches!(self.close_reason, Some(CloseReason::Closed | CloseReason::Socket(_)))
            && self.write(cx).is_pending()
        {
            ready!(self.timer.as_mut().poll(cx));
        }
        // Dropping the stream closes it even if this fails.
        let _ = Pin::new(&mut self.stream).poll_shutdown(cx);
        Poll::Ready(self.close_reason.take().unwrap_or(CloseReason::Closed))
    }

    /// Writes until nothing is left, or the socket is full.
    fn write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let out = &mut self.protocol.out.bytes;
        while !out.is_empty() {
            let count = ready!(Pin::new(&mut self.stream).poll_write(cx, out))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if self.is_socket_full {
                self.last_activity = Instant::now();
            }
            out.advance(count);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once, and starts the new calls.
    fn read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        if self.incoming.capacity() == 0 {
            self.incoming = buffer_pool::take_read_buffer(self.read_bytes);
        } else if self.incoming.capacity() - self.incoming.len() < self.read_bytes / 2 {
            self.incoming.reserve(self.read_bytes);
        }
        let capacity = self.incoming.capacity() - self.incoming.len();
        let count =
            ready!(pin!(self.stream.read_buf(&mut self.incoming)).poll(cx)).map_err(CloseReason::Socket)?;
        if count == 0 {
            return Poll::Ready(Err(CloseReason::Closed));
        }
        if count == capacity {
            self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        } else if count < self.read_bytes / 8 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
        // Check deadlines here too: a client that never stops sending would starve the timer.
        self.protocol.advance_clock_to(Instant::now());
        if self.protocol.receive(&mut self.incoming).map_err(CloseReason::Violation)? {
            self.last_activity = self.protocol.now;
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for the next call or keepalive deadline.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        let next = self.protocol.next_check_at.map_or(self.keepalive_due, |due| due.min(self.keepalive_due));
        if next != self.timer.deadline() {
            self.timer.as_mut().reset(next);
        }
        ready!(self.timer.as_mut().poll(cx));
        let now = Instant::now();
        if self.is_socket_full
            && now >= self.last_activity + SHORT_STALL_TIMEOUT
            && self.protocol.has_short_stall_timeout()
        {
            return Poll::Ready(Err(CloseReason::Unresponsive));
        }
        self.protocol.advance_clock_to(now);
        Poll::Ready(if now < self.keepalive_due { Ok(()) } else { self.check_keepalive(now) })
    }

    /// Pings an idle client, and closes the connection if it does not respond. Only complete frames count as activity.
    fn check_keepalive(&mut self, now: Instant) -> Result<(), CloseReason> {
        self.protocol.tick();
        let due = self.last_activity + PING_INTERVAL;
        self.keepalive_due = if now < due {
            self.is_ping_sent = false;
            due
        } else if self.is_ping_sent {
            return Err(CloseReason::Unresponsive);
        } else {
            self.is_ping_sent = true;
            self.protocol.ping();
            now + PING_TIMEOUT
        };
        Ok(())
    }

    /// Releases the buffers before the task sleeps. A partial frame is retained, without spare capacity.
    fn release_buffers(&mut self) {
        if self.incoming.is_empty() {
            buffer_pool::recycle_read_buffer(std::mem::take(&mut self.incoming), self.read_bytes);
        } else if self.incoming.capacity() > 2 * self.incoming.len() + READ_BYTES_MIN {
            self.incoming = BytesMut::from(&self.incoming[..]);
        }
        self.protocol.release_buffers();
        self.reservation.resize(self.incoming.capacity() + self.protocol.bytes());
    }
}
