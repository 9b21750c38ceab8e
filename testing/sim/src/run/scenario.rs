//! Everything that a seed determines before a run begins.

use workloads::Rng;
use workloads::check::lite::layout;
use workloads::workload::WorkloadKind;

use super::episode::Episode;
use super::liveness::Liveness;
use super::{aging, deployment, tiered};
use crate::fault::{self, Fault, LastFault, Planned};
use crate::world::{ClusterShape, ConfigKeys};

/// How long faults are injected, in simulated milliseconds.
const FAULTS_MS: u64 = 270_000;

/// The usual size of a body.
const BODY_BYTES: usize = 256;
/// The size of a body in runs whose log has to fill several files.
const LARGE_BODY_BYTES: usize = 8_192;
/// The body size with lite topics or tiered storage, which get fewer messages. The light queue index writes one run per
/// segment.
const LITE_BODY_BYTES: usize = 16_384;

/// The percentage of runs with gRPC clients.
const GRPC_PERCENT: u64 = 20;

/// The percentage of gRPC runs with push consumers.
const PUSH_PERCENT: u64 = 40;

/// The percentage of gRPC runs that get several broker names, overriding the drawn cluster shape.
const SEVERAL_NAMES_PERCENT: u64 = 25;

/// The percentage of runs with one initially empty Raft group that have five voters.
const FIVE_VOTERS_PERCENT: u64 = 15;

/// The percentage of runs with one broker name that use lite topics, overriding the drawn workload.
const LITE_PERCENT: u64 = 9;

/// The percentage of runs with tiered storage, overriding the drawn workload.
const TIERED_PERCENT: u64 = 6;

/// The percentage of runs with ASYNC_FLUSH.
const ASYNC_PERCENT: u64 = 25;

/// The percentage of runs with library clients, besides those that drew several broker names.
const LIBRARY_PERCENT: u64 = 20;

/// The percentage of runs without expiry that have a producer that reuses message objects.
const REUSE_PERCENT: u64 = 25;

/// The percentage of runs with a filter change, among those that retain every message and can record filters.
const DEPLOYMENT_PERCENT: u64 = 40;

/// The percentage of SYNC_FLUSH runs without expiry whose faults threaten the copies of messages.
const COPIES_PERCENT: u64 = 45;

/// The percentage of the remaining SYNC_FLUSH runs without expiry that have a group with an expired backlog.
const BACKLOG_PERCENT: u64 = 30;

/// The percentage of runs with one SYNC_FLUSH Raft group of three that end with the liveness phase.
const LIVENESS_PERCENT: u64 = 80;

/// The percentage of SYNC_FLUSH Raft runs with the settings of `mqadmin initCluster`.
const GENERATED_PERCENT: u64 = 67;

/// The percentage of runs with generated settings and empty stores whose host names resolve late.
const LATE_NAMES_PERCENT: u64 = 70;

/// The plan of a run.
#[derive(Debug, Clone)]
pub struct Scenario {
    /// The seed of all random numbers.
    pub seed: u64,
    /// The cluster.
    pub shape: ClusterShape,
    /// The number of name servers.
    pub name_servers: u8,
    /// Whether the servers have the settings of `mqadmin initCluster`, with users and host names.
    pub is_generated: bool,
    /// Whether host names do not resolve at the first start.
    pub has_late_names: bool,
    /// The workload.
    pub workload: WorkloadKind,
    /// Whether admin traffic runs alongside the workload.
    pub is_administered: bool,
    /// Whether producers and consumers of the crate `client` run too.
    pub has_library: bool,
    /// Whether a producer that reuses its message objects runs too, also on a topic with `dedup.window`.
    pub has_reuse: bool,
    /// Whether two consumer groups are in the middle of a deployment that changes their filter.
    pub has_deployment: bool,
    /// Bytes of a message's body.
    pub body_bytes: usize,
    /// Whether old messages may be deleted while the run goes on.
    pub expires: bool,
    /// Whether disk, clock and mount faults threaten the copies of messages, while retention deletes older ones and an
    /// integrity client reads.
    pub threatens_copies: bool,
    /// Whether a consumer group is away while its unread messages are older than the default retention.
    pub has_backlog: bool,
    /// Whether checkpoints hold units of queues, as they do on a broker with thousands of queues.
    pub checkpoints_hold_units: bool,
    /// Whether tables have journals, as they do when they are large.
    pub has_journals: bool,
    /// Whether brokers use ASYNC_FLUSH. In such a run only episodes make a disk lose data.
    pub is_async: bool,
    /// The faults.
    pub faults: Vec<Planned>,
    /// The fault that is injected alone at the end.
    pub last_fault: Option<LastFault>,
    /// The scripted faults that follow the workload.
    pub episodes: Vec<Episode>,
    /// The phase at the very end, in which only a majority is healed.
    pub liveness: Option<Liveness>,
}

impl Scenario {
    /// The plan of this seed.
    pub fn from_seed(seed: u64) -> Self {
        let rng = Rng::new(seed);
        let mut scenario_rng = rng.fork("scenario");
        let workload = draw_workload(&rng, &mut scenario_rng);
        let name_servers = 1 + u8::from(scenario_rng.chance(30));
        let shape = match rng.fork("shape").below(100) {
            0..15 => ClusterShape::Single,
            15..30 => ClusterShape::Pair,
            30..42 => ClusterShape::Founding(3),
            42..48 => ClusterShape::Groups(2),
            48..51 => ClusterShape::Groups(3),
            _ => ClusterShape::Group(3),
        };
        // With other workloads, consumers need every message.
        let has_library =
            matches!(shape, ClusterShape::Groups(_)) || rng.fork("library").chance(LIBRARY_PERCENT);
        let mut names = rng.fork("broker names");
        let has_several = workload.is_grpc() && names.chance(SEVERAL_NAMES_PERCENT);
        let shape = if has_several { ClusterShape::Groups(2 + u8::from(names.chance(35))) } else { shape };
        let has_five = shape == ClusterShape::Group(3) && rng.fork("five voters").chance(FIVE_VOTERS_PERCENT);
        let shape = if has_five { ClusterShape::Group(5) } else { shape };
        let is_lite =
            !matches!(shape, ClusterShape::Groups(_)) && rng.fork("lite topics").chance(LITE_PERCENT);
        let workload = if is_lite { WorkloadKind::Lite } else { workload };
        let is_tiered = rng.fork("tiered storage").chance(TIERED_PERCENT);
        let (workload, has_library) =
            if is_tiered { (WorkloadKind::Tiered, false) } else { (workload, has_library) };
        let expires = matches!(workload, WorkloadKind::Log | WorkloadKind::Lite)
            && scenario_rng.chance(50)
            && !has_library
            || is_tiered;
        let body_bytes = match workload {
            WorkloadKind::Lite | WorkloadKind::Tiered => LITE_BODY_BYTES,
            _ if expires => LARGE_BODY_BYTES,
            _ => BODY_BYTES,
        };
        let is_administered = scenario_rng.chance(50);
        let mut faults = fault::draw(rng.fork("faults"), shape, FAULTS_MS);
        // A message that is due by a clock that is ahead is early by every other clock.
        let is_timed = matches!(workload, WorkloadKind::Delay | WorkloadKind::Timer);
        let is_async = rng.fork("flush").chance(ASYNC_PERCENT);
        // No checksum covers the fields of a message that a classic broker has stored (docs/known-limits.md).
        let threatens_copies = rng.fork("copies").chance(COPIES_PERCENT)
            && !is_async
            && !expires
            && !matches!(shape, ClusterShape::Founding(_));
        let has_backlog = rng.fork("backlog").chance(BACKLOG_PERCENT)
            && !is_async
            && !expires
            && !threatens_copies
            && !matches!(shape, ClusterShape::Founding(_));
        faults.retain(|planned| match planned.fault {
            // Combined with the bad-machine faults, these could destroy an entry's last copy, or give a majority full
            // disks or wrong clocks.
            Fault::Replace
            | Fault::FlippedBit
            | Fault::Unreadable
            | Fault::FullDisk(_)
            | Fault::ClockJump(_)
            | Fault::ClockDrift(_)
                if threatens_copies =>
            {
                false
            }
            fault if fault.loses_bytes() => !is_async,
            Fault::ClockJump(_) | Fault::ClockDrift(_) => !is_timed,
            Fault::Purge => expires || threatens_copies || has_backlog,
            Fault::LeftBehind => expires && shape.is_raft(),
            _ => true,
        });
        faults.extend(fault::draw_local(rng.fork("local state"), shape, expires, FAULTS_MS));
        if threatens_copies {
            faults.extend(fault::draw_bad_machines(rng.fork("bad machines"), shape, FAULTS_MS));
        } else if shape.is_raft() {
            faults.extend(fault::draw_lost_volume(rng.fork("lost volume"), FAULTS_MS));
        }
        if shape.is_raft() {
            // The other runs depend on the number of their segments.
            let may_flood = !expires && !threatens_copies && !has_backlog;
            faults.extend(fault::draw_gray(rng.fork("gray failures"), may_flood, FAULTS_MS));
        }
        let mut episodes = Episode::draw(rng.fork("episodes"), shape, is_async);
        if is_tiered {
            faults.extend(fault::draw_tiered(rng.fork("bucket"), shape, is_async, FAULTS_MS));
            // The other episodes need timers and topics that these brokers let expire.
            episodes.retain(|episode| *episode == Episode::PowerLoss);
            episodes.fill(Episode::UploadPowerLoss);
        }
        // A take-over and a copy of a disk need a whole log. These episodes give a role to each of three replicas.
        if shape == ClusterShape::Group(3) && !expires && !threatens_copies && !has_backlog {
            episodes.extend(Episode::draw_for_identity(rng.fork("identity"), is_async));
        }
        if threatens_copies && shape.is_raft() {
            episodes.extend(Episode::draw_for_copies(rng.fork("aimed damage")));
        }
        // A send is stored again if a corrupt queue hides its first copy.
        let corrupts_queues = faults.iter().any(|planned| planned.fault == Fault::DamagedQueues);
        let checkpoints_hold_units = rng.fork("checkpoints").chance(50);
        // Retention has other rules with a bucket.
        let is_one_of_three = matches!(shape, ClusterShape::Group(3) | ClusterShape::Founding(3));
        let allows_liveness = is_one_of_three && !is_async && !is_tiered;
        let mut liveness = rng.fork("liveness");
        let mut settings = rng.fork("generated settings");
        let is_generated = shape.is_raft() && !is_async && settings.chance(GENERATED_PERCENT);
        let starts_empty = !matches!(shape, ClusterShape::Founding(_));
        let has_late_names = is_generated && starts_empty && settings.chance(LATE_NAMES_PERCENT);
        Self {
            seed,
            shape,
            name_servers,
            is_generated,
            has_late_names,
            workload,
            is_administered,
            has_library,
            // The reuse checker requires every acknowledged message.
            has_reuse: rng.fork("reuse").chance(REUSE_PERCENT) && !expires && !is_async && !corrupts_queues,
            has_deployment: rng.fork("deployment").chance(DEPLOYMENT_PERCENT)
                && !expires
                && !is_async
                && !corrupts_queues
                && starts_empty,
            body_bytes,
            expires,
            threatens_copies,
            has_backlog,
            checkpoints_hold_units,
            has_journals: rng.fork("journals").chance(50),
            is_async,
            episodes,
            liveness: (allows_liveness && liveness.chance(LIVENESS_PERCENT))
                .then(|| Liveness::draw(&mut liveness, is_generated)),
            faults,
            last_fault: draw_last_fault(&mut rng.fork("last fault"), shape, expires && !is_tiered),
        }
    }

    /// The settings of all brokers, apart from those that depend on the cluster shape.
    pub(super) fn keys(&self) -> ConfigKeys {
        let expiry = self.expires.then(|| ("fileReservedTime", "0".to_owned()));
        let buffered =
            self.checkpoints_hold_units.then(|| ("flushConsumeQueuesPerCheckpoint", "1".to_owned()));
        let flush = self.is_async.then(|| ("flushDiskType", "ASYNC_FLUSH".to_owned()));
        let journals = self.has_journals.then(|| ("tableJournalMinBytes", "0".to_owned()));
        let workload_keys = match self.workload {
            WorkloadKind::Lite => layout::broker_keys(),
            WorkloadKind::Tiered => tiered::keys(self.shape, Rng::new(self.seed).fork("tiered keys")),
            _ => ConfigKeys::new(),
        };
        let aged = self.threatens_copies.then(|| aging::keys(self.is_generated));
        let aged = aged.or_else(|| self.has_backlog.then(aging::prompt_deletion_keys)).into_iter().flatten();
        let wait =
            deployment::wait_key(Rng::new(self.seed).fork("filter wait")).filter(|_| self.has_deployment);
        let keys = expiry.into_iter().chain(aged).chain(buffered).chain(journals).chain(flush);
        keys.chain(wait).chain(workload_keys).collect()
    }
}

/// Draws the last fault. `StaysFull` needs expired segments that can be deleted.
fn draw_last_fault(rng: &mut Rng, shape: ClusterShape, expires: bool) -> Option<LastFault> {
    if expires && rng.chance(70) {
        return Some(LastFault::StaysFull);
    }
    (shape.is_raft() && rng.chance(20)).then_some(LastFault::Firewall)
}

/// Draws a workload. `lite` and `tiered` are drawn separately.
fn draw_workload(rng: &Rng, scenario_rng: &mut Rng) -> WorkloadKind {
    let kinds = WorkloadKind::ALL.into_iter().map(|(_, kind)| kind);
    let others: Vec<WorkloadKind> =
        kinds.filter(|kind| !kind.is_grpc() && !kind.is_simulated_only()).collect();
    let mut protocol = rng.fork("protocol");
    let other = *scenario_rng.pick(&others).expect("there are workloads");
    if protocol.chance(GRPC_PERCENT) {
        let is_push = rng.fork("push").chance(PUSH_PERCENT);
        let kinds = if is_push {
            [WorkloadKind::Push, WorkloadKind::PushFifo]
        } else {
            [WorkloadKind::Receive, WorkloadKind::Fifo]
        };
        return *protocol.pick(&kinds).expect("there are workloads");
    }
    other
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The checkers see only the last fault of each number.
    #[test]
    fn no_two_faults_of_a_run_have_the_same_number() {
        for seed in 0..2_000 {
            let faults = Scenario::from_seed(seed).faults;
            let numbers: BTreeSet<u32> = faults.iter().map(|fault| fault.number).collect();
            assert_eq!(numbers.len(), faults.len(), "seed {seed}");
        }
    }
}
