//! The identity of this broker, with all defaults filled in: the names and addresses that others see.

use crate::{BrokerKeys, Config};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use net::{Network, Resolver};

/// Cluster, broker name, id, and the address for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// Cluster name.
    pub cluster: Arc<str>,
    /// Broker name.
    pub broker: Arc<str>,
    /// 0 for a master.
    pub broker_id: i64,
    /// `brokerIP1:listenPort`, resolved. Messages and message ids record it as their store host.
    pub address: SocketAddr,
    /// The client address as registered at startup: a host name is kept, and each client resolves it.
    pub advertised: Arc<str>,
    /// `brokerIP2:haListenPort`.
    pub ha_address: SocketAddr,
    /// The replication address as registered, for slaves.
    pub ha_advertised: Arc<str>,
}

impl Identity {
    /// Derives the identity from `config`, with defaults for empty keys. `port` is the bound client port.
    pub fn new(config: &Config, port: u16, ha_port: u16) -> Self {
        Self::with_resolver(Resolver::System, config, port, ha_port)
    }

    /// Like [`Self::new`], with another resolver for host names.
    pub fn with_resolver(resolver: Resolver<'_>, config: &Config, port: u16, ha_port: u16) -> Self {
        let keys = &config.broker;
        let ip = resolve(resolver, &keys.broker_ip1).unwrap_or_else(|| default_ip(resolver, config));
        let ha_ip = resolve(resolver, &keys.broker_ip2).unwrap_or(ip);
        let ha_port = if ha_port == 0 { port.saturating_add(1) } else { ha_port };
        let address = SocketAddr::new(ip, port);
        let ha_address = SocketAddr::new(ha_ip, ha_port);
        let ha_name = if keys.broker_ip2.trim().is_empty() { &keys.broker_ip1 } else { &keys.broker_ip2 };
        Self {
            cluster: keys.cluster_name.as_str().into(),
            broker: broker_name(keys).into(),
            // Outside Raft mode, any broker but a slave has id 0. Source: RocketMQ `BrokerStartup`.
            broker_id: if config.is_slave() || config.raft.enabled { keys.broker_id } else { 0 },
            address,
            advertised: advertised_name(&keys.broker_ip1, address),
            ha_address,
            ha_advertised: advertised_name(ha_name, ha_address),
        }
    }
}

/// The configured name, or else the IP address.
pub(crate) fn advertised_name(configured: &str, address: SocketAddr) -> Arc<str> {
    let name = configured.trim();
    if name.is_empty() || parse_ip(name).is_some() {
        return address.to_string().into();
    }
    format!("{name}:{}", address.port()).into()
}

/// Resolves an IP address or a host name. Prefers IPv4, which takes only four bytes in each message.
pub fn resolve_ip(host: &str) -> Option<IpAddr> {
    look_up(Resolver::System, host)
}

fn look_up(resolver: Resolver<'_>, host: &str) -> Option<IpAddr> {
    let host = host.trim();
    if host.is_empty() || parse_ip(host).is_some() {
        return parse_ip(host);
    }
    let found = resolver.addresses_blocking(&format!("{host}:0")).ok()?;
    found.iter().map(SocketAddr::ip).min_by_key(IpAddr::is_ipv6)
}

/// Like `look_up`, but warns if an advertised name does not resolve.
fn resolve(resolver: Resolver<'_>, host: &str) -> Option<IpAddr> {
    let ip = look_up(resolver, host);
    if ip.is_none() && !host.trim().is_empty() {
        // Clients may be able to resolve a name that this machine cannot.
        tracing::warn!(
            host,
            "cannot resolve this host name; message ids will contain this machine's default IP address"
        );
    }
    ip
}

/// Whether this is an IP address or has the form of a host name.
pub fn is_host(text: &str) -> bool {
    let host = text.trim();
    let is_name = |host: &str| {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        // A text of only digits and dots is a mistyped address.
        host.chars().all(is_valid) && host.chars().any(|c| c.is_ascii_alphabetic())
    };
    parse_ip(host).is_some() || is_name(host)
}

/// The broker's name: the configured one or the host's.
pub fn broker_name(keys: &BrokerKeys) -> String {
    if !keys.broker_name.is_empty() {
        return keys.broker_name.clone();
    }
    let host = host_name();
    // RocketMQ's default when the host has no name.
    if host.is_empty() { "DEFAULT_BROKER".to_owned() } else { host }
}

/// The host name of this machine; empty if it is unknown.
pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// An IP address; `None` for an empty or malformed text.
pub fn parse_ip(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text).parse().ok()
}

/// The default of `brokerIP1`: `bindAddress` unless that is a wildcard, otherwise the source address of the default route.
/// Without a default route, it is the source address towards a name server.
fn default_ip(resolver: Resolver<'_>, config: &Config) -> IpAddr {
    if let Some(bound) = parse_ip(&config.broker.bind_address).filter(|ip| !ip.is_unspecified()) {
        return bound;
    }
    let route_ip = Network::Tcp.local_ip();
    if !route_ip.is_loopback() {
        return route_ip;
    }
    let name_servers = config.name_servers().into_iter();
    let hosts = name_servers.filter_map(|server| resolve(resolver, server.rsplit_once(':')?.0));
    let mut local_ips = hosts.filter_map(|remote| Network::Tcp.ip_towards(remote));
    local_ips.find(|ip| !ip.is_loopback()).unwrap_or(route_ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_address_is_advertised_unless_another_is_configured() {
        let mut config = Config::default();
        config.broker.bind_address = "127.0.0.1".to_owned();
        let identity = Identity::new(&config, 4000, 0);
        assert_eq!(identity.address, "127.0.0.1:4000".parse().expect("an address"));
        assert_eq!(identity.ha_address, "127.0.0.1:4001".parse().expect("an address"));
        config.broker.broker_ip1 = "10.1.2.3".to_owned();
        config.broker.broker_ip2 = "10.9.9.9".to_owned();
        let identity = Identity::new(&config, 4000, 5000);
        assert_eq!(identity.address, "10.1.2.3:4000".parse().expect("an address"));
        assert_eq!(identity.ha_address, "10.9.9.9:5000".parse().expect("an address"));
    }

    #[test]
    fn a_host_name_is_advertised_as_it_is_and_messages_hold_its_address() {
        let mut config = Config::default();
        config.broker.broker_ip1 = "localhost".to_owned();
        let identity = Identity::new(&config, 4000, 0);
        assert_eq!((&*identity.advertised, &*identity.ha_advertised), ("localhost:4000", "localhost:4001"));
        assert_eq!(identity.address, "127.0.0.1:4000".parse().expect("an address"));
        config.broker.broker_ip2 = "127.0.0.1".to_owned();
        assert_eq!(&*Identity::new(&config, 4000, 5000).ha_advertised, "127.0.0.1:5000");
        for (text, is_valid) in
            [("broker-a.mq.svc", true), ("rmq_broker", true), ("::1", true), ("10.1.2", false)]
        {
            assert_eq!(is_host(text), is_valid, "{text}");
        }
        assert!(!is_host("a:1") && !is_host("") && !is_host("two words"));
    }

    #[test]
    fn a_broker_without_a_name_uses_the_host_name() {
        assert!(!broker_name(&BrokerKeys::default()).is_empty());
        let named = BrokerKeys { broker_name: "broker-a".to_owned(), ..BrokerKeys::default() };
        assert_eq!(broker_name(&named), "broker-a");
    }
}
