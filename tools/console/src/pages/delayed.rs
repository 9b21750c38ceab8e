//! The delayed messages that are not due yet, of all brokers, the earliest first.

use admin::AdminError;
use admin::overlap::ask_all;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use serde::{Deserialize, Serialize};

use crate::answers::{Late, is_silence};
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::topics::contains;

/// Messages on one page.
const PAGE: usize = 50;
/// The messages that a broker lists at most, and so the pages reach.
const LISTED_MAX: usize = 1_000;

/// The response to LIST_DELAYED_MESSAGES.
#[derive(Debug, Deserialize)]
struct OfBroker {
    with_level: u64,
    with_time: u64,
    is_partial: bool,
    messages: Vec<Pending>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Pending {
    #[serde(default)]
    broker: String,
    due_ms: i64,
    /// `None` for a delivery time.
    level: Option<u32>,
    topic: String,
    id: String,
    offset_id: String,
    stored_ms: i64,
    tag: String,
    keys: String,
    size: usize,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Delayed {
    rows: Vec<Pending>,
    has_more: bool,
    /// The pending messages of all topics with a delay level, and with a delivery time.
    with_level: u64,
    with_time: u64,
    /// Whether these numbers are only upper limits: a broker counts deleted and recalled messages until they are due.
    is_estimate: bool,
    /// Whether there may be messages that no page shows.
    is_partial: bool,
    /// The brokers that cannot list delayed messages.
    unsupported: Vec<String>,
    late: Late,
}

/// One page from the row `from` on, of the topics whose names contain `topic`.
pub(super) async fn list(console: &Console, values: &QueryString) -> Result<Delayed, ConsoleError> {
    let from = values.number("from")?.unwrap_or(0_usize).min(LISTED_MAX - PAGE);
    let count = from + PAGE + 1;
    let mut request =
        RemotingCommand::request(RequestCode::ListDelayedMessages).with_ext("count", &count.to_string());
    if let Some(topic) = values.text("topic") {
        request = request.with_ext("topicPart", topic);
    }
    let masters = console.directory.masters(&console.session).await?;
    let responses = ask_all(masters.iter(), |(broker, address)| {
        let request = request.clone();
        async move { (broker, console.session.ask(address, request).await) }
    });
    let mut all = Delayed::default();
    for (broker, response) in responses.await {
        match response {
            Ok(response) => {
                let mut here: OfBroker = super::read(&response.body)?;
                // A broker of 0.11.0 ignores `topicPart`, and lists its first messages of all topics.
                let listed = here.messages.len();
                here.messages.retain(|row| contains(&row.topic, values.text("topic")));
                here.is_partial |= listed >= count && here.messages.len() < listed;
                let is_whole = values.text("topic").is_none()
                    && !here.is_partial
                    && here.messages.len() < count.min(LISTED_MAX);
                all.add(broker, here, is_whole);
            }
            Err(error) => all.note(broker, &error),
        }
    }
    all.rows.sort_by_key(|row| row.due_ms);
    let is_last = from + PAGE >= LISTED_MAX;
    all.is_partial |= is_last && all.rows.len() >= LISTED_MAX;
    all.has_more = !is_last && all.rows.len() > from + PAGE;
    all.rows = all.rows.into_iter().skip(from).take(PAGE).collect();
    Ok(all)
}

impl Delayed {
    /// `is_whole` says that the broker has listed all its pending messages.
    fn add(&mut self, broker: &str, here: OfBroker, is_whole: bool) {
        let listed =
            |has_level| here.messages.iter().filter(|row| row.level.is_some() == has_level).count() as u64;
        let (with_level, with_time) =
            if is_whole { (listed(true), listed(false)) } else { (here.with_level, here.with_time) };
        self.with_level += with_level;
        self.with_time += with_time;
        self.is_estimate |= !is_whole && (with_level, with_time) != (listed(true), listed(false));
        self.is_partial |= here.is_partial;
        self.rows.extend(here.messages.into_iter().map(|row| Pending { broker: broker.to_owned(), ..row }));
    }

    fn note(&mut self, broker: &str, error: &AdminError) {
        if error.is(ResponseCode::RequestCodeNotSupported) {
            self.unsupported.push(broker.to_owned());
        } else if is_silence(error) {
            self.late.note(broker, 0);
        } else {
            self.late.refuse(broker, error);
        }
    }
}
