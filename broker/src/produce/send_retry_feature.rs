//! Connects the deduplication of sends to startup and leader changes.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use disk::{Bug, planted};
use runtime::Runtime;
use store::{DeduplicationWindow, MessageStore};

use super::send_retries::SendRetryTracker;
use crate::config::LiveConfig;
use crate::feature::Feature;
use crate::log::{OperationError, StoreKind};
use crate::metadata::topic::TopicTable;

/// How often expired unacknowledged messages are evicted.
const EXPIRE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the in-memory key cache is refreshed.
const CACHE_INTERVAL: Duration = Duration::from_secs(1);
/// The memory for the newest keys of all topics. The older keys of topics with `dedup.window` get as much: 16 million keys each.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// Finds the messages that the previous leader may not have acknowledged, and caches the keys of dedup windows.
#[derive(Debug)]
pub(crate) struct SendRetryFeature {
    pub(crate) retries: Arc<SendRetryTracker>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
    /// A `TestBroker` reserves no memory: a fast start matters more than a fast failover.
    pub(crate) is_test_broker: bool,
}

impl SendRetryFeature {
    pub(crate) fn start(&self, tasks: &Tasks, topics: Arc<TopicTable>, store: Arc<MessageStore>) {
        let (retries, runtime) = (Arc::clone(&self.retries), self.runtime.clone());
        tasks.spawn_periodic("repeated sends", EXPIRE_INTERVAL, move || retries.expire(runtime.now()));
        tasks.spawn_until_stopped(
            "keys of dedup windows",
            load_key_filters(topics, store, self.runtime.clone()),
        );
    }
}

impl Feature for SendRetryFeature {
    fn store_opened(&self, _store: &Arc<MessageStore>, origin: StoreKind) -> Result<(), OperationError> {
        // Only a Raft group fails over. In a simulation, the page faults that preallocation avoids take no time.
        let may_lead_later =
            matches!(origin, StoreKind::Group { .. }) && !self.runtime.is_simulated() && !self.is_test_broker;
        if may_lead_later && self.config.get().broker.merge_repeated_sends {
            self.retries.preallocate(self.runtime.now());
        }
        Ok(())
    }

    fn before_leading(&self, store: &MessageStore, ack_watermark: u64) {
        self.retries.clear();
        if !self.config.get().broker.merge_repeated_sends || planted(Bug::UnacknowledgedIgnored) {
            return;
        }
        if let Err(error) = self.retries.record_in_doubt_sends(store, ack_watermark, self.runtime.now()) {
            tracing::warn!(%error, "deduplication is incomplete; retried sends may be stored twice");
        }
    }
}

/// Makes the store cache the keys of all dedup windows. Followers do it too, so that a new leader has nothing to read.
async fn load_key_filters(topics: Arc<TopicTable>, store: Arc<MessageStore>, runtime: Runtime) {
    let mut version = None;
    let mut windows_ms: Vec<(Arc<str>, i64)> = Vec::new();
    let mut has_failed = false;
    loop {
        let had_windows = !windows_ms.is_empty();
        {
            let topics = topics.read();
            if version.replace(*topics.version()) != Some(*topics.version()) {
                windows_ms = topics
                    .iter()
                    .filter_map(|topic| topic.dedup_window_ms().map(|ms| (topic.name().into(), ms)))
                    .collect();
            }
        }
        if had_windows || !windows_ms.is_empty() {
            let now_ms = runtime.unix_ms();
            let windows: Vec<_> = windows_ms
                .iter()
                .map(|(topic, ms)| DeduplicationWindow { topic: Arc::clone(topic), since_ms: now_ms - ms })
                .collect();
            let store = Arc::clone(&store);
            let cached =
                runtime.run_blocking(move || store.load_key_filters(&windows, CACHE_BYTES_MAX)).await;
            if let (Err(error), false) = (&cached, has_failed) {
                tracing::warn!(%error, "cannot read the key index; sends to topics with dedup.window are slower");
            }
            has_failed = cached.is_err();
        }
        runtime.aligned_timer().sleep(CACHE_INTERVAL).await;
    }
}
