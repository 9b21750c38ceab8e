//! The state that all tasks of this replica share: its log, how far it has applied, the members, and whether it may vote.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use raft_rules::{LeaderObstacle, LeaderRank, Quorum, Standbys, rank};
use runtime::Runtime;
use tokio::sync::Notify;

use crate::bulk::BulkBudget;
use crate::error::LogError;
use crate::fatal::FatalHandler;
use crate::membership::acked_index::AckedIndex;
use crate::membership::commit_history::CommitHistory;
use crate::membership::disk_waits::DiskWaits;
use crate::membership::group_file::GroupFile;
use crate::membership::join_state::JoinState;
use crate::membership::leader_liveness::LeaderLiveness;
use crate::membership::marker_file::MarkerFile;
use crate::membership::members_with_data::MembersWithData;
use crate::membership::renewed_lease::{LeaseTimeouts, RenewedLease};
use crate::membership::repair_duty::RepairDuty;
use crate::membership::round_trips::RoundTrips;
use crate::membership::stall_guard::StallGuard;
use crate::membership::ticker::Ticker;
use crate::membership::vote_eligibility::VoteEligibility;
use crate::net::authenticator::PeerAuthenticator;
use crate::status::Exclusion;
use crate::storage::background_io::BackgroundIo;
use crate::storage::log::LocalLog;
use crate::storage::members::Member;
use crate::storage::pending_writes::PendingWrites;
use crate::storage::segment_scanner::{RecordValidator, SegmentScanner};
use crate::storage::snapshots::{Snapshot, SnapshotStore};
use crate::storage::vote::Vote;

/// How many entries may be in flight to a replica that keeps up with a busy leader.
const IN_FLIGHT_ENTRIES_MAX: u64 = 10_000;

/// Caps the sync time by which a node extends its timeouts: a sync may never end.
const SYNC_TIME_MAX: Duration = Duration::from_secs(3);

/// For how many entries a log counts as busy after two have overlapped. Even at its peak, not all of them do.
const BUSY_ENTRIES: u64 = 16;

/// A node whose write or apply has taken this long could not lead, and leaves the election to the others.
const CANDIDATE_STALL_MAX: Duration = Duration::from_millis(300);

/// The broker's handler for other members' queries.
pub trait QueryHandler: Send + Sync + std::fmt::Debug {
    /// Runs on the log's own thread, so it must not block.
    fn handle(self: Arc<Self>, query: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;
}

#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) runtime: Runtime,
    pub(crate) node: u64,
    /// The store id: the random id of this replica's data.
    store: u128,
    pub(crate) log: Arc<LocalLog>,
    pub(crate) pending_writes: PendingWrites,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) fatal: FatalHandler,
    pub(crate) applied: AppliedProgress,
    pub(crate) background: BackgroundIo,
    pub(crate) status_changed: Notify,
    /// The members in openraft's last metrics; none before the group is formed.
    pub(crate) members: RwLock<BTreeMap<u64, Member>>,
    /// The voters; `None` before openraft has reported them.
    pub(crate) voters: RwLock<Option<BTreeSet<u64>>>,
    /// Whether the group is in a joint configuration.
    is_changing_voters: AtomicBool,
    /// Held while this node installs a snapshot: a leader that missed the response sends it again.
    pub(crate) install_lock: tokio::sync::Mutex<()>,
    /// The last term whose first, blank entry this node appended and applied.
    applied_blank_term: AtomicU64,
    /// The snapshot that retention chose and saved: openraft gets it next.
    next_snapshot: Mutex<Option<Arc<Snapshot>>>,
    pub(crate) eligibility: VoteEligibility,
    /// What the other members have acknowledged to this node.
    pub(crate) acked: AckedIndex,
    pub(crate) stall_guard: StallGuard,
    pub(crate) disk_waits: DiskWaits,
    /// Since when openraft is blocked on the sync of a vote.
    pub(crate) vote_sync_started_at: Mutex<Option<Instant>>,
    /// Since when an entry is being applied.
    pub(crate) apply_started_at: Mutex<Option<Instant>>,
    pub(crate) ticker: Ticker,
    pub(crate) renewed_lease: RenewedLease,
    pub(crate) leader_liveness: LeaderLiveness,
    pub(crate) members_with_data: MembersWithData,
    /// Whether `mqbroker import` created the store.
    pub(crate) is_import: bool,
    /// The standbys (non-voters) that the name servers know, while this node belongs to no group.
    pub(crate) known_standbys: Mutex<Standbys>,
    pub(crate) group_file: GroupFile,
    /// Notified when a *take-over* (an operator's restart of the group from another store) has excluded this node for good.
    pub(crate) retired_signal: Notify,
    /// Set after this store's take-over, until its whole log is verified.
    pub(crate) take_over_check: MarkerFile,
    /// The bytes that `take_over_check` has yet to read; `u64::MAX` before it starts.
    pub(crate) take_over_check_bytes_left: AtomicU64,
    /// Whether the store that took over still needs this one for repairs.
    pub(crate) repair_duty: RepairDuty,
    pub(crate) authenticator: Arc<PeerAuthenticator>,
    pub(crate) bulk_budget: Arc<BulkBudget>,
    pub(crate) round_trips: Mutex<RoundTrips>,
    pub(crate) commit_history: Mutex<CommitHistory>,
    /// A standby that is missing an entry below this index blocks a purge, and gets a snapshot instead.
    pub(crate) blocked_purge_index: AtomicU64,
    /// The index at which corruption stalls a member's replication and blocks a purge. That member gets a snapshot
    /// instead.
    pub(crate) stalled_replication_index: AtomicU64,
    /// Notified when a connection ends through which a leader sent entries or heartbeats.
    pub(crate) leader_disconnected: Notify,
    /// The broker's most severe reason why this node should not lead.
    pub(crate) obstacle: Mutex<Option<LeaderObstacle>>,
    /// The term of a leader whose requests this node refuses, because that leader serves no clients.
    pub(crate) rejected_term: Mutex<Option<u64>>,
    pub(crate) query_handler: Mutex<Option<Arc<dyn QueryHandler>>>,
    pub(crate) is_stopping: AtomicBool,
    /// Checks *classic* messages, which were stored without Raft.
    pub(crate) record_validator: Option<RecordValidator>,
    /// The start of the group's log according to the broker: everything before it has expired on every member.
    pub(crate) expired_before: AtomicU64,
    /// The oldest position that the group should still have.
    pub(crate) presumed_log_start: Arc<AtomicU64>,
    /// Whether openraft has finished starting on the recovered log.
    pub(crate) is_running: AtomicBool,
    pub(crate) join_state: JoinState,
    /// The leader's last index in its last request, plus one; 0 before there was any.
    leader_next_index: AtomicU64,
    busy_below_index: AtomicU64,
}

/// The last applied index and the end of its entry. One thread writes at a time, any thread reads.
#[derive(Debug, Default)]
pub(crate) struct AppliedProgress {
    /// The index plus one; 0 for none.
    next_index: AtomicU64,
    position: AtomicU64,
}

impl AppliedProgress {
    pub(crate) fn set(&self, index: u64, position: u64) {
        self.position.store(position, Ordering::Release);
        self.next_index.store(index + 1, Ordering::Release);
    }

    pub(crate) fn index(&self) -> Option<u64> {
        self.next_index.load(Ordering::Acquire).checked_sub(1)
    }

    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Acquire)
    }
}

impl ReplicaState {
    pub(crate) fn new(
        runtime: Runtime,
        node: u64,
        log: Arc<LocalLog>,
        snapshots: Arc<SnapshotStore>,
        fatal: FatalHandler,
        eligibility: VoteEligibility,
    ) -> io::Result<Self> {
        let background = BackgroundIo::start(&runtime, log.clone(), snapshots.clone())?;
        let (stall_guard, ticker) = (StallGuard::new(runtime.now()), Ticker::new(runtime.now()));
        Ok(Self {
            disk_waits: DiskWaits::new(runtime.clone()),
            vote_sync_started_at: Mutex::default(),
            apply_started_at: Mutex::default(),
            runtime,
            node,
            store: log.manifest().store,
            log,
            pending_writes: PendingWrites::default(),
            snapshots,
            fatal,
            applied: AppliedProgress::default(),
            background,
            status_changed: Notify::new(),
            members: RwLock::default(),
            voters: RwLock::default(),
            is_changing_voters: AtomicBool::new(false),
            install_lock: tokio::sync::Mutex::default(),
            applied_blank_term: AtomicU64::new(0),
            next_snapshot: Mutex::new(None),
            eligibility,
            acked: AckedIndex::default(),
            stall_guard,
            ticker,
            renewed_lease: RenewedLease::default(),
            leader_liveness: LeaderLiveness::default(),
            members_with_data: MembersWithData::default(),
            is_import: false,
            known_standbys: Mutex::default(),
            group_file: GroupFile::default(),
            retired_signal: Notify::new(),
            take_over_check: MarkerFile::default(),
            take_over_check_bytes_left: AtomicU64::new(u64::MAX),
            repair_duty: RepairDuty::default(),
            authenticator: Arc::default(),
            bulk_budget: Arc::default(),
            round_trips: Mutex::default(),
            commit_history: Mutex::default(),
            blocked_purge_index: AtomicU64::new(0),
            stalled_replication_index: AtomicU64::new(u64::MAX),
            leader_disconnected: Notify::new(),
            obstacle: Mutex::default(),
            rejected_term: Mutex::default(),
            query_handler: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            record_validator: None,
            presumed_log_start: Arc::new(AtomicU64::new(u64::MAX)),
            expired_before: AtomicU64::new(0),
            is_running: AtomicBool::new(false),
            join_state: JoinState::default(),
            leader_next_index: AtomicU64::new(0),
            busy_below_index: AtomicU64::new(0),
        })
    }

    pub(crate) fn scanner(&self) -> SegmentScanner {
        SegmentScanner { segments: self.log.segments().clone(), record_validator: self.record_validator }
    }

    /// Waits for `pause`, and then until the log's thread wakes anyway, as for a heartbeat.
    pub(crate) async fn sleep_at_least(&self, pause: Duration) {
        self.ticker.tick_after(self.runtime.now(), pause).await;
    }

    /// Records that the leader appended the entry `index` while an earlier one was still in flight.
    pub(crate) fn record_overlap(&self, index: u64) {
        self.busy_below_index.store(index.saturating_add(BUSY_ENTRIES), Ordering::Relaxed);
    }

    /// Whether entries have overlapped shortly before the entry `index`, or since. Those of a lone producer never do.
    pub(crate) fn is_busy_at(&self, index: u64) -> bool {
        index < self.busy_below_index.load(Ordering::Relaxed)
    }

    /// How long the current write or apply has taken. On their own threads, they can hang without stopping the log's.
    pub(crate) fn stage_stall(&self, now: Instant) -> Duration {
        let apply_stall = self.apply_started_at.lock().map_or(Duration::ZERO, |started_at| now - started_at);
        self.pending_writes.age(now).max(apply_stall)
    }

    /// Whether this node belongs to a group, as far as it knows.
    pub(crate) fn is_formed(&self) -> bool {
        !self.members.read().is_empty() || self.leader_being_copied().is_some()
    }

    /// Whether this store ran `mqbroker import --join`, and no group has admitted it yet.
    pub(crate) fn awaits_import(&self) -> bool {
        self.is_import && !self.is_formed() && !self.has_data()
    }

    /// The leader for which this node copies the log: the group counts on it already, although it has no entry yet.
    pub(crate) fn leader_being_copied(&self) -> Option<u64> {
        let vote = self.log.vote().filter(|vote| vote.is_committed && vote.term > 0)?;
        self.log.last().is_none().then_some(vote.node)
    }

    pub(crate) fn set_voters(&self, voters: &BTreeSet<u64>, are_changing: bool) {
        if self.voters.read().as_ref() != Some(voters) {
            *self.voters.write() = Some(voters.clone());
        }
        self.is_changing_voters.store(are_changing, Ordering::Relaxed);
    }

    pub(crate) fn is_changing_voters(&self) -> bool {
        self.is_changing_voters.load(Ordering::Relaxed)
    }

    /// Whether this node is the only voter, so that its disk has the only copy that counts.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.voters.read().as_ref().is_some_and(|voters| voters.iter().eq([&self.node]))
    }

    /// Whether the membership lists this node with this store id. While catching up, a store replays memberships that
    /// list its predecessor.
    pub(crate) fn is_member(&self) -> bool {
        self.members.read().get(&self.node).is_some_and(|own_member| own_member.store == self.store)
    }

    /// Whether this node may campaign, which includes voting for itself.
    pub(crate) fn may_campaign(&self) -> bool {
        self.is_member()
            && self.eligibility.may_vote_for(self.log.last())
            && self.stage_stall(self.runtime.now()) < CANDIDATE_STALL_MAX
    }

    /// Records that the group does not treat this node as a member. Returns whether the reason is new.
    pub(crate) fn exclude(&self, reason: Exclusion) -> bool {
        let is_new = self.join_state.exclude(reason, self.runtime.now());
        if is_new {
            self.status_changed.notify_one();
        }
        is_new
    }

    /// Retires this node for good if `generation`, from a take-over, is later than its own.
    pub(crate) fn retire_if_superseded_by(&self, generation: u64) {
        if !self.group_file.identity().is_retired_by(generation)
            || self.group_file.superseded_by() >= Some(generation)
        {
            return;
        }
        self.repair_duty.expect_successor_contact(self.runtime.now());
        if let Err(error) = self.group_file.update(|state| state.superseded_by = Some(generation)) {
            tracing::error!(%error, "failed to record that this replica is retired; it learns that again after a restart");
        }
        self.status_changed.notify_one();
        self.retired_signal.notify_one();
    }

    /// Why the group does not treat this node as a member, if so.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        if let Some(generation) = self.group_file.superseded_by() {
            return Some(Exclusion::Retired { generation });
        }
        let is_copying = || self.leader_last_index().is_some() && !self.log.has_only_pre_raft_records();
        self.join_state.exclusion(|| self.is_member() || is_copying(), self.runtime.now())
    }

    /// The other members whose stores are known.
    pub(crate) fn other_members(&self) -> Vec<(u64, Member)> {
        let members = self.members.read();
        let others = members.iter().filter(|(id, member)| **id != self.node && member.store != 0);
        others.map(|(id, member)| (*id, member.clone())).collect()
    }

    pub(crate) fn is_standby(&self, node: u64) -> bool {
        self.members.read().get(&node).is_some_and(|member| member.is_standby)
            && self.voters.read().as_ref().is_none_or(|voters| !voters.contains(&node))
    }

    pub(crate) fn other_voters(&self) -> Vec<(u64, Member)> {
        let mut others = self.other_members();
        let voters = self.voters.read();
        others.retain(|(id, _)| voters.as_ref().is_some_and(|voters| voters.contains(id)));
        others
    }

    pub(crate) fn record_blank_applied(&self, term: u64) {
        self.applied_blank_term.fetch_max(term, Ordering::AcqRel);
        self.status_changed.notify_one();
    }

    pub(crate) fn applied_blank_term(&self) -> u64 {
        self.applied_blank_term.load(Ordering::Acquire)
    }

    pub(crate) fn set_next_snapshot(&self, snapshot: Option<Arc<Snapshot>>) {
        *self.next_snapshot.lock() = snapshot;
    }

    pub(crate) fn take_next_snapshot(&self) -> Option<Arc<Snapshot>> {
        self.next_snapshot.lock().take()
    }

    pub(crate) fn obstacle(&self) -> Option<LeaderObstacle> {
        let obstacles = [
            *self.obstacle.lock(),
            self.is_stopping.load(Ordering::Relaxed).then_some(LeaderObstacle::Stopping),
            (!self.eligibility.may_vote()).then_some(LeaderObstacle::NoVote),
            (!self.background.has_space()).then_some(LeaderObstacle::FullDisk),
        ];
        obstacles.into_iter().flatten().min()
    }

    /// This node's rank as a leader, ignoring `preferredLeaderIds`.
    pub(crate) fn rank(&self) -> LeaderRank {
        rank(self.obstacle(), false)
    }

    /// Compares this log with the last index that this store acknowledged to another member. If the log ends before it,
    /// entries are missing here.
    pub(crate) fn detect_lost_entries(&self, member: u64, acked: Option<u64>) {
        let last = self.log.last().map(|last| last.index);
        if acked <= last {
            return self.confirm_log_complete(Some(member));
        }
        match self.eligibility.record_missing_entries() {
            Ok(true) => {
                tracing::error!(
                    member,
                    acknowledged = acked,
                    last,
                    "this disk has lost acknowledged entries, so this node does not vote until it has them again. Check \
                     whether an old copy of the disk was restored, or the disk loses what it reported as written"
                );
                self.status_changed.notify_one();
            }
            Ok(false) => {}
            Err(error) => self.fatal.stop(&LogError::from(error)),
        }
    }

    /// Records a request from a leader whose last index is `last`. That index is ignored if this node has since voted
    /// for another candidate: the old leader may be missing entries acknowledged to the new one.
    pub(crate) fn record_leader(&self, vote: Vote, last: u64) {
        self.stall_guard.record_leader(self.runtime.now());
        self.leader_liveness.record_contact(vote.term);
        if self.log.vote().is_none_or(|own| own.leader() <= vote.leader()) {
            self.eligibility.record_leader(vote, last);
            self.leader_next_index.store(last + 1, Ordering::Relaxed);
        }
    }

    /// Whether this node refuses votes because a leader that it presumed dead has renewed its lease.
    pub(crate) fn lease_blocks_votes(&self) -> bool {
        self.is_in_renewed_lease(|timeouts| timeouts.lease)
    }

    /// Whether such a renewed lease defers this node's own election.
    pub(crate) fn lease_blocks_election(&self) -> bool {
        self.is_in_renewed_lease(|timeouts| timeouts.election)
    }

    /// Whether this node's own stall or slow disk may have delayed a message from a leader or candidate.
    pub(crate) fn may_have_missed_leader(&self) -> bool {
        self.stall_guard.may_have_missed_leader(self.runtime.now()) || self.disk_waits.defers_pre_votes()
    }

    /// Whether an election needs this voter when another one is lost.
    pub(crate) fn is_needed_for_quorum(&self) -> bool {
        let voters = self.voters.read().as_ref().map_or(0, |voters| voters.len());
        !Quorum::for_voters(voters).is_met_by(voters.saturating_sub(2))
    }

    /// How long a sync of this node takes at present.
    pub(crate) fn sync_time(&self) -> Duration {
        let recent_sync_latency = self.log.recent_sync_latency();
        recent_sync_latency.last.max(recent_sync_latency.current).min(SYNC_TIME_MAX)
    }

    /// Defers elections, so that the target of a leadership transfer can sync the last entries and its vote: two syncs.
    pub(crate) fn defer_elections_for_transfer(&self) {
        let term = self.log.vote().map_or(0, |vote| vote.term);
        self.disk_waits.defer_once_per_term(term, self.sync_time() * 2);
    }

    fn is_in_renewed_lease(&self, timeout: impl Fn(LeaseTimeouts) -> Duration) -> bool {
        let now = self.runtime.now();
        let idle_time = self.stall_guard.leader_idle_time(now);
        let timeouts = self.renewed_lease.timeouts(self.log.vote(), now - idle_time);
        timeouts.is_some_and(|timeouts| idle_time < timeout(timeouts))
    }

    /// Whether a bootstrap without this node would lose records or committed entries. Entry 0 does not count: every
    /// bootstrap attempt leaves it.
    pub(crate) fn has_data(&self) -> bool {
        self.log.starts_with_classic_store() || self.has_entries()
    }

    /// Whether a leader has written to this log.
    pub(crate) fn has_entries(&self) -> bool {
        self.log.last().is_some_and(|last| last.index > 0)
    }

    /// Records whether another member has data, as long as this node could bootstrap a group.
    pub(crate) fn record_member_has_data(&self, node: u64, has_data: bool) {
        if node != self.node && self.members.read().is_empty() {
            self.members_with_data.record(node, has_data);
        }
    }

    /// The index of the leader's last entry, as its last request named it.
    pub(crate) fn leader_last_index(&self) -> Option<u64> {
        self.leader_next_index.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Whether a leader has made contact, and this node lags by few entries.
    pub(crate) fn is_nearly_caught_up(&self) -> bool {
        let next = self.log.last().map_or(0, |last| last.index + 1);
        let leader_next_index = self.leader_next_index.load(Ordering::Relaxed);
        leader_next_index > 0 && next + IN_FLIGHT_ENTRIES_MAX >= leader_next_index
    }

    /// Records a member's confirmation that no entry is missing here. With `None`, checks whether any confirmation is
    /// needed.
    pub(crate) fn confirm_log_complete(&self, member: Option<u64>) {
        if self.eligibility.awaits_confirmation() {
            // With this many other voters, this node is part of a majority.
            let needed = self
                .voters
                .read()
                .as_ref()
                .map_or(usize::MAX, |voters| Quorum::for_voters(voters.len()).size() - 1);
            self.eligibility.confirm(member, needed);
            self.status_changed.notify_one();
        }
    }
}
