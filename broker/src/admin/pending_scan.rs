//! Counts the delayed messages and open transactions of each topic.
//!
//! The pending messages of all topics share a few system queues, so counting one topic reads them all. A tool that
//! plans many deletions therefore sends the same scan id with each request, and those requests share one scan.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use diagnostics::ResourceUsage;
use parking_lot::Mutex;
use protocol::message::MessageView;
use protocol::{properties as names, topic};
use timer::TimerSnapshot;
use tokio::sync::OnceCell;

use super::delayed_messages::pending_by_delay_level;
use crate::error::BrokerError;
use crate::log::LogError;
use crate::parts::BrokerParts;

/// The number of scans whose results are retained. A request for an evicted one scans again.
const RETAINED_MAX: usize = 4;
const TRANSACTION_BATCH: usize = 10_000;

/// The results of the latest scans, by scan id.
#[derive(Debug, Default)]
pub(super) struct PendingScans {
    retained: Mutex<VecDeque<(u64, Arc<OnceCell<PendingCounts>>)>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ScanRequest {
    /// Requests with the same id share one scan. Without an id, the request gets its own.
    pub(super) id: Option<u64>,
    /// The connection id, for fair scheduling in the pool.
    pub(super) owner: u64,
    pub(super) deadline: Instant,
}

#[derive(Debug)]
struct PendingCounts {
    delayed: CountByTopic,
    transactions: CountByTopic,
    is_partial: bool,
}

type CountByTopic = HashMap<Box<str>, u64>;

impl PendingScans {
    /// Counts the delayed messages and open transactions of a topic.
    pub(super) async fn usage_of(
        &self,
        parts: &Arc<BrokerParts>,
        request: ScanRequest,
        topic: &str,
    ) -> Result<ResourceUsage, BrokerError> {
        let result = request.id.map(|id| self.result_of(id)).unwrap_or_default();
        let counts = result.get_or_try_init(|| scan(parts, request)).await?;
        Ok(ResourceUsage {
            delayed: counts.delayed.get(topic).copied().unwrap_or(0),
            transactions: counts.transactions.get(topic).copied().unwrap_or(0),
            is_partial: counts.is_partial,
            ..ResourceUsage::default()
        })
    }

    fn result_of(&self, id: u64) -> Arc<OnceCell<PendingCounts>> {
        let mut retained = self.retained.lock();
        if let Some((_, result)) = retained.iter().find(|(scan_id, _)| *scan_id == id) {
            return Arc::clone(result);
        }
        if retained.len() == RETAINED_MAX {
            retained.pop_front();
        }
        let result = Arc::new(OnceCell::new());
        retained.push_back((id, Arc::clone(&result)));
        result
    }
}

async fn scan(parts: &Arc<BrokerParts>, request: ScanRequest) -> Result<PendingCounts, BrokerError> {
    let loaded_until = parts.scheduled.timer_progress.loaded_end_offset();
    let timers = parts.scheduled.timer_progress.snapshot().await?.map(|(_, timers)| timers);
    let task_parts = Arc::clone(parts);
    let count = move || {
        let mut scan = PendingScan { parts: &task_parts, deadline: request.deadline, is_partial: false };
        let (mut delayed, mut transactions) = (CountByTopic::new(), CountByTopic::new());
        scan.scan_timers(timers, loaded_until, &mut delayed)?;
        scan.scan_levels(&mut delayed)?;
        scan.scan_transactions(&mut transactions)?;
        Ok(PendingCounts { delayed, transactions, is_partial: scan.is_partial })
    };
    parts.pools.scans.run(request.owner, 0, count).await.map_err(|_| LogError::Busy)?
}

struct PendingScan<'a> {
    parts: &'a BrokerParts,
    deadline: Instant,
    is_partial: bool,
}

impl PendingScan<'_> {
    fn scan_timers(
        &mut self,
        timers: Option<TimerSnapshot>,
        loaded_until: u64,
        counts: &mut CountByTopic,
    ) -> Result<(), BrokerError> {
        // The timer thread has not yet read the newest records of its queue.
        let store = &self.parts.store;
        let unread = loaded_until.max(store.min_offset(topic::TIMER, 0))..store.max_offset(topic::TIMER, 0);
        self.scan_queue(topic::TIMER, 0, unread, counts)?;
        for timer in timers.into_iter().flatten() {
            if !self.has_time() {
                break;
            }
            self.count(&timer.message, counts);
        }
        Ok(())
    }

    fn scan_levels(&mut self, counts: &mut CountByTopic) -> Result<(), BrokerError> {
        for (_, queue, pending) in pending_by_delay_level(self.parts) {
            self.scan_queue(topic::SCHEDULE, queue.queue_id(), pending, counts)?;
        }
        Ok(())
    }

    fn scan_transactions(&mut self, counts: &mut CountByTopic) -> Result<(), BrokerError> {
        let mut next = 0;
        while self.has_time() {
            let open = self.parts.transaction.table.undecided_from(next, TRANSACTION_BATCH);
            let Some(last) = open.last() else { break };
            next = last + 1;
            self.scan_queue(topic::TRANSACTION_HALF, 0, open, counts)?;
        }
        Ok(())
    }

    fn scan_queue(
        &mut self,
        system_topic: &str,
        queue_id: u32,
        offsets: impl IntoIterator<Item = u64>,
        counts: &mut CountByTopic,
    ) -> Result<(), BrokerError> {
        for offset in offsets {
            if !self.has_time() {
                break;
            }
            if let Some(record) = self.parts.store.message_in_queue(system_topic, queue_id, offset)? {
                self.count(&record, counts);
            }
        }
        Ok(())
    }

    /// Counts a record for the topic that it was sent to, unless it is a recall or its topic was deleted since.
    fn count(&self, record: &[u8], counts: &mut CountByTopic) {
        let Ok(message) = MessageView::parse(record) else { return };
        let Some(topic) = message.property(names::REAL_TOPIC) else { return };
        if message.property(names::TIMER_DEL_UNIQKEY).is_some()
            || self.parts.produce.writer.purges.is_of_deleted_topic(record)
        {
            return;
        }
        // `entry` would allocate the name for every message.
        if let Some(count) = counts.get_mut(topic) {
            *count += 1;
        } else {
            counts.insert(topic.into(), 1);
        }
    }

    fn has_time(&mut self) -> bool {
        self.is_partial |= self.parts.runtime.now() >= self.deadline;
        !self.is_partial
    }
}
