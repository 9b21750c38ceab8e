//! What a follower knows about how its leader's term ends: whether the leader is still connected, and whether it went silent or
//! handed over.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// No leader has this term.
const NO_TERM: u64 = u64::MAX;

/// The signs of the leaders that this node has followed.
#[derive(Debug)]
pub(crate) struct LeaderSigns {
    /// The number of open connections through which each node sends entries or heartbeats.
    connections: Mutex<BTreeMap<u64, usize>>,
    /// The last term whose leader stopped sending, unless it was heard again.
    silent: AtomicU64,
    /// The last term whose leader began a transfer. It sends nothing from then on either.
    handed_over: AtomicU64,
}

impl Default for LeaderSigns {
    fn default() -> Self {
        let (silent, handed_over) = (AtomicU64::new(NO_TERM), AtomicU64::new(NO_TERM));
        Self { connections: Mutex::default(), silent, handed_over }
    }
}

impl LeaderSigns {
    pub(crate) fn note_connected(&self, node: u64) {
        *self.connections.lock().entry(node).or_default() += 1;
    }

    pub(crate) fn note_disconnected(&self, node: u64) {
        let mut connections = self.connections.lock();
        if let Some(others @ 1..) = connections.remove(&node).map(|count| count - 1) {
            connections.insert(node, others);
        }
    }

    pub(crate) fn is_connected(&self, node: u64) -> bool {
        self.connections.lock().contains_key(&node)
    }

    pub(crate) fn note_silent(&self, term: u64) {
        self.silent.store(term, Relaxed);
    }

    pub(crate) fn note_heard(&self, term: u64) {
        if self.silent.load(Relaxed) == term {
            self.silent.store(NO_TERM, Relaxed);
        }
    }

    pub(crate) fn note_transfer(&self, term: u64) {
        self.handed_over.store(term, Relaxed);
    }

    /// The last term whose leader began a transfer.
    pub(crate) fn last_transfer(&self) -> Option<u64> {
        Some(self.handed_over.load(Relaxed)).filter(|term| *term != NO_TERM)
    }

    /// Whether the leader of this term stopped sending without a transfer.
    pub(crate) fn went_silent(&self, term: u64) -> bool {
        self.silent.load(Relaxed) == term && self.handed_over.load(Relaxed) != term
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_is_heard_again_or_hands_over_did_not_go_silent() {
        let signs = LeaderSigns::default();
        signs.note_silent(3);
        signs.note_heard(4);
        assert!(signs.went_silent(3) && !signs.went_silent(4));
        signs.note_heard(3);
        assert!(!signs.went_silent(3));
        signs.note_transfer(4);
        signs.note_silent(4);
        assert!(!signs.went_silent(4));
    }

    #[test]
    fn a_node_is_connected_until_its_last_connection_ends() {
        let signs = LeaderSigns::default();
        signs.note_connected(1);
        signs.note_connected(1);
        signs.note_disconnected(1);
        assert!(signs.is_connected(1) && !signs.is_connected(2));
        signs.note_disconnected(1);
        assert!(!signs.is_connected(1));
    }
}
