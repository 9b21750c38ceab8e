//! What a replica keeps about who should lead next.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use parking_lot::Mutex;
use raft_rules::{Finding, Obstacle};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(in crate::raft) struct Succession {
    /// Written by `obstacles`.
    pub(super) review: Mutex<Review>,
    /// Wakes `hand_over`.
    pub(in crate::raft) wanted: Notify,
    /// How often `hand_over` has begun a transfer to a preferred leader.
    pub(super) preferred_transfers: AtomicU64,
    /// The term of a leader that `support` would replace.
    pub(in crate::raft) complaint: Mutex<Option<u64>>,
    /// A replica that `support` has helped to replace, until it responds again.
    pub(super) deposed: Mutex<Option<u64>>,
}

#[derive(Debug, Default)]
pub(super) struct Review {
    /// The last examination of the machine.
    pub(super) finding: Finding,
    /// Why this replica should hand over now.
    pub(super) cause: Option<Obstacle>,
    /// With which obstacle it was last seen to lead, and when.
    pub(super) led_with: Option<(Obstacle, Instant)>,
    /// How often it has lost the leadership with an obstacle, by reason.
    pub(super) gave_away: BTreeMap<&'static str, u64>,
}
