//! Followers probe their leader's client port, and depose an unresponsive leader
//! (docs/design/replication.md#who-should-lead). Raft cannot detect this: the log's own thread keeps sending heartbeats
//! while the network threads hang.
//!
//! Invariant: a follower rejects its leader only while a majority of the voters *complain*: they report it unresponsive.
//! A follower complains only if it could serve itself, and can reach another voter's client port.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use net::Network;
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use raft_log::Status;
use raft_rules::{LeaderRank, Quorum, rank};
use remoting::{ClientConfig, DiscardingHandler, RemotingClient, RemotingError};

use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;

/// How often a follower probes its leader; also the timeout of other probes and queries.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a leader probe, plus four times the local disk's sync latency. Clients have timed out by then.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay after a refused connection, and between polls for complaints.
const RETRY_DELAY: Duration = Duration::from_millis(250);

struct LeaderProber {
    replica: Arc<RaftReplica>,
    client: RemotingClient,
}

pub(in crate::raft) async fn run_leader_probe(replica: Arc<RaftReplica>, network: Network) {
    let client = RemotingClient::new(ClientConfig::default(), network, Arc::new(DiscardingHandler));
    let prober = LeaderProber { replica, client };
    let LeaderProber { replica, .. } = &prober;
    let mut status = replica.log.status();
    loop {
        replica.runtime.aligned_timer().sleep(PROBE_INTERVAL).await;
        let deposed_leader = *replica.succession.deposed_leader.lock();
        if let Some(node) = deposed_leader
            && prober.probe(node, PROBE_INTERVAL).await
        {
            *replica.succession.deposed_leader.lock() = None;
        }
        let followed = |status: &Status| {
            let leader = status.leader.filter(|leader| *leader != replica.node_id)?;
            (!status.is_standby(replica.node_id)).then_some((status.term, leader))
        };
        let Some((term, leader)) = followed(&status.borrow()) else { continue };
        tokio::select! {
            biased;
            () = async { drop(status.wait_for(|status| followed(status) != Some((term, leader))).await) } => {}
            () = prober.probe_leader(term, leader) => {}
        }
        *replica.succession.unresponsive_leader_term.lock() = None;
        replica.log.reject_leader_of_term(None);
    }
}

impl LeaderProber {
    /// Returns when the leader responds.
    async fn probe_leader(&self, term: u64, leader: u64) {
        let leader_timeout = LEADER_TIMEOUT + self.replica.log.sync_time() * 4;
        if self.replica.addresses.get(leader).is_none() {
            return;
        }
        // Probe twice: the first also fails if this process was paused, or a firewall has dropped the connection.
        if self.probe(leader, leader_timeout).await || self.probe(leader, PROBE_INTERVAL).await {
            return;
        }
        let until_response = async { while !self.probe(leader, leader_timeout).await {} };
        tokio::select! {
            biased;
            () = until_response => {}
            never = self.complain(term, leader) => match never {},
        }
    }

    async fn complain(&self, term: u64, leader: u64) -> Infallible {
        let replica = &self.replica;
        let mut is_logged = false;
        loop {
            let voters = replica.member_ids(|member| member.is_voter);
            let others = || voters.iter().copied().filter(|node| ![leader, replica.node_id].contains(node));
            let reaches_another =
                join_all(others().map(|node| self.probe(node, PROBE_INTERVAL))).await.contains(&true);
            // An obstacle is a reason not to lead. An `Unhealthy` replica, such as one with a slow disk, can still serve.
            let can_serve = rank(replica.log.obstacle(), /* is_preferred */ false) >= LeaderRank::Unhealthy;
            let complaint =
                (reaches_another && can_serve && voters.contains(&replica.node_id)).then_some(term);
            *replica.succession.unresponsive_leader_term.lock() = complaint;
            let responses = join_all(
                others()
                    .map(|node| replica.query_member::<u64>(node, MemberRequest::Complaint, PROBE_INTERVAL)),
            )
            .await;
            let agreeing = responses.into_iter().filter(|response| *response == complaint).count();
            let rejected_term =
                complaint.filter(|_| Quorum::for_voters(voters.len()).is_met_by(1 + agreeing));
            replica.log.reject_leader_of_term(rejected_term);
            if rejected_term.is_some() && !std::mem::replace(&mut is_logged, true) {
                *replica.succession.deposed_leader.lock() = Some(leader);
                tracing::warn!(
                    "a majority gets no response from the client port of its leader n{leader}, and elects a new leader. Check that \
                     replica's process, its brokerIP1 and the firewall"
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Whether a network thread of this member responds in time. False if it has announced no address.
    async fn probe(&self, node: u64, timeout: Duration) -> bool {
        let Some(address) = self.replica.addresses.get(node) else { return false };
        // With this field, the request needs no authentication, and counts in no metric.
        let probe = RemotingCommand::request(RequestCode::Ready)
            .with_ext(trireme_fields::FORWARDS_SIGNATURES, "true");
        let until_response = async {
            while !shows_liveness(&self.client.call(&address, probe.clone(), timeout).await) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let is_responsive = tokio::time::timeout(timeout, until_response).await.is_ok();
        self.client.connected(&address).filter(|_| !is_responsive).inspect(|connection| connection.close());
        is_responsive
    }
}

/// A closed connection counts as alive: a broker closes new ones while it starts, or at its connection limit.
fn shows_liveness(outcome: &Result<RemotingCommand, RemotingError>) -> bool {
    match outcome {
        Ok(_) | Err(RemotingError::Closed { .. }) => true,
        Err(RemotingError::Connect { source, .. }) => {
            matches!(source.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
        }
        Err(_) => false,
    }
}
