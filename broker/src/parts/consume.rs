//! Creates the broker's components for the receive path.

use std::sync::Arc;

use raft_log::BulkBudget;

use super::base::BaseParts;
use crate::clients::locks::OrderLocks;
use crate::consume::lite::LiteFeature;
use crate::consume::pop::PopFeature;
use crate::consume::pull::{BacklogReadThrottle, LongPolling};
use crate::log::BrokerLog;

#[derive(Debug)]
pub(crate) struct ConsumeParts {
    /// Locks of orderly consumers.
    pub(crate) locks: Arc<OrderLocks>,
    /// Holds pulls until a message arrives.
    pub(crate) long_polling: Arc<LongPolling>,
    pub(crate) pop: Arc<PopFeature>,
    /// The consumers of lite topics: light queues (RocketMQ's LMQ) below a parent topic.
    pub(crate) lite: Arc<LiteFeature>,
    /// Delays consumers that replay a backlog.
    pub(crate) backlog_read_throttle: Arc<BacklogReadThrottle>,
}

impl ConsumeParts {
    pub(super) fn new(base: &BaseParts, log: &Arc<dyn BrokerLog>, bulk_budget: Arc<BulkBudget>) -> Self {
        let backlog_read_throttle =
            BacklogReadThrottle::new(bulk_budget, Arc::clone(log), &base.config.get(), base.runtime.clone());
        Self {
            locks: Arc::clone(&base.tables.locks),
            long_polling: Arc::clone(&base.tables.long_polling),
            pop: Arc::clone(&base.tables.pop),
            lite: Arc::clone(&base.tables.lite),
            backlog_read_throttle: Arc::new(backlog_read_throttle),
        }
    }
}
