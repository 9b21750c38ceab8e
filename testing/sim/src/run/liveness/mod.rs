//! The liveness phase, with which a run ends: only a majority is healed, and must serve with no command (docs/adr/0078).
//!
//! Always true: no disk of the majority loses a synced byte, so it holds every acknowledged entry, and nothing excuses a finding.

mod disks;
mod lasting;
mod operator;
mod plan;
mod slow_disks;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_log::Status;
use tokio::time::{Instant, sleep};
use workloads::Dice;
use workloads::history::Recorder;
use workloads::view::{ClusterView, Probe};
use workloads::workload::{Canary, body};

use self::disks::DiskSize;
pub use self::plan::{Comeback, Liveness, Names, Outsider};
use crate::fault::{Injector, STORM, draw_storm};
use crate::world::{Cluster, Group, Machine, SEGMENT_BYTES};

const REPLICAS: [u8; 3] = [1, 2, 3];
/// Nothing expires, so only the disks' limits make the group delete. It writes a segment in five checks of retention.
const KEYS: [(&str, &str); 2] = [("fileReservedTime", "72"), ("cleanResourceInterval", "2000")];
const BULK_BYTES: usize = SEGMENT_BYTES as usize / 11;
/// The faults stay at least this long.
const LASTS_MIN: Duration = Duration::from_secs(75);
/// Within this time the client has written more than the largest disk holds.
const DELETES_WITHIN: Duration = Duration::from_secs(400);
/// The time for any other step.
const WITHIN: Duration = Duration::from_secs(60);

/// The machines of the replicas.
#[derive(Debug, Clone, Copy)]
struct Roles {
    majority: [u8; 2],
    outsider: u8,
}

struct Phase<'a> {
    plan: Liveness,
    cluster: &'a Mutex<Cluster>,
    injector: Injector,
    canary: Canary,
    roles: Roles,
    sizes: &'a Mutex<[DiskSize; 3]>,
    dice: Dice,
}

impl Liveness {
    /// Carries it out on a healthy group of three. The error is a finding.
    pub(super) async fn run(
        self,
        cluster: &Arc<Mutex<Cluster>>,
        view: &Arc<ClusterView>,
        mut dice: Dice,
    ) -> Result<(), String> {
        let mut name_servers = Vec::new();
        let numbers = Vec::from_iter(cluster.lock().name_servers());
        for (number, names) in numbers.into_iter().zip(self.names) {
            name_servers.push((number, names, names.disk(cluster, number, &view.runtime).await));
        }
        on(cluster, &REPLICAS, |machine| {
            KEYS.iter().for_each(|(key, value)| machine.configure(key, value));
            if self.deletes_early {
                machine.configure("cleanFileForciblyEnable", "true");
            }
            machine.disk().set_capacity(None);
            machine.kill();
        });
        let mut machines = REPLICAS;
        dice.shuffle(&mut machines);
        let [outsider, majority @ ..] = machines;
        let used = cluster.lock().machines().map(disks::used).max().unwrap_or(0);
        // The checkers of the first phase must not see these faults.
        let injector = Injector::new(cluster, view, &Recorder::in_memory().0, &mut dice);
        let canary = Canary::new(view, BULK_BYTES).await?;
        let sizes = Mutex::new(if self.deletes_early {
            DiskSize::draw(&mut dice, used)
        } else {
            REPLICAS.map(|number| DiskSize::above_limit(used, number == outsider))
        });
        let roles = Roles { majority, outsider };
        let mut phase = Phase { plan: self, cluster, injector, canary, roles, sizes: &sizes, dice };
        tracing::info!(plan = ?self, ?roles, ?sizes, "the liveness phase begins");
        phase.fill_disks().await?;
        let waiting = phase.canary.leave_waiting().await?;
        let deleted_before = if self.deletes_early { waiting } else { 0 };
        phase.storm().await;
        for (number, names, disk) in name_servers {
            names.strike(cluster.lock().machine_mut(number), disk);
        }
        tokio::select! {
            biased;
            never = self.outsider.keep(cluster, phase.roles, phase.dice.fork("outsider")) => match never {},
            never = operator::grow_needed_disks(cluster, &sizes) => match never {},
            served = phase.serve(deleted_before, view) => served?,
        }
        phase.come_back().await?;
        phase.slow_down().await?;
        tracing::info!(longest_pause = ?phase.canary.longest_pause(), "the liveness phase ends");
        Ok(())
    }
}

impl Phase<'_> {
    /// Writes until the disks have their sizes, and the group has deleted for them if it may.
    async fn fill_disks(&mut self) -> Result<(), String> {
        let (cluster, mut shrinking) =
            (self.cluster, Vec::from_iter(REPLICAS.into_iter().zip(*self.sizes.lock())));
        if !self.plan.deletes_early {
            shrinking
                .into_iter()
                .for_each(|(number, size)| _ = size.approach(cluster.lock().machine(number)));
            return Ok(());
        }
        let kept = self.segments_kept();
        let have_sizes = |_: &Canary| {
            let cluster = cluster.lock();
            // The group deletes nothing for the smallest disk alone.
            shrinking.retain(|(number, size)| !size.approach(cluster.machine(*number)));
            shrinking.iter().all(|(_, size)| size.log < kept)
        };
        self.canary.demand("the logs fit their disks", DELETES_WITHIN, have_sizes).await?;
        let start = || REPLICAS.map(|number| log_start(cluster, number)).into_iter().max();
        let before = start();
        self.canary.demand("a whole group deletes", DELETES_WITHIN, |_| start() > before).await
    }

    /// Lets faults strike all machines, and heals the majority and the name servers in the midst of them.
    async fn storm(&mut self) {
        let faults = draw_storm(self.dice.fork("storm"));
        tracing::info!(?faults, "a storm begins");
        let striking = async {
            self.injector.strike_all(&faults).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.canary.endure(STORM) => {}
            () = striking => {}
        }
        let healed = Vec::from_iter(self.cluster.lock().name_servers().chain(self.roles.majority));
        self.injector.heal_among(&healed);
        self.canary.majority_is_back();
        tracing::info!("only a majority is healed");
    }

    /// Demands sends, deliveries, routes, and the deletion of the log up to this position.
    async fn serve(&mut self, deleted_before: u64, view: &Arc<ClusterView>) -> Result<(), String> {
        let (cluster, majority, end) = (self.cluster, self.roles.majority, Instant::now() + LASTS_MIN);
        self.canary.demand("the majority serves", WITHIN, |_| true).await?;
        if self.plan.tears {
            self.tear_a_write().await?;
        }
        // A replica that the leader does not reach may keep its log.
        let has_deleted = |_: &Canary| {
            Instant::now() >= end
                && majority.iter().any(|number| log_start(cluster, *number) >= deleted_before)
        };
        self.canary.demand("the majority deletes", DELETES_WITHIN, has_deleted).await?;
        self.canary.bulk_bytes = body::BYTES_MIN;
        self.canary.collect().await?;
        self.check_routes(view).await
    }

    /// The leader's process ends in the middle of a write, or that of a follower if the outsider leads. At times the whole majority
    /// loses power then.
    async fn tear_a_write(&mut self) -> Result<(), String> {
        let (cluster, majority) = (self.cluster, self.roles.majority);
        let torn = cluster.lock().leader().filter(|leader| majority.contains(leader)).unwrap_or(majority[1]);
        cluster.lock().machine(torn).kill_in_write(self.dice.between(1, BULK_BYTES as u64 / 2));
        let ended = async {
            while cluster.lock().machine(torn).is_running() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            biased;
            () = ended => tracing::info!(machine = torn, "a write is torn"),
            served = self.canary.demand("a write is torn", WITHIN, |_| true) => return served,
        }
        if self.dice.chance(50) {
            on(cluster, &majority, |machine| machine.cut_power(self.dice.roll()));
        }
        Ok(())
    }

    async fn check_routes(&mut self, view: &Arc<ClusterView>) -> Result<(), String> {
        let (probe, deadline) = (Probe::new(Arc::clone(view)), Instant::now() + WITHIN);
        let names = self.plan.names;
        for name_server in (0..view.name_servers.len()).filter(|number| names[*number].routes()) {
            loop {
                let listed = probe.master_in_route(name_server).await;
                let leader =
                    self.cluster.lock().leader().map(|leader| Group::FIRST.address(leader).to_string());
                if listed.is_some() && listed == leader {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(format!(
                        "name server {name_server} routes to {listed:?}, and {leader:?} leads"
                    ));
                }
                self.canary.demand("the route is right", WITHIN, |_| true).await?;
            }
        }
        Ok(())
    }

    /// The outsider returns, and has to become a voter that can stand in for another.
    async fn come_back(&mut self) -> Result<(), String> {
        let (cluster, Roles { majority, outsider }) = (self.cluster, self.roles);
        tracing::info!(machine = outsider, "the outsider returns");
        let kept = self.segments_kept();
        let fits = self.plan.deletes_early && self.sizes.lock()[usize::from(outsider - 1)].holds(kept);
        if self.plan.outsider == Outsider::Crowded || !fits {
            on(cluster, &[outsider], |machine| machine.disk().set_capacity(None));
        }
        let volume =
            (self.plan.comeback != Comeback::OwnDisk).then(|| cluster.lock().machine_mut(outsider).unmount());
        self.injector.heal_among(&REPLICAS);
        if let Some(volume) = volume.filter(|_| self.plan.comeback == Comeback::LateMount) {
            let mounted = Instant::now() + Duration::from_millis(self.dice.below(20_000));
            self.canary.demand("the volume is mounted", WITHIN, |_| Instant::now() >= mounted).await?;
            cluster.lock().machine_mut(outsider).swap_disk(volume);
        }
        let committed = majority.iter().filter_map(|number| status(cluster, *number)?.committed).max();
        let (returned, is_late_mount) = (Instant::now(), self.plan.comeback == Comeback::LateMount);
        let votes = |_: &Canary| {
            if is_late_mount {
                operator::grow_disk_of_learner(&cluster.lock(), outsider, returned);
            }
            let is_voter = |status: Status| {
                status.applied > committed
                    && !status.may_not_vote
                    && status.peers.iter().filter(|peer| peer.is_voter).count() == REPLICAS.len()
            };
            status(cluster, outsider).is_some_and(is_voter)
        };
        self.canary.demand("the replica that has returned is a voter", WITHIN, votes).await?;
        // The promotion is complete.
        self.canary.collect().await?;
        let leader = cluster.lock().leader().filter(|leader| *leader != outsider);
        on(cluster, &[leader.unwrap_or(majority[0])], Machine::take_down);
        self.canary.demand("the replica that has returned stands in", WITHIN, |_| true).await?;
        self.canary.collect().await
    }

    /// How many segments the whole group keeps.
    fn segments_kept(&self) -> u64 {
        let mut limits = self.sizes.lock().map(|size| size.log);
        limits.sort_unstable();
        limits[1]
    }
}

fn on(cluster: &Mutex<Cluster>, machines: &[u8], mut action: impl FnMut(&mut Machine)) {
    let mut cluster = cluster.lock();
    machines.iter().for_each(|number| action(cluster.machine_mut(*number)));
}

fn log_start(cluster: &Mutex<Cluster>, machine: u8) -> u64 {
    disks::segments(cluster.lock().machine(machine)).first().copied().unwrap_or(0)
}

fn status(cluster: &Mutex<Cluster>, machine: u8) -> Option<Status> {
    Some(cluster.lock().machine(machine).broker()?.raft_log()?.status().borrow().clone())
}
