//! The DNS of a network in memory, which a test can make slow, stale or failing for each host. It draws no random numbers.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::lookups::{DnsAnswer, DnsCache, NO_SUCH_NAME, NameLookups};
use crate::memory::MemoryNetwork;

/// What is wrong with the lookups of a host in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsFault {
    /// Each lookup takes this long.
    Slow(Duration),
    /// Each lookup fails after this long.
    Failing(Duration),
    /// Names keep the addresses that they had when the fault began.
    Stale,
}

type Records = BTreeMap<String, Vec<IpAddr>>;

#[derive(Debug, Default)]
pub(crate) struct MemoryDns {
    records: Records,
    /// By host: its fault, and the records when that began.
    faults: BTreeMap<IpAddr, (DnsFault, Records)>,
    caches: BTreeMap<IpAddr, DnsCache>,
}

impl MemoryNetwork {
    /// Gives a host name these addresses. Without any the name is unknown.
    pub fn set_dns_record(&self, name: &str, addresses: &[IpAddr]) {
        self.dns().records.insert(name.to_owned(), addresses.to_vec());
    }

    /// Gives the lookups of a host a fault, or none.
    pub fn set_dns_fault(&self, host: IpAddr, fault: Option<DnsFault>) {
        let dns = &mut *self.dns();
        match fault {
            Some(fault) => _ = dns.faults.insert(host, (fault, dns.records.clone())),
            None => _ = dns.faults.remove(&host),
        }
    }
}

impl MemoryDns {
    /// Drops the answers of a host whose programs have ended.
    pub(crate) fn clear_cache(&mut self, host: IpAddr) {
        self.caches.remove(&host);
    }

    pub(super) fn lookups(&mut self, host: IpAddr, name: &str) -> Arc<NameLookups> {
        self.caches.entry(host).or_default().get_or_insert(name)
    }

    /// How long a lookup of this host takes, and its outcome.
    pub(super) fn look_up(&self, host: IpAddr, name: &str) -> (Duration, DnsAnswer) {
        let (delay, found) = match self.faults.get(&host) {
            None => (Duration::ZERO, self.records.get(name)),
            Some((DnsFault::Slow(delay), _)) => (*delay, self.records.get(name)),
            Some((DnsFault::Failing(delay), _)) => return (*delay, Err(io::ErrorKind::TimedOut.into())),
            Some((DnsFault::Stale, earlier)) => (Duration::ZERO, earlier.get(name)),
        };
        let found: Vec<_> = found.into_iter().flatten().map(|ip| SocketAddr::new(*ip, 0)).collect();
        (delay, if found.is_empty() { Err(NO_SUCH_NAME.into()) } else { Ok(found) })
    }
}
