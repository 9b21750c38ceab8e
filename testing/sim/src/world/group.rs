//! The names, ports and directories of the brokers that share a process.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::machine::address;

/// One broker name, numbered from 0: a Raft group, or a master and its slave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerGroup(pub u8);

impl BrokerGroup {
    /// The group that every cluster has.
    pub const FIRST: Self = Self(0);

    /// The group's `brokerName`.
    pub fn name(self) -> String {
        format!("broker-{}", char::from(b'a' + self.0))
    }

    /// The group's `storePathRootDir`.
    pub fn root(self) -> String {
        if self == Self::FIRST { "/store".to_owned() } else { format!("/store-{}", self.0) }
    }

    /// The group's commit log directory.
    pub fn commit_log(self) -> PathBuf {
        PathBuf::from(self.root()).join("commitlog")
    }

    /// Where clients reach its broker on a machine.
    pub fn address(self, machine: u8) -> SocketAddr {
        SocketAddr::new(address(machine), 10_911 + 10 * u16::from(self.0))
    }

    /// Where other replicas reach the group's replica on a machine.
    pub fn raft_address(self, machine: u8) -> SocketAddr {
        SocketAddr::new(address(machine), 40_911 + u16::from(self.0))
    }
}
