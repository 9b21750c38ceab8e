//! The machines of a scenario, and what happens to them.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use client::{Client, ClientConfig};
use net::{MemoryNetwork, Network};
use runtime::Runtime;
use sim::world::{BEGIN_MS, Cluster, Group, Keys, Machine, Shape, address};
use workloads::view::User;

use super::inbox::Inbox;
use super::producer::Producer;
use super::{Cell, Mode, ORDERS, pass, until};

/// The broker name that every site has.
pub const FIRST: Group = Group(0);
/// The broker name that a scenario may add.
pub const SECOND: Group = Group(1);
/// The machine of the name server.
pub(super) const NAME_SERVER: u8 = 101;
/// The simulator sets these to make short runs eventful. A scenario shows what users get.
const DEFAULTS: [&str; 7] = [
    "flushDiskType",
    "cleanFileForciblyEnable",
    "registerNameServerPeriod",
    "messageDelayLevel",
    "transactionTimeOut",
    "transactionCheckInterval",
    "transactionCheckMax",
];

/// What interrupts the brokers of a broker name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// An operator restarts one machine after the other.
    RollingRestart,
    /// The process of the leader or master is killed.
    KillLeader,
    /// All processes are killed.
    KillAll,
    /// The machine of the leader or master loses power.
    PowerCutOfLeader,
    /// All machines lose power.
    PowerCutOfAll,
}

impl Outage {
    pub const ALL: [Self; 5] =
        [Self::RollingRestart, Self::KillLeader, Self::KillAll, Self::PowerCutOfLeader, Self::PowerCutOfAll];
}

/// A name server, the brokers of one or two broker names, and a producer.
pub struct Site {
    pub cell: Cell,
    /// Has the network and the name server. Its own brokers stay off.
    cluster: Cluster,
    keys: Vec<(&'static str, &'static str)>,
    /// The machines of each broker name.
    names: Vec<Vec<Machine>>,
    /// The last number that a broker's machine has got, rounded up to ten.
    last_broker: u8,
    pub(super) surroundings: Arc<Surroundings>,
    pub(super) inbox: Inbox,
    pub(super) producer: Producer,
    pub(super) operator: Application,
}

/// What all applications share.
pub(super) struct Surroundings {
    pub(super) network: MemoryNetwork,
    pub(super) runtime: Runtime,
    /// The gRPC ports of all brokers.
    pub(super) endpoints: parking_lot::Mutex<Vec<String>>,
    /// The number of applications so far.
    hosts: AtomicU8,
}

/// The process of a client, on a machine of its own.
#[derive(Clone)]
pub(super) struct Application {
    pub(super) host: IpAddr,
    pub(super) user: Option<User>,
    pub(super) surroundings: Arc<Surroundings>,
}

impl Application {
    /// Addresses count down. A new pull consumer's id is thus the first of its group, and it is assigned the first queues.
    pub(super) fn new(surroundings: &Arc<Surroundings>, user: Option<User>) -> Self {
        let host = IpAddr::from([10, 0, 1, 250 - surroundings.hosts.fetch_add(1, Ordering::Relaxed)]);
        Self { host, user, surroundings: Arc::clone(surroundings) }
    }

    pub(super) fn network(&self) -> Network {
        Network::Memory { network: self.surroundings.network.clone(), host: self.host }
    }

    /// Starts the client of the crate `client`, with its default settings.
    pub(super) fn remoting(&self) -> Client {
        let config = ClientConfig {
            client_id: format!("{}@1", self.host),
            credentials: self.user.as_ref().map(User::credentials),
            ..ClientConfig::new(&format!("{}:9876", address(NAME_SERVER)))
        };
        Client::start_on(config, &self.surroundings.runtime, &self.network()).expect("the client starts")
    }

    /// Breaks its connections, and lets it open no more.
    pub(super) fn kill(&self) {
        (1..=NAME_SERVER).for_each(|number| self.surroundings.network.refuse(self.host, address(number)));
    }
}

impl Site {
    pub(super) async fn start(cell: Cell, keys: &[(&'static str, &'static str)]) -> Self {
        let shape = match cell.mode {
            Mode::Master => Shape::Single,
            Mode::Pair => Shape::Pair,
            Mode::Raft => Shape::Group(3),
        };
        let runtime = Runtime::simulated(1, BEGIN_MS);
        let mut cluster = Cluster::new(shape, 1, Keys::new(), &runtime);
        cluster.machine_mut(NAME_SERVER).start();
        let surroundings = Arc::new(Surroundings {
            network: cluster.network().clone(),
            runtime,
            endpoints: parking_lot::Mutex::default(),
            hosts: AtomicU8::default(),
        });
        let has_users = keys.iter().any(|(key, _)| *key == "authenticationEnabled");
        let operator = Application::new(&surroundings, has_users.then(super::operator::administrator));
        let producer = Producer::start(cell, Application::new(&surroundings, operator.user.clone()));
        let (keys, inbox) = (keys.to_vec(), Inbox::default());
        let names = Vec::new();
        let mut site =
            Self { cell, cluster, keys, names, last_broker: 0, surroundings, inbox, producer, operator };
        site.add_name(FIRST).await;
        site.create_topic(ORDERS, 2).await;
        site
    }

    /// Starts the brokers of a broker name, without topics.
    pub async fn add_name(&mut self, name: Group) {
        let machines = self.new_machines(name);
        self.names.push(machines);
        self.start_name(name).await;
    }

    fn new_machines(&mut self, name: Group) -> Vec<Machine> {
        let mut machines = self.cluster.beside(name, self.last_broker + 10);
        self.last_broker += 10;
        for machine in &mut machines {
            DEFAULTS.iter().for_each(|key| machine.use_default(key));
            self.keys.iter().for_each(|(key, value)| machine.configure(key, value));
            machine.disk().set_capacity(Some(super::disks::CAPACITY));
            let endpoint = format!("{}:{}", address(machine.number()), 8_081 + u16::from(name.0));
            self.surroundings.endpoints.lock().push(endpoint);
        }
        machines
    }

    /// The machines of a broker name. The first has the master.
    pub fn machines(&self, name: Group) -> &[Machine] {
        &self.names[usize::from(name.0)]
    }

    /// The same, to change them.
    pub fn machines_mut(&mut self, name: Group) -> &mut Vec<Machine> {
        &mut self.names[usize::from(name.0)]
    }

    /// The broker names that have a running broker.
    pub(super) fn running_names(&self) -> impl Iterator<Item = Group> {
        let names = [FIRST, SECOND].into_iter().zip(&self.names);
        names.filter(|(_, machines)| machines.iter().any(Machine::is_running)).map(|(name, _)| name)
    }

    /// The machine of a broker name's master, or of its leader while it has one.
    pub fn leader(&self, name: Group) -> Option<&Machine> {
        let leads = |machine: &&Machine| {
            let log = machine.broker().and_then(|broker| broker.raft_log());
            self.cell.mode != Mode::Raft || log.is_some_and(|log| log.status().borrow().ready)
        };
        self.machines(name).iter().find(leads)
    }

    /// Starts the brokers of a broker name that do not run, and waits until the name takes messages.
    pub async fn start_name(&mut self, name: Group) {
        self.machines_mut(name).iter_mut().for_each(Machine::start);
        until("the broker name takes messages", async || self.takes_messages(name).await).await;
        pass(1).await;
    }

    /// Stops the brokers of a broker name in order.
    pub async fn stop_name(&self, name: Group) {
        self.machines(name).iter().for_each(Machine::stop);
        until("the brokers have stopped", async || !self.machines(name).iter().any(Machine::is_running))
            .await;
    }

    /// Stops the brokers of a broker name, and returns their machines. Others take their place, with new addresses and empty disks.
    pub async fn replace_machines(&mut self, name: Group) -> Vec<Machine> {
        self.stop_name(name).await;
        let machines = self.new_machines(name);
        std::mem::replace(self.machines_mut(name), machines)
    }

    /// Stops the first broker name, and gives its machines and the name server empty disks.
    pub async fn wipe(&mut self) {
        self.stop_name(FIRST).await;
        self.machines_mut(FIRST).iter_mut().for_each(Machine::replace_disk);
        let name_server = self.cluster.machine_mut(NAME_SERVER);
        name_server.stop();
        until("the name server has stopped", async || !name_server.is_running()).await;
        name_server.replace_disk();
        name_server.start();
    }

    /// Interrupts the first broker name, and waits until it takes messages again.
    pub async fn outage(&mut self, outage: Outage) {
        let (machines, leader) = (self.machines(FIRST), self.leader(FIRST).expect("a leader"));
        match outage {
            Outage::RollingRestart => return self.restart_in_turn().await,
            Outage::KillLeader => leader.kill(),
            Outage::KillAll => machines.iter().for_each(Machine::kill),
            Outage::PowerCutOfLeader => self.cut_power(leader),
            Outage::PowerCutOfAll => machines.iter().for_each(|machine| self.cut_power(machine)),
        }
        pass(3).await;
        self.start_name(FIRST).await;
    }

    /// All machines lose power, also that of the name server. Only the name server and the first broker name start again.
    pub async fn cut_power_everywhere(&mut self) {
        let machines = self.names.iter().flatten().chain([self.cluster.machine(NAME_SERVER)]);
        machines.for_each(|machine| self.cut_power(machine));
        pass(3).await;
        self.cluster.machine_mut(NAME_SERVER).start();
        self.start_name(FIRST).await;
    }

    fn cut_power(&self, machine: &Machine) {
        machine.cut_power_before_writeback();
        machine.set_boot_id(self.surroundings.runtime.random());
    }

    async fn restart_in_turn(&mut self) {
        for nth in 0..self.machines(FIRST).len() {
            let machine = &self.machines(FIRST)[nth];
            machine.stop();
            until("the broker has stopped", async || !machine.is_running()).await;
            self.start_name(FIRST).await;
            pass(2).await;
        }
    }

    /// Stops the name server in order, and starts it with its disk.
    pub async fn restart_name_server(&mut self) {
        let name_server = self.cluster.machine_mut(NAME_SERVER);
        name_server.stop();
        until("the name server has stopped", async || !name_server.is_running()).await;
        name_server.start();
    }

    /// Drops all packets between the brokers and the name server.
    pub fn cut_off_name_server(&self) {
        for machine in self.names.iter().flatten() {
            self.surroundings.network.cut(address(machine.number()), address(NAME_SERVER));
        }
    }

    /// Drops all packets between the two broker names.
    pub fn separate_names(&self) {
        for first in self.machines(FIRST) {
            for second in self.machines(SECOND) {
                self.surroundings.network.cut(address(first.number()), address(second.number()));
            }
        }
    }

    /// Sets all clocks forward, so that a long time passes at no cost.
    pub fn skip(&self, time: Duration) {
        let machines = self.names.iter().flatten().chain(self.cluster.machines());
        let clocks = machines.map(Machine::runtime).chain([&self.surroundings.runtime]);
        clocks.for_each(|clock| clock.set_wall_clock_forward(time.as_millis() as i64));
    }

    /// Milliseconds since 1970.
    pub fn now_ms(&self) -> i64 {
        self.surroundings.runtime.unix_ms()
    }

    /// Breaks the connections between the site's producer and the brokers.
    pub fn break_producers_connections(&self) {
        for machine in self.names.iter().flatten() {
            let (network, broker) = (&self.surroundings.network, address(machine.number()));
            network.refuse(self.producer.host(), broker);
            network.mend(self.producer.host(), broker);
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.names.iter().flatten().chain(self.cluster.machines()).for_each(Machine::kill);
    }
}
