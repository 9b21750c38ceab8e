//! The admission gate for requests of all protocols: decides whether a request may be served, and by which broker.
//!
//! Invariant: a request that needs the latest state is served only after a *fence* (a read barrier) confirms that this broker
//! still leads. A leader whose lease has expired serves only what a follower would; other requests wait for the lease or the
//! next leader.

use std::sync::Arc;

use tokio::sync::oneshot::{self, error::TryRecvError};

use super::guard::{GuardDecision, RequestGuard};
use super::handler_spec::{Access, FollowerPolicy, HandlerSpec, Request};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::raft::RaftReplica;
use crate::log::{BrokerLog, Leadership, LogError, OnApplied};

pub(crate) struct RequestGate {
    pub(super) broker: Arc<str>,
    pub(super) config: Arc<LiveConfig>,
    pub(super) log: Arc<dyn BrokerLog>,
    /// Authenticates and authorizes. It cannot decide while this replica's users may be outdated.
    pub(super) guard: Option<Arc<dyn RequestGuard>>,
}

#[derive(Debug)]
pub(crate) enum ServedBy {
    /// This broker.
    Here,
    /// This broker, if the fence confirms that it still leads. Otherwise the leader: nothing was read yet.
    HereAfterFence(oneshot::Receiver<Result<(), LogError>>),
    /// The leader.
    Leader,
}

impl RequestGate {
    /// Decides who serves a request, or returns the reason why no broker does. Returns `None` if the guard cannot decide yet.
    pub(crate) fn admit(
        &self,
        spec: &HandlerSpec,
        request: &Request,
        has_waited: bool,
    ) -> Result<Option<ServedBy>, BrokerError> {
        if let Some(guard) = &self.guard
            && guard.check(spec.code, request, &|| self.follower_serves(spec, request), has_waited)?
                == GuardDecision::Undecided
        {
            return Ok(None);
        }
        self.check_broker_name(spec, request)?;
        Ok(Some(self.served_by(spec, request)))
    }

    /// Refuses a request that a group address (a load balancer's) routed to the wrong Raft group, where its offsets would refer
    /// to other messages. Without a group address any broker name is served, as in RocketMQ.
    fn check_broker_name(&self, spec: &HandlerSpec, request: &Request) -> Result<(), BrokerError> {
        let broker_name_check =
            spec.broker_name_check.filter(|_| self.config.get().has_shared_client_address());
        match broker_name_check.and_then(|find_other| find_other(request, &self.broker)) {
            Some(other) => Err(BrokerError::Parameter {
                name: "broker name",
                value: other.chars().take(64).collect(),
                allowed: "the name of the Raft group at this address. Correct raftGroupAddress, or its load balancer",
            }),
            None => Ok(()),
        }
    }

    pub(super) fn served_by(&self, spec: &HandlerSpec, request: &Request) -> ServedBy {
        if self.log.has_lease() {
            // Without a Raft group the fence completes at once.
            return match self.log.replica() {
                _ if !spec.is_fenced => ServedBy::Here,
                Some(replica) if spec.access == Access::Read => start_fence(|done| replica.fence_read(done)),
                _ => start_fence(|done| self.log.fence(done)),
            };
        }
        if self.follower_serves(spec, request) { ServedBy::Here } else { ServedBy::Leader }
    }

    fn follower_serves(&self, spec: &HandlerSpec, request: &Request) -> bool {
        match &spec.follower {
            FollowerPolicy::Serves => true,
            // A replica is readable unless its state may have diverged from the group's.
            FollowerPolicy::ServesIf(has_data) => {
                (self.log.replica().is_none_or(RaftReplica::is_readable) && has_data(request))
                    || self.is_slave()
            }
            // A slave serves what it can from its copy, and its log refuses the rest.
            FollowerPolicy::Forwards => self.is_slave(),
        }
    }

    fn is_slave(&self) -> bool {
        *self.log.leadership().borrow() == Leadership::Slave
    }
}

/// Starts a fence, and checks whether its outcome is known at once.
fn start_fence(fence: impl FnOnce(OnApplied)) -> ServedBy {
    let (sender, mut result) = oneshot::channel();
    fence(Box::new(move |result| drop(sender.send(result))));
    // A receiver that has returned its value, or lost its sender, must not be awaited again.
    match result.try_recv() {
        Ok(Ok(())) => ServedBy::Here,
        Ok(Err(_)) | Err(TryRecvError::Closed) => ServedBy::Leader,
        Err(TryRecvError::Empty) => ServedBy::HereAfterFence(result),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Found by jepsen (raft, log, partition-elected): a read during the loss of the leadership ended with a panic.
    #[tokio::test]
    async fn a_fence_that_is_refused_at_once_is_not_waited_for() {
        let refused = || Err(LogError::NotLeader { leader: None });
        assert_matches!(start_fence(|done| done(Ok(()))), ServedBy::Here);
        assert_matches!(start_fence(|done| done(refused())), ServedBy::Leader);
        assert_matches!(start_fence(drop), ServedBy::Leader);
        let mut later = None;
        let ServedBy::HereAfterFence(result) = start_fence(|done| later = Some(done)) else {
            panic!("nothing is known yet")
        };
        later.expect("kept")(Ok(()));
        assert!(result.await.expect("answered").is_ok());
    }
}
