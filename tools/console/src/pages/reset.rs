//! Resets the offsets of a group, and previews the effect.

use admin::offsets;
use admin::overlap::ask_all;
use admin::reset::{AT_END, Position, Reset};
use admin::{groups, session};
use protocol::body::MessageQueue;
use serde::{Deserialize, Serialize};

use crate::answers::{Late, is_silence};
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::Question;
use crate::pages::down_brokers;
use crate::refusal::{cause, explained};

/// What a reset would do.
#[derive(Debug, Serialize)]
pub(super) struct Preview {
    /// Messages that the group would get once more.
    again: i64,
    /// Messages that it would never get.
    skipped: i64,
    queues: Vec<Step>,
    /// The broker names that the reset would miss.
    late: Late,
}

/// One queue of it.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Step {
    broker: String,
    id: i32,
    /// The group's position; -1 if it has none.
    now: i64,
    then: i64,
    /// The messages before the position that a POP consumer holds, or that wait for their retry.
    #[serde(skip)]
    open: i64,
}

/// The effect of a reset to `time`; -1 is the end of each queue.
pub(super) async fn preview(console: &Console, values: &Question) -> Result<Preview, ConsoleError> {
    let (group, topic) = (values.need("group")?, values.need("topic")?);
    let timestamp = timestamp_of(values.number("time")?.ok_or(ConsoleError::Value { name: "time" })?);
    let reset = Reset { group, topic, timestamp, is_force: true, cluster: None };
    let route = console.session.route(topic).await?;
    let addresses = session::reachable(&route);
    let mut offsets = std::collections::BTreeMap::new();
    let mut popped = std::collections::BTreeMap::new();
    for (broker, address) in &addresses {
        match groups::stats_at(&console.session, address, group, Some(topic)).await {
            Ok(stats) => {
                offsets.extend(stats.offset_table);
                popped.insert(broker.clone(), reset.pop_positions(&console.session, address).await?);
            }
            // Without this broker's offsets the preview would report that nothing is skipped.
            Err(error) if is_silence(&error) || cause(&error).is_some() => return Err(error.into()),
            // A group that has never consumed has no offsets.
            Err(_) => {}
        }
    }
    let queues = offsets::readable_queues(topic, &route);
    let asked =
        queues.into_iter().filter_map(|queue| Some((addresses.get(&queue.broker_name)?.clone(), queue)));
    let target = async |(address, queue): (String, MessageQueue)| {
        let then = reset.target(&console.session, &address, &queue).await?;
        let committed = offsets.get(&queue).map_or(-1, |offsets| offsets.consumer_offset);
        let position = popped.get(&queue.broker_name).and_then(|queues| queues.get(&queue.queue_id));
        let Position { next: now, open, .. } = position.copied().unwrap_or_else(|| Position::at(committed));
        Ok::<_, ConsoleError>(Step { broker: queue.broker_name, id: queue.queue_id, now, then, open })
    };
    let steps = ask_all(asked, target).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let late = Late::missing(&down_holders(console, topic).await);
    Ok(Preview { late, ..summed(steps, timestamp == AT_END) })
}

/// The broker names that are down, except those whose last list of topics lacked this one.
async fn down_holders(console: &Console, topic: &str) -> Vec<String> {
    let mut down = down_brokers(console).await;
    if let Ok(list) = console.directory.topics(&console.session).await
        && let Some(known) = list.find(topic)
    {
        down.retain(|broker| known.at.contains_key(broker) || !list.late.has(broker));
    }
    down
}

/// Midnight of 1 January 1970 is a negative time east of Greenwich, and means the beginning.
fn timestamp_of(time: i64) -> i64 {
    if time == AT_END { AT_END } else { time.max(0) }
}

fn summed(queues: Vec<Step>, is_to_end: bool) -> Preview {
    let begun = || queues.iter().filter(|step| step.now >= 0);
    let position = |step: &Step| Position { open: step.open, ..Position::at(step.now) };
    Preview {
        again: begun().map(|step| position(step).repeated(step.then)).sum(),
        skipped: begun().map(|step| position(step).skipped(step.then, is_to_end)).sum(),
        queues,
        late: Late::default(),
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Order {
    group: String,
    topic: String,
    time: i64,
}

/// Resets the group at every broker name that responds, and returns the number of queues.
pub(super) async fn reset(console: &Console, order: Order) -> Result<usize, ConsoleError> {
    let timestamp = timestamp_of(order.time);
    let reset = Reset { group: &order.group, topic: &order.topic, timestamp, is_force: true, cluster: None };
    let mut missed = down_holders(console, &order.topic).await;
    let mut brokers = console.session.brokers_of(&order.topic).await?;
    brokers.retain(|broker, _| !missed.contains(broker));
    let (mut queues, mut reason) = (0, "a broker name is down".to_owned());
    for broker in brokers.into_keys() {
        match reset.queues_at(&console.session, Some(&broker)).await {
            Ok(done) => queues += done.len(),
            // A repeat would be refused too.
            Err(error) if queues == 0 && missed.is_empty() && !error.is_silence() => return Err(error.into()),
            Err(error) => {
                reason = explained(&error);
                missed.push(broker);
            }
        }
    }
    if missed.is_empty() { Ok(queues) } else { Err(ConsoleError::ResetIncomplete { queues, missed, reason }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mark_for_the_end_skips_messages() {
        assert_eq!([-28_800_000, AT_END, 5].map(timestamp_of), [0, AT_END, 5]);
    }

    #[test]
    fn what_comes_again_and_what_is_skipped_are_counted_apart() {
        let step = |now, then| Step { broker: "b".to_owned(), id: 0, now, then, open: 0 };
        let preview = summed(vec![step(10, 4), step(10, 25), step(7, 7), step(-1, 90)], false);
        assert_eq!((preview.again, preview.skipped), (6, 15));
        let skipped = |then, is_to_end| summed(vec![Step { open: 3, ..step(10, then) }], is_to_end).skipped;
        assert_eq!(
            [skipped(4, false), skipped(10, false), skipped(10, true), skipped(12, false)],
            [0, 0, 3, 5]
        );
    }
}
