//! Tells the store of a SYNC_MASTER how far the log is replicated, and whether any slave is in sync.
//!
//! Invariant: the [`ReplicationMode`] is set before the replicated position, so that no send is acknowledged by a
//! stale position. Both are refreshed when a slave connects, disconnects or acknowledges, and periodically, because a
//! lagging slave sends nothing.

use super::connected_slaves::ConnectedSlaves;
use parking_lot::Mutex;
use remoting::write_batching;
use std::sync::Arc;
use store::{MessageStore, ReplicationMode};

#[derive(Debug)]
pub struct SyncMasterWatermark {
    store: Arc<MessageStore>,
    slaves: Arc<ConnectedSlaves>,
    /// A slave that lags by this many bytes is out of sync.
    slave_lag_max: u64,
    /// How many slaves must have a message.
    slaves_needed: usize,
    mode: Mutex<ReplicationMode>,
}

impl SyncMasterWatermark {
    /// Makes sends wait for a slave from now on; at first there is none.
    pub fn new(
        store: Arc<MessageStore>,
        slaves: Arc<ConnectedSlaves>,
        slave_lag_max: u64,
        slaves_needed: usize,
    ) -> Self {
        store.set_replication(ReplicationMode::Unavailable);
        Self { store, slaves, slave_lag_max, slaves_needed, mode: Mutex::new(ReplicationMode::Unavailable) }
    }

    pub fn refresh(&self) {
        let current_mode = self.slaves.replication_mode(self.store.commit_log_max(), self.slave_lag_max);
        {
            let mut mode = self.mode.lock();
            if *mode != current_mode {
                *mode = current_mode;
                self.store.set_replication(current_mode);
                match current_mode {
                    ReplicationMode::Awaited => tracing::info!("a slave is in sync; sends wait for it"),
                    ReplicationMode::Unavailable | ReplicationMode::Off => {
                        tracing::warn!("no slave is in sync; sends return SLAVE_NOT_AVAILABLE");
                    }
                }
            }
        }
        if current_mode == ReplicationMode::Awaited {
            // This completes sends of many connections. Write their responses on this thread instead of waking each
            // connection's task.
            write_batching::run(|| {
                self.store.on_replicated(self.slaves.replicated_position(self.slaves_needed))
            });
        }
    }
}
