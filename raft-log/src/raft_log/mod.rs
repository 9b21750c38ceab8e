//! [`RaftLog`], the crate's facade. It reports to the broker through the [`OffsetStamper`], the [`ApplySink`], each proposal's
//! callback, and the [`Status`].
//!
//! Functions that other crates await return boxed futures: otherwise each of those crates would compile them again, with all of
//! openraft.

mod backfill;
pub(crate) mod configured_members;
pub(crate) mod identity;
mod leader_health;
mod member_changes;
pub(crate) mod peer_queries;
mod proposals;
mod replica_facts;
mod retention;
mod stalls;
pub(crate) mod store_replacement;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::net::Listener;
use bytes::Bytes;
use disk::{Disk, Segments};
use futures_util::future::BoxFuture;
use raft_rules::{BootstrapQuorum, NameServerReport};
use runtime::watch;
use tokio::time::Instant;

use crate::config::RaftLogConfig;
use crate::consensus::batcher::Batcher;
use crate::consensus::executor::LogExecutor;
use crate::consensus::group_changes::GroupChanges;
use crate::consensus::leader_lease::LeaderLease;
use crate::consensus::sink::{AppliedEntry, ApplySink};
use crate::consensus::stages::Stages;
use crate::error::{GroupError, LogError};
use crate::membership::bootstrap::{self, ProbedMember};
use crate::membership::members_with_data::CALLER_HAS_DATA;
use crate::membership::replica::ReplicaState;
use crate::net::connection_pool::ConnectionPool;
use crate::net::handshake::{CallError, Channel, Dialer, HandshakeRefusal, Welcome, read_version};
use crate::repair::online::OnlineRepair;
use crate::start::{self, RecoveredLog, RunningLog, StartArgs};
use crate::status::{Exclusion, Status};
use crate::storage::members::Member;
use crate::storage::stamper::OffsetStamper;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first member of a new group may take until it leads.
const FIRST_TERM_TIMEOUT: Duration = Duration::from_secs(10);

/// A replicated log. Dropping it ends it at once, as a crash would; see [`RaftLog::stop`].
#[derive(Debug)]
pub struct RaftLog {
    pub(crate) replica: Arc<ReplicaState>,
    batcher: Arc<Batcher>,
    changes: GroupChanges,
    dialer: Dialer,
    connection_pool: Arc<ConnectionPool>,
    repair: Arc<OnlineRepair>,
    address: String,
    status: watch::Receiver<Status>,
    executor: LogExecutor,
    stages: Stages,
    lease: LeaderLease,
}

impl RaftLog {
    /// Recovers and starts a log, which other members reach through `listener`. Returns when it runs.
    pub fn start(
        config: RaftLogConfig,
        listener: Listener,
        disk: Arc<dyn Disk>,
        segments: Arc<Segments>,
        stamper: Box<dyn OffsetStamper>,
        sink: Box<dyn ApplySink>,
    ) -> BoxFuture<'static, Result<Self, LogError>> {
        Box::pin(async move {
            Self::start_recovered(RecoveredLog::open(config, disk, segments)?, listener, stamper, sink).await
        })
    }

    /// Starts a log that was recovered before.
    pub fn start_recovered(
        recovered: RecoveredLog,
        listener: Listener,
        stamper: Box<dyn OffsetStamper>,
        sink: Box<dyn ApplySink>,
    ) -> BoxFuture<'static, Result<Self, LogError>> {
        Box::pin(async move {
            let config = &recovered.config;
            let (runtime, address) = (config.runtime.clone(), config.address.clone());
            let has_high_priority = config.has_high_priority;
            let lease = LeaderLease::new(config.election_max, runtime.now());
            let args = StartArgs { recovered, listener, stamper, sink };
            let (executor, started) =
                LogExecutor::start(&runtime, "raft-log", has_high_priority, Box::pin(start::start(args)))
                    .await?;
            let RunningLog { replica, raft, batcher, dialer, repair, status, stages } = started;
            Ok(Self {
                replica,
                batcher,
                changes: GroupChanges(raft),
                dialer,
                connection_pool: Arc::default(),
                repair,
                address,
                status,
                executor,
                stages,
                lease,
            })
        })
    }

    /// Subscribes to the log's status.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Whether a majority has acknowledged this node as its leader within `election_max`. Otherwise another node may lead by now.
    pub fn has_lease(&self) -> bool {
        self.lease.is_valid(&self.changes.0, self.replica.runtime.now())
    }

    /// The last applied index and the end of its entry: consumers may read everything before that.
    pub fn applied(&self) -> (Option<u64>, u64) {
        (self.replica.applied.index(), self.replica.applied.position())
    }

    /// Whether a leader has made contact since the start, and this node lags by no more entries than may be in flight.
    pub fn is_nearly_caught_up(&self) -> bool {
        self.replica.is_nearly_caught_up()
    }

    /// The index of the leader's last entry, as its last request named it; `None` before the first request.
    pub fn leader_last_index(&self) -> Option<u64> {
        self.replica.leader_last_index()
    }

    /// About how many bytes the log holds after the entry `index`.
    pub fn bytes_after(&self, index: u64) -> u64 {
        let is_last = self.replica.log.last().is_none_or(|last| last.index <= index);
        if is_last { 0 } else { self.replica.log.distance_to_end(index + 1).0 }
    }

    /// The position of the first retained byte.
    pub fn first_position(&self) -> u64 {
        self.replica.log.segments().start()
    }

    /// Records the start of the group's log. This node reports a range to other members as deleted only if it lies
    /// before that.
    pub fn set_expired_before(&self, position: u64) {
        self.replica.expired_before.fetch_max(position, Ordering::Relaxed);
    }

    /// Makes everything appended so far durable, whatever the flush mode; blocks.
    pub fn flush(&self) -> Result<(), LogError> {
        self.replica.log.flush().map(|_| ())
    }

    /// Why the group may have lost committed entries, until `clear_data_loss`. A leader knows it before it is `ready`.
    pub fn loss(&self) -> Option<crate::DataLoss> {
        self.replica.eligibility.loss()
    }

    /// Flushes the log, in which the broker must have recorded the loss, then clears it here; blocks.
    pub fn clear_data_loss(&self) -> Result<(), LogError> {
        self.flush()?;
        Ok(self.replica.eligibility.set_loss(None)?)
    }

    /// Raw bytes of the log, shared and not copied.
    pub fn read(&self, position: u64, len: usize) -> Result<Bytes, LogError> {
        self.replica.log.read_raw(position, len)
    }

    /// Reads committed entries again, without the purged ones: as many as `bytes_max` allows, and at least one. Blocks.
    pub fn entries(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<AppliedEntry>, LogError> {
        self.replica.log.read(range, bytes_max, |entry| Ok(AppliedEntry::new(&entry.header, &entry.bytes)))
    }

    /// The store id: the random id of this replica's data.
    pub fn store_id(&self) -> u128 {
        self.replica.log.manifest().store
    }

    /// A member's store id in the membership; `None` while it is unknown.
    pub fn member_store_id(&self, node: u64) -> Option<u128> {
        self.replica.members.read().get(&node).map(|member| member.store).filter(|store| *store != 0)
    }

    /// Bootstraps the group; called once, on any node. Fails if a member that responds already belongs to a group. So a
    /// node with a wiped disk cannot create a second group, as long as an old member responds or has contacted it.
    /// Other unresponsive members join later.
    ///
    /// A node with a classic store (messages written without Raft) starts alone, once all members respond, and serves. The others
    /// copy its log, and then become voters. Call this again while [`RaftLog::has_initial_members_to_add`] is true.
    pub fn initialize(
        &self,
        members: BTreeMap<u64, String>,
        bootstrap: BootstrapQuorum,
    ) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            let is_formed = self.replica.is_formed();
            if is_formed && !self.has_initial_members_to_add(members.keys().copied()) {
                return Err(GroupError::AlreadyFormed);
            }
            let starts_alone = is_formed || self.replica.log.starts_with_classic_store();
            let probed = self.probe_all(&members).await?;
            let own_member = Member::new(self.address.clone(), self.store_id());
            let bootstrap = if starts_alone { BootstrapQuorum::AllMembers } else { bootstrap };
            let name_server_report = if is_formed {
                NameServerReport::Unknown
            } else {
                self.replica.eligibility.name_server_report()
            };
            let had_data = |node| self.replica.members_with_data.contains(node);
            let initial_members =
                bootstrap::initial_members(&probed, &own_member, bootstrap, name_server_report, had_data);
            if matches!(initial_members, Err(GroupError::AlreadyFormed))
                && self.replica.log.has_only_pre_raft_records()
            {
                self.replica.exclude(Exclusion::HoldsRecords);
            }
            let mut others = initial_members?;
            if !starts_alone {
                return self.executor.run(self.changes.clone().initialize(others)).await?;
            }
            others.remove(&self.replica.node);
            if !is_formed {
                let alone = BTreeMap::from([(self.replica.node, own_member)]);
                self.executor.run(self.changes.clone().initialize(alone)).await??;
            }
            self.wait_until(FIRST_TERM_TIMEOUT, |status| status.ready).await?;
            if others.is_empty() {
                return Ok(());
            }
            // No other node may learn of a group that a power cut could undo.
            let replica = self.replica.clone();
            self.run_blocking(move || replica.log.flush()).await??;
            self.executor.run(self.changes.clone().wait_until_replicable(self.replica.clone())).await??;
            self.executor.run(self.changes.clone().add_members(others)).await?
        })
    }

    /// Whether this node holds messages stored without Raft, and no entry yet. If so, it must bootstrap the group.
    pub fn holds_classic_store(&self) -> bool {
        self.replica.log.has_only_pre_raft_records()
    }

    /// Whether this node formed its group alone, and has not added any of these members since.
    pub fn has_initial_members_to_add(&self, members: impl IntoIterator<Item = u64>) -> bool {
        let is_alone = self.replica.members.read().keys().eq([&self.replica.node]);
        let is_first_membership = || {
            let newest = self.replica.log.members_at(u64::MAX).ok().flatten();
            newest.is_some_and(|entry| entry.header.id.index == 0)
        };
        is_alone && members.into_iter().any(|node| node != self.replica.node) && is_first_membership()
    }

    /// Returns when each of the log's threads has run a task, or has ended.
    pub fn ping(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            for executor in std::iter::once(&self.executor).chain(self.stages.executors()) {
                _ = executor.run(async {}).await;
            }
        })
    }

    /// Queries a node for the latest group (format) version that its broker reads. The version is opaque to the log.
    pub fn fetch_version_max<'a>(
        &'a self,
        node: u64,
        address: &'a str,
    ) -> BoxFuture<'a, Result<u32, GroupError>> {
        let (dialer, target) = (self.dialer.clone(), Member::new(address.to_owned(), 0));
        let has_data = self.replica.has_data().then_some(CALLER_HAS_DATA);
        let request = async move {
            let (mut connection, _) =
                dialer.connect(node, &target, Channel::Handshake, has_data, HANDSHAKE_TIMEOUT).await?;
            let announced = tokio::time::timeout(HANDSHAKE_TIMEOUT, read_version(&mut connection));
            announced.await.unwrap_or(Err(CallError::TimedOut))
        };
        Box::pin(async move {
            let address = self.dialer.addresses.get(&node).map_or(address, String::as_str);
            self.executor.run(request).await?.map_err(|error| match error {
                CallError::Refused(HandshakeRefusal::AuthFailed { .. }) => {
                    GroupError::PeerAuthFailed { node, address: address.to_owned() }
                }
                error => bootstrap::unreachable(node, address, &error),
            })
        })
    }

    /// Transfers leadership to a voter and waits until it leads.
    pub fn transfer_leader(&self, to: u64, timeout: Duration) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            if to != self.replica.node {
                self.replica.leader_liveness.record_transfer(self.status.borrow().term);
                self.replica.defer_elections_for_transfer();
                self.executor.run(self.changes.clone().transfer_leader(to)).await??;
            }
            self.wait_until(timeout, |status| status.leader == Some(to)).await
        })
    }

    /// The last term whose leader started a transfer, as far as this node has seen since its start.
    pub fn last_transfer_term(&self) -> Option<u64> {
        self.replica.leader_liveness.last_transfer_term()
    }

    /// Lets this node vote although it is missing entries and has no leader to catch up from. For an operator who
    /// prefers data loss to waiting for the other members.
    pub async fn force_vote_eligibility(&self) -> Result<(), GroupError> {
        self.replica.eligibility.force(self.replica.log.last()).map_err(LogError::from)?;
        self.replica.status_changed.notify_one();
        Ok(())
    }

    /// Stops gracefully: refuses new proposals, completes those in flight, flushes, and records a clean shutdown. On a
    /// leader, transfer leadership first.
    pub fn stop(&self, grace: Duration) -> BoxFuture<'_, Result<(), GroupError>> {
        self.stop_and_free_space(grace, || {})
    }

    /// Like [`Self::stop`]; `free_space` runs just before the log writes its last files.
    pub fn stop_and_free_space<'a>(
        &'a self,
        grace: Duration,
        free_space: impl FnOnce() + Send + 'a,
    ) -> BoxFuture<'a, Result<(), GroupError>> {
        Box::pin(async move {
            self.batcher.stop();
            let deadline = Instant::now() + grace;
            while !self.batcher.is_drained() && Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let _ =
                tokio::time::timeout_at(deadline + grace, self.executor.run(self.changes.clone().shutdown()))
                    .await;
            // No write may follow the record of a clean shutdown. The discarded ones were not acknowledged.
            let stages = self.stages.clone();
            self.run_blocking(move || stages.stop()).await?;
            free_space();
            let log = self.replica.log.clone();
            let closed = self.run_blocking(move || log.close()).await?;
            self.executor.stop();
            Ok(closed?)
        })
    }

    /// Gets a node's store id with a handshake.
    async fn resolve_member(&self, node: u64, address: &str) -> Result<Member, GroupError> {
        if node == self.replica.node {
            return Ok(Member::new(self.address.clone(), self.store_id()));
        }
        match self.handshake(node, address).await? {
            // The peer hides its store id, because its group does not know this node.
            Ok(welcome) if welcome.store == 0 => Err(GroupError::Refused(format!(
                "node {node} belongs to another group: move its store away, and keep it, because it holds the messages of that group"
            ))),
            // The peer would refuse a copy of the log.
            Ok(welcome) if welcome.has_records => Err(GroupError::Invalid(format!(
                "n{node} holds messages of its own, and cannot join: stop it, move its store away and keep it, and start it again"
            ))),
            Ok(welcome) => Ok(Member::new(address.to_owned(), welcome.store)),
            Err(error) => {
                // Report the address that was dialed: this node's configuration overrides the given one.
                let address = self.dialer.addresses.get(&node).map_or(address, String::as_str);
                Err(bootstrap::unreachable(node, address, &error))
            }
        }
    }

    async fn probe_all(&self, members: &BTreeMap<u64, String>) -> Result<Vec<ProbedMember>, GroupError> {
        let probes = members.iter().map(|(node, address)| async {
            let is_self = *node == self.replica.node;
            let own_refusal =
                || self.replica.awaits_import().then(|| Err(HandshakeRefusal::AwaitsImport.into()));
            let response = if is_self { own_refusal() } else { Some(self.handshake(*node, address).await?) };
            Ok::<ProbedMember, GroupError>((*node, address.clone(), response))
        });
        futures_util::future::join_all(probes).await.into_iter().collect()
    }

    async fn handshake(&self, node: u64, address: &str) -> Result<Result<Welcome, CallError>, GroupError> {
        let (dialer, target) = (self.dialer.clone(), Member::new(address.to_owned(), 0));
        let replica = self.replica.clone();
        let handshake = async move {
            let has_data = replica.has_data().then_some(CALLER_HAS_DATA);
            let handshake_result =
                dialer.connect(node, &target, Channel::Handshake, has_data, HANDSHAKE_TIMEOUT).await;
            if let Err(CallError::Refused(HandshakeRefusal::AuthFailed { has_data: true })) = handshake_result
            {
                replica.record_member_has_data(node, true);
            }
            let (_, welcome) = handshake_result?;
            // A member of a group shows its last entry only to other members.
            let has_entries = welcome.is_formed && welcome.last.is_none_or(|last| last.index > 0);
            replica.record_member_has_data(node, welcome.has_records || has_entries);
            Ok(welcome)
        };
        self.executor.run(handshake).await
    }

    async fn wait_until(
        &self,
        timeout: Duration,
        predicate: impl FnMut(&Status) -> bool,
    ) -> Result<(), GroupError> {
        let mut status = self.status.clone();
        match tokio::time::timeout(timeout, status.wait_for(predicate)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(GroupError::Stopped),
            Err(_) => Err(GroupError::TimedOut),
        }
    }

    /// Does disk work without holding up the log's own thread.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, GroupError> {
        let runtime = self.replica.runtime.clone();
        self.executor.run(async move { runtime.run_blocking(work).await }).await
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.executor.stop();
        self.stages.stop();
    }
}

#[cfg(test)]
#[path = "raft_log_tests.rs"]
mod tests;
