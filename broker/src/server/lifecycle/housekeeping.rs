//! Starts the periodic work that belongs to no feature.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;

use crate::admin::{sample_machine, sample_queues};
use crate::clients::{FILTER_FILE, FilterRecorder};
use crate::parts::BrokerParts;
use crate::produce::light_queues_max;
use crate::stats::{MessageTotals, StatSpan, ThroughputCounts, disk_watch};

/// How often buffered consumer offsets are proposed. While idle, the buffer is flushed once a second.
const OFFSET_PROPOSAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often to look for unresponsive clients. Source: RocketMQ `ClientHousekeepingService`.
const CLIENT_EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn start(tasks: &Tasks, parts: &Arc<BrokerParts>) {
    let every = |name: &str, period: Duration, work: fn(&BrokerParts)| {
        let parts = Arc::clone(parts);
        tasks.spawn_periodic(name, period, move || work(&parts));
    };
    tasks.spawn_until_stopped("buffered offsets", run_offset_proposals(Arc::clone(parts)));
    tasks.spawn_until_stopped("light queues", run_light_queue_cleanup(Arc::clone(parts)));
    // Persists the filters of consumer groups whose members disagree, for the next leader.
    let recorder = FilterRecorder {
        clients: Arc::clone(&parts.clients.connected),
        shared_config: Arc::clone(&parts.metadata.shared_config),
        log: Arc::clone(&parts.log),
        disk: Arc::clone(&parts.env.disk),
        path: parts.config.get().root_dir().join("config").join(FILTER_FILE),
        runtime: parts.runtime.clone(),
    };
    tasks.spawn_until_stopped("differing filters", recorder.start());
    every("expired clients", CLIENT_EXPIRY_INTERVAL, |parts| parts.clients.connected.expire());
    every("relayed clients", CLIENT_EXPIRY_INTERVAL, |parts| {
        parts.clients.relayed.expire(parts.log.is_leader())
    });
    let (task_parts, mut level) = (Arc::clone(parts), store::DiskLevel::default());
    tasks.spawn_periodic("disk", parts.config.get().store.clean_interval.duration(), move || {
        let (config, now_ms) = (task_parts.config.get(), task_parts.runtime.unix_ms());
        disk_watch::check(&mut level, &task_parts.store, &task_parts.stats.disk, &config, now_ms);
    });
    // Take the baseline now, so that the first second's messages count towards the first rate.
    sample_rates(parts);
    every("rates", SECOND, sample_rates);
    every("put times", StatSpan::Minute.period(), |parts| {
        if let Ok(stats) = parts.store.stats() {
            parts.stats.put_latency.sample(stats.put_time_histogram);
        }
    });
    for span in [StatSpan::Minute, StatSpan::Hour, StatSpan::Day] {
        tasks.spawn_until_stopped(format!("statistics: {span:?}"), run_sampling(Arc::clone(parts), span));
    }
}

async fn run_offset_proposals(parts: Arc<BrokerParts>) {
    loop {
        let idle_until = parts.runtime.aligned_timer().deadline_after(parts.runtime.now(), SECOND);
        parts.metadata.offsets.activity.pause(OFFSET_PROPOSAL_INTERVAL, idle_until).await;
        parts.log.flush_buffered();
    }
}

/// Deletes empty light queues (RocketMQ's LMQ) while more than half of the allowed number exist.
async fn run_light_queue_cleanup(parts: Arc<BrokerParts>) {
    loop {
        parts.runtime.aligned_timer().sleep(parts.config.get().broker.lite_ttl_check.duration()).await;
        let queues = parts.store.light();
        let is_near_limit = queues.len() > light_queues_max(&parts.config.get()) / 2 || queues.is_full();
        if is_near_limit
            && parts.log.is_leader()
            && let Err(error) = parts.produce.writer.delete_empty_light_queues().await
        {
            tracing::warn!(%error, "failed to delete light queues without messages; will retry");
        }
    }
}

/// Takes the snapshots of the statistics. With many topics that takes too long for a network thread.
async fn run_sampling(parts: Arc<BrokerParts>, span: StatSpan) {
    loop {
        parts.runtime.aligned_timer().sleep(span.period()).await;
        let task_parts = Arc::clone(&parts);
        let sample = move || {
            task_parts.stats.sample(span, task_parts.runtime.unix_ms());
            if span == StatSpan::Minute {
                sample_queues(&task_parts);
            }
        };
        parts.runtime.run_blocking(sample).await;
    }
}

fn sample_rates(parts: &BrokerParts) {
    let stats = match parts.store.stats() {
        Ok(stats) => stats,
        Err(error) => return tracing::debug!(%error, "failed to sample statistics"),
    };
    let counts = ThroughputCounts {
        put: stats.put_messages,
        found: stats.get_found,
        missed: stats.get_missed,
        transferred: stats.get_messages,
    };
    let now_ms = parts.runtime.unix_ms();
    parts.stats.throughput.sample(now_ms, counts);
    let totals = MessageTotals { put: stats.put_messages, read: stats.get_messages };
    parts.stats.day_totals.lock().roll_over_if_new_day(&parts.runtime, totals);
    sample_machine(parts, &stats);
}
