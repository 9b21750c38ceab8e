//! Connects timers (messages with a delivery time) to the log, recovery and retention.

use std::sync::Arc;

use protocol::message::MessageView;
use protocol::topic::TIMER;
use store::{MessageStore, QueuePositions, StoreError};

use super::entry::TimerEntry;
use super::pending::TimerQueueScan;
use super::progress::TimerProgress;
use super::queue_reader::timer_store_position;
use super::rocketmq_checkpoint::RocketMqCheckpoint;
use crate::feature::{Feature, OnArrival, notify_on_arrival};
use crate::state::{Change, Table};

#[derive(Debug, Default)]
pub(crate) struct TimerFeature {
    /// What a RocketMQ broker had delivered before this one took over the store.
    pub(crate) rocketmq: Arc<RocketMqCheckpoint>,
    pub(crate) progress: Arc<TimerProgress>,
}

impl TimerFeature {
    /// The timer queue offset that RocketMQ had read up to, if it wrote the store. It has delivered no later message.
    pub(crate) fn rocketmq_read_offset(&self) -> u64 {
        self.rocketmq
            .delivered(i64::MAX)
            .map_or(0, |delivered| delivered.added_up_to_position / timer_store_position(0))
    }

    /// Calls `visit` with each message that RocketMQ had not delivered. Reads the whole queue.
    pub(crate) fn for_each_undelivered(
        &self,
        store: &MessageStore,
        now_ms: i64,
        visit: &mut dyn FnMut(&MessageView<'_>),
    ) -> Result<(), StoreError> {
        let delivered = self.rocketmq.delivered(now_ms);
        let mut scan = TimerQueueScan {
            next: store.min_offset(TIMER, 0),
            end: store.max_offset(TIMER, 0),
            before: u64::MAX,
        };
        while !scan.is_done() {
            scan.advance(store, &mut |position, message| {
                if let Some(TimerEntry::Pending { due_ms, .. } | TimerEntry::Rolled { due_ms, .. }) =
                    TimerEntry::parse(message)
                    && delivered
                        .is_none_or(|known| due_ms > known.due_ms || position > known.added_up_to_position)
                {
                    visit(message);
                }
            })?;
        }
        Ok(())
    }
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

    fn truncation_corrections(&self, store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        self.rocketmq.truncate_to(store.max_offset(TIMER, 0)).into_iter().collect()
    }
}
