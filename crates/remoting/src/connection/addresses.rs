//! The addresses of a connection, and the check against its port's allowed hosts.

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

    /// Checks the client against `allowed_hosts`. The first result is cached for the connection.
    pub fn admission(&self, allowed_hosts: &AllowedHosts) -> Result<(), RemoteHostRefused> {
        *self.admission.get_or_init(|| allowed_hosts.admit(self.addrs()))
    }

    /// All addresses of the connection.
    pub fn addrs(&self) -> ConnectionAddrs {
        self.peer.addrs(self.local)
    }
}
