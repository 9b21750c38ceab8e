//! The name servers' latest records of this replica's broker name, and a leader's progress in claiming that name.
//! A name has one owner: the name servers tell Raft groups apart by their *identity* (a random id and a generation).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use parking_lot::Mutex;
use raft_rules::{KnownGroup, NameServerReport, Standbys};
use tokio::sync::Notify;

#[derive(Debug)]
pub(in crate::raft) struct BrokerNameState {
    pub(super) views: Mutex<NameServerViews>,
    pub(super) prepared: Mutex<PreparedIdentity>,
    /// Wakes the task that watches the Raft role.
    pub(super) changed: Notify,
    /// Wakes the task of a leader's term.
    pub(super) term_task_wakeup: Notify,
}

/// What a leader has prepared for `term`.
#[derive(Debug, Default)]
pub(super) struct PreparedIdentity {
    pub(super) term: u64,
    /// The commit index at the start of that term.
    pub(super) start_index: u64,
    /// The last term in which a loss of committed entries raised the identity's loss count.
    pub(super) loss_term: u64,
    /// Whether the group has not served since it was bootstrapped or restored.
    pub(super) is_new: bool,
    /// While this group takes the broker name over: the term in which it invalidated the previous owner's consumer offsets.
    pub(super) loss_epoch_term: Option<u64>,
}

/// The latest responses, by name server.
#[derive(Debug)]
pub(super) struct NameServerViews {
    /// The name servers not yet queried since startup.
    pub(super) awaited: BTreeSet<String>,
    /// The Raft group that owns the broker name.
    pub(super) known: BTreeMap<String, KnownGroup>,
    /// Raft groups that an operator has removed with `forgetBroker`.
    pub(super) removed: BTreeMap<String, KnownGroup>,
    /// The owning group's standbys (permanent learners), as reported before this replica joined a group.
    pub(super) standbys: BTreeMap<String, Standbys>,
    pub(super) unreachable_since: BTreeMap<String, Instant>,
    /// The combined responses, as last passed to the Raft log.
    pub(super) last_report: NameServerReport,
}

impl NameServerViews {
    /// The groups that own the broker name, ordered by name server.
    pub(super) fn groups(&self) -> Vec<KnownGroup> {
        self.known.values().copied().collect()
    }
}

pub(in crate::raft) fn initial_report(addresses: &[String]) -> NameServerReport {
    if addresses.is_empty() { NameServerReport::Unknown } else { NameServerReport::Pending }
}

impl BrokerNameState {
    pub(in crate::raft) fn new(addresses: Vec<String>) -> Self {
        let (report, awaited) = (initial_report(&addresses), addresses.into_iter().collect());
        let (known, removed, standbys, unreachable_since) = Default::default();
        let views =
            NameServerViews { awaited, known, removed, standbys, unreachable_since, last_report: report };
        let (changed, term_task_wakeup) = Default::default();
        Self { views: Mutex::new(views), prepared: Mutex::default(), changed, term_task_wakeup }
    }

    pub(in crate::raft) fn has_led(&self) -> bool {
        self.prepared.lock().term > 0
    }

    /// Waits until a name server's response changes. Only for the task that watches the Raft role.
    pub(in crate::raft) async fn wait_for_view_change(&self) {
        self.changed.notified().await;
    }

    /// Waits until a name server's response changes. Only for the task of a leader's term.
    pub(in crate::raft) async fn wait_for_view_change_in_term(&self) {
        self.term_task_wakeup.notified().await;
    }
}
