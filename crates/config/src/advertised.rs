//! Validates the addresses that name servers advertise for this broker (docs/adr/0061). They can change at run time,
//! while the [`Identity`](crate::Identity) is fixed at startup.

use std::net::SocketAddr;

use daemon::Binding;

use crate::Config;
use crate::identity::{is_host, parse_ip};

/// Of a host name (RFC 1035) or a zone.
const NAME_BYTES_MAX: usize = 255;

pub(crate) fn check<'a>(mut binding: Binding<'a>, config: &Config) -> Binding<'a> {
    let (external, zone) = (&config.broker.external_address, &config.broker.zone);
    let group_address = ("raftGroupAddress", &config.raft.group_address);
    let group_external_address = ("raftGroupExternalAddress", &config.raft.group_external_address);
    for (key, address) in [("externalAddress", external), group_address, group_external_address] {
        let allowed = "one host:port that clients can connect to, or empty";
        binding = binding.check(!is_set(address) || is_address(address.trim()), key, address, allowed);
    }
    for (key, address) in [group_address, group_external_address] {
        let allowed = "empty, unless enableDLegerCommitLog=true";
        binding = binding.check(!is_set(address) || config.raft.enabled, key, address, allowed);
    }
    let (key, address) = group_external_address;
    let allowed = "empty, unless externalAddress is set: consumers connect to each replica too";
    binding.check(!is_set(address) || is_set(external), key, address, allowed).check(
        zone.len() <= NAME_BYTES_MAX,
        "rocketmq.zone",
        zone,
        "a name of at most 255 bytes",
    )
}

pub(crate) fn is_set(text: &str) -> bool {
    !text.trim().is_empty()
}

fn is_address(address: &str) -> bool {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.port() > 0 && !address.ip().is_unspecified();
    }
    address.rsplit_once(':').is_some_and(|(host, port)| {
        let is_name = is_host(host) && parse_ip(host).is_none() && host.trim() == host;
        let is_port = !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port > 0);
        is_name && host.len() <= NAME_BYTES_MAX && is_port
    })
}

#[cfg(test)]
mod tests {
    use daemon::Properties;

    use super::*;
    use crate::Identity;

    const REPLICA: &str = "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerPeers=n0-h:1\ndLegerSelfId=n0\n";

    fn changed(config: &Config, text: &str) -> Result<Config, String> {
        let changed = config.with(&Properties::parse(text).unwrap());
        changed.map(|(config, _)| config).map_err(|error| error.to_string())
    }

    #[test]
    fn the_registered_address_follows_the_configuration() {
        let config = changed(&Config::default(), "bindAddress=127.0.0.1\nlistenPort=0").unwrap();
        let identity = Identity::new(&config, 4000, 0);
        assert_eq!(config.advertised(&identity), *identity.advertised);
        for (text, advertised) in
            [("brokerIP1=mq", "mq:4000"), ("brokerIP1=::1", "[::1]:4000"), ("listenPort=5", "127.0.0.1:5")]
        {
            assert_eq!(changed(&config, text).unwrap().advertised(&identity), advertised);
        }
    }

    #[test]
    fn an_address_that_clients_could_not_use_is_refused() {
        let replica = changed(&Config::default(), REPLICA).unwrap();
        for address in ["mq.example:10911", "10.0.0.1:1", "[::1]:1", ""] {
            assert!(changed(&replica, &format!("raftGroupAddress={address}")).is_ok(), "{address}");
        }
        for address in
            ["mq", "mq:0", ":1", "a:1;b:1", "0.0.0.0:1", "::1:1", "10.1.2:1", "tcp://mq:1", "mq:65536"]
        {
            for key in ["raftGroupAddress", "externalAddress"] {
                assert!(
                    changed(&replica, &format!("{key}={address}")).unwrap_err().contains(key),
                    "{address}"
                );
            }
        }
        assert!(changed(&Config::default(), "raftGroupAddress=mq:1").unwrap_err().contains("enableDLeger"));
        assert!(changed(&replica, "raftGroupExternalAddress=mq:1").unwrap_err().contains("externalAddress"));
    }
}
