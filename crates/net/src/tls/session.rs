//! The state shared by both halves of a TLS connection: handshake phase, rustls connection, and the socket's write
//! half.
//!
//! Invariant: bytes are encrypted and written under one lock, so records are sent in encryption order. A plaintext
//! connection takes no lock.

use std::io::{self, IoSlice, Write};
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use rustls::{Connection, HandshakeKind};
use tokio::io::ReadBuf;

use super::algorithm_names::name_signature_algorithm;
use crate::stream::WriteHalf;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum TlsPhase {
    /// Nothing was read yet, so the connection may be plaintext or TLS.
    Undecided,
    Handshake,
    /// The handshake has succeeded.
    Open,
    /// Plaintext.
    Plain,
    /// The handshake failed: no bytes may be written.
    Failed,
}

const PHASES: [TlsPhase; 5] =
    [TlsPhase::Undecided, TlsPhase::Handshake, TlsPhase::Open, TlsPhase::Plain, TlsPhase::Failed];

#[derive(Debug)]
pub(super) struct TlsSession {
    phase: AtomicU8,
    socket: WriteHalf,
    crypto: Mutex<CryptoState>,
}

#[derive(Debug, Default)]
struct CryptoState {
    /// `None` while undecided or plaintext. Boxed so that plaintext connections stay small.
    connection: Option<Box<Connection>>,
    /// Caller bytes that were encrypted while the socket was full. They are reported as written once flushed.
    encrypted_ahead: usize,
    /// The task that waits for the end of the handshake to write.
    writer: Option<Waker>,
}

impl TlsSession {
    pub(super) fn new(socket: WriteHalf, connection: Option<Connection>) -> Self {
        let phase = if connection.is_some() { TlsPhase::Handshake } else { TlsPhase::Undecided };
        let crypto = CryptoState { connection: connection.map(Box::new), ..CryptoState::default() };
        Self { phase: AtomicU8::new(phase as u8), socket, crypto: Mutex::new(crypto) }
    }

    pub(super) fn phase(&self) -> TlsPhase {
        PHASES[usize::from(self.phase.load(Ordering::Acquire))]
    }

    /// Enters another phase, and wakes the task that waits to write.
    pub(super) fn set_phase(&self, phase: TlsPhase) {
        let mut crypto = self.crypto.lock();
        self.phase.store(phase as u8, Ordering::Release);
        let writer = crypto.writer.take();
        drop(crypto);
        writer.into_iter().for_each(Waker::wake);
    }

    /// Enters the handshake phase, once the peer's first byte has shown that it uses TLS.
    pub(super) fn start_handshake(&self, connection: Connection) {
        self.crypto.lock().connection = Some(Box::new(connection));
        self.set_phase(TlsPhase::Handshake);
    }

    pub(super) fn socket(&self) -> &WriteHalf {
        &self.socket
    }

    /// Advances the handshake with `encrypted`. `Pending` means that more input is needed, or that the socket is full;
    /// only the latter registers the waker.
    pub(super) fn poll_handshake(
        &self,
        cx: &mut Context<'_>,
        encrypted: &mut BytesMut,
    ) -> Poll<io::Result<()>> {
        let mut crypto = self.crypto.lock();
        let connection = crypto.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        loop {
            let fed = if encrypted.is_empty() { Ok(()) } else { feed(connection, encrypted) };
            // Flush first, so that the peer gets the alert for an error.
            flush(connection, &self.socket)?;
            fed?;
            // No other task waits for writability during the handshake.
            if connection.wants_write() {
                if self.socket.poll_write_ready(cx)?.is_pending() {
                    return Poll::Pending;
                }
            } else if !connection.is_handshaking() {
                return Poll::Ready(Ok(()));
            } else if encrypted.is_empty() {
                return Poll::Pending;
            }
        }
    }

    /// If so, a second ClientHello follows.
    pub(super) fn sent_hello_retry_request(&self) -> bool {
        let kind = self.crypto.lock().connection.as_ref().and_then(|connection| connection.handshake_kind());
        kind == Some(HandshakeKind::FullWithHelloRetryRequest)
    }

    /// Decrypts into `buffer` until it is full or `encrypted` is used up. Returns whether the peer has closed.
    pub(super) fn decrypt(&self, encrypted: &mut BytesMut, buffer: &mut ReadBuf<'_>) -> io::Result<bool> {
        let mut crypto = self.crypto.lock();
        let connection = crypto.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        loop {
            let is_closed = take_decrypted(connection, buffer)?;
            if is_closed || encrypted.is_empty() || buffer.remaining() == 0 {
                return Ok(is_closed);
            }
            let fed = feed(connection, encrypted);
            // Rare: a key update or an alert. Unflushed bytes go out with the next write.
            if connection.wants_write() {
                flush(connection, &self.socket)?;
            }
            fed?;
        }
    }

    /// Encrypts and writes. Bytes count as written once the socket has accepted them. After `WouldBlock`, the caller must
    /// retry with the same bytes, because they may be encrypted already.
    pub(super) fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut crypto = self.crypto.lock();
        let crypto = &mut *crypto;
        let connection = crypto.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        flush(connection, &self.socket)?;
        if connection.wants_write() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if crypto.encrypted_ahead > 0 {
            return Ok(std::mem::take(&mut crypto.encrypted_ahead));
        }
        let taken = connection.writer().write_vectored(slices)?;
        flush(connection, &self.socket)?;
        if connection.wants_write() {
            crypto.encrypted_ahead = taken;
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(taken)
    }

    /// Ready when the handshake is over and the socket is writable.
    pub(super) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if matches!(self.phase(), TlsPhase::Undecided | TlsPhase::Handshake) {
            let mut crypto = self.crypto.lock();
            // Check again under the lock: the handshake may have just finished.
            if matches!(self.phase(), TlsPhase::Undecided | TlsPhase::Handshake) {
                crypto.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
        self.socket.poll_write_ready(cx)
    }

    /// Sends a best-effort `close_notify` and shuts down the write side.
    pub(super) fn finish(&self) {
        if self.phase() == TlsPhase::Open
            && let Some(connection) = &mut self.crypto.lock().connection
        {
            connection.send_close_notify();
            let _ = flush(connection, &self.socket);
        }
        self.socket.finish();
    }
}

/// Hands received bytes to rustls, which takes a few KiB at a time.
fn feed(connection: &mut Connection, encrypted: &mut BytesMut) -> io::Result<()> {
    let taken = connection.read_tls(&mut &encrypted[..])?;
    if taken == 0 {
        // Discard bytes after the peer's `close_notify`.
        encrypted.clear();
    }
    encrypted.advance(taken);
    let processed = connection.process_new_packets();
    processed
        .map(drop)
        .map_err(|error| name_signature_algorithm(io::Error::new(io::ErrorKind::InvalidData, error)))
}

/// Moves decrypted bytes into `buffer`. Returns whether the peer has closed and everything was read.
fn take_decrypted(connection: &mut Connection, buffer: &mut ReadBuf<'_>) -> io::Result<bool> {
    use std::io::BufRead;
    let mut reader = connection.reader();
    while buffer.remaining() > 0 {
        let count = match reader.fill_buf() {
            Ok([]) => return Ok(true),
            Ok(chunk) => {
                let count = chunk.len().min(buffer.remaining());
                buffer.put_slice(&chunk[..count]);
                count
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        };
        reader.consume(count);
    }
    Ok(false)
}

/// Writes the encrypted bytes until none is left or the socket is full.
fn flush(connection: &mut Connection, socket: &WriteHalf) -> io::Result<()> {
    while connection.wants_write() {
        match connection.write_tls(&mut SocketWriter(socket)) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

struct SocketWriter<'a>(&'a WriteHalf);

impl Write for SocketWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
