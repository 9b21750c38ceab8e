//! Messages as the JSON lines that `mqadmin produce --json` reads, in parts that a page joins into one file.
//!
//! Always true: a download has every message that it selects, each queue in its order, or it fails, or its last part names the broker
//! names that were down throughout or gave a partial result. It ends with the messages that the topic had when it began.

use admin::{message_json, session};
use protocol::message::MessageExt;
use serde::Serialize;
use tokio::time::Instant;

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::listing::SCAN_TIME_MAX;
use crate::pages::message_view::ContentFilter;
use crate::pages::ranges::{self, Bounds, Cursor, Position};
use crate::pages::{down_brokers, key_query, messages};

/// A part ends with the message that takes it beyond this size.
const PART_BYTES: usize = 4 << 20;
/// The most bytes of the messages with one key, which come in one part.
const BY_KEY_BYTES_MAX: usize = 32 << 20;

/// One part of a download.
#[derive(Debug, Default, Serialize)]
pub(super) struct Part {
    lines: String,
    count: usize,
    /// The `cursor` of the next request, if there is one.
    next: Option<String>,
    /// Its `until`.
    until: String,
    /// The brokers whose messages are missing.
    late: Late,
    /// The brokers that may have more messages with a key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub partial: Vec<String>,
}

impl Part {
    fn add(&mut self, broker: &str, message: &MessageExt) {
        self.lines += &message_json::line(broker, message);
        self.count += 1;
    }
}

/// The next part of the messages that a list with the same values shows on all of its pages.
pub(super) async fn part(console: &Console, values: &QueryString) -> Result<Part, ConsoleError> {
    let filter = ContentFilter::new(values.text("filter"));
    match values.text("by") {
        Some("id") => {
            let (_place, mut part) = (console.readers.place().await, Part::default());
            let found = messages::by_id(console, values.text("topic"), values.need("text")?, None).await?;
            match found {
                Some(found) => part.add(&found.broker, &found.message),
                None => part.late = Late::missing(&down_brokers(console).await),
            }
            Ok(part)
        }
        Some("key") => by_key(console, values.need("topic")?, values.need("text")?, &filter).await,
        by => {
            let (from, to) = (Cursor::of(values, "cursor")?, Cursor::of(values, "until")?);
            let (time, only) = (values.number("time")?, Position::of(values)?);
            let bounds = Bounds { time, from, to, only, only_open: by == Some("open"), ..Bounds::default() };
            of_queues(console, values.need("topic")?, &bounds, &filter).await
        }
    }
}

async fn of_queues(
    console: &Console,
    topic: &str,
    bounds: &Bounds,
    filter: &ContentFilter,
) -> Result<Part, ConsoleError> {
    let (mut part, mut next, mut until) = (Part::default(), Cursor::default(), Cursor::default());
    let ranges = ranges::of_topic(console, topic, bounds, &mut part.late).await?;
    let (deadline, mut is_complete) = (Instant::now() + SCAN_TIME_MAX, true);
    for (broker, range) in ranges {
        let range = range?;
        let (mut position, end) = (range.offsets.start, range.offsets.end);
        while position < end && part.lines.len() < PART_BYTES && Instant::now() < deadline {
            let mut left_out = None;
            let add = |message: &MessageExt| {
                if part.lines.len() >= PART_BYTES {
                    left_out.get_or_insert_with(|| message.queue_offset.cast_signed());
                } else if filter.matches(message) {
                    part.add(&broker, message);
                }
            };
            let after = range.pull(console, position..end, add).await?;
            position = left_out.unwrap_or(after);
        }
        is_complete &= position == end;
        next.set(&range.queue, position);
        until.set(&range.queue, end);
    }
    if let Some(broker) = bounds.to.brokers().find(|broker| !until.brokers().any(|known| known == *broker)) {
        return Err(admin::AdminError::BrokerUnknown { broker: broker.clone() }.into());
    }
    Ok(Part { next: (!is_complete).then(|| next.text()), until: until.text(), ..part })
}

pub(super) async fn by_key(
    console: &Console,
    topic: &str,
    key: &str,
    filter: &ContentFilter,
) -> Result<Part, ConsoleError> {
    let mut part = Part::default();
    let route = ranges::route(console, topic, &mut part.late).await?;
    for (broker, address) in session::reachable(&route) {
        let select = |message: MessageExt| {
            let is_selected = filter.matches(&message);
            if is_selected && part.lines.len() <= BY_KEY_BYTES_MAX {
                part.add(&broker, &message);
            }
            is_selected
        };
        if key_query::each(console, &address, key_query::header(topic, key), select).await? {
            part.partial.push(broker);
        }
    }
    if part.lines.len() > BY_KEY_BYTES_MAX {
        return Err(ConsoleError::DownloadTooLarge { bytes_max: BY_KEY_BYTES_MAX });
    }
    Ok(part)
}
