//! Dead letters: the groups that have some, and resending or dismissing the open ones.

use std::sync::Arc;

use admin::AdminError;
use admin::dead_letters::{self, DeadLetters, Outcome, Resend};
use admin::messages::Found;
use admin::overlap::ask_all;
use protocol::body::TopicStatsTable;
use protocol::topic;
use serde::{Deserialize, Serialize};

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::sorting::{Key, sort};
use crate::pages::topics::{contains, statistics, stats_of};
use crate::pages::{Rows, all_brokers, down_brokers, messages, part_of, ranges};

/// Messages that one request sends again. To send all, a page repeats the request, and can show the progress.
const SENT_MAX: i64 = 200;

/// A group with dead letters.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    group: String,
    topic: String,
    count: i64,
    /// Those of them that are neither resent nor dismissed.
    open: i64,
    /// When the last message became a dead letter.
    last: i64,
}

pub(super) async fn groups(console: &Console, values: &QueryString) -> Result<Rows<Row>, ConsoleError> {
    let list = console.directory.topics(&console.session).await?;
    let is_asked = |name: &str| topic::is_dlq(name) && contains(name, values.text("text"));
    let mut found: Vec<_> = list.all.iter().filter(|topic| is_asked(&topic.name)).collect();
    sort(&mut found, values, |topic, column| {
        Key::of_topic(&topic.name, console.watched.topics.statistics(&topic.name), column)
    });
    let mut part = part_of(found, values)?;
    part.late = list.late.clone();
    part.late.extend(&Late::missing(&down_brokers(console).await));
    let rows = ask_all(part.rows.into_iter().cloned(), |topic| async move {
        let brokers: Vec<String> = topic.at.into_keys().collect();
        let (stats, late) = stats_of(console, &topic.name, &brokers).await;
        let statistics = statistics(console, &topic.name, &stats);
        let open = count_open(console, &stats, &late).await;
        (topic.name, statistics, open, late)
    });
    let mut rows = rows.await;
    sort(&mut rows, values, |(name, statistics, ..), column| Key::of_topic(name, *statistics, column));
    let rows = rows.into_iter().map(|(name, statistics, open, late)| {
        part.late.extend(&late);
        let (group, statistics) =
            (name.trim_start_matches(topic::DLQ_PREFIX).to_owned(), statistics.unwrap_or_default());
        Row { group, topic: name, count: statistics.kept, open, last: statistics.last }
    });
    Ok(Rows { rows: rows.collect(), total: part.total, late: part.late })
}

/// The number of open dead letters in these queues. If a broker does not tell its position, all of its dead letters count.
pub(super) async fn count_open(
    console: &Console,
    stats: &[(String, Arc<TopicStatsTable>)],
    late: &Late,
) -> i64 {
    let masters = console.directory.masters(&console.session).await.unwrap_or_default();
    let mut open = 0;
    for (broker, stats) in stats {
        for (queue, kept) in &stats.offset_table {
            let position = match masters.get(broker).filter(|_| !late.has(broker)) {
                Some(address) => dead_letters::position(&console.session, address, queue).await.unwrap_or(0),
                None => 0,
            };
            open += (kept.max_offset - position.max(kept.min_offset)).max(0);
        }
    }
    open
}

/// The dead letters that are sent to their group again.
#[derive(Debug, Deserialize)]
pub(super) struct Order {
    group: String,
    /// The offset message id of one message; `None` means all open ones, from `next` on.
    place: Option<String>,
    next: Option<Cursor>,
    /// Whether that one message is sent even if it was resent before.
    #[serde(default)]
    again: bool,
}

/// The place in a group's dead letters at which the next request continues.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Cursor {
    broker: String,
    queue: i32,
    offset: i64,
    /// The end of the queue at the first request. Messages that fail again are stored after it.
    end: Option<i64>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Done {
    sent: usize,
    /// The messages that were resent before, and not sent again.
    already_sent: usize,
    /// The messages that stay open, although this request has handled them.
    open: usize,
    /// The messages that would not have arrived.
    refused: usize,
    /// The reason for the last of these, or why those that were sent may not arrive.
    warning: Option<String>,
    /// Where the next request continues; `None` when all are sent.
    next: Option<Cursor>,
    /// The broker names that this request passed over because they have no master.
    down: Vec<String>,
}

impl Done {
    fn add(&mut self, letters: &DeadLetters, letter: &Found, outcome: Outcome) {
        self.open += usize::from(letters.open.contains(&letter.message.queue_offset.cast_signed()));
        match &outcome {
            Outcome::Resent | Outcome::Uncertain(_) => self.sent += 1,
            Outcome::AlreadyResent => self.already_sent += 1,
            Outcome::Refused(_) => self.refused += 1,
        }
        if let Outcome::Uncertain(reason) | Outcome::Refused(reason) = outcome {
            self.warning = Some(reason);
        }
    }
}

pub(super) async fn send_again(console: &Console, order: Order) -> Result<Done, ConsoleError> {
    let mut done = Done::default();
    if let Some(place) = &order.place {
        let _place = console.readers.place().await;
        let (mut letters, letter) = find(console, &order.group, place).await?;
        if !order.again
            && (is_resent(console, &letter) || letters.was_resent(&console.session, &letter).await?)
        {
            return Ok(Done { already_sent: 1, ..done });
        }
        match resend(console, &mut letters, &letter, Resend::Again).await? {
            Outcome::Refused(reason) => {
                return Err(AdminError::Redelivery { group: order.group, reason }.into());
            }
            outcome => done.add(&letters, &letter, outcome),
        }
        return Ok(done);
    }
    let masters = console.directory.latest_masters(&console.session).await?;
    let mut brokers = all_brokers(console, &masters);
    brokers.retain(|broker, _| order.next.as_ref().is_none_or(|next| next.broker <= *broker));
    for (broker, master) in brokers {
        let Some(address) = master else {
            done.down.push(broker);
            continue;
        };
        for mut letters in DeadLetters::at(&console.session, &address, &order.group).await? {
            let queue = letters.queue.queue_id;
            let mut from = letters.open.start;
            match order.next.as_ref().filter(|next| next.broker == broker) {
                Some(next) if next.queue > queue => continue,
                Some(next) if next.queue == queue => {
                    from = from.max(next.offset);
                    letters.open.end = letters.open.end.min(next.end.unwrap_or(i64::MAX));
                }
                _ => {}
            }
            if from < letters.open.end {
                let offset = send_some(console, &mut letters, from, &mut done).await?;
                done.next = Some(Cursor { broker, queue, offset, end: Some(letters.open.end) });
                return Ok(done);
            }
        }
    }
    Ok(done)
}

/// Resends the dead letters of one request, and returns the offset at which the next request continues.
async fn send_some(
    console: &Console,
    letters: &mut DeadLetters,
    from: i64,
    done: &mut Done,
) -> Result<i64, AdminError> {
    let mut offset = from;
    while offset < letters.open.end.min(from + SENT_MAX) {
        match send_next(console, letters, offset, done).await {
            Ok(next) => offset = next,
            Err(error) if offset == from => return Err(error),
            // This request reports what it has sent. The next one begins here, and returns the error.
            Err(_) => break,
        }
    }
    Ok(offset)
}

/// Resends the first dead letter from an offset on, and returns the offset after it.
async fn send_next(
    console: &Console,
    letters: &mut DeadLetters,
    mut offset: i64,
    done: &mut Done,
) -> Result<i64, AdminError> {
    let _place = console.readers.place().await;
    let Some(letter) = letters.next(&console.session, &mut offset).await? else {
        return Ok(letters.open.end);
    };
    let how = if is_resent(console, &letter) { Resend::Skip } else { Resend::Once };
    let outcome = resend(console, letters, &letter, how).await?;
    done.add(letters, &letter, outcome);
    Ok(offset)
}

async fn resend(
    console: &Console,
    letters: &mut DeadLetters,
    letter: &Found,
    how: Resend,
) -> Result<Outcome, AdminError> {
    let outcome = letters.resend(&console.session, letter, how).await?;
    // A dead letter that is closed needs no record.
    if outcome == Outcome::Resent && letters.open.contains(&letter.message.queue_offset.cast_signed()) {
        console.resent.add(&letter.broker, &letter.message);
    }
    Ok(outcome)
}

fn is_resent(console: &Console, Found { broker, message, .. }: &Found) -> bool {
    console.resent.has(broker, message.store_timestamp, message.physical_offset)
}

/// The dead letter with an offset message id, and its queue.
async fn find(console: &Console, group: &str, place: &str) -> Result<(DeadLetters, Found), ConsoleError> {
    let letter = messages::need(console, &topic::dlq_topic(group), place, None).await?;
    let address = console.session.address_of(&letter.broker).await?;
    let mut queues = DeadLetters::at(&console.session, &address, group).await?.into_iter();
    let message = &letter.message;
    let letters =
        queues.find(|one| one.queue.topic == message.topic && one.queue.queue_id == message.queue_id);
    let unknown = || ConsoleError::Unknown { what: "dead letter", name: place.to_owned() };
    Ok((letters.ok_or_else(unknown)?, letter))
}

/// The dead letters that are closed without a delivery.
#[derive(Debug, Deserialize)]
pub(super) struct Dismissal {
    group: String,
    /// The offset in each queue before which they are. A dead letter that arrives after the page was loaded stays open.
    before: ranges::Cursor,
}

/// Dismisses dead letters, and returns their number.
pub(super) async fn dismiss(console: &Console, order: Dismissal) -> Result<i64, ConsoleError> {
    let mut count = 0;
    for broker in order.before.brokers() {
        let address = console.session.address_of(broker).await?;
        for mut letters in DeadLetters::at(&console.session, &address, &order.group).await? {
            if let Some(end) = order.before.get(&letters.queue) {
                count += letters.dismiss_before(&console.session, end).await?;
            }
        }
    }
    Ok(count)
}
