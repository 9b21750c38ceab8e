//! The unacknowledged messages of a POP group in one queue, for diagnostics.

use progress::{Consumption, Delivery, Holder};

use super::feature::PopFeature;
use super::owner::DeliveredMessage;
use crate::client::Clients;
use crate::request::signed;

/// The most open messages that are searched for the one with the most attempts. Those that keep failing are among the first.
const SEARCHED_MAX: usize = 256;
/// An endpoint confirms a delivery within this time. Until then it counts as in flight.
const CONFIRMED_WITHIN_MS: i64 = 3_000;

/// A queue that a group pops from.
#[derive(Debug)]
pub(crate) struct PoppedQueue {
    pub(crate) is_ordered: bool,
    /// The first message that is not done.
    pub(crate) first_open: i64,
    /// Whether the response with that message seems lost.
    pub(crate) is_lost: bool,
    /// Whether so many messages are open that consumers get no new one.
    pub(crate) is_full: bool,
    /// The group's open messages in all queues, if they use up its share of the budget and so keep back this queue's new ones.
    pub(crate) used_share: Option<usize>,
    /// The first delivered message that is not done.
    pub(crate) first: Option<OpenMessage>,
    /// The one with the most failed deliveries.
    pub(crate) worst: Option<OpenMessage>,
}

/// A message that was delivered and is not done.
#[derive(Debug)]
pub(crate) struct OpenMessage {
    pub(crate) offset: i64,
    pub(crate) attempts: u32,
    /// The attempts that are over.
    pub(crate) failures: u32,
    /// Since when a push consumer has held it.
    pub(crate) leased_since_ms: Option<i64>,
    held_by: Holder,
}

impl OpenMessage {
    fn new((offset, delivery): (u64, Delivery)) -> Self {
        let attempts = delivery.attempts();
        let failures = attempts.saturating_sub(u32::from(!delivery.is_back));
        let leased_since_ms = delivery.held_by.is_client().then_some(delivery.popped_ms);
        Self { offset: signed(offset), attempts, failures, leased_since_ms, held_by: delivery.held_by }
    }

    /// The id of the connected push consumer that holds the message.
    pub(crate) fn holder(&self, clients: &Clients, group: &str) -> Option<String> {
        client_id(self.held_by, clients, group)
    }
}

/// The id of the connected push consumer that a holder stands for. Other consumers do not name themselves when they pop. With users
/// turned on, a gRPC endpoint puts the user before the id.
pub(super) fn client_id(holder: Holder, clients: &Clients, group: &str) -> Option<String> {
    let is_named = |name: &str| Holder::of(Some(name)) == holder;
    let clients = clients.read();
    let mut members = clients.consumer_group(group).filter(|_| holder.is_client())?.members();
    let found =
        members.find(|one| is_named(&one.client_id) || is_named(&format!("{}/{}", one.user, one.client_id)));
    found.map(|client| client.client_id.to_string())
}

impl PopFeature {
    /// The state of a queue that the group has popped from since this broker leads. A message that may not have reached its push
    /// consumer counts as not delivered.
    pub(crate) fn inspect(&self, group: &str, topic: &str, queue: u32) -> Option<PoppedQueue> {
        let mut popped = self.inspect_table(group, topic, queue)?;
        let Some(&OpenMessage { leased_since_ms: Some(since_ms), held_by, .. }) = popped.first.as_ref()
        else {
            return Some(popped);
        };
        let is_of_response = |leased: &DeliveredMessage| leased.id.popped_ms == since_ms;
        if !self.in_flight.leases.lock().has((group, held_by), is_of_response) {
            (popped.first, popped.is_lost) = (None, self.runtime.unix_ms() - since_ms > CONFIRMED_WITHIN_MS);
        }
        Some(popped)
    }

    fn inspect_table(&self, group: &str, topic: &str, queue: u32) -> Option<PoppedQueue> {
        let live = self.table.find(group, topic, queue)?;
        let consumption = &live.lock().consumption;
        let searched = consumption.all_open().take(SEARCHED_MAX).map(OpenMessage::new);
        let is_ordered = matches!(consumption, Consumption::Ordered(_));
        Some(PoppedQueue {
            is_ordered,
            used_share: self.table.budget.used_up_by(group).filter(|_| !is_ordered),
            first_open: signed(consumption.first_open()),
            is_lost: false,
            is_full: matches!(consumption, Consumption::Ordinary(deliveries) if deliveries.is_full()),
            first: consumption.all_open().next().map(OpenMessage::new),
            worst: searched.min_by_key(|open| std::cmp::Reverse(open.failures)),
        })
    }
}
