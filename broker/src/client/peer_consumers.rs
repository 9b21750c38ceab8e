//! A replica that starts copies the members and subscriptions of all consumer groups from its peers (docs/adr/0075). A consumer
//! may need a minute to find the replica in its route and send it a heartbeat.
//!
//! Always true: a peer that is down delays readiness by one timeout at most. No copy outlives `channelExpiredTimeout`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::body::{Body, ConsumerConnection};
use protocol::header::GetConsumerConnectionListRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use super::clients::Clients;
use crate::config::LiveConfig;
use crate::consumer_group::GroupTable;
use crate::log::BrokerLog;
use crate::log::raft::RaftReplica;
use crate::request::OtherReplicas;

/// In GET_CONSUMER_CONNECTION_LIST: the list is to include the receiver's copies, so that they outlast a quick rolling restart.
pub(super) const WITH_COPIES: &str = "withCopies";

/// How often a replica that starts checks whether it has caught up.
const CATCH_UP_PERIOD: Duration = Duration::from_millis(20);
/// How often the copies are compared with the peers' lists.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a peer may take to list a group.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The same while a consumer waits.
const REFRESH_WITHIN: Duration = Duration::from_millis(250);
/// The most requests in flight to one peer.
const IN_FLIGHT_MAX: usize = 256;

/// Keeps the copies of one replica.
pub(crate) struct PeerConsumers {
    pub(crate) clients: Arc<Clients>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) replicas: Arc<OtherReplicas>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
}

impl PeerConsumers {
    /// Makes the copies, and follows the peers until none is left.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(replica) = self.log.replica() else { return };
        self.until_caught_up(replica).await;
        let lifetime = self.config.get().broker.channel_expired_timeout.duration();
        let _ = tokio::time::timeout(lifetime, self.follow(replica.others())).await;
        self.clients.drop_copies();
    }

    /// Updates the copies of one group. A peer may just have notified its members that one of them has left.
    pub(super) async fn refresh(&self, group: &str) {
        let has_copies = self.clients.read().copied.get(group).is_some();
        if has_copies {
            let peers = self.log.replica().map(RaftReplica::others).unwrap_or_default();
            join_all(peers.iter().map(|peer| self.copy_group(peer, group, REFRESH_WITHIN))).await;
        }
    }

    /// The names of the groups and the addresses of the peers come from the log.
    async fn until_caught_up(&self, replica: &RaftReplica) {
        while !self.log.is_leader() && replica.lacks_for_restart().await.is_some() {
            tokio::time::sleep(CATCH_UP_PERIOD).await;
        }
        let mut status = replica.status();
        let wanted = status.last;
        while status.applied < wanted.min(status.last) {
            tokio::time::sleep(CATCH_UP_PERIOD).await;
            status = replica.status();
        }
    }

    async fn follow(&self, peers: Vec<String>) {
        let all = self.groups.read().names();
        // The peers that have listed all groups once.
        let mut complete = BTreeSet::new();
        loop {
            let copied = self.clients.read().copied.names();
            let groups_for = |peer| if complete.contains(peer) { &copied } else { &all };
            let answered = join_all(peers.iter().map(|peer| self.copy(peer, groups_for(peer)))).await;
            complete.extend(peers.iter().zip(answered).filter(|(_, has)| *has).map(|(peer, _)| peer.clone()));
            self.clients.note_copied();
            if complete.len() == peers.len() && self.clients.read().copied.names().is_empty() {
                return;
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Returns false as soon as the peer is unavailable.
    async fn copy(&self, peer: &str, groups: &[String]) -> bool {
        // One request finds out whether the peer can be reached.
        let (first, rest) = groups.split_at(groups.len().min(1));
        for groups in std::iter::once(first).chain(rest.chunks(IN_FLIGHT_MAX)) {
            let asked = groups.iter().map(|group| self.copy_group(peer, group, ANSWER_WITHIN));
            if join_all(asked).await.contains(&false) {
                return false;
            }
        }
        true
    }

    /// Returns false if the peer is unavailable.
    async fn copy_group(&self, peer: &str, group: &str, within: Duration) -> bool {
        let header = GetConsumerConnectionListRequestHeader { consumer_group: group.into() };
        let command = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
        let Some(answer) = self.replicas.ask_one(peer, command.with_ext(WITH_COPIES, "true"), within).await
        else {
            return false;
        };
        let list = match answer.response_code() {
            Some(ResponseCode::Success) => ConsumerConnection::decode(&answer.body).ok(),
            Some(ResponseCode::ConsumerNotOnline) => Some(ConsumerConnection::default()),
            Some(ResponseCode::ServiceNotAvailable | ResponseCode::SystemBusy) => return false,
            _ => None,
        };
        match list {
            Some(list) => self.clients.copy(group, peer, list),
            None => tracing::warn!(
                peer,
                group,
                code = answer.code,
                "failed to copy a consumer group's members from a peer"
            ),
        }
        true
    }
}
