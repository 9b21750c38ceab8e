//! Executes a fault plan: injects and heals each fault on schedule, and records unexpected server exits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use workloads::Rng;
use workloads::check::Finding;
use workloads::history::{Call, Completion, Event, FaultPhase, FaultRecord, Recorder, Response};
use workloads::view::{Member, Probe, Role};

use super::injection::{Injection, Undo};
use super::targets::{ClusterRoles, NO_LEADER, pick_targets};
use super::{disk_fault, group, io_fault, majority, network, power, process, take_over};
use crate::cluster::{Cluster, files};
use crate::error::Result;
use crate::schedule::{FaultKind, FaultPlan, FaultTarget, PlannedFault};

/// How often the injector checks the servers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The longest total delay of a plan while it waits for leaders. Without the wait, every leader fault could be skipped
/// because it falls into an earlier fault's outage.
const POSTPONEMENT_MAX: Duration = Duration::from_secs(8);

/// The master in the classic modes.
pub(super) const MASTER: Member = 0;
pub(super) const SLAVE: Member = 1;

/// A slave whose log has not grown for this long has received everything that was in flight.
const SLAVE_IDLE_TIME: Duration = Duration::from_millis(200);
const SLAVE_POLLS_MAX: u32 = 20;

/// A signal to end the run now.
#[derive(Clone, Debug, Default)]
pub struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    /// Ends the run as soon as its parts check the signal.
    pub fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether the run must end.
    pub fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The fault injector of one run.
#[derive(Debug)]
pub struct Injector {
    pub(super) cluster: Arc<Cluster>,
    pub(super) probe: Probe,
    runtime: Handle,
    recorder: Recorder,
    stop: StopSignal,
    active_names: ActiveFaultNames,
    /// Findings of the faults that run their own checks.
    findings: RefCell<Vec<Finding>>,
}

/// The current faults, for the progress line.
#[derive(Clone, Debug, Default)]
pub struct ActiveFaultNames(Arc<std::sync::Mutex<BTreeMap<u32, &'static str>>>);

impl ActiveFaultNames {
    /// The names of the active faults, joined by `+`.
    pub fn summary(&self) -> String {
        let names = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        names.values().copied().collect::<Vec<_>>().join("+")
    }

    fn set(&self, id: u32, name: Option<&'static str>) {
        let mut names = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        match name {
            Some(name) => names.insert(id, name),
            None => names.remove(&id),
        };
    }
}

/// A fault that is not healed yet.
#[derive(Debug)]
struct ActiveFault {
    step: PlannedFault,
    heal_at: Duration,
    nodes: Vec<Member>,
    undo: Undo,
}

impl Injector {
    /// An injector for a cluster. `runtime` runs its requests to servers.
    pub fn new(
        cluster: Arc<Cluster>,
        probe: Probe,
        runtime: Handle,
        recorder: Recorder,
        stop: StopSignal,
    ) -> Self {
        Self {
            cluster,
            probe,
            runtime,
            recorder,
            stop,
            active_names: ActiveFaultNames::default(),
            findings: RefCell::default(),
        }
    }

    /// A shared handle to the names of the active faults.
    pub fn active_names(&self) -> ActiveFaultNames {
        self.active_names.clone()
    }

    /// Executes the plan, blocks until `time` has elapsed, and heals all faults, even after an error.
    pub fn run(&self, plan: &FaultPlan, time: Duration) -> Result<Vec<Finding>> {
        let mut active = Vec::new();
        let outcome = self.run_steps(plan, time, &mut active);
        for fault in active {
            self.heal(fault)?;
        }
        self.cluster.heal_all()?;
        outcome.map(|()| self.findings.take())
    }

    pub(super) fn add_finding(&self, finding: Finding) {
        self.findings.borrow_mut().push(finding);
    }

    fn run_steps(&self, plan: &FaultPlan, time: Duration, active: &mut Vec<ActiveFault>) -> Result<()> {
        let started = Instant::now();
        let mut steps = plan.steps.iter().peekable();
        let mut postponed = Duration::ZERO;
        while started.elapsed() < time && !self.stop.is_raised() {
            if let Some(&&step) = steps.peek()
                && let Some(late) = started.elapsed().checked_sub(Duration::from_millis(step.at_ms))
                && late >= postponed
            {
                match self.start_fault(step, late < POSTPONEMENT_MAX)? {
                    Some(fault) => {
                        let heal_at = started.elapsed() + Duration::from_millis(step.duration_ms);
                        active.push(ActiveFault { heal_at, ..fault });
                        steps.next();
                    }
                    None => postponed = late,
                }
            }
            for fault in active.extract_if(.., |fault| fault.heal_at <= started.elapsed()) {
                self.heal(fault)?;
            }
            let explained = active.iter().any(|fault| fault.step.kind.may_cause_exit());
            self.cluster.poll_exits(self.recorder.now(), explained);
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Injects a fault. Returns `None` if it is postponed until there is a leader.
    fn start_fault(&self, step: PlannedFault, may_wait: bool) -> Result<Option<ActiveFault>> {
        let mut rng = Rng::new(step.seed);
        let before = self.recorder.now();
        let injection = self.inject(step, &mut rng)?;
        if may_wait && injection.description == NO_LEADER {
            return Ok(None);
        }
        // Recovery time is measured from when the fault took effect.
        let at = if step.kind.is_immediate() { before } else { self.recorder.now() };
        self.record_phase(at, step, injection.phase, &injection.nodes, &injection.description);
        if injection.phase != FaultPhase::Skipped {
            self.active_names.set(step.id, Some(step.kind.name()));
        }
        Ok(Some(ActiveFault { step, heal_at: Duration::ZERO, nodes: injection.nodes, undo: injection.undo }))
    }

    fn heal(&self, fault: ActiveFault) -> Result<()> {
        let step = fault.step;
        fault.undo.run(step.id, self)?;
        self.active_names.set(step.id, None);
        self.record_phase(self.recorder.now(), step, FaultPhase::Healed, &fault.nodes, "");
        Ok(())
    }

    fn record_phase(
        &self,
        at: u64,
        step: PlannedFault,
        phase: FaultPhase,
        nodes: &[Member],
        description: &str,
    ) {
        let nemesis = step.kind.name().to_owned();
        self.recorder.record_fault(
            at,
            FaultRecord { id: step.id, nemesis, phase, nodes: nodes.to_vec(), what: description.to_owned() },
        );
    }

    fn inject(&self, step: PlannedFault, rng: &mut Rng) -> Result<Injection> {
        let roles = self.roles();
        let targets = |target: FaultTarget, rng: &mut Rng| pick_targets(target, &roles, rng);
        let on_targets =
            |target, rng: &mut Rng, inject: &dyn Fn(&[Member]) -> Result<Injection>| match targets(
                target, rng,
            ) {
                Ok(members) => inject(&members),
                Err(reason) => Ok(Injection::skipped(reason)),
            };
        match step.kind {
            FaultKind::Kill(target) => on_targets(target, rng, &|members| process::kill(self, members)),
            FaultKind::Pause(target) => on_targets(target, rng, &|members| process::pause(self, members)),
            FaultKind::Stop(target) => on_targets(target, rng, &|members| process::stop(self, members)),
            FaultKind::PowerCut(target) => on_targets(target, rng, &|members| power::cut(self, members)),
            FaultKind::Io(fault, target) => {
                on_targets(target, rng, &|members| io_fault::inject(self, fault, members[0]))
            }
            FaultKind::Partition(kind) => {
                self.apply_link_fault(step.id, network::partition(kind, &roles, rng))
            }
            FaultKind::Links(fault) => {
                self.apply_link_fault(step.id, network::degrade_links(fault, &roles, rng))
            }
            FaultKind::RollingRestart => process::rolling_restart(self, None),
            FaultKind::RollTo(release) => process::rolling_restart(self, Some(release)),
            FaultKind::Disk(fault) => match targets(FaultTarget::Follower, rng) {
                Ok(members) => disk_fault::inject(self, fault, members[0], rng),
                Err(reason) => Ok(Injection::skipped(reason)),
            },
            FaultKind::Replace => group::replace(self, &roles, rng),
            FaultKind::MoveSite => Ok(group::move_site(self, &roles, rng)),
            FaultKind::RetentionLag => group::retention_lag(self, &roles, rng),
            FaultKind::OnlyMajority { has_large_disk } => {
                majority::restart_majority_only(self, &roles, has_large_disk, rng)
            }
            FaultKind::Bootstrap => group::bootstrap(self, rng),
            FaultKind::TakeOver { has_contender } => take_over::take_over(self, has_contender, rng),
        }
    }

    fn apply_link_fault(&self, fault: u32, planned: network::LinkPlan) -> Result<Injection> {
        let (effect, nodes, description) = match planned {
            Ok(planned) => planned,
            Err(reason) => return Ok(Injection::skipped(reason)),
        };
        self.cluster.apply_link_fault(fault, effect)?;
        Ok(Injection::installed(nodes, description, Undo { links: true, ..Undo::default() }))
    }

    /// If only the master has died, waits until the slave's log stops growing, and records its end in the history.
    pub(super) fn record_slave_log_end(&self, dead: &[Member]) -> Result<()> {
        if !self.cluster.topology.mode.has_slave() || dead != [MASTER] {
            return Ok(());
        }
        let end = || files::log_end(&self.cluster.commit_log(SLAVE));
        let op = self.recorder.invoke(Event::NEMESIS, Call::LogEnd { node: SLAVE });
        let mut before = end()?;
        for _ in 0..SLAVE_POLLS_MAX {
            std::thread::sleep(SLAVE_IDLE_TIME);
            let now = end()?;
            if now == before {
                break;
            }
            before = now;
        }
        self.recorder.complete(Event::NEMESIS, op, &Completion::Ok(Response::End(before)));
        Ok(())
    }

    /// The current roles of the brokers.
    pub(super) fn roles(&self) -> ClusterRoles {
        let plan = &self.cluster.topology;
        let leader = self.runtime.block_on(self.probe.leader());
        ClusterRoles {
            brokers: plan.brokers().collect(),
            name_servers: plan.name_server_members().collect(),
            leader,
        }
    }

    /// Waits for a master.
    pub(super) fn wait_for_leader(&self, timeout: Duration) -> Option<Member> {
        let deadline = Instant::now() + timeout;
        loop {
            let leader = self.runtime.block_on(self.probe.leader());
            if leader.is_some() || Instant::now() > deadline || self.stop.is_raised() {
                return leader;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// A broker's role and term, as it reports them; `None` if it does not respond.
    pub(super) fn role(&self, member: Member) -> Option<(Role, u64)> {
        self.runtime.block_on(self.probe.role(member))
    }

    /// Waits for a request to a server.
    pub(super) fn block_on<T>(&self, request: impl Future<Output = T>) -> T {
        self.runtime.block_on(request)
    }

    /// Whether the run must end.
    pub(super) fn is_stopping(&self) -> bool {
        self.stop.is_raised()
    }

    /// Waits, unless the run must end.
    pub(super) fn wait(&self, time: Duration) {
        let deadline = Instant::now() + time;
        while Instant::now() < deadline && !self.stop.is_raised() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
