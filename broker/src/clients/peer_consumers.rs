//! When a replica starts, copies the members and subscriptions of all consumer groups from the other replicas, its peers
//! (docs/design/replication.md#requests-in-flight). A consumer may need a minute to find the replica in its route and
//! send it a heartbeat. A replica that was paused or partitioned has the same gap, so a new leader copies from the
//! former leader.
//!
//! Invariant: a peer that is down delays readiness by at most one timeout. All copies expire `channelExpiredTimeout`
//! after this replica started or last became the leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::body::{Body, ConsumerConnection};
use protocol::header::GetConsumerConnectionListRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::Instant;

use super::copied_groups::{HEARTBEAT_TIMEOUT, PeerMemberList};
use super::manager::Clients;
use crate::config::LiveConfig;
use crate::log::raft::RaftReplica;
use crate::log::{BrokerLog, Leadership};
use crate::metadata::consumer_group::GroupTable;
use crate::request::ReplicaClient;

/// A GET_CONSUMER_CONNECTION_LIST field: also list the receiver's copied members, so that they survive a rolling restart.
pub(super) const WITH_COPIES: &str = "withCopies";
/// In a [`WITH_COPIES`] response: the members have different filters, and `filterChangeWaitSeconds` has not elapsed.
pub(super) const FILTER_CHANGES: &str = "filterChanges";
/// In a [`WITH_COPIES`] response: how many members at the end of the list are copies.
pub(super) const COPY_COUNT: &str = "copyCount";

const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the copies are compared with the peers' lists.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a peer's list while a consumer's request waits for it.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
const IN_FLIGHT_MAX: usize = 256;

/// Keeps one replica's copied members in sync with its peers.
pub(crate) struct PeerConsumers {
    pub(crate) clients: Arc<Clients>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) replicas: Arc<ReplicaClient>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
    /// The previous leader, until this replica leads and has copied all groups from it.
    pub(crate) former_leader: Mutex<Option<String>>,
}

impl PeerConsumers {
    /// Copies the peers' members, and keeps the copies in sync until none is left.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(replica) = self.log.replica() else { return };
        self.clients.prepare_peer_copy();
        self.wait_until_caught_up(replica).await;
        let mut unsynced = BTreeSet::from_iter(replica.peer_client_addresses());
        loop {
            let keep_copies = async {
                let lifetime = self.config.get().broker.channel_expired_timeout.duration();
                let _ = tokio::time::timeout(
                    lifetime,
                    self.sync_loop(replica.peer_client_addresses(), &mut unsynced),
                )
                .await;
                unsynced.clear();
                self.clients.remove_all_copied_members();
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = keep_copies => {}
                () = self.copy_former_leader() => {}
            }
        }
    }

    /// Waits until this replica replaces a leader, then copies from that leader. There is no retry, because a later
    /// response would be stale.
    async fn copy_former_leader(&self) {
        let mut leadership = self.log.leadership();
        let former = loop {
            let current = leadership.borrow_and_update().clone();
            let former = self.former_leader.lock().clone();
            match (current, former) {
                (Leadership::Leader { .. }, Some(former)) => break former,
                (Leadership::Follower { leader, .. }, _) => *self.former_leader.lock() = leader,
                _ => {}
            }
            leadership.changed().await.expect("the log owns the channel's sender");
        };
        let all = self.groups.read().names();
        self.copy(&former, &all).await;
        *self.former_leader.lock() = None;
    }

    /// Updates the copies of one group. A peer may just have notified its members that one of them has left.
    pub(super) async fn refresh(&self, group: &str) {
        let has_copies = self.clients.read().copied.get(group).is_some();
        let peers = match self.log.replica() {
            Some(replica) if has_copies => replica.peer_client_addresses(),
            _ => Vec::from_iter(self.former_leader.lock().clone()),
        };
        join_all(peers.iter().map(|peer| self.copy_group(peer, group, REFRESH_TIMEOUT))).await;
    }

    /// Waits for the log to be applied, because it supplies the group names and peer addresses.
    async fn wait_until_caught_up(&self, replica: &RaftReplica) {
        while !self.log.is_leader() && replica.rolling_restart_blocker().await.is_some() {
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        let mut status = replica.status();
        let target = status.last;
        while status.applied < target.min(status.last) {
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            status = replica.status();
        }
    }

    /// `unsynced` has the peers that have yet to list all groups once.
    async fn sync_loop(&self, peers: Vec<String>, unsynced: &mut BTreeSet<String>) {
        let all = self.groups.read().names();
        let mut all_reachable_since = Instant::now();
        loop {
            let copied = self.clients.read().copied.names();
            let groups_for = |peer| if unsynced.contains(peer) { &all } else { &copied };
            let responded = join_all(peers.iter().map(|peer| self.copy(peer, groups_for(peer)))).await;
            unsynced.retain(|unsynced| {
                peers.iter().zip(&responded).any(|(peer, has_responded)| peer == unsynced && !has_responded)
            });
            self.clients.mark_peer_members_copied();
            // Only the leader sees offset commits, and any peer may get the heartbeats. Followers drop their copies
            // after the leader does.
            if !self.log.is_leader() || responded.contains(&false) {
                all_reachable_since = Instant::now();
            } else if all_reachable_since.elapsed() >= HEARTBEAT_TIMEOUT {
                self.clients.remove_idle_copied_members();
            }
            if unsynced.is_empty() && self.clients.read().copied.names().is_empty() {
                return;
            }
            tokio::time::sleep(SYNC_INTERVAL).await;
        }
    }

    /// Returns false as soon as the peer is unavailable.
    async fn copy(&self, peer: &str, groups: &[String]) -> bool {
        // Probe the peer with a single request first.
        let (first, rest) = groups.split_at(groups.len().min(1));
        for groups in std::iter::once(first).chain(rest.chunks(IN_FLIGHT_MAX)) {
            let requests = groups.iter().map(|group| self.copy_group(peer, group, RESPONSE_TIMEOUT));
            if join_all(requests).await.contains(&false) {
                return false;
            }
        }
        true
    }

    /// Returns false if the peer is unavailable.
    async fn copy_group(&self, peer: &str, group: &str, timeout: Duration) -> bool {
        let header = GetConsumerConnectionListRequestHeader { consumer_group: group.into() };
        let command = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
        let Some(response) =
            self.replicas.call_one(peer, command.with_ext(WITH_COPIES, "true"), timeout).await
        else {
            return false;
        };
        let list = match response.response_code() {
            Some(ResponseCode::Success) => ConsumerConnection::decode(&response.body).ok(),
            Some(ResponseCode::ConsumerNotOnline) => Some(ConsumerConnection::default()),
            Some(ResponseCode::ServiceNotAvailable | ResponseCode::SystemBusy) => return false,
            _ => None,
        };
        let copy_count =
            response.ext_fields.get(COPY_COUNT).and_then(|count| count.parse().ok()).unwrap_or(0);
        let is_changing_filter = response.ext_fields.contains(FILTER_CHANGES);
        match list {
            Some(list) => self.clients.apply_peer_list(
                group,
                peer,
                PeerMemberList { list, copy_count, is_changing_filter },
            ),
            None => tracing::warn!(
                peer,
                group,
                code = response.code,
                "failed to copy a consumer group's members from a peer"
            ),
        }
        true
    }
}
