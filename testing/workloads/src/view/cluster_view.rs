//! The servers' addresses, and their clients' network and clock. Workloads use the same view for real processes and for
//! a simulation.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use net::Network;
use remoting::{ClientConfig, Handler, RemotingClient};
use runtime::Runtime;

use super::mode::Mode;
use super::user::User;

/// A server, by its number in the run: brokers first, name servers after them.
pub type Member = u32;

/// What clients have to know of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The mode, which determines the guarantees.
    pub mode: Mode,
    /// Name of the broker, or of the group.
    pub broker_name: String,
    /// Where clients reach each broker, in the order of their numbers.
    pub brokers: Vec<SocketAddr>,
    /// Where clients reach each name server.
    pub name_servers: Vec<SocketAddr>,
    /// The topic that workloads use.
    pub topic: String,
    /// Queues of the topic.
    pub queues: u32,
    /// The user of all clients, if the cluster has authentication.
    pub user: Option<User>,
    /// The network as the clients' host sees it.
    pub network: Network,
    /// The clients' clock. Waits use tokio's time, which a simulation controls.
    pub runtime: Runtime,
}

impl ClusterView {
    /// The name suffix of a topic that is deleted and recreated, so that its offsets restart at 0.
    pub const RECREATED_SUFFIX: &'static str = "Again";

    /// The numbers of the brokers.
    pub fn members(&self) -> impl Iterator<Item = Member> + use<> {
        0..u32::try_from(self.brokers.len()).unwrap_or(u32::MAX)
    }

    /// Where clients reach a broker.
    pub fn broker(&self, member: Member) -> SocketAddr {
        self.brokers[member as usize]
    }

    /// A remoting client with connections of its own, which signs as the clients' user.
    pub fn remoting_client(&self, connect_timeout: Duration, handler: Arc<dyn Handler>) -> RemotingClient {
        let credentials = self.user.as_ref().map(User::credentials);
        let config = ClientConfig { connect_timeout, credentials, ..ClientConfig::default() };
        RemotingClient::new(config, self.network.clone(), handler)
    }
}
