//! A cursor that searches one topic at one broker for a unique key, a few index files at a time, newest first.
//!
//! One key can match several copies: a producer's resend stores a duplicate, and retries and dead letters keep the key.
//! RocketMQ's brokers ignore the requested log range, so their first response covers the whole log.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;
use protocol::{Bytes, RemotingCommand};

use crate::error::AdminError;
use crate::messages::{LocatedMessage, UNIQUE_KEY_RESULTS_MAX, query_request, run_key_query};
use crate::session::Session;

/// The maximum index files per request, so that a slow disk can respond in time.
pub(super) const INDEX_FILES_MAX: u64 = 256;
/// How far the clocks of two brokers may differ before a search misses a later copy.
const CLOCK_SKEW_MAX_MS: i64 = 3_600_000;
/// A response of this size may be truncated, omitting older copies.
const FULL_PAGE_BYTES: usize = 2 << 20;

/// Where and when a message was stored. Its retries, dead letters and traces come later.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreLocation<'a> {
    pub(crate) broker: &'a str,
    pub(crate) position: u64,
    pub(crate) time_ms: i64,
}

impl<'a> StoreLocation<'a> {
    pub(crate) fn from_message(found: &'a LocatedMessage) -> Self {
        let LocatedMessage { broker, message, .. } = found;
        Self { broker, position: message.physical_offset, time_ms: message.store_timestamp }
    }
}

#[derive(Debug)]
pub(crate) struct SearchCursor {
    pub(super) broker: String,
    address: String,
    pub(crate) header: QueryMessageRequestHeader,
    /// The lowest physical offset to search.
    from: u64,
    /// The log before this position remains to be searched. 0 if only tiered storage remains, `None` when done.
    pub(crate) before: Option<u64>,
    /// Whether the broker may skip messages that are in no consume queue, as those of a deleted topic.
    pub(crate) skips_unqueued_messages: bool,
    /// Whether to keep bodies, which limits each step to one response.
    keeps_bodies: bool,
}

impl SearchCursor {
    /// Searches the whole log, and drops the messages' bodies.
    pub(crate) fn new(broker: &str, address: &str, topic: &str, key: &str) -> Self {
        Self {
            broker: broker.to_owned(),
            address: address.to_owned(),
            header: QueryMessageRequestHeader {
                topic: topic.into(),
                key: key.into(),
                max_num: UNIQUE_KEY_RESULTS_MAX,
                begin_timestamp: 0,
                end_timestamp: i64::MAX,
            },
            from: 0,
            before: Some(u64::MAX),
            skips_unqueued_messages: true,
            keeps_bodies: false,
        }
    }

    pub(crate) fn with_bodies(self) -> Self {
        Self { keeps_bodies: true, ..self }
    }

    pub(crate) fn set_times(&mut self, times: &RangeInclusive<i64>) {
        self.header.begin_timestamp = *times.start();
        self.header.end_timestamp = *times.end();
    }

    /// Skips messages older than `first`: by log position on the broker that stored it, and by time on other brokers.
    pub(crate) fn since(mut self, first: StoreLocation<'_>) -> Self {
        if self.broker == first.broker {
            self.from = first.position;
        } else {
            self.header.begin_timestamp = first.time_ms.saturating_sub(CLOCK_SKEW_MAX_MS).max(0);
        }
        self
    }

    /// Runs the search to its end, and returns the messages, oldest first.
    pub(crate) async fn search_remaining(
        mut self,
        session: &Session,
    ) -> Result<Vec<LocatedMessage>, AdminError> {
        let mut found = Vec::new();
        while self.before.is_some() {
            found.append(&mut self.step(session, INDEX_FILES_MAX).await?);
        }
        super::sort_and_dedup(&mut found);
        Ok(found)
    }

    /// Runs the whole search as one request, and calls `on_message` with each result. `is_unique` selects whether the key
    /// is a unique key or an application's key.
    pub(crate) async fn for_each(
        &self,
        session: &Session,
        is_unique: bool,
        on_message: impl FnMut(MessageExt),
    ) -> Result<(), AdminError> {
        self.query(session, self.request(&self.header, is_unique), on_message).await.map(drop)
    }

    /// Searches the next index files. A response has only the newest copies, so a full one is followed by a query for older ones.
    /// An error ends the search.
    pub(super) async fn step(
        &mut self,
        session: &Session,
        files: u64,
    ) -> Result<Vec<LocatedMessage>, AdminError> {
        let Some(before) = self.before.take() else { return Ok(Vec::new()) };
        let mut header = self.header.clone();
        let mut copies = BTreeMap::new();
        let mut next_before = None;
        loop {
            let request = self
                .request(&header, true)
                .with_ext("searchBefore", &before.to_string())
                .with_ext("searchFiles", &files.to_string());
            let count_before = copies.len();
            let mut count = 0;
            let mut bytes = 0;
            let mut oldest = header.end_timestamp;
            let add = |mut message: MessageExt| {
                count += 1;
                bytes += message.store_size;
                oldest = oldest.min(message.store_timestamp);
                if !self.keeps_bodies {
                    message.body = Bytes::new();
                }
                copies.insert(message.physical_offset, message);
            };
            next_before = next_before.max(self.query(session, request, add).await?);
            let has_new = copies.len() > count_before;
            let is_full = count >= UNIQUE_KEY_RESULTS_MAX || bytes >= FULL_PAGE_BYTES;
            // A broker that ignores the time range would be queried forever.
            let ignores_time = !has_new && copies.values().all(|copy| copy.store_timestamp > oldest);
            if !is_full || ignores_time || self.keeps_bodies {
                break;
            }
            header.end_timestamp = if has_new { oldest } else { oldest - 1 };
        }
        self.before = next_before.filter(|next| *next < before);
        let found =
            |message| LocatedMessage { broker: self.broker.clone(), address: self.address.clone(), message };
        Ok(copies.into_values().map(found).collect())
    }

    fn request(&self, header: &QueryMessageRequestHeader, is_unique: bool) -> RemotingCommand {
        query_request(header, is_unique)
            .with_ext("searchFrom", &self.from.to_string())
            .with_ext("searchQueuedOnly", &self.skips_unqueued_messages.to_string())
    }

    /// Sends one query. Returns the log position before which the search continues, if it is incomplete.
    async fn query(
        &self,
        session: &Session,
        request: RemotingCommand,
        on_message: impl FnMut(MessageExt),
    ) -> Result<Option<u64>, AdminError> {
        let outcome = run_key_query(session, &self.address, request, on_message).await?;
        if let Some(reason) = outcome.partial {
            crate::warn(&format!("{}: {reason}", self.address));
        }
        Ok(outcome.next_before)
    }
}
