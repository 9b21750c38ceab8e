//! Creates the broker's components for the send path.

use std::sync::Arc;
use std::sync::atomic::AtomicU16;

use store::MessageStore;

use super::base::BaseParts;
use crate::log::BrokerLog;
use crate::produce::{MessageWriter, PurgeIndex, SendLimiter, SendRetryFeature, SpaceReserve};

#[derive(Debug)]
pub(crate) struct ProduceParts {
    pub(crate) send_limiter: Arc<SendLimiter>,
    pub(crate) writer: Arc<MessageWriter>,
    /// Deduplicates send retries.
    pub(crate) retry_dedup: Arc<SendRetryFeature>,
}

impl ProduceParts {
    pub(super) fn new(base: &BaseParts, writer: Arc<MessageWriter>) -> Self {
        Self { send_limiter: Arc::default(), writer, retry_dedup: Arc::clone(&base.retry_dedup) }
    }
}

pub(super) fn message_writer(
    base: &BaseParts,
    log: &Arc<dyn BrokerLog>,
    store: &Arc<MessageStore>,
) -> Arc<MessageWriter> {
    Arc::new(MessageWriter {
        store: Arc::clone(store),
        log: Arc::clone(log),
        identity: base.identity.clone(),
        delay_levels: base.delay_levels.clone(),
        runtime: base.runtime.clone(),
        clock_advance: base.env.clock_advance.clone(),
        unique_keys: AtomicU16::new(0),
        space_reserve: SpaceReserve::default(),
        purges: Arc::new(PurgeIndex::new(Arc::clone(store))),
    })
}
