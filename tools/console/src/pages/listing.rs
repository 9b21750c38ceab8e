//! Pages of messages: the latest of a topic, the first from a time or an offset on, or those with a key.
//!
//! Always true: the memory for a list does not depend on the size of the messages, because only a line of each is kept. The whole console
//! holds at most [`ANSWERS_MAX`] answers with messages at a time, each with one decompressed body beside it. Both have at most 16 MiB, so
//! that lists take at most 128 MiB. Pages that follow each other's cursors show every message once.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use admin::overlap::ask_all;
use admin::{AdminError, session};
use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;
use serde::Serialize;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::answers::{Late, is_silence};
use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::key_query;
use crate::pages::message_view::{ContentFilter, Line};
use crate::pages::ranges::{self, Bounds, QueueRange};
use crate::watch::now_ms;

/// Answers with messages that the whole console holds at a time.
const ANSWERS_MAX: usize = 4;
/// Messages that one list shows.
const LINES_MAX: usize = 64;
/// Messages that one pull asks for. Source: RocketMQ `pullBatchMaxMessageCount` takes no more.
const PULLED_MAX: i64 = 32;
/// Messages that one request compares with a filter.
const SCANNED_MAX: usize = 10_000;
/// The time after which a request returns what it has found.
pub(super) const SCAN_TIME_MAX: Duration = Duration::from_secs(2);

/// The permits for answers that hold messages.
#[derive(Debug)]
pub(crate) struct Readers(Semaphore);

impl Default for Readers {
    fn default() -> Self {
        Self(Semaphore::new(ANSWERS_MAX))
    }
}

impl Readers {
    /// The permit for one answer.
    pub async fn place(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("it is never closed")
    }
}

/// What was found.
#[derive(Debug, Default, Serialize)]
pub(super) struct Listing {
    pub rows: Vec<Line>,
    /// The brokers that did not answer.
    late: Late,
    /// The brokers that may have more messages with a key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partial: Vec<String>,
    /// The cursor of the next page, if there is one.
    next: Option<String>,
    /// The cursor after the newest messages, from which a live tail continues.
    head: String,
    /// When the list was begun. A live tail reads the queues that `head` lacks from then on.
    at: i64,
    /// The messages that were compared with the filter.
    scanned: usize,
    /// The messages that are left for later pages.
    remaining: i64,
}

impl Listing {
    /// A list without further pages.
    pub fn whole(rows: Vec<Line>, late: Late) -> Self {
        Self { rows, late, ..Self::default() }
    }
}

/// Which messages come first.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Order {
    Latest,
    Earliest,
}

/// The brokers that did not answer a request for a list.
#[derive(Default)]
struct Silences {
    late: Late,
    last: Option<ConsoleError>,
}

impl Silences {
    /// The value of an outcome; `None` if its broker is silent, and an error if it has refused.
    fn pass<T>(&mut self, broker: &str, outcome: Result<T, AdminError>) -> Result<Option<T>, AdminError> {
        match outcome {
            Err(error) if is_silence(&error) => {
                self.late.note(broker, 0);
                self.last = Some(ConsoleError::at(broker, error));
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// The list, or the error of a silent broker if no message was read.
    fn finish(self, listing: Listing) -> Result<Listing, ConsoleError> {
        match self.last {
            Some(error) if listing.scanned == 0 => Err(error),
            _ => Ok(Listing { late: self.late, ..listing }),
        }
    }
}

/// One queue in the merge of all queues by store time.
struct QueueReader {
    /// Its offsets are those that are not pulled yet.
    range: QueueRange,
    /// Messages that are pulled and not taken: store time, offset, and the line of one that passes the filter.
    pulled: VecDeque<(i64, i64, Option<Line>)>,
    /// The number of messages in the next pull. It grows, because most queues add few messages to a page.
    step: i64,
}

impl QueueReader {
    /// Pulls until it has a message, or the range is empty.
    async fn fill(
        &mut self,
        console: &Console,
        order: Order,
        filter: &ContentFilter,
    ) -> Result<(), AdminError> {
        while self.pulled.is_empty() && !self.range.offsets.is_empty() {
            let (start, end) = (self.range.offsets.start, self.range.offsets.end);
            let (from, to) = match order {
                Order::Latest => (start.max(end - self.step), end),
                Order::Earliest => (start, end.min(start + self.step)),
            };
            let (mut next, mut pulled) = (from, Vec::new());
            while next < to {
                let add = |message: &MessageExt| {
                    let line =
                        filter.matches(message).then(|| Line::new(&self.range.queue.broker_name, message));
                    pulled.push((message.store_timestamp, message.queue_offset.cast_signed(), line));
                };
                next = self.range.pull(console, next..to, add).await?;
            }
            if order == Order::Latest {
                pulled.reverse();
            }
            self.range.offsets = if order == Order::Latest { start..from } else { to..end };
            (self.pulled, self.step) = (pulled.into(), (self.step * 2).min(PULLED_MAX));
        }
        Ok(())
    }

    /// The offset at which the next page continues, and the number of messages from there on.
    fn rest(&self, order: Order) -> (i64, i64) {
        let (offsets, first) = (&self.range.offsets, self.pulled.front().map(|(_, offset, _)| *offset));
        let position = match order {
            Order::Latest => first.map_or(offsets.end, |offset| offset + 1),
            Order::Earliest => first.unwrap_or(offsets.start),
        };
        (position, offsets.end - offsets.start + self.pulled.len() as i64)
    }
}

/// The first messages of a topic within `bounds` that pass a filter.
pub(super) async fn of_queues(
    console: &Console,
    topic: &str,
    (order, bounds): (Order, &Bounds),
    filter: &ContentFilter,
) -> Result<Listing, ConsoleError> {
    let at = now_ms();
    let (mut silences, mut head, mut readers) = (Silences::default(), bounds.from.clone(), Vec::new());
    for (broker, range) in ranges::of_topic(console, topic, bounds, &mut silences.late).await? {
        if let Some(range) = silences.pass(&broker, range)? {
            head.set(&range.queue, range.offsets.end);
            readers.push(QueueReader { range, pulled: VecDeque::new(), step: 1 });
        }
    }
    let fills = ask_all(&mut readers, |reader| async move {
        let outcome = reader.fill(console, order, filter).await;
        (reader.range.queue.broker_name.clone(), outcome)
    });
    for (broker, outcome) in fills.await {
        silences.pass(&broker, outcome)?;
    }
    let mut listing = Listing { head: head.text(), at, ..Listing::default() };
    let deadline = Instant::now() + SCAN_TIME_MAX;
    let lines_max = bounds.count.map_or(LINES_MAX, |count| count.clamp(1, LINES_MAX));
    let has_room = |listing: &Listing| {
        listing.rows.len() < lines_max && listing.scanned < SCANNED_MAX && Instant::now() < deadline
    };
    while has_room(&listing)
        && let Some(index) = first_in(order, &readers)
    {
        let reader = &mut readers[index];
        listing.rows.extend(reader.pulled.pop_front().and_then(|(_, _, line)| line));
        listing.scanned += 1;
        let outcome = reader.fill(console, order, filter).await;
        silences.pass(&reader.range.queue.broker_name, outcome)?;
    }
    let mut next = if order == Order::Latest { bounds.to.clone() } else { bounds.from.clone() };
    for reader in &readers {
        let (position, remaining) = reader.rest(order);
        next.set(&reader.range.queue, position);
        listing.remaining += remaining;
    }
    listing.next = (listing.remaining > 0).then(|| next.text());
    silences.finish(listing)
}

/// The reader whose next message comes first.
fn first_in(order: Order, readers: &[QueueReader]) -> Option<usize> {
    let times =
        readers.iter().enumerate().filter_map(|(index, reader)| Some((reader.pulled.front()?.0, index)));
    let first = if order == Order::Latest { times.max() } else { times.min() };
    first.map(|(_, index)| index)
}

/// The messages of a topic with a key that pass a filter, the latest first.
pub(super) async fn by_key(
    console: &Console,
    topic: &str,
    key: &str,
    filter: &ContentFilter,
) -> Result<Listing, ConsoleError> {
    let (header, mut silences) = (&key_query::header(topic, key), Silences::default());
    let brokers = session::reachable(&*ranges::route(console, topic, &mut silences.late).await?);
    let outcomes = ask_all(brokers, |(broker, address)| async move {
        let outcome = with_key(console, (&broker, &address), header, filter).await;
        (broker, outcome)
    });
    let mut listing = Listing::default();
    for (broker, outcome) in outcomes.await {
        let (lines, is_partial) = silences.pass(&broker, outcome)?.unwrap_or_default();
        listing.partial.extend(is_partial.then_some(broker));
        listing.scanned += lines.len();
        listing.rows.extend(lines.into_iter().flatten());
    }
    listing.rows.sort_by_key(|line| Reverse(line.stored));
    silences.finish(listing)
}

/// A line for each message of one broker with a key, `None` for one that the filter excludes, and whether there may be more.
async fn with_key(
    console: &Console,
    (broker, address): (&str, &str),
    header: &QueryMessageRequestHeader,
    filter: &ContentFilter,
) -> Result<(Vec<Option<Line>>, bool), AdminError> {
    let mut lines = Vec::new();
    let select = |message: MessageExt| {
        let is_selected = filter.matches(&message);
        lines.push(is_selected.then(|| Line::new(broker, &message)));
        is_selected
    };
    let is_partial = key_query::each(console, address, header.clone(), select).await?;
    Ok((lines, is_partial))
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
    use protocol::message::{MessageFields, encode_record, patch_record};
    use protocol::{BytesMut, RemotingCommand, RequestCode, ResponseCode};

    use super::*;
    use crate::http::QueryString;
    use crate::pages::ranges::Cursor;
    use crate::test_server::server;

    const QUEUES: i32 = 24;
    const IN_EACH: i64 = 1000;

    /// A broker whose queues got a message each in turn. It counts the messages that it returns.
    fn answer(request: &RemotingCommand, given: &AtomicUsize) -> Option<RemotingCommand> {
        let success = RemotingCommand::response(ResponseCode::Success);
        match request.request_code()? {
            RequestCode::GetMaxOffset => {
                Some(success.with_header(&GetMaxOffsetResponseHeader { offset: IN_EACH }))
            }
            RequestCode::GetMinOffset => Some(success.with_header(&GetMinOffsetResponseHeader { offset: 0 })),
            RequestCode::PullMessage => {
                let asked: PullMessageRequestHeader = request.header().ok()?;
                let end = asked.queue_offset + i64::from(asked.max_msg_nums);
                let (host, mut body) = ("127.0.0.1:1".parse().ok()?, BytesMut::new());
                for offset in asked.queue_offset..end {
                    let start = body.len();
                    let fields = MessageFields::new("T", asked.queue_id, b"large", host, host);
                    encode_record(&fields, &mut body).ok()?;
                    let stored = offset * i64::from(QUEUES) + i64::from(asked.queue_id);
                    patch_record(&mut body[start..], offset.cast_unsigned(), 0, stored);
                    given.fetch_add(1, Ordering::Relaxed);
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
        let given = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&given);
        let broker = server(move |request| answer(request, &counted));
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
        let names = server(move |request| {
            let is_route = request.request_code() == Some(RequestCode::GetRouteInfoByTopic);
            Some(match is_route && !is_busy.swap(true, Ordering::Relaxed) {
                true => RemotingCommand::response(ResponseCode::Success).with_body(route.encode()),
                false => RemotingCommand::response(ResponseCode::SystemBusy),
            })
        });
        let console = Console::start(&names.local_addr().to_string(), None, None);
        let all = ContentFilter::new(None);
        let list = of_queues(&console, "T", (Order::Latest, &Bounds::default()), &all).await.unwrap();
        let times: Vec<i64> = list.rows.iter().map(|line| line.stored).collect();
        let end = IN_EACH * i64::from(QUEUES);
        assert_eq!(times, (end - 64..end).rev().collect::<Vec<_>>());
        assert!(given.load(Ordering::Relaxed) < 256, "{given:?} messages were read");
        assert_eq!(list.late, Late::default());
        let again = of_queues(&console, "T", (Order::Latest, &Bounds::default()), &all).await.unwrap();
        assert!(again.rows.len() == 64 && again.late != Late::default(), "the name server is busy");

        // Each page continues exactly where the one before it has ended.
        for order in [Order::Latest, Order::Earliest] {
            let (mut bounds, mut times) = (Bounds::default(), Vec::new());
            for _ in 0..3 {
                let page = of_queues(&console, "T", (order, &bounds), &all).await.unwrap();
                times.extend(page.rows.iter().map(|line| line.stored));
                assert_eq!(page.remaining, end - times.len() as i64);
                let cursor =
                    Cursor::of(&QueryString::parse(&format!("c={}", page.next.unwrap())), "c").unwrap();
                *(if order == Order::Latest { &mut bounds.to } else { &mut bounds.from }) = cursor;
            }
            let expected =
                (0..times.len() as i64).map(|at| if order == Order::Latest { end - 1 - at } else { at });
            assert_eq!(times, expected.collect::<Vec<_>>());
        }
    }

    #[tokio::test]
    async fn a_list_and_a_download_by_key_name_the_broker_whose_result_is_partial() {
        let success = || RemotingCommand::response(ResponseCode::Success);
        let broker = server(move |request| {
            let asked: QueryMessageRequestHeader = request.header().ok()?;
            Some(if asked.key.as_str() == "old" {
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
        let names = server(move |_| Some(success().with_body(route.encode())));
        let (console, all) =
            (Console::start(&names.local_addr().to_string(), None, None), ContentFilter::new(None));
        for (key, partial) in [("old", vec!["b"]), ("new", vec![])] {
            assert_eq!(by_key(&console, "T", key, &all).await.unwrap().partial, partial);
            assert_eq!(
                crate::pages::download::by_key(&console, "T", key, &all).await.unwrap().partial,
                partial
            );
        }
    }
}
