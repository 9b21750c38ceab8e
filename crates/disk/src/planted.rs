//! Deliberate bugs that the fault tests must catch, compiled only with the cargo feature `planted-bugs`.
//!
//! Fault tests that never find anything prove nothing, so the crate `jepsen` also builds the servers with these bugs
//! and must find each one. They are in this low-level crate so that all crates above can use them.
//!
//! Invariant: without the feature, `planted` is constant false, and neither a bug nor the name of the environment
//! variable is in the binary.

/// A planted bug. A process has at most one, chosen by `TRIREME_PLANT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// An entry is reported as durable without a sync.
    EntryUnsynced,
    /// A vote is reported as persisted without a sync.
    VoteUnsynced,
    /// A directory is not synced after a file is created or renamed in it.
    DirectoryUnsynced,
    /// A leader acknowledges entries that it has appended itself, without waiting for a majority.
    AckBeforeQuorum,
    /// A new leader treats entries of earlier terms as committed before it commits an entry of its own term.
    OldTermCommit,
    /// A leader serves queue ends and offsets without confirming its leadership.
    UncheckedRead,
    /// A follower keeps its conflicting tail, but reports that its log matches the leader's.
    ConflictNotTruncated,
    /// Consumer offsets are not replicated.
    OffsetsUnreplicated,
    /// A request that a lost leader left unacknowledged is resent to the next leader, without checking whether it took
    /// effect.
    AppendTwice,
    /// A new leader reuses queue offsets that the old leader assigned to unapplied entries.
    QueueOffsetReused,
    /// Only the leader that ended a transaction knows its outcome, and no later leader does.
    TransactionOutcomeUnreplicated,
    /// Two requests that commit the same transaction at the same time both put its message into the log.
    CommitTwice,
    /// A leader does not record which timer messages it has delivered.
    TimerDeliveryUnrecorded,
    /// A follower does not track pending timer messages.
    FollowerIgnoresTimers,
    /// A new leader treats popped messages as acknowledged.
    PoppedIsDone,
    /// A recreated topic inherits the POP state of the deleted topic.
    PopsOutliveTopics,
    /// A message that one consumer has popped is not hidden from the others.
    PopsShareMessages,
    /// After a failed sync, the next start treats messages in the page cache as durable.
    CacheTrusted,
    /// A replica truncates its log at corruption below the durable watermark.
    CorruptionTruncatesLog,
    /// A read returns any record with consistent lengths, and ignores its checksums.
    ReadUnverified,
    /// A message that is found by its position is copied without a check.
    CopyUnverified,
    /// Queues are rebuilt from unverified entries.
    RebuildUnverified,
    /// The tags code and the position in a consume queue's file are not compared with the record.
    UnitsTrusted,
    /// A replica does not start when the disk cannot read a part of its log.
    UnreadableLogAbortsStartup,
    /// A starting replica does not know from which members to fetch corrupt entries.
    RepairWithoutPeerList,
    /// A replica truncates its log at a bad entry after the durable watermark, whatever follows it.
    CorruptionTakenForTornWrite,
    /// A replica that waits for its own repair does not serve intact entries to other members.
    RepairServesNobody,
    /// A replica drops a corrupt segment as expired after a single member reports it deleted.
    OnePeerExpires,
    /// A leader sends the raw bytes of a snapshot unchecked.
    SnapshotCopiesCorruption,
    /// After each restart the scrub (the background verification of the log) starts over.
    ScrubStartsOver,
    /// A second site that takes over after a disaster assumes that the unverified part of the log is intact.
    TakeOverTrustsLog,
    /// A proposal waits while another node leads, and enters the log in a later term.
    ProposalOutlivesTerm,
    /// A state file is briefly missing while it is replaced, and startup treats a missing file as empty.
    StateFileGap,
    /// An empty log reserves space for entries of its second segment, and starts there.
    EmptyLogBeginsLate,
    /// A full disk terminates the process.
    FullDiskIsFatal,
    /// A new replica that has copied the leader's store is refused if the leader missed its response.
    CopyRefused,
    /// A classic (non-Raft) store is treated as a replica's as soon as the Raft directory exists.
    RaftDirectoryImpliesReplica,
    /// A classic store that becomes a replica has its metadata only in memory until it has applied an entry.
    ClassicMetadataNotPersisted,
    /// A replica that was killed while a snapshot replaced its log starts with the old log's metadata.
    MetadataOutlivesLog,
    /// A new leader does not look for messages that the old leader may not have acknowledged.
    UnacknowledgedIgnored,
    /// A follower that has lost its leader starts an election without a pre-vote.
    PreVoteSkipped,
    /// The log records a delivery, but not the consumer's ack.
    AcksUnlogged,
    /// An extended invisible time is not replicated.
    InvisibleTimeUnreplicated,
    /// An ordered consumer group continues past a redelivered message that it has not acknowledged.
    OrderedGroupSkipsUnacked,
    /// An ordered consumer group gets its messages before their delivery is in the log.
    OrderUnlogged,
    /// An acknowledged send is mistaken for the first attempt of a later send with the same unique key.
    RetryGuessed,
    /// A send with different properties is mistaken for a retry.
    RetryIgnoresProperties,
    /// A retried send is deduplicated against an original that can no longer be delivered.
    RetryOutlivesFirstCopy,
    /// A replica treats a consume queue with missing files as empty.
    QueueFilesTrusted,
    /// A snapshot has the queue ends of a later index than its own.
    SnapshotAhead,
    /// A limit in a replica's own configuration decides what an entry changes.
    LocalLimitDecides,
    /// The queues of a topic are removed from the disk before the entry that deletes the topic is durable.
    DeletionBeforeEntry,
    /// After a power cut of all replicas, offsets that consumers saw are assigned again.
    PowerCutReusesOffsets,
    /// Retention deletes messages that wait for a delay, a redelivery or the end of their transaction.
    PendingMessagesDeleted,
    /// A commit that names the old position of a moved half message has no effect.
    MovedHalfUnknown,
    /// A replica keeps timers and their progress from a part of the log that a power cut lost.
    TimersOutliveLog,
    /// A recreated topic inherits the consumer offsets of the deleted topic.
    OffsetOutlivesTopic,
    /// A restart undoes the offset reset of a POP group.
    OffsetResetLost,
    /// A leader without a majority continues to serve pops and acknowledgements.
    DeposedLeaderServes,
    /// A leader's lease ignores the responses of a follower that has rejected the leader once.
    LeaseUnrenewed,
    /// A replica that alone is short of space deletes unexpired segments.
    ReplicaDeletesAlone,
    /// A replica that is missing the first segments of its group's log treats them as expired.
    IncompleteServes,
    /// A replica trusts its own clock, even if its group's clocks disagree.
    OwnClockTrusted,
    /// Once retention has deleted a segment, a torn write is mistaken for corruption, as in a reused file without
    /// zeros.
    TornWriteTakenForCorruption,
    /// A popped message that waits for its retry stays in the oldest segment, however full the disk is.
    PoppedNeverMoves,
    /// Retention treats an unresponsive voter as having a full disk, and deletes early.
    UnreachableVoterIsFull,
    /// A replica keeps no space for what retention has to write on a full disk.
    NoDiskReserve,
    /// An empty replica bootstraps a Raft group although it has once seen a member with data.
    BootstrapIgnoresKnownData,
    /// A push consumer's message stays invisible although that consumer sends no heartbeats.
    LeaseWithoutHeartbeat,
    /// A heartbeat renews every delivery that names its consumer, also inherited and unconfirmed ones.
    UnconfirmedRenewed,
    /// A heartbeat renews no delivery.
    HeartbeatIgnored,
    /// A receive request reads only from the first broker name of its topic.
    ReceiveFromOneName,
    /// A lite topic (an LMQ below a parent topic) is delivered to a second consumer while the first still holds its messages.
    LiteTwoOwners,
    /// A client of an exclusive group keeps a lite topic that another client has subscribed to.
    LiteEvictionIgnored,
    /// An ack in a lite topic also completes the unacked messages before it.
    LiteAckSkips,
    /// An expiry deletes a light queue (LMQ) although a message arrived after the leader decided it.
    LightExpiryUnconditional,
    /// The leader ignores the light queue offsets that it has assigned and not yet applied.
    LightOffsetReused,
    /// Local retention deletes a segment although its upload to tiered storage is not committed.
    DeletedBeforeUpload,
    /// In tiered storage, an object's index points to the block next to the one that contains the message.
    IndexOneBlockOff,
    /// A broker starts although its commit log or its root directory is missing.
    HalfStoreStarts,
    /// The stored offsets in RocketMQ's records count as logical offsets, even where RocketMQ assigned offsets twice.
    ShiftsIgnored,
    /// `defaultMessageRequestMode=POP` has no effect.
    DefaultModeIgnored,
    /// An import omits the users that only RocketMQ's proxy authenticates.
    ProxyUsersDropped,
    /// A broker drops a consumer's filter when the connection that carried its heartbeats closes.
    FilterEndsWithConnection,
}

/// Whether this process has the bug: never, in this build.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub const fn planted(_: Bug) -> bool {
    false
}

#[cfg(feature = "planted-bugs")]
pub use chosen::planted;

#[cfg(feature = "planted-bugs")]
mod chosen {
    use std::sync::LazyLock;

    use super::Bug;

    const NAMES: &[(&str, Bug)] = &[
        ("entry-unsynced", Bug::EntryUnsynced),
        ("vote-unsynced", Bug::VoteUnsynced),
        ("directory-unsynced", Bug::DirectoryUnsynced),
        ("ack-before-quorum", Bug::AckBeforeQuorum),
        ("old-term-commit", Bug::OldTermCommit),
        ("unchecked-read", Bug::UncheckedRead),
        ("truncate-forgotten", Bug::ConflictNotTruncated),
        ("offsets-unreplicated", Bug::OffsetsUnreplicated),
        ("append-twice", Bug::AppendTwice),
        ("queue-offset-reused", Bug::QueueOffsetReused),
        ("transactions-unfollowed", Bug::TransactionOutcomeUnreplicated),
        ("commit-twice", Bug::CommitTwice),
        ("timer-unnoted", Bug::TimerDeliveryUnrecorded),
        ("timers-unread", Bug::FollowerIgnoresTimers),
        ("popped-is-done", Bug::PoppedIsDone),
        ("pops-outlive-topics", Bug::PopsOutliveTopics),
        ("pops-share-messages", Bug::PopsShareMessages),
        ("cache-trusted", Bug::CacheTrusted),
        ("damage-cuts-log", Bug::CorruptionTruncatesLog),
        ("read-unverified", Bug::ReadUnverified),
        ("copy-unverified", Bug::CopyUnverified),
        ("rebuild-unverified", Bug::RebuildUnverified),
        ("units-trusted", Bug::UnitsTrusted),
        ("unreadable-ends", Bug::UnreadableLogAbortsStartup),
        ("repair-unguided", Bug::RepairWithoutPeerList),
        ("damage-taken-for-torn-end", Bug::CorruptionTakenForTornWrite),
        ("repair-serves-nobody", Bug::RepairServesNobody),
        ("one-peer-expires", Bug::OnePeerExpires),
        ("snapshot-copies-damage", Bug::SnapshotCopiesCorruption),
        ("scrub-starts-over", Bug::ScrubStartsOver),
        ("take-over-trusts-log", Bug::TakeOverTrustsLog),
        ("proposal-outlives-term", Bug::ProposalOutlivesTerm),
        ("state-file-gap", Bug::StateFileGap),
        ("empty-log-begins-late", Bug::EmptyLogBeginsLate),
        ("full-disk-ends", Bug::FullDiskIsFatal),
        ("copy-refused", Bug::CopyRefused),
        ("directory-means-group", Bug::RaftDirectoryImpliesReplica),
        ("classic-tables-unsaved", Bug::ClassicMetadataNotPersisted),
        ("tables-outlive-log", Bug::MetadataOutlivesLog),
        ("unanswered-forgotten", Bug::UnacknowledgedIgnored),
        ("election-unasked", Bug::PreVoteSkipped),
        ("acks-unlogged", Bug::AcksUnlogged),
        ("hiding-unlogged", Bug::InvisibleTimeUnreplicated),
        ("order-goes-on", Bug::OrderedGroupSkipsUnacked),
        ("order-unlogged", Bug::OrderUnlogged),
        ("retry-guessed", Bug::RetryGuessed),
        ("retry-ignores-properties", Bug::RetryIgnoresProperties),
        ("retry-outlives-first-copy", Bug::RetryOutlivesFirstCopy),
        ("queue-files-trusted", Bug::QueueFilesTrusted),
        ("snapshot-ahead", Bug::SnapshotAhead),
        ("local-limit-decides", Bug::LocalLimitDecides),
        ("deletion-before-entry", Bug::DeletionBeforeEntry),
        ("power-cut-reuses-offsets", Bug::PowerCutReusesOffsets),
        ("waiting-deleted", Bug::PendingMessagesDeleted),
        ("moved-half-unknown", Bug::MovedHalfUnknown),
        ("timers-outlive-log", Bug::TimersOutliveLog),
        ("offset-outlives-topic", Bug::OffsetOutlivesTopic),
        ("reset-forgotten", Bug::OffsetResetLost),
        ("deposed-leader-serves", Bug::DeposedLeaderServes),
        ("lease-unrenewed", Bug::LeaseUnrenewed),
        ("replica-deletes-alone", Bug::ReplicaDeletesAlone),
        ("incomplete-serves", Bug::IncompleteServes),
        ("own-clock-trusted", Bug::OwnClockTrusted),
        ("torn-write-awaits-all", Bug::TornWriteTakenForCorruption),
        ("popped-never-moves", Bug::PoppedNeverMoves),
        ("silent-voter-is-full", Bug::UnreachableVoterIsFull),
        ("no-disk-reserve", Bug::NoDiskReserve),
        ("founder-forgotten", Bug::BootstrapIgnoresKnownData),
        ("lease-without-heartbeat", Bug::LeaseWithoutHeartbeat),
        ("unconfirmed-renewed", Bug::UnconfirmedRenewed),
        ("heartbeat-ignored", Bug::HeartbeatIgnored),
        ("receive-from-one-name", Bug::ReceiveFromOneName),
        ("lite-two-holders", Bug::LiteTwoOwners),
        ("lite-eviction-ignored", Bug::LiteEvictionIgnored),
        ("lite-ack-skips", Bug::LiteAckSkips),
        ("light-expiry-blind", Bug::LightExpiryUnconditional),
        ("light-offset-reused", Bug::LightOffsetReused),
        ("deleted-before-upload", Bug::DeletedBeforeUpload),
        ("index-one-block-off", Bug::IndexOneBlockOff),
        ("half-store-starts", Bug::HalfStoreStarts),
        ("shifts-ignored", Bug::ShiftsIgnored),
        ("default-mode-ignored", Bug::DefaultModeIgnored),
        ("proxy-users-dropped", Bug::ProxyUsersDropped),
        ("filter-ends-with-connection", Bug::FilterEndsWithConnection),
    ];

    static CHOSEN: LazyLock<Option<Bug>> = LazyLock::new(|| {
        let name = std::env::var("TRIREME_PLANT").ok()?;
        let bug = NAMES.iter().find(|(known, _)| *known == name).map(|(_, bug)| *bug);
        assert!(bug.is_some(), "unknown planted bug {name}");
        tracing::warn!(name, "this process is broken on purpose");
        bug
    });

    /// Whether this process has that bug.
    pub fn planted(bug: Bug) -> bool {
        *CHOSEN == Some(bug)
    }
}
