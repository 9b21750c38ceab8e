//! Startup checks of whether clients can reach the broker at its registered address. No I/O.
//!
//! A client connects to exactly the address that the name server returns, so an address that only works locally looks
//! like a broken broker.

use std::net::IpAddr;

use net::HostEnvironment;

use crate::{Config, parse_ip};

/// The advice for the operator of a broker that its clients will not reach.
pub fn advice(config: &Config, environment: HostEnvironment) -> Option<String> {
    let identity = config.identity();
    let address = &identity.advertised;
    let name_servers = config.broker.namesrv_addr.as_str();
    let is_single_host = name_servers.is_empty()
        || ["127.", "localhost", "[::1]"].iter().any(|own| name_servers.contains(own));
    if is_local_only(config, identity.address.ip()) && !is_single_host {
        return Some(format!(
            "the advertised address {address} only works on this machine: set brokerIP1 to an address or a name that clients reach"
        ));
    }
    let is_guessed = config.broker.broker_ip1.trim().is_empty();
    (environment == HostEnvironment::Container && is_guessed).then(|| {
        format!(
            "the advertised address {address} is this container's, and only works in its own network: for clients elsewhere \
             set brokerIP1 to the address of the host, for instance with --set brokerIP1=10.0.0.7, and publish port {port} as {port}",
            port = identity.address.port()
        )
    })
}

/// Whether other machines would be given a loopback address. Debian resolves its own host name to 127.0.1.1. That is harmless for
/// a Raft replica: clients get the name, and it announces another address. A master or slave would put `ip` into message ids.
fn is_local_only(config: &Config, ip: IpAddr) -> bool {
    let host = config.broker.broker_ip1.trim();
    let is_machine_name = !host.is_empty() && parse_ip(host).is_none() && !host.contains("localhost");
    ip.is_loopback() && !(config.raft.enabled && is_machine_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice_for(ip: &str, name_servers: &str, environment: HostEnvironment) -> Option<String> {
        let mut config = Config::default();
        // The guess is the bound address, so it does not depend on the routes of this machine.
        config.broker.bind_address = "172.17.0.2".to_owned();
        config.broker.broker_ip1 = ip.to_owned();
        config.broker.namesrv_addr = name_servers.to_owned();
        advice(&config, environment)
    }

    #[test]
    fn a_container_with_a_guessed_address_logs_how_to_set_it() {
        let advice = advice_for("", "namesrv:9876", HostEnvironment::Container).unwrap();
        assert!(advice.contains("brokerIP1") && advice.contains("10911 as 10911"), "{advice}");
        assert_eq!(advice_for("", "namesrv:9876", HostEnvironment::Kubernetes), None);
        assert_eq!(advice_for("10.0.0.7", "namesrv:9876", HostEnvironment::Container), None);
    }

    #[test]
    fn a_replicas_host_name_may_resolve_to_a_loopback_address() {
        for (host, is_replica, is_logged) in [
            ("mq0", true, false),
            ("mq0", false, true),
            ("localhost", true, true),
            ("127.0.1.1", true, true),
            ("", true, true),
        ] {
            let mut config = Config::default();
            config.broker.broker_ip1 = host.to_owned();
            config.raft.enabled = is_replica;
            assert_eq!(is_local_only(&config, IpAddr::from([127, 0, 1, 1])), is_logged, "{host}");
        }
    }

    #[test]
    fn an_address_of_this_machine_only_is_logged_unless_everything_is_on_it() {
        assert!(advice_for("127.0.0.1", "10.0.0.1:9876", HostEnvironment::Machine).is_some());
        assert_eq!(advice_for("127.0.0.1", "127.0.0.1:9876", HostEnvironment::Machine), None);
        assert_eq!(advice_for("127.0.0.1", "", HostEnvironment::Machine), None);
    }
}
