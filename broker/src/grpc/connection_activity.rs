//! Tracks whether a connection's sends and receives succeed. If they do not while the process is partitioned from its Raft
//! leaders, it *sheds* the connection: its clients are told to reconnect (docs/adr/0091).
//!
//! Invariant: a connection is not shed while it is served, or while it carries only heartbeats and route queries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use grpc::CallContext;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use super::endpoint_state::EndpointState;
use crate::request::health::UNSERVED_TIMEOUT;

/// How often the process and its connections are checked for shedding.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The activity on one connection since the last check.
#[derive(Debug, Default)]
pub(super) struct ConnectionActivity {
    has_called: AtomicBool,
    was_served: AtomicBool,
    /// Counts the open receives: each holds a clone.
    receives: Arc<()>,
}

impl ConnectionActivity {
    pub(super) fn record_call(&self, call: &CallContext) {
        if !matches!(call.method(), Some("Heartbeat" | "QueryRoute" | "Telemetry")) {
            self.has_called.store(true, Relaxed);
        }
    }

    /// Records the success of a request for which [`transfers_messages`] holds.
    pub(super) fn record_served(&self) {
        self.was_served.store(true, Relaxed);
    }

    /// Returns a guard to hold while a receive is open. A long poll at an unreachable leader fails only when it times out.
    pub(super) fn track_receive(&self) -> Arc<()> {
        Arc::clone(&self.receives)
    }

    /// Returns once the connection's calls have gone unserved for too long while the process is cut off.
    pub(super) async fn wait_until_unserved(&self, shared: &EndpointState) {
        let mut is_partitioned_from_leaders = shared.is_partitioned_from_leaders.subscribe();
        loop {
            // Cannot fail: `shared` holds the sender.
            drop(is_partitioned_from_leaders.wait_for(|cut_off| *cut_off).await);
            self.has_called.store(false, Relaxed);
            self.was_served.store(false, Relaxed);
            let mut unserved_since = None;
            while shared.parts.health.should_move_clients_away() {
                let has_called =
                    self.has_called.swap(false, Relaxed) || Arc::strong_count(&self.receives) > 1;
                if self.was_served.swap(false, Relaxed) {
                    unserved_since = None;
                } else if has_called {
                    unserved_since.get_or_insert_with(Instant::now);
                }
                if unserved_since.is_some_and(|unserved_since| unserved_since.elapsed() >= UNSERVED_TIMEOUT) {
                    return;
                }
                // Without the boxes, the future of every connection would be larger.
                Box::pin(sleep(CHECK_INTERVAL)).await;
            }
            Box::pin(sleep(CHECK_INTERVAL)).await;
        }
    }
}

/// Whether the success of this request shows that its client is served.
pub(super) fn transfers_messages(request: &RemotingCommand) -> bool {
    use RequestCode::{PopLiteMessage, PopMessage, PullMessage, SendBatchMessage, SendMessageV2};
    matches!(
        request.request_code(),
        Some(SendMessageV2 | SendBatchMessage | PopMessage | PopLiteMessage | PullMessage)
    )
}
