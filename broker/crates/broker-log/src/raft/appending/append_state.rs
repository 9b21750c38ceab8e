//! The state of a leader's write path: in-flight messages, waiting reads, and the acknowledged position.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use raft_log::RaftLog;
use remoting::event_loop_tick::{self, DeferredWork};
use store::MessageStore;
use tokio::sync::Notify;

use super::ack_watermark::AckWatermark;
use super::in_flight::InFlightPuts;
use crate::OnApplied;

pub(in crate::raft) struct AppendState {
    /// Messages whose outcome is not known yet.
    pub(in crate::raft) in_flight: Arc<InFlightPuts>,
    /// Reads that wait for `read_fence` to confirm leadership while the log cannot commit.
    pub(super) unconfirmed_reads: Mutex<Vec<OnApplied>>,
    pub(super) read_arrived: Notify,
    /// Held while buffered changes are taken and proposed, to keep them in order.
    pub(super) flush_lock: Mutex<()>,
    /// Submits the proposals that a network thread queued in one event loop tick.
    submit_at_tick_end: DeferredWork,
    /// The applied position at startup.
    applied_position_at_startup: u64,
    ack_watermark: Mutex<AckWatermark>,
}

impl AppendState {
    pub(in crate::raft) fn new(log: Arc<RaftLog>, applied_position_at_startup: u64, now: Instant) -> Self {
        Self {
            in_flight: Arc::default(),
            unconfirmed_reads: Mutex::default(),
            read_arrived: Notify::new(),
            flush_lock: Mutex::default(),
            submit_at_tick_end: Arc::new(move || log.submit_queued()),
            applied_position_at_startup,
            ack_watermark: Mutex::new(AckWatermark::new(applied_position_at_startup, now)),
        }
    }

    /// Submits the queued proposals at the end of the event loop tick, so that they share an entry.
    pub(in crate::raft) fn submit_queued(&self) {
        if !event_loop_tick::defer(&self.submit_at_tick_end) {
            (self.submit_at_tick_end)();
        }
    }

    pub(in crate::raft) fn record_commit(&self, position: u64, now: Instant) {
        self.ack_watermark.lock().record_commit(position, now);
    }

    /// The last leader may not have acknowledged the messages after this position.
    pub(in crate::raft) fn first_unacknowledged(&self, store: &MessageStore) -> u64 {
        let watermark = self.ack_watermark.lock().position();
        if watermark > self.applied_position_at_startup {
            return watermark;
        }
        // No commit was seen since startup, so estimate from the log of the last run. Only this case reads the log.
        store.unacknowledged_before(watermark).unwrap_or_else(|error| {
            tracing::warn!(%error, "deduplication is incomplete; retried sends may be stored twice");
            watermark
        })
    }
}
