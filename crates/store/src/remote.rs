//! The part of the log that tiered storage keeps in an object store, as the store sees it.
//!
//! Always true: no call waits for the network. One that needs bytes which are not here starts their download, and fails with
//! [`StoreError::Downloading`]; its caller waits for that, and calls again.

use std::fmt::Debug;

use bytes::Bytes;

use crate::error::StoreError;
use crate::light::LightQueue;

/// The messages of finished segments, which stay readable after retention has deleted the segments here.
pub trait RemoteLog: Debug + Send + Sync + 'static {
    /// Retention keeps the log from this position on, even on a full disk: it is not uploaded.
    fn retain_from(&self) -> u64;

    /// The first uploaded position whose object this broker has not read itself; `u64::MAX` without any. A replica keeps its log from
    /// there on, also when its group has deleted that part.
    fn unread_from(&self) -> u64;

    /// The first position that it has; `None` without objects. Reads only memory.
    fn start(&self) -> Option<u64>;

    /// The first offset that it has of a consume queue. Reads only memory.
    fn min_offset(&self, topic: &str, queue_id: u32) -> Option<u64>;

    /// Gives `take` the next messages of a queue, until it returns false for one that it does not take. It may end sooner, but calls
    /// `take` at least once if the queue has a message at `from` or later. `is_wanted` is a hint by tags code, `count` one for the
    /// number of messages.
    fn read(
        &self,
        queue: RemoteQueue<'_>,
        position_of: PositionHint<'_>,
        from: u64,
        count: usize,
        tags_filter: Option<&dyn Fn(i64) -> bool>,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError>;

    /// The first offset of a queue whose store time is not before a time, which `is_before` tells.
    fn offset_by_time(
        &self,
        queue: RemoteQueue<'_>,
        position_of: PositionHint<'_>,
        is_before: &dyn Fn(i64) -> bool,
    ) -> Result<Option<u64>, StoreError>;

    /// The store time of a message, or of one shortly before it in its queue: no message is downloaded for it.
    fn store_time(
        &self,
        queue: RemoteQueue<'_>,
        position_of: PositionHint<'_>,
        offset: u64,
    ) -> Result<Option<i64>, StoreError>;

    /// The message that begins at a position.
    fn message_at(&self, position: u64) -> Result<Option<Bytes>, StoreError>;
}

/// Where in the log the message at an offset was, if the store still knows it. It may be wrong.
pub type PositionHint<'a> = &'a dyn Fn(u64) -> Option<u64>;

/// Names a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteQueue<'a> {
    /// A consume queue.
    Consume {
        /// Its topic.
        topic: &'a str,
        /// Its id.
        queue_id: u32,
    },
    /// A light queue.
    Light {
        /// Its name.
        name: &'a str,
        /// Where it begins and ends. Earlier messages belong to an expired queue of that name.
        queue: LightQueue,
    },
}

/// A message of a queue.
#[derive(Debug, Clone)]
pub struct RemoteMessage {
    /// Its offset there.
    pub offset: u64,
    /// Its record; `None` if it has expired or is not wanted, and then so are all between the last message and this one.
    pub record: Option<Bytes>,
}
