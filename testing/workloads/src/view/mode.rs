//! The replication and flush modes, which determine a cluster's guarantees.

/// How the brokers replicate and flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Three replicas, Raft over the commit log, SYNC_FLUSH.
    Raft,
    /// Three Raft replicas, ASYNC_FLUSH.
    RaftAsync,
    /// One master, SYNC_FLUSH, until a fault bootstraps a group of three from its store.
    Bootstrapping,
    /// One master, ASYNC_FLUSH.
    SingleAsync,
    /// One master, SYNC_FLUSH.
    SingleSync,
    /// ASYNC_MASTER and a slave.
    AsyncMaster,
    /// SYNC_MASTER and a slave.
    SyncMaster,
}

impl Mode {
    /// Every mode with its name on the command line.
    pub const ALL: [(&'static str, Self); 7] = [
        ("raft", Self::Raft),
        ("raft-async", Self::RaftAsync),
        ("founding", Self::Bootstrapping),
        ("single-async", Self::SingleAsync),
        ("single-sync", Self::SingleSync),
        ("async-master", Self::AsyncMaster),
        ("sync-master", Self::SyncMaster),
    ];

    /// The mode's name on the command line.
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, mode)| *mode == self).map_or("unnamed", |(name, _)| name)
    }

    /// The mode of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, mode)| *mode)
    }

    /// How many brokers it has by default.
    pub fn replicas(self) -> u32 {
        match self {
            Self::Raft | Self::RaftAsync | Self::Bootstrapping => 3,
            Self::SingleAsync | Self::SingleSync => 1,
            Self::AsyncMaster | Self::SyncMaster => 2,
        }
    }

    /// Whether replicas elect their master.
    pub fn is_raft(self) -> bool {
        matches!(self, Self::Raft | Self::RaftAsync | Self::Bootstrapping)
    }

    /// Whether a slave follows a master.
    pub fn has_slave(self) -> bool {
        matches!(self, Self::AsyncMaster | Self::SyncMaster)
    }

    /// Whether an acknowledgement waits for the disk.
    pub fn is_sync_flush(self) -> bool {
        matches!(self, Self::Raft | Self::Bootstrapping | Self::SingleSync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mode_has_a_name_of_its_own() {
        for (name, mode) in Mode::ALL {
            assert_eq!(Mode::from_name(name), Some(mode));
            assert_eq!(mode.name(), name);
        }
    }
}
