//! Every fault that the simulator knows.

/// The machines that a fault targets, by their role at injection time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The current leader or master.
    Leader,
    /// A follower or slave.
    Follower,
    /// Any broker.
    Any,
    /// The smallest majority, the leader in it.
    Majority,
    /// All brokers.
    All,
    /// A name server.
    NameServer,
}

/// A fault that is injected at a step of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadFault {
    /// The broker that makes the request is killed.
    Kill,
    /// That broker's machine loses power.
    PowerCut,
    /// That broker is paused, and continues the upload afterwards.
    Pause,
    /// The leader is killed.
    KillLeader,
    /// The leader is cut off from all machines, and still reaches the bucket.
    Isolate,
    /// Leadership is transferred.
    Transfer,
}

/// One fault. Lasting effects are undone when its time is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed, and started again later.
    Kill(FaultTarget),
    /// The process is killed in the middle of its changes to the disk.
    KillMidway(FaultTarget),
    /// The process gets the signal to stop, and is killed while it stops.
    KillInStop(FaultTarget),
    /// The process is started again, killed while it starts, and started once more.
    KillInStart(FaultTarget),
    /// The machine loses its power: some of the unsynced bytes are lost, and some writes are torn.
    PowerCut(FaultTarget),
    /// The process gets the signal to stop, and is started again later.
    Stop(FaultTarget),
    /// The process is paused.
    Pause(FaultTarget),
    /// The machine swaps: its process is paused repeatedly, and its disk is slow.
    Swapping(FaultTarget),
    /// The machines are split into random parts that cannot reach each other.
    Partition,
    /// The leader is cut off from all other brokers.
    LeaderAlone,
    /// Packets from one broker to another are lost. The other direction works.
    OneWay,
    /// The leader receives packets and cannot send, or the other way round.
    LeaderHalfDeaf,
    /// Each new leader is cut off before its first entry has arrived anywhere.
    LeaderElected,
    /// Like `LeaderElected`, and the replicas that elected the leader lose power.
    ElectorsPowerCut,
    /// All links are slow.
    SlowLinks,
    /// The links of one broker are slow.
    SlowMachine(FaultTarget),
    /// Each step of the broker's background work is slow, syncs included.
    SlowDisk(FaultTarget),
    /// The syncs of any subset of the replicas take up to two election timeouts, votes included.
    SlowSyncs,
    /// The leader's client port hangs, while replication continues.
    HangingLeader,
    /// Producers send several times what slow disks can write.
    Overload,
    /// The disk hangs.
    HangingDisk(FaultTarget),
    /// A sync fails.
    FailedSync(FaultTarget),
    /// The disk is full.
    FullDisk(FaultTarget),
    /// A part of a follower's log cannot be read any more.
    Unreadable,
    /// A bit of a follower's log is flipped while the follower is down.
    FlippedBit,
    /// Bits are flipped and blocks are lost in the logs of all replicas, which run or are killed. Each entry stays intact somewhere.
    DamagedLogs,
    /// One replica's last entries are corrupted after a power cut, while a minority is missing them.
    DamagedEnd,
    /// Bits are flipped and blocks are lost in the consume queues of all brokers.
    DamagedQueues,
    /// The oldest segments of one replica are removed by hand, and it is asked to lead.
    SegmentsRemoved,
    /// Another program fills the disk of one replica, which is asked to lead afterwards.
    Neighbour,
    /// One machine boots with a clock that is minutes, hours or days ahead or behind, and is asked to lead.
    WrongClock,
    /// The commit log or the root directory is missing for one start.
    Unmounted(FaultTarget),
    /// The process is killed, and files or directories of its consume queues, its key index, its light queues or its
    /// cache of object indexes are removed.
    QueueFilesLost(FaultTarget),
    /// A follower is killed, and starts with tables that are older than its consume queues.
    StaleTables,
    /// Like `StaleTables`, across the end of a segment. That follower then leads, and another needs its snapshot.
    SnapshotFromReplay,
    /// A follower runs with different settings from its leader, including lower limits.
    OtherKeys,
    /// The wall clock jumps, forwards or back.
    ClockJump(FaultTarget),
    /// The wall clock runs too fast or too slowly, until it is corrected.
    ClockDrift(FaultTarget),
    /// An operator changes the configuration of a running broker.
    Reconfigure(FaultTarget),
    /// Leadership is transferred to another replica.
    Transfer,
    /// An operator takes a replica out of the group, and lets it join again with an empty disk.
    Replace,
    /// A replica restarts with an empty disk, and no operator acts.
    Emptied,
    /// A replica restarts with an empty disk, and later with its own disk again.
    VolumeMissing,
    /// An operator makes the brokers delete the log files that they no longer need.
    Purge,
    /// A follower is down until the others have deleted entries that it needs, and is killed while it installs their
    /// snapshot.
    LeftBehind,
    /// An operator bootstraps a group from a master's store. In half of the cases its first start is killed midway.
    Found,
    /// The bucket fails, or returns or stores wrong bytes.
    Bucket(doubles::Fault),
    /// Each request to the bucket takes up to five seconds.
    SlowBucket,
    /// A fault is injected just before or after a bucket request of an upload or a deletion.
    AtUpload(UploadFault),
}

impl Fault {
    /// Whether a disk loses bytes that were written to it.
    pub fn loses_bytes(self) -> bool {
        matches!(
            self,
            Self::PowerCut(_)
                | Self::ElectorsPowerCut
                | Self::FailedSync(_)
                | Self::Unreadable
                | Self::FlippedBit
                | Self::DamagedLogs
                | Self::DamagedEnd
                | Self::AtUpload(UploadFault::PowerCut)
        )
    }

    /// The faults of a run. One that is listed twice is twice as likely.
    pub(super) const ALL: &[Self] = &[
        Self::Kill(FaultTarget::Leader),
        Self::Kill(FaultTarget::Any),
        Self::Kill(FaultTarget::Majority),
        Self::Kill(FaultTarget::All),
        Self::Kill(FaultTarget::NameServer),
        Self::KillMidway(FaultTarget::Leader),
        Self::KillMidway(FaultTarget::Any),
        Self::KillMidway(FaultTarget::All),
        Self::KillInStop(FaultTarget::Leader),
        Self::KillInStop(FaultTarget::Any),
        Self::KillInStart(FaultTarget::Any),
        Self::KillInStart(FaultTarget::All),
        Self::PowerCut(FaultTarget::Leader),
        Self::PowerCut(FaultTarget::Any),
        Self::PowerCut(FaultTarget::Majority),
        Self::PowerCut(FaultTarget::All),
        Self::Stop(FaultTarget::Leader),
        Self::Stop(FaultTarget::Any),
        Self::Stop(FaultTarget::All),
        Self::Pause(FaultTarget::Leader),
        Self::Pause(FaultTarget::Any),
        Self::Pause(FaultTarget::Majority),
        Self::Partition,
        Self::Partition,
        Self::LeaderAlone,
        Self::OneWay,
        Self::LeaderHalfDeaf,
        Self::LeaderElected,
        Self::ElectorsPowerCut,
        Self::SlowLinks,
        Self::SlowMachine(FaultTarget::Leader),
        Self::SlowDisk(FaultTarget::Any),
        Self::SlowDisk(FaultTarget::Leader),
        Self::HangingDisk(FaultTarget::Leader),
        Self::HangingDisk(FaultTarget::Any),
        Self::FailedSync(FaultTarget::Leader),
        Self::FailedSync(FaultTarget::Follower),
        Self::FullDisk(FaultTarget::Leader),
        Self::FullDisk(FaultTarget::Any),
        Self::Unreadable,
        Self::FlippedBit,
        Self::ClockJump(FaultTarget::Leader),
        Self::ClockJump(FaultTarget::All),
        Self::ClockDrift(FaultTarget::Any),
        Self::Reconfigure(FaultTarget::All),
        Self::Transfer,
        Self::Swapping(FaultTarget::Leader),
        Self::Replace,
        Self::Purge,
        Self::Purge,
        Self::LeftBehind,
        Self::LeftBehind,
    ];

    /// The faults of the storm in the liveness phase. After them, any majority still has every acknowledged entry, and
    /// knows it. Slow disks are left out: with a power cut they can leave an intact entry after a torn one, which looks
    /// like corruption (docs/guarantees.md).
    pub(super) const STORM_FAULTS: &[Self] = &[
        Self::Kill(FaultTarget::Leader),
        Self::Kill(FaultTarget::Majority),
        Self::KillMidway(FaultTarget::All),
        Self::KillInStart(FaultTarget::Any),
        Self::KillInStop(FaultTarget::Leader),
        Self::PowerCut(FaultTarget::Any),
        Self::PowerCut(FaultTarget::All),
        Self::Pause(FaultTarget::Any),
        Self::Partition,
        Self::OneWay,
        Self::LeaderHalfDeaf,
        Self::LeaderElected,
        Self::ElectorsPowerCut,
        Self::Transfer,
    ];

    /// The faults while a group bootstraps. They leave the first replica's data intact.
    pub(super) const BOOTSTRAP_FAULTS: &[Self] = &[
        Self::Kill(FaultTarget::Leader),
        Self::Kill(FaultTarget::Any),
        Self::KillMidway(FaultTarget::Leader),
        Self::KillMidway(FaultTarget::Any),
        Self::KillMidway(FaultTarget::All),
        Self::KillInStart(FaultTarget::Any),
        Self::PowerCut(FaultTarget::Leader),
        Self::PowerCut(FaultTarget::Any),
        Self::PowerCut(FaultTarget::All),
        Self::Pause(FaultTarget::Any),
        Self::Partition,
        Self::OneWay,
        Self::SlowDisk(FaultTarget::Any),
        Self::Transfer,
    ];
}
