//! The store's dependencies: a listener for new messages, a fatal error handler, and the runtime.

use std::fmt;
use std::sync::Arc;

use runtime::Runtime;

use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;
use crate::pending::PendingMessages;
use crate::remote::RemoteLog;
use crate::unread::UnreadMessages;

/// A message that has just become visible to consumers.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    /// The message's queue.
    pub queue: &'a Arc<ConsumeQueue>,
    /// The message's queue offset; the queue's end is one more.
    pub queue_offset: u64,
    /// The message's tags code.
    pub tags_code: i64,
    /// When it was stored, in ms.
    pub store_timestamp: i64,
    /// The record's position in the log.
    pub physical_offset: u64,
    /// The record's size.
    pub bytes: u32,
    /// The position of the half message, if this message commits a transaction.
    pub committed_half_offset: Option<u64>,
}

/// A message that has just become visible in a light queue (RocketMQ's LMQ).
#[derive(Debug, Clone, Copy)]
pub struct LightArrival<'a> {
    /// The light queue's full name, including its prefix.
    pub queue: &'a str,
    /// The message's offset there; the queue's end is one more.
    pub queue_offset: u64,
    /// The message's tags code.
    pub tags_code: i64,
}

/// Receives messages in log order as they become visible. It runs on the dispatching thread and must return quickly. It
/// may store and read messages, but not wait for a write's result.
pub trait ArrivalListener: Send + Sync + 'static {
    /// A message is visible. Not called for messages that recovery replays.
    fn on_arrival(&self, arrival: &Arrival<'_>);
    /// Called for each light queue of a newly visible message.
    fn on_light_arrival(&self, _arrival: &LightArrival<'_>) {}
    /// Called after each batch of arrivals: the time to wake long-polling pulls.
    fn on_batch_end(&self) {}
}

/// A listener that does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoopListener;

impl ArrivalListener for NoopListener {
    fn on_arrival(&self, _arrival: &Arrival<'_>) {}
}

/// Called after a disk failure that leaves its contents unknown. Must end the process.
pub type FatalHandler = Arc<dyn Fn(&StoreError) + Send + Sync>;

/// The callbacks and services that the caller provides.
#[derive(Clone)]
pub struct StoreHooks {
    /// Receives visible messages.
    pub listener: Arc<dyn ArrivalListener>,
    /// Ends the process.
    pub fatal: FatalHandler,
    /// The clock and threads.
    pub runtime: Runtime,
    /// Tiered storage.
    pub remote: Option<Arc<dyn RemoteLog>>,
    /// The delayed, retried and half messages, which retention must never delete.
    pub pending: Option<Arc<dyn PendingMessages>>,
    /// The unconsumed messages, which retention spares while the disk has space.
    pub unread: Option<Arc<dyn UnreadMessages>>,
}

impl StoreHooks {
    /// Hooks without tiered storage or limits on retention.
    pub fn new(listener: Arc<dyn ArrivalListener>, fatal: FatalHandler, runtime: Runtime) -> Self {
        Self { listener, fatal, runtime, remote: None, pending: None, unread: None }
    }
}

impl fmt::Debug for StoreHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreHooks")
    }
}
