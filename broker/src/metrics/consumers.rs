//! Metrics of the connected clients, and the lag of every consumer group, in messages and in time.
//!
//! As in RocketMQ, the lag counts messages that are neither committed nor acknowledged. Unlike in RocketMQ, it also covers
//! groups without connected consumers, and retried messages: these are the cases that need an alert.

use std::collections::BTreeMap;
use std::fmt;

use progress::{ConsumerLag, GroupQueueOffsets};
use protocol::body::ConsumeType;
use protocol::{topic, version};
use store::StoreError;

use super::page::{MetricsPage, Series, bool_label, is_system, labels};
use super::tag_samples::TagSamples;
use crate::admin::subscriber::{Subscriber, topics_of, unhandled_offsets};
use crate::clients::{Client, SubscriptionFilter};
use crate::parts::BrokerParts;
use crate::request::{signed, unsigned};
use crate::stats::lite_lag::{LiteLag, LiteLags};

/// The lag of all groups. Every replica has their offsets, but only the leader exports them, so that they are counted once.
pub(super) fn write_lag(parts: &BrokerParts, lite: &LiteLags, page: &mut MetricsPage<'_>) -> fmt::Result {
    let mut series = LagSeries::default();
    let groups = parts.metadata.groups.read().names();
    for group in groups {
        if parts.metadata.groups.get(&group).is_some_and(|config| config.lite().is_some()) {
            lite.get(&group).into_iter().for_each(|lag| series.add_lite(parts, &group, lag));
            continue;
        }
        for topic in topics_of(parts, &group) {
            series.add(parts, &group, &topic);
        }
    }
    series.write(page)
}

pub(super) fn write_dead_letters(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    let lines = parts.store.topics().into_iter().filter_map(|name| {
        let group = name.strip_prefix(topic::DLQ_PREFIX)?;
        let queues = (0..parts.metadata.topics.get(&name)?.queues())
            .map(|queue| unhandled_offsets(parts, &name, queue));
        let open: i64 = queues.map(|offsets| offsets.end - offsets.start).sum();
        Some((labels(&[("consumer_group", group)]), open as f64))
    });
    page.gauge(
        "rocketmq_dlq_open_messages",
        "dead letters that are neither resent nor dismissed",
        lines.collect(),
    )
}

pub(super) fn write_connections(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    let clients = parts.clients.connected.read();
    let mut producers: BTreeMap<_, f64> = BTreeMap::new();
    for client in clients.all_producers().into_values().flatten() {
        let key = (client.language.name().to_lowercase(), client.version, protocol_of(&client));
        *producers.entry(key).or_default() += 1.0;
    }
    let mut consumers: BTreeMap<_, f64> = BTreeMap::new();
    for (name, group) in clients.consumer_groups() {
        let mode = match group.settings.consume_type {
            ConsumeType::ConsumeActively => "pull",
            ConsumeType::ConsumePassively => "push",
            ConsumeType::ConsumePop => "pop",
        };
        for client in group.members() {
            let key =
                (name, mode, client.language.name().to_lowercase(), client.version, protocol_of(client));
            *consumers.entry(key).or_default() += 1.0;
        }
    }
    let producers = producers.into_iter().map(|((language, number, protocol), count)| {
        let version = version::name(number).to_lowercase();
        (labels(&[("language", &language), ("version", &version), ("protocol_type", protocol)]), count)
    });
    page.gauge("rocketmq_producer_connections", "producer connections", producers.collect())?;
    let consumers = consumers.into_iter().map(|((group, mode, language, number, protocol), count)| {
        let version = version::name(number).to_lowercase();
        let line_labels = [
            ("consumer_group", group),
            ("consume_mode", mode),
            ("language", &language),
            ("version", &version),
            ("protocol_type", protocol),
            ("is_system", is_system("", group)),
        ];
        (labels(&line_labels), count)
    });
    page.gauge("rocketmq_consumer_connections", "consumer connections", consumers.collect())
}

/// The protocol label. Of all clients, only gRPC clients do not rebalance.
fn protocol_of(client: &Client) -> &'static str {
    if client.channel.rebalances() { "remoting" } else { "grpc" }
}

#[derive(Default)]
struct LagSeries {
    lag: Vec<Series<f64>>,
    lag_latency: Vec<Series<f64>>,
    in_flight: Vec<Series<f64>>,
    queueing_latency: Vec<Series<f64>>,
    ready: Vec<Series<f64>>,
    queue_lag: Vec<Series<f64>>,
    queue_lag_latency: Vec<Series<f64>>,
    samples: TagSamples,
}

impl LagSeries {
    fn add(&mut self, parts: &BrokerParts, group: &str, name: &str) {
        let Some(topic) = parts.metadata.topics.get(name) else { return };
        let subscriber = Subscriber::new(parts, group, name);
        let filter = parts.clients.connected.read().agreed_filter(group, name);
        // With `estimateAccumulation`, only messages that match the group's tags count.
        let filter = filter.filter(|_| parts.config.get().broker.estimates_lag);
        let now = parts.runtime.unix_ms();
        let age = |queue: u32, offset: i64, end: i64| {
            let stored = (offset < end).then(|| parts.store.store_time(name, queue, unsigned(offset)));
            let stored = stored.and_then(|stored| match stored {
                // The message is older than the local log. An age of 0 would wrongly resolve the group's lag alert.
                Err(StoreError::Downloading(_) | StoreError::Remote { .. }) => {
                    parts.store.earliest_log_time().ok()?
                }
                other => other.ok()?,
            });
            stored.map_or(0.0, |stored| (now - stored).max(0) as f64)
        };
        let (mut lag, mut oldest, mut in_flight, mut oldest_ready) = (0, 0.0_f64, 0, 0.0_f64);
        for queue in 0..topic.queues() {
            let (GroupQueueOffsets { max, .. }, mut estimate) = subscriber.position_and_lag(queue);
            if let Some(SubscriptionFilter::Tags(tags)) = filter.as_deref() {
                estimate =
                    self.lag_matching_tags(parts, group, name, queue, estimate, tags).unwrap_or(estimate);
            }
            let ConsumerLag { first, next, messages: queue_lag, in_flight: delivered } = estimate;
            let age_ms = age(queue, first, max);
            lag += queue_lag;
            in_flight += delivered;
            oldest = oldest.max(age_ms);
            oldest_ready = oldest_ready.max(if next == first { age_ms } else { age(queue, next, max) });
            if queue_lag > 0 {
                let queue = queue.to_string();
                let line_labels = labels(&[("consumer_group", group), ("topic", name), ("queue_id", &queue)]);
                self.queue_lag.push((line_labels.clone(), queue_lag as f64));
                self.queue_lag_latency.push((line_labels, age_ms));
            }
        }
        let line_labels = labels(&[
            ("consumer_group", group),
            ("topic", name),
            ("is_retry", bool_label(topic::is_retry(name))),
            ("is_system", is_system(name, group)),
        ]);
        self.lag.push((line_labels.clone(), lag as f64));
        self.lag_latency.push((line_labels.clone(), oldest));
        self.in_flight.push((line_labels.clone(), in_flight as f64));
        self.queueing_latency.push((line_labels.clone(), oldest_ready));
        self.ready.push((line_labels, (lag - in_flight) as f64));
    }

    /// The part of a lag that has one of these tag hashes; `None` if there is nothing to sample.
    fn lag_matching_tags(
        &mut self,
        parts: &BrokerParts,
        group: &str,
        topic: &str,
        queue: u32,
        lag: ConsumerLag,
        tags: &[i64],
    ) -> Option<ConsumerLag> {
        if lag.messages == 0 {
            return None;
        }
        let mut count =
            |from| self.samples.count(&parts.store, topic, queue, unsigned(from), tags).map(signed);
        let ready = count(lag.next)?.min(lag.messages - lag.in_flight);
        // With POP, only matching messages are in flight.
        let in_flight =
            if lag.in_flight == 0 || parts.consume.pop.table.progress(group, topic, queue).is_some() {
                lag.in_flight
            } else {
                (count(lag.first)? - ready).clamp(0, lag.in_flight)
            };
        Some(ConsumerLag { messages: ready + in_flight, in_flight, ..lag })
    }

    /// Adds a lite group, which consumes lite topics and has no offsets in the queues of their parent topic.
    fn add_lite(&mut self, parts: &BrokerParts, group: &str, lag: &LiteLag) {
        let line_labels = labels(&[
            ("consumer_group", group),
            ("topic", &lag.parent),
            ("is_retry", bool_label(false)),
            ("is_system", is_system(&lag.parent, group)),
        ]);
        let oldest = lag.oldest_ms.map_or(0, |stored| (parts.runtime.unix_ms() - stored).max(0));
        self.lag.push((line_labels.clone(), lag.messages as f64));
        self.lag_latency.push((line_labels.clone(), oldest as f64));
        self.in_flight.push((line_labels.clone(), lag.in_flight as f64));
        self.ready.push((line_labels, (lag.messages - lag.in_flight) as f64));
    }

    fn write(self, page: &mut MetricsPage<'_>) -> fmt::Result {
        page.gauge("rocketmq_consumer_lag_messages", "consumer lag, in messages", self.lag)?;
        let help = "age of the oldest unconsumed message";
        page.gauge("rocketmq_consumer_lag_latency_milliseconds", help, self.lag_latency)?;
        let help = "messages delivered but not yet acknowledged";
        page.gauge("rocketmq_consumer_inflight_messages", help, self.in_flight)?;
        let help = "age of the oldest message not yet delivered";
        page.gauge("rocketmq_consumer_queueing_latency_milliseconds", help, self.queueing_latency)?;
        page.gauge("rocketmq_consumer_ready_messages", "messages ready for delivery", self.ready)?;
        let help = "consumer lag per queue, in messages; queues without lag are omitted";
        page.gauge("rocketmq_consumer_queue_lag_messages", help, self.queue_lag)?;
        let help = "age of the oldest unconsumed message, per queue";
        page.gauge("rocketmq_consumer_queue_lag_latency_milliseconds", help, self.queue_lag_latency)
    }
}
