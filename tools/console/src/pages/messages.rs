//! Finding messages by id, by key, by time and by offset, and the story of one.

use admin::AdminError;
use admin::messages::Found;
use admin::story::{self, Record, Story};
use admin::trace::{self, TraceType};
use protocol::message::MessageExt;
use protocol::{Bytes, topic};
use serde::Serialize;

use crate::answers::{Late, is_silence};
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::listing::{self, Listing, Order};
use crate::pages::message_view::{ContentFilter, Line, Whole};
use crate::pages::ranges::{Bounds, Cursor, Position};
use crate::pages::{down_brokers, key_query};

/// Messages of a topic that contain `filter`: `by=id`, `by=key`, `by=time` or `by=offset` (the first from there on), else
/// the latest. `cursor` is the `next` of the page before, `since` the `head` of a live tail's last answer, and `opened` the `at` of
/// its first.
pub(super) async fn find(console: &Console, values: &QueryString) -> Result<Listing, ConsoleError> {
    let (filter, cursor) = (ContentFilter::new(values.text("filter")), Cursor::of(values, "cursor")?);
    let (order, bounds) = match values.text("by") {
        Some("id") => {
            let _place = console.readers.place().await;
            let found = by_id(console, values.text("topic"), values.need("text")?, None).await?;
            let rows = found.iter().map(|found| Line::new(&found.broker, &found.message)).collect();
            let down = if found.is_none() { down_brokers(console).await } else { Vec::new() };
            return Ok(Listing::whole(rows, Late::missing(&down)));
        }
        Some("key") => {
            return listing::by_key(console, values.need("topic")?, values.need("text")?, &filter).await;
        }
        Some("time") => {
            let time = values.number("time")?.ok_or(ConsoleError::Value { name: "time" })?;
            (Order::Earliest, Bounds { time: Some(time), from: cursor, ..Bounds::default() })
        }
        Some("open") => (Order::Earliest, Bounds { only_open: true, from: cursor, ..Bounds::default() }),
        Some("offset") => {
            (Order::Earliest, Bounds { only: Position::of(values)?, from: cursor, ..Bounds::default() })
        }
        _ => {
            let (time, from) = (values.number("opened")?, Cursor::of(values, "since")?);
            (Order::Latest, Bounds { time, from, to: cursor, ..Bounds::default() })
        }
    };
    let bounds = Bounds { count: values.number("count")?, ..bounds };
    let mut listing = listing::of_queues(console, values.need("topic")?, (order, &bounds), &filter).await?;
    listing.rows.iter_mut().for_each(|line| line.mark(&console.resent));
    Ok(listing)
}

/// One message, its story, and its traces.
#[derive(Debug, Serialize)]
pub(super) struct Followed {
    message: Whole,
    /// `None` if the message's broker did not respond; `story_error` then says why.
    story: Option<Story>,
    story_error: Option<String>,
    /// The traces that its clients wrote into the trace topic, if they do that.
    traces: Vec<Trace>,
    /// The brokers whose part is old or missing.
    late: Late,
}

/// A record of a trace.
#[derive(Debug, Serialize)]
struct Trace {
    at: i64,
    is_send: bool,
    group: String,
    client: String,
    cost: i64,
    is_success: bool,
}

/// The traces of a message, the oldest first. `first` is its oldest record.
async fn traces(console: &Console, id: &str, first: Option<&Record>, late: &mut Late) -> Vec<Trace> {
    let header = key_query::header(topic::TRACE, id);
    let mut traces = Vec::new();
    // Most clusters have no trace topic.
    for (broker, address) in console.session.brokers_of(topic::TRACE).await.unwrap_or_default() {
        let add = |message: MessageExt| {
            traces.extend(trace::read(&message, id).into_iter().map(|record| Trace {
                at: record.timestamp,
                is_send: record.kind == TraceType::Pub,
                group: record.group,
                client: record.client_host,
                cost: record.cost_ms,
                is_success: record.is_success,
            }));
        };
        let _place = console.readers.place().await;
        let outcome = story::query_since(&console.session, first, &broker, &address, &header, add).await;
        if outcome.is_err_and(|error| is_silence(&error)) {
            late.note(&broker, 0);
        }
    }
    traces.sort_by_key(|trace| trace.at);
    traces
}

/// A message without its story, for a row of a list.
pub(super) async fn content(console: &Console, values: &QueryString) -> Result<Whole, ConsoleError> {
    let _place = console.readers.place().await;
    let found = need(console, values.need("topic")?, values.need("id")?, values.text("key")).await?;
    Ok(Whole::new(&found.broker, &found.message))
}

/// The message of a topic with this id, and what each group did with it. `key` is its unique key, for when the message is no longer at the
/// place that the id names.
pub(super) async fn show(console: &Console, values: &QueryString) -> Result<Followed, ConsoleError> {
    let (place, topic) = (console.readers.place().await, values.need("topic")?);
    let mut found = need(console, topic, values.need("id")?, values.text("key")).await?;
    let mut message = Whole::new(&found.broker, &found.message);
    // The rest needs no body. Without it this answer frees its permit before it asks the brokers about the groups.
    found.message.body = Bytes::new();
    drop(place);
    let (story, story_error) = match story::of(&console.session, &found).await {
        Ok(story) => (Some(story), None),
        Err(error) => (None, Some(ConsoleError::from(error).to_string())),
    };
    // The id that a delayed message gets from its send names the copy that waits in a system topic.
    let is_waiting_copy = story::is_hidden(&found.message) && found.message.topic != topic;
    let in_topic = story.iter().flat_map(|story| &story.records).find(|record| record.topic == topic);
    if is_waiting_copy && let Some(record) = in_topic {
        let _permit = console.readers.place().await;
        if let Ok(Some(delivered)) = by_id(console, Some(topic), &record.offset_id, None).await {
            message = Whole::new(&delivered.broker, &delivered.message);
        }
    }
    let mut late = Late::default();
    let first = story.as_ref().and_then(|story| story.records.first());
    let traces = traces(console, &found.message.message_id(), first, &mut late).await;
    Ok(Followed { message, story, story_error, traces, late })
}

/// A message by its offset message id or its unique key. Without a topic all topics are searched.
pub(super) async fn by_id(
    console: &Console,
    topic: Option<&str>,
    id: &str,
    key: Option<&str>,
) -> Result<Option<Found>, ConsoleError> {
    let found = match (story::find(&console.session, topic, id).await, key) {
        (Err(error), Some(key)) => story::find(&console.session, topic, key).await.map_err(|_| error),
        (found, _) => found,
    };
    match found {
        Ok(found) => {
            // An id finds its message whichever topic the request names.
            tracing::info!(target: daemon::CONSOLE_AUDIT, topic = found.message.topic, id, "message found");
            Ok(Some(found))
        }
        Err(AdminError::MessageUnknown { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The same, for a message that must exist.
pub(super) async fn need(
    console: &Console,
    topic: &str,
    id: &str,
    key: Option<&str>,
) -> Result<Found, ConsoleError> {
    if let Some(found) = by_id(console, Some(topic), id, key).await? {
        return Ok(found);
    }
    Err(match down_brokers(console).await {
        down if down.is_empty() => ConsoleError::Unknown { what: "message", name: id.to_owned() },
        down => ConsoleError::MessageUnavailable { id: id.to_owned(), down },
    })
}
