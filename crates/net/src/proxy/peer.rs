//! The address of a connection's peer, which a PROXY header can override.
//!
//! Invariant: the address changes at most once, before the first payload byte is delivered.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use crate::allowed_hosts::ConnectionAddrs;

/// The other end of a connection: the socket's peer, or the client that a trusted proxy named. Clones see the same address.
#[derive(Debug, Clone)]
pub struct PeerAddress {
    socket: SocketAddr,
    /// The client named in the PROXY header. `None` if the port accepts no such header.
    claimed: Option<Arc<OnceLock<SocketAddr>>>,
    /// Whether the socket's peer is a trusted proxy.
    is_trusted: bool,
}

impl PeerAddress {
    pub(crate) fn direct(socket: SocketAddr) -> Self {
        Self { socket, claimed: None, is_trusted: false }
    }

    pub(super) fn possible_proxy(socket: SocketAddr, is_trusted: bool) -> Self {
        Self { socket, claimed: Some(Arc::default()), is_trusted }
    }

    /// The address. It is final once the connection has delivered a byte.
    pub fn address(&self) -> SocketAddr {
        if self.is_trusted { self.claimed() } else { self.socket }
    }

    /// The addresses of the connection, of which `local` is this side's. They are final when [`Self::address`] is.
    pub fn addrs(&self, local: SocketAddr) -> ConnectionAddrs {
        ConnectionAddrs {
            peer: self.address(),
            socket_peer: self.socket,
            claimed_peer: self.claimed(),
            local,
        }
    }

    fn claimed(&self) -> SocketAddr {
        *self.claimed.as_ref().and_then(|claimed| claimed.get()).unwrap_or(&self.socket)
    }

    /// Records the client named in a header. Returns whether it becomes the peer address.
    pub(super) fn set_claimed_client(&self, address: SocketAddr) -> bool {
        self.claimed.as_ref().is_some_and(|claimed| claimed.set(address).is_ok()) && self.is_trusted
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address().fmt(out)
    }
}
