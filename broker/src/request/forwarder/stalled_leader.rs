//! A leader whose disk hangs: how it finds the next leader itself, and how the others get away from it.
//!
//! A disk that hangs stalls the log. The other replicas elect another leader, and this one does not learn of it, although it still
//! serves its clients. So it asks the others where they serve theirs, and forwards to the one that leads. A follower does not wait
//! for the answers of a leader that another one has replaced.

use std::sync::Arc;
use std::time::Duration;

use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};

use super::Forwarder;
use crate::log::Leadership;

/// How often this replica asks while its log is stalled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a replica may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a leader that has handed over may take to answer what was forwarded to it. A healthy one needs a few milliseconds.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

impl Forwarder {
    /// Closes the connection to each leader that another one has replaced, at once if it went silent. What it has not answered then
    /// is repeated, or ends with an unknown outcome. Runs as long as the broker does.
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

    /// Returns when another broker than the one at this address is known to lead.
    pub(in crate::request) async fn until_replaced(&self, address: &str) {
        let mut leadership = self.log.leadership();
        while self.leader(&leadership.borrow_and_update()).is_none_or(|(_, leader)| leader == address) {
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    /// The term and the address of the leader, if one is known.
    fn leader(&self, leadership: &Leadership) -> Option<(u64, String)> {
        match leadership {
            Leadership::Follower { term, leader } => Some((*term, leader.clone()?)),
            Leadership::Leader { term } => Some((*term, self.own_address())),
            Leadership::Leaderless { .. } | Leadership::Slave => None,
        }
    }

    /// While this replica's log is stalled, asks the others who leads. Runs as long as the broker does.
    pub(in crate::request) async fn find_leader_while_stalled(self: Arc<Self>) {
        let Some(replica) = self.log.replica() else { return std::future::pending().await };
        loop {
            replica.wait_until_stalled().await;
            for address in replica.peer_addresses_if_stalled() {
                if let Some(term) = self.term_of_leader_at(&address).await {
                    replica.record_newer_leader(term, &address);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The term in which the replica at this address leads; `None` when it does not lead.
    async fn term_of_leader_at(&self, address: &str) -> Option<u64> {
        let mut command = RemotingCommand::request(RequestCode::RaftStatus);
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        let response = self.client.call(address, command, RESPONSE_TIMEOUT).await.ok()?;
        let status = RaftStatusBody::decode(&response.body).ok().filter(|status| status.ready)?;
        u64::try_from(status.term).ok()
    }
}
