//! Implements `BrokerLog` for a Raft replica.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use disk::{Bug, planted};
use futures_util::future::BoxFuture;
use protocol::body::HARuntimeInfo;
use raft_log::{CommitLocation, Freshness, ProposeError, Ticket};
use raft_rules::TransferReason;
use runtime::watch;

use super::RaftReplica;
use super::appending::stamper;
use super::leading::leader_state::{RequestGuard, TransferGuard};
use super::retention;
use super::start::tasks;
use crate::state::{Change, TableId, encode_changes};
use crate::{
    BrokerLog, GroupVersion, Leadership, LogError, MessageAppend, MissingOffsetPolicy, OnApplied,
    OperationError, Registration, UnknownCause,
};

const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// A log that has stalled this long may have lost leadership without noticing: the others have held an election by then.
const STALLED_MIN: Duration = Duration::from_millis(400);

struct ChangeTicket(OnApplied);

impl Ticket for ChangeTicket {
    fn as_any(&mut self) -> &mut dyn std::any::Any {
        self
    }

    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        (self.0)(outcome.map(drop).map_err(LogError::from));
    }
}

impl From<ProposeError> for LogError {
    fn from(error: ProposeError) -> Self {
        match error {
            // The caller takes the leader's client address from `Leadership`.
            ProposeError::NotLeader { .. } => Self::NotLeader { leader: None },
            ProposeError::Busy => Self::Busy,
            ProposeError::Expired => Self::Overloaded,
            ProposeError::TooLarge { bytes, bytes_max } => {
                Self::TooLarge { bytes, bytes_max: bytes_max as u64 }
            }
            ProposeError::DiskFull => Self::DiskFull,
            ProposeError::Stopping => Self::Stopping,
            ProposeError::Unknown => Self::Unknown(UnknownCause::LeadershipLost),
        }
    }
}

impl RaftReplica {
    /// Whether local messages and metadata may be served, even if stale. False if they may differ from the group's.
    pub fn is_readable(&self) -> bool {
        self.missing_bytes() == 0 && self.applier.integrity.is_readable() && !self.log.is_retired()
    }

    /// How up to date the local metadata is.
    pub fn freshness(&self) -> Freshness {
        if self.leader_state.is_serving() && self.log.has_lease() {
            return Freshness::Current;
        }
        let may_differ = !self.applier.integrity.is_readable() || self.log.is_retired();
        match self.log.freshness() {
            Freshness::Current if may_differ => Freshness::CatchingUp,
            Freshness::Disconnected if may_differ => Freshness::Unknown,
            // A leader gets no heartbeats.
            Freshness::Unknown if !may_differ && self.was_last_leader() => Freshness::Disconnected,
            freshness => freshness,
        }
    }

    /// Whether this replica has led since startup, and knows of no later leader's entry that it is missing.
    fn was_last_leader(&self) -> bool {
        self.name_ownership.has_led() && self.log.leader_last_index() <= self.log.applied().0
    }

    /// Whether this process was paused a moment ago, so that a request which it reads now may have waited that long.
    pub fn is_recovering_from_stall(&self) -> bool {
        self.log.is_recovering_from_stall()
    }

    /// Whether the leader of this term was replaced for being unresponsive, not by a transfer.
    pub fn leader_was_unresponsive(&self, term: u64) -> bool {
        self.log.leader_was_unresponsive(term)
    }

    /// Where the other replicas of the group serve clients, as far as this one knows. Permanent learners are left out.
    pub fn peer_client_addresses(&self) -> Vec<String> {
        // The table keeps the addresses of former members. After a restore, those can be the replicas of the original group.
        let members = self.member_ids(|member| member.node != self.node_id && !member.is_standby);
        self.addresses.matching(|node| members.contains(&node))
    }

    /// The other replicas' client addresses, including standbys, to which a load balancer may still send clients after
    /// a site switch.
    pub fn peer_and_standby_addresses(&self) -> Vec<String> {
        let members = self.member_ids(|member| member.node != self.node_id);
        self.addresses.matching(|node| members.contains(&node))
    }

    /// Whether this replica is a permanent learner, which is in no route.
    pub fn is_standby(&self) -> bool {
        self.log.status().borrow().is_standby(self.node_id)
    }

    /// Like [`Self::peer_client_addresses`], but empty unless the local log is stalled and cannot tell who leads.
    pub fn peer_addresses_if_stalled(&self) -> Vec<String> {
        // A leader with hanging syncs transfers leadership, and then stalls on persisting its vote.
        let stall_duration = self.stall_duration().max(self.log.recent_sync_latency().slow_streak);
        if stall_duration < STALLED_MIN { Vec::new() } else { self.peer_client_addresses() }
    }

    /// How long the log has been stalled. Zero for a *retired* replica, which `--beginNewGroup` elsewhere has superseded.
    pub(super) fn stall_duration(&self) -> Duration {
        if self.is_retired() { Duration::ZERO } else { self.log.stall_duration() }
    }

    /// Records that the replica at this address claims to lead in this term.
    pub fn record_newer_leader(&self, term: u64, address: &str) {
        if term > self.log.status().borrow().term {
            self.succession.record_newer_leader(term, address);
        }
    }

    /// Since when, without interruption, another replica is known to lead.
    pub fn follower_since(&self) -> Option<Instant> {
        self.leader_state.follower_since()
    }

    /// Whether a replica of the group has this address, in `dLegerPeers` or for clients. Only such a broker may name the client whose
    /// request it forwards.
    pub fn is_member(&self, ip: IpAddr) -> bool {
        let matches_ip = |address: &str| {
            let host = address.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
            host.and_then(|host| host.parse().ok()) == Some(ip)
        };
        self.peers.iter().any(|peer| matches_ip(&peer.address)) || self.addresses.any(matches_ip)
    }

    pub(crate) fn delay_leader_transfer(&self) -> RequestGuard<'_> {
        self.leader_state.delay_leader_transfer()
    }

    pub(crate) fn defer_leader_transfer(&self) -> TransferGuard {
        self.leader_state.defer_leader_transfer()
    }

    /// Transfers the leadership before a shutdown. Returns false if a transfer failed.
    pub async fn transfer_before_stop(&self) -> bool {
        // Without this, a leader that prefers this replica would transfer the leadership back while clients still look for the new
        // leader.
        self.log.set_stopping();
        self.step_down(TransferReason::Stopping, None).await.is_ok()
    }
}

impl BrokerLog for RaftReplica {
    fn append(&self, append: MessageAppend) {
        if !self.store.admits(append.admission) {
            self.store.count_rejected();
            return append.done.complete(Err(LogError::DiskFull));
        }
        if let Some(node) = self.follower_without_space(append.admission) {
            self.store.count_rejected();
            return append.done.complete(Err(LogError::FollowerFull { node }));
        }
        // A move re-appends an undelivered message, so that retention can delete its segment.
        let is_move = append.admission == store::DiskAdmissionClass::Move;
        let proposal =
            stamper::make_proposal(append, &self.append_state.in_flight, &self.store, self.runtime.now());
        let Some(proposal) = proposal else { return };
        if is_move {
            return self.log.propose_for_retention(proposal);
        }
        self.log.queue(proposal);
        self.append_state.submit_queued();
    }

    fn propose(&self, changes: &[Change], done: OnApplied) {
        // An entry that a member cannot read would crash that member at every start.
        let is_upgrade = changes.iter().any(|change| change.table == TableId::GroupVersion);
        let needed =
            changes.iter().map(|change| change.table.min_group_version()).max().filter(|_| !is_upgrade);
        if let Err(error) =
            needed.map_or(Ok(()), |needed| self.group_version().require(needed, "this change"))
        {
            return done(Err(error));
        }
        self.log.queue_system_command(None, &encode_changes(changes), Box::new(ChangeTicket(done)));
        self.append_state.submit_queued();
    }

    /// Proposes a possibly empty change. For why this is not a ReadIndex, see
    /// docs/design/replication.md#reads-at-the-leader.
    fn fence(&self, done: OnApplied) {
        // `planted` injects a bug for the tests; it is false in a release.
        if planted(Bug::UncheckedRead) {
            return done(Ok(()));
        }
        if planted(Bug::OffsetsUnreplicated) {
            self.applier.apply_unreplicated(&self.owner.take_buffered_changes());
            return self.propose(&[], done);
        }
        self.propose_buffered_with_fence(done);
    }

    fn flush_buffered(&self) {
        if !self.leader_state.is_serving() {
            return;
        }
        if planted(Bug::OffsetsUnreplicated) {
            return self.applier.apply_unreplicated(&self.owner.take_buffered_changes());
        }
        self.propose_buffered();
    }

    fn is_leader(&self) -> bool {
        self.leader_state.is_serving()
    }

    fn has_lease(&self) -> bool {
        self.leader_state.is_serving() && (self.log.has_lease() || planted(Bug::DeposedLeaderServes))
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leader_state.subscribe()
    }

    fn group_version(&self) -> GroupVersion {
        self.version.get().max(self.addresses.version().unwrap_or(GroupVersion::FIRST))
    }

    fn missing_offset_policy(&self) -> MissingOffsetPolicy {
        MissingOffsetPolicy::MayBeAhead
    }

    fn can_retry_elsewhere(&self, refusal: &LogError) -> bool {
        match refusal {
            LogError::NotLeader { .. } | LogError::FenceTimeout | LogError::Stopping => true,
            LogError::DiskFull => self.succession.start_space_search(&self.leader_state),
            _ => false,
        }
    }

    /// The leader has id 0, and a follower its node id + 1, as in DLedger. Id and term are read together, or a deposed
    /// leader could register with a new term.
    fn registration(&self) -> Registration {
        let follower_id = i64::try_from(self.node_id).unwrap_or(i64::MAX - 1) + 1;
        let (broker_id, term) = match self.leader_state.current() {
            Leadership::Leader { term } if !self.leader_state.is_starting_term() => (0, term),
            Leadership::Leader { term }
            | Leadership::Follower { term, .. }
            | Leadership::Leaderless { term } => (follower_id, term),
            Leadership::Slave => (follower_id, 0),
        };
        Registration { broker_id, own_id: follower_id, term: Some(i64::try_from(term).unwrap_or(i64::MAX)) }
    }

    fn ha_status(&self) -> HARuntimeInfo {
        self.ha_runtime_info()
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<usize, OperationError>> {
        Box::pin(retention::delete_expired_now(self))
    }

    fn start(self: Arc<Self>, tasks: &Tasks) -> Result<(), OperationError> {
        tasks::start(tasks, &self);
        Ok(())
    }

    fn close(&self) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async {
            self.store.request_fast_close();
            let mut is_released = self.reserve.release_if_disk_full();
            // This replica may have been re-elected since its pre-stop transfer, or a forced stop skipped the transfer.
            if !self.transfer_before_stop().await {
                tracing::warn!("shutting down without a leadership transfer");
            }
            self.drain_before_stop().await;
            // The disk can fill up during the transfer, for example when another broker on it stops and refills its
            // reserve.
            let stopped = self
                .log
                .stop_and_free_space(STOP_TIMEOUT, || is_released |= self.reserve.release_if_disk_full())
                .await;
            // Not earlier: the store writes its last checkpoint only if no entry was applied after this save.
            if let Err(error) = self.applier.save_full() {
                tracing::warn!(%error, "failed to save the metadata; it can be rebuilt from the log");
            }
            stopped?;
            let closed = self.store.close();
            if is_released {
                self.reserve.refill(0);
            }
            self.directory.release();
            match closed {
                Err(error) if error.is_full() => {
                    tracing::warn!(%error, "the queues were not saved; the next startup rebuilds them from the log");
                    Ok(())
                }
                closed => Ok(closed?),
            }
        })
    }

    fn replica(&self) -> Option<&RaftReplica> {
        Some(self)
    }
}
