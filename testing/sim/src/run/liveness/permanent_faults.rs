//! The faults that last through the liveness phase.

use std::convert::Infallible;
use std::time::Duration;

use doubles::MemDisk;
use parking_lot::Mutex;
use runtime::Runtime;
use tokio::time::sleep;
use workloads::Rng;

use super::{ReplicaRoles, disks};
use crate::world::{ClusterShape, ConfigKeys, Machine, SimCluster, address};

/// Within this time a new group has a leader that its name server knows.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);

/// A permanent fault of the replica outside the majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinorityFault {
    /// Its process has ended, and its machine refuses connections.
    Down,
    /// Its machine has no power.
    Dark,
    /// Its process is paused.
    Frozen,
    /// It reaches only clients and name servers.
    Isolated,
    /// It receives no packets from the other replicas.
    Deaf,
    /// The other replicas receive none of its packets.
    Mute,
    /// It reaches only one of the other replicas.
    HalfConnected,
    /// Its disk hangs.
    Hanging,
    /// Another program takes all space of its disk, again and again.
    Crowded,
    /// It is killed and restarted every few seconds.
    Crashing,
}

impl MinorityFault {
    /// Injects the fault, repeatedly if it is a recurring one, until dropped.
    pub(super) async fn inject_repeatedly(
        self,
        cluster: &Mutex<SimCluster>,
        roles: ReplicaRoles,
        mut rng: Rng,
    ) -> Infallible {
        loop {
            self.inject(&mut cluster.lock(), roles, &mut rng);
            if !matches!(self, Self::Crowded | Self::Crashing) {
                std::future::pending::<()>().await;
            }
            sleep(Duration::from_millis(rng.between(500, 8_000))).await;
        }
    }

    fn inject(self, cluster: &mut SimCluster, roles: ReplicaRoles, rng: &mut Rng) {
        let (network, own) = (cluster.network().clone(), address(roles.outsider));
        let (machine, others) = (cluster.machine_mut(roles.outsider), roles.majority.map(address));
        match self {
            Self::Down => machine.take_down(),
            Self::Dark => {
                machine.disable_restart();
                machine.cut_power(rng.next_u64());
            }
            Self::Frozen => machine.pause(true),
            Self::Isolated => others.into_iter().for_each(|other| network.cut(own, other)),
            Self::Deaf => others.into_iter().for_each(|other| network.cut_one_way(other, own)),
            Self::Mute => others.into_iter().for_each(|other| network.cut_one_way(own, other)),
            Self::HalfConnected => network.cut(own, others[0]),
            Self::Hanging => machine.runtime().delay_steps(Duration::from_secs(3_600)),
            Self::Crowded => machine.disk().set_capacity(Some(disks::used_bytes(machine))),
            Self::Crashing => machine.kill(),
        }
    }
}

/// A permanent fault of a name server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameServerFault {
    /// It works.
    Sound,
    /// It restarts from an old copy of its disk.
    Stale,
    /// It restarts with an empty disk.
    Blank,
    /// It restarts with the record of another group of this broker name.
    Foreign,
    /// It accepts connections, but never responds.
    Silent,
    /// Its process has ended.
    Gone,
}

impl NameServerFault {
    /// The disk that replaces this name server's own, if the fault needs one.
    pub(super) async fn replacement_disk(
        self,
        cluster: &Mutex<SimCluster>,
        number: u8,
        runtime: &Runtime,
    ) -> Option<MemDisk> {
        match self {
            Self::Stale => Some(cluster.lock().machine(number).copy_disk()),
            Self::Blank => Some(MemDisk::new()),
            Self::Foreign => Some(disk_of_another_cluster(runtime).await),
            Self::Sound | Self::Silent | Self::Gone => None,
        }
    }

    pub(super) fn inject(self, machine: &mut Machine, disk: Option<MemDisk>) {
        match (self, disk) {
            (_, Some(disk)) => drop(machine.swap_disk(disk)),
            (Self::Silent, None) => machine.pause(true),
            (Self::Gone, None) => machine.take_down(),
            (_, None) => {}
        }
    }

    /// Whether its route has to lead to the leader.
    pub(super) fn must_route(self) -> bool {
        matches!(self, Self::Sound | Self::Stale | Self::Blank)
    }
}

/// Runs a group of the same name on a network of its own, and returns the disk of its name server.
async fn disk_of_another_cluster(runtime: &Runtime) -> MemDisk {
    let mut other = SimCluster::new(ClusterShape::Group(3), 1, ConfigKeys::new(), runtime);
    other.start_all();
    sleep(BOOTSTRAP_TIMEOUT).await;
    assert!(other.leader().is_some(), "a new group has a leader");
    other.machines().for_each(Machine::kill);
    let number = other.name_servers().next().expect("it has a name server");
    other.machine(number).copy_disk()
}
