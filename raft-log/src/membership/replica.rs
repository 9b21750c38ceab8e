//! The state that all tasks of this replica share: its log, how far it has applied, the members, and whether it may vote.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use raft_rules::{Obstacle, Quorum, Rank, Standbys, rank};
use runtime::Runtime;
use tokio::sync::Notify;

use crate::bulk::BulkBudget;
use crate::error::LogError;
use crate::fatal::Fatal;
use crate::membership::acked_index::AckedIndex;
use crate::membership::commit_marks::CommitMarks;
use crate::membership::disk_waits::DiskWaits;
use crate::membership::group_file::GroupFile;
use crate::membership::joining::Joining;
use crate::membership::leader_signs::LeaderSigns;
use crate::membership::mark_file::MarkFile;
use crate::membership::members_with_data::MembersWithData;
use crate::membership::pulse::Pulse;
use crate::membership::renewed_lease::{RenewedLease, Timeouts};
use crate::membership::repair_duty::RepairDuty;
use crate::membership::round_trips::RoundTrips;
use crate::membership::stall_guard::StallGuard;
use crate::membership::vote_eligibility::VoteEligibility;
use crate::net::proof::Proofs;
use crate::status::Outcast;
use crate::storage::background_io::BackgroundIo;
use crate::storage::log::Log;
use crate::storage::members::Member;
use crate::storage::pieces::{IsRecord, Pieces};
use crate::storage::snapshots::{Snapshot, Snapshots};
use crate::storage::vote::Vote;

/// How many entries may be in flight to a replica that keeps up with a busy leader.
const ON_THEIR_WAY: u64 = 10_000;

/// A longer sync makes a node no more patient: it may never end.
const SYNC_TIME_MAX: Duration = Duration::from_secs(3);

/// How the log's owner answers the questions of other members.
pub trait Answering: Send + Sync + std::fmt::Debug {
    /// Runs on the log's own thread, so it must not block.
    fn answer(self: Arc<Self>, question: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;
}

/// The replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) runtime: Runtime,
    pub(crate) node: u64,
    /// The identity of this store.
    store: u128,
    pub(crate) log: Arc<Log>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) fatal: Fatal,
    pub(crate) applied: Progress,
    pub(crate) background: BackgroundIo,
    /// Wakes the task that publishes the status.
    pub(crate) changed: Notify,
    /// The members in the last metrics; none before the group is formed.
    pub(crate) members: RwLock<BTreeMap<u64, Member>>,
    /// The voters in the last metrics; `None` before openraft has named them.
    pub(crate) voters: RwLock<Option<BTreeSet<u64>>>,
    /// Whether the group is between two sets of voters, and needs a majority of both.
    is_changing_voters: AtomicBool,
    /// Held while this node takes over a snapshot: a leader that missed the answer sends it again.
    pub(crate) installing: tokio::sync::Mutex<()>,
    /// The last term whose first, blank entry this node appended and applied.
    blank_term: AtomicU64,
    /// The snapshot that retention chose and saved: openraft gets it next.
    chosen: Mutex<Option<Arc<Snapshot>>>,
    pub(crate) eligibility: VoteEligibility,
    pub(crate) acked: AckedIndex,
    pub(crate) stalls: StallGuard,
    pub(crate) disk_waits: DiskWaits,
    /// Since when openraft waits for the sync of a vote, and does nothing else.
    pub(crate) vote_sync_began: Mutex<Option<Instant>>,
    pub(crate) pulse: Pulse,
    pub(crate) renewed_lease: RenewedLease,
    pub(crate) leader_signs: LeaderSigns,
    pub(crate) members_with_data: MembersWithData,
    /// See [`RaftLogConfig::is_import`](crate::RaftLogConfig::is_import).
    pub(crate) is_import: bool,
    /// The standbys of the group that has the broker name, while this node belongs to no group.
    pub(crate) known_standbys: Mutex<Standbys>,
    pub(crate) group: GroupFile,
    /// Notified when this node has retired.
    pub(crate) has_retired: Notify,
    /// See [`LOG_CHECK`](crate::membership::mark_file::LOG_CHECK).
    pub(crate) log_check: MarkFile,
    /// What that check has not read yet. It is unknown, and so the maximum, before the check begins.
    pub(crate) unread_bytes: AtomicU64,
    pub(crate) repair_duty: RepairDuty,
    pub(crate) proofs: Arc<Proofs>,
    pub(crate) bulk_budget: Arc<BulkBudget>,
    pub(crate) round_trips: Mutex<RoundTrips>,
    pub(crate) commit_marks: Mutex<CommitMarks>,
    /// A standby that lacks an entry below this index holds up a purge, and gets a snapshot instead.
    pub(crate) purge_waits_below: AtomicU64,
    /// So does any member that waits at damage for the entry with this index.
    pub(crate) stalled_at: AtomicU64,
    /// Notified when a connection ends through which a leader sent entries or heartbeats.
    pub(crate) leader_hung_up: Notify,
    /// The worst that the owner knows against this node as the next leader.
    pub(crate) obstacle: Mutex<Option<Obstacle>>,
    /// The term of a leader whose requests this node refuses, because that leader serves no clients.
    pub(crate) unsupported_term: Mutex<Option<u64>>,
    pub(crate) answering: Mutex<Option<Arc<dyn Answering>>>,
    /// Whether the owner is about to stop.
    pub(crate) is_leaving: AtomicBool,
    /// How the owner checks the records of a classic store.
    pub(crate) is_record: Option<IsRecord>,
    /// The start of the group's log according to the owner: everything before it has expired on every member.
    pub(crate) expired_before: AtomicU64,
    /// See [`RaftLogConfig::needed_from`](crate::RaftLogConfig::needed_from).
    pub(crate) needed_from: Arc<AtomicU64>,
    /// Whether openraft has taken over the recovered log.
    pub(crate) is_running: AtomicBool,
    pub(crate) joining: Joining,
    /// The leader's last index in its last request, plus one; 0 before there was any.
    leader_next: AtomicU64,
}

/// An index and the position behind its entry. One thread writes it, any thread reads it.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The index plus one; 0 for none.
    next_index: AtomicU64,
    position: AtomicU64,
}

impl Progress {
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

impl Replica {
    pub(crate) fn new(
        runtime: Runtime,
        node: u64,
        log: Arc<Log>,
        snapshots: Arc<Snapshots>,
        fatal: Fatal,
        eligibility: VoteEligibility,
    ) -> io::Result<Self> {
        let background = BackgroundIo::start(&runtime, log.clone(), snapshots.clone())?;
        let (stalls, pulse) = (StallGuard::new(runtime.now()), Pulse::new(runtime.now()));
        Ok(Self {
            disk_waits: DiskWaits::new(runtime.clone()),
            vote_sync_began: Mutex::default(),
            runtime,
            node,
            store: log.manifest().store,
            log,
            snapshots,
            fatal,
            applied: Progress::default(),
            background,
            changed: Notify::new(),
            members: RwLock::default(),
            voters: RwLock::default(),
            is_changing_voters: AtomicBool::new(false),
            installing: tokio::sync::Mutex::default(),
            blank_term: AtomicU64::new(0),
            chosen: Mutex::new(None),
            eligibility,
            acked: AckedIndex::default(),
            stalls,
            pulse,
            renewed_lease: RenewedLease::default(),
            leader_signs: LeaderSigns::default(),
            members_with_data: MembersWithData::default(),
            is_import: false,
            known_standbys: Mutex::default(),
            group: GroupFile::default(),
            has_retired: Notify::new(),
            log_check: MarkFile::default(),
            unread_bytes: AtomicU64::new(u64::MAX),
            repair_duty: RepairDuty::default(),
            proofs: Arc::default(),
            bulk_budget: Arc::default(),
            round_trips: Mutex::default(),
            commit_marks: Mutex::default(),
            purge_waits_below: AtomicU64::new(0),
            stalled_at: AtomicU64::new(u64::MAX),
            leader_hung_up: Notify::new(),
            obstacle: Mutex::default(),
            unsupported_term: Mutex::default(),
            answering: Mutex::default(),
            is_leaving: AtomicBool::new(false),
            is_record: None,
            needed_from: Arc::new(AtomicU64::new(u64::MAX)),
            expired_before: AtomicU64::new(0),
            is_running: AtomicBool::new(false),
            joining: Joining::default(),
            leader_next: AtomicU64::new(0),
        })
    }

    pub(crate) fn pieces(&self) -> Pieces {
        Pieces { segments: self.log.segments().clone(), is_record: self.is_record }
    }

    /// Waits for `pause`, and then until the log's thread wakes for something else.
    pub(crate) async fn rest(&self, pause: Duration) {
        self.pulse.after(self.runtime.now(), pause).await;
    }

    /// Whether this node belongs to a group, as far as it knows.
    pub(crate) fn is_formed(&self) -> bool {
        !self.members.read().is_empty() || self.copies_from().is_some()
    }

    /// Whether this store has joined an import, and no group has taken it in yet.
    pub(crate) fn awaits_import(&self) -> bool {
        self.is_import && !self.is_formed() && !self.has_data()
    }

    /// The leader for which this node copies the log: the group counts on it already, although it has no entry yet.
    pub(crate) fn copies_from(&self) -> Option<u64> {
        let vote = self.log.vote().filter(|vote| vote.is_committed && vote.term > 0)?;
        self.log.last().is_none().then_some(vote.node)
    }

    /// Notes the voters, and whether they are about to change.
    pub(crate) fn note_voters(&self, voters: &BTreeSet<u64>, are_changing: bool) {
        if self.voters.read().as_ref() != Some(voters) {
            *self.voters.write() = Some(voters.clone());
        }
        self.is_changing_voters.store(are_changing, Ordering::Relaxed);
    }

    pub(crate) fn is_changing_voters(&self) -> bool {
        self.is_changing_voters.load(Ordering::Relaxed)
    }

    /// Whether this node alone has a vote. What its disk loses is lost then.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.voters.read().as_ref().is_some_and(|voters| voters.iter().eq([&self.node]))
    }

    /// Whether the members name this node with this store. A store that copies the log passes members that name its predecessor.
    pub(crate) fn is_member(&self) -> bool {
        self.members.read().get(&self.node).is_some_and(|me| me.store == self.store)
    }

    /// Whether this node may ask for votes, which counts its own.
    pub(crate) fn may_campaign(&self) -> bool {
        self.is_member() && self.eligibility.may_vote_for(self.log.last())
    }

    /// Notes that the group does not treat this node as a member. Returns whether the reason is new.
    pub(crate) fn cast_out(&self, why: Outcast) -> bool {
        let is_new = self.joining.cast_out(why, self.runtime.now());
        if is_new {
            self.changed.notify_one();
        }
        is_new
    }

    /// Retires this node for good if that generation supersedes its own.
    pub(crate) fn learn_of_generation(&self, generation: u64) {
        if !self.group.identity().is_retired_by(generation) || self.group.superseded_by() >= Some(generation)
        {
            return;
        }
        self.repair_duty.expect_call(self.runtime.now());
        if let Err(error) = self.group.change(|kept| kept.superseded_by = Some(generation)) {
            tracing::error!(%error, "failed to record that this replica is retired; it learns that again after a restart");
        }
        self.changed.notify_one();
        self.has_retired.notify_one();
    }

    /// Why the group does not treat this node as a member, as long as that is so.
    pub(crate) fn outcast(&self) -> Option<Outcast> {
        if let Some(generation) = self.group.superseded_by() {
            return Some(Outcast::Retired { generation });
        }
        let is_copying = || self.leader_last().is_some() && !self.log.has_records_of_its_own();
        self.joining.outcast(|| self.is_member() || is_copying(), self.runtime.now())
    }

    /// The other members whose stores are known.
    pub(crate) fn others(&self) -> Vec<(u64, Member)> {
        let members = self.members.read();
        let others = members.iter().filter(|(id, member)| **id != self.node && member.store != 0);
        others.map(|(id, member)| (*id, member.clone())).collect()
    }

    /// Whether this member stays without a vote.
    pub(crate) fn is_standby(&self, node: u64) -> bool {
        self.members.read().get(&node).is_some_and(|member| member.is_standby)
            && self.voters.read().as_ref().is_none_or(|voters| !voters.contains(&node))
    }

    /// The others that have a vote.
    pub(crate) fn other_voters(&self) -> Vec<(u64, Member)> {
        let mut others = self.others();
        let voters = self.voters.read();
        others.retain(|(id, _)| voters.as_ref().is_some_and(|voters| voters.contains(id)));
        others
    }

    pub(crate) fn blank_applied(&self, term: u64) {
        self.blank_term.fetch_max(term, Ordering::AcqRel);
        self.changed.notify_one();
    }

    pub(crate) fn blank_term(&self) -> u64 {
        self.blank_term.load(Ordering::Acquire)
    }

    pub(crate) fn choose_snapshot(&self, snapshot: Option<Arc<Snapshot>>) {
        *self.chosen.lock() = snapshot;
    }

    pub(crate) fn take_chosen_snapshot(&self) -> Option<Arc<Snapshot>> {
        self.chosen.lock().take()
    }

    /// The worst that speaks against this node as the next leader.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let obstacles = [
            *self.obstacle.lock(),
            self.is_leaving.load(Ordering::Relaxed).then_some(Obstacle::Stopping),
            (!self.eligibility.may_vote()).then_some(Obstacle::NoVote),
            (!self.background.has_room()).then_some(Obstacle::FullDisk),
        ];
        obstacles.into_iter().flatten().min()
    }

    /// The rank of this node. The log knows no preferred leaders.
    pub(crate) fn rank(&self) -> Rank {
        rank(self.obstacle(), false)
    }

    /// Compares this log with the last index that this store acknowledged to another member. If the log ends before it,
    /// entries are missing here.
    pub(crate) fn compare_acked(&self, member: u64, acked: Option<u64>) {
        let last = self.log.last().map(|last| last.index);
        if acked <= last {
            return self.confirm_complete(Some(member));
        }
        match self.eligibility.lose_entries() {
            Ok(true) => {
                tracing::error!(
                    member,
                    acknowledged = acked,
                    last,
                    "this disk lacks entries that it acknowledged, so this node does not vote until it has them again. Find out \
                     whether an old copy of the disk was restored, or the disk loses what it reported as written"
                );
                self.changed.notify_one();
            }
            Ok(false) => {}
            Err(error) => self.fatal.stop(&LogError::from(error)),
        }
    }

    /// Notes a leader's request, whose sender holds entries up to `last`. It does not count if this node has voted for
    /// another candidate since: the old leader need not have the entries that were acknowledged to the new one.
    pub(crate) fn note_leader(&self, vote: Vote, last: u64) {
        self.stalls.note_leader(self.runtime.now());
        self.leader_signs.note_heard(vote.term);
        if self.log.vote().is_none_or(|own| own.leader() <= vote.leader()) {
            self.eligibility.note_leader(vote, last);
            self.leader_next.store(last + 1, Ordering::Relaxed);
        }
    }

    /// Whether this node refuses votes because of a lease that openraft does not know.
    pub(crate) fn holds_back_votes(&self) -> bool {
        self.is_within(|timeouts| timeouts.lease)
    }

    /// Whether it is too early for an election because of such a lease.
    pub(crate) fn holds_back_election(&self) -> bool {
        self.is_within(|timeouts| timeouts.election)
    }

    /// Whether a leader or a candidate may be on its way, which this node has not heard because of its own pause or its own disk.
    pub(crate) fn may_have_missed_leader(&self) -> bool {
        self.stalls.may_have_missed_leader(self.runtime.now()) || self.disk_waits.holds_back_pre_votes()
    }

    /// Whether an election needs this voter when another one is lost.
    pub(crate) fn is_needed_after_a_loss(&self) -> bool {
        let voters = self.voters.read().as_ref().map_or(0, |voters| voters.len());
        !Quorum::of(voters).is_met_by(voters.saturating_sub(2))
    }

    /// How long a sync of this node takes at present.
    pub(crate) fn sync_time(&self) -> Duration {
        let pace = self.log.sync_pace();
        pace.last.max(pace.runs_for).min(SYNC_TIME_MAX)
    }

    /// Leaves the target of a leadership transfer the time to sync the last entries and its vote, if its disk is as slow as this one.
    pub(crate) fn await_transfer(&self) {
        let term = self.log.vote().map_or(0, |vote| vote.term);
        self.disk_waits.defer_once_in(term, self.sync_time() * 2);
    }

    fn is_within(&self, timeout: impl Fn(Timeouts) -> Duration) -> bool {
        let now = self.runtime.now();
        let silence = self.stalls.silence(now);
        let timeouts = self.renewed_lease.timeouts(self.log.vote(), now - silence);
        timeouts.is_some_and(|timeouts| silence < timeout(timeouts))
    }

    /// Whether a group that is formed without this node would lose records or committed entries. Entry 0 is left behind by every
    /// attempt to form a group.
    pub(crate) fn has_data(&self) -> bool {
        self.log.begins_with_classic_store() || self.has_entries()
    }

    /// Whether a leader has written to this log.
    pub(crate) fn has_entries(&self) -> bool {
        self.log.last().is_some_and(|last| last.index > 0)
    }

    /// Notes whether another member has data, as long as this node could form a group.
    pub(crate) fn note_member(&self, node: u64, has_data: bool) {
        if node != self.node && self.members.read().is_empty() {
            self.members_with_data.note(node, has_data);
        }
    }

    /// The index of the leader's last entry, as its last request named it.
    pub(crate) fn leader_last(&self) -> Option<u64> {
        self.leader_next.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Whether a leader has called, and this node lacks few of its entries.
    pub(crate) fn is_near_leader(&self) -> bool {
        let next = self.log.last().map_or(0, |last| last.index + 1);
        let leader_next = self.leader_next.load(Ordering::Relaxed);
        leader_next > 0 && next + ON_THEIR_WAY >= leader_next
    }

    /// Notes a member's answer that nothing is missing here. Without a member, checks whether the group has no other voter to
    /// ask.
    pub(crate) fn confirm_complete(&self, member: Option<u64>) {
        if self.eligibility.is_asking() {
            // With this many other voters, this node is part of a majority.
            let needed =
                self.voters.read().as_ref().map_or(usize::MAX, |voters| Quorum::of(voters.len()).size() - 1);
            self.eligibility.confirm(member, needed);
            self.changed.notify_one();
        }
    }
}
