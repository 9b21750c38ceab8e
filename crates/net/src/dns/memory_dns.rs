//! Simulated DNS for the in-memory network. A test can make it slow, stale or failing per host. It uses no randomness.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use super::lookups::{DnsAnswer, DnsCache, NO_SUCH_NAME, NameLookups};

/// A fault injected into the DNS lookups of a simulated host.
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
    /// Each host's fault, and the records at the time of injection.
    faults: BTreeMap<IpAddr, (DnsFault, Records)>,
    caches: BTreeMap<IpAddr, DnsCache>,
}

impl MemoryDns {
    pub(crate) fn set_record(&mut self, name: &str, addresses: &[IpAddr]) {
        self.records.insert(name.to_owned(), addresses.to_vec());
    }

    pub(crate) fn set_fault(&mut self, host: IpAddr, fault: Option<DnsFault>) {
        match fault {
            Some(fault) => _ = self.faults.insert(host, (fault, self.records.clone())),
            None => _ = self.faults.remove(&host),
        }
    }

    /// Clears the cache of a host whose processes have exited.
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
