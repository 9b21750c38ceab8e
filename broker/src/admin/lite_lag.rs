//! Computes the lag of lite groups (consumer groups of lite topics) for tools, diagnostics and metrics, by a full scan.
//!
//! A lite topic counts for a group whose *session* (its state there) has an offset or a subscriber, and for every group that
//! subscribes to all. Messages that count for no group are *unclaimed*.
//!
//! Invariant: one thread scans at a time, over a snapshot. Scans take at most a tenth of the time, unless `fresh_lags`
//! bypasses the cache. A broker without lite groups never scans.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use protocol::light_queue;
use store::LightQueue;

use crate::metadata::consumer_group::Group;
use crate::parts::BrokerParts;
use crate::stats::lite_lag::{LaggingLiteTopic, LiteLag, LiteLags};

const CACHE_TTL_MIN: Duration = Duration::from_secs(3);
/// A result is cached for at least this multiple of its scan's duration.
const CACHE_TTL_FACTOR: u32 = 9;
/// While another thread scans, a result that expired within this time is used instead of waiting.
const STALENESS_MAX: Duration = Duration::from_secs(60);
/// The most min offsets that one scan reads from disk. Beyond that, messages deleted by retention can count as lag.
const MIN_OFFSET_READS_MAX: usize = 10_000;
/// A scan reads the time of the first unconsumed message in this many lite topics of each ranking: `longest` (by lag) and
/// `stalest` (by the age of the last message).
const TIMESTAMP_READS_MAX: usize = 10;

/// The lite groups of each parent topic, sorted by name.
pub(crate) fn groups_by_parent(parts: &BrokerParts) -> BTreeMap<String, Vec<Arc<Group>>> {
    let mut all = BTreeMap::<String, Vec<Arc<Group>>>::new();
    for group in parts.metadata.groups.read().iter() {
        if let Some(lite) = group.lite() {
            all.entry(lite.parent.clone()).or_default().push(Arc::clone(group));
        }
    }
    for groups in all.values_mut() {
        groups.sort_by(|one, other| one.config.group_name.cmp(&other.config.group_name));
    }
    all
}

/// The lag of all lite groups, cached for a few seconds. Must not be called on a network thread.
pub(crate) fn cached_lags(parts: &BrokerParts) -> Arc<LiteLags> {
    let cache = &parts.stats.history.lite_lags;
    let cached = |grace: Duration| {
        let result = cache.result.lock().clone();
        result
            .filter(|(expires_at, _)| parts.env.machine_runtime.now() < *expires_at + grace)
            .map(|(_, lags)| lags)
    };
    if let Some(lags) = cached(if cache.scan_lock.is_locked() { STALENESS_MAX } else { Duration::ZERO }) {
        return lags;
    }
    let _scan_guard = cache.scan_lock.lock();
    if let Some(lags) = cached(Duration::ZERO) {
        return lags;
    }
    let groups = groups_by_parent(parts);
    if groups.is_empty() {
        return Arc::default();
    }
    let started = parts.env.machine_runtime.now();
    let lags = Arc::new(compute_lags(parts, &groups));
    let ended = parts.env.machine_runtime.now();
    let expires_at = ended + CACHE_TTL_MIN.max(ended.saturating_duration_since(started) * CACHE_TTL_FACTOR);
    *cache.result.lock() = Some((expires_at, Arc::clone(&lags)));
    lags
}

/// Like [`cached_lags`], but bypasses the cache, for callers that must not miss a message.
pub(super) fn fresh_lags(parts: &BrokerParts) -> Arc<LiteLags> {
    let (_scan_guard, groups) = (parts.stats.history.lite_lags.scan_lock.lock(), groups_by_parent(parts));
    if groups.is_empty() { Arc::default() } else { Arc::new(compute_lags(parts, &groups)) }
}

/// The store time of a lite topic's first unconsumed message, or of its last message if the first cannot be read.
pub(super) fn first_unconsumed_ms(parts: &BrokerParts, parent: &str, entry: &LaggingLiteTopic) -> i64 {
    let stored = parts.store.store_time(&light_queue::queue_of(parent, &entry.lite_topic), 0, entry.offset);
    stored.ok().flatten().unwrap_or(entry.last_ms)
}

fn compute_lags(parts: &BrokerParts, groups: &BTreeMap<String, Vec<Arc<Group>>>) -> LiteLags {
    let mut tallies = BTreeMap::<&str, Vec<(&Group, LiteLag)>>::new();
    for (parent, groups) in groups {
        let empty = || LiteLag { parent: parent.clone(), ..LiteLag::default() };
        tallies.insert(parent, groups.iter().map(|group| (&**group, empty())).collect());
    }
    let (log_min, mut reads_left) = (parts.store.commit_log_min(), MIN_OFFSET_READS_MAX);
    let mut first_offset = |name: &str, queue: &LightQueue| {
        if queue.last_position < log_min {
            queue.end
        } else if queue.first_position < log_min && reads_left > 0 {
            reads_left -= 1;
            parts.store.min_offset(name, 0)
        } else {
            0
        }
    };
    let (table, queues) = (&parts.consume.lite.table, parts.store.light().snapshot());
    for (name, queue) in queues.iter() {
        let Some((parent, lite_topic)) = light_queue::lite_topic_of(name) else { continue };
        let (mut first, mut has_reader) = (None, false);
        for (group, lag) in tallies.get_mut(parent).into_iter().flatten() {
            let group_name = group.config.group_name.as_str();
            if table.offset(group_name, lite_topic, queue).is_some_and(|offset| offset >= queue.end) {
                lag.stored += queue.end;
                has_reader = true;
                continue;
            }
            let session = table.session(group_name, lite_topic, Some(queue));
            if session.is_in_use() || group.lite().is_some_and(|lite| lite.is_wildcard) {
                let first = *first.get_or_insert_with(|| first_offset(name, queue));
                let unacked_count = session.owner.map_or(0, |owner| owner.unacked as u64);
                let unconsumed = session.offset.unwrap_or(0).max(first)..queue.end;
                lag.add(lite_topic, unconsumed, unacked_count, queue.last_time_ms);
                has_reader = true;
            }
        }
        if !has_reader && queue.last_position >= log_min {
            tallies.get_mut(parent).into_iter().flatten().for_each(|(_, lag)| lag.unclaimed += queue.end);
        }
    }
    let with_timestamps = tallies.into_values().flatten().map(|(group, mut lag)| {
        let worst =
            lag.longest.iter().take(TIMESTAMP_READS_MAX).chain(lag.stalest.iter().take(TIMESTAMP_READS_MAX));
        lag.oldest_ms = worst.map(|entry| first_unconsumed_ms(parts, &lag.parent, entry)).min();
        (group.config.group_name.clone(), lag)
    });
    with_timestamps.collect()
}
