//! Tracks on a follower how its leader's term ends: whether the leader is still connected, became unresponsive, or
//! transferred leadership.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// No leader has this term.
const NO_TERM: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct LeaderLiveness {
    /// The number of open connections through which each node sends entries or heartbeats.
    connections: Mutex<BTreeMap<u64, usize>>,
    /// The last term whose leader stopped sending and has not resumed.
    unresponsive_term: AtomicU64,
    /// The last term whose leader started a transfer, after which it also stops sending.
    transfer_term: AtomicU64,
}

impl Default for LeaderLiveness {
    fn default() -> Self {
        let (unresponsive_term, transfer_term) = (AtomicU64::new(NO_TERM), AtomicU64::new(NO_TERM));
        Self { connections: Mutex::default(), unresponsive_term, transfer_term }
    }
}

impl LeaderLiveness {
    pub(crate) fn record_connected(&self, node: u64) {
        *self.connections.lock().entry(node).or_default() += 1;
    }

    pub(crate) fn record_disconnected(&self, node: u64) {
        let mut connections = self.connections.lock();
        debug_assert!(connections.contains_key(&node), "only a recorded connection can end");
        if let Some(others @ 1..) = connections.remove(&node).map(|count| count - 1) {
            connections.insert(node, others);
        }
    }

    pub(crate) fn is_connected(&self, node: u64) -> bool {
        self.connections.lock().contains_key(&node)
    }

    pub(crate) fn record_unresponsive(&self, term: u64) {
        self.unresponsive_term.store(term, Relaxed);
    }

    pub(crate) fn record_contact(&self, term: u64) {
        if self.unresponsive_term.load(Relaxed) == term {
            self.unresponsive_term.store(NO_TERM, Relaxed);
        }
    }

    pub(crate) fn record_transfer(&self, term: u64) {
        self.transfer_term.store(term, Relaxed);
    }

    pub(crate) fn last_transfer_term(&self) -> Option<u64> {
        Some(self.transfer_term.load(Relaxed)).filter(|term| *term != NO_TERM)
    }

    /// Whether the leader of this term stopped sending without a transfer.
    pub(crate) fn was_unresponsive(&self, term: u64) -> bool {
        self.unresponsive_term.load(Relaxed) == term && self.transfer_term.load(Relaxed) != term
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_responds_again_or_transfers_leadership_was_not_unresponsive() {
        let liveness = LeaderLiveness::default();
        liveness.record_unresponsive(3);
        liveness.record_contact(4);
        assert!(liveness.was_unresponsive(3) && !liveness.was_unresponsive(4));
        liveness.record_contact(3);
        assert!(!liveness.was_unresponsive(3));
        liveness.record_transfer(4);
        liveness.record_unresponsive(4);
        assert!(!liveness.was_unresponsive(4));
    }

    #[test]
    fn a_node_is_connected_until_its_last_connection_ends() {
        let liveness = LeaderLiveness::default();
        liveness.record_connected(1);
        liveness.record_connected(1);
        liveness.record_disconnected(1);
        assert!(liveness.is_connected(1) && !liveness.is_connected(2));
        liveness.record_disconnected(1);
        assert!(!liveness.is_connected(1));
    }
}
