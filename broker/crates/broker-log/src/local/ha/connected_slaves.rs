//! The connected slaves and their acknowledged positions. No I/O.
//!
//! SYNC_MASTER uses the highest position that any slave has acknowledged, as RocketMQ 4.x does (`push2SlaveMaxOffset`):
//! it promises one more copy, not a copy on every slave.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use store::ReplicationMode;

/// One slave, for `haStatus`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlaveProgress {
    /// The address that it connects from.
    pub address: SocketAddr,
    /// The end of its log, as last acknowledged.
    pub acknowledged: u64,
    /// The log position of the next bytes to send.
    pub transfer_from: u64,
    /// Bytes sent to it since it connected.
    pub sent_bytes: u64,
    /// Bytes sent to it in the last whole second.
    pub bytes_per_second: u64,
    /// The value of `sent_bytes` a second ago.
    sampled_bytes: u64,
}

#[derive(Debug, Default)]
pub struct ConnectedSlaves {
    /// By connection id.
    table: Mutex<BTreeMap<u64, SlaveProgress>>,
}

impl ConnectedSlaves {
    pub(crate) fn add(&self, id: u64, address: SocketAddr, acknowledged: u64) {
        let progress = SlaveProgress {
            address,
            acknowledged,
            transfer_from: acknowledged,
            sent_bytes: 0,
            bytes_per_second: 0,
            sampled_bytes: 0,
        };
        self.table.lock().insert(id, progress);
    }

    pub(crate) fn acknowledge(&self, id: u64, acknowledged: u64) {
        if let Some(slave) = self.table.lock().get_mut(&id) {
            slave.acknowledged = acknowledged;
        }
    }

    pub(crate) fn record_sent(&self, id: u64, bytes: u64, transfer_from: u64) {
        if let Some(slave) = self.table.lock().get_mut(&id) {
            slave.sent_bytes += bytes;
            slave.transfer_from = transfer_from;
        }
    }

    pub(crate) fn remove(&self, id: u64) {
        self.table.lock().remove(&id);
    }

    /// Called each second: computes the rates.
    pub fn sample(&self) {
        for slave in self.table.lock().values_mut() {
            slave.bytes_per_second = slave.sent_bytes - slave.sampled_bytes;
            slave.sampled_bytes = slave.sent_bytes;
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.table.lock().len()
    }

    pub fn progress(&self) -> Vec<SlaveProgress> {
        self.table.lock().values().cloned().collect()
    }

    /// The position up to which at least this many slaves have the log.
    pub fn replicated_position(&self, slaves: usize) -> u64 {
        let mut acknowledged: Vec<u64> = self.table.lock().values().map(|slave| slave.acknowledged).collect();
        acknowledged.sort_unstable_by(|one, other| other.cmp(one));
        slaves.checked_sub(1).and_then(|last| acknowledged.get(last)).copied().unwrap_or(0)
    }

    pub fn in_sync_count(&self, end: u64, slave_lag_max: u64) -> usize {
        self.table.lock().values().filter(|slave| slave.is_in_sync(end, slave_lag_max)).count()
    }

    /// Whether the sends of a SYNC_MASTER can wait for a slave now.
    pub fn replication_mode(&self, end: u64, slave_lag_max: u64) -> ReplicationMode {
        if self.in_sync_count(end, slave_lag_max) > 0 {
            ReplicationMode::Awaited
        } else {
            ReplicationMode::Unavailable
        }
    }
}

impl SlaveProgress {
    pub fn is_in_sync(&self, end: u64, slave_lag_max: u64) -> bool {
        end.saturating_sub(self.acknowledged) < slave_lag_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 1))
    }

    #[test]
    fn the_required_number_of_slaves_decides_what_is_replicated() {
        let slaves = ConnectedSlaves::default();
        assert_eq!(slaves.replicated_position(1), 0);
        slaves.add(1, address(), 10);
        slaves.add(2, address(), 0);
        slaves.acknowledge(2, 5);
        assert_eq!(slaves.replicated_position(1), 10);
        slaves.acknowledge(2, 30);
        assert_eq!(slaves.replicated_position(1), 30);
        slaves.remove(2);
        slaves.acknowledge(2, 40);
        assert_eq!(slaves.replicated_position(1), 10);
    }

    #[test]
    fn a_slave_that_lags_too_far_is_not_waited_for() {
        let slaves = ConnectedSlaves::default();
        assert_eq!(slaves.replication_mode(0, 256), ReplicationMode::Unavailable);
        slaves.add(1, address(), 100);
        assert_eq!(slaves.replication_mode(355, 256), ReplicationMode::Awaited);
        assert_eq!(slaves.replication_mode(356, 256), ReplicationMode::Unavailable);
        slaves.acknowledge(1, 101);
        assert_eq!(slaves.replication_mode(356, 256), ReplicationMode::Awaited);
        slaves.remove(1);
        assert_eq!(slaves.replication_mode(0, 256), ReplicationMode::Unavailable);
    }

    #[test]
    fn the_rate_counts_the_bytes_sent_in_the_last_second() {
        let slaves = ConnectedSlaves::default();
        slaves.add(1, address(), 0);
        slaves.record_sent(1, 700, 700);
        slaves.sample();
        slaves.record_sent(1, 30, 730);
        assert_eq!(slaves.progress()[0].bytes_per_second, 700);
        slaves.sample();
        assert_eq!((slaves.progress()[0].bytes_per_second, slaves.progress()[0].sent_bytes), (30, 730));
    }
}
