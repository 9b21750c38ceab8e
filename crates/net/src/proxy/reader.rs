//! Strips the PROXY header from an accepted connection during its first reads.
//!
//! Invariant: only the very first bytes can be a header, so a client behind a proxy cannot add its own. A partial
//! header has a deadline. A connection that sends nothing is left to the server's idle timeout.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::Sleep;

use super::header::{ParsedHeader, parse};
use super::peer::PeerAddress;
use super::trusted::TrustedProxies;
use crate::allowed_hosts::AllowedHosts;
use crate::stream::{ReadHalf, Stream, WriteHalf};

/// The maximum time from the first byte of a header to its last.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The buffer space reserved for each further read of a header.
const READ_BYTES: usize = 512;

/// How one port treats PROXY headers. Its connections share this.
#[derive(Debug)]
pub struct ProxyRules {
    trusted: TrustedProxies,
    /// A header with a client address outside these hosts closes the connection.
    allowed_hosts: AllowedHosts,
    /// The number of headers from untrusted peers.
    untrusted_count: AtomicU64,
    /// The number of headers that were malformed or timed out.
    refused_count: AtomicU64,
}

impl ProxyRules {
    pub(crate) fn new(trusted: TrustedProxies, allowed_hosts: AllowedHosts) -> Arc<Self> {
        Arc::new(Self {
            trusted,
            allowed_hosts,
            untrusted_count: AtomicU64::new(0),
            refused_count: AtomicU64::new(0),
        })
    }

    pub(crate) fn accept(self: &Arc<Self>, inner: Stream) -> Stream {
        let socket = inner.peer();
        let peer = PeerAddress::possible_proxy(socket, self.trusted.contains(socket.ip()));
        Stream::Proxied(Box::new(ProxiedStream { inner, peer, rules: Arc::clone(self) }))
    }
}

/// A connection that may start with a PROXY header.
#[derive(Debug)]
pub struct ProxiedStream {
    pub(crate) inner: Stream,
    pub(crate) peer: PeerAddress,
    rules: Arc<ProxyRules>,
}

impl ProxiedStream {
    pub(crate) fn into_split(self) -> (ReadHalf, WriteHalf) {
        let local = self.inner.local();
        let (inner, writer) = self.inner.into_split();
        let pending_header = PendingHeader { peer: self.peer, local, rules: self.rules, deadline: None };
        let reader = ProxiedReader { inner, pending_header: Some(pending_header), buffered: BytesMut::new() };
        (ReadHalf::Proxied(Box::new(reader)), writer)
    }
}

/// The incoming half, without the header.
#[derive(Debug)]
pub struct ProxiedReader {
    pub(crate) inner: ReadHalf,
    /// `Some` until the header is read or known to be absent.
    pending_header: Option<PendingHeader>,
    /// The header so far; afterwards the bytes that were read with it.
    buffered: BytesMut,
}

#[derive(Debug)]
struct PendingHeader {
    peer: PeerAddress,
    local: SocketAddr,
    rules: Arc<ProxyRules>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl ProxiedReader {
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pending_header) = &mut self.pending_header {
            if self.buffered.is_empty() {
                // Most connections have no header, so read straight into the caller's buffer.
                let before = buffer.filled().len();
                ready!(Pin::new(&mut self.inner).poll_read(cx, buffer))?;
                let read = &buffer.filled()[before..];
                if read.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                if matches!(parse(read), Ok(ParsedHeader::Absent)) {
                    self.pending_header = None;
                    return Poll::Ready(Ok(()));
                }
                self.buffered.extend_from_slice(read);
                buffer.set_filled(before);
            }
            ready!(pending_header.poll_header(cx, &mut self.inner, &mut self.buffered))?;
            self.pending_header = None;
        }
        if self.buffered.is_empty() {
            return Pin::new(&mut self.inner).poll_read(cx, buffer);
        }
        let count = self.buffered.len().min(buffer.remaining());
        buffer.put_slice(&self.buffered[..count]);
        self.consume(count);
        Poll::Ready(Ok(()))
    }

    fn consume(&mut self, count: usize) {
        self.buffered.advance(count);
        if self.buffered.is_empty() {
            // An idle connection holds no memory.
            self.buffered = BytesMut::new();
        }
    }
}

impl PendingHeader {
    /// Reads until `buffered` holds a whole header, which it removes, or clearly holds none.
    fn poll_header(
        &mut self,
        cx: &mut Context<'_>,
        inner: &mut ReadHalf,
        buffered: &mut BytesMut,
    ) -> Poll<io::Result<()>> {
        loop {
            match parse(buffered)
                .map_err(|error| self.refuse(io::ErrorKind::InvalidData, error.to_string()))?
            {
                ParsedHeader::Absent => return Poll::Ready(Ok(())),
                ParsedHeader::Header { bytes, client } => {
                    client.into_iter().for_each(|client| self.set_claimed_client(client));
                    self.rules.allowed_hosts.admit(self.peer.addrs(self.local)).map_err(io::Error::other)?;
                    *buffered = BytesMut::from(&buffered[bytes..]);
                    return Poll::Ready(Ok(()));
                }
                ParsedHeader::Incomplete => {}
            }
            let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(HEADER_TIMEOUT)));
            if deadline.as_mut().poll(cx).is_ready() {
                let message =
                    format!("the PROXY header was not complete within {} seconds", HEADER_TIMEOUT.as_secs());
                return Poll::Ready(Err(self.refuse(io::ErrorKind::TimedOut, message)));
            }
            buffered.reserve(READ_BYTES);
            if ready!(pin!(inner.read_buf(buffered)).poll(cx))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn set_claimed_client(&self, client: SocketAddr) {
        if !self.peer.set_claimed_client(client)
            && let Some(ignored) = count_for_log(&self.rules.untrusted_count)
        {
            tracing::warn!(
                peer = %self.peer, %client, ignored,
                "not trusting the client address of a PROXY header: the peer is not in proxyProtocolTrustedPeers"
            );
        }
    }

    fn refuse(&self, kind: io::ErrorKind, error: String) -> io::Error {
        if let Some(refused) = count_for_log(&self.rules.refused_count) {
            tracing::warn!(peer = %self.peer, %error, refused, "closing connection: invalid PROXY header");
        }
        io::Error::new(kind, error)
    }
}

/// Counts an event. Returns the count at powers of two, to rate-limit logging.
fn count_for_log(events: &AtomicU64) -> Option<u64> {
    Some(events.fetch_add(1, Ordering::Relaxed) + 1).filter(|count| count.is_power_of_two())
}
