//! Coverage counters for branches that only faults lead to. The simulator reports the branches that no run reached.
//!
//! To count another branch, add it to the list and call `record_coverage` there. The counters are in this low-level crate
//! so that all crates above can use them.
//!
//! Invariant: no counter is on the send or pull path.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! branches {
    ($($(#[$doc:meta])* $branch:ident,)*) => {
        /// A branch that is rarely taken.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RareBranch {
            $($(#[$doc])* $branch,)*
        }

        impl RareBranch {
            /// All branches.
            pub const ALL: &[Self] = &[$(Self::$branch,)*];
        }
    };
}

branches! {
    /// A running replica installs a snapshot.
    SnapshotInstall,
    /// A replica cannot restore a leader's snapshot, and takes another replica's state instead.
    FailedRestore,
    /// A replica starts from its snapshot, because its persisted metadata is missing or older.
    StartFromSnapshot,
    /// A replica starts with a checkpoint that is ahead of its persisted metadata.
    QueuesAheadOfTables,
    /// A replica starts with a checkpoint that is older than its persisted metadata.
    QueuesBehindTables,
    /// A replica's replay of entries after startup crosses a segment boundary.
    ReplayAcrossSegments,
    /// Startup finds corrupt or missing queue files, and rebuilds all queues.
    AllQueuesRebuild,
    /// A single queue is rebuilt from the log.
    QueueRebuild,
    /// A queue whose messages have all expired gets its end from a snapshot.
    ExpiredQueueRestored,
    /// The key index is rebuilt from the log.
    IndexRebuild,
    /// A replica repairs its log from a peer before it starts.
    OfflineRepair,
    /// A running replica repairs its log from a peer.
    OnlineRepair,
    /// A follower truncates entries that conflict with the leader's.
    LogTruncation,
    /// A replica that may have lost entries votes, so the queues skip the offsets that those may have used.
    VoteWithoutEntries,
}

static COUNTS: [AtomicU64; RareBranch::ALL.len()] = [const { AtomicU64::new(0) }; RareBranch::ALL.len()];

/// Increments the branch's counter.
#[cold]
pub fn record_coverage(branch: RareBranch) {
    COUNTS[branch as usize].fetch_add(1, Relaxed);
}

impl RareBranch {
    /// How often this process has taken the branch.
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Relaxed)
    }
}
