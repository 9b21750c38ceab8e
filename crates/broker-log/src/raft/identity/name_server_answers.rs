//! What each name server has last said of this replica's broker name. `name_servers` draws the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use parking_lot::Mutex;
use raft_rules::{KnownGroup, Standbys, Witness};
use tokio::sync::Notify;

/// The answers of the name servers.
#[derive(Debug)]
pub(in crate::raft) struct NameServers {
    pub(in crate::raft) heard: Mutex<Heard>,
    /// Notified when an answer has changed.
    pub(in crate::raft) changed: Notify,
    /// The same for the task of a leader's term.
    pub(in crate::raft) offer_changed: Notify,
}

#[derive(Debug)]
pub(in crate::raft) struct Heard {
    /// Those that have not been asked since the start.
    pub(in crate::raft) awaited: BTreeSet<String>,
    pub(in crate::raft) known: BTreeMap<String, KnownGroup>,
    /// What each has last said of a group that an operator has given up.
    pub(in crate::raft) forgotten: BTreeMap<String, KnownGroup>,
    /// The standbys that each has named for its known group, while this replica was blank.
    pub(in crate::raft) standbys: BTreeMap<String, Standbys>,
    /// Since when each has not answered.
    pub(in crate::raft) silent_since: BTreeMap<String, Instant>,
    /// What the log was last told.
    pub(in crate::raft) witness: Witness,
}

impl Heard {
    /// The groups that have the name, in the order of their name servers.
    pub(in crate::raft) fn groups(&self) -> Vec<KnownGroup> {
        self.known.values().copied().collect()
    }
}

/// What the log begins with, for these name servers.
pub(in crate::raft) fn first_witness(addresses: &[String]) -> Witness {
    if addresses.is_empty() { Witness::Nothing } else { Witness::Awaited }
}

impl NameServers {
    pub(in crate::raft) fn new(addresses: Vec<String>) -> Self {
        let (witness, awaited) = (first_witness(&addresses), addresses.into_iter().collect());
        let (known, forgotten, standbys, silent_since) = Default::default();
        let heard = Heard { awaited, known, forgotten, standbys, silent_since, witness };
        Self { heard: Mutex::new(heard), changed: Notify::new(), offer_changed: Notify::new() }
    }
}
