//! The log and its disk: written bytes, disk usage, and the time until the disk is full.

use std::fmt;

use super::lines::{Page, labels};
use crate::parts::BrokerParts;
use crate::stats::disk_watch::time_until_full;

pub(super) fn write(parts: &BrokerParts, page: &mut Page<'_>) -> fmt::Result {
    // If the disk cannot be measured, only its metrics are missing from the page.
    let Ok(figures) = parts.store.figures() else { return Ok(()) };
    let own = || labels(&[("storage_type", "local"), ("storage_medium", "disk")]);
    let mut one = |name: &str, help: &str, value: f64| page.gauge(name, help, vec![(own(), value)]);
    one("rocketmq_storage_size_bytes", "used bytes of the disk", figures.disk_used as f64)?;
    one(
        "rocketmq_storage_flush_behind_bytes",
        "bytes written but not yet flushed",
        figures.flush_behind as f64,
    )?;
    one(
        "rocketmq_storage_dispatch_behind_bytes",
        "bytes written but not yet dispatched to consume queues",
        figures.dispatch_behind as f64,
    )?;
    if let Ok(Some(earliest)) = parts.store.earliest_log_time() {
        let kept = (parts.runtime.unix_ms() - earliest).max(0);
        one(
            "rocketmq_storage_message_reserve_time_milliseconds",
            "age of the oldest retained message",
            kept as f64,
        )?;
    }
    let log_bytes = figures.commit_log_max.saturating_sub(figures.commit_log_min);
    one("rocketmq_storage_commit_log_bytes", "bytes of the commit log", log_bytes as f64)?;
    one(
        "rocketmq_storage_disk_available_bytes",
        "available disk space in bytes",
        figures.disk_available as f64,
    )?;
    let ratio = figures.commit_log_disk_ratio.max(figures.consume_queue_disk_ratio);
    one("rocketmq_storage_disk_used_ratio", "usage of the fullest disk, 0 to 1", ratio)?;
    let left = time_until_full(&parts.stats.disk, &figures, &parts.config.get());
    let left = left.map_or(f64::INFINITY, |left| left.as_secs_f64());
    one(
        "rocketmq_storage_seconds_until_full",
        "estimated time until sends are rejected, at the last hour's rate of disk growth",
        left,
    )?;
    let is_refusing = f64::from(u8::from(parts.store.is_disk_full() || parts.full_follower().is_some()));
    one(
        "rocketmq_storage_refusing_messages",
        "1 while sends are rejected because the disk is full",
        is_refusing,
    )?;
    one(
        "rocketmq_storage_expired_kept_bytes",
        "bytes of expired commit log files that may stay for unread messages",
        parts.store.spared_bytes() as f64,
    )?;
    // A slave's deletion costs no consumer a message.
    let is_at_risk = parts.store.is_unread_at_risk() && !parts.config.get().is_slave();
    one(
        "rocketmq_storage_unread_at_risk",
        "1 while unread messages expire soon, and the disk will soon need their space",
        f64::from(u8::from(is_at_risk)),
    )?;
    let losses = parts.floor.unread.recent_losses().into_iter().map(|((group, topic), ago)| {
        (labels(&[("consumer_group", &group), ("topic", &topic)]), ago.as_secs_f64())
    });
    page.gauge(
        "rocketmq_consumer_unread_expired_age_seconds",
        "time since a nearly full disk last cost the consumer group unread messages; shown for a day",
        losses.collect(),
    )?;
    let help = "commit log files deleted before they expired because the disk was full";
    page.counter("rocketmq_storage_deleted_early_files", help, vec![(own(), figures.deleted_early)])
}
