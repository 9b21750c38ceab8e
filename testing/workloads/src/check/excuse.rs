//! The documented exceptions for which a checker accepts a violation.
//!
//! Invariant: each excuse quotes its sentence in `docs/guarantees.md`, and its checker has a test for a case just
//! outside it.

use serde::{Deserialize, Serialize};

macro_rules! excuses {
    ($($(#[$faults:meta])+ $name:ident: $sentence:literal,)+) => {
        /// An exception that the guarantees state. Each variant's comment names the faults to which it applies.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Excuse {
            $($(#[$faults])+ $name,)+
        }

        impl Excuse {
            /// All excuses.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The words of `docs/guarantees.md` that allow it.
            pub fn sentence(self) -> &'static str {
                match self {
                    $(Self::$name => $sentence,)+
                }
            }
        }
    };
}

excuses! {
    /// Power cuts under ASYNC_FLUSH.
    PowerCut: "the last flush interval may be lost",
    /// An election with a replica whose disk lost data; modes that acknowledge before they sync.
    OffsetGap: "offsets jump ahead. The gap holds no messages",
    /// The death of an ASYNC_MASTER.
    SlaveBehind: "the slave may lack the last milliseconds",
    /// A failed sync, which strikes one machine in a run.
    RestoreFailed: "If the sync fails while a replica restores a snapshot, that replica can be reported as diverged",
    /// The crash of a classic master.
    OffsetUnsaved: "A classic broker saves consumer offsets every 5 s, so a crash loses the latest commits",
    /// Any restart of a classic master.
    OffsetPastEnd: "When a classic broker restarts, it moves such an offset back to the end of the queue",
    /// A failover, or the crash of a classic master.
    PopUnsaved: "A leader that fails can lose the deliveries and acknowledgements of its last 2 s. A classic broker that crashes can lose those of its last 5 s",
    /// A disk that hangs.
    PopHeldUp: "a disk hangs for longer than the invisible time",
    /// No fault: an ordered group goes back.
    WithEarlierMessage: "an earlier message of their queue is redelivered",
    /// Wrong clocks that decide the broker's time.
    ClockFollowed: "the clock jumps on a classic broker, or on a majority of a Raft group's replicas",
    /// The wrong clock of one replica.
    ClockUnnoticed: "One replica's wrong clock shifts such times by less than 2 s",
    /// The restart of a classic master whose disk was full or stalled.
    LocksLost: "A classic broker forgets these locks when it restarts",
    /// A failover, or the crash of a classic master.
    DelayUnsaved: "the leader fails or a classic broker crashes just after delivering them",
    /// Slow or full disks, pauses and slow links.
    DelayRetried: "A classic broker also repeats a delivery whose outcome is unknown because its disk or its slave has stalled",
    /// A failover, a crash, or a slow disk.
    DeadLetter: "the leader fails or stalls while a consumer forwards it",
    /// Cut or slow links, pauses, crashes of followers, and a shutdown of all replicas at once.
    ResponseLost: "the network or a forwarding follower lost the response",
    /// A classic broker's slow disk; a majority that is stopped or without power.
    ClientGaveUp: "a gRPC client stopped waiting for the response while a classic broker's disk was stalled, or while a majority of the Raft group was down",
    /// The death of a SYNC_MASTER.
    MasterKilled: "the first attempt went to a SYNC_MASTER that was then killed",
    /// The stop of a SYNC_MASTER or its slave.
    NoSlave: "a gRPC client retries because a SYNC_MASTER has no slave",
    /// Faults of brokers and their links, after which a client tries another name.
    OtherBrokerName: "Broker names do not know each other's messages",
    /// The loss of a classic broker's queue files.
    QueueEndLost: "A classic broker that has lost `light/` starts a light queue at offset 0 again if all its messages have expired",
    /// Lost or damaged queue files of a classic broker that has light queues.
    CommitIgnored: "The broker ignores commits that do not come over the connection that pulls",
    /// The loss of a broker's key index.
    IndexRebuilt: "A lookup by key can miss messages while a lost index is rebuilt",
    /// Any wrong clock.
    TimesUnordered: "A lookup by time can be off for messages that were stored around a clock's jump",
}

impl Excuse {
    /// This excuse, if its condition holds.
    pub fn when(self, condition: bool) -> Option<Self> {
        condition.then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_excuse_quotes_the_guarantees() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guarantees.md");
        let page = std::fs::read_to_string(path).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        for excuse in Excuse::ALL {
            assert!(page.contains(excuse.sentence()), "{excuse:?}: {}", excuse.sentence());
        }
    }
}
