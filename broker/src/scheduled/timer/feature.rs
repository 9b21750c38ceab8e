//! Delivery times as a feature of the broker.

use std::sync::Arc;

use protocol::topic::TIMER;
use store::{MessageStore, QueuePositions};

use super::progress::TimerProgress;
use super::rocketmq_checkpoint::RocketMqCheckpoint;
use crate::feature::{Feature, OnArrival, notify_on_arrival};
use crate::state::{Change, Table};

/// The state of the timers besides the queue of their messages.
#[derive(Debug, Default)]
pub(crate) struct TimerFeature {
    /// The messages that a RocketMQ broker had delivered before this one took over the store.
    pub(crate) rocketmq: Arc<RocketMqCheckpoint>,
    pub(crate) progress: Arc<TimerProgress>,
}

impl Feature for TimerFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.rocketmq) as _]
    }

    fn arrival_listener(&self) -> Option<OnArrival> {
        Some(notify_on_arrival(TIMER, &self.progress.activity))
    }

    fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        queues.needed_from(TIMER, 0, self.progress.needed_from())
    }

    fn corrections(&self, store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        self.rocketmq.truncate_to(store.max_offset(TIMER, 0)).into_iter().collect()
    }
}
