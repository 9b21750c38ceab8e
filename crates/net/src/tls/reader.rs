//! The read half of a TLS stream. It also detects plaintext connections and drives the handshake.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use rustls::Connection;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::Sleep;

use super::server::{ServerTls, TlsMode};
use super::server_name::{HelloRewrite, hide_invalid_sni};
use super::session::{TlsPhase, TlsSession};
use crate::proxy::PeerAddress;
use crate::stream::ReadHalf;

/// Keeps an idle peer from occupying one of the port's limited connections.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The type of a handshake record, the first byte of every TLS connection. A plaintext frame that starts with it would
/// be at least 352 MiB, which no protocol here allows. Source: RFC 8446, 5.1.
pub(super) const HANDSHAKE_RECORD: u8 = 22;

/// The bounds on the size of one socket read.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 64 * 1024;
/// Extra bytes to read for record framing, so that the caller's buffer can be filled. A full buffer signals the caller
/// to grow it.
const RECORD_OVERHEAD: usize = 512;

/// The incoming half, decrypted if the peer began with a handshake.
#[derive(Debug)]
pub struct TlsReader {
    pub(super) socket: Box<ReadHalf>,
    pub(super) session: Arc<TlsSession>,
    /// Read from the socket, not yet decrypted.
    encrypted: BytesMut,
    /// The handshake's deadline.
    deadline: Option<Pin<Box<Sleep>>>,
    /// The server's settings; `None` for an outgoing connection.
    server: Option<ServerTls>,
    awaited_hello: AwaitedHello,
    pub(super) peer: PeerAddress,
}

/// Which ClientHello the server expects next. It is buffered whole, so that an invalid SNI can be hidden from rustls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AwaitedHello {
    First,
    /// The one after a HelloRetryRequest, which repeats the invalid server name (SNI) of the first.
    Second,
    None,
}

impl TlsReader {
    pub(super) fn new(
        socket: ReadHalf,
        session: Arc<TlsSession>,
        server: Option<ServerTls>,
        peer: PeerAddress,
    ) -> Self {
        let socket = Box::new(socket);
        let awaited_hello = if server.is_some() { AwaitedHello::First } else { AwaitedHello::None };
        Self { socket, session, encrypted: BytesMut::new(), deadline: None, server, awaited_hello, peer }
    }

    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.session.phase() {
                TlsPhase::Plain => return Pin::new(&mut *self.socket).poll_read(cx, buffer),
                TlsPhase::Open => return self.poll_decrypted(cx, buffer),
                TlsPhase::Failed => return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                TlsPhase::Handshake => {
                    let result = ready!(self.poll_handshake(cx));
                    if let Err(error) = result {
                        if let Some(server) = &self.server {
                            server.log_handshake_failed(self.peer.address(), &error);
                        }
                        return Poll::Ready(Err(error));
                    }
                }
                TlsPhase::Undecided => {
                    let result = ready!(self.poll_detect_tls(cx, buffer));
                    if result.is_err() || self.session.phase() != TlsPhase::Handshake {
                        return Poll::Ready(result);
                    }
                }
            }
        }
    }

    /// Does the first read, straight into the caller's buffer so that plaintext needs no copy.
    fn poll_detect_tls(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let server = self.server.clone().expect("only an accepted connection is undecided");
        if server.mode() == TlsMode::Enforcing {
            self.check_deadline(cx)?;
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut *self.socket).poll_read(cx, buffer))?;
        let read = &buffer.filled()[before..];
        match read.first() {
            // The peer closed without sending anything.
            None => return Poll::Ready(Ok(())),
            Some(&HANDSHAKE_RECORD) => {
                self.encrypted.extend_from_slice(read);
                buffer.set_filled(before);
                self.session.start_handshake(Connection::Server(server.new_connection()?));
            }
            Some(_) if !server.accepts_plain(read) => {
                buffer.set_filled(before);
                self.session.set_phase(TlsPhase::Failed);
                server.log_plain_refused(self.peer.address());
                let message = "a plaintext connection to a TLS-only port";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, message)));
            }
            Some(_) => {
                self.deadline = None;
                self.session.set_phase(TlsPhase::Plain);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the handshake is over, successful or not.
    pub(super) fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(self.poll_handshake_io(cx));
        self.deadline = None;
        self.session.set_phase(if result.is_ok() { TlsPhase::Open } else { TlsPhase::Failed });
        Poll::Ready(result)
    }

    fn poll_handshake_io(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_deadline(cx)?;
        loop {
            let hello =
                (self.awaited_hello != AwaitedHello::None).then(|| hide_invalid_sni(&mut self.encrypted));
            let complete = if hello == Some(HelloRewrite::Incomplete) {
                &mut BytesMut::new()
            } else {
                &mut self.encrypted
            };
            if self.session.poll_handshake(cx, complete)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            self.awaited_hello = match (self.awaited_hello, hello) {
                (awaited_hello, Some(HelloRewrite::Incomplete)) => awaited_hello,
                (AwaitedHello::First, Some(HelloRewrite::Changed))
                    if self.session.sent_hello_retry_request() =>
                {
                    AwaitedHello::Second
                }
                _ => AwaitedHello::None,
            };
            if ready!(self.poll_read_socket(cx, READ_BYTES_MIN))? == 0 {
                let message = "the peer closed the connection during the handshake: does it use TLS?";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, message)));
            }
        }
    }

    fn poll_decrypted(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        loop {
            let decrypted = self.session.decrypt(&mut self.encrypted, buffer);
            // Deliver the bytes that precede EOF or an error; the next call reports that.
            if buffer.filled().len() > before {
                return Poll::Ready(Ok(()));
            }
            if decrypted? {
                return Poll::Ready(Ok(()));
            }
            if ready!(self.poll_read_socket(cx, buffer.remaining()))? == 0 {
                // Without a `close_notify` the stream may be truncated.
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Reads from the socket; 0 means that it is closed.
    fn poll_read_socket(&mut self, cx: &mut Context<'_>, size_hint: usize) -> Poll<io::Result<usize>> {
        if let (0, ReadHalf::Tcp(socket)) = (self.encrypted.capacity(), &*self.socket) {
            // A task that also writes polls the reader on every wakeup, mostly in vain. Allocate only when the socket
            // is readable.
            ready!(socket.as_ref().poll_read_ready(cx))?;
        }
        self.encrypted.reserve((size_hint + RECORD_OVERHEAD).clamp(READ_BYTES_MIN, READ_BYTES_MAX));
        let read = pin!(self.socket.read_buf(&mut self.encrypted)).poll(cx);
        if read.is_pending() && self.encrypted.is_empty() {
            // An idle connection holds no memory.
            self.encrypted = BytesMut::new();
        }
        read
    }

    fn check_deadline(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(HANDSHAKE_TIMEOUT)));
        if deadline.as_mut().poll(cx).is_ready() {
            let message = format!("no TLS handshake within {} seconds", HANDSHAKE_TIMEOUT.as_secs());
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
        Ok(())
    }
}
