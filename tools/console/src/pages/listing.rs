//! Paged message lists: the latest of a topic, the first from a time or an offset, or those with a key.
//!
//! Invariants:
//! - A list's memory does not depend on message size, because only a `MessageRow` of each message is kept.
//! - The console holds at most [`READ_CONCURRENCY`] responses with messages, each with one decompressed body. Each is
//!   at most 16 MiB, so lists take at most 128 MiB.
//! - Following the cursors shows every message exactly once.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use admin::concurrency::call_all;
use admin::{AdminError, session};
use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::monitor::now_ms;
use crate::pages::key_query;
use crate::pages::message_view::{ContentFilter, MessageRow};
use crate::pages::ranges::{self, QueueRange, ReadBounds};
use crate::response_cache::{BrokerDataGaps, is_unavailable};

/// The most responses with messages that the console holds at a time.
const READ_CONCURRENCY: usize = 4;
/// Messages that one list shows.
const ROWS_MAX: usize = 64;
/// The most messages in one pull. Source: the limit of RocketMQ's `pullBatchMaxMessageCount`.
const PULL_BATCH_MAX: i64 = 32;
/// The most messages that one request scans.
const SCANNED_MAX: usize = 10_000;
/// The time after which a request returns what it has found.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits how many responses with messages are in memory.
#[derive(Debug)]
pub(crate) struct ReadPermits(Semaphore);

impl Default for ReadPermits {
    fn default() -> Self {
        Self(Semaphore::new(READ_CONCURRENCY))
    }
}

impl ReadPermits {
    /// Waits for the permit to hold one response.
    pub async fn acquire(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("the semaphore is never closed")
    }
}

/// One page of messages.
#[derive(Debug, Default, Serialize)]
pub(super) struct MessageListing {
    pub rows: Vec<MessageRow>,
    late: BrokerDataGaps,
    /// In a search by key: the brokers that may have more messages with that key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partial: Vec<String>,
    /// The cursor of the next page, if there is one.
    next: Option<String>,
    /// The cursor after the newest messages, from which a live tail continues.
    head: String,
    /// When the listing started, in Unix milliseconds. A live tail starts the queues missing from `head` at this time.
    at: i64,
    /// The messages that were compared with the filter.
    scanned: usize,
    /// The messages that are left for later pages.
    remaining: i64,
}

impl MessageListing {
    /// A list without further pages.
    pub fn single_page(rows: Vec<MessageRow>, late: BrokerDataGaps) -> Self {
        Self { rows, late, ..Self::default() }
    }
}

/// Which messages come first.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ScanOrder {
    Latest,
    Earliest,
}

/// Collects the brokers that did not respond during a listing.
#[derive(Default)]
struct UnresponsiveBrokers {
    late: BrokerDataGaps,
    last_error: Option<ConsoleError>,
}

impl UnresponsiveBrokers {
    /// Records an unresponsive broker and returns `None`. Other results pass through.
    fn check<T>(&mut self, broker: &str, outcome: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
        match outcome {
            Err(error) if is_unavailable(&error) => {
                self.late.record_missing(broker);
                self.last_error = Some(ConsoleError::for_broker(broker, error));
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Returns the listing, or an unresponsive broker's error if no message was read.
    fn finish(self, listing: MessageListing) -> Result<MessageListing, ConsoleError> {
        match self.last_error {
            Some(error) if listing.scanned == 0 => Err(error),
            _ => Ok(MessageListing { late: self.late, ..listing }),
        }
    }
}

/// One queue in the merge of all queues by store time.
struct QueueReader {
    /// The offsets that remain to be pulled.
    range: QueueRange,
    /// Messages pulled but not yet merged: store time, offset, and the row if the message passes the filter.
    pulled: VecDeque<(i64, i64, Option<MessageRow>)>,
    /// The size of the next pull. It starts small and doubles, because most queues add few messages to a page.
    batch_size: i64,
}

impl QueueReader {
    /// Pulls until it has a message, or the range is empty.
    async fn fill(
        &mut self,
        console: &Console,
        order: ScanOrder,
        filter: &ContentFilter,
    ) -> Result<(), AdminError> {
        while self.pulled.is_empty() && !self.range.offsets.is_empty() {
            let (start, end) = (self.range.offsets.start, self.range.offsets.end);
            let (from, to) = match order {
                ScanOrder::Latest => (start.max(end - self.batch_size), end),
                ScanOrder::Earliest => (start, end.min(start + self.batch_size)),
            };
            let (mut next, mut pulled) = (from, Vec::new());
            while next < to {
                let add = |message: &MessageExt| {
                    let row = filter
                        .matches(message)
                        .then(|| MessageRow::new(&self.range.queue.broker_name, message));
                    pulled.push((message.store_timestamp, message.queue_offset.cast_signed(), row));
                };
                next = self.range.pull(console, next..to, add).await?;
            }
            if order == ScanOrder::Latest {
                pulled.reverse();
            }
            self.range.offsets = if order == ScanOrder::Latest { start..from } else { to..end };
            (self.pulled, self.batch_size) = (pulled.into(), (self.batch_size * 2).min(PULL_BATCH_MAX));
        }
        Ok(())
    }

    /// The offset at which the next page continues, and the number of messages from there on.
    fn resume_point(&self, order: ScanOrder) -> (i64, i64) {
        let (offsets, first) = (&self.range.offsets, self.pulled.front().map(|(_, offset, _)| *offset));
        let position = match order {
            ScanOrder::Latest => first.map_or(offsets.end, |offset| offset + 1),
            ScanOrder::Earliest => first.unwrap_or(offsets.start),
        };
        (position, offsets.end - offsets.start + self.pulled.len() as i64)
    }
}

/// The first messages of a topic within `bounds` that pass a filter.
pub(super) async fn read_queues(
    console: &Console,
    topic: &str,
    order: ScanOrder,
    bounds: &ReadBounds,
    filter: &ContentFilter,
) -> Result<MessageListing, ConsoleError> {
    let at = now_ms();
    let (mut unresponsive, mut head, mut readers) =
        (UnresponsiveBrokers::default(), bounds.from.clone(), Vec::new());
    for (broker, range) in ranges::for_topic(console, topic, bounds, &mut unresponsive.late).await? {
        if let Some(range) = unresponsive.check(&broker, range)? {
            head.set(&range.queue, range.offsets.end);
            readers.push(QueueReader { range, pulled: VecDeque::new(), batch_size: 1 });
        }
    }
    let fills = call_all(&mut readers, |reader| async move {
        let outcome = reader.fill(console, order, filter).await;
        (reader.range.queue.broker_name.clone(), outcome)
    });
    for (broker, outcome) in fills.await {
        unresponsive.check(&broker, outcome)?;
    }
    let mut listing = MessageListing { head: head.encode(), at, ..MessageListing::default() };
    let deadline = Instant::now() + SCAN_TIMEOUT;
    let rows_max = bounds.count.map_or(ROWS_MAX, |count| count.clamp(1, ROWS_MAX));
    let has_budget = |listing: &MessageListing| {
        listing.rows.len() < rows_max && listing.scanned < SCANNED_MAX && Instant::now() < deadline
    };
    // Merge the queues by store time. Refill after each message, so that every queue's next one is known.
    while has_budget(&listing)
        && let Some(index) = next_reader(order, &readers)
    {
        let reader = &mut readers[index];
        listing.rows.extend(reader.pulled.pop_front().and_then(|(_, _, row)| row));
        listing.scanned += 1;
        let outcome = reader.fill(console, order, filter).await;
        unresponsive.check(&reader.range.queue.broker_name, outcome)?;
    }
    // Start from the request's cursor, so that the queues of unresponsive brokers keep their positions.
    let mut next = if order == ScanOrder::Latest { bounds.to.clone() } else { bounds.from.clone() };
    for reader in &readers {
        let (position, remaining) = reader.resume_point(order);
        next.set(&reader.range.queue, position);
        listing.remaining += remaining;
    }
    listing.next = (listing.remaining > 0).then(|| next.encode());
    unresponsive.finish(listing)
}

/// The reader whose next message comes first.
fn next_reader(order: ScanOrder, readers: &[QueueReader]) -> Option<usize> {
    let times =
        readers.iter().enumerate().filter_map(|(index, reader)| Some((reader.pulled.front()?.0, index)));
    let first = if order == ScanOrder::Latest { times.max() } else { times.min() };
    first.map(|(_, index)| index)
}

/// The messages of a topic with a key that pass a filter, the latest first.
pub(super) async fn by_key(
    console: &Console,
    topic: &str,
    key: &str,
    filter: &ContentFilter,
) -> Result<MessageListing, ConsoleError> {
    let (header, mut unresponsive) = (&key_query::header(topic, key), UnresponsiveBrokers::default());
    let brokers = session::broker_addresses(&*ranges::route(console, topic, &mut unresponsive.late).await?);
    let outcomes = call_all(brokers, |(broker, address)| async move {
        let outcome = with_key(console, &broker, &address, header, filter).await;
        (broker, outcome)
    });
    let mut listing = MessageListing::default();
    for (broker, outcome) in outcomes.await {
        let (rows, is_partial) = unresponsive.check(&broker, outcome)?.unwrap_or_default();
        listing.partial.extend(is_partial.then_some(broker));
        listing.scanned += rows.len();
        listing.rows.extend(rows.into_iter().flatten());
    }
    listing.rows.sort_by_key(|row| Reverse(row.stored));
    unresponsive.finish(listing)
}

/// A row for each of one broker's messages with a key (`None` if filtered out), and whether there may be more.
async fn with_key(
    console: &Console,
    broker: &str,
    address: &str,
    header: &QueryMessageRequestHeader,
    filter: &ContentFilter,
) -> Result<(Vec<Option<MessageRow>>, bool), AdminError> {
    let mut rows = Vec::new();
    let select = |message: MessageExt| {
        let is_selected = filter.matches(&message);
        rows.push(is_selected.then(|| MessageRow::new(broker, &message)));
        is_selected
    };
    let is_partial = key_query::for_each(console, address, header.clone(), select).await?;
    Ok((rows, is_partial))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use protocol::body::{Body, BrokerData, QueueData, TopicRouteData};
    use protocol::header::{
        GetMaxOffsetResponseHeader, GetMinOffsetResponseHeader, PullMessageRequestHeader,
        PullMessageResponseHeader,
    };
    use protocol::message::{MessageFields, encode_record, set_offsets_and_store_time};
    use protocol::{BytesMut, RemotingCommand, RequestCode, ResponseCode};

    use super::*;
    use crate::http::QueryString;
    use crate::pages::ranges::QueueCursor;
    use crate::test_server::server;

    const QUEUES: i32 = 24;
    const MESSAGES_PER_QUEUE: i64 = 1000;

    /// A mock broker whose queues were filled round-robin. It counts the messages that it returns.
    fn respond(request: &RemotingCommand, returned: &AtomicUsize) -> Option<RemotingCommand> {
        let success = RemotingCommand::response(ResponseCode::Success);
        match request.request_code()? {
            RequestCode::GetMaxOffset => {
                Some(success.with_header(&GetMaxOffsetResponseHeader { offset: MESSAGES_PER_QUEUE }))
            }
            RequestCode::GetMinOffset => Some(success.with_header(&GetMinOffsetResponseHeader { offset: 0 })),
            RequestCode::PullMessage => {
                let query: PullMessageRequestHeader = request.header().ok()?;
                let end = query.queue_offset + i64::from(query.max_msg_nums);
                let (host, mut body) = ("127.0.0.1:1".parse().ok()?, BytesMut::new());
                for offset in query.queue_offset..end {
                    let start = body.len();
                    let fields = MessageFields::new("T", query.queue_id, b"large", host, host);
                    encode_record(&fields, &mut body).ok()?;
                    let stored = offset * i64::from(QUEUES) + i64::from(query.queue_id);
                    set_offsets_and_store_time(&mut body[start..], offset.cast_unsigned(), 0, stored);
                    returned.fetch_add(1, Ordering::Relaxed);
                }
                let header = PullMessageResponseHeader {
                    next_begin_offset: end,
                    ..PullMessageResponseHeader::default()
                };
                Some(success.with_header(&header).with_body(body.freeze()))
            }
            _ => None,
        }
    }

    #[tokio::test]
    async fn a_list_reads_hardly_more_messages_than_it_shows_and_needs_no_new_route() {
        let returned = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&returned);
        let broker = server(move |request| respond(request, &counted));
        let route = TopicRouteData {
            broker_datas: vec![BrokerData {
                broker_name: "b".to_owned(),
                broker_addrs: [(0, broker.local_addr().to_string())].into(),
                ..BrokerData::default()
            }],
            queue_datas: vec![QueueData {
                broker_name: "b".to_owned(),
                read_queue_nums: QUEUES,
                perm: protocol::perm::READ,
                ..QueueData::default()
            }],
            ..TopicRouteData::default()
        };
        let is_busy = AtomicBool::new(false);
        let namesrv = server(move |request| {
            let is_route = request.request_code() == Some(RequestCode::GetRouteInfoByTopic);
            Some(match is_route && !is_busy.swap(true, Ordering::Relaxed) {
                true => RemotingCommand::response(ResponseCode::Success).with_body(route.encode()),
                false => RemotingCommand::response(ResponseCode::SystemBusy),
            })
        });
        let console = Console::start(&namesrv.local_addr().to_string(), None, None);
        let all = ContentFilter::new(None);
        let list = read_queues(&console, "T", ScanOrder::Latest, &ReadBounds::default(), &all).await.unwrap();
        let times: Vec<i64> = list.rows.iter().map(|line| line.stored).collect();
        let end = MESSAGES_PER_QUEUE * i64::from(QUEUES);
        assert_eq!(times, (end - 64..end).rev().collect::<Vec<_>>());
        assert!(returned.load(Ordering::Relaxed) < 256, "{returned:?} messages were read");
        assert_eq!(list.late, BrokerDataGaps::default());
        let again =
            read_queues(&console, "T", ScanOrder::Latest, &ReadBounds::default(), &all).await.unwrap();
        assert!(again.rows.len() == 64 && again.late != BrokerDataGaps::default(), "the name server is busy");

        // Each page continues exactly where the one before it has ended.
        for order in [ScanOrder::Latest, ScanOrder::Earliest] {
            let (mut bounds, mut times) = (ReadBounds::default(), Vec::new());
            for _ in 0..3 {
                let page = read_queues(&console, "T", order, &bounds, &all).await.unwrap();
                times.extend(page.rows.iter().map(|line| line.stored));
                assert_eq!(page.remaining, end - times.len() as i64);
                let cursor =
                    QueueCursor::from_query(&QueryString::parse(&format!("c={}", page.next.unwrap())), "c")
                        .unwrap();
                *(if order == ScanOrder::Latest { &mut bounds.to } else { &mut bounds.from }) = cursor;
            }
            let expected =
                (0..times.len() as i64).map(|at| if order == ScanOrder::Latest { end - 1 - at } else { at });
            assert_eq!(times, expected.collect::<Vec<_>>());
        }
    }

    #[tokio::test]
    async fn a_list_and_a_download_by_key_name_the_broker_whose_result_is_partial() {
        let success = || RemotingCommand::response(ResponseCode::Success);
        let broker = server(move |request| {
            let query: QueryMessageRequestHeader = request.header().ok()?;
            Some(if query.key.as_str() == "old" {
                success().with_remark("the result is partial")
            } else {
                success()
            })
        });
        let route = TopicRouteData {
            broker_datas: vec![BrokerData {
                broker_name: "b".to_owned(),
                broker_addrs: [(0, broker.local_addr().to_string())].into(),
                ..BrokerData::default()
            }],
            ..TopicRouteData::default()
        };
        let namesrv = server(move |_| Some(success().with_body(route.encode())));
        let (console, all) =
            (Console::start(&namesrv.local_addr().to_string(), None, None), ContentFilter::new(None));
        for (key, partial) in [("old", vec!["b"]), ("new", vec![])] {
            assert_eq!(by_key(&console, "T", key, &all).await.unwrap().partial, partial);
            assert_eq!(
                crate::pages::download::by_key(&console, "T", key, &all).await.unwrap().partial,
                partial
            );
        }
    }
}
