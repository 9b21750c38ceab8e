//! Every fault that the harness knows, by the name that the command line uses.

/// The replicas that a fault targets, by their role at injection time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultTarget {
    /// The current master.
    Leader,
    /// A replica other than the master.
    Follower,
    /// A random replica.
    One,
    /// The smallest majority, the master among them.
    Majority,
    /// Every replica.
    All,
}

/// A way to split the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PartitionKind {
    /// Two halves, with the master in a random one.
    Halves,
    /// The master alone.
    Leader,
    /// One random replica alone.
    Single,
    /// One direction between two random replicas.
    OneWay,
}

/// A way to degrade links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkFault {
    /// 50 to 250 ms of delay with jitter, on every link.
    Slow,
    /// The links of the master are slow, the others are not.
    SlowLeader,
    /// Connections break now and then.
    Lossy,
    /// Connections break every few hundred milliseconds.
    ResetStorm,
    /// Connections stay open and carry nothing.
    HalfOpen,
    /// 64 KiB a second.
    Throttled,
}

/// How a replica's files are corrupted while it is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskFault {
    /// One bit in the durable part of the log is flipped.
    BitFlip,
    /// The log is truncated.
    Truncate,
    /// The whole directory is replaced by an older copy.
    Stale,
    /// The directory is empty.
    Wipe,
    /// The directory is empty for one start, and then returns.
    Unmount,
    /// Reads of one segment fail with EIO.
    Unreadable,
}

/// How a disk fails requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IoFault {
    /// `fdatasync` and `fsync` fail with EIO.
    SyncError,
    /// The file system is full, so writes fail with ENOSPC.
    Full,
    /// Each sync takes 300 ms more.
    SlowSync,
}

/// The release that a broker runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Release {
    /// The release under test.
    Current,
    /// The previous release.
    Previous,
}

/// A fault of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// SIGKILL; started again at the end.
    Kill(FaultTarget),
    /// SIGSTOP; SIGCONT at the end.
    Pause(FaultTarget),
    /// A network split.
    Partition(PartitionKind),
    /// Degraded links.
    Links(LinkFault),
    /// SIGKILL, and the loss of all unsynced bytes.
    PowerCut(FaultTarget),
    /// SIGKILL, file corruption, and a restart.
    Disk(DiskFault),
    /// The disk of a replica fails requests.
    Io(IoFault, FaultTarget),
    /// SIGTERM; started again at the end.
    Stop(FaultTarget),
    /// SIGTERM and start, one replica after the other.
    RollingRestart,
    /// A rolling restart onto this release. A run with this fault starts on the previous release.
    RollTo(Release),
    /// A replica leaves the group with its disk and a new one takes its place.
    Replace,
    /// A replica becomes a standby, and the group moves there and back.
    MoveSite,
    /// The oldest files are deleted while a replica is down and lags.
    RetentionLag,
    /// Only a majority returns after a power cut, with disks at their limit, and has to serve.
    OnlyMajority {
        /// Whether one disk of that majority is far from its limit.
        has_large_disk: bool,
    },
    /// A single master becomes the first replica of a group, and replicas are killed while the others copy its store.
    Bootstrap,
    /// All replicas are killed, one takes the group over, and the others return with their old stores.
    TakeOver {
        /// Whether a second replica takes over too.
        has_contender: bool,
    },
}

/// The name, the kind and whether `mix` may pick it, in the order of the help text.
const TABLE: &[(&str, FaultKind, bool)] = &[
    ("kill-leader", FaultKind::Kill(FaultTarget::Leader), true),
    ("kill-follower", FaultKind::Kill(FaultTarget::Follower), true),
    ("kill-majority", FaultKind::Kill(FaultTarget::Majority), true),
    ("kill-all", FaultKind::Kill(FaultTarget::All), true),
    ("pause-leader", FaultKind::Pause(FaultTarget::Leader), true),
    ("pause-follower", FaultKind::Pause(FaultTarget::Follower), true),
    ("pause-majority", FaultKind::Pause(FaultTarget::Majority), true),
    ("pause-all", FaultKind::Pause(FaultTarget::All), true),
    ("partition-halves", FaultKind::Partition(PartitionKind::Halves), true),
    ("partition-leader", FaultKind::Partition(PartitionKind::Leader), true),
    ("partition-single", FaultKind::Partition(PartitionKind::Single), true),
    ("partition-oneway", FaultKind::Partition(PartitionKind::OneWay), true),
    ("slow-links", FaultKind::Links(LinkFault::Slow), true),
    ("slow-leader", FaultKind::Links(LinkFault::SlowLeader), true),
    ("lossy-links", FaultKind::Links(LinkFault::Lossy), true),
    ("reset-storm", FaultKind::Links(LinkFault::ResetStorm), true),
    ("half-open", FaultKind::Links(LinkFault::HalfOpen), true),
    ("thin-links", FaultKind::Links(LinkFault::Throttled), true),
    ("power-one", FaultKind::PowerCut(FaultTarget::One), true),
    ("power-leader", FaultKind::PowerCut(FaultTarget::Leader), true),
    ("power-two", FaultKind::PowerCut(FaultTarget::Majority), true),
    ("power-all", FaultKind::PowerCut(FaultTarget::All), true),
    ("wipe-follower", FaultKind::Disk(DiskFault::Wipe), false),
    ("unmount-follower", FaultKind::Disk(DiskFault::Unmount), false),
    ("bitflip-follower", FaultKind::Disk(DiskFault::BitFlip), false),
    ("truncate-follower", FaultKind::Disk(DiskFault::Truncate), false),
    ("stale-follower", FaultKind::Disk(DiskFault::Stale), false),
    ("unreadable-follower", FaultKind::Disk(DiskFault::Unreadable), false),
    ("fsync-eio-leader", FaultKind::Io(IoFault::SyncError, FaultTarget::Leader), false),
    ("fsync-eio-follower", FaultKind::Io(IoFault::SyncError, FaultTarget::Follower), false),
    ("disk-full-leader", FaultKind::Io(IoFault::Full, FaultTarget::Leader), false),
    ("disk-full-follower", FaultKind::Io(IoFault::Full, FaultTarget::Follower), false),
    ("fsync-slow-leader", FaultKind::Io(IoFault::SlowSync, FaultTarget::Leader), false),
    ("fsync-slow-follower", FaultKind::Io(IoFault::SlowSync, FaultTarget::Follower), false),
    ("stop-leader", FaultKind::Stop(FaultTarget::Leader), true),
    ("stop-follower", FaultKind::Stop(FaultTarget::Follower), true),
    ("rolling-restart", FaultKind::RollingRestart, false),
    ("rolling-upgrade", FaultKind::RollTo(Release::Current), false),
    ("rolling-rollback", FaultKind::RollTo(Release::Previous), false),
    ("replace-replica", FaultKind::Replace, false),
    ("move-site", FaultKind::MoveSite, false),
    ("retention-lag", FaultKind::RetentionLag, false),
    ("only-a-majority", FaultKind::OnlyMajority { has_large_disk: true }, false),
    ("only-a-majority-equal-disks", FaultKind::OnlyMajority { has_large_disk: false }, false),
    ("found-group", FaultKind::Bootstrap, false),
    ("take-over", FaultKind::TakeOver { has_contender: false }, false),
    ("two-take-overs", FaultKind::TakeOver { has_contender: true }, false),
];

impl FaultKind {
    /// The name on the command line and in the history.
    pub fn name(self) -> &'static str {
        TABLE.iter().find(|(_, kind, _)| *kind == self).map_or("unnamed", |(name, _, _)| name)
    }

    /// The fault of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        TABLE.iter().find(|(known, _, _)| *known == name).map(|(_, kind, _)| *kind)
    }

    /// All names, in the order of the table.
    pub fn names() -> impl Iterator<Item = &'static str> {
        TABLE.iter().map(|(name, _, _)| *name)
    }

    /// The faults for `mix`: they may overlap others, and can be undone completely.
    pub fn mixable() -> Vec<Self> {
        TABLE.iter().filter(|(_, _, is_mixable)| *is_mixable).map(|(_, kind, _)| *kind).collect()
    }

    /// Whether the store needs its own image.
    pub fn needs_image(self) -> bool {
        matches!(
            self,
            Self::PowerCut(_)
                | Self::Io(IoFault::Full, _)
                | Self::Disk(DiskFault::Unreadable)
                | Self::OnlyMajority { .. }
        )
    }

    /// Whether a server is allowed to exit by itself during this fault.
    pub fn may_cause_exit(self) -> bool {
        matches!(self, Self::Io(..) | Self::Disk(_))
    }

    /// Whether the fault takes effect at the start of its injection rather than at the end.
    pub fn is_immediate(self) -> bool {
        matches!(
            self,
            Self::Kill(_)
                | Self::Pause(_)
                | Self::PowerCut(_)
                | Self::Partition(_)
                | Self::Links(_)
                | Self::Disk(DiskFault::Unreadable)
                | Self::RollingRestart
                | Self::RollTo(_)
                | Self::OnlyMajority { .. }
                | Self::TakeOver { .. }
        )
    }

    /// The fault's mean duration, given the plan's interval.
    pub fn default_duration_ms(self, interval_ms: u64) -> u64 {
        match self {
            Self::RollingRestart
            | Self::RollTo(_)
            | Self::Replace
            | Self::MoveSite
            | Self::Bootstrap
            | Self::OnlyMajority { .. }
            | Self::TakeOver { .. } => 0,
            Self::Kill(_) | Self::PowerCut(_) | Self::Stop(_) => interval_ms / 2,
            _ => interval_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_fault_has_one_name_and_every_name_one_fault() {
        let names: BTreeSet<_> = FaultKind::names().collect();
        assert_eq!(names.len(), TABLE.len());
        let kinds: BTreeSet<_> = TABLE.iter().map(|(_, kind, _)| kind).collect();
        assert_eq!(kinds.len(), TABLE.len());
        for name in names {
            assert_eq!(FaultKind::from_name(name).unwrap().name(), name);
        }
        assert!(FaultKind::from_name("meteor").is_none());
    }
}
