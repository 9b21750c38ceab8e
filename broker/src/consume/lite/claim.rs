//! Chooses the lite topics that a receive reads, and *claims* the group's state in each (a [`LiteSession`]), so that no other
//! receive reads them. A client's *ready queue* lists the sessions that may have messages for it. Runs under the table's lock.

use std::sync::Arc;

use disk::{Bug, planted};
use protocol::light_queue;
use store::{LightQueues, ShardedMap};

use super::dispatch::{ClockReading, GroupDispatch, ReadyQueue, WILDCARD_CLIENT};
use super::group_state::LiteGroupState;
use super::session::LiteSession;

const CHECKED_SESSIONS_MAX: usize = 256;
const SCANNED_SESSIONS_MAX: usize = 128;

/// A session that a receive has claimed, with its state at that time.
pub(super) struct ClaimedSession {
    pub(super) name: Arc<str>,
    pub(super) session: LiteSession,
    /// The first offset to read.
    pub(super) from: u64,
    pub(super) count_max: usize,
}

/// The result of one claim attempt on a client's ready queue.
pub(super) enum ClaimResult {
    Claimed(Vec<ClaimedSession>),
    /// Messages exist, but the receive requested none.
    Available,
    /// There are messages, but the table has no capacity for their session.
    TableFull,
    /// Nothing yet, but more sessions remain to be checked.
    MoreToCheck,
    Nothing,
}

pub(super) struct SessionClaimer<'a> {
    pub(super) state: &'a LiteGroupState,
    pub(super) queues: &'a LightQueues,
    pub(super) parent: &'a str,
    pub(super) client: &'a str,
    /// Whether the group reads all lite topics of `parent`.
    pub(super) is_wildcard: bool,
    /// Whether a response has messages of only one lite topic.
    pub(super) single_lite_topic: bool,
    pub(super) has_capacity: bool,
    /// When this broker became the leader.
    pub(super) leader_since: ClockReading,
    pub(super) now: ClockReading,
}

impl SessionClaimer<'_> {
    /// Takes the client's ready queue and its key out of `dispatch`. A new queue must scan all sessions.
    pub(super) fn take_ready_queue(&self, dispatch: &mut GroupDispatch) -> (Box<str>, ReadyQueue) {
        let name = if self.is_wildcard { WILDCARD_CLIENT } else { self.client };
        dispatch.ready_queues.remove_entry(name).unwrap_or_else(|| {
            let mut ready = ReadyQueue::default();
            if self.is_wildcard {
                ready.unscanned_shards = ShardedMap::<()>::SHARD_RANGE;
            } else if let Some(set) = self.state.clients.get(self.client) {
                ready.unscanned.extend(set.names.iter().cloned());
            }
            (name.into(), ready)
        })
    }

    /// Claims the next ready sessions for up to `remaining` messages, draining each before the next.
    pub(super) fn claim(
        &self,
        dispatch: &mut GroupDispatch,
        ready: &mut ReadyQueue,
        mut remaining: u64,
    ) -> ClaimResult {
        self.scan(ready);
        let (mut claimed, mut fallback) = (Vec::new(), None);
        for _ in 0..CHECKED_SESSIONS_MAX {
            let Some(name) = ready.first().cloned() else { break };
            let session = self.state.session(&name);
            let unread = self
                .is_deliverable_now(dispatch, &name, session)
                .then(|| self.unread(&name, session))
                .flatten();
            if unread.is_some() && remaining == 0 {
                // Wake another receive, which need not wait for this one's read and commit.
                ready.wakeup.notify_one();
                fallback = Some(ClaimResult::Available);
                break;
            }
            ready.remove_first();
            let Some(unread) = unread else { continue };
            if !self.has_capacity && *session == LiteSession::default() {
                ready.push(&name);
                fallback = Some(ClaimResult::TableFull);
                continue;
            }
            let count = remaining.min(unread.end - unread.start);
            debug_assert!(count > 0, "a session is claimed only to read a message from it");
            remaining = if self.single_lite_topic { 0 } else { remaining - count };
            dispatch.claimed.insert(Arc::clone(&name));
            let (session, from, count_max) = (session.clone(), unread.start, count as usize);
            claimed.push(ClaimedSession { name, session, from, count_max });
        }
        match fallback {
            _ if !claimed.is_empty() => ClaimResult::Claimed(claimed),
            Some(claim_result) => claim_result,
            None if ready.has_work() => ClaimResult::MoreToCheck,
            None => ClaimResult::Nothing,
        }
    }

    fn may_receive(&self, session: &LiteSession) -> bool {
        self.is_wildcard || session.has_subscriber(self.client)
    }

    /// Whether the client may get the session's messages now. If only later, sets a timer.
    fn is_deliverable_now(
        &self,
        dispatch: &mut GroupDispatch,
        name: &Arc<str>,
        session: &LiteSession,
    ) -> bool {
        if !self.may_receive(session)
            || dispatch.claimed.contains(name)
            || dispatch.pending_acks.contains_key(name)
        {
            return false;
        }
        let until_ms = session
            .delivery
            .as_deref()
            .map(|last| dispatch.invisible_until_ms(name, last, self.leader_since, self.now))
            .max(dispatch.blocked_until_ms.get(name).copied());
        let until_ms = until_ms.filter(|until_ms| *until_ms > self.now.ms && !planted(Bug::LiteTwoOwners));
        if until_ms.is_some() {
            dispatch.set_timer(name, until_ms);
        }
        until_ms.is_none()
    }

    /// The offsets that the group has not finished, if there are any.
    fn unread(&self, name: &str, session: &LiteSession) -> Option<std::ops::Range<u64>> {
        let queue = self.queues.get(&light_queue::queue_of(self.parent, name))?;
        Some(session.progress.resume_offset(queue.first_position).unwrap_or(queue.first)..queue.end)
            .filter(|unread| !unread.is_empty())
    }

    /// Moves a batch of unscanned sessions into the ready queue.
    fn scan(&self, ready: &mut ReadyQueue) {
        let mut seen = ready.unscanned.len();
        while seen < SCANNED_SESSIONS_MAX
            && let Some(shard) = ready.unscanned_shards.next()
        {
            self.queues.with_queue_ends(|ends| {
                let names = ends
                    .shard(shard)
                    .inspect(|_| seen += 1)
                    .filter_map(|(queue, _)| light_queue::lite_topic_of(queue));
                ready.unscanned.extend(
                    names.filter(|(parent, _)| *parent == self.parent).map(|(_, name)| Arc::from(name)),
                );
            });
        }
        for _ in 0..SCANNED_SESSIONS_MAX {
            let Some(name) = ready.unscanned.pop_front() else { return ready.unscanned.shrink_to_fit() };
            ready.push(&name);
        }
    }
}
