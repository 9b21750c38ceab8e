//! The addresses of a connection, and whether its port serves them.

use std::net::SocketAddr;

use net::{AllowedHosts, ConnectionAddrs, RemoteHostRefused};

use super::Connection;

impl Connection {
    /// The other end's address.
    pub fn peer(&self) -> SocketAddr {
        self.peer.address()
    }

    /// This side's address.
    pub fn local(&self) -> SocketAddr {
        self.local
    }

    /// Whether the client of a request is in the audience of its port. The first request decides for the connection.
    pub fn admission(&self, allowed_hosts: &AllowedHosts) -> Result<(), RemoteHostRefused> {
        *self.admission.get_or_init(|| allowed_hosts.admit(self.addrs()))
    }

    /// All addresses of the connection.
    pub fn addrs(&self) -> ConnectionAddrs {
        self.peer.addrs(self.local)
    }
}
