//! A mock cluster for this crate's tests: a name server and brokers in this process, with only what clients need.

mod broker;
mod features;
mod name_server;
mod process;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use net::Network;
use parking_lot::Mutex;
use remoting::{Handler, Server, ServerConfig};
use trireme_client::{Client, ClientConfig, ConsumerConfig, MessageExt, ProducerConfig};

pub use broker::{MockBroker, MockStore};
pub use features::{CHANGED_AT, POPPED_AT};
pub use name_server::MockNameServer;
pub use process::{child_client, child_command};

/// Nothing in these tests takes longer, however busy the machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// An interval that no test outlasts.
pub const NEVER: Duration = Duration::from_secs(3_600);

/// Waits until `condition` holds.
pub async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let waited = tokio::time::timeout(TIMEOUT, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "waited in vain until {what}");
}

fn serve(network: &Network, handler: Arc<dyn Handler>) -> Server {
    let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
    let config = ServerConfig { drain_max: Duration::from_millis(100), ..ServerConfig::new(address) };
    Server::bind(config, network, handler).unwrap()
}

/// One name server and its brokers.
pub struct MockCluster {
    pub namesrv: Arc<MockNameServer>,
    pub brokers: Vec<Arc<MockBroker>>,
    servers: Vec<Option<Server>>,
    namesrv_listener: Server,
    network: Network,
}

impl MockCluster {
    /// Starts a cluster of masters `broker-a`, `broker-b`, … in which each of these topics has this many queues at each
    /// master.
    pub fn start(brokers: usize, topics: &[(&str, i32)]) -> Self {
        Self::start_on(Network::Tcp, brokers, topics)
    }

    pub fn start_on(network: Network, brokers: usize, topics: &[(&str, i32)]) -> Self {
        let namesrv = Arc::new(MockNameServer::default());
        let name_server = serve(&network, namesrv.clone());
        let mut cluster = Self {
            namesrv,
            brokers: Vec::new(),
            servers: Vec::new(),
            namesrv_listener: name_server,
            network,
        };
        for index in 0..brokers {
            let letter = char::from(b'a' + u8::try_from(index).unwrap());
            cluster.add(&format!("broker-{letter}"), Arc::default());
        }
        for (topic, queues) in topics {
            cluster.brokers.iter().for_each(|broker| broker.create_topic(topic, *queues));
        }
        cluster
    }

    /// Starts another broker on this store and makes it master of its name.
    pub fn add(&mut self, name: &str, store: Arc<Mutex<MockStore>>) -> Arc<MockBroker> {
        let broker = Arc::new(MockBroker::new(name, store, self.namesrv.clone()));
        let server = serve(&self.network, broker.clone());
        broker.set_address(server.local_addr());
        self.namesrv.set_master(name, &server.local_addr().to_string());
        self.brokers.push(broker.clone());
        self.servers.push(Some(server));
        broker
    }

    /// Stops a broker, but keeps its store.
    pub async fn kill(&mut self, index: usize) {
        if let Some(server) = self.servers[index].take() {
            server.stop().await;
        }
    }

    /// Stops the latest broker, and returns its successor on the same store.
    pub async fn fail_over(&mut self) -> Arc<MockBroker> {
        let last = self.brokers.len() - 1;
        self.kill(last).await;
        let old = self.brokers[last].clone();
        self.add(&old.name, old.store.clone())
    }

    pub fn name_server(&self) -> String {
        self.namesrv_listener.local_addr().to_string()
    }

    /// A client without periodic route refreshes.
    pub fn client(&self) -> Client {
        Client::start(ClientConfig { route_poll: NEVER, ..ClientConfig::new(&self.name_server()) }).unwrap()
    }

    pub fn bodies(&self) -> Vec<String> {
        let mut bodies: Vec<_> = self.brokers.iter().flat_map(|broker| broker.bodies()).collect();
        bodies.sort();
        bodies
    }
}

/// A producer that outlasts a failover on a busy machine.
pub fn producer_config(group: &str) -> ProducerConfig {
    ProducerConfig { send_timeout: TIMEOUT, ..ProducerConfig::new(group) }
}

/// A consumer with short intervals.
pub fn consumer_config(group: &str) -> ConsumerConfig {
    ConsumerConfig {
        from_where: trireme_client::ConsumeFromWhere::ConsumeFromFirstOffset,
        persist: Duration::from_millis(50),
        hold_max: Duration::from_millis(300),
        suspend: Duration::from_millis(5),
        ..ConsumerConfig::new(group)
    }
}

pub fn body_text(message: &MessageExt) -> String {
    String::from_utf8(message.body.to_vec()).unwrap()
}

/// The bodies that a listener got.
#[derive(Clone, Default)]
pub struct BodyRecorder(Arc<Mutex<Vec<String>>>);

impl BodyRecorder {
    pub fn record(&self, messages: &[MessageExt]) {
        self.0.lock().extend(messages.iter().map(body_text));
    }

    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub fn all(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    pub fn sorted(&self) -> Vec<String> {
        let mut all = self.all();
        all.sort();
        all
    }
}
