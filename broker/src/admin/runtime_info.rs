//! The table of GET_BROKER_RUNTIME_INFO: RocketMQ's keys, for its tools and dashboards.
//! Source: RocketMQ `AdminBrokerProcessor.prepareRuntimeInfo`. Thread pools that this broker does not have are shown as empty
//! queues.

use crate::config::DelayLevels;
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::stats::MessageTotals;
use daemon::byte_size;
use protocol::{VERSION, topic, trireme_fields};
use std::collections::BTreeMap;
use store::StoreStats;

type InfoTable = BTreeMap<String, String>;

/// Builds the table of all keys and values.
pub fn table(parts: &BrokerParts) -> Result<InfoTable, BrokerError> {
    let stats = parts.store.stats()?;
    let mut table = InfoTable::new();
    let out = &mut table;
    put_identity(parts, out);
    put_totals(parts, &stats, out);
    put_rates(parts, out);
    put_store(parts, &stats, out)?;
    put_queues(parts, &stats, out);
    put_delays(parts, out);
    Ok(table)
}

fn put(out: &mut InfoTable, key: &str, value: impl ToString) {
    out.insert(key.to_owned(), value.to_string());
}

fn put_identity(parts: &BrokerParts, out: &mut InfoTable) {
    // Whether the broker does the work of a master, such as delivering delayed messages. Source: `isSpecialServiceRunning`.
    put(out, "brokerActive", parts.log.is_leader());
    put(out, "brokerVersion", VERSION);
    // RocketMQ's dashboard parses the first numbers as RocketMQ's version. Our tools match the prefix.
    put(out, "brokerVersionDesc", concat!("Trireme_RMQ5.3.3_", env!("CARGO_PKG_VERSION")));
    put(out, "bootTimestamp", parts.started_ms);
    put(out, "runtime", uptime(parts.runtime.unix_ms() - parts.started_ms));
    put(out, "startAcceptSendRequestTimeStamp", parts.config.get().broker.accept_sends_after);
}

fn uptime(ms: i64) -> String {
    let seconds = ms.max(0) / 1000;
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    format!("[ {days} days, {hours} hours, {minutes} minutes, {} seconds ]", seconds % 60)
}

fn put_totals(parts: &BrokerParts, stats: &StoreStats, out: &mut InfoTable) {
    let mut days = parts.stats.day_totals.lock();
    let now = MessageTotals { put: stats.put_messages, read: stats.get_messages };
    put(out, trireme_fields::LAST_MIDNIGHT_MS, days.roll_over_if_new_day(&parts.runtime, now));
    put(out, "msgPutTotalYesterdayMorning", days.yesterday_morning.put);
    put(out, "msgPutTotalTodayMorning", days.today_morning.put);
    put(out, "msgPutTotalTodayNow", now.put);
    put(out, "msgGetTotalYesterdayMorning", days.yesterday_morning.read);
    put(out, "msgGetTotalTodayMorning", days.today_morning.read);
    put(out, "msgGetTotalTodayNow", now.read);
}

fn put_rates(parts: &BrokerParts, out: &mut InfoTable) {
    put(out, "putTps", parts.stats.throughput.put_rates());
    put(out, "getFoundTps", parts.stats.throughput.found_rates());
    put(out, "getMissTps", parts.stats.throughput.missed_rates());
    put(out, "getTotalTps", parts.stats.throughput.total_rates());
    put(out, "getTransferredTps", parts.stats.throughput.transferred_rates());
    // The tools of RocketMQ 4.9 fail without this misspelling.
    put(out, "getTransferedTps", parts.stats.throughput.transferred_rates());
}

fn put_store(parts: &BrokerParts, stats: &StoreStats, out: &mut InfoTable) -> Result<(), BrokerError> {
    let average = stats.put_bytes.checked_div(stats.put_messages).unwrap_or(0);
    put(out, "putMessageTimesTotal", stats.put_messages);
    put(out, "putMessageFailedTimes", stats.put_failed);
    put(out, "putMessageSizeTotal", stats.put_bytes);
    put(out, "putMessageAverageSize", average);
    put(out, "putMessageEntireTimeMax", stats.put_time_max.as_millis());
    put(out, "putMessageDistributeTime", put_times(stats));
    let percentile = |fraction| parts.stats.put_latency.percentile(fraction, &stats.put_time_histogram);
    put(out, "putLatency99", format!("{:?}", percentile(0.99)));
    put(out, "putLatency999", format!("{:?}", percentile(0.999)));
    put(out, "getMessageEntireTimeMax", stats.get_time_max.as_millis());
    put(out, "dispatchBehindBytes", stats.dispatch_lag_bytes);
    put(out, "dispatchMaxBuffer", 0);
    put(out, "pageCacheLockTimeMills", stats.current_append_duration.as_millis());
    put(out, "earliestMessageTimeStamp", parts.store.earliest_log_time()?.unwrap_or(-1));
    put(out, "remainTransientStoreBufferNumbs", i32::MAX);
    put(out, "remainHowManyDataToCommit", 0);
    put(out, "remainHowManyDataToFlush", byte_size(stats.flush_lag_bytes));
    let (total, free) = (byte_size(stats.disk_total), byte_size(stats.disk_available));
    put(out, "commitLogDirCapacity", format!("Total : {total}, Free : {free}."));
    put(out, "commitLogDiskRatio", stats.commit_log_disk_ratio);
    let directory = parts.config.get().commit_log_dir();
    put(out, &format!("commitLogDiskRatio_{}", directory.display()), stats.commit_log_disk_ratio);
    put(out, "consumeQueueDiskRatio", stats.consume_queue_disk_ratio);
    put(out, "commitLogMinOffset", stats.commit_log_min);
    put(out, "commitLogMaxOffset", stats.commit_log_max);
    // Set if the log has lost its tail at this position, as in a restore from a backup.
    if let Some(position) = parts.metadata.offsets.loss_epoch_position(&parts.store) {
        put(out, "commitLogRestoredOffset", position);
    }
    let timers = parts.scheduled.timer_progress.stats();
    put(out, "timerReadBehind", timers.lag_ms / 1_000);
    put(out, "timerOffsetBehind", parts.store.max_offset(topic::TIMER, 0).saturating_sub(timers.read_offset));
    put(out, "timerCongestNum", timers.pending);
    put(out, "timerEnqueueTps", format!("{:.1}", timers.enqueue_rate));
    put(out, "timerDequeueTps", format!("{:.1}", timers.delivered_rate));
    Ok(())
}

fn put_times(stats: &StoreStats) -> String {
    const SPANS: [&str; 13] = [
        "<=0ms",
        "0~10ms",
        "10~50ms",
        "50~100ms",
        "100~200ms",
        "200~500ms",
        "500ms~1s",
        "1~2s",
        "2~3s",
        "3~4s",
        "4~5s",
        "5~10s",
        "10s~",
    ];
    let spans = SPANS.iter().zip(stats.put_times);
    spans.map(|(span, count)| format!("[{span}]:{count} ")).collect()
}

fn put_queues(parts: &BrokerParts, stats: &StoreStats, out: &mut InfoTable) {
    let queues = [
        ("send", stats.puts_waiting, 5_000),
        ("pull", parts.pools.cold_reads.queued(), parts.pools.cold_reads.queued_max()),
        ("litePull", 0, parts.pools.cold_reads.queued_max()),
        ("query", parts.pools.workers.queued(), parts.pools.workers.queued_max()),
        ("ack", 0, 0),
    ];
    for (name, size, capacity) in queues {
        put(out, &format!("{name}ThreadPoolQueueSize"), size);
        put(out, &format!("{name}ThreadPoolQueueCapacity"), capacity);
        put(out, &format!("{name}ThreadPoolQueueHeadWaitTimeMills"), 0);
    }
    put(out, "EndTransactionQueueSize", 0);
    put(out, "EndTransactionThreadPoolQueueCapacity", 0);
}

fn put_delays(parts: &BrokerParts, out: &mut InfoTable) {
    for level in 1..=parts.produce.writer.delay_levels.max() {
        let delivered = parts.scheduled.delay_progress.get(level).unwrap_or(0);
        let max = parts.store.max_offset(topic::SCHEDULE, DelayLevels::queue(level));
        if max > 0 {
            put(out, &format!("scheduleMessageOffset_{level}"), format!("{delivered},{max}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptimes_are_written_for_people() {
        assert_eq!(uptime(90_061_000), "[ 1 days, 1 hours, 1 minutes, 1 seconds ]");
        assert_eq!(uptime(-5), "[ 0 days, 0 hours, 0 minutes, 0 seconds ]");
    }
}
