//! What each name server has last said of this replica's broker name, and how far a leader has prepared its identity.
//! `name_servers` and `group_identity` draw the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use parking_lot::Mutex;
use raft_rules::{KnownGroup, NameServerReport, Standbys};
use tokio::sync::Notify;

/// The state of `identity`.
#[derive(Debug)]
pub(in crate::raft) struct BrokerNameState {
    pub(super) views: Mutex<NameServerViews>,
    pub(super) prepared: Mutex<PreparedIdentity>,
    /// Wakes the task that follows the role.
    pub(super) changed: Notify,
    /// Wakes the task of a leader's term.
    pub(super) offer_changed: Notify,
}

/// The terms for which a leader has completed its identity.
#[derive(Debug, Default)]
pub(super) struct PreparedIdentity {
    pub(super) term: u64,
    /// The committed index at the beginning of that term.
    pub(super) start_index: u64,
    /// The last term in which it has counted a loss.
    pub(super) loss_term: u64,
    /// Whether the group has not served since it was founded or restored.
    pub(super) is_new: bool,
    /// While the name passes to this group: the term in which its epoch for that is in force.
    pub(super) epoch_term: Option<u64>,
}

/// The answers of the name servers.
#[derive(Debug)]
pub(super) struct NameServerViews {
    /// Those that have not been asked since the start.
    pub(super) awaited: BTreeSet<String>,
    pub(super) known: BTreeMap<String, KnownGroup>,
    /// What each has last said of a group that an operator has given up.
    pub(super) removed: BTreeMap<String, KnownGroup>,
    /// The standbys that each has named for its known group, while this replica was blank.
    pub(super) standbys: BTreeMap<String, Standbys>,
    /// Since when each has not answered.
    pub(super) unreachable_since: BTreeMap<String, Instant>,
    /// What the log was last told.
    pub(super) last_report: NameServerReport,
}

impl NameServerViews {
    /// The groups that have the name, in the order of their name servers.
    pub(super) fn groups(&self) -> Vec<KnownGroup> {
        self.known.values().copied().collect()
    }
}

/// What the log begins with, for these name servers.
pub(in crate::raft) fn initial_report(addresses: &[String]) -> NameServerReport {
    if addresses.is_empty() { NameServerReport::Unknown } else { NameServerReport::Pending }
}

impl BrokerNameState {
    pub(in crate::raft) fn new(addresses: Vec<String>) -> Self {
        let (report, awaited) = (initial_report(&addresses), addresses.into_iter().collect());
        let (known, removed, standbys, unreachable_since) = Default::default();
        let views =
            NameServerViews { awaited, known, removed, standbys, unreachable_since, last_report: report };
        let (changed, offer_changed) = Default::default();
        Self { views: Mutex::new(views), prepared: Mutex::default(), changed, offer_changed }
    }

    /// Whether this replica has led since its start.
    pub(in crate::raft) fn has_led(&self) -> bool {
        self.prepared.lock().term > 0
    }

    /// Waits until a name server's answer has changed. Only the task that follows the role calls this.
    pub(in crate::raft) async fn wait_for_view_change(&self) {
        self.changed.notified().await;
    }

    /// Waits until a name server's answer has changed. Only the task of a leader's term calls this.
    pub(in crate::raft) async fn wait_for_offer_change(&self) {
        self.offer_changed.notified().await;
    }
}
