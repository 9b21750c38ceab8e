//! Finds messages by id, key, time or offset, and shows a message's history.

use admin::AdminError;
use admin::message_history::{self, MessageCopy, MessageHistory};
use admin::messages::LocatedMessage;
use admin::trace::{self, TraceType};
use protocol::message::MessageExt;
use protocol::{Bytes, topic};
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::listing::{self, MessageListing, ScanOrder};
use crate::pages::message_view::{ContentFilter, MessageDetails, MessageRow};
use crate::pages::ranges::{QueueCursor, ReadBounds, StartPosition};
use crate::pages::{down_brokers, key_query};
use crate::response_cache::{BrokerDataGaps, is_unavailable};

/// Lists a topic's messages that contain `filter`: `by=id`, `by=key`, `by=time`, `by=offset` or `by=open` (dead
/// letters neither resent nor dismissed), otherwise the latest.
///
/// `cursor` is the previous page's `next`. A live tail passes its last response's `head` as `since`, and its first
/// response's `at` as `opened`.
pub(super) async fn find(console: &Console, query: &QueryString) -> Result<MessageListing, ConsoleError> {
    let (filter, cursor) =
        (ContentFilter::new(query.text("filter")), QueueCursor::from_query(query, "cursor")?);
    let (order, bounds) = match query.text("by") {
        Some("id") => {
            let _permit = console.message_read_permits.acquire().await;
            let found = by_id(console, query.text("topic"), query.require("text")?, None).await?;
            let rows = found.iter().map(|found| MessageRow::new(&found.broker, &found.message)).collect();
            let down = if found.is_none() { down_brokers(console).await } else { Vec::new() };
            return Ok(MessageListing::single_page(rows, BrokerDataGaps::missing(&down)));
        }
        Some("key") => {
            return listing::by_key(console, query.require("topic")?, query.require("text")?, &filter).await;
        }
        Some("time") => {
            let time = query.number("time")?.ok_or(ConsoleError::InvalidParameter { name: "time" })?;
            (ScanOrder::Earliest, ReadBounds { time: Some(time), from: cursor, ..ReadBounds::default() })
        }
        Some("open") => (
            ScanOrder::Earliest,
            ReadBounds { only_open_dead_letters: true, from: cursor, ..ReadBounds::default() },
        ),
        Some("offset") => (
            ScanOrder::Earliest,
            ReadBounds {
                only_queue: StartPosition::from_query(query)?,
                from: cursor,
                ..ReadBounds::default()
            },
        ),
        _ => {
            let (time, from) = (query.number("opened")?, QueueCursor::from_query(query, "since")?);
            (ScanOrder::Latest, ReadBounds { time, from, to: cursor, ..ReadBounds::default() })
        }
    };
    let bounds = ReadBounds { count: query.number("count")?, ..bounds };
    let mut listing = listing::read_queues(console, query.require("topic")?, order, &bounds, &filter).await?;
    listing.rows.iter_mut().for_each(|row| row.mark_if_resent(&console.resent));
    Ok(listing)
}

/// One message with its history and its client traces.
#[derive(Debug, Serialize)]
pub(super) struct MessagePage {
    message: MessageDetails,
    /// The history; `None` if the message's broker did not respond, and `story_error` says why.
    story: Option<MessageHistory>,
    story_error: Option<String>,
    /// The records that clients with tracing enabled wrote to the trace topic.
    traces: Vec<TraceRow>,
    late: BrokerDataGaps,
}

#[derive(Debug, Serialize)]
struct TraceRow {
    at: i64,
    is_send: bool,
    group: String,
    client: String,
    cost: i64,
    is_success: bool,
}

/// A message's traces, oldest first. `first` is the message's oldest stored copy.
async fn traces(
    console: &Console,
    id: &str,
    first: Option<&MessageCopy>,
    late: &mut BrokerDataGaps,
) -> Vec<TraceRow> {
    let header = key_query::header(topic::TRACE, id);
    let mut traces = Vec::new();
    // Most clusters have no trace topic.
    for (broker, address) in console.session.brokers_of_topic(topic::TRACE).await.unwrap_or_default() {
        let add = |message: MessageExt| {
            traces.extend(trace::read(&message, id).into_iter().map(|record| TraceRow {
                at: record.timestamp,
                is_send: record.kind == TraceType::Pub,
                group: record.group,
                client: record.client_host,
                cost: record.cost_ms,
                is_success: record.is_success,
            }));
        };
        let _permit = console.message_read_permits.acquire().await;
        let outcome =
            message_history::query_since(&console.session, first, &broker, &address, &header, add).await;
        if outcome.is_err_and(|error| is_unavailable(&error)) {
            late.record_missing(&broker);
        }
    }
    traces.sort_by_key(|trace| trace.at);
    traces
}

/// A message without its history, for an expanded list row.
pub(super) async fn content(console: &Console, query: &QueryString) -> Result<MessageDetails, ConsoleError> {
    let _permit = console.message_read_permits.acquire().await;
    let found = require(console, query.require("topic")?, query.require("id")?, query.text("key")).await?;
    Ok(MessageDetails::new(&found.broker, &found.message))
}

/// The message with `id`, and what each group did with it. The unique key `key` is the fallback if the offset id no
/// longer finds it.
pub(super) async fn show(console: &Console, query: &QueryString) -> Result<MessagePage, ConsoleError> {
    let (permit, topic) = (console.message_read_permits.acquire().await, query.require("topic")?);
    let mut found = require(console, topic, query.require("id")?, query.text("key")).await?;
    let mut message = MessageDetails::new(&found.broker, &found.message);
    // Drop the body, so that the permit can be released before the slow history queries.
    found.message.body = Bytes::new();
    drop(permit);
    let (story, story_error) = match message_history::for_message(&console.session, &found).await {
        Ok(history) => (Some(history), None),
        Err(error) => (None, Some(ConsoleError::from(error).to_string())),
    };
    // A delayed message's id refers to its pending copy in a system topic. Show the delivered copy if there is one.
    let is_pending_copy = message_history::is_half_or_delayed(&found.message) && found.message.topic != topic;
    let in_topic = story.iter().flat_map(|story| &story.records).find(|record| record.topic == topic);
    if is_pending_copy && let Some(record) = in_topic {
        let _permit = console.message_read_permits.acquire().await;
        if let Ok(Some(delivered)) = by_id(console, Some(topic), &record.offset_id, None).await {
            message = MessageDetails::new(&delivered.broker, &delivered.message);
        }
    }
    let mut late = BrokerDataGaps::default();
    let first = story.as_ref().and_then(|story| story.records.first());
    let traces = traces(console, &found.message.message_id(), first, &mut late).await;
    Ok(MessagePage { message, story, story_error, traces, late })
}

/// A message by its offset message id or its unique key. Without a topic all topics are searched.
pub(super) async fn by_id(
    console: &Console,
    topic: Option<&str>,
    id: &str,
    key: Option<&str>,
) -> Result<Option<LocatedMessage>, ConsoleError> {
    let found = match (message_history::find(&console.session, topic, id).await, key) {
        (Err(error), Some(key)) => {
            message_history::find(&console.session, topic, key).await.map_err(|_| error)
        }
        (found, _) => found,
    };
    match found {
        Ok(found) => {
            // Audit the actual topic: an id finds its message whichever topic the request names.
            tracing::info!(target: daemon::CONSOLE_AUDIT, topic = found.message.topic, id, "message found");
            Ok(Some(found))
        }
        Err(AdminError::MessageUnknown { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Like [`by_id`], but fails if the message is not found.
pub(super) async fn require(
    console: &Console,
    topic: &str,
    id: &str,
    key: Option<&str>,
) -> Result<LocatedMessage, ConsoleError> {
    if let Some(found) = by_id(console, Some(topic), id, key).await? {
        return Ok(found);
    }
    Err(match down_brokers(console).await {
        down if down.is_empty() => ConsoleError::NotFound { what: "message", name: id.to_owned() },
        down => ConsoleError::MessageUnavailable { id: id.to_owned(), down },
    })
}
