//! Recovers a log, and starts its parts: openraft, the server for the other members, the batcher, and the tasks that supervise
//! them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::net::Listener;
use disk::{Bug, Disk, Segments, planted};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, SnapshotPolicy};
use runtime::watch;

use crate::config::RaftLogConfig;
use crate::consensus::async_runtime::spawn;
use crate::consensus::batcher::Batcher;
use crate::consensus::flush_callbacks::FlushCallbacks;
use crate::consensus::group_changes::GroupChanges;
use crate::consensus::heartbeat_loop;
use crate::consensus::leader_watch::LeaderWatch;
use crate::consensus::log_store::{LogStore, REQUEST_BYTES_MAX};
use crate::consensus::member_liveness::MemberLiveness;
use crate::consensus::metrics::{ack_ages, describe_change, to_status};
use crate::consensus::peer_client::PeerClients;
use crate::consensus::peer_server;
use crate::consensus::proposal_queue::BatchLimits;
use crate::consensus::role_watch::RoleWatch;
use crate::consensus::sink::{ApplySink, SnapshotRestore};
use crate::consensus::stages::Stages;
use crate::consensus::state_machine::StateMachine;
use crate::consensus::types::RaftHandle;
use crate::error::LogError;
use crate::membership::group_file::GroupFile;
use crate::membership::marker_file::{MarkerFile, REPAIR_DUTY_MARKER, TAKE_OVER_CHECK_MARKER};
use crate::membership::members_with_data::MembersWithData;
use crate::membership::repair_duty::RepairDuty;
use crate::membership::replica::ReplicaState;
use crate::membership::vote_eligibility::{PreviousRun, VoteEligibility};
use crate::membership::{admission, log_loss_check, retirement};
use crate::migrations;
use crate::net::authenticator::PeerAuthenticator;
use crate::net::handshake::Dialer;
use crate::repair::online::{OnlineRepair, tell_readers_if_repairable};
use crate::repair::scrub;
use crate::status::{Exclusion, Status};
use crate::storage::flush::FlushMode;
use crate::storage::log::{LocalLog, LogOptions, ResetPoint, decode_position};
use crate::storage::manifest::ManifestFile;
use crate::storage::recovery::{ScanCursor, first_corrupt};
use crate::storage::slot_file::SlotFile;
use crate::storage::snapshots::{Snapshot, SnapshotStore};
use crate::storage::stamper::OffsetStamper;
use crate::storage::vote::{Vote, VoteFile};

/// Status fields that change with every entry are published with each heartbeat, but at least this far apart. A change of
/// role is published at once.
const STATUS_INTERVAL: Duration = Duration::from_millis(40);

/// A recovered log that does not run yet. Its start and end are known, so the broker can open its queues and indexes.
pub struct RecoveredLog {
    pub(crate) config: RaftLogConfig,
    callbacks: Arc<FlushCallbacks>,
    replica: Arc<ReplicaState>,
    snapshot: Option<Arc<Snapshot>>,
    scrub_progress: scrub::ScrubProgress,
}

impl std::fmt::Debug for RecoveredLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveredLog").field("node", &self.config.node).finish_non_exhaustive()
    }
}

impl RecoveredLog {
    /// Opens a log, and completes what a crash interrupted.
    pub fn open(
        config: RaftLogConfig,
        disk: Arc<dyn Disk>,
        segments: Arc<Segments>,
    ) -> Result<Self, LogError> {
        config.validate(segments.segment_bytes())?;
        let callbacks = Arc::new(FlushCallbacks::new(config.flush, config.fatal.clone()));
        let replica = Arc::new(open(&config, &callbacks, disk.clone(), segments)?);
        let scrub_progress =
            scrub::ScrubProgress::new(SlotFile::open(&*disk, &config.directory.join("scrub")));
        // Readers must not skip corruption: the broker may read before the log runs and knows its members.
        replica.log.segments().set_repairable(Some(0));
        Ok(Self { config, callbacks, snapshot: replica.snapshots.current(), replica, scrub_progress })
    }

    /// Where the last entry ends.
    pub fn end(&self) -> u64 {
        self.replica.log.end()
    }

    /// The current snapshot, from which the broker can rebuild its state.
    pub fn snapshot(&self) -> Option<SnapshotRestore<'_>> {
        let Snapshot { state, last, next_position, .. } = self.snapshot.as_deref()?;
        let (segments, next_position) = (self.replica.log.segments(), *next_position);
        let first_position = if segments.start() < segments.end() { segments.start() } else { next_position };
        (first_position <= next_position).then_some(SnapshotRestore {
            state,
            last: (*last)?,
            first_position,
            next_position,
        })
    }

    /// Verifies the next few megabytes between two positions before the broker indexes them: recovery skips what its checkpoints
    /// cover. Returns the position reached, at most `to`. After an error, [`find_corruption`](crate::find_corruption) finds what
    /// to repair.
    pub fn verify_next_chunk(&self, from: u64, to: u64) -> Result<u64, LogError> {
        self.replica.log.verify_next_chunk(from, to)
    }

    /// Verifies `applied`, the broker's last applied entry, and the other entries that startup reads. After an error,
    /// [`find_corruption`](crate::find_corruption) finds what to repair.
    pub fn verify_startup_entries(&self, applied: u64) -> Result<(), LogError> {
        self.replica.log.verify_startup_entries(applied)
    }

    /// The end of the classic store (messages written without Raft) at the log's start, until a snapshot replaces it.
    pub fn classic_store_end(&self) -> Option<u64> {
        let log = &self.replica.log;
        log.starts_with_classic_store().then(|| log.manifest().prefix_end)
    }
}

/// Whether the store in this directory belongs to a Raft group. Otherwise no group has written to its log, and it may be used
/// without Raft.
pub fn belongs_to_group(
    directory: &Path,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
) -> Result<bool, LogError> {
    let Some(manifest) = ManifestFile::read(&**disk, directory)? else { return Ok(false) };
    if manifest.purged.is_some() || manifest.is_resetting {
        return Ok(true);
    }
    let start = ScanCursor::at(manifest.first_position);
    // A first entry that was durable is corrupt, not missing.
    let was_durable = || {
        SlotFile::open(&**disk, &directory.join("durable"))
            .map(|opened| decode_position(opened.record.as_deref()))
    };
    if start.position < segments.end()
        && (first_corrupt(segments, start, start.position + 1)?.is_none() || was_durable()? > start.position)
    {
        return Ok(true);
    }
    // A member may have lost its whole log. A classic store that lost the first entry of its bootstrap starts over.
    let has_voted = || VoteFile::open(&**disk, &directory.join("vote")).map(|file| file.get().is_some());
    Ok(manifest.prefix_end == 0 && has_voted()?)
}

pub(crate) struct StartArgs {
    pub(crate) recovered: RecoveredLog,
    pub(crate) listener: Listener,
    pub(crate) stamper: Box<dyn OffsetStamper>,
    pub(crate) sink: Box<dyn ApplySink>,
}

pub(crate) struct RunningLog {
    pub(crate) replica: Arc<ReplicaState>,
    pub(crate) raft: RaftHandle,
    pub(crate) batcher: Arc<Batcher>,
    pub(crate) dialer: Dialer,
    pub(crate) repair: Arc<OnlineRepair>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) stages: Stages,
}

/// Starts a log. Its tasks run on the caller's runtime.
pub(crate) async fn start(args: StartArgs) -> Result<RunningLog, LogError> {
    let StartArgs { recovered, listener, stamper, sink } = args;
    let RecoveredLog { config, callbacks, replica, scrub_progress, .. } = recovered;
    let dialer = dialer(&config, &replica);
    let repair = Arc::new(OnlineRepair::new(dialer.clone()));
    let listener = listener.move_to_current_runtime();
    let listener = listener.map_err(|source| LogError::Network { action: "use the listener", source })?;
    let stages = Stages::start(&replica, config.has_high_priority).await?;
    let store = LogStore::new(replica.clone(), callbacks, repair.clone(), stamper, stages.write.clone());
    let machine = StateMachine::open(replica.clone(), sink, stages.apply.clone())?;
    let clients = PeerClients::new(replica.clone(), dialer.clone(), stages.send.clone());
    let raft_config = Arc::new(raft_config(&config)?);
    let raft = RaftHandle::build(config.node, raft_config, clients, store, machine).await;
    let raft = raft.map_err(|error| LogError::Raft(error.to_string()))?;
    replica.is_running.store(true, Ordering::Relaxed);
    if replica.eligibility.is_missing_entries() {
        tracing::warn!(
            "entries may be missing here: this node does not vote before it has caught up with a leader"
        );
    }
    raft.runtime_config().elect(replica.eligibility.may_vote_for(replica.log.last()));
    raft.run();
    // Before openraft has run once, its metrics show term 0 and no members.
    let first_run = raft.with_raft_state(|_| ()).await;
    first_run.map_err(|error| LogError::Raft(error.to_string()))?;
    let batcher = Arc::new(Batcher::new(limits(&config), replica.clone()));
    let (publish, status) = watch::channel(to_status(&raft.metrics().borrow_watched(), &replica));
    // A request holds a megabyte of entries, or one larger entry.
    let request_bytes_max = REQUEST_BYTES_MAX + config.proposal_bytes_max + config.batch_bytes_max;
    spawn(peer_server::serve(listener, replica.clone(), raft.clone(), request_bytes_max, config.version_max));
    spawn(batcher.clone().run(raft.clone()));
    tell_readers_if_repairable(&replica);
    spawn(repair.clone().run(replica.clone()));
    spawn(scrub::run(
        replica.clone(),
        repair.clone(),
        scrub_progress,
        config.scrub_interval,
        config.scrub_bytes_per_second,
    ));
    spawn(heartbeat_loop::run(raft.clone(), replica.clone(), config.heartbeat, config.election_min));
    spawn(log_loss_check::run(replica.clone(), dialer.clone()));
    spawn(retirement::run(replica.clone(), dialer.clone()));
    let watch = LeaderWatch {
        raft: raft.clone(),
        replica: replica.clone(),
        dialer: dialer.clone(),
        lease: config.election_max,
        election_min: config.election_min,
    };
    spawn(watch.run());
    let changes = GroupChanges(raft.clone());
    spawn(admission::run(changes, replica.clone(), dialer.clone(), status.clone()));
    spawn(supervise(raft.clone(), replica.clone(), batcher.clone(), publish));
    Ok(RunningLog { replica, raft, batcher, dialer, repair, status, stages })
}

/// Opens the log, and decides from its last run whether this node may vote.
fn open(
    config: &RaftLogConfig,
    callbacks: &Arc<FlushCallbacks>,
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
) -> Result<ReplicaState, LogError> {
    let (directory, callbacks) = (&config.directory, callbacks.clone());
    let spec = config.manifest_spec(segments.segment_bytes());
    migrations::remove_spare_segments(&*disk, &segments);
    let log = Arc::new(LocalLog::open(LogOptions {
        node: config.node,
        runtime: config.runtime.clone(),
        disk: disk.clone(),
        directory: directory.clone(),
        segments,
        spec,
        flush: config.flush,
        flush_interval: config.flush_interval,
        on_flushed: Box::new(move |outcome| callbacks.on_flushed(outcome)),
    })?);
    let eligibility = SlotFile::open(&*disk, &directory.join("vote_eligibility"))?;
    let members_with_data = MembersWithData::open(disk.clone(), directory)?;
    let group = GroupFile::open(disk.clone(), directory);
    let take_over_check = MarkerFile::open(disk.clone(), directory, TAKE_OVER_CHECK_MARKER);
    let repair_duty = RepairDuty::new(MarkerFile::open(disk.clone(), directory, REPAIR_DUTY_MARKER));
    let snapshots =
        Arc::new(SnapshotStore::open(disk, directory.join("snapshots"), log.is_copy_interrupted)?);
    match snapshots.current() {
        Some(snapshot) => log.drop_checkpoints_if_corrupt(reconcile_with_snapshot(&log, &snapshot))?,
        None => {
            if let Some(purged) = log.purged() {
                return Err(LogError::SnapshotMissing { purged: purged.index });
            }
        }
    }
    if log.has_only_pre_raft_records() && log.vote().is_some_and(|vote| vote.term > 0) {
        // This node's bootstrap lost its first entry. It had added no other member, so it can retry.
        log.save_vote(Vote { term: 0, node: config.node, is_committed: false })?;
    }
    // A vote is always durable: it distinguishes a member that lost its whole log from a node that never was a member.
    let was_member = log.last().is_some() || log.vote().is_some_and(|vote| vote.term > 0);
    let lost_vote = log.lost_vote();
    let previous_run = if !was_member {
        PreviousRun::New
    } else if lost_vote.is_some() || log.lost_power {
        PreviousRun::LostEntries
    } else {
        PreviousRun::Member
    };
    let eligibility = VoteEligibility::open(eligibility, previous_run)?;
    eligibility.configure(config.flush == FlushMode::Async, config.name_server_report);
    // Raise the vote only after the loss is persisted: until then, the old vote is the only evidence of it.
    if let Some(vote) = lost_vote {
        tracing::error!(
            saved = ?log.vote(), at_least = %vote,
            "the saved vote is older than the log: it was lost or rolled back. This node does not vote before it has caught up with \
             a leader"
        );
        log.save_vote(vote)?;
    }
    // This overwrites the boot id, the evidence of a power cut, so it too comes after the loss is persisted.
    log.record_start(config.flush)?;
    let (runtime, fatal) = (config.runtime.clone(), config.fatal.clone());
    let replica = ReplicaState::new(runtime, config.node, log, snapshots, fatal, eligibility);
    let mut replica = replica.map_err(|source| LogError::Network { action: "start a thread", source })?;
    (replica.members_with_data, replica.record_validator) = (members_with_data, config.record_validator);
    (replica.presumed_log_start, replica.group_file) = (Arc::clone(&config.presumed_log_start), group);
    replica.is_import = config.is_import;
    replica.take_over_check = take_over_check;
    replica.repair_duty = repair_duty;
    replica.authenticator = Arc::new(PeerAuthenticator::new(config.secret.clone(), config.runtime.clone()));
    replica.bulk_budget = Arc::clone(&config.bulk_budget);
    Ok(replica)
}

/// Makes the log consistent with the snapshot, which is saved before the log is reset and covers only committed
/// entries.
fn reconcile_with_snapshot(log: &LocalLog, snapshot: &Snapshot) -> Result<(), LogError> {
    let Some(last) = snapshot.last else { return Ok(()) };
    if !log.contains(last)? {
        tracing::warn!(last = last.index, "resuming an interrupted snapshot installation");
        let (last_crc, next_position) = (snapshot.last_crc, snapshot.next_position);
        log.reset(ResetPoint { last, last_crc, next_position, is_copied: false })?;
    }
    if log.committed() < Some(last) {
        log.save_committed(Some(last))?;
    }
    Ok(())
}

fn dialer(config: &RaftLogConfig, replica: &ReplicaState) -> Dialer {
    let manifest = replica.log.manifest();
    Dialer {
        network: config.network.clone(),
        group: config.group.clone(),
        node: config.node,
        store: manifest.store,
        segment_bytes: manifest.segment_bytes,
        addresses: Arc::new(config.peer_addresses.clone()),
        authenticator: Arc::clone(&replica.authenticator),
    }
}

fn limits(config: &RaftLogConfig) -> BatchLimits {
    BatchLimits {
        in_flight_max: config.batches_in_flight(),
        records_max: config.batch_records_max,
        bytes_max: config.batch_bytes_max,
        proposal_bytes_max: config.proposal_bytes_max,
        queued_proposals_max: config.queued_proposals_max,
        queued_bytes_max: config.queued_bytes_max,
        wait_max: config.wait_max,
        command_header_bytes: config.command_header_bytes,
    }
}

fn raft_config(config: &RaftLogConfig) -> Result<Config, LogError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let raft = Config {
        cluster_name: config.group.clone(),
        heartbeat_interval: millis(config.heartbeat),
        election_timeout_min: millis(config.election_min),
        election_timeout_max: millis(config.election_max),
        enable_pre_vote: Some(!planted(Bug::PreVoteSkipped)),
        // `heartbeat_loop` sends the heartbeats.
        enable_tick: false,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX / 4,
        max_payload_entries: 1024,
        // A former leader may have lost its tail, and must not campaign before `vote_eligibility` allows it.
        enable_leader_restore: Some(false),
        // A follower returns with a shorter log after a power cut or a disk rollback, and would otherwise never catch
        // up. `vote_eligibility` suspends its vote meanwhile.
        allow_log_reversion: Some(true),
        install_snapshot_timeout: 10_000,
        ..Config::default()
    };
    raft.validate().map_err(|error| LogError::Config(vec![error.to_string()]))
}

/// Publishes the status, tells the batcher and openraft whether this node may propose and vote, and notices when openraft stops
/// by itself.
async fn supervise(
    raft: RaftHandle,
    replica: Arc<ReplicaState>,
    batcher: Arc<Batcher>,
    publish: watch::Sender<Status>,
) {
    let metrics = raft.metrics();
    let mut role = RoleWatch::new(&raft);
    let mut liveness = MemberLiveness::default();
    let mut has_ended = false;
    loop {
        let (mut status, ack_ages, failure) = {
            let metrics = metrics.borrow_watched();
            (to_status(&metrics, &replica), ack_ages(&metrics), metrics.running_state.clone().err())
        };
        for change in liveness.update(&mut status, &ack_ages, replica.node, replica.runtime.now()) {
            tracing::warn!("{change}");
        }
        batcher.set_term(status.ready.then_some(status.term), status.leader);
        batcher.refuse_expired();
        match replica.eligibility.restore_vote_if_caught_up(status.committed) {
            Ok(false) => {}
            Ok(true) => tracing::info!("this node has caught up with the group and votes again"),
            Err(error) => replica.fatal.stop(&LogError::from(error)),
        }
        if status.ready && replica.eligibility.is_missing_entries() {
            // This node was elected after every voter had reported its last entry, so no voter holds more.
            if let Err(error) =
                replica.eligibility.record_vote().and_then(|_| replica.eligibility.restore_vote())
            {
                replica.fatal.stop(&LogError::from(error));
            }
        }
        heartbeat_loop::update_election_timer(&raft, &replica);
        if let Some(change) = describe_change(&publish.borrow(), &status, replica.node) {
            tracing::info!("{change}");
        }
        publish.send_if_modified(|last| std::mem::replace(last, status.clone()) != status);
        let is_retired = matches!(status.exclusion, Some(Exclusion::Retired { .. }));
        match failure {
            // openraft's next metrics say that it has stopped.
            None if is_retired && !has_ended => _ = raft.shutdown().await,
            None if !has_ended => {}
            // The broker keeps reading the status.
            Some(openraft::errors::Fatal::Stopped) if is_retired => return std::future::pending().await,
            None => return replica.fatal.stop(&LogError::Raft("its task has panicked".to_owned())),
            Some(openraft::errors::Fatal::Stopped) => return,
            Some(failure) => return replica.fatal.stop(&LogError::Raft(failure.to_string())),
        }
        tokio::select! {
            biased;
            // openraft closes this channel without a reason; its last metrics have it.
            changed = role.changed() => has_ended = changed.is_err(),
            () = replica.status_changed.notified() => {}
            () = replica.sleep_at_least(STATUS_INTERVAL) => {}
        }
    }
}
