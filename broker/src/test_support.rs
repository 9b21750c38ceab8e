//! Brokers on simulated time, network and disks, and a client without a connection, for this crate's unit tests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use daemon::Properties;
use doubles::MemDisk;
use net::{MemoryNetwork, Network};
use protocol::RemotingCommand;
use remoting::RemotingError;
use runtime::Runtime;

use crate::clients::{ClientChannel, OnResponse};
use crate::config::Config;
use crate::request::Caller;
use crate::server::broker::{Broker, StartParams};

/// Midnight of 1 January 2026.
const START_MS: i64 = 1_767_225_600_000;

/// A client of some protocol.
#[derive(Debug, Default)]
pub(crate) struct TestClient {
    pub(crate) is_closed: AtomicBool,
}

impl ClientChannel for TestClient {
    fn id(&self) -> u64 {
        u64::MAX
    }
    fn peer(&self) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 77], 7))
    }
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
    fn close(&self) {}
    fn send_oneway(&self, _command: RemotingCommand) -> Result<(), RemotingError> {
        Ok(())
    }
    fn call(&self, _command: RemotingCommand, _timeout: Duration, done: OnResponse) {
        done(Err(RemotingError::Closed { peer: self.peer() }));
    }
}

/// The client of a request.
pub(crate) fn caller() -> Caller {
    Caller::new(Arc::new(TestClient::default()), "")
}

fn host(number: u8) -> IpAddr {
    [10, 0, 0, number].into()
}

/// One broker, with these keys added.
pub(crate) async fn start(extra_keys: &[(&str, &str)]) -> Broker {
    start_one(&MemoryNetwork::new(7), 1, extra_keys).await
}

/// A group of three replicas, which has a leader. The leader comes first.
pub(crate) async fn start_group() -> Vec<Broker> {
    start_group_with(&[]).await
}

/// Like [`start_group`], with these keys added.
pub(crate) async fn start_group_with(extra_keys: &[(&str, &str)]) -> Vec<Broker> {
    let network = MemoryNetwork::new(7);
    let peers: Vec<String> = (1..=3).map(|number| format!("n{number}-{}:40911", host(number))).collect();
    let peers = peers.join(";");
    let mut brokers = Vec::new();
    for number in 1..=3 {
        let id = format!("n{number}");
        let mut keys = vec![
            ("enableDLegerCommitLog", "true"),
            ("dLegerGroup", "broker-a"),
            ("dLegerPeers", peers.as_str()),
            ("dLegerSelfId", id.as_str()),
            ("handOverWaitTimeSeconds", "1"),
        ];
        keys.extend_from_slice(extra_keys);
        brokers.push(start_one(&network, number, &keys).await);
    }
    while !brokers.iter().any(|broker| broker.parts().log.is_leader()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    brokers.sort_by_key(|broker| !broker.parts().log.is_leader());
    brokers
}

async fn start_one(network: &MemoryNetwork, number: u8, extra_keys: &[(&str, &str)]) -> Broker {
    let own = host(number);
    let own_text = own.to_string();
    let mut keys = Properties::new();
    for (key, value) in [
        ("storePathRootDir", "/store"),
        ("brokerIP1", own_text.as_str()),
        ("brokerName", "broker-a"),
        ("openToAll", "true"),
        ("mappedFileSizeCommitLog", "6291456"),
        ("mappedFileSizeConsumeQueue", "60000"),
    ] {
        keys.insert(key, value);
    }
    for (key, value) in extra_keys {
        keys.insert(*key, *value);
    }
    let (config, bound) = Config::parse(&keys).unwrap();
    assert!(bound.unknown.is_empty(), "{:?}", bound.unknown);
    let runtime = Runtime::simulated(u64::from(number), START_MS);
    let disk = Arc::new(MemDisk::with_clock(Arc::clone(runtime.clock())));
    let network = Network::Memory { network: network.clone(), host: own };
    Broker::start(StartParams { disk, runtime, network, ..StartParams::new(config) }).await.unwrap()
}
