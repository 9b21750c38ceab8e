//! The interface of the authentication and authorization check that each request passes first.

use std::fmt::Debug;
use std::net::IpAddr;

use futures_util::future::BoxFuture;
use protocol::RequestCode;

use super::forwarder::Forwarder;
use super::handler_spec::Request;
use crate::error::BrokerError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GuardDecision {
    /// The request may be served.
    Admitted,
    /// This replica's users may be outdated. The request has to wait, unchanged, and to be checked again.
    Undecided,
}

/// Decides which requests a client may make. A broker without authentication has none. It is a trait because the module `auth`,
/// which implements it, depends on `request`.
pub(crate) trait RequestGuard: Send + Sync + Debug {
    /// Admits a request, or returns the refusal. `is_served_here` returns whether the request needs no leader.
    /// `has_waited` means that the request has been undecided for so long that the leader's users are unlikely to arrive.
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
    /// position, or a light queue (RocketMQ's LMQ) of a message that it sends.
    fn check_topic(&self, request: &Request, topic: &str) -> Result<(), BrokerError>;

    /// Whether this user may send to a topic. Only such clients receive transaction checks for other producers of their
    /// group.
    fn may_send(&self, user: &str, host: IpAddr, topic: &str) -> bool;

    /// Whether the peer has authenticated as a replica of the Raft group; `None` if authentication is off.
    fn is_trusted_peer(&self, connection: u64) -> Option<bool>;

    fn closed(&self, connection: u64);
}
