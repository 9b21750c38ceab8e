//! Tracks the receives of push consumers behind nginx, where the gRPC endpoint cannot tell whether a response arrived
//! (docs/design/consumers.md#leases-of-grpc-push-consumers).

use std::sync::Arc;
use std::time::{Duration, Instant};

use progress::{LeaseOwner, ReceiveId};
use protocol::RemotingCommand;

use super::delivery_owner::InFlightState;

/// The pop's field with a [`ProxiedCall`]. It carries an age in ms, because endpoints and leaders share no clock.
const RECEIVE_FIELD: &str = "receive";
/// A response field: the consumer has abandoned the receive, so the endpoint must not confirm that the messages arrived.
pub(crate) const SUPERSEDED_FIELD: &str = "superseded";

/// A receive as its endpoint knows it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProxiedCall {
    /// A hash of the broker name and queue id that the call names.
    pub(crate) assignment: u64,
    /// A random id.
    pub(crate) number: u64,
    pub(crate) started_at: Instant,
}

impl ProxiedCall {
    pub(crate) fn annotate(&self, pop: RemotingCommand, now: Instant) -> RemotingCommand {
        let age_ms = now.saturating_duration_since(self.started_at).as_millis();
        pop.with_ext(RECEIVE_FIELD, &format!("{} {} {age_ms}", self.assignment, self.number))
    }

    fn from_request(pop: &RemotingCommand, now: Instant) -> Option<Self> {
        let mut words = pop.ext_fields.get(RECEIVE_FIELD)?.split(' ').map(|word| word.parse::<u64>().ok());
        let (assignment, number, age_ms) = (words.next()??, words.next()??, words.next()??);
        Some(Self { assignment, number, started_at: now.checked_sub(Duration::from_millis(age_ms))? })
    }
}

/// A proxied receive as the leader tracks it.
#[derive(Debug)]
pub(crate) struct ProxiedReceive {
    in_flight: Arc<InFlightState>,
    id: ReceiveId,
}

impl ProxiedReceive {
    /// Registers a pop's receive; `None` if the pop names none.
    pub(crate) fn register(
        in_flight: &Arc<InFlightState>,
        pop: &RemotingCommand,
        group: &str,
        topic: &str,
        client: &str,
        now: Instant,
    ) -> Option<Self> {
        let ProxiedCall { assignment, number, started_at } = ProxiedCall::from_request(pop, now)?;
        let id = ReceiveId::new(group, topic, LeaseOwner::from_client_id(Some(client)), assignment, number);
        in_flight.proxied_receives.lock().add(id, started_at);
        Some(Self { in_flight: Arc::clone(in_flight), id })
    }

    /// Whether the consumer has started its next receive.
    pub(crate) fn is_superseded(&self) -> bool {
        self.in_flight.proxied_receives.lock().is_superseded(self.id)
    }
}
