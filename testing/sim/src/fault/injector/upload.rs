//! Tiered storage faults: the bucket misbehaves, or a broker fails at a chosen step of an upload.
//!
//! An upload takes a fraction of a second, so a fault at a random time rarely hits one. These faults fill a segment,
//! and wait for the step in the bucket's hook.

use std::sync::Arc;
use std::time::Duration;

use doubles::{HookPhase, Operation};
use parking_lot::Mutex;
use runtime::SimulatedProcess;
use tokio::sync::oneshot;
use workloads::Rng;
use workloads::view::{ClusterView, Member};
use workloads::workload::BrokerClient;

use super::FaultInjector;
use super::operator::FILLERS;
use crate::fault::kind::{Fault, FaultTarget, UploadFault};
use crate::fault::plan::{BOOTSTRAP_MS, Planned};
use crate::world::{BUCKET_LATENCY, BrokerGroup, ClusterShape, SimCluster};

/// The first fault number of this family, distinct from other families' numbers.
const FIRST_FAULT_NUMBER: u32 = 400;
/// How long a fault waits for its step. A deletion takes two of the leader's expiry scans.
const STEP_TIMEOUT: Duration = Duration::from_secs(35);
/// Only one fault per period waits for a step, because the bucket has a single hook.
const PERIOD_MS: u64 = 45_000;

/// The faults of the bucket. `None` makes it slow.
const BUCKET_FAULTS: &[Option<doubles::Fault>] = &[
    None,
    Some(doubles::Fault::Down),
    Some(doubles::Fault::Busy),
    Some(doubles::Fault::Full),
    Some(doubles::Fault::Unanswered),
    Some(doubles::Fault::Short),
    Some(doubles::Fault::Wrong),
    Some(doubles::Fault::Corrupting),
    Some(doubles::Fault::Hidden),
];

/// A request to the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UploadStep {
    /// The put of an object.
    Object,
    /// A read of the new object, after this many earlier ones: the read-back, or a master's read of the object's
    /// directory.
    Read(u64),
    /// The first read of the new object by another machine: the leader reading its directory.
    Directory,
    /// The list of the manifests before a change.
    List,
    /// The put of the first manifest after an object.
    Manifest,
    /// The deletion of an object.
    Deletion,
}

/// Draws a bucket fault and an upload fault for each period, and one loss of local files.
pub fn draw_tiered(mut rng: Rng, shape: ClusterShape, is_async: bool, time_ms: u64) -> Vec<Planned> {
    let mut upload_faults = vec![UploadFault::Kill, UploadFault::Pause];
    if shape.is_raft() {
        upload_faults.extend([UploadFault::KillLeader, UploadFault::Isolate, UploadFault::Transfer]);
    }
    upload_faults.extend((!is_async).then_some(UploadFault::PowerCut));
    let mut faults =
        vec![(rng.between(time_ms / 3, time_ms), 3_000, Fault::QueueFilesLost(FaultTarget::Any))];
    for period in 0..(time_ms - BOOTSTRAP_MS) / PERIOD_MS {
        let start_ms = BOOTSTRAP_MS + period * PERIOD_MS;
        let at_ms = start_ms + rng.below(PERIOD_MS - STEP_TIMEOUT.as_millis() as u64);
        faults.push((at_ms, 8_000, Fault::AtUpload(*rng.pick(&upload_faults).expect("there are faults"))));
        // Half of the bucket faults coincide with that upload.
        let at_ms = if rng.chance(50) { at_ms + rng.below(1_500) } else { start_ms + rng.below(PERIOD_MS) };
        let fault =
            rng.pick(BUCKET_FAULTS).expect("there are faults").map_or(Fault::SlowBucket, Fault::Bucket);
        faults.push((at_ms, 20_000, fault));
    }
    let plan = |(number, (at_ms, lasts_max_ms, fault))| Planned {
        number,
        at_ms,
        lasts_ms: rng.between(1, lasts_max_ms),
        fault,
        seed: rng.next_u64(),
    };
    (FIRST_FAULT_NUMBER..).zip(faults).map(plan).collect()
}

impl FaultInjector {
    /// Waits for a step of an upload. Returns the fault to inject and its targets, or `None` on a timeout.
    pub(in crate::fault) async fn await_upload_fault(
        &self,
        blow: UploadFault,
        rng: &mut Rng,
    ) -> Option<(Fault, Vec<u8>)> {
        let read = UploadStep::Read(rng.below(4));
        let steps = [
            UploadStep::Object,
            read,
            UploadStep::Directory,
            UploadStep::List,
            UploadStep::Manifest,
            UploadStep::Deletion,
        ];
        let step = match *rng.pick(&steps).expect("there are steps") {
            UploadStep::Directory if !self.view.mode.is_raft() => read,
            step => step,
        };
        let moment = if rng.chance(50) { HookPhase::Before } else { HookPhase::After };
        let caller = reach_upload_step(&self.cluster, &self.view, moment, step).await;
        tracing::info!(?blow, ?moment, ?step, ?caller, "waited for a step of an upload");
        let (caller, leader) = (vec![caller?], self.cluster.lock().leader().into_iter().collect());
        Some(match blow {
            UploadFault::Kill => (Fault::Kill(FaultTarget::Any), caller),
            UploadFault::PowerCut => (Fault::PowerCut(FaultTarget::Any), caller),
            UploadFault::Pause => (Fault::Pause(FaultTarget::Any), caller),
            UploadFault::KillLeader => (Fault::Kill(FaultTarget::Leader), leader),
            UploadFault::Isolate => (Fault::LeaderAlone, leader),
            UploadFault::Transfer => (Fault::Transfer, leader),
        })
    }

    /// Sets a fault and a latency of the first group's bucket for some time.
    pub(in crate::fault) async fn inject_bucket_fault(
        &self,
        fault: Option<doubles::Fault>,
        latency: Duration,
        duration: Duration,
    ) {
        let bucket = self.cluster.lock().bucket(BrokerGroup::FIRST).clone();
        bucket.set_fault(fault);
        bucket.set_latency(latency);
        tokio::time::sleep(duration).await;
        bucket.set_fault(None);
        bucket.set_latency(BUCKET_LATENCY);
    }
}

/// Triggers an upload and waits for `step`. Returns the machine that makes that request, before any more simulated time
/// passes.
pub(crate) async fn reach_upload_step(
    cluster: &Mutex<SimCluster>,
    view: &Arc<ClusterView>,
    phase: HookPhase,
    step: UploadStep,
) -> Option<u8> {
    let (sender, reached) = oneshot::channel();
    let trap = Mutex::new(StepTrap { phase, step, newest: None, sender: Some(sender) });
    let bucket = cluster.lock().bucket(BrokerGroup::FIRST).clone();
    bucket.set_hook(move |phase, operation, key| trap.lock().observe(phase, operation, key));
    let caller = tokio::select! {
        biased;
        caller = reached => caller.ok()?,
        () = async { _ = tokio::join!(refill(cluster, view), tokio::time::sleep(STEP_TIMEOUT)) } => return None,
    };
    let cluster = cluster.lock();
    cluster.brokers().find(|number| cluster.machine(*number).name() == caller)
}

/// Fills a segment with a topic of its own. Deletes the topic first, so that the objects with its old messages are rewritten or deleted.
pub(crate) async fn refill(cluster: &Mutex<SimCluster>, view: &Arc<ClusterView>) {
    let (client, topic) =
        (BrokerClient::new(Arc::clone(view)), format!("Fillers{}", ClusterView::RECREATED_SUFFIX));
    let leader = || Member::from(cluster.lock().leader().unwrap_or(1) - 1);
    client.delete_topic(leader(), &topic).await;
    client.set_topic(leader(), &topic, 1).await;
    let (count, bytes) = FILLERS;
    for value in 0..count {
        client.send_to(leader(), &topic, 0, value, bytes, "").await;
    }
}

/// Watches the requests to a bucket for one step.
struct StepTrap {
    phase: HookPhase,
    step: UploadStep,
    /// The key of the newest object, and the process that put it.
    newest: Option<(String, String)>,
    sender: Option<oneshot::Sender<String>>,
}

impl StepTrap {
    fn observe(&mut self, phase: HookPhase, operation: Operation, key: &str) {
        let Some(caller) =
            SimulatedProcess::current().filter(|_| phase == self.phase).map(|caller| caller.name())
        else {
            return;
        };
        let is_object = key.starts_with("segments/");
        if operation == Operation::Put && is_object {
            self.newest = Some((key.to_owned(), caller.clone()));
        }
        let writer = self.newest.as_ref().filter(|(newest, _)| newest == key).map(|(_, writer)| writer);
        let is_reached = match (&mut self.step, operation) {
            (UploadStep::Object, Operation::Put) | (UploadStep::Deletion, Operation::Delete) => is_object,
            (UploadStep::Read(0), Operation::Get) => writer.is_some(),
            (UploadStep::Read(others), Operation::Get) => {
                *others -= u64::from(writer.is_some());
                false
            }
            (UploadStep::Directory, Operation::Get) => writer.is_some_and(|writer| *writer != caller),
            (UploadStep::List, Operation::List) => key == "manifests",
            (UploadStep::Manifest, Operation::Put) => key.starts_with("manifests/") && self.newest.is_some(),
            _ => false,
        };
        if let Some(sender) = self.sender.take_if(|_| is_reached) {
            let _ = sender.send(caller);
        }
    }
}
