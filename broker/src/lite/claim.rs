//! Chooses the sessions whose messages a receive reads. Memory only: the table is locked meanwhile.

use std::sync::Arc;

use disk::{Bug, planted};
use protocol::light;
use store::{LightQueues, Shards};

use super::dispatch::{ALL, Dispatch, Now, ReadyQueue};
use super::group_state::GroupState;
use super::session::Session;

/// The most sessions that one look checks, and that it takes from a scan.
const CHECKED_MAX: usize = 256;
const SCANNED_MAX: usize = 128;

/// A session that a receive reads, as it was then.
pub(super) struct Claimed {
    pub(super) name: Arc<str>,
    pub(super) session: Session,
    pub(super) from: u64,
    pub(super) count_max: usize,
}

/// What one look at a client's ready queue finds.
pub(super) enum Looked {
    Claimed(Vec<Claimed>),
    /// There are messages, and the receive takes none.
    Available,
    /// There are messages, but the table has no room for their session.
    NoRoom,
    /// Nothing yet, and there is more to look at.
    More,
    Nothing,
}

/// One look of a receive at its group.
pub(super) struct Look<'a> {
    pub(super) state: &'a GroupState,
    pub(super) queues: &'a LightQueues,
    pub(super) parent: &'a str,
    pub(super) client: &'a str,
    pub(super) is_wildcard: bool,
    /// Whether a response has messages of only one lite topic.
    pub(super) takes_one: bool,
    pub(super) has_room: bool,
    /// When this broker began to lead.
    pub(super) began: Now,
    pub(super) now: Now,
}

impl Look<'_> {
    /// Takes the client's ready queue out of `dispatch`, with its name there. A new one has all sessions to scan.
    pub(super) fn take_ready_queue(&self, dispatch: &mut Dispatch) -> (Box<str>, ReadyQueue) {
        let name = if self.is_wildcard { ALL } else { self.client };
        dispatch.ready_queues.remove_entry(name).unwrap_or_else(|| {
            let mut ready = ReadyQueue::default();
            if self.is_wildcard {
                ready.unscanned_shards = Shards::<()>::NUMBERS;
            } else if let Some(set) = self.state.clients.get(self.client) {
                ready.unscanned.extend(set.names.iter().cloned());
            }
            (name.into(), ready)
        })
    }

    /// Claims the next sessions of the ready queue, for so many messages. Each is emptied before the next.
    pub(super) fn claim(&self, dispatch: &mut Dispatch, ready: &mut ReadyQueue, mut wanted: u64) -> Looked {
        self.scan(ready);
        let (mut claimed, mut otherwise) = (Vec::new(), None);
        for _ in 0..CHECKED_MAX {
            let Some(name) = ready.first().cloned() else { break };
            let session = self.state.session(&name);
            let unread =
                self.is_free(dispatch, &name, session).then(|| self.unread(&name, session)).flatten();
            if unread.is_some() && wanted == 0 {
                // Another receive of this ready queue need not wait for this one's disk and log.
                ready.wakeup.notify_one();
                otherwise = Some(Looked::Available);
                break;
            }
            ready.remove_first();
            let Some(unread) = unread else { continue };
            if !self.has_room && *session == Session::default() {
                ready.push(&name);
                otherwise = Some(Looked::NoRoom);
                continue;
            }
            let count = wanted.min(unread.end - unread.start);
            wanted = if self.takes_one { 0 } else { wanted - count };
            dispatch.claimed.insert(Arc::clone(&name));
            let (session, from, count_max) = (session.clone(), unread.start, count as usize);
            claimed.push(Claimed { name, session, from, count_max });
        }
        match otherwise {
            _ if !claimed.is_empty() => Looked::Claimed(claimed),
            Some(looked) => looked,
            None if ready.has_work() => Looked::More,
            None => Looked::Nothing,
        }
    }

    fn may_get(&self, session: &Session) -> bool {
        self.is_wildcard || session.has_subscriber(self.client)
    }

    /// Whether the client may get the session's messages now. One that a consumer holds gets a timer.
    fn is_free(&self, dispatch: &mut Dispatch, name: &Arc<str>, session: &Session) -> bool {
        if !self.may_get(session) || dispatch.claimed.contains(name) || dispatch.hiding.contains_key(name) {
            return false;
        }
        let until_ms = session
            .delivery
            .as_deref()
            .map(|last| dispatch.hidden_until_ms(name, last, self.began, self.now))
            .max(dispatch.dead_in_use_until_ms.get(name).copied());
        let until_ms = until_ms.filter(|until_ms| *until_ms > self.now.ms && !planted(Bug::LiteTwoHolders));
        if until_ms.is_some() {
            dispatch.set_timer(name, until_ms);
        }
        until_ms.is_none()
    }

    /// The offsets that the group has not finished, if there are any.
    fn unread(&self, name: &str, session: &Session) -> Option<std::ops::Range<u64>> {
        let queue = self.queues.get(&light::queue_of(self.parent, name))?;
        Some(session.progress.offset_in(queue.begins_at).unwrap_or(queue.first)..queue.end)
            .filter(|unread| !unread.is_empty())
    }

    /// Moves some sessions that were not looked at yet into the ready queue.
    fn scan(&self, ready: &mut ReadyQueue) {
        let mut seen = ready.unscanned.len();
        while seen < SCANNED_MAX
            && let Some(shard) = ready.unscanned_shards.next()
        {
            self.queues.with_ends(|ends| {
                let names = ends
                    .shard(shard)
                    .inspect(|_| seen += 1)
                    .filter_map(|(queue, _)| light::lite_topic_of(queue));
                ready.unscanned.extend(
                    names.filter(|(parent, _)| *parent == self.parent).map(|(_, name)| Arc::from(name)),
                );
            });
        }
        for _ in 0..SCANNED_MAX {
            let Some(name) = ready.unscanned.pop_front() else { return ready.unscanned.shrink_to_fit() };
            ready.push(&name);
        }
    }
}
