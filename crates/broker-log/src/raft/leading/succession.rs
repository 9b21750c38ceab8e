//! What a replica keeps about who should lead next.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use parking_lot::Mutex;
use raft_rules::{Finding, Obstacle};
use runtime::watch;
use tokio::sync::Notify;

use super::leader_state::LeaderState;
use super::room_search::RoomSearch;

/// The state of `leading`. Each field names the task that writes it.
#[derive(Debug)]
pub(in crate::raft) struct Succession {
    /// Written by `obstacles`.
    pub(super) review: Mutex<Review>,
    /// Whether the disk stalled the log when `obstacles` last examined the machine.
    pub(super) is_stalled: watch::Sender<bool>,
    /// Wakes `hand_over`.
    pub(super) wanted: Notify,
    /// The search for a replica whose disk has room. A refused send begins it, and `hand_over` ends it.
    pub(super) room: RoomSearch,
    /// How often `step_down` has begun a transfer to a preferred leader.
    pub(super) preferred_transfers: AtomicU64,
    /// The term of a leader that `support` would replace.
    pub(super) complaint: Mutex<Option<u64>>,
    /// A replica that `support` has helped to replace, until it responds again.
    pub(super) deposed: Mutex<Option<u64>>,
    /// The term and the address of a leader that this replica's own log did not learn of yet. `watcher` clears it.
    pub(super) led_elsewhere: Mutex<Option<(u64, String)>>,
}

impl Succession {
    pub(in crate::raft) fn new() -> Self {
        Self {
            review: Mutex::default(),
            is_stalled: watch::Sender::new(false),
            wanted: Notify::new(),
            room: RoomSearch::default(),
            preferred_transfers: AtomicU64::new(0),
            complaint: Mutex::default(),
            deposed: Mutex::default(),
            led_elsewhere: Mutex::default(),
        }
    }

    /// The term of a leader that this replica would replace.
    pub(in crate::raft) fn complaint(&self) -> Option<u64> {
        *self.complaint.lock()
    }

    /// Called when a send meets a full disk. Returns whether the leader pauses to look for a replica with room.
    pub(in crate::raft) fn look_for_room(&self, state: &Arc<LeaderState>) -> bool {
        let is_looking = self.room.look_for_some(state);
        if is_looking {
            self.wanted.notify_one();
        }
        is_looking
    }

    /// Records that the replica at this address leads in a term that this replica's log has not reached.
    pub(in crate::raft) fn learn_leader(&self, term: u64, address: &str) {
        *self.led_elsewhere.lock() = Some((term, address.to_owned()));
    }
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
