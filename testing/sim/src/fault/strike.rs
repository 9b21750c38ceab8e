//! Carries out faults and undoes them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use disk::Disk;
use net::Link;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use workloads::Dice;
use workloads::history::{Answer, Call, Ended, Event, FaultNote, FaultPhase, Recorder};
use workloads::view::{ClusterView, Member, Probe};

use super::kind::{Fault, Target};
use super::plan::Planned;
use crate::world::{BLOCK_BYTES, BUCKET_LATENCY, Cluster, Group, Machine, Shape, address};

/// The machines of a pair.
const MASTER: u8 = 1;
const SLAVE: u8 = 2;

/// The largest free space of a full disk. A broker writes little during a fault: with more space it would never reach the limit.
const FREE_BYTES_MAX: u64 = 2_000;

/// How far a clock jumps at most, in milliseconds: a time that a broker took from such a clock must pass before the end of the run.
const CLOCK_JUMP_MAX_MS: i64 = 10_000;

/// Carries out the faults of a plan on a cluster.
#[derive(Clone)]
pub struct Injector {
    pub(super) cluster: Arc<Mutex<Cluster>>,
    pub(super) recorder: Recorder,
    pub(super) view: Arc<ClusterView>,
    pub(super) probe: Probe,
    /// The only broker whose disk loses synced bytes, so that a majority keeps them.
    sick: u8,
}

impl Injector {
    /// An injector for this cluster.
    pub fn new(
        cluster: &Arc<Mutex<Cluster>>,
        view: &Arc<ClusterView>,
        recorder: &Recorder,
        dice: &mut Dice,
    ) -> Self {
        let shape = cluster.lock().shape();
        // The others copy the store of the first one.
        let is_copy = |number: &u8| *number > 1 || !matches!(shape, Shape::Founding(_));
        let brokers: Vec<u8> = shape.brokers().filter(is_copy).collect();
        let sick = *dice.pick(&brokers).expect("there are brokers");
        let probe = Probe::new(Arc::clone(view));
        Self { cluster: Arc::clone(cluster), recorder: recorder.clone(), view: Arc::clone(view), probe, sick }
    }

    /// Carries out the plan, and returns when the last fault is undone and every process runs again.
    pub async fn run(&self, plan: &[Planned]) {
        if plan.iter().any(|planned| planned.fault == Fault::Found) {
            self.end_classic_mode().await;
        }
        self.strike_all(plan).await;
        self.heal_all();
    }

    /// Carries out the faults. If it is dropped, those that last at that moment stay.
    pub(crate) async fn strike_all(&self, plan: &[Planned]) {
        let began = Instant::now();
        let mut striking = JoinSet::new();
        for planned in plan {
            let (injector, mut planned) = (self.clone(), *planned);
            striking.spawn(async move {
                tokio::time::sleep_until(began + Duration::from_millis(planned.at_ms)).await;
                let mut dice = Dice::new(planned.seed);
                let mut targets = injector.targets(planned.fault, &mut dice);
                if let Fault::AtUpload(blow) = planned.fault {
                    let Some(aimed) = injector.aim(blow, &mut dice).await else { return };
                    (planned.fault, targets) = aimed;
                }
                injector.note(&planned, &targets, FaultPhase::Installed);
                injector.strike(planned, &targets).await;
                injector.note(&planned, &targets, FaultPhase::Healed);
            });
        }
        while let Some(struck) = striking.join_next().await {
            struck.expect("a fault strikes without a panic");
        }
    }

    /// Carries out a fault, and undoes it when its time is up.
    async fn strike(&self, planned: Planned, targets: &[u8]) {
        let mut dice = Dice::new(planned.seed).fork("strength");
        let lasts = Duration::from_millis(planned.lasts_ms);
        match planned.fault {
            Fault::Kill(_) => self.on(targets, Machine::take_down),
            Fault::KillMidway(_) => self.on(targets, |machine| {
                machine.keep_down();
                machine.kill_after(dice.below(300));
            }),
            Fault::PowerCut(_) => self.on(targets, |machine| {
                machine.keep_down();
                machine.cut_power(dice.roll());
            }),
            Fault::Stop(_) => self.on(targets, |machine| {
                machine.keep_down();
                machine.stop();
            }),
            Fault::Pause(_) => self.on(targets, |machine| machine.pause(true)),
            Fault::Swapping(_) => return self.swap(targets, lasts, &mut dice).await,
            Fault::KillInStop(_) => {
                self.on(targets, |machine| {
                    machine.keep_down();
                    machine.stop();
                });
                tokio::time::sleep(Duration::from_millis(dice.below(1_000))).await;
                self.on(targets, |machine| machine.kill());
            }
            Fault::KillInStart(_) => {
                self.on(targets, Machine::take_down);
                tokio::time::sleep(Duration::from_millis(dice.below(1_000))).await;
                self.on(targets, |machine| {
                    machine.start();
                    machine.keep_down();
                    machine.kill_after(dice.below(200));
                });
            }
            Fault::Partition | Fault::LeaderAlone | Fault::OneWay | Fault::LeaderHalfDeaf => {
                let cuts = self.cuts(planned.fault, targets, &mut dice);
                let network = self.cluster.lock().network().clone();
                cuts.iter().for_each(|(from, to)| network.cut_one_way(address(*from), address(*to)));
                tokio::time::sleep(lasts).await;
                cuts.iter().for_each(|(from, to)| network.mend(address(*from), address(*to)));
                return;
            }
            Fault::SlowLinks | Fault::SlowMachine(_) => self.slow_links(targets, &mut dice),
            Fault::SlowDisk(_) => {
                let delay = Duration::from_millis(dice.between(1, 500));
                self.on(targets, |machine| machine.runtime().delay_steps(delay));
            }
            Fault::SlowSyncs => self.slow_syncs(targets, &mut dice),
            Fault::HangingLeader => return self.hang_client_port(targets, lasts).await,
            Fault::Overload => self.flood(targets, &mut dice).await,
            Fault::HangingDisk(_) => {
                self.on(targets, |machine| machine.runtime().delay_steps(Duration::from_secs(3_600)));
            }
            Fault::FailedSync(_) => self.on(targets, |machine| machine.disk().fail_sync(dice.between(1, 10))),
            Fault::FullDisk(_) => self.on(targets, |machine| {
                let used = machine.disk().space(&Group::FIRST.commit_log()).map_or(0, |space| space.used);
                machine.disk().set_capacity(Some(used + dice.below(FREE_BYTES_MAX)));
            }),
            Fault::Unreadable => self.on(targets, |machine| {
                if let Some((path, position)) = place_in_log(machine, &mut dice) {
                    machine.lose_block(&path, position);
                }
            }),
            Fault::FlippedBit => self.on(targets, |machine| {
                machine.take_down();
                if let Some((path, position)) = place_in_log(machine, &mut dice) {
                    machine.flip_bit(&path, position);
                }
            }),
            Fault::DamagedLogs => self.damage_logs(targets, &mut dice).await,
            Fault::SegmentsRemoved => return self.remove_segments(targets, &mut dice).await,
            Fault::DamagedEnd => self.damage_end(targets, &mut dice).await,
            Fault::DamagedQueues => self.damage_queues(targets, &mut dice),
            Fault::Neighbour => return self.fill_as_neighbour(targets, lasts, &mut dice).await,
            Fault::WrongClock => return self.boot_with_wrong_clock(targets, lasts, &mut dice).await,
            Fault::Unmounted(_) => return self.start_unmounted(targets, lasts, &mut dice).await,
            Fault::QueueFilesLost(_) => self.lose_queue_files(targets, &mut dice),
            Fault::StaleTables => self.set_tables_back(targets, async {}).await,
            Fault::SnapshotFromReplay => self.snapshot_from_replay(targets, &mut dice).await,
            Fault::OtherKeys => self.run_with_other_keys(targets, &mut dice).await,
            Fault::ClockJump(_) => {
                let jump_ms = dice.between(0, 2 * CLOCK_JUMP_MAX_MS as u64) as i64 - CLOCK_JUMP_MAX_MS;
                self.on(targets, |machine| machine.runtime().set_wall_clock_forward(jump_ms));
                tokio::time::sleep(lasts).await;
                self.on(targets, |machine| machine.runtime().set_wall_clock_forward(-jump_ms));
                return;
            }
            Fault::ClockDrift(_) => return self.drift(targets, lasts, &mut dice).await,
            Fault::LeaderElected | Fault::ElectorsPowerCut => {
                let is_power_cut = planned.fault == Fault::ElectorsPowerCut;
                return self.strike_elected(targets, is_power_cut, lasts, &mut dice).await;
            }
            Fault::Transfer => return self.transfer(&mut dice).await,
            Fault::Replace => return self.replace(targets).await,
            Fault::Emptied => self.on(targets, Machine::replace_disk),
            Fault::VolumeMissing => return self.start_without_volume(targets, lasts).await,
            Fault::Purge => return self.purge(targets).await,
            Fault::Reconfigure(_) => return self.reconfigure(targets, &mut dice).await,
            Fault::LeftBehind => self.leave_behind(targets, &mut dice).await,
            Fault::Found => return self.found(&mut dice),
            Fault::Bucket(fault) => return self.strike_bucket(Some(fault), BUCKET_LATENCY, lasts).await,
            Fault::SlowBucket => {
                return self
                    .strike_bucket(None, Duration::from_millis(dice.between(100, 5_000)), lasts)
                    .await;
            }
            Fault::AtUpload(_) => unreachable!("it has become another fault"),
        }
        if matches!(planned.fault, Fault::Kill(_) | Fault::KillInStop(_) | Fault::PowerCut(_)) {
            self.look_at_slave(targets);
        }
        tokio::time::sleep(lasts).await;
        if planned.fault == Fault::Unreadable {
            // A replica finds an unreadable part when it reads it for a request, when it checks its log each hour, and when it starts.
            self.on(targets, |machine| machine.kill());
        }
        if matches!(planned.fault, Fault::FullDisk(_)) {
            self.on(targets, |machine| machine.disk().set_capacity(None));
        }
        self.on(targets, heal);
        if matches!(planned.fault, Fault::SlowLinks | Fault::SlowMachine(_)) {
            self.mend_links();
        }
    }

    /// Lets the processes run for moments only, between pauses that are too short for an election.
    async fn swap(&self, targets: &[u8], lasts: Duration, dice: &mut Dice) {
        let end = Instant::now() + lasts;
        self.on(targets, |machine| {
            machine.runtime().delay_steps(Duration::from_millis(dice.between(1, 100)))
        });
        while Instant::now() < end {
            self.on(targets, |machine| machine.pause(true));
            tokio::time::sleep(Duration::from_millis(dice.between(50, 600))).await;
            self.on(targets, |machine| machine.pause(false));
            tokio::time::sleep(Duration::from_millis(dice.between(1, 50))).await;
        }
        self.on(targets, heal);
    }

    /// Lets the wall clocks run up to a fifth faster or slower, and then corrects them at once.
    async fn drift(&self, targets: &[u8], lasts: Duration, dice: &mut Dice) {
        let (step_ms, steps) = (dice.between(0, 40) as i64 - 20, lasts.as_millis() as i64 / 100);
        for _ in 0..steps {
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.on(targets, |machine| machine.runtime().set_wall_clock_forward(step_ms));
        }
        self.on(targets, |machine| machine.runtime().set_wall_clock_forward(-step_ms * steps));
    }

    fn note(&self, planned: &Planned, targets: &[u8], phase: FaultPhase) {
        let nemesis = match planned.fault {
            Fault::ClockJump(_) | Fault::ClockDrift(_) => FaultNote::CLOCK_JUMP.to_owned(),
            other => format!("{other:?}"),
        };
        let note = FaultNote {
            id: planned.number,
            nemesis,
            phase,
            nodes: targets.iter().map(|number| Member::from(number - 1)).collect(),
            what: format!("for {} ms", planned.lasts_ms),
        };
        self.recorder.fault(self.recorder.now(), note);
    }

    /// Notes the end of the slave's log when its master has just died: if the master never came back, the messages behind it would be lost.
    fn look_at_slave(&self, dead: &[u8]) {
        let end = {
            let cluster = self.cluster.lock();
            if cluster.shape() != Shape::Pair || !dead.contains(&MASTER) {
                return;
            }
            crate::run::read(cluster.machine(SLAVE), Group::FIRST).digest.end
        };
        let op = self.recorder.invoke(Event::NEMESIS, Call::LogEnd { node: Member::from(SLAVE - 1) });
        self.recorder.complete(Event::NEMESIS, op, &Ended::Ok(Answer::End(end)));
    }

    pub(super) fn on(&self, targets: &[u8], mut action: impl FnMut(&mut Machine)) {
        let mut cluster = self.cluster.lock();
        targets.iter().for_each(|number| action(cluster.machine_mut(*number)));
    }

    fn targets(&self, fault: Fault, dice: &mut Dice) -> Vec<u8> {
        let cluster = self.cluster.lock();
        let mut brokers: Vec<u8> = cluster.brokers().collect();
        let leader = cluster.leader();
        let follower = |dice: &mut Dice| {
            let others: Vec<u8> = brokers.iter().copied().filter(|number| Some(*number) != leader).collect();
            dice.pick(&others).copied().into_iter().collect()
        };
        let target = match fault {
            Fault::Kill(target)
            | Fault::KillMidway(target)
            | Fault::KillInStop(target)
            | Fault::KillInStart(target)
            | Fault::PowerCut(target)
            | Fault::Stop(target)
            | Fault::Pause(target)
            | Fault::Swapping(target)
            | Fault::SlowMachine(target)
            | Fault::SlowDisk(target)
            | Fault::HangingDisk(target)
            | Fault::FullDisk(target)
            | Fault::QueueFilesLost(target)
            | Fault::Unmounted(target)
            | Fault::Reconfigure(target)
            | Fault::ClockDrift(target)
            | Fault::ClockJump(target) => target,
            Fault::LeaderAlone | Fault::LeaderHalfDeaf | Fault::Transfer | Fault::HangingLeader => {
                Target::Leader
            }
            Fault::SlowSyncs => {
                dice.shuffle(&mut brokers);
                brokers.truncate(1 + dice.below(brokers.len() as u64) as usize);
                return brokers;
            }
            Fault::Partition
            | Fault::LeaderElected
            | Fault::ElectorsPowerCut
            | Fault::SlowLinks
            | Fault::Overload
            | Fault::Purge
            | Fault::Found => Target::All,
            Fault::SnapshotFromReplay | Fault::DamagedLogs | Fault::DamagedEnd | Fault::DamagedQueues => {
                Target::All
            }
            Fault::StaleTables | Fault::OtherKeys => Target::Follower,
            Fault::OneWay => Target::Any,
            Fault::LeftBehind => Target::Follower,
            Fault::Bucket(_) | Fault::SlowBucket | Fault::AtUpload(_) => return Vec::new(),
            // Only one disk may lose synced bytes: the others still have them.
            Fault::FailedSync(_) | Fault::Emptied | Fault::VolumeMissing => return vec![self.sick],
            // A majority that is short of space, or agrees on a wrong time, may delete.
            Fault::Neighbour | Fault::WrongClock | Fault::SegmentsRemoved => return vec![self.sick],
            Fault::Unreadable | Fault::FlippedBit | Fault::Replace => {
                let is_repaired = cluster.shape().is_raft();
                return if is_repaired && leader != Some(self.sick) { vec![self.sick] } else { Vec::new() };
            }
        };
        match target {
            Target::Leader => leader.into_iter().collect(),
            Target::Follower => follower(dice),
            Target::Any => dice.pick(&brokers).copied().into_iter().collect(),
            Target::Majority => {
                dice.shuffle(&mut brokers);
                brokers.sort_by_key(|number| Some(*number) != leader);
                brokers.truncate(brokers.len() / 2 + 1);
                brokers
            }
            Target::All => brokers,
            Target::NameServer => {
                let servers: Vec<u8> = cluster.name_servers().collect();
                dice.pick(&servers).copied().into_iter().collect()
            }
        }
    }

    /// Links that are cut, by sender and receiver.
    fn cuts(&self, fault: Fault, targets: &[u8], dice: &mut Dice) -> Vec<(u8, u8)> {
        let everybody: Vec<u8> = self.cluster.lock().machines().map(Machine::number).collect();
        let sides: Vec<(u8, u64)> = everybody.iter().map(|number| (*number, dice.below(2))).collect();
        let (is_deaf, one_of) = (dice.chance(50), dice.roll());
        let pairs = sides.iter().flat_map(|from| sides.iter().map(move |to| (*from, *to)));
        let is_cut = |((from, from_side), (to, to_side)): &((u8, u64), (u8, u64))| match fault {
            Fault::Partition => from_side != to_side,
            Fault::LeaderAlone => targets.contains(from) != targets.contains(to),
            Fault::LeaderHalfDeaf => targets.contains(if is_deaf { to } else { from }) && from != to,
            _ => targets.contains(from) && everybody[one_of as usize % everybody.len()] == *to && from != to,
        };
        pairs.filter(is_cut).map(|((from, _), (to, _))| (from, to)).collect()
    }

    fn slow_links(&self, targets: &[u8], dice: &mut Dice) {
        let delay_min = Duration::from_millis(dice.between(1, 200));
        let link = Link { delay_min, delay_max: delay_min * 2 };
        let cluster = self.cluster.lock();
        for (from, to) in
            targets.iter().flat_map(|from| cluster.machines().map(move |to| (*from, to.number())))
        {
            cluster.network().set_link_between(address(from), address(to), Some(link));
            cluster.network().set_link_between(address(to), address(from), Some(link));
        }
    }

    fn mend_links(&self) {
        let cluster = self.cluster.lock();
        for (from, to) in cluster.machines().flat_map(|from| cluster.machines().map(move |to| (from, to))) {
            cluster.network().set_link_between(address(from.number()), address(to.number()), None);
        }
    }

    /// Undoes all effects on all machines.
    fn heal_all(&self) {
        let machines: Vec<u8> = self.cluster.lock().machines().map(Machine::number).collect();
        self.mend_links();
        self.on(&machines, |machine| machine.disk().set_capacity(None));
        self.heal_among(&machines);
    }

    /// Lets these machines run, and reach each other.
    pub(crate) fn heal_among(&self, machines: &[u8]) {
        self.on(machines, heal);
        let cluster = self.cluster.lock();
        for (one, other) in machines.iter().flat_map(|one| machines.iter().map(move |other| (*one, *other))) {
            cluster.network().mend(address(one), address(other));
        }
    }
}

/// Removes all effects from a machine, and starts its process. Its disk keeps its size.
fn heal(machine: &mut Machine) {
    machine.pause(false);
    machine.kill_after(u64::MAX);
    machine.runtime().delay_steps(Duration::ZERO);
    machine.start();
}

/// A random place in the first group's log with records in the whole part that would be lost.
fn place_in_log(machine: &Machine, dice: &mut Dice) -> Option<(PathBuf, u64)> {
    let files = machine.disk().list(&Group::FIRST.commit_log()).ok()?;
    let starts = files.iter().filter_map(|file| Some((file.name.parse::<u64>().ok()?, file.bytes)));
    let end = crate::run::read(machine, Group::FIRST).digest.end;
    let full: Vec<(u64, u64)> = starts
        .map(|(start, bytes)| (start, bytes.min(end.saturating_sub(start)) / BLOCK_BYTES * BLOCK_BYTES))
        .collect();
    let (start, bytes) = *dice.pick(&full)?;
    (bytes > 0).then(|| (Group::FIRST.commit_log().join(format!("{start:020}")), dice.below(bytes)))
}
