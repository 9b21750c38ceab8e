//! What the caller gives to the store: a listener for new messages, a function that ends the process, time and threads.

use std::fmt;
use std::sync::Arc;

use runtime::Runtime;

use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;
use crate::pending::PendingMessages;
use crate::remote::RemoteLog;
use crate::unread::UnreadMessages;

/// One message that consumers can see from now on.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    /// Its queue.
    pub queue: &'a Arc<ConsumeQueue>,
    /// Its queue offset; the queue's end is one more.
    pub queue_offset: u64,
    /// Its tags code.
    pub tags_code: i64,
    /// When it was stored, in ms.
    pub store_timestamp: i64,
    /// Where its record is.
    pub physical_offset: u64,
    /// The record's size.
    pub bytes: u32,
    /// Where the half message lies that this message commits, when it commits a transaction.
    pub committed_half_offset: Option<u64>,
}

/// One message that consumers of a light queue can see from now on.
#[derive(Debug, Clone, Copy)]
pub struct LightArrival<'a> {
    /// The light queue, with its prefix.
    pub queue: &'a str,
    /// The message's offset there; the queue's end is one more.
    pub queue_offset: u64,
    /// Its tags code.
    pub tags_code: i64,
}

/// Receives messages when they become visible, in the order of the log. The thread that makes them visible waits for it, so it
/// takes note and returns. It may put and read, but not wait for the answer.
pub trait ArrivalListener: Send + Sync + 'static {
    /// A message is visible. Not called for messages that a recovery finds.
    fn on_arrival(&self, arrival: &Arrival<'_>);
    /// The same for each light queue of a message.
    fn on_light_arrival(&self, _arrival: &LightArrival<'_>) {}
    /// Called after all messages that became visible together: the moment to wake the pulls that wait for them.
    fn on_batch_end(&self) {}
}

/// A listener that does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoopListener;

impl ArrivalListener for NoopListener {
    fn on_arrival(&self, _arrival: &Arrival<'_>) {}
}

/// Called when the disk failed and what it kept is unknown. It ends the process.
pub type FatalHandler = Arc<dyn Fn(&StoreError) + Send + Sync>;

/// What the caller gives to the store.
#[derive(Clone)]
pub struct StoreHooks {
    /// Receives visible messages.
    pub listener: Arc<dyn ArrivalListener>,
    /// Ends the process.
    pub fatal: FatalHandler,
    /// Gives time and threads.
    pub runtime: Runtime,
    /// Tiered storage.
    pub remote: Option<Arc<dyn RemoteLog>>,
    /// The messages that retention must keep.
    pub pending: Option<Arc<dyn PendingMessages>>,
    /// The messages that retention keeps while the disk has space.
    pub unread: Option<Arc<dyn UnreadMessages>>,
}

impl StoreHooks {
    /// Puts them together.
    pub fn new(listener: Arc<dyn ArrivalListener>, fatal: FatalHandler, runtime: Runtime) -> Self {
        Self { listener, fatal, runtime, remote: None, pending: None, unread: None }
    }
}

impl fmt::Debug for StoreHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hooks")
    }
}
