//! The machines of a cluster and their numbers: brokers from 1 on, name servers from 101 on, clients on 201.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use doubles::MemoryBucket;
use net::{MemoryNetwork, Network};
use runtime::Runtime;
use workloads::generated;
use workloads::view::{ClusterView, Mode};

use super::group::BrokerGroup;
use super::machine::{Machine, address, host_name};
use super::program::{ConfigKeys, ServerProgram};

/// The start time of every run: midnight on 1 January 2026, in Unix milliseconds.
pub const START_TIME_MS: i64 = 1_767_225_600_000;

/// The longest election timeout of a group, and the length of a leader's lease.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// The size of a commit log's files.
pub const SEGMENT_BYTES: u64 = 6 << 20;

/// How long a request to a bucket takes.
pub const BUCKET_LATENCY: Duration = Duration::from_millis(40);

/// The port of every name server.
const NAME_SERVER_PORT: u16 = 9_876;
/// The first name server's machine.
const FIRST_NAME_SERVER: u8 = 101;
/// The machine on which a restore is rehearsed.
const SPARE_MACHINE: u8 = 91;
/// The machine of all clients.
const CLIENT_MACHINE: u8 = 201;

/// The kind of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterShape {
    /// A Raft group of this many replicas.
    Group(u8),
    /// This many Raft groups of three. Each machine's process has a replica of each group.
    Groups(u8),
    /// One SYNC_FLUSH master.
    Single,
    /// A SYNC_FLUSH SYNC_MASTER and its slave.
    Pair,
    /// One SYNC_FLUSH master, until an operator bootstraps a group of this many replicas from its store.
    Founding(u8),
}

impl ClusterShape {
    /// The machines that have a broker at some time of the run.
    pub fn brokers(self) -> std::ops::RangeInclusive<u8> {
        match self {
            Self::Group(replicas) | Self::Founding(replicas) => 1..=replicas,
            Self::Groups(_) => 1..=3,
            Self::Single => 1..=1,
            Self::Pair => 1..=2,
        }
    }

    /// The cluster's broker names.
    pub fn groups(self) -> impl Iterator<Item = BrokerGroup> {
        (0..if let Self::Groups(count) = self { count } else { 1 }).map(BrokerGroup)
    }

    /// Whether the brokers form Raft groups, at least by the end.
    pub fn is_raft(self) -> bool {
        !matches!(self, Self::Single | Self::Pair)
    }
}

/// The cluster and its network.
#[derive(Debug)]
pub struct SimCluster {
    shape: ClusterShape,
    network: MemoryNetwork,
    machines: BTreeMap<u8, Machine>,
    /// The bucket of each broker name. Only brokers with tiered storage use it.
    buckets: Vec<MemoryBucket>,
    /// Whether the servers have the settings that `mqadmin initCluster` writes, with users and host names.
    is_generated: bool,
    /// The settings of every broker, apart from those that depend on its role.
    keys: ConfigKeys,
    root_runtime: Runtime,
}

impl SimCluster {
    /// A cluster whose machines are off. Must be made on a tokio runtime of one thread whose time is paused.
    pub fn new(shape: ClusterShape, name_servers: u8, keys: ConfigKeys, root_runtime: &Runtime) -> Self {
        let network = MemoryNetwork::new(root_runtime.random());
        let name_server_numbers = FIRST_NAME_SERVER..FIRST_NAME_SERVER + name_servers;
        let buckets: Vec<_> = shape.groups().map(|_| MemoryBucket::default()).collect();
        buckets.iter().for_each(|bucket| bucket.set_latency(BUCKET_LATENCY));
        let mut cluster = Self {
            shape,
            network,
            machines: BTreeMap::new(),
            buckets,
            is_generated: false,
            keys,
            root_runtime: root_runtime.clone(),
        };
        name_server_numbers
            .for_each(|number| cluster.set_program(number, ServerProgram::NameServer(vec![open_to_all()])));
        let is_first = |number: &u8| *number == 1 || !matches!(shape, ClusterShape::Founding(_));
        for number in shape.brokers().filter(is_first) {
            cluster.set_program(number, cluster.broker_program(shape, number));
        }
        cluster
    }

    /// Sets the program that the machine runs from its next start on. A new machine is off.
    fn set_program(&mut self, number: u8, program: ServerProgram) {
        if let Some(machine) = self.machines.get_mut(&number) {
            return machine.install(program);
        }
        let runtime = Runtime::simulated(self.root_runtime.random(), self.root_runtime.unix_ms());
        self.machines.insert(number, Machine::new(number, program, &self.network, &self.buckets, runtime));
    }

    fn broker_program(&self, shape: ClusterShape, number: u8) -> ServerProgram {
        ServerProgram::Brokers(shape.groups().map(|group| self.keys_of(shape, group, number)).collect())
    }

    fn keys_of(&self, shape: ClusterShape, group: BrokerGroup, number: u8) -> ConfigKeys {
        let host = |number| if self.is_generated { host_name(number) } else { address(number).to_string() };
        let names = self.name_servers().map(|number| format!("{}:{NAME_SERVER_PORT}", host(number)));
        let mut keys = keys(shape, group, number, &Vec::from_iter(names).join(";"), host);
        if self.is_generated {
            keys.extend(generated_keys(shape, group));
        } else {
            keys.push(open_to_all());
        }
        [keys, self.keys.clone()].concat()
    }

    /// Gives all servers the settings that `mqadmin initCluster` writes. The machines must not have started yet.
    pub fn use_generated_settings(&mut self) {
        self.is_generated = true;
        for number in self.shape.brokers().chain(self.name_servers()).chain([SPARE_MACHINE]) {
            self.network.set_dns_record(&host_name(number), &[address(number)]);
        }
        for number in Vec::from_iter(self.name_servers()) {
            self.set_program(number, ServerProgram::NameServer(generated::name_server_keys()));
        }
        for number in Vec::from_iter(self.brokers()) {
            self.set_program(number, self.broker_program(self.shape, number));
        }
    }

    /// Configures all machines as replicas of one group, from their next start on.
    pub fn convert_to_raft_group(&mut self) {
        let replicas = *self.shape.brokers().end();
        for number in 1..=replicas {
            self.set_program(number, self.broker_program(ClusterShape::Group(replicas), number));
        }
    }

    /// The kind of cluster.
    pub fn shape(&self) -> ClusterShape {
        self.shape
    }

    /// The network between the machines.
    pub fn network(&self) -> &MemoryNetwork {
        &self.network
    }

    /// The bucket of a broker name.
    pub fn bucket(&self, group: BrokerGroup) -> &MemoryBucket {
        &self.buckets[usize::from(group.0)]
    }

    /// The first group as its clients see it.
    pub fn view(&self, runtime: &Runtime) -> ClusterView {
        self.view_of(BrokerGroup::FIRST, runtime)
    }

    /// A group as its clients see it.
    pub fn view_of(&self, group: BrokerGroup, runtime: &Runtime) -> ClusterView {
        let brokers = self.shape.brokers().map(|number| group.address(number));
        let names = self.name_servers().map(|number| SocketAddr::new(address(number), NAME_SERVER_PORT));
        ClusterView {
            mode: match self.shape {
                ClusterShape::Group(_) | ClusterShape::Groups(_) => Mode::Raft,
                ClusterShape::Single => Mode::SingleSync,
                ClusterShape::Pair => Mode::SyncMaster,
                ClusterShape::Founding(_) => Mode::Bootstrapping,
            },
            broker_name: group.name(),
            brokers: brokers.collect(),
            name_servers: names.collect(),
            topic: "T".to_owned(),
            queues: 4,
            user: self.is_generated.then(generated::administrator),
            network: Network::Memory { network: self.network.clone(), host: address(CLIENT_MACHINE) },
            runtime: runtime.clone(),
        }
    }

    /// Creates a stopped machine outside the cluster, for a master with the first group's name and bucket, and its
    /// clients' view. It has no name server, and its retention and grace period are at least those of the run.
    pub fn spare_machine(&self, runtime: &Runtime) -> (Machine, ClusterView) {
        let times =
            ["tieredStoreFileReservedTime", "tieredStoreDeleteGraceTime"].map(|key| (key, "168".to_owned()));
        let alone = vec![("namesrvAddr", String::new())];
        let keys =
            [self.keys_of(ClusterShape::Single, BrokerGroup::FIRST, SPARE_MACHINE), alone, times.to_vec()]
                .concat();
        let own = Runtime::simulated(self.root_runtime.random(), self.root_runtime.unix_ms());
        let machine = Machine::new(
            SPARE_MACHINE,
            ServerProgram::Brokers(vec![keys]),
            &self.network,
            &self.buckets,
            own,
        );
        let (mode, brokers) = (Mode::SingleSync, vec![BrokerGroup::FIRST.address(SPARE_MACHINE)]);
        (machine, ClusterView { mode, brokers, name_servers: Vec::new(), ..self.view(runtime) })
    }

    /// Creates stopped machines for another broker name with the cluster's shape and name servers. Their numbers follow
    /// `after`. The replicas' host names resolve to these machines from now on.
    pub fn extra_machines(&self, group: BrokerGroup, after: u8) -> Vec<Machine> {
        let host = |number| format!("{}-{number}.test", group.name());
        let names = self.name_servers().map(|number| format!("{}:{NAME_SERVER_PORT}", address(number)));
        let names = Vec::from_iter(names).join(";");
        let machine = |nth: u8| {
            let number = after + nth;
            self.network.set_dns_record(&host(nth), &[address(number)]);
            let own = vec![open_to_all(), ("brokerIP1", address(number).to_string())];
            let keys = [keys(self.shape, group, nth, &names, host), own].concat();
            let runtime = Runtime::simulated(self.root_runtime.random(), self.root_runtime.unix_ms());
            Machine::new(number, ServerProgram::Brokers(vec![keys]), &self.network, &self.buckets, runtime)
        };
        self.shape.brokers().map(machine).collect()
    }

    /// All machines, by number.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values()
    }

    /// The machine with this number.
    pub fn machine(&self, number: u8) -> &Machine {
        &self.machines[&number]
    }

    /// The machine with this number, mutably.
    pub fn machine_mut(&mut self, number: u8) -> &mut Machine {
        self.machines.get_mut(&number).expect("a machine of this cluster")
    }

    /// The machines that have a broker now.
    pub fn brokers(&self) -> impl Iterator<Item = u8> {
        let has_program = |machine: &&Machine| matches!(machine.program(), ServerProgram::Brokers(_));
        self.machines().filter(has_program).map(Machine::number)
    }

    /// The machines with name servers.
    pub fn name_servers(&self) -> impl Iterator<Item = u8> {
        let has_program = |machine: &&Machine| matches!(machine.program(), ServerProgram::NameServer(_));
        self.machines().filter(has_program).map(Machine::number)
    }

    /// The broker that leads the first group, or is the master.
    pub fn leader(&self) -> Option<u8> {
        self.leader_of(BrokerGroup::FIRST)
    }

    /// The leader or master of a group.
    pub fn leader_of(&self, group: BrokerGroup) -> Option<u8> {
        if !self.shape.is_raft() || self.brokers().count() == 1 {
            return Some(1);
        }
        let leads = |machine: &Machine| {
            let log = machine.broker_of(group)?.raft_log()?;
            let status = log.status();
            let status = status.borrow();
            status.ready.then_some((status.term, machine.number()))
        };
        self.machines().filter_map(leads).max().map(|(_, number)| number)
    }

    /// Restarts the processes that have ended and should run. Returns their names and why they ended.
    pub fn restart_exited(&mut self) -> Vec<(String, String)> {
        self.machines.values_mut().filter_map(|machine| Some((machine.name(), machine.restart()?))).collect()
    }

    /// Undoes the corruption that no broker has detected and repaired.
    pub fn undo_corruption(&mut self) {
        self.machines.values_mut().for_each(Machine::undo_corruption);
    }

    /// Starts every machine that is off.
    pub fn start_all(&mut self) {
        self.machines.values_mut().for_each(Machine::start);
    }
}

/// The keys of the template, and values for those of its placeholders that [`keys`] does not fill.
fn generated_keys(shape: ClusterShape, group: BrokerGroup) -> ConfigKeys {
    let mut keys = generated::broker_keys();
    keys.push(("brokerClusterName", "DefaultCluster".to_owned()));
    keys.push(("metricsPromExporterPort", (5_557 + u16::from(group.0)).to_string()));
    if matches!(shape, ClusterShape::Group(_) | ClusterShape::Groups(_)) {
        keys.push(("preferredLeaderIds", format!("n{}", group.0 + 1)));
        keys.push(("raftGroupAddress", String::new()));
    } else {
        keys.push(("enableDLegerCommitLog", "false".to_owned()));
    }
    keys
}

/// A server without users needs this to serve the other machines.
fn open_to_all() -> (&'static str, String) {
    ("openToAll", "true".to_owned())
}

fn keys(
    shape: ClusterShape,
    group: BrokerGroup,
    number: u8,
    names: &str,
    host: impl Fn(u8) -> String,
) -> ConfigKeys {
    let mut keys = vec![
        ("brokerName", group.name()),
        ("listenPort", group.address(number).port().to_string()),
        ("grpcServerPort", (8_081 + u16::from(group.0)).to_string()),
        ("brokerIP1", host(number)),
        ("namesrvAddr", names.to_owned()),
        ("storePathRootDir", group.root()),
        ("flushDiskType", "SYNC_FLUSH".to_owned()),
        // Small files, because a run writes little and file boundaries are where bugs hide. A group's segment must
        // still hold the largest entry.
        ("mappedFileSizeCommitLog", SEGMENT_BYTES.to_string()),
        ("mappedFileSizeConsumeQueue", "2000".to_owned()),
        // Each start would create a certificate, which takes longer than the rest of the start.
        ("tls.server.mode", "disabled".to_owned()),
        // A full disk must refuse messages: the checkers still read the files that the broker would delete.
        ("cleanFileForciblyEnable", "false".to_owned()),
        ("registerNameServerPeriod", "10000".to_owned()),
        // A run is short, so delays and transaction checks start early, and the check limit is too high to be reached.
        ("messageDelayLevel", "1s 2s 5s".to_owned()),
        ("transactionTimeOut", "1000".to_owned()),
        ("transactionCheckInterval", "1000".to_owned()),
        ("transactionCheckMax", "1000".to_owned()),
    ];
    match shape {
        ClusterShape::Group(_) | ClusterShape::Groups(_) => {
            let peers: Vec<String> = shape
                .brokers()
                .map(|n| format!("n{n}-{}:{}", host(n), group.raft_address(n).port()))
                .collect();
            keys.extend([
                ("enableDLegerCommitLog", "true".to_owned()),
                ("dLegerGroup", group.name()),
                ("dLegerPeers", peers.join(";")),
                ("dLegerSelfId", format!("n{number}")),
                ("handOverWaitTimeSeconds", "5".to_owned()),
                // An eighth of the usual heartbeat rate tests as much, and saves most of an idle group's work.
                ("raftHeartbeatInterval", "400".to_owned()),
                ("raftElectionTimeoutMin", "1000".to_owned()),
                ("raftElectionTimeoutMax", ELECTION_TIMEOUT_MAX.as_millis().to_string()),
            ]);
        }
        ClusterShape::Single | ClusterShape::Founding(_) => {}
        ClusterShape::Pair => keys.extend([
            ("brokerId", (number - 1).to_string()),
            ("brokerRole", if number == 1 { "SYNC_MASTER" } else { "SLAVE" }.to_owned()),
        ]),
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_generated_replica_has_every_key_of_the_template() {
        let mut cluster = SimCluster::new(
            ClusterShape::Group(3),
            1,
            ConfigKeys::new(),
            &Runtime::simulated(1, START_TIME_MS),
        );
        cluster.use_generated_settings();
        let keys = BTreeMap::from_iter(cluster.keys_of(cluster.shape, BrokerGroup::FIRST, 1));
        for key in generated::variable_broker_keys() {
            assert!(keys.contains_key(key), "give {key} a value in generated_keys");
        }
        for (key, value) in generated::broker_keys() {
            assert_eq!(keys[key], value, "{key}");
        }
        assert_eq!(keys["authenticationEnabled"], "true");
    }
}
