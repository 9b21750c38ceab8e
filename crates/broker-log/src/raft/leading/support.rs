//! A follower supports its leader only while that leader responds on its client port (docs/adr/0030). A leader's log has a thread of
//! its own, whose heartbeats go on while the network threads hang.
//!
//! Always true: a follower withdraws its support only while a majority of the voters complain of the same leader. A follower complains
//! only if it could serve itself, and gets a response from another voter's client port.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use net::Network;
use protocol::{RemotingCommand, RequestCode, own_fields};
use raft_log::Status;
use raft_rules::{Quorum, Rank, rank};
use remoting::{ClientConfig, NoRequests, RemotingClient, RemotingError};

use crate::raft::members::questions::Question;
use crate::raft::replica::RaftReplica;

/// How often a follower probes its leader, and how long other probes and questions may take.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a leader may take to respond, plus four syncs. Clients have given up by then.
const PATIENCE: Duration = Duration::from_secs(4);
/// The pause after a refused connection, and between two counts of the complaints.
const AGAIN_AFTER: Duration = Duration::from_millis(250);

struct Supporter {
    replica: Arc<RaftReplica>,
    client: RemotingClient,
}

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_probing(replica: Arc<RaftReplica>, network: Network) {
    let client = RemotingClient::new(ClientConfig::default(), network, Arc::new(NoRequests));
    let supporter = Supporter { replica, client };
    let Supporter { replica, .. } = &supporter;
    let mut status = replica.log.status();
    loop {
        replica.runtime.grid().sleep(PERIOD).await;
        let deposed = *replica.succession.deposed.lock();
        if let Some(node) = deposed
            && supporter.responds(node, PERIOD).await
        {
            *replica.succession.deposed.lock() = None;
        }
        let followed = |status: &Status| {
            let leader = status.leader.filter(|leader| *leader != replica.number)?;
            (!status.is_standby(replica.number)).then_some((status.term, leader))
        };
        let Some((term, leader)) = followed(&status.borrow()) else { continue };
        tokio::select! {
            biased;
            () = async { drop(status.wait_for(|status| followed(status) != Some((term, leader))).await) } => {}
            () = supporter.probe_leader(term, leader) => {}
        }
        *replica.succession.complaint.lock() = None;
        replica.log.set_unsupported_term(None);
    }
}

impl Supporter {
    /// Returns when the leader responds.
    async fn probe_leader(&self, term: u64, leader: u64) {
        let patience = PATIENCE + self.replica.log.sync_time() * 4;
        if self.replica.addresses.of(leader).is_none() {
            return;
        }
        // The first probe also fails if this process was paused, or if a firewall has forgotten its connection.
        if self.responds(leader, patience).await || self.responds(leader, PERIOD).await {
            return;
        }
        let until_response = async { while !self.responds(leader, patience).await {} };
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
            let voters = replica.members(|member| member.is_voter);
            let others = || voters.iter().copied().filter(|node| ![leader, replica.number].contains(node));
            let reaches_another =
                join_all(others().map(|node| self.responds(node, PERIOD))).await.contains(&true);
            let can_serve = rank(replica.log.obstacle(), false) >= Rank::Unhealthy;
            let complaint =
                (reaches_another && can_serve && voters.contains(&replica.number)).then_some(term);
            *replica.succession.complaint.lock() = complaint;
            let answers =
                join_all(others().map(|node| replica.ask::<u64>(node, Question::Complaint, PERIOD))).await;
            let agreeing = answers.into_iter().filter(|answer| *answer == complaint).count();
            let unsupported = complaint.filter(|_| Quorum::of(voters.len()).is_met_by(1 + agreeing));
            replica.log.set_unsupported_term(unsupported);
            if unsupported.is_some() && !std::mem::replace(&mut is_logged, true) {
                *replica.succession.deposed.lock() = Some(leader);
                tracing::warn!(
                    "a majority gets no response from the client port of its leader n{leader}, and elects another one. Check that \
                     replica's process, its brokerIP1 and the firewall"
                );
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }

    /// Whether a network thread of this member shows itself in time. A member that could not announce its address does not.
    async fn responds(&self, node: u64, within: Duration) -> bool {
        let Some(address) = self.replica.addresses.of(node) else { return false };
        // This request needs no user, and counts in no metric.
        let probe =
            RemotingCommand::request(RequestCode::Ready).with_ext(own_fields::PASSES_SIGNATURES, "true");
        let until_response = async {
            while !is_sign_of_life(&self.client.call(&address, probe.clone(), within).await) {
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        };
        let responds = tokio::time::timeout(within, until_response).await.is_ok();
        self.client.connected(&address).filter(|_| !responds).inspect(|connection| connection.close());
        responds
    }
}

/// A broker that starts, or has all the connections that it allows, closes a new one.
fn is_sign_of_life(outcome: &Result<RemotingCommand, RemotingError>) -> bool {
    match outcome {
        Ok(_) | Err(RemotingError::Closed { .. }) => true,
        Err(RemotingError::Connect { source, .. }) => {
            matches!(source.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
        }
        Err(_) => false,
    }
}
