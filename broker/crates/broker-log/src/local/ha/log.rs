//! [`HaLog`] abstracts the commit log, so that replication can be tested without a disk.

use bytes::Bytes;
use std::sync::Arc;
use store::{MessageStore, StoreError};
use tokio::sync::watch;

/// Called with the new end of the log, or with the reason why the bytes could not be appended.
pub type HaAppendCallback = Box<dyn FnOnce(Result<u64, StoreError>) + Send>;

/// A commit log that a master reads and a slave appends to.
pub trait HaLog: Send + Sync + 'static {
    /// The position of the first retained byte.
    fn start(&self) -> u64;
    /// The first position not yet uploaded to tiered storage.
    fn not_uploaded_from(&self) -> u64 {
        u64::MAX
    }
    /// One past the last written byte.
    fn end(&self) -> u64;
    /// One past the last byte that is as durable as the flush mode requires. Only bytes before it are streamed and
    /// acknowledged.
    fn readable(&self) -> u64;
    fn ends_at_record_boundary(&self) -> bool;
    fn segment_bytes(&self) -> u64;
    /// Readable bytes from `position`, at most `bytes_max`, within one segment.
    fn read(&self, position: u64, bytes_max: usize) -> Result<Bytes, StoreError>;
    fn watch_readable(&self) -> watch::Receiver<u64>;
    /// Appends a master's bytes verbatim, back to back; on an empty log `position` may be the start of any segment.
    fn append(&self, position: u64, parts: Vec<Bytes>, done: HaAppendCallback) -> Result<(), StoreError>;
}

#[derive(Debug)]
pub struct StoreLog {
    store: Arc<MessageStore>,
    readable: watch::Sender<u64>,
}

impl StoreLog {
    pub fn new(store: Arc<MessageStore>) -> Self {
        let readable = watch::Sender::new(store.readable());
        let sender = readable.clone();
        store.on_readable_by_slaves(move |end| {
            sender.send_replace(end);
        });
        Self { store, readable }
    }
}

impl HaLog for StoreLog {
    fn start(&self) -> u64 {
        self.store.commit_log_min()
    }

    fn end(&self) -> u64 {
        self.store.commit_log_max()
    }

    fn not_uploaded_from(&self) -> u64 {
        self.store.not_uploaded_from()
    }

    fn readable(&self) -> u64 {
        self.store.readable()
    }

    fn ends_at_record_boundary(&self) -> bool {
        // `applied` is the end of the last whole record that was dispatched to its consume queue.
        self.store.applied() == self.store.commit_log_max()
    }

    fn segment_bytes(&self) -> u64 {
        self.store.segment_bytes()
    }

    fn read(&self, position: u64, bytes_max: usize) -> Result<Bytes, StoreError> {
        self.store.read_log(position, bytes_max)
    }

    fn watch_readable(&self) -> watch::Receiver<u64> {
        self.readable.subscribe()
    }

    fn append(&self, position: u64, parts: Vec<Bytes>, done: HaAppendCallback) -> Result<(), StoreError> {
        self.store.append_raw(position, parts, done)
    }
}
