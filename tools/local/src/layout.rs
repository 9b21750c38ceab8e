//! The layout of a local cluster: nodes, ports, directories and configuration files.
//!
//! The well-known ports are used if free, so that any example works unchanged; otherwise other ports, so that two
//! clusters can run side by side. A replica never changes its port, because its Raft address derives from it.
//!
//! Invariant: a lock allows only one `mqlocal` at a time per directory.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use launcher::ServerSettings;

use crate::config_file::ConfigFile;

/// The port where RocketMQ's clients look for a name server.
const NAMESRV_PORT: u16 = 9876;
const CONSOLE_PORT: u16 = 8088;
/// The broker ports of the sample configurations. Each further Raft group's are 100 higher.
const BROKER_PORTS: [u16; 3] = [10911, 10921, 10931];
const GROUP_PORT_STRIDE: u16 = 100;
/// The port of the first Raft group's [`GroupAddress`].
const GROUP_PORT: u16 = 10901;
/// The gRPC port of each broker process, beginning with that of RocketMQ's proxy.
const GRPC_PORTS: [u16; 3] = [8081, 8082, 8083];
/// The offsets from a broker's port to its fast (VIP channel), HA and Raft ports.
const BROKER_PORT_OFFSETS: [i16; 3] = [FAST_PORT_OFFSET, 1, RAFT_PORT_OFFSET];
const FAST_PORT_OFFSET: i16 = -2;
const RAFT_PORT_OFFSET: i16 = 5;
/// A node's configuration file. For a broker process, it configures the replica of the first Raft group.
const CONFIG_FILE: &str = "node.conf";
/// The segment size. Small, because segments are preallocated, and there may be six on one disk.
const SEGMENT_BYTES: u64 = 128 << 20;
/// A developer's disk is often nearly full of other things. That should not make the broker refuse or delete messages
/// early. Dedicated servers keep RocketMQ's 75, 85 and 90.
const DISK_RATIOS: [(&str, u8); 3] =
    [("diskMaxUsedSpaceRatio", 95), ("diskSpaceCleanForciblyRatio", 97), ("diskSpaceWarningLevelRatio", 98)];

/// The name under which all replicas register.
pub(crate) const BROKER_NAME: &str = "broker-a";
/// The broker names of all Raft groups; each process has a replica of each.
const GROUPS: [&str; GROUPS_MAX] = [BROKER_NAME, "broker-b", "broker-c"];
/// The largest number of groups: each has its leader in another of the three processes.
pub(crate) const GROUPS_MAX: usize = 3;
/// The cluster's name, RocketMQ's default.
pub(crate) const CLUSTER_NAME: &str = "DefaultCluster";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    /// One master.
    Single,
    /// Three replicas that elect their leader.
    Group,
}

impl Topology {
    /// The subdirectory for this topology. The two topologies' stores are incompatible.
    fn directory_name(self) -> &'static str {
        match self {
            Self::Single => "single",
            Self::Group => "group",
        }
    }

    fn nodes(self) -> &'static [&'static str] {
        match self {
            Self::Single => &[BROKER_NAME],
            Self::Group => &["n0", "n1", "n2"],
        }
    }
}

/// Which ports to try first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortChoice {
    /// The well-known ones, if they are free.
    WellKnown,
    /// Any free ones.
    Free,
}

/// A server to be started.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// `namesrv`, `broker-a`, `n0`, `n1`, `n2`.
    pub(crate) name: String,
    pub(crate) config: PathBuf,
    /// The configuration files of the node's replicas of further groups.
    pub(crate) extra_configs: Vec<PathBuf>,
    /// The client address.
    pub(crate) address: String,
    pub(crate) log: PathBuf,
}

/// A load-balanced address that leads to any live replica of a Raft group.
#[derive(Debug)]
pub(crate) struct GroupAddress {
    /// The group's broker name.
    pub(crate) name: &'static str,
    pub(crate) address: String,
    /// Where clients with the VIP channel connect instead.
    pub(crate) fast_address: String,
    pub(crate) replicas: Vec<String>,
}

/// The servers and addresses of a local cluster.
#[derive(Debug)]
pub(crate) struct ClusterLayout {
    pub(crate) topology: Topology,
    pub(crate) directory: PathBuf,
    pub(crate) namesrv: Node,
    pub(crate) brokers: Vec<Node>,
    /// Empty for a single master.
    pub(crate) groups: Vec<GroupAddress>,
    /// The gRPC endpoint of each broker process.
    pub(crate) endpoints: Vec<String>,
    pub(crate) console: Node,
    /// Notices for the user about substitute ports and edited files.
    pub(crate) notices: Vec<String>,
    /// Held as long as the cluster runs.
    _lock: File,
}

impl ClusterLayout {
    /// Chooses ports and writes one configuration file per node and group under `directory`.
    pub(crate) fn write(
        directory: &Path,
        topology: Topology,
        groups: usize,
        port_choice: PortChoice,
    ) -> anyhow::Result<Self> {
        Self::write_with_probe(directory, topology, groups, port_choice, launcher::is_free)
    }

    /// Like [`Self::write`], with `is_free` as the check for a free port.
    fn write_with_probe(
        directory: &Path,
        topology: Topology,
        groups: usize,
        port_choice: PortChoice,
        is_free: fn(u16) -> bool,
    ) -> anyhow::Result<Self> {
        let directory = directory.join(topology.directory_name());
        std::fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
        let directory = directory.canonicalize()?;
        let lock = lock(&directory)?;
        // A user may add passwords to the configuration files in it.
        disk::revoke_world_access(&disk::RealDisk, &directory);
        let mut planner = PortPlanner {
            port_choice,
            notices: Vec::new(),
            allocator: launcher::PortAllocator::with_probe(is_free),
        };
        let namesrv = write_namesrv(&directory, &mut planner)?;
        let mut brokers: Vec<Node> = Vec::new();
        let grpc_ports = grpc_ports(&directory, topology, &mut planner)?;
        let mut addresses = Vec::new();
        for (nth, broker) in GROUPS.iter().take(groups).enumerate() {
            let file = group_file(nth);
            let mut replica_ports = Vec::new();
            for (name, default_port) in topology.nodes().iter().zip(BROKER_PORTS) {
                let default_port = default_port + GROUP_PORT_STRIDE * u16::try_from(nth)?;
                replica_ports.push((
                    *name,
                    broker_port(&directory, name, &file, default_port, topology, &mut planner)?,
                ));
            }
            let group = (topology == Topology::Group)
                .then(|| group_address(&directory, nth, &replica_ports, &mut planner))
                .transpose()?;
            for (at, (name, port)) in replica_ports.iter().enumerate() {
                let store = store_path(&directory, name, &file);
                let mut settings =
                    broker_config(broker, name, *port, &store, topology, &replica_ports, &namesrv);
                settings.set("grpcServerPort", grpc_ports[at]);
                if let Some(group) = &group {
                    settings.set("raftGroupAddress", &group.address);
                    settings.set("preferredLeaderIds", if groups > 1 { topology.nodes()[nth] } else { "" });
                }
                let path = directory.join(name).join(&file);
                planner.notices.extend(ConfigFile::read(&path)?.update(&settings)?);
                match brokers.get_mut(at) {
                    Some(node) => node.extra_configs.push(path),
                    None => brokers.push(node(&directory, name, *port)),
                }
            }
            addresses.extend(group);
        }
        let console = write_console(&directory, &mut planner, &namesrv)?;
        let endpoints = grpc_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Ok(Self {
            topology,
            directory,
            namesrv,
            brokers,
            groups: addresses,
            endpoints,
            console,
            notices: planner.notices,
            _lock: lock,
        })
    }

    /// The client addresses of each broker name's processes, in the order of [`Self::brokers`].
    pub(crate) fn replicas(&self) -> Vec<(&'static str, &[String])> {
        match self.topology {
            Topology::Single => vec![(BROKER_NAME, std::slice::from_ref(&self.brokers[0].address))],
            Topology::Group => self.groups.iter().map(|group| (group.name, &group.replicas[..])).collect(),
        }
    }
}

fn lock(directory: &Path) -> anyhow::Result<File> {
    let path = directory.join("lock");
    let file = File::create(&path).with_context(|| format!("creating {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => bail!("another mqlocal is running in {}; use a different --dir", directory.display()),
    }
}

fn write_namesrv(directory: &Path, planner: &mut PortPlanner) -> anyhow::Result<Node> {
    let file = ConfigFile::read(&directory.join("namesrv").join(CONFIG_FILE))?;
    let port = planner.port("the name server", &file, "listenPort", NAMESRV_PORT, &[])?;
    let mut settings = ServerSettings::name_server(port, &directory.join("namesrv"));
    planner.notices.extend(file.update(settings.set("bindAddress", Ipv4Addr::LOCALHOST))?);
    Ok(node(directory, "namesrv", port))
}

fn write_console(directory: &Path, planner: &mut PortPlanner, namesrv: &Node) -> anyhow::Result<Node> {
    let file = ConfigFile::read(&directory.join("console").join(CONFIG_FILE))?;
    let port = planner.port("the console", &file, "listenPort", CONSOLE_PORT, &[])?;
    let mut settings = ServerSettings::default();
    planner
        .notices
        .extend(file.update(settings.set("listenPort", port).set("namesrvAddr", &namesrv.address))?);
    Ok(node(directory, "console", port))
}

fn grpc_ports(directory: &Path, topology: Topology, planner: &mut PortPlanner) -> anyhow::Result<Vec<u16>> {
    let take = |(name, default_port): (&&str, u16)| {
        let file = ConfigFile::read(&directory.join(name).join(CONFIG_FILE))?;
        planner.port(&format!("the gRPC endpoint of {name}"), &file, "grpcServerPort", default_port, &[])
    };
    topology.nodes().iter().zip(GRPC_PORTS).map(take).collect()
}

fn broker_port(
    directory: &Path,
    name: &str,
    file: &str,
    default_port: u16,
    topology: Topology,
    planner: &mut PortPlanner,
) -> anyhow::Result<u16> {
    let must_keep_port = topology == Topology::Group && store_path(directory, name, file).exists();
    let file = ConfigFile::read(&directory.join(name).join(file))?;
    let Some(previous) = file.port("listenPort").filter(|_| must_keep_port) else {
        return planner.port(name, &file, "listenPort", default_port, &BROKER_PORT_OFFSETS);
    };
    if planner.allocator.take([previous], &BROKER_PORT_OFFSETS)? != previous {
        bail!(
            "{name} of the group in {} must keep port {previous} and those beside it, but they are in use; \
             free them or use a different --dir",
            directory.display()
        );
    }
    if planner.port_choice == PortChoice::WellKnown && previous != default_port {
        planner.notices.push(format!(
            "warning: {name} keeps port {previous} instead of {default_port}: its Raft group knows it by that port"
        ));
    }
    Ok(previous)
}

/// The name of the file that configures a node's replica of this group.
fn group_file(nth: usize) -> String {
    if nth == 0 { CONFIG_FILE.to_owned() } else { format!("{}.conf", GROUPS[nth]) }
}

fn group_address(
    directory: &Path,
    nth: usize,
    replica_ports: &[(&str, u16)],
    planner: &mut PortPlanner,
) -> anyhow::Result<GroupAddress> {
    let file = directory.join(Topology::Group.nodes()[0]).join(group_file(nth));
    let (file, default_port) =
        (ConfigFile::read(&file)?, GROUP_PORT + GROUP_PORT_STRIDE * u16::try_from(nth)?);
    let port = planner.port(GROUPS[nth], &file, "raftGroupAddress", default_port, &[FAST_PORT_OFFSET])?;
    let address = |port: u16| format!("127.0.0.1:{port}");
    Ok(GroupAddress {
        name: GROUPS[nth],
        address: address(port),
        fast_address: address(port.saturating_add_signed(FAST_PORT_OFFSET)),
        replicas: replica_ports.iter().map(|(_, port)| address(*port)).collect(),
    })
}

fn broker_config(
    broker: &str,
    name: &str,
    port: u16,
    store: &Path,
    topology: Topology,
    replica_ports: &[(&str, u16)],
    namesrv: &Node,
) -> ServerSettings {
    let mut settings = ServerSettings::broker(CLUSTER_NAME, broker);
    settings.set("brokerId", 0).set("bindAddress", Ipv4Addr::LOCALHOST);
    settings.set_endpoints_and_store(Ipv4Addr::LOCALHOST, port, &namesrv.address, store);
    settings.set("flushDiskType", "SYNC_FLUSH");
    settings.set("mappedFileSizeCommitLog", SEGMENT_BYTES).set_all(&DISK_RATIOS);
    match topology {
        Topology::Single => settings.set("brokerRole", "ASYNC_MASTER"),
        Topology::Group => {
            let raft = replica_ports.iter().map(|(_, port)| port.saturating_add_signed(RAFT_PORT_OFFSET));
            let peers = launcher::peers(raft.map(|port| format!("127.0.0.1:{port}")));
            settings.set_all(&launcher::replica_keys(broker, name, &peers))
        }
    };
    settings
}

fn node(directory: &Path, name: &str, port: u16) -> Node {
    let own = directory.join(name);
    Node {
        name: name.to_owned(),
        config: own.join(CONFIG_FILE),
        extra_configs: Vec::new(),
        address: format!("127.0.0.1:{port}"),
        log: own.join("node.log"),
    }
}

/// Each group of a node has a store of its own.
fn store_path(directory: &Path, name: &str, file: &str) -> PathBuf {
    let own = directory.join(name);
    if file == CONFIG_FILE { own.join("store") } else { own.join(file).with_extension("store") }
}

/// Chooses the ports of a layout, and collects its notices.
#[derive(Debug)]
struct PortPlanner {
    port_choice: PortChoice,
    allocator: launcher::PortAllocator,
    notices: Vec<String>,
}

impl PortPlanner {
    /// The first port that is free with its neighbours: the one that the user wrote into the file, the default, an
    /// earlier run's, or any other.
    fn port(
        &mut self,
        server: &str,
        file: &ConfigFile,
        key: &str,
        default_port: u16,
        neighbours: &[i16],
    ) -> anyhow::Result<u16> {
        let (previous, default_port) =
            (file.port(key), (self.port_choice == PortChoice::WellKnown).then_some(default_port));
        let preferred = previous.filter(|_| file.is_edited(key)).or(default_port);
        let port =
            self.allocator.take([preferred, default_port, previous].into_iter().flatten(), neighbours)?;
        if let Some(preferred) = preferred.filter(|preferred| *preferred != port) {
            let neighbour_hint = if neighbours.is_empty() { "" } else { " or one beside it" };
            self.notices.push(format!(
                "warning: port {preferred}{neighbour_hint} is in use; {server} listens on {port} instead"
            ));
        }
        Ok(port)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn line<'a>(text: &'a str, key: &str) -> &'a str {
        text.lines().find(|line| line.starts_with(key)).unwrap()
    }

    #[test]
    fn a_nearly_full_disk_is_no_obstacle() {
        let directory = tempfile::tempdir().unwrap();
        for topology in [Topology::Single, Topology::Group] {
            let layout = ClusterLayout::write(directory.path(), topology, 1, PortChoice::Free).unwrap();
            let text = std::fs::read_to_string(&layout.brokers[0].config).unwrap();
            assert_eq!(line(&text, "diskSpaceWarningLevelRatio="), "diskSpaceWarningLevelRatio=98");
            let properties = daemon::Properties::parse(&text).unwrap();
            assert!(broker::Config::parse(&properties).unwrap().1.unknown.is_empty());
        }
    }

    #[test]
    fn three_replicas_name_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let layout = ClusterLayout::write(directory.path(), Topology::Group, 1, PortChoice::Free).unwrap();
        assert_eq!(layout.brokers.len(), 3);
        let texts: Vec<String> =
            layout.brokers.iter().map(|node| std::fs::read_to_string(&node.config).unwrap()).collect();
        let peers = line(&texts[0], "dLegerPeers=");
        assert!(texts.iter().all(|text| text.contains(peers)));
        assert!(peers.contains(";n1-127.0.0.1:") && peers.contains(";n2-127.0.0.1:"));
        assert!(texts[2].contains("dLegerSelfId=n2"));
    }

    #[test]
    fn every_process_has_a_replica_of_every_group_and_prefers_to_lead_another() {
        let directory = tempfile::tempdir().unwrap();
        let layout =
            ClusterLayout::write(directory.path(), Topology::Group, GROUPS_MAX, PortChoice::Free).unwrap();
        for node in &layout.brokers {
            let files = std::iter::once(&node.config).chain(&node.extra_configs);
            let texts: Vec<String> = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
            for (nth, (text, group)) in texts.iter().zip(GROUPS).enumerate() {
                assert_eq!(line(text, "dLegerGroup="), format!("dLegerGroup={group}"));
                assert_eq!(line(text, "preferredLeaderIds="), format!("preferredLeaderIds=n{nth}"));
                assert_eq!(line(text, "dLegerSelfId="), format!("dLegerSelfId={}", node.name));
            }
            let stores: HashSet<&str> = texts.iter().map(|text| line(text, "storePathRootDir=")).collect();
            assert_eq!(stores.len(), GROUPS_MAX);
        }
    }

    #[test]
    fn every_process_has_one_grpc_port_and_keeps_it() {
        let directory = tempfile::tempdir().unwrap();
        for port_choice in [PortChoice::WellKnown, PortChoice::Free] {
            let layout =
                ClusterLayout::write_with_probe(directory.path(), Topology::Group, 2, port_choice, |_| true)
                    .unwrap();
            assert_eq!(layout.endpoints, ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]);
            for (node, port) in layout.brokers.iter().zip(GRPC_PORTS) {
                for file in [&node.config, &node.extra_configs[0]] {
                    assert_eq!(ConfigFile::read(file).unwrap().port("grpcServerPort"), Some(port));
                }
            }
        }
    }

    #[test]
    fn a_second_run_on_free_ports_takes_the_ports_of_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let write = |port_choice| {
            ClusterLayout::write_with_probe(directory.path(), Topology::Single, 1, port_choice, |_| true)
                .unwrap()
        };
        let first = write(PortChoice::Free);
        let (namesrv, broker) = (first.namesrv.address.clone(), first.brokers[0].address.clone());
        drop(first);
        let again = write(PortChoice::Free);
        assert_eq!((&again.namesrv.address, &again.brokers[0].address), (&namesrv, &broker));
    }

    #[test]
    fn a_group_whose_ports_are_taken_is_refused_but_a_single_master_moves() {
        type IsFree = fn(u16) -> bool;
        let cases: [(Topology, &str, IsFree); 2] = [
            (Topology::Single, BROKER_NAME, |port| port != BROKER_PORTS[0]),
            (Topology::Group, "n1", |port| port != BROKER_PORTS[1]),
        ];
        for (topology, name, all_but_its_own) in cases {
            let directory = tempfile::tempdir().unwrap();
            let first =
                ClusterLayout::write_with_probe(directory.path(), topology, 1, PortChoice::WellKnown, |_| {
                    true
                })
                .unwrap();
            let address = first.brokers.iter().find(|node| node.name == name).unwrap().address.clone();
            std::fs::create_dir_all(store_path(&first.directory, name, CONFIG_FILE)).unwrap();
            drop(first);
            let again = ClusterLayout::write_with_probe(
                directory.path(),
                topology,
                1,
                PortChoice::WellKnown,
                all_but_its_own,
            );
            match topology {
                Topology::Single => assert_ne!(again.unwrap().brokers[0].address, address),
                Topology::Group => {
                    let message = again.unwrap_err().to_string();
                    assert!(message.starts_with("n1 of the group"), "{message}");
                }
            }
        }
    }

    #[test]
    fn two_clusters_do_not_share_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let _first = ClusterLayout::write(directory.path(), Topology::Single, 1, PortChoice::Free).unwrap();
        let message = ClusterLayout::write(directory.path(), Topology::Single, 1, PortChoice::Free)
            .unwrap_err()
            .to_string();
        assert!(message.starts_with("another mqlocal is running in"), "{message}");
    }

    #[test]
    fn a_substitute_port_is_announced_and_lasts_only_while_the_usual_one_is_taken() {
        let directory = tempfile::tempdir().unwrap();
        let write = |is_free: fn(u16) -> bool| {
            ClusterLayout::write_with_probe(
                directory.path(),
                Topology::Group,
                1,
                PortChoice::WellKnown,
                is_free,
            )
            .unwrap()
        };
        let first = write(|port| ![NAMESRV_PORT, CONSOLE_PORT, GROUP_PORT, 8081, 10911].contains(&port));
        assert!(
            first.notices.len() == 5 && first.notices[0].contains("9876 is in use"),
            "{:?}",
            first.notices
        );
        std::fs::create_dir_all(store_path(&first.directory, "n0", CONFIG_FILE)).unwrap();
        let replica = first.brokers[0].address.clone();
        drop(first);
        let again = write(|_| true);
        let addresses =
            [&again.namesrv.address, &again.console.address, &again.groups[0].address, &again.endpoints[0]];
        assert_eq!(addresses, ["127.0.0.1:9876", "127.0.0.1:8088", "127.0.0.1:10901", "127.0.0.1:8081"]);
        assert_eq!(again.brokers[0].address, replica);
        assert!(
            again.notices.len() == 1 && again.notices[0].contains("instead of 10911"),
            "{:?}",
            again.notices
        );
    }

    #[test]
    fn a_port_that_the_user_wrote_stays() {
        let directory = tempfile::tempdir().unwrap();
        let write = || {
            ClusterLayout::write_with_probe(
                directory.path(),
                Topology::Single,
                1,
                PortChoice::WellKnown,
                |_| true,
            )
            .unwrap()
        };
        let file = write().console.config;
        std::fs::write(file, "listenPort=9000\n").unwrap();
        for _ in 0..2 {
            assert_eq!(write().console.address, "127.0.0.1:9000");
        }
    }
}
