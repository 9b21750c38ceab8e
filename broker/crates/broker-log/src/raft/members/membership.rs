//! Operator commands: the group's status, membership changes and leadership transfer.

use std::time::Duration;

use protocol::body::{RaftPeerStatus, RaftStatusBody};
use raft_log::{GroupError, Role};
use raft_rules::{GroupIdentity, TransferReason, rank};

use super::replica_addresses::AddressChange;
use crate::raft::RaftReplica;
use crate::raft::integrity::{IntegrityState, IntegrityStatus};
use crate::raft::version::version_table::version_max;
use crate::state::Change;
use crate::{BrokerLog, Leadership, LogError, OperationError, ReplicaError, commit_changes};

/// How long to wait for the election after a leadership transfer.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a change of members is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a new member to become a voter. `mqadmin` times out after ten seconds.
const ADD_MEMBER_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long in-flight entries may take to reach a follower that keeps up.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_millis(500);
/// A standby (a permanent learner) that lags by more has not caught up.
const STANDBY_LAG_MAX: Duration = Duration::from_secs(2);
const CATCHING_UP: &str = "is still catching up with its leader";

impl RaftReplica {
    /// The progress of this replica, and what it knows of the others.
    pub fn status(&self) -> RaftStatusBody {
        let status = self.log.status().borrow().clone();
        let index = |index: Option<u64>| index.and_then(|index| i64::try_from(index).ok()).unwrap_or(-1);
        let signed = |position: u64| i64::try_from(position).unwrap_or(i64::MAX);
        let name = |number: u64| format!("n{number}");
        let behind = |index: u64| signed(self.log.bytes_after(index));
        let peer = |peer: &raft_log::PeerStatus| RaftPeerStatus {
            address: peer.address.clone(),
            alive: peer.is_alive.map_or("", |is_alive| if is_alive { "yes" } else { "no" }).to_owned(),
            behind_bytes: peer.matched.map_or(-1, behind),
            broker_address: self.addresses.get(peer.node).unwrap_or_default(),
            is_standby: peer.is_standby,
            is_voter: peer.is_voter,
            matched: index(peer.matched),
            node: name(peer.node),
        };
        let (applied, applied_position) = self.log.applied();
        let (last, committed) = with_applied(status.last, status.committed, applied);
        let (integrity, identity) = (self.integrity(), self.group_identity());
        let lag = status.is_standby(self.node_id).then(|| self.log.lag());
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let cause = self.refresh_leader_obstacles();
        let obstacle = if self.leader_state.is_serving() { cause } else { self.log.obstacle() };
        RaftStatusBody {
            applied: index(applied),
            applied_position: signed(applied_position),
            committed: index(committed),
            digest: integrity.digest.map(|(_, hash)| format!("{hash:016x}")).unwrap_or_default(),
            digest_index: index(integrity.digest.map(|(index, _)| index)),
            first_position: signed(status.first_position),
            generation: signed(identity.generation),
            group: self.group_name.clone(),
            group_id: if identity.id == 0 { String::new() } else { format!("{:016x}", identity.id) },
            group_version: self.group_version().0.into(),
            group_version_max: version_max(&self.config.get().raft).0.into(),
            lag_millis: lag.map_or(0, |lag| lag.behind.map_or(-1, millis)),
            last: index(last),
            last_position: signed(status.last_position.max(applied_position)),
            leader: status.leader.map(name).unwrap_or_default(),
            leader_silence_millis: lag.map_or(0, |lag| millis(lag.leader_idle_time)),
            needs: self.required_action().unwrap_or_default(),
            node: name(self.node_id),
            obstacle: obstacle.map(|obstacle| obstacle.to_string()).unwrap_or_default(),
            on_probation: status.is_vote_suspended,
            peers: status.peers.iter().map(peer).collect(),
            rank: rank(obstacle, self.preferred_leaders().contains(&self.node_id)).to_string(),
            ready: self.has_lease(),
            rebuilds: signed(integrity.rebuilds),
            role: match status.role {
                Role::Leader => "LEADER",
                Role::Follower => "FOLLOWER",
                Role::Candidate => "CANDIDATE",
                Role::Learner if lag.is_some() => "STANDBY",
                Role::Learner => "LEARNER",
                Role::Stopped => "STOPPED",
            }
            .to_owned(),
            state: match integrity.state {
                IntegrityState::Unchecked | IntegrityState::Consistent if self.missing_bytes() > 0 => {
                    "incomplete"
                }
                IntegrityState::Unchecked => "unchecked",
                IntegrityState::Consistent => "consistent",
                IntegrityState::Disputed => "disputed",
                IntegrityState::Diverged => "diverged",
            }
            .to_owned(),
            term: i64::try_from(status.term).unwrap_or(i64::MAX),
        }
    }

    /// By how much this machine's clock is ahead of the group's time; 0 if it is right.
    pub fn clock_ahead_ms(&self) -> i64 {
        self.clock.ahead_ms()
    }

    /// Whether this replica's queues and metadata match the others', by their digests.
    pub fn integrity(&self) -> IntegrityStatus {
        self.applier.integrity.status()
    }

    /// Why a rolling restart must wait for this replica; `None` if it need not.
    ///
    /// A follower knows how many entries it lags, but not their size. So it waits briefly for the leader's current
    /// entries, to show that they are small.
    pub async fn rolling_restart_blocker(&self) -> Option<&'static str> {
        if let Some(blocker) = self.known_rolling_restart_blocker() {
            return Some(blocker);
        }
        let (mut status, leader_last_index) = (self.log.status(), self.log.leader_last_index());
        let has_all =
            |status: &raft_log::Status| status.role != Role::Follower || status.last >= leader_last_index;
        let has_all = async { drop(status.wait_for(has_all).await) };
        match tokio::time::timeout(IN_FLIGHT_TIMEOUT, has_all).await {
            Ok(()) => self.known_rolling_restart_blocker(),
            Err(_) => Some(CATCHING_UP),
        }
    }

    /// Like [`Self::rolling_restart_blocker`], without the wait: a follower may still lag by a few entries of any size.
    pub fn known_rolling_restart_blocker(&self) -> Option<&'static str> {
        let status = self.log.status().borrow().clone();
        match status.role {
            Role::Stopped => Some("does not vote"),
            Role::Learner if !status.is_standby(self.node_id) => Some("does not vote"),
            _ if status.is_vote_suspended || status.exclusion.is_some() => Some("does not vote"),
            _ if self.is_joining() => Some(CATCHING_UP),
            _ if self.integrity().state.differs() => Some("has diverged from another replica"),
            _ if self.missing_bytes() > 0 && !self.has_supported_group_version() => {
                Some("cannot serve below group version 8: upgrade the other replicas too")
            }
            _ if self.missing_bytes() > 0
                && (status.role != Role::Follower || !self.log_start.has_no_space_to_backfill()) =>
            {
                Some("is missing the first segments of its group's log")
            }
            Role::Learner if self.log.lag().behind.is_some_and(|lag| lag <= STANDBY_LAG_MAX) => None,
            Role::Learner => Some(CATCHING_UP),
            Role::Leader if status.ready && !self.log.has_lease() => Some("has no majority"),
            Role::Leader if self.leader_state.is_starting_term() => Some("has not started its term yet"),
            Role::Leader
                if status.ready && matches!(self.leader_state.current(), Leadership::Leader { .. }) =>
            {
                None
            }
            Role::Leader | Role::Candidate => Some("has no leader yet"),
            Role::Follower if status.leader.is_none() => Some("has no leader yet"),
            Role::Follower if self.log.leader_was_unresponsive(status.term) => {
                Some("does not hear from its leader")
            }
            Role::Follower if self.log.is_nearly_caught_up() => None,
            Role::Follower => Some(CATCHING_UP),
        }
    }

    /// Adds a member, or accepts a member's new store in place of the old one. Succeeds once the member has copied the
    /// log and votes. On a timeout the copy continues in the background, and the error reports its progress.
    pub async fn add_replica(&self, number: u64, address: &str) -> Result<(), OperationError> {
        self.await_catch_up(number, self.retry_while_leader(|| self.add_compatible_member(number, address)))
            .await
    }

    /// Adds a member that never votes. Succeeds once it has caught up.
    pub async fn add_standby(&self, number: u64, address: &str) -> Result<(), OperationError> {
        let add = || async {
            self.check_compatible(number, address).await?;
            self.log.add_standby(number, address).await
        };
        self.await_catch_up(number, self.retry_while_leader(add)).await
    }

    /// Makes a member a standby, or a voter.
    pub async fn set_standby(&self, number: u64, is_standby: bool) -> Result<(), OperationError> {
        self.await_catch_up(number, self.retry_while_leader(|| self.log.set_standby(number, is_standby)))
            .await
    }

    /// Waits, with a timeout, for a membership change that completes once member `number` has copied the log.
    async fn await_catch_up(
        &self,
        number: u64,
        adding: impl Future<Output = Result<(), GroupError>>,
    ) -> Result<(), OperationError> {
        if let Ok(added) = tokio::time::timeout(ADD_MEMBER_TIMEOUT, adding).await {
            return Ok(added?);
        }
        let status = self.log.status().borrow().clone();
        let Some(peer) = status.peers.iter().find(|peer| peer.node == number) else {
            return Err(GroupError::TimedOut.into());
        };
        let remaining_bytes = peer.matched.map(|index| self.log.bytes_after(index));
        let log_bytes = status.last_position.saturating_sub(status.first_position);
        if peer.is_standby {
            return Err(ReplicaError::StandbyCatchingUp { node: number, remaining_bytes, log_bytes }.into());
        }
        Err(ReplicaError::LearnerCatchingUp { node: number, remaining_bytes, log_bytes }.into())
    }

    /// Removes a voter or learner.
    pub async fn remove_replica(&self, number: u64) -> Result<(), OperationError> {
        let _no_rejoining = self.membership_lock.0.lock().await;
        Ok(self.retry_while_leader(|| self.log.remove_member(number)).await?)
    }

    /// Transfers the leadership to this member, or to the best one.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<(), OperationError> {
        let leader = self.log.status().borrow().leader;
        match to {
            _ if leader != Some(self.node_id) => Err(GroupError::NotLeader { leader }.into()),
            Some(to) if to == self.node_id => Ok(()),
            to => Ok(self.step_down(TransferReason::Command, to).await.map(drop)?),
        }
    }

    /// A warning for the operator, if a preferred replica will take leadership back from the new leader.
    pub async fn transfer_reversal_warning(&self) -> Option<String> {
        let preferred = self.preferred_leaders();
        let first = preferred.first()?;
        let mut status = self.log.status();
        let elected =
            tokio::time::timeout(ELECTION_TIMEOUT, status.wait_for(|status| status.leader.is_some()));
        let leader = elected.await.ok()?.ok()?.leader.filter(|leader| !preferred.contains(leader))?;
        Some(format!(
            "preferredLeaderIds names n{first} and not n{leader}, so this transfer is undone once a preferred replica is healthy and \
             has caught up: after 5 s, or after a minute or more if that has just happened. To keep n{leader} as the leader, change \
             preferredLeaderIds."
        ))
    }

    /// Lets this replica vote again, although it may have lost acknowledged entries.
    pub async fn force_vote_eligibility(&self) -> Result<(), OperationError> {
        tracing::warn!(
            "trusted by an operator: this replica votes, although it may be missing acknowledged entries"
        );
        Ok(self.log.force_vote_eligibility().await?)
    }

    /// Commits a replica's client address to the log. A replica does so itself once it has a leader.
    pub async fn announce(&self, node: u64, address: String) -> Result<(), LogError> {
        commit_changes(self, &[AddressChange::address_announcement(node, address, None).into()]).await
    }

    /// Announces the address of this replica, which leads.
    pub async fn announce_own_address(&self) -> Result<(), LogError> {
        self.announce(self.node_id, self.address().to_string()).await
    }

    /// The Raft addresses of the other members. `dLegerPeers` takes precedence over the log.
    pub fn other_raft_addresses(&self) -> Vec<String> {
        let mut members = self.peer_addresses();
        for peer in &self.log.status().borrow().peers {
            members.entry(peer.node).or_insert_with(|| peer.address.clone());
        }
        members.remove(&self.node_id);
        members.into_values().collect()
    }

    pub(in crate::raft) fn address_announcement(&self, identity: GroupIdentity) -> Change {
        let identity = (identity != GroupIdentity::default()).then_some(identity);
        AddressChange::address_announcement(self.node_id, self.address().to_string(), identity).into()
    }

    /// Whether the log has this replica's current client address.
    pub fn is_announced(&self) -> bool {
        self.addresses.get(self.node_id) == Some(self.address().to_string())
    }

    /// Whether an operator has restarted the group from another store, which excludes this replica for good.
    pub fn is_retired(&self) -> bool {
        self.log.is_retired()
    }

    /// Whether this replica has a new store, and does not have its group's metadata yet.
    pub fn is_joining(&self) -> bool {
        self.log.is_joining()
    }

    /// The random id of this replica's store, in hex. It is secret, because it proves membership.
    pub fn store_id_hex(&self) -> String {
        store_id_hex(self.log.store_id())
    }

    /// Whether the membership records this store id for `node`.
    pub fn has_member_store_id(&self, node: u64, name: &str) -> bool {
        self.log.member_store_id(node).is_some_and(|store| store_id_hex(store) == name)
    }

    /// This replica's name, such as `n0`.
    pub fn node_name(&self) -> String {
        format!("n{}", self.node_id)
    }

    /// Retries as long as no other replica leads. A leader refuses membership changes after briefly losing its quorum,
    /// or while another is in progress. A half-finished change would confuse an operator.
    async fn retry_while_leader<T, F>(&self, change: impl Fn() -> F) -> Result<T, GroupError>
    where
        F: Future<Output = Result<T, GroupError>>,
    {
        let deadline = tokio::time::Instant::now() + RETRY_TIMEOUT;
        loop {
            let error = match change().await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            let is_retriable = match &error {
                GroupError::NotLeader { leader } => leader.is_none_or(|leader| leader == self.node_id),
                GroupError::Refused(_) | GroupError::TimedOut => true,
                GroupError::AlreadyFormed
                | GroupError::TooFewMembers { .. }
                | GroupError::HasRecords { .. }
                | GroupError::AwaitsImport { .. }
                | GroupError::MemberWithDataAbsent { .. }
                | GroupError::MayExistElsewhere
                | GroupError::Deleted { .. }
                | GroupError::Unrepaired(_)
                | GroupError::PeerUnreachable { .. }
                | GroupError::PeerAuthFailed { .. }
                | GroupError::TooOld(_)
                | GroupError::Invalid(_)
                | GroupError::Stopped
                | GroupError::Log(_) => false,
            };
            if !is_retriable || tokio::time::Instant::now() >= deadline {
                return Err(error);
            }
            tracing::info!(%error, "membership change is not complete yet");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn store_id_hex(identity: u128) -> String {
    format!("{identity:032x}")
}

/// Raises the last and the committed index to `applied`, which may have been read a moment later.
fn with_applied(
    last: Option<u64>,
    committed: Option<u64>,
    applied: Option<u64>,
) -> (Option<u64>, Option<u64>) {
    let committed = committed.max(applied);
    (last.max(committed), committed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_applied_that_is_not_committed_and_in_the_log() {
        assert_eq!(with_applied(Some(9), Some(8), Some(12)), (Some(12), Some(12)));
        assert_eq!(with_applied(Some(9), Some(8), Some(7)), (Some(9), Some(8)));
        assert_eq!(with_applied(None, None, Some(3)), (Some(3), Some(3)));
    }
}
