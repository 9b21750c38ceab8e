//! Handles a leader whose disk hangs.
//!
//! The hang stalls the log, so the old leader does not learn that the others have elected a new one, although it still
//! serves clients. It therefore polls their client ports and forwards to the new leader. Followers stop waiting for the
//! responses of a replaced leader.

use std::sync::Arc;
use std::time::Duration;

use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};

use super::Forwarder;
use crate::log::Leadership;

/// How often this replica polls while its log is stalled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a former leader may take to respond to forwarded requests after a transfer. A healthy one needs a few
/// milliseconds.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

impl Forwarder {
    /// Closes the connection to each replaced leader, at once if it was unresponsive. Its pending requests are retried,
    /// or end with an unknown outcome. Runs as long as the broker does.
    pub(in crate::request) async fn disconnect_replaced_leaders(self: Arc<Self>) {
        let mut leadership = self.log.leadership();
        let mut last = None;
        loop {
            let current = self.leader(&leadership.borrow_and_update());
            if let Some(current) = current
                && let Some((term, replaced)) = last.replace(current.clone())
                && replaced != current.1
            {
                if !self.log.replica().is_some_and(|replica| replica.leader_was_unresponsive(term)) {
                    tokio::time::sleep(DRAIN_TIMEOUT).await;
                }
                let leads_again =
                    self.leader(&leadership.borrow()).is_some_and(|(_, leader)| leader == replaced);
                if let Some(connection) = self.client.connected(&replaced).filter(|_| !leads_again) {
                    connection.close();
                }
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    pub(in crate::request) async fn wait_until_leader_replaced(&self, address: &str) {
        let mut leadership = self.log.leadership();
        while self.leader(&leadership.borrow_and_update()).is_none_or(|(_, leader)| leader == address) {
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    fn leader(&self, leadership: &Leadership) -> Option<(u64, String)> {
        match leadership {
            Leadership::Follower { term, leader } => Some((*term, leader.clone()?)),
            Leadership::Leader { term } => Some((*term, self.own_address())),
            Leadership::Leaderless { .. } | Leadership::Slave => None,
        }
    }

    /// While this replica's log is stalled, polls the others for the leader. Runs as long as the broker does.
    pub(in crate::request) async fn find_leader_while_stalled(self: Arc<Self>) {
        let Some(replica) = self.log.replica() else { return std::future::pending().await };
        loop {
            replica.wait_until_stalled().await;
            for address in replica.peer_addresses_if_stalled() {
                if let Some(term) = self.query_leader_term(&address).await {
                    replica.record_newer_leader(term, &address);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The term in which the replica at this address leads; `None` when it does not lead.
    async fn query_leader_term(&self, address: &str) -> Option<u64> {
        let mut command = RemotingCommand::request(RequestCode::RaftStatus);
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        let response = self.client.call(address, command, RESPONSE_TIMEOUT).await.ok()?;
        let status = RaftStatusBody::decode(&response.body).ok().filter(|status| status.ready)?;
        u64::try_from(status.term).ok()
    }
}
