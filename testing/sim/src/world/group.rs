//! The names, ports and directories of the brokers that share a process.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::machine::address;

/// One broker name: a Raft group, or a master and its slave. They count from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerGroup(pub u8);

impl BrokerGroup {
    /// The one that every cluster has.
    pub const FIRST: Self = Self(0);

    /// Its `brokerName`.
    pub fn name(self) -> String {
        format!("broker-{}", char::from(b'a' + self.0))
    }

    /// Its `storePathRootDir`.
    pub fn root(self) -> String {
        if self == Self::FIRST { "/store".to_owned() } else { format!("/store-{}", self.0) }
    }

    /// Where its brokers keep their messages.
    pub fn commit_log(self) -> PathBuf {
        PathBuf::from(self.root()).join("commitlog")
    }

    /// Where clients reach its broker on a machine.
    pub fn address(self, machine: u8) -> SocketAddr {
        SocketAddr::new(address(machine), 10_911 + 10 * u16::from(self.0))
    }

    /// Where the other replicas reach it.
    pub fn raft_address(self, machine: u8) -> SocketAddr {
        SocketAddr::new(address(machine), 40_911 + u16::from(self.0))
    }
}
