//! Compares each consumer group's lag, and whether it is told to pop or to pull, before and after an import.

use std::collections::BTreeMap;

use import::RehearsalResult;
use protocol::topic;

use super::compared_brokers::{ComparedBrokers, FINISH_AT_ROCKETMQ_HINT, LagComparison};
use crate::error::BrokerError;
use crate::request::unsigned;

const LISTED_GROUPS_MAX: usize = 20;

pub(super) fn compare(
    brokers: &ComparedBrokers<'_>,
    result: &mut RehearsalResult,
) -> Result<(), BrokerError> {
    let (ComparedBrokers { trireme, rocketmq }, mut lags) = (brokers, BTreeMap::<&str, LagComparison>::new());
    for (key, offsets) in &rocketmq.offsets {
        let Some((name, group)) = key.split_once('@') else { continue };
        // RocketMQ keeps the offsets of deleted topics. Those of transactions are compared in `transactions`.
        let is_system = topic::is_system(name);
        if name.starts_with("RMQ_SYS_TRANS_")
            || (trireme.metadata.topics.get(name).is_none() && !is_system && !topic::is_retry(name))
        {
            continue;
        }
        for (&queue_id, &offset) in
            offsets.iter().filter(|(queue_id, offset)| **queue_id >= 0 && **offset >= 0)
        {
            let queue_id = queue_id.cast_unsigned();
            // A group without an offset may start at the end.
            let local_offset = trireme.metadata.offsets.get(group, name, queue_id).map_or(u64::MAX, unsigned);
            let lag = brokers.compare_lag(name, queue_id, unsigned(offset), local_offset)?;
            if lag.skipped > 0 {
                result.lost.push(format!(
                    "group {group} would miss at least {} messages of queue {queue_id} of topic {name}. {FINISH_AT_ROCKETMQ_HINT}",
                    lag.skipped
                ));
            }
            if !group.starts_with(topic::SYSTEM_GROUP_PREFIX) {
                let total = lags.entry(group).or_default();
                (total.pending, total.repeated) =
                    (total.pending + lag.pending, total.repeated + lag.repeated);
            }
        }
        if !is_system
            && rocketmq.uses_pop(name, group)
            && !trireme.consume.pop.modes.pops(&trireme.config.get(), name, group)
        {
            result.lost.push(format!(
                "group {group} pops topic {name} at RocketMQ and would be told to pull, so its retries would never be delivered. Set \
                 defaultMessageRequestMode=POP in the configuration file, or run mqadmin setConsumeMode at RocketMQ"
            ));
        }
    }
    let mut lagging: Vec<_> = lags.iter().filter(|(_, lag)| lag.pending > 0).collect();
    lagging.sort_by_key(|(_, lag)| std::cmp::Reverse(lag.pending));
    result.preserved.push(format!(
        "{} groups with offsets, {} of them with a lag",
        lags.len(),
        lagging.len()
    ));
    result.preserved.extend(lagging.into_iter().take(LISTED_GROUPS_MAX).map(|(group, lag)| {
        let more = if lag.repeated > 0 {
            format!(", {} more than at RocketMQ", lag.repeated)
        } else {
            String::new()
        };
        format!("group {group} has a lag of {} messages and retries{more}", lag.pending)
    }));
    Ok(())
}
