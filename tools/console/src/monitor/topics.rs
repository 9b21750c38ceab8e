//! Polls the message count and the traffic of every topic, for charts and for sorting lists.
//!
//! Invariant: polling takes at most a fifth of the time, and a poll skips a broker after its first timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use admin::concurrency::call_all;
use admin::inventory::TopicStatistics;
use admin::topics::stats_at_broker;
use parking_lot::{Mutex, RwLock};
use protocol::body::TopicStatsTable;

use crate::console::Console;
use crate::monitor::pacing::PollCycle;
use crate::monitor::rate::WindowedRate;
use crate::monitor::{ChartPoint, TimeSeries, now_ms, pause_after_poll};
use crate::response_cache::is_unavailable;

/// All topics at their last poll. Statistics that are too old are not returned.
#[derive(Debug, Default)]
pub(crate) struct PolledTopics {
    table: RwLock<BTreeMap<String, PolledTopic>>,
    cycle: PollCycle,
}

#[derive(Debug, Default)]
struct PolledTopic {
    /// By broker name.
    by_broker: BTreeMap<String, BrokerTopicStats>,
    /// Messages stored and consumed per second.
    series: TimeSeries,
}

/// A topic's last statistics from one broker.
#[derive(Debug, Default)]
struct BrokerTopicStats {
    at: i64,
    statistics: TopicStatistics,
    rate: WindowedRate,
}

impl PolledTopic {
    /// Sums the brokers' statistics whose time satisfies `counts`; `None` if there are none.
    fn statistics(&self, counts: impl Fn(i64) -> bool) -> Option<TopicStatistics> {
        self.by_broker
            .values()
            .filter(|part| counts(part.at))
            .map(|part| part.statistics)
            .reduce(TopicStatistics::merge)
    }

    fn record(&mut self, broker: &str, stats: &TopicStatsTable, now: i64) {
        let BrokerTopicStats { at, statistics, rate } = self.by_broker.entry(broker.to_owned()).or_default();
        rate.add(now, stats.offset_table.values().map(|queue| queue.max_offset).sum());
        // Prefer our rate: the broker's is a one-minute average, and RocketMQ 4 reports none.
        *statistics = TopicStatistics {
            rate: rate.per_second().unwrap_or(stats.topic_put_tps),
            ..TopicStatistics::from_table(stats)
        };
        *at = now;
    }
}

impl PolledTopics {
    /// The statistics of a topic, if they are known.
    pub fn statistics(&self, topic: &str) -> Option<TopicStatistics> {
        self.table.read().get(topic)?.statistics(|at| self.cycle.is_current(at))
    }

    /// Messages stored and consumed per second, over time.
    pub fn series(&self, topic: &str) -> TimeSeries {
        self.table.read().get(topic).map(|polled| polled.series.clone()).unwrap_or_default()
    }

    /// The topics of one broker name, with their statistics there if these are known.
    pub fn topics_of_broker(&self, broker: &str) -> Vec<(String, Option<TopicStatistics>)> {
        let table = self.table.read();
        let by_broker = table.iter().filter_map(|(name, polled)| Some((name, polled.by_broker.get(broker)?)));
        by_broker
            .map(|(name, part)| (name.clone(), self.cycle.is_current(part.at).then_some(part.statistics)))
            .collect()
    }
}

/// Polls until it is dropped.
pub(crate) async fn run(console: &Console) {
    loop {
        let (started_ms, start) = (now_ms(), Instant::now());
        if let Ok(known) = console.metadata.topics(&console.session).await {
            let masters = &console.metadata.masters(&console.session).await.unwrap_or_default();
            let (consumed, unresponsive) = (&console.monitor.groups.rates_by_topic(), &Mutex::default());
            let targets =
                known.all.iter().map(|topic| (topic.name.clone(), topic.configs.keys().cloned().collect()));
            call_all(targets, |(name, hosting_brokers): (String, Vec<String>)| async move {
                poll_topic(console, &name, &hosting_brokers, masters, unresponsive).await;
                let mut table = console.monitor.topics.table.write();
                let consumed = consumed.get(&name).copied().unwrap_or(0.0);
                let polled = table.entry(name).or_default();
                polled.by_broker.retain(|broker, _| hosting_brokers.contains(broker));
                #[expect(clippy::cast_possible_truncation, reason = "only for charts")]
                let point = match polled.statistics(|at| at >= started_ms) {
                    Some(statistics) => ChartPoint(now_ms(), statistics.rate as f32, consumed as f32),
                    None => ChartPoint(now_ms(), ChartPoint::UNKNOWN, ChartPoint::UNKNOWN),
                };
                polled.series.add(point);
            })
            .await;
            let names: BTreeSet<&String> = known.all.iter().map(|topic| &topic.name).collect();
            console.monitor.topics.table.write().retain(|name, _| names.contains(name));
        }
        let (pause, page_activity) = (pause_after_poll(start), &console.monitor.page_activity);
        console.monitor.topics.cycle.set(start.elapsed() + pause);
        page_activity.pause(started_ms, page_activity.interval(pause)).await;
    }
}

/// Polls the brokers that host a topic. An unresponsive one keeps its message count, and its rate becomes unknown.
async fn poll_topic(
    console: &Console,
    topic: &str,
    hosting_brokers: &[String],
    masters: &BTreeMap<String, String>,
    unresponsive: &Mutex<BTreeSet<String>>,
) {
    for broker in hosting_brokers {
        let address = masters.get(broker).filter(|_| !unresponsive.lock().contains(broker));
        let response = match address {
            Some(address) => Some(stats_at_broker(&console.session, address, topic).await),
            None => None,
        };
        if matches!(&response, Some(Err(error)) if is_unavailable(error)) {
            unresponsive.lock().insert(broker.clone());
        }
        let mut table = console.monitor.topics.table.write();
        let polled = table.entry(topic.to_owned()).or_default();
        if let Some(Ok(stats)) = response {
            polled.record(broker, &stats, now_ms());
        } else if let Some(part) = polled.by_broker.get_mut(broker) {
            part.statistics.rate = ChartPoint::UNKNOWN.into();
        }
    }
}
