//! Determines which clients of a group are certainly subscribed to a lite topic, and which certainly are not.

use super::layout::{GROUPS, SUBSCRIPTION_TIMEOUT_MS, SubscriptionModel};
use super::{SECOND, return_time};
use crate::check::Incidents;
use crate::history::{Call, LightCall, OpOutcome, Operation, SubscriptionAction};

/// A request without a response takes effect within this time, or never.
const LATE_EFFECT_MAX: u64 = 60 * SECOND;
/// The shortest life of a subscription that is not refreshed, allowing for clock jumps.
const SUBSCRIPTION_TTL_MIN: u64 = 1_000 * SUBSCRIPTION_TIMEOUT_MS - 30 * SECOND;

/// A request that may have changed a client's subscriptions.
struct SubscriptionChange<'a> {
    client: u32,
    action: SubscriptionAction,
    queues: &'a [u32],
    /// It took effect between these two times, if at all.
    from: u64,
    to: u64,
    /// Whether the change took effect and cannot have been lost.
    is_certain: bool,
}

impl SubscriptionChange<'_> {
    fn adds(&self, queue: u32) -> bool {
        matches!(self.action, SubscriptionAction::Add | SubscriptionAction::Replace)
            && self.queues.contains(&queue)
    }
}

/// The subscription changes of one group.
pub(super) struct Subscriptions<'a> {
    is_exclusive: bool,
    changes: Vec<SubscriptionChange<'a>>,
}

impl<'a> Subscriptions<'a> {
    pub(super) fn new(number: usize, operations: &'a [Operation], incidents: &Incidents) -> Self {
        let change = |operation: &'a Operation| {
            let Call::Light(LightCall::Subscribe { group, action, queues }) = &operation.call else {
                return None;
            };
            let (is_ok, at) = (operation.outcome == OpOutcome::Ok, return_time(operation));
            (*group == number && operation.outcome != OpOutcome::Fail).then(|| SubscriptionChange {
                client: operation.process,
                action: *action,
                queues,
                from: operation.invoked,
                to: if is_ok { at } else { at.saturating_add(LATE_EFFECT_MAX) },
                is_certain: is_ok && !incidents.classic_may_lose(at, u64::MAX),
            })
        };
        let is_exclusive = GROUPS[number].model == SubscriptionModel::Exclusive;
        Self { is_exclusive, changes: operations.iter().filter_map(change).collect() }
    }

    /// Whether the client is certainly subscribed throughout `from..=to`.
    pub(super) fn is_subscribed(&self, client: u32, queue: u32, from: u64, to: u64) -> bool {
        self.subscribers(queue, from, to).any(|subscriber| subscriber == client)
    }

    /// Whether the client is certainly unsubscribed throughout `from..=to`.
    pub(super) fn is_unsubscribed(&self, client: u32, queue: u32, from: u64, to: u64) -> bool {
        let is_undone = |add: &SubscriptionChange<'_>| {
            let later = self.changes.iter().filter(|change| add.to < change.from && change.to < from);
            later.filter(|change| change.is_certain).any(|change| self.removes(change, client, queue))
        };
        let own = self.changes.iter().filter(|change| change.client == client && change.from <= to);
        own.filter(|change| change.adds(queue)).all(is_undone)
            || (self.is_exclusive && self.subscribers(queue, from, to).any(|other| other != client))
    }

    fn subscribers(&self, queue: u32, from: u64, to: u64) -> impl Iterator<Item = u32> {
        let is_active = move |add: &&SubscriptionChange<'_>| {
            // `Replace` evicts no other client, so it may have no effect in an exclusive group.
            let is_effective = add.action == SubscriptionAction::Add || !self.is_exclusive;
            let may_undo = |change: &SubscriptionChange<'_>| {
                add.from <= change.to && change.from <= to && self.removes(change, add.client, queue)
            };
            let is_recent = add.to < from && to < add.from + SUBSCRIPTION_TTL_MIN;
            add.is_certain
                && is_recent
                && is_effective
                && add.adds(queue)
                && !self.changes.iter().any(may_undo)
        };
        self.changes.iter().filter(is_active).map(|add| add.client)
    }

    /// Whether `change` unsubscribes the client from the lite topic.
    fn removes(&self, change: &SubscriptionChange<'_>, client: u32, queue: u32) -> bool {
        let (is_own, is_named) = (change.client == client, change.queues.contains(&queue));
        match change.action {
            SubscriptionAction::Add => !is_own && is_named && self.is_exclusive,
            SubscriptionAction::Remove => is_own && is_named,
            SubscriptionAction::Replace => is_own && !is_named,
            SubscriptionAction::Leave => is_own,
        }
    }
}
