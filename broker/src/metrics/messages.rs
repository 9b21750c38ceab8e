//! Messages in and out, by topic, type and consumer group.

use std::fmt;

use daemon::metrics::Labels;

use super::page::{HistogramBuckets, MetricsPage, Series, is_system, labels};
use crate::parts::BrokerParts;
use crate::stats::{SIZE_BOUNDS, StatName, Traffic};

pub(super) fn write(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    write_incoming(parts, page)?;
    let group_series = |name| -> Vec<Series<u64>> {
        let totals = parts.stats.by_name.totals(name).into_iter();
        totals.filter_map(|(key, total)| series_for_key(&key, total)).collect()
    };
    for (name, help, statistic) in [
        ("rocketmq_messages_out", "messages read by consumer groups", StatName::GroupGetNums),
        ("rocketmq_throughput_out", "bytes of messages read by consumer groups", StatName::GroupGetSize),
        (
            "rocketmq_send_to_dlq_messages",
            "messages moved to a dead-letter queue",
            StatName::SendBackToDlqTimes,
        ),
        (
            "rocketmq_send_back_messages",
            "messages sent back by consumers for a retry",
            StatName::SendBackPutNums,
        ),
    ] {
        page.counter(name, help, group_series(statistic))?;
    }
    Ok(())
}

fn write_incoming(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    let topics = parts.stats.incoming.all();
    let (mut messages, mut bytes, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
    for (topic, traffic) in &topics {
        for (message_type, traffic) in traffic.by_type() {
            let line_labels = [
                ("topic", &**topic),
                ("message_type", message_type.label()),
                ("is_system", is_system(topic, "")),
            ];
            messages.push((labels(&line_labels), traffic.messages()));
            bytes.push((labels(&line_labels), traffic.bytes()));
            sizes.push((labels(&line_labels), size_buckets(traffic)));
        }
    }
    page.counter("rocketmq_messages_in", "messages produced", messages)?;
    page.counter("rocketmq_throughput_in", "bytes of messages produced", bytes)?;
    let merged = vec![(Labels::new(), parts.produce.retry_dedup.retries.merged())];
    page.counter(
        "rocketmq_repeated_sends",
        "deduplicated sends, acknowledged with the offset of the original message",
        merged,
    )?;
    page.histogram("rocketmq_message_size", "message size in bytes", sizes)
}

fn size_buckets(traffic: &Traffic) -> HistogramBuckets {
    let bounds = SIZE_BOUNDS.iter().map(|bound| *bound as f64).chain([f64::INFINITY]);
    (bounds.zip(traffic.sizes()).collect(), traffic.bytes() as f64)
}

/// The series of a statistic whose key is `topic@group`.
fn series_for_key(key: &str, total: u64) -> Option<Series<u64>> {
    let (topic, group) = key.split_once('@')?;
    let line_labels = [("topic", topic), ("consumer_group", group), ("is_system", is_system(topic, group))];
    Some((labels(&line_labels), total))
}
