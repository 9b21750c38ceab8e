//! Connects the transaction table to the broker's log, startup and retention, by implementing [`Feature`].

use std::sync::Arc;

use protocol::topic;
use store::{MessageStore, QueuePositions};

use super::catch_up;
use super::java::ROCKETMQ_CHECK_GROUP;
use super::table::TransactionTable;
use crate::feature::{Feature, OnArrival};
use crate::log::{OperationError, StoreKind};
use crate::metadata::consumer_offset::OffsetTable;
use crate::request::unsigned;
use crate::state::Table;

#[derive(Debug)]
pub(crate) struct TransactionFeature {
    pub(crate) table: Arc<TransactionTable>,
    /// The consumer offsets, which hold the progress of a RocketMQ broker that used the store before.
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) is_slave: bool,
}

impl Feature for TransactionFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.table) as _]
    }

    fn arrival_listener(&self) -> Option<OnArrival> {
        let (table, is_slave) = (Arc::clone(&self.table), self.is_slave);
        Some(Box::new(move |arrival| {
            if is_slave && &**arrival.queue.topic() == topic::TRANSACTION_CHECK_MAX_TIME {
                table.park_original_of_copy(arrival.physical_offset);
            }
            table.on_arrival(arrival);
        }))
    }

    /// A slave does not see which half messages a RocketMQ master has rewritten or *parked* (stopped checking). But it
    /// replicates the offset of the master's first open one.
    fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        let master_offset =
            self.offsets.get(ROCKETMQ_CHECK_GROUP, topic::TRANSACTION_HALF, 0).filter(|_| self.is_slave);
        // A slave does not learn that a master of release 0.11.0 has deleted a parked half message, so it would pin the log.
        let drops_parked = self.is_slave && self.table.store().is_some_and(|store| store.is_disk_full());
        let parked_from =
            if drops_parked { u64::MAX } else { queues.offsets(topic::TRANSACTION_HALF, 0).start };
        let first = self.table.first_retained_offset(master_offset.map_or(0, unsigned), parked_from);
        queues.needed_from(topic::TRANSACTION_HALF, 0, first)
    }

    fn store_opened(&self, store: &Arc<MessageStore>, origin: StoreKind) -> Result<(), OperationError> {
        catch_up::catch_up(&self.table, store, &self.offsets, origin)?;
        if let Err(error) = self.table.load_grace_periods(store) {
            tracing::warn!(%error, "failed to read the last minute's rollbacks from transaction checks; treating them as final");
        }
        Ok(())
    }
}
