//! A request to store messages, and its answer.

use std::fmt;
use std::sync::Arc;

use bytes::BytesMut;
use smallvec::SmallVec;

use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;

/// Receives the outcome of a put, once. Called by a thread that appends or flushes: it must not wait for the store, nor for
/// a peer. Closures implement it; with a type of its own the caller saves a second allocation for each message.
pub trait OnPut: Send {
    /// The outcome.
    fn on_complete(self: Box<Self>, outcome: Result<PutResult, StoreError>);
}

impl<F: FnOnce(Result<PutResult, StoreError>) + Send> OnPut for F {
    fn on_complete(self: Box<Self>, outcome: Result<PutResult, StoreError>) {
        self(outcome);
    }
}

/// The receiver of a put's outcome.
pub type PutCallback = Box<dyn OnPut>;

/// Messages for one queue.
pub struct Put {
    /// The queue, from [`crate::MessageStore::queue`].
    pub queue: Arc<ConsumeQueue>,
    /// One or more records back to back, as `protocol::message::encode_record` writes them. They get consecutive queue
    /// offsets and lie in one segment.
    pub records: BytesMut,
    /// Wait for the disk (SYNC_FLUSH) and for the slave (SYNC_MASTER): the message property `WAIT`, true when absent.
    pub wait: bool,
    /// Called with the answer.
    pub done: PutCallback,
}

/// Who has asked for a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutSource {
    /// A producer that waits for the outcome, and can repeat a send that an overloaded master has refused.
    Producer,
    /// A one-way producer, a consumer that returns a message, or the broker itself.
    Other,
}

impl fmt::Debug for Put {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Put")
            .field("queue", &self.queue)
            .field("bytes", &self.records.len())
            .finish_non_exhaustive()
    }
}

/// How far a message got within the time that its producer waits. It is stored in every case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutStatus {
    /// As far as the flush mode and the replication mode ask for.
    Ok,
    /// The disk did not answer within `syncFlushTimeout`.
    FlushDiskTimeout,
    /// The slave did not answer within `slaveTimeout`.
    FlushSlaveTimeout,
    /// No slave follows closely enough.
    SlaveNotAvailable,
}

/// Where the messages of a put are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResult {
    /// How far the messages got.
    pub status: PutStatus,
    /// The physical offset of each record.
    pub physical_offsets: SmallVec<u64, 1>,
    /// The queue offset of the first record; the others follow.
    pub queue_offset: u64,
    /// When they were stored, in ms.
    pub store_timestamp: i64,
}
