//! A consistent snapshot of where the visible log and all queues end, for a checkpoint.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::consume_queue::{ConsumeQueue, QueueEnd, QueueList};
use crate::state::{LogEnd, StoreState};

/// The ends of the log and of all queues at one moment.
#[derive(Debug)]
pub struct EndsSnapshot {
    pub(crate) log: LogEnd,
    /// The queues' min offsets were trimmed to this log start, or to a later one.
    pub(crate) log_start: u64,
    queues: QueueList,
    ends: Vec<QueueEnd>,
}

impl EndsSnapshot {
    /// Captures the ends. Just before that it calls `stop`, in which the caller can pause applying, and returns its result too.
    pub(crate) fn capture<T>(state: &StoreState, stop: impl FnOnce() -> T) -> (Self, T) {
        let log_start = state.trimmed_to.load(Ordering::Acquire);
        // Producers block during the snapshot, so read the queues first and then re-read only those that grew.
        let before = state.queues.list();
        let mut ends: Vec<QueueEnd> = before.iter().map(|queue| queue.current_end()).collect();
        let stopped = stop();
        let (log, queues) = state.with_log_end(|log| {
            // The index of the light queues (LMQ) must be frozen at the same position.
            state.light.seal_if_due(log.position, state.segments.segment_start(log.position));
            let queues = state.queues.list();
            if Arc::ptr_eq(&before, &queues) {
                let grown = queues.iter().zip(&mut ends).filter(|(queue, end)| queue.max_offset() != end.end);
                grown.for_each(|(queue, end)| *end = queue.current_end());
            } else {
                ends = queues.iter().map(|queue| queue.current_end()).collect();
            }
            (log, queues)
        });
        (Self { log, log_start, queues, ends }, stopped)
    }

    /// The queues that have or had messages, except those of `topics`, with their ends.
    pub(crate) fn queues_excluding_topics(
        self,
        topics: &HashSet<&str>,
    ) -> (Vec<Arc<ConsumeQueue>>, Vec<QueueEnd>) {
        let is_included =
            |end: &QueueEnd| end.end > 0 && (topics.is_empty() || !topics.contains(&*end.topic));
        self.queues.iter().cloned().zip(self.ends).filter(|(_, end)| is_included(end)).unzip()
    }
}
