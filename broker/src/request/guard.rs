//! The interface of the check that each request passes first.

use std::fmt::Debug;
use std::net::IpAddr;

use futures_util::future::BoxFuture;
use protocol::message::MessageView;
use protocol::{RequestCode, properties, topic};

use super::forwarder::Forwarder;
use super::handler_spec::Request;
use crate::error::BrokerError;

/// The outcome of a check that has not refused its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GuardDecision {
    /// The request may be served.
    Admitted,
    /// This replica's users may be outdated. The request has to wait, unchanged, and to be checked again.
    Undecided,
}

/// Decides which requests a client may make. A broker without authentication has none. This is a trait because the folder `auth`,
/// which implements it, uses this one.
pub(crate) trait RequestGuard: Send + Sync + Debug {
    /// Admits a request, or returns the reason against it. `is_served_here` returns whether the request needs no leader.
    /// `has_waited` says that it has been undecided for so long that the leader's users cannot be expected any more.
    fn check(
        &self,
        code: RequestCode,
        request: &Request,
        is_served_here: &dyn Fn() -> bool,
        has_waited: bool,
    ) -> Result<GuardDecision, BrokerError>;

    /// Waits until a check needs the leader's users, and tries to fetch them.
    fn refresh<'a>(&'a self, forwarder: &'a Forwarder) -> BoxFuture<'a, ()>;

    /// Checks that an admitted request may use a topic that its header does not name: that of a stored message which it names by its
    /// position, or a light queue of a message that it sends.
    fn check_topic(&self, request: &Request, topic: &str) -> Result<(), BrokerError>;

    /// Whether a client that has signed as this user may send to a topic. Only such a client is asked about messages that others
    /// of its group have sent there.
    fn may_send(&self, user: &str, host: IpAddr, topic: &str) -> bool;

    /// Whether the peer has proved to be a broker of the group; `None` where authentication is off.
    fn trusts(&self, connection: u64) -> Option<bool>;

    /// Forgets a closed connection.
    fn closed(&self, connection: u64);
}

impl Request {
    /// Checks that the client may read a stored message that the request names by its position. A handler that reads such a
    /// message calls this first: the topic of the message counts, not the one in the request.
    pub(crate) fn check_stored(&self, record: &[u8]) -> Result<(), BrokerError> {
        let Some(guard) = &self.guard else { return Ok(()) };
        guard.check_topic(self, topic_of(&MessageView::parse(record)?))
    }

    /// Checks that the client may send to a light queue.
    pub(crate) fn check_light_queue(&self, name: &str) -> Result<(), BrokerError> {
        self.guard.as_ref().map_or(Ok(()), |guard| guard.check_topic(self, name))
    }
}

/// The topic of a message. A message that waits for its time, or for the end of its transaction, is stored in an internal topic,
/// and its properties name the real one.
fn topic_of<'a>(message: &MessageView<'a>) -> &'a str {
    const INTERNAL_TOPICS: [&str; 4] =
        [topic::SCHEDULE, topic::TIMER, topic::TRANSACTION_HALF, topic::TRANSACTION_CHECK_MAX_TIME];
    let real = message.property(properties::REAL_TOPIC).filter(|_| INTERNAL_TOPICS.contains(&message.topic));
    real.unwrap_or(message.topic)
}
