//! Which clients of a group certainly have a lite topic in their set, and which certainly do not.

use super::layout::{GROUPS, Model, SILENCE_MAX_MS};
use super::{SECOND, returned};
use crate::check::Incidents;
use crate::history::{Call, LightCall, Operation, Outcome, SetAction};

/// A request without an answer takes effect within this time, or never.
const LINGERS: u64 = 60 * SECOND;
/// A subscription lasts so long without another request, also by a clock that jumps.
const TRUSTED: u64 = 1_000 * SILENCE_MAX_MS - 30 * SECOND;

/// A request that may have changed a set.
struct Change<'a> {
    client: u32,
    action: SetAction,
    queues: &'a [u32],
    /// It took effect between these two times, if at all.
    from: u64,
    to: u64,
    /// Whether it took effect, and the broker has not forgotten it.
    is_certain: bool,
}

impl Change<'_> {
    fn adds(&self, queue: u32) -> bool {
        matches!(self.action, SetAction::Add | SetAction::Replace) && self.queues.contains(&queue)
    }
}

/// The changes of the sets of one group.
pub(super) struct Subscriptions<'a> {
    is_exclusive: bool,
    changes: Vec<Change<'a>>,
}

impl<'a> Subscriptions<'a> {
    pub(super) fn of(number: usize, operations: &'a [Operation], incidents: &Incidents) -> Self {
        let change = |operation: &'a Operation| {
            let Call::Light(LightCall::Subscribe { group, action, queues }) = &operation.call else {
                return None;
            };
            let (is_ok, at) = (operation.outcome == Outcome::Ok, returned(operation));
            (*group == number && operation.outcome != Outcome::Fail).then(|| Change {
                client: operation.process,
                action: *action,
                queues,
                from: operation.invoked,
                to: if is_ok { at } else { at.saturating_add(LINGERS) },
                is_certain: is_ok && !incidents.classic_may_forget(at, u64::MAX),
            })
        };
        let is_exclusive = GROUPS[number].model == Model::Exclusive;
        Self { is_exclusive, changes: operations.iter().filter_map(change).collect() }
    }

    /// Whether the client has the lite topic during all this time.
    pub(super) fn is_subscribed(&self, client: u32, queue: u32, from: u64, to: u64) -> bool {
        self.subscribers(queue, from, to).any(|subscriber| subscriber == client)
    }

    /// Whether the client lacks the lite topic during all this time.
    pub(super) fn is_unsubscribed(&self, client: u32, queue: u32, from: u64, to: u64) -> bool {
        let is_undone = |add: &Change<'_>| {
            let later = self.changes.iter().filter(|change| add.to < change.from && change.to < from);
            later.filter(|change| change.is_certain).any(|change| self.removes(change, client, queue))
        };
        let own = self.changes.iter().filter(|change| change.client == client && change.from <= to);
        own.filter(|change| change.adds(queue)).all(is_undone)
            || (self.is_exclusive && self.subscribers(queue, from, to).any(|other| other != client))
    }

    fn subscribers(&self, queue: u32, from: u64, to: u64) -> impl Iterator<Item = u32> {
        let is_in_force = move |add: &&Change<'_>| {
            // A repeated set takes no lite topic from another client.
            let takes = add.action == SetAction::Add || !self.is_exclusive;
            let may_undo = |change: &Change<'_>| {
                add.from <= change.to && change.from <= to && self.removes(change, add.client, queue)
            };
            let is_recent = add.to < from && to < add.from + TRUSTED;
            add.is_certain && is_recent && takes && add.adds(queue) && !self.changes.iter().any(may_undo)
        };
        self.changes.iter().filter(is_in_force).map(|add| add.client)
    }

    /// Whether a change takes the lite topic from the client.
    fn removes(&self, change: &Change<'_>, client: u32, queue: u32) -> bool {
        let (is_own, is_named) = (change.client == client, change.queues.contains(&queue));
        match change.action {
            SetAction::Add => !is_own && is_named && self.is_exclusive,
            SetAction::Remove => is_own && is_named,
            SetAction::Replace => is_own && !is_named,
            SetAction::Leave => is_own,
        }
    }
}
