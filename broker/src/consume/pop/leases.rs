//! Leases: the leader keeps a push consumer's messages invisible while that consumer sends heartbeats.
//!
//! [`LeaseRequest`] serves every kind of group. A gRPC *endpoint* (RocketMQ's proxy) sends it as HELD_MESSAGES for queues, and as
//! LITE_LEASES for lite topics. Endpoints of release 0.11.0 send both codes, and its leaders accept each only for its
//! own kind of group.
//!
//! Invariant: a heartbeat renews only deliveries whose arrival an endpoint has confirmed. Any other delivery ends with its
//! invisible time, because it may never have arrived (docs/design/consumers.md#leases-of-grpc-push-consumers).

use std::sync::Arc;

use disk::{Bug, planted};
use progress::{AckAction, LEASE_MS, LEASES_MAX, LeaseOwner, RENEW_MS_MAX, RETURN_DELAY_MS};
use protocol::Text;
use protocol::header::HeldMessagesRequestHeader;

use super::delivery_owner::{DeliveredMessage, DeliveryTracker};
use super::service::PopService;
use crate::error::BrokerError;
use crate::request::{self, Request, success};

/// [`LeaseAction::Revoke`] applies to deliveries this recent. After a longer outage the leases have expired anyway.
const REVOKE_WINDOW_MS: i64 = LEASE_MS + 5_000;
/// The request field that identifies the client's connection to a load-balancing proxy, if the proxy reports it.
pub(crate) const VIA_FIELD: &str = "via";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseAction {
    /// The deliveries in the body have reached the consumer.
    Confirm,
    /// The consumer has sent a heartbeat.
    Renew,
    /// The consumer's connection to a proxy broke, so its latest deliveries may be lost. They are not renewed again.
    Revoke,
    /// The consumer has shut down. Its messages may only have been prefetched, so most deliveries do not count as
    /// attempts (`shutdown_returns.rs`).
    Release,
    /// The deliveries in the body did not reach the consumer, which need not be a push consumer.
    Return,
}

impl LeaseAction {
    pub(crate) const FIELD: &str = "leaseAction";

    /// The value in [`Self::FIELD`].
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Confirm => "confirm",
            Self::Renew => "renew",
            Self::Revoke => "revoke",
            Self::Release => "release",
            Self::Return => "return",
        }
    }

    pub(crate) fn from_name(name: &str) -> Result<Self, BrokerError> {
        [Self::Confirm, Self::Renew, Self::Revoke, Self::Release, Self::Return]
            .into_iter()
            .find(|action| action.name() == name)
            .ok_or_else(|| BrokerError::Parameter {
                name: Self::FIELD,
                value: name.chars().take(64).collect(),
                allowed: "confirm, renew, revoke, release or return",
            })
    }
}

/// What an endpoint reports of one consumer's deliveries.
#[derive(Debug)]
pub(crate) struct LeaseRequest<'a, I> {
    pub(crate) group: &'a Text,
    pub(crate) client: &'a str,
    pub(crate) action: LeaseAction,
    /// The deliveries in the request's body.
    pub(crate) listed: I,
}

impl<I: Iterator<Item = DeliveredMessage>> LeaseRequest<'_, I> {
    /// Performs the action. A message for which it fails keeps its invisible time.
    pub(crate) fn serve<O: DeliveryTracker>(
        self,
        tracker: &Arc<O>,
        request: &Request,
    ) -> request::HandlerResult {
        let (Self { group, client, action, listed }, in_flight) = (self, tracker.in_flight());
        let (listed, lease_owner) = (listed.take(LEASES_MAX), LeaseOwner::from_client_id(Some(client)));
        let runtime = &tracker.dead_letters().writer.runtime;
        let via = request.command.ext_fields.get(VIA_FIELD).and_then(|via| via.parse().ok());
        let lease = |mut messages: Vec<DeliveredMessage>, ms, via| {
            messages.retain(|message| tracker.renew(message.to_ack_target(group), ms, lease_owner));
            in_flight.leases.lock().add(group, lease_owner, via, messages, runtime.now());
        };
        let ack = |message: DeliveredMessage, ack| tracker.apply_ack(message.to_ack_target(group), ack, drop);
        let started_at = in_flight.restart_counts.lock().touch(group, lease_owner, runtime.now());
        match action {
            LeaseAction::Confirm if planted(Bug::LeaseWithoutHeartbeat) => {
                lease(listed.collect(), RENEW_MS_MAX, via)
            }
            LeaseAction::Renew if planted(Bug::UnconfirmedRenewed) => {
                lease(tracker.leased_messages(group, client)?, LEASE_MS, via)
            }
            LeaseAction::Renew if planted(Bug::HeartbeatIgnored) => {}
            LeaseAction::Confirm => lease(listed.collect(), LEASE_MS, via),
            LeaseAction::Renew => {
                for via in via.map(Some).into_iter().chain([None]) {
                    let leased = in_flight.leases.lock().take(group, lease_owner, via, runtime.now());
                    lease(leased, LEASE_MS, via);
                }
            }
            LeaseAction::Revoke => {
                let since_ms = runtime.unix_ms() - REVOKE_WINDOW_MS;
                in_flight
                    .leases
                    .lock()
                    .revoke(group, lease_owner, |message| message.id.popped_ms >= since_ms);
            }
            LeaseAction::Release => {
                let leased = tracker.leased_messages(group, client)?;
                let actions =
                    in_flight.restart_counts.lock().release(group, &leased, started_at, runtime.now());
                leased.into_iter().zip(actions).for_each(|(message, returned)| ack(message, returned));
            }
            LeaseAction::Return => listed
                .filter(|message| !in_flight.attempts.lock().was_replayed(group, message.id.popped_ms))
                .for_each(|message| ack(message, AckAction::Suspend(RETURN_DELAY_MS))),
        }
        Ok(success())
    }
}

/// HELD_MESSAGES: the [`LeaseRequest`] of a POP group.
pub(super) fn held_messages(pop_service: &Arc<PopService>, request: &Request) -> request::HandlerResult {
    let HeldMessagesRequestHeader { consumer_group: group, held_by: client_id } = request.header()?;
    pop_service.check_leader_lease()?;
    let action =
        LeaseAction::from_name(request.command.ext_fields.get(LeaseAction::FIELD).unwrap_or_default())?;
    LeaseRequest {
        group: &group,
        client: &client_id,
        action,
        listed: DeliveredMessage::parse_all(request.body()),
    }
    .serve(pop_service, request)
}
