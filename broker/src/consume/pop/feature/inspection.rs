//! The unacknowledged messages of a POP group in one queue, for diagnostics.

use progress::{Delivery, LeaseOwner, PopQueueState};

use super::PopFeature;
use crate::clients::Clients;
use crate::consume::pop::delivery_owner::DeliveredMessage;
use crate::request::signed;

/// How many unacked messages are searched for the most failures. Messages that keep failing are among the first.
const SEARCHED_MESSAGES_MAX: usize = 256;
/// A gRPC endpoint confirms within this time that a delivery has reached its consumer.
const CONFIRM_TIMEOUT_MS: i64 = 3_000;

#[derive(Debug)]
pub(crate) struct PopQueueView {
    pub(crate) is_ordered: bool,
    pub(crate) first_unacked: i64,
    /// Whether the response with the first unacked message seems not to have reached its consumer.
    pub(crate) is_lost: bool,
    /// Whether so many messages are unacked that consumers get no new ones.
    pub(crate) is_full: bool,
    /// The group's unacked messages in all queues, if they exhaust its share of the memory budget.
    pub(crate) used_share: Option<usize>,
    /// The first delivered but unacked message.
    pub(crate) first: Option<UnackedMessage>,
    /// The unacked message with the most failed deliveries.
    pub(crate) worst: Option<UnackedMessage>,
}

#[derive(Debug)]
pub(crate) struct UnackedMessage {
    pub(crate) offset: i64,
    pub(crate) attempts: u32,
    /// The attempts that have ended without an ack.
    pub(crate) failures: u32,
    /// The delivery time, if a push consumer holds the message.
    pub(crate) leased_since_ms: Option<i64>,
    owner: LeaseOwner,
}

impl UnackedMessage {
    fn new(offset: u64, delivery: Delivery) -> Self {
        let attempts = delivery.attempts();
        // The last attempt has failed only if its consumer has handed the message back.
        let failures = attempts.saturating_sub(u32::from(!delivery.is_back));
        let leased_since_ms = delivery.held_by.is_client().then_some(delivery.popped_ms);
        Self { offset: signed(offset), attempts, failures, leased_since_ms, owner: delivery.held_by }
    }

    /// The id of the connected push consumer that holds the message.
    pub(crate) fn owner_client_id(&self, clients: &Clients, group: &str) -> Option<String> {
        client_id(self.owner, clients, group)
    }
}

/// The client id of the connected push consumer that `owner` identifies. Other consumers pop anonymously. With
/// authentication, a gRPC endpoint prefixes the id with the user.
pub(super) fn client_id(owner: LeaseOwner, clients: &Clients, group: &str) -> Option<String> {
    let is_named = |name: &str| LeaseOwner::from_client_id(Some(name)) == owner;
    let clients = clients.read();
    let mut members = clients.consumer_group(group).filter(|_| owner.is_client())?.members();
    let member =
        members.find(|one| is_named(&one.client_id) || is_named(&format!("{}/{}", one.user, one.client_id)));
    member.map(|client| client.client_id.to_string())
}

impl PopFeature {
    /// The state of a queue that the group has popped from under this leader. A message that may not have reached its push
    /// consumer counts as not delivered.
    pub(crate) fn inspect(&self, group: &str, topic: &str, queue: u32) -> Option<PopQueueView> {
        let mut popped = self.inspect_table(group, topic, queue)?;
        let Some(&UnackedMessage { leased_since_ms: Some(since_ms), owner, .. }) = popped.first.as_ref()
        else {
            return Some(popped);
        };
        let is_same_delivery = |leased: &DeliveredMessage| leased.id.popped_ms == since_ms;
        if !self.in_flight.leases.lock().has(group, owner, is_same_delivery) {
            (popped.first, popped.is_lost) = (None, self.runtime.unix_ms() - since_ms > CONFIRM_TIMEOUT_MS);
        }
        Some(popped)
    }

    fn inspect_table(&self, group: &str, topic: &str, queue: u32) -> Option<PopQueueView> {
        let live = self.table.find(group, topic, queue)?;
        let pop_state = &live.lock().pop_state;
        let searched = pop_state
            .all_unacked()
            .take(SEARCHED_MESSAGES_MAX)
            .map(|(offset, last)| UnackedMessage::new(offset, last));
        let is_ordered = matches!(pop_state, PopQueueState::Ordered(_));
        Some(PopQueueView {
            is_ordered,
            used_share: self.table.budget.unacked_if_exhausted(group).filter(|_| !is_ordered),
            first_unacked: signed(pop_state.first_unacked()),
            is_lost: false,
            is_full: matches!(pop_state, PopQueueState::Ordinary(deliveries) if deliveries.is_full()),
            first: pop_state.all_unacked().next().map(|(offset, last)| UnackedMessage::new(offset, last)),
            worst: searched.min_by_key(|unacked| std::cmp::Reverse(unacked.failures)),
        })
    }
}
