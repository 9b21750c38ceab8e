//! Writes queued bytes to the socket, from the connection's task or from a thread that ends a batch of `write_batching`.
//!
//! Whichever thread holds the `SocketWriter` lock writes. The `OutgoingQueue` is locked only briefly, to swap its bytes
//! out.

use std::io::{self, IoSlice};
use std::task::{Context, Poll};

use net::WriteHalf;

use super::{Connection, ConnectionPhase, OutgoingState};
use crate::outbound::{OutboundBatch, SLICES_MAX};

/// The socket and the bytes being written to it.
#[derive(Debug)]
pub(super) struct SocketWriter {
    pub(super) batch: OutboundBatch,
    /// `None` once the connection has ended, so that remaining handles do not keep the socket open.
    pub(super) socket: Option<WriteHalf>,
    /// Whether the socket accepted anything since the task's last check.
    pub(super) wrote: bool,
}

#[derive(Debug)]
pub(crate) enum FlushResult {
    /// Nothing is queued.
    Empty(OutgoingState),
    /// The socket would block.
    Full(OutgoingState),
    /// The socket is broken.
    Failed(io::Error),
}

impl Connection {
    /// Takes the write half, to hand the connection to another protocol.
    pub(crate) fn take_socket(&self) -> Option<WriteHalf> {
        self.writing.lock().socket.take()
    }

    /// Closes the connection with a TCP reset. Only then does RocketMQ's Java client 4.9 fail its pending requests at
    /// once.
    pub fn reset(&self) {
        self.writing.lock().socket.iter().for_each(WriteHalf::reset);
        self.close();
    }

    /// Writes until nothing is queued or the socket is full. Called by the connection's task.
    pub(crate) fn flush(&self) -> FlushResult {
        let outgoing = self.outgoing.lock();
        // Fast path: the task calls this on every wakeup, and usually a batching thread has written already.
        if outgoing.batch.is_empty() && outgoing.writing_bytes == 0 {
            return FlushResult::Empty(OutgoingState {
                phase: outgoing.phase,
                queued: 0,
                pending_requests: outgoing.pending_requests,
            });
        }
        drop(outgoing);
        self.flush_locked(&mut self.writing.lock())
    }

    /// Writes the queued bytes at the end of this thread's write batch. Leaves them to the connection's task if that is awake,
    /// or has to be woken anyway.
    pub(crate) fn end_write_batch(&self) {
        let mut outgoing = self.outgoing.lock();
        outgoing.in_write_batch = false;
        if !outgoing.needs_wake {
            return;
        }
        if outgoing.phase == ConnectionPhase::Open && !outgoing.paused {
            drop(outgoing);
            if let Some(mut writing) = self.writing.try_lock()
                && matches!(self.flush_locked(&mut writing), FlushResult::Empty(_))
            {
                return;
            }
            outgoing = self.outgoing.lock();
        }
        outgoing.needs_wake = false;
        let waker = outgoing.waker.clone();
        drop(outgoing);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn flush_locked(&self, writing: &mut SocketWriter) -> FlushResult {
        let Some(socket) = &writing.socket else {
            return FlushResult::Failed(io::ErrorKind::NotConnected.into());
        };
        loop {
            if writing.batch.is_empty() {
                writing.batch.clear();
                let (has_bytes, outgoing) = self.take_queued(&mut writing.batch);
                if !has_bytes {
                    return FlushResult::Empty(outgoing);
                }
            }
            match write_once(socket, &mut writing.batch) {
                Ok(0) => return FlushResult::Failed(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    writing.batch.advance(count);
                    writing.wrote = true;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return FlushResult::Full(self.record_unwritten(&writing.batch));
                }
                Err(error) => return FlushResult::Failed(error),
            }
        }
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.writing.lock().socket {
            Some(socket) => socket.poll_write_ready(cx),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    /// Whether the socket accepted anything since the last call.
    pub(crate) fn take_has_written(&self) -> bool {
        std::mem::take(&mut self.writing.lock().wrote)
    }

    /// Moves all queued bytes into `writing`, which must be empty; `false` if nothing is queued.
    fn take_queued(&self, writing: &mut OutboundBatch) -> (bool, OutgoingState) {
        let mut outgoing = self.outgoing.lock();
        std::mem::swap(&mut outgoing.batch, writing);
        (outgoing.writing_bytes, outgoing.writing_memory) = (writing.len(), writing.memory());
        self.account_memory(&mut outgoing);
        let outgoing = OutgoingState {
            phase: outgoing.phase,
            queued: outgoing.writing_bytes,
            pending_requests: outgoing.pending_requests,
        };
        (outgoing.queued > 0, outgoing)
    }

    /// Records how many bytes remain after a partial write.
    fn record_unwritten(&self, writing: &OutboundBatch) -> OutgoingState {
        let mut outgoing = self.outgoing.lock();
        (outgoing.writing_bytes, outgoing.writing_memory) = (writing.len(), writing.memory());
        self.account_memory(&mut outgoing);
        OutgoingState {
            phase: outgoing.phase,
            queued: outgoing.batch.len() + writing.len(),
            pending_requests: outgoing.pending_requests,
        }
    }
}

fn write_once(socket: &WriteHalf, batch: &mut OutboundBatch) -> io::Result<usize> {
    if let Some(bytes) = batch.contiguous() {
        return socket.try_write(bytes);
    }
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let filled = batch.slices(&mut slices);
    socket.try_write_vectored(&slices[..filled])
}
