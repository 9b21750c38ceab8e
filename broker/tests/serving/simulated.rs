//! One broker and its clients on simulated time, network and disk, where hours pass instantly.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use broker::{Broker, BrokerError, Config, StartParams};
use daemon::Properties;
use disk::{Disk, OpenMode};
use doubles::MemDisk;
use doubles::MemoryBucket;
use net::{MemoryNetwork, Network};
use runtime::Runtime;

use crate::support::{Client, stop};

/// Midnight of 1 January 2026.
pub const START_MS: i64 = 1_767_225_600_000;
pub const MASTER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
pub const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

/// The simulated environment of a broker.
pub struct SimWorld {
    pub runtime: Runtime,
    pub network: MemoryNetwork,
    pub disk: Arc<dyn Disk>,
    /// Used if the configuration turns tiered storage on.
    pub bucket: MemoryBucket,
}

impl SimWorld {
    /// A new world with a running broker, and a client of it.
    pub async fn start_serving(extra: &[(&str, &str)]) -> (Self, Broker, Client) {
        let world = Self::new();
        let broker = world.start(extra).await;
        let client = world.client();
        (world, broker, client)
    }

    pub fn new() -> Self {
        let runtime = Runtime::simulated(7, START_MS);
        let disk = Arc::new(MemDisk::with_clock(Arc::clone(runtime.clock())));
        Self { runtime, network: MemoryNetwork::new(7), disk, bucket: MemoryBucket::default() }
    }

    pub fn host(&self, host: IpAddr) -> Network {
        Network::Memory { network: self.network.clone(), host }
    }

    pub async fn start(&self, extra: &[(&str, &str)]) -> Broker {
        self.try_start(extra).await.expect("a broker")
    }

    pub async fn try_start(&self, extra: &[(&str, &str)]) -> Result<Broker, BrokerError> {
        let mut keys = Properties::new();
        for (key, value) in [
            ("storePathRootDir", "/store"),
            ("brokerName", "broker-a"),
            ("openToAll", "true"),
            ("brokerIP1", &MASTER.to_string()),
            ("mappedFileSizeCommitLog", "65536"),
            ("maxMessageSize", "32768"),
            ("fileReservedTime", "0"),
        ] {
            keys.insert(key, value);
        }
        for (key, value) in extra {
            keys.insert(*key, *value);
        }
        let (config, _) = Config::parse(&keys).expect("a configuration");
        let (runtime, network, disk) = (self.runtime.clone(), self.host(MASTER), Arc::clone(&self.disk));
        let start = (
            StartParams { disk, runtime, network, ..StartParams::new(config) },
            Some(Arc::new(self.bucket.clone()) as _),
        );
        Ok(Broker::start_all_with(vec![start]).await?.remove(0))
    }

    /// A client that signs its requests.
    pub fn signed_client(&self, user: &str, password: &str) -> Client {
        Client::signed_on(self.host(CLIENT), &format!("{MASTER}:10911"), user, password)
    }

    /// Simulates a process kill: the disk keeps what was written so far, and no later write.
    pub async fn kill(&mut self, broker: Broker) {
        let surviving_disk: Arc<dyn Disk> = Arc::new(MemDisk::with_clock(Arc::clone(self.runtime.clock())));
        copy_dir(&*self.disk, &*surviving_disk, Path::new("/store"));
        self.disk = surviving_disk;
        // Further writes of the old broker go to a disk that no other broker reads.
        stop(broker).await;
    }

    pub fn client(&self) -> Client {
        Client::with_network(self.host(CLIENT), &format!("{MASTER}:10911"))
    }

    pub fn now_plus_ms(&self, ms: i64) -> i64 {
        self.runtime.unix_ms() + ms
    }
}

pub fn copy_dir(from: &dyn Disk, to: &dyn Disk, directory: &Path) {
    to.create_dir_all(directory).expect("made");
    for entry in from.list(directory).expect("readable") {
        let path = directory.join(&entry.name);
        if entry.is_directory {
            copy_dir(from, to, &path);
            continue;
        }
        let bytes = disk::read_file(from, &path).expect("readable").expect("it is there");
        let file = to.open(&path, OpenMode::CreateNew).expect("a new file");
        file.write_at(0, &bytes).expect("written");
    }
}
