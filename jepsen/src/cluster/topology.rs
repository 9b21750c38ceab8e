//! The members, addresses and ports of a run. No I/O.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use runtime::Runtime;
use workloads::generated;
use workloads::view::{ClusterView, Member, Mode};

/// The address range of a run. Concurrent runs have different ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    /// The third octet of every address.
    pub run: u8,
    /// Whether the addresses are in namespaces rather than on loopback.
    pub namespaces: bool,
}

impl AddressRange {
    /// The address of the harness and its proxies.
    pub fn harness(self) -> Ipv4Addr {
        self.host(1)
    }

    /// A server's address.
    pub fn member(self, member: Member) -> Ipv4Addr {
        self.host(10 + u8::try_from(member).unwrap_or(u8::MAX - 10))
    }

    fn host(self, last: u8) -> Ipv4Addr {
        if self.namespaces {
            Ipv4Addr::new(10, 78, self.run, last)
        } else {
            Ipv4Addr::new(127, 78, self.run, last)
        }
    }
}

/// A service of a server that other servers use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Raft peers.
    Raft,
    /// A slave's connection to its master.
    Ha,
    /// Registration with a name server.
    NameServer,
}

/// One directed link that goes through a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The member that connects.
    pub from: Member,
    /// The member to which it connects.
    pub to: Member,
    /// The service that it uses.
    pub service: Service,
    /// Where the proxy listens.
    pub listen: SocketAddr,
    /// Where the server listens.
    pub target: SocketAddr,
}

/// The members and addresses of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The replication and flush mode.
    pub mode: Mode,
    /// Whether the servers have the settings, users and host names of a cluster from `mqadmin initCluster`.
    pub is_generated: bool,
    /// How many brokers.
    pub replicas: u32,
    /// How many name servers; their members come after the brokers.
    pub name_servers: u32,
    /// The address range.
    pub addresses: AddressRange,
    /// Name of the topic that workloads use.
    pub topic: String,
    /// Queues of the topic.
    pub queues: u32,
}

impl Topology {
    /// Port where brokers listen.
    pub const BROKER_PORT: u16 = 10_911;
    /// Port where masters serve slaves.
    pub const HA_PORT: u16 = 10_912;
    /// Port of Raft peers.
    pub const RAFT_PORT: u16 = 40_911;
    /// Port where name servers listen.
    pub const NAME_SERVER_PORT: u16 = 9_876;
    /// Port where the brokers of a generated cluster serve metrics.
    pub const METRICS_PORT: u16 = 5_557;
    /// Name of the broker, or of the group.
    pub const BROKER: &'static str = "broker-a";
    /// Name of the cluster.
    pub const CLUSTER: &'static str = "JepsenCluster";

    /// All members: brokers, then name servers.
    pub fn members(&self) -> impl Iterator<Item = Member> + use<> {
        0..self.replicas + self.name_servers
    }

    /// The brokers.
    pub fn brokers(&self) -> impl Iterator<Item = Member> + use<> {
        0..self.replicas
    }

    /// The name servers.
    pub fn name_server_members(&self) -> impl Iterator<Item = Member> + use<> {
        self.replicas..self.replicas + self.name_servers
    }

    /// A member's name: `n0` for brokers, `ns0` for name servers.
    pub fn name(&self, member: Member) -> String {
        if member < self.replicas { format!("n{member}") } else { format!("ns{}", member - self.replicas) }
    }

    /// Where clients reach a broker.
    pub fn broker(&self, member: Member) -> SocketAddr {
        SocketAddr::from((self.addresses.member(member), Self::BROKER_PORT))
    }

    /// The host name of a server, or that of the proxies.
    pub fn host_name(&self, address: IpAddr) -> String {
        let member = self.members().find(|member| self.addresses.member(*member) == address);
        format!("{}.jepsen.test", member.map_or_else(|| "proxy".to_owned(), |member| self.name(member)))
    }

    /// An address as the servers' configuration has it.
    pub fn config_address(&self, address: SocketAddr) -> String {
        if self.is_generated {
            format!("{}:{}", self.host_name(address.ip()), address.port())
        } else {
            address.to_string()
        }
    }

    /// The cluster as clients on this machine see it.
    pub fn view(&self) -> ClusterView {
        let name_server = |member| SocketAddr::from((self.addresses.member(member), Self::NAME_SERVER_PORT));
        ClusterView {
            mode: self.mode,
            broker_name: Self::BROKER.to_owned(),
            brokers: self.brokers().map(|member| self.broker(member)).collect(),
            name_servers: self.name_server_members().map(name_server).collect(),
            topic: self.topic.clone(),
            queues: self.queues,
            user: self.is_generated.then(generated::administrator),
            network: net::Network::Tcp,
            runtime: Runtime::system(),
        }
    }

    /// All links between servers.
    pub fn routes(&self) -> Vec<Route> {
        let mut routes = Vec::new();
        for from in self.brokers() {
            for to in self.brokers().filter(|to| *to != from) {
                if self.mode.is_raft() {
                    routes.push(self.route(from, to, Service::Raft));
                } else if to == 0 {
                    routes.push(self.route(from, to, Service::Ha));
                }
            }
            routes.extend(self.name_server_members().map(|to| self.route(from, to, Service::NameServer)));
        }
        routes
    }

    /// The link between two members for a service.
    pub fn route(&self, from: Member, to: Member, service: Service) -> Route {
        let (offset, port) = match service {
            Service::Raft => (0, Self::RAFT_PORT),
            Service::Ha => (1_000, Self::HA_PORT),
            Service::NameServer => (2_000, Self::NAME_SERVER_PORT),
        };
        let link = u16::try_from(from * 20 + to).unwrap_or(999);
        Route {
            from,
            to,
            service,
            listen: SocketAddr::from((self.addresses.harness(), 20_000 + offset + link)),
            target: SocketAddr::from((self.addresses.member(to), port)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn topology(mode: Mode) -> Topology {
        let addresses = AddressRange { run: 5, namespaces: true };
        Topology {
            mode,
            is_generated: false,
            replicas: mode.replicas(),
            name_servers: 2,
            addresses,
            topic: "T".to_owned(),
            queues: 4,
        }
    }

    #[test]
    fn every_link_has_a_port_of_its_own() {
        for (_, mode) in Mode::ALL {
            let routes = topology(mode).routes();
            let ports: BTreeSet<_> = routes.iter().map(|route| route.listen).collect();
            assert_eq!(ports.len(), routes.len());
        }
        assert_eq!(topology(Mode::Raft).routes().len(), 6 + 6);
        assert_eq!(topology(Mode::AsyncMaster).routes().len(), 1 + 4);
        assert_eq!(topology(Mode::SingleAsync).routes().len(), 2);
    }

    #[test]
    fn members_have_names_and_addresses_by_their_number() {
        let topology = topology(Mode::Raft);
        assert_eq!(
            topology.members().map(|member| topology.name(member)).collect::<Vec<_>>(),
            ["n0", "n1", "n2", "ns0", "ns1"]
        );
        assert_eq!(topology.broker(1).to_string(), "10.78.5.11:10911");
        assert_eq!(topology.view().brokers[1], topology.broker(1));
        assert_eq!(topology.view().name_servers[0].to_string(), "10.78.5.13:9876");
    }
}
