//! What a store knows of a group that has not made it a member yet.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::status::Outcast;

/// A group with a majority takes a replaced store in within this time.
const TAKEN_IN_WITHIN: Duration = Duration::from_secs(10);

/// The way of this store into its group.
#[derive(Debug, Default)]
pub(crate) struct Joining {
    /// Why the store is outside, and since when.
    outside: Mutex<Option<(Outcast, Instant)>>,
    is_under_way: AtomicBool,
}

impl Joining {
    /// Notes why the group does not treat this store as a member. Returns whether that is new.
    pub(crate) fn cast_out(&self, why: Outcast, now: Instant) -> bool {
        let mut outside = self.outside.lock();
        let is_new = match (outside.map(|(known, _)| known), why) {
            (Some(Outcast::StoreReplaced), Outcast::NotAMember)
            | (Some(Outcast::HoldsRecords), Outcast::StoreReplaced) => false,
            (known, _) => known != Some(why),
        };
        if is_new {
            *outside = Some((why, now));
        }
        is_new
    }

    /// The reason, if an operator has to act. It ends when the store is taken in.
    pub(crate) fn outcast(&self, is_taken_in: impl FnOnce() -> bool, now: Instant) -> Option<Outcast> {
        let mut outside = self.outside.lock();
        outside.take_if(|_| is_taken_in());
        let (why, since) = (*outside)?;
        (why != Outcast::StoreReplaced || now >= since + TAKEN_IN_WITHIN).then_some(why)
    }

    /// Notes that the members in this store's log, if there are any, do not name it.
    pub(crate) fn note_unnamed(&self, is_formed: bool) {
        self.is_under_way.store(is_formed || self.outside.lock().is_some(), Relaxed);
    }

    /// Notes that this store has applied members that name it.
    pub(crate) fn note_joined(&self) {
        self.is_under_way.store(false, Relaxed);
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.is_under_way.load(Relaxed)
    }
}
