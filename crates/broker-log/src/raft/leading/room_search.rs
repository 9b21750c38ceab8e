//! Whether a leader with a full disk is looking for a replica with free space. `hand_over` does the search.

use std::sync::Arc;

use parking_lot::Mutex;

use super::leader_state::{LeaderState, Pause};

/// What a leader with a full disk knows of the other replicas.
#[derive(Debug, Default)]
pub(super) enum Search {
    /// It has not asked them.
    #[default]
    None,
    /// It is asking them, and serves no request until they have answered.
    UnderWay { _pause: Pause },
    /// None has room, or none took over.
    NotFound,
}

/// The search for a replica with room.
#[derive(Debug, Default)]
pub(super) struct RoomSearch {
    search: Mutex<Search>,
}

impl RoomSearch {
    /// Called when a send meets a full disk: pauses the leader for a search, unless one has already failed. Returns whether the
    /// leader is paused.
    pub(super) fn look_for_some(&self, state: &Arc<LeaderState>) -> bool {
        let mut search = self.search.lock();
        if let Search::None = *search {
            *search = Search::UnderWay { _pause: state.pause() };
        }
        matches!(*search, Search::UnderWay { .. })
    }

    /// Ends the search, and its pause.
    pub(super) fn end(&self, how: Search) {
        *self.search.lock() = how;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::Leadership;

    #[test]
    fn a_full_leader_is_paused_while_others_are_asked_and_not_after_that_was_in_vain() {
        let (state, room) = (Arc::new(LeaderState::new()), RoomSearch::default());
        state.set(Leadership::Leads { term: 1 }, Instant::now());
        assert!(room.look_for_some(&state) && room.look_for_some(&state));
        assert!(!state.leads());
        room.end(Search::NotFound);
        assert!(state.leads());
        assert!(!room.look_for_some(&state));
        assert!(state.leads(), "it refuses, and serves everything else");
        room.end(Search::None);
        assert!(room.look_for_some(&state));
    }

    #[test]
    fn the_end_of_a_search_leaves_the_pause_of_a_transfer() {
        let (state, room) = (Arc::new(LeaderState::new()), RoomSearch::default());
        state.set(Leadership::Leads { term: 1 }, Instant::now());
        assert!(room.look_for_some(&state));
        let _transfer = state.pause();
        room.end(Search::NotFound);
        assert!(!state.leads());
    }
}
