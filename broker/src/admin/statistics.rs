//! Statistics of topics and of the broker.

use super::store_times::StoreTimes;
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::request::{HandlerResult, Request, signed, signed_id, success};
use crate::stats::{StatName, StatSummary};
use protocol::body::{Body, BrokerStatsData, BrokerStatsItem, MessageQueue, TopicOffset, TopicStatsTable};
use protocol::header::{GetTopicStatsInfoRequestHeader, ViewBrokerStatsDataRequestHeader};
use std::collections::BTreeMap;
use std::sync::Arc;

/// GET_TOPIC_STATS_INFO: each queue's min and max offset, and the time of its last message.
pub(super) fn topic_stats(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetTopicStatsInfoRequestHeader = request.header()?;
    let topic = parts.metadata.topic_writer.find(&header.topic);
    let topic =
        topic.ok_or_else(|| BrokerError::AdminTopicUnknown { topic: header.topic.as_str().to_owned() })?;
    let mut offset_table = BTreeMap::new();
    let times = StoreTimes::new(&parts.store);
    for queue in 0..topic.queues() {
        let (min, max) = (
            parts.store.min_offset(topic.name(), queue),
            parts.store.expose_max_offset(topic.name(), queue)?,
        );
        let last = match max.checked_sub(1).filter(|last| *last >= min) {
            Some(last) => times.at(topic.name(), queue, last)?.unwrap_or(0),
            None => 0,
        };
        let offset =
            TopicOffset { last_update_timestamp: last, max_offset: signed(max), min_offset: signed(min) };
        offset_table
            .insert(MessageQueue::new(topic.name(), &*parts.identity.broker, signed_id(queue)), offset);
    }
    // Fails if a time is still downloading from tiered storage. The request then runs again.
    times.finish(request)?;
    let puts = parts.stats.by_name.find(StatName::TopicPutNums, topic.name());
    let topic_put_tps = puts.map_or(0.0, |item| item.windows().minute.per_second);
    Ok(success().with_body(TopicStatsTable { offset_table, topic_put_tps }.encode()))
}

/// VIEW_BROKER_STATS_DATA: one statistic over its three windows.
pub(super) fn broker_stats(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: ViewBrokerStatsDataRequestHeader = request.header()?;
    let unknown = || BrokerError::StatsUnknown {
        name: header.stats_name.as_str().to_owned(),
        key: header.stats_key.as_str().to_owned(),
    };
    let name = StatName::from_text(&header.stats_name).ok_or_else(unknown)?;
    let windows = parts.stats.windows(name, &header.stats_key).ok_or_else(unknown)?;
    let body = BrokerStatsData {
        stats_minute: stats_item(windows.minute),
        stats_hour: stats_item(windows.hour),
        stats_day: stats_item(windows.day),
    };
    Ok(success().with_body(body.encode()))
}

fn stats_item(summary: StatSummary) -> BrokerStatsItem {
    BrokerStatsItem { sum: signed(summary.sum), tps: summary.per_second, avgpt: summary.average }
}
