//! The offsets between which a page reads each queue of a topic, and the cursor with which the next request continues.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use admin::concurrency::call_all;
use admin::offsets::{self, PullStatus};
use admin::{AdminError, dead_letters, session};
use parking_lot::Mutex;
use protocol::body::{MessageQueue, TopicRouteData};
use protocol::message::MessageExt;
use protocol::{ResponseCode, perm, topic};
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::down_brokers;
use crate::response_cache::{BrokerDataGaps, is_unavailable};

/// The offset of a queue that is not in a cursor.
const UNKNOWN_OFFSET: i64 = -1;

/// An offset for each queue: by broker name, in the order of the queue ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct QueueCursor(BTreeMap<String, Vec<i64>>);

impl QueueCursor {
    /// Parses the cursor in the query parameter `name`; empty if that is absent.
    pub fn from_query(query: &QueryString, name: &'static str) -> Result<Self, ConsoleError> {
        let parse =
            |text| serde_json::from_str(text).map(Self).map_err(|_| ConsoleError::InvalidParameter { name });
        query.text(name).map_or_else(|| Ok(Self::default()), parse)
    }

    /// The cursor as JSON, which the page sends back.
    pub fn encode(&self) -> String {
        serde_json::to_string(&self.0).unwrap_or_default()
    }

    pub fn brokers(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub fn set(&mut self, queue: &MessageQueue, offset: i64) {
        let (offsets, id) = (self.0.entry(queue.broker_name.clone()).or_default(), index(queue));
        offsets.resize(offsets.len().max(id + 1), UNKNOWN_OFFSET);
        offsets[id] = offset;
    }

    pub fn get(&self, queue: &MessageQueue) -> Option<i64> {
        self.0.get(&queue.broker_name)?.get(index(queue)).copied().filter(|offset| *offset >= 0)
    }
}

fn index(queue: &MessageQueue) -> usize {
    usize::try_from(queue.queue_id).unwrap_or(0)
}

/// Which messages of a topic are read. A queue starts at `from`, else at `time`, else at its first message. It ends at
/// `to`, else at its last message.
#[derive(Debug, Default)]
pub(super) struct ReadBounds {
    /// A store time, in Unix milliseconds.
    pub time: Option<i64>,
    pub from: QueueCursor,
    pub to: QueueCursor,
    /// The only queue that is read.
    pub only_queue: Option<StartPosition>,
    /// A smaller page size than the default.
    pub count: Option<usize>,
    /// Whether dead letters that were resent or dismissed are left out.
    pub only_open_dead_letters: bool,
}

/// A queue, and the offset at which its first page starts.
#[derive(Debug)]
pub(super) struct StartPosition {
    broker: String,
    queue: i32,
    offset: i64,
}

impl StartPosition {
    /// The position in a request with `by=offset`. Without an offset the queue is read from its first message.
    pub fn from_query(query: &QueryString) -> Result<Option<Self>, ConsoleError> {
        if query.text("by") != Some("offset") {
            return Ok(None);
        }
        let offset = query.number::<u64>("offset")?.unwrap_or(0);
        Ok(Some(Self {
            broker: query.require("broker")?.to_owned(),
            queue: query.number("queue")?.ok_or(ConsoleError::InvalidParameter { name: "queue" })?,
            offset: i64::try_from(offset).unwrap_or(i64::MAX),
        }))
    }
}

#[derive(Debug)]
pub(super) struct QueueRange {
    address: String,
    pub queue: MessageQueue,
    pub offsets: Range<i64>,
}

/// A topic's route, or the cached one if no name server responds. A broker name that is down is in no route but may
/// have the topic, so it is recorded in `late`, the brokers with missing data.
pub(super) async fn route(
    console: &Console,
    topic: &str,
    late: &mut BrokerDataGaps,
) -> Result<Arc<TopicRouteData>, AdminError> {
    let request = Some(console.session.route(topic));
    let (route, down) = tokio::join!(
        console.responses.routes.fetch("The name server", topic, request, late),
        down_brokers(console)
    );
    let route = match route {
        // A group has no dead-letter topic before its first dead letter.
        Err(error)
            if error.has_code(ResponseCode::TopicNotExist) && (!down.is_empty() || topic::is_dlq(topic)) =>
        {
            Arc::default()
        }
        route => route?,
    };
    let reachable = session::broker_addresses(&route);
    down.iter()
        .filter(|broker| !reachable.contains_key(*broker))
        .for_each(|broker| late.record_missing(broker));
    Ok(route)
}

/// The range of each readable queue, or its broker's error. After one timeout, a broker's remaining queues are skipped.
pub(super) async fn for_topic(
    console: &Console,
    topic: &str,
    bounds: &ReadBounds,
    late: &mut BrokerDataGaps,
) -> Result<Vec<(String, Result<QueueRange, AdminError>)>, ConsoleError> {
    let route = route(console, topic, late).await?;
    let (addresses, unresponsive) = (&session::broker_addresses(&route), &Mutex::new(Vec::<String>::new()));
    let mut queues = offsets::readable_queues(topic, &route);
    for data in
        route.queue_datas.iter().filter(|data| !perm::is_readable(data.perm) || data.read_queue_nums == 0)
    {
        late.record_unreadable(&data.broker_name);
    }
    if let Some(StartPosition { broker, queue: id, .. }) = &bounds.only_queue {
        queues.retain(|queue| queue.broker_name == *broker && queue.queue_id == *id);
        // A broker name that is down is in no route, and `late` names it.
        if queues.is_empty() && !late.contains(broker) {
            return Err(ConsoleError::NotFound {
                what: "readable queue",
                name: format!("{topic}/{broker}/{id}"),
            });
        }
    }
    let ranges = call_all(queues, |queue| async move {
        let broker = queue.broker_name.clone();
        let address = addresses.get(&broker).filter(|_| !unresponsive.lock().contains(&broker))?;
        let range = QueueRange::resolve(console, address, queue, bounds).await;
        if range.as_ref().is_err_and(is_unavailable) {
            unresponsive.lock().push(broker.clone());
        }
        Some((broker, range))
    });
    Ok(ranges.await.into_iter().flatten().collect())
}

impl QueueRange {
    async fn resolve(
        console: &Console,
        address: &str,
        queue: MessageQueue,
        bounds: &ReadBounds,
    ) -> Result<Self, AdminError> {
        let session = &console.session;
        let (min, max) =
            (offsets::min(session, address, &queue).await?, offsets::max(session, address, &queue).await?);
        let min = if bounds.only_open_dead_letters {
            min.max(dead_letters::first_open_offset(session, address, &queue).await?)
        } else {
            min
        };
        let first = bounds.only_queue.as_ref().map(|position| position.offset);
        let from = match (bounds.from.get(&queue).or(first), bounds.time) {
            (Some(offset), _) => offset,
            (None, Some(time)) => offsets::at_time(session, address, &queue, time).await?,
            (None, None) => min,
        };
        let end = bounds.to.get(&queue).map_or(max, |offset| offset.min(max));
        Ok(Self { address: address.to_owned(), offsets: from.max(min).min(end)..end, queue })
    }

    /// Pulls once from the start of `part`. Returns the offset of the next pull, which is at most the end of `part`.
    pub async fn pull(
        &self,
        console: &Console,
        part: Range<i64>,
        mut each: impl FnMut(&MessageExt),
    ) -> Result<i64, AdminError> {
        let _permit = console.message_read_permits.acquire().await;
        let (session, Range { start, end }) = (&console.session, part);
        // After a gap in the queue, a broker returns later messages, possibly beyond `end`.
        let visit_in_range = |message: MessageExt| {
            if message.queue_offset.cast_signed() < end {
                each(&message);
            }
        };
        let (status, next) =
            offsets::pull_each(session, &self.address, &self.queue, "*", start, end - start, visit_in_range)
                .await?;
        // If the next offset does not advance, return `end` so that the caller's loop terminates.
        Ok(if next <= start || status == PullStatus::NoNewMessage { end } else { next.min(end) })
    }
}
