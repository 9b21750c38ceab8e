//! Limits the connections that are still in their handshake, per address and in total, so that idle unknown peers
//! cannot lock out the members.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

const PER_ADDRESS_MAX: usize = 32;
/// Half of the port's connection limit.
pub(crate) const HANDSHAKES_MAX: usize = 128;

/// Counts the connections in their handshake, by address.
#[derive(Debug, Clone, Default)]
pub(crate) struct HandshakeLimit(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

#[derive(Debug)]
pub(crate) struct HandshakePermit {
    limit: HandshakeLimit,
    address: IpAddr,
}

impl HandshakeLimit {
    pub(crate) fn admit(&self, address: IpAddr) -> Option<HandshakePermit> {
        let mut counts = self.0.lock();
        if counts.values().sum::<usize>() >= HANDSHAKES_MAX || counts.get(&address) >= Some(&PER_ADDRESS_MAX)
        {
            return None;
        }
        *counts.entry(address).or_default() += 1;
        Some(HandshakePermit { limit: self.clone(), address })
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut counts = self.limit.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_unknown_peers_leave_permits_for_others() {
        let limit = HandshakeLimit::default();
        let from = |host: u8| IpAddr::from([10, 0, 0, host]);
        let idle: Vec<_> = (0..1000).filter_map(|_| limit.admit(from(1))).collect();
        assert_eq!(idle.len(), PER_ADDRESS_MAX);
        let member = limit.admit(from(2)).unwrap();
        drop((idle, member));
        let many: Vec<_> =
            (0..=255).flat_map(|host| [limit.admit(from(host)), limit.admit(from(host))]).collect();
        assert_eq!(many.iter().flatten().count(), HANDSHAKES_MAX);
        drop(many);
        assert!(limit.0.lock().is_empty());
    }
}
