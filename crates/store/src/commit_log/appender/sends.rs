//! Lets the sends of producers into the log as far as its window allows, and refuses those that have waited too long.
//!
//! Always true: a refused send was never written. Other puts do not wait here, because no client would repeat them.

use std::time::Instant;

use super::{CommitLogAppender, Plan};
use crate::commit_log::put::{Put, Requester};
use crate::commit_log::window::Room;
use crate::error::StoreError;

impl CommitLogAppender {
    /// Places a put, or lets it wait.
    pub(super) fn admit(
        &mut self,
        plan: &mut Plan,
        put: Put,
        requester: Requester,
        began: Instant,
        room: Room,
    ) {
        if requester == Requester::Other || self.waiting.may_pass(began, self.end.position, room, self.began)
        {
            self.place(plan, put, requester, began);
        } else {
            let bytes = put.records.len() as u64;
            self.waiting.push(put, bytes, began);
        }
    }

    /// Refuses the late sends, and places as many others as have room. Returns whether it has refused one.
    pub(super) fn admit_waiting(&mut self, plan: &mut Plan, room: Room) -> bool {
        let mut has_refused = false;
        while let Some(put) = self.waiting.pop_late(self.end.position, room, self.began) {
            has_refused = true;
            self.state.counters.refused();
            put.done.done(Err(StoreError::Overloaded));
        }
        while self.end.position < room.limit
            && let Some((put, began)) = self.waiting.pop()
        {
            self.place(plan, put, Requester::Producer, began);
        }
        has_refused
    }

    /// Refuses all waiting sends.
    pub(super) fn refuse_waiting(&mut self, error: &StoreError) {
        while let Some((put, _)) = self.waiting.pop() {
            put.done.done(Err(error.clone()));
        }
    }
}

impl Drop for CommitLogAppender {
    fn drop(&mut self) {
        self.refuse_waiting(&StoreError::ShuttingDown);
    }
}
