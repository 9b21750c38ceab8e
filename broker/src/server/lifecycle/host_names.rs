//! Periodically resolves a replica's own host name, for the address that it announces, and those of the other members,
//! which a follower first needs at an election (docs/adr/0081).
//!
//! Invariant: an IP address in `brokerIP1` is announced unchanged.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;

use crate::config::parse_ip;
use crate::log::raft::RaftReplica;
use crate::parts::BrokerParts;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// For this long after startup, each check bypasses the cache: DNS may still have the address of a replaced machine.
const WARM_UP_DURATION: Duration = Duration::from_secs(120);
/// How often the name is looked up afterwards.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the lookups, on a replica whose configuration has host names.
pub(crate) fn start(tasks: &Tasks, parts: &Arc<BrokerParts>) {
    let Some(replica) = parts.log.replica() else { return };
    if is_host_name(&parts.identity.advertised)
        || replica.other_raft_addresses().iter().any(|member| is_host_name(member))
    {
        let parts = Arc::clone(parts);
        tasks.spawn_until_stopped("host names", async move { run(&parts).await });
    }
}

fn is_host_name(address: &str) -> bool {
    address.parse::<SocketAddr>().is_err()
}

async fn run(parts: &BrokerParts) {
    let replica = parts.log.replica().expect("only a replica starts this");
    let warm_up_end = parts.runtime.now() + WARM_UP_DURATION;
    loop {
        replica
            .other_raft_addresses()
            .iter()
            .for_each(|member| parts.env.network.resolver().prefetch(member));
        if is_host_name(&parts.identity.advertised) {
            let age_max = if parts.runtime.now() < warm_up_end { Duration::ZERO } else { LOOKUP_INTERVAL };
            refresh_own_address(parts, replica, age_max).await;
        }
        parts.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
    }
}

async fn refresh_own_address(parts: &BrokerParts, replica: &RaftReplica, age_max: Duration) {
    let name = &*parts.identity.advertised;
    let bound = parse_ip(&parts.config.get().broker.bind_address).filter(|ip| !ip.is_unspecified());
    let resolved = parts.env.network.resolver().addresses(name, age_max).await;
    let mut resolved: Vec<IpAddr> = resolved.iter().map(SocketAddr::ip).collect();
    // Debian's /etc/hosts maps a machine's own name to 127.0.1.1, with which each other member would connect to itself.
    if resolved.iter().any(IpAddr::is_loopback)
        && let Some(external) = external_ip(parts, replica, bound).await
    {
        resolved.iter_mut().filter(|ip| ip.is_loopback()).for_each(|ip| *ip = external);
    }
    let is_own = |ip| bound.map_or_else(|| parts.env.network.has_ip(ip), |bound| bound == ip);
    let former = replica.address();
    let address = SocketAddr::new(choose_ip(former.ip(), &resolved, is_own), former.port());
    if address != former {
        tracing::info!(name, %former, %address, "this replica's address has changed; announcing it to the group");
        replica.set_address(address);
    }
    // A follower's announcement goes to its leader: see `announcement`.
    if parts.log.is_leader()
        && !replica.is_announced()
        && let Err(error) = replica.announce_own_address().await
    {
        tracing::debug!(%error, "failed to announce this replica's address; will retry");
    }
}

/// The address at which members on other machines reach this one.
async fn external_ip(parts: &BrokerParts, replica: &RaftReplica, bound: Option<IpAddr>) -> Option<IpAddr> {
    if bound.is_some() {
        return bound;
    }
    let mut members = Vec::new();
    for member in replica.other_raft_addresses() {
        members.extend(parts.env.network.resolver().addresses(&member, LOOKUP_INTERVAL).await);
    }
    members.retain(|member| !member.ip().is_loopback());
    members.sort_by_key(SocketAddr::is_ipv6);
    members.iter().find_map(|member| parts.env.network.ip_towards(member.ip()))
}

/// Chooses among the current and the resolved addresses. A local address wins, so that a stale DNS response cannot
/// displace it; behind NAT there is none. The IP family stays, because the size of a message id depends on it.
fn choose_ip(current: IpAddr, resolved: &[IpAddr], is_own: impl Fn(IpAddr) -> bool) -> IpAddr {
    let same_family = resolved.iter().copied().filter(|ip| ip.is_ipv4() == current.is_ipv4());
    let rank = |ip: &IpAddr| (is_own(*ip), resolved.contains(ip), *ip == current);
    same_family.chain([current]).max_by_key(rank).unwrap_or(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_address_comes_first_and_then_one_of_the_name() {
        let ip = |number: u8| IpAddr::from([10, 0, 0, number]);
        for (case, current, resolved, chosen) in [
            ("the cache has expired", 7, &[1][..], 1),
            ("another cache is still stale", 1, &[7], 1),
            ("behind NAT", 7, &[7, 8], 7),
            ("behind NAT, with a new public address", 7, &[8], 8),
            ("the name has another interface than the default route", 1, &[2], 2),
            ("the name is unknown", 1, &[], 1),
        ] {
            let resolved: Vec<_> = resolved.iter().copied().map(ip).collect();
            assert_eq!(
                choose_ip(ip(current), &resolved, |candidate| candidate <= ip(2)),
                ip(chosen),
                "{case}"
            );
        }
    }
}
