//! The messages and the traffic of every topic, for charts and for the order of lists.
//!
//! Always true: requests take at most a fifth of the time, and one poll waits for a silent broker once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use admin::overlap::ask_all;
use admin::topics::stats_at;
use parking_lot::{Mutex, RwLock};
use protocol::body::TopicStatsTable;
use serde::Serialize;

use crate::answers::is_silence;
use crate::console::Console;
use crate::watch::age::Pace;
use crate::watch::rate::Rate;
use crate::watch::{Point, Series, now_ms, pause_after};

/// A topic at one broker, or at all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Statistics {
    /// Messages in its queues.
    pub kept: i64,
    /// Messages stored a second; [`Point::UNKNOWN`] while a broker does not respond.
    pub rate: f64,
    /// When the last message was stored.
    pub last: i64,
}

impl Statistics {
    /// The statistics in one answer of a broker.
    pub fn of(stats: &TopicStatsTable) -> Self {
        let queues = || stats.offset_table.values();
        Self {
            kept: queues().map(|queue| queue.max_offset - queue.min_offset).sum(),
            rate: stats.topic_put_tps,
            last: queues().map(|queue| queue.last_update_timestamp).max().unwrap_or(0),
        }
    }

    /// The statistics of two brokers together.
    pub fn and(self, other: Self) -> Self {
        Self { kept: self.kept + other.kept, rate: self.rate + other.rate, last: self.last.max(other.last) }
    }
}

/// All topics at their last poll. Statistics that are too old are not returned.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    table: RwLock<BTreeMap<String, Polled>>,
    pace: Pace,
}

#[derive(Debug, Default)]
struct Polled {
    /// By broker name.
    parts: BTreeMap<String, Part>,
    /// Messages stored and consumed a second.
    series: Series,
}

/// The last answer of one broker.
#[derive(Debug, Default)]
struct Part {
    at: i64,
    statistics: Statistics,
    rate: Rate,
}

impl Polled {
    /// The sum of the answers whose time passes a test; `None` if there is none.
    fn statistics(&self, counts: impl Fn(i64) -> bool) -> Option<Statistics> {
        self.parts.values().filter(|part| counts(part.at)).map(|part| part.statistics).reduce(Statistics::and)
    }

    fn take(&mut self, broker: &str, stats: &TopicStatsTable, now: i64) {
        let Part { at, statistics, rate } = self.parts.entry(broker.to_owned()).or_default();
        rate.add(now, stats.offset_table.values().map(|queue| queue.max_offset).sum());
        // The broker's own rate is that of a minute, and RocketMQ 4 reports none.
        *statistics =
            Statistics { rate: rate.per_second().unwrap_or(stats.topic_put_tps), ..Statistics::of(stats) };
        *at = now;
    }
}

impl Topics {
    /// The statistics of a topic, if they are known.
    pub fn statistics(&self, topic: &str) -> Option<Statistics> {
        self.table.read().get(topic)?.statistics(|at| self.pace.is_current(at))
    }

    /// The messages that were stored and consumed a second, over time.
    pub fn series(&self, topic: &str) -> Series {
        self.table.read().get(topic).map(|polled| polled.series.clone()).unwrap_or_default()
    }

    /// The topics of one broker name, with their statistics there if these are known.
    pub fn at(&self, broker: &str) -> Vec<(String, Option<Statistics>)> {
        let table = self.table.read();
        let parts = table.iter().filter_map(|(name, polled)| Some((name, polled.parts.get(broker)?)));
        parts
            .map(|(name, part)| (name.clone(), self.pace.is_current(part.at).then_some(part.statistics)))
            .collect()
    }
}

/// Polls until it is dropped.
pub(crate) async fn watch(console: &Console) {
    loop {
        let (began, start) = (now_ms(), Instant::now());
        if let Ok(known) = console.directory.topics(&console.session).await {
            let masters = &console.directory.masters(&console.session).await.unwrap_or_default();
            let (consumed, silent) = (&console.watched.groups.rates_by_topic(), &Mutex::default());
            let asked =
                known.all.iter().map(|topic| (topic.name.clone(), topic.at.keys().cloned().collect()));
            ask_all(asked, |(name, holders): (String, Vec<String>)| async move {
                look(console, &name, &holders, masters, silent).await;
                let mut table = console.watched.topics.table.write();
                let consumed = consumed.get(&name).copied().unwrap_or(0.0);
                let polled = table.entry(name).or_default();
                polled.parts.retain(|broker, _| holders.contains(broker));
                #[expect(clippy::cast_possible_truncation, reason = "points of a chart")]
                let point = match polled.statistics(|at| at >= began) {
                    Some(statistics) => Point(now_ms(), statistics.rate as f32, consumed as f32),
                    None => Point(now_ms(), Point::UNKNOWN, Point::UNKNOWN),
                };
                polled.series.add(point);
            })
            .await;
            let names: BTreeSet<&String> = known.all.iter().map(|topic| &topic.name).collect();
            console.watched.topics.table.write().retain(|name, _| names.contains(name));
        }
        let (pause, attention) = (pause_after(start), &console.watched.attention);
        console.watched.topics.pace.set(start.elapsed() + pause);
        attention.pause(began, attention.period(pause)).await;
    }
}

/// Asks the brokers that have a topic. One that does not answer keeps its messages, and its rate is unknown.
async fn look(
    console: &Console,
    topic: &str,
    holders: &[String],
    masters: &BTreeMap<String, String>,
    silent: &Mutex<BTreeSet<String>>,
) {
    for broker in holders {
        let address = masters.get(broker).filter(|_| !silent.lock().contains(broker));
        let answer = match address {
            Some(address) => Some(stats_at(&console.session, address, topic).await),
            None => None,
        };
        if matches!(&answer, Some(Err(error)) if is_silence(error)) {
            silent.lock().insert(broker.clone());
        }
        let mut table = console.watched.topics.table.write();
        let polled = table.entry(topic.to_owned()).or_default();
        if let Some(Ok(stats)) = answer {
            polled.take(broker, &stats, now_ms());
        } else if let Some(part) = polled.parts.get_mut(broker) {
            part.statistics.rate = Point::UNKNOWN.into();
        }
    }
}
