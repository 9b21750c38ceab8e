//! Runs with tiered storage: their settings, their simulated operator, and the final checks of brokers and bucket.

use std::sync::Arc;
use std::time::Duration;

use disk::Disk;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use workloads::Rng;

use crate::world::{BrokerGroup, ClusterShape, ConfigKeys, Machine, SimCluster};

/// Uploads and deletions must catch up within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A broker has the segment that it writes, and may have prepared the next one and kept the last one for a checkpoint.
const LOCAL_SEGMENTS_MAX: usize = 3;
/// The leader deletes all but three manifests before it writes the next ones.
const MANIFESTS_MAX: usize = 6;

pub(super) const RETENTION_KEY: &str = "tieredStoreFileReservedTime";
pub(super) const GRACE_TIME_KEY: &str = "tieredStoreDeleteGraceTime";

/// The settings of all brokers. A segment is deleted as soon as it is uploaded.
pub(super) fn keys(shape: ClusterShape, mut rng: Rng) -> ConfigKeys {
    let hours: Vec<String> = (0..24).map(|hour| format!("{hour:02}")).collect();
    let mut keys = vec![
        ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
        ("objectStoreEndpoint", "memory"),
        ("tieredStoreDeleteFileInterval", "10000"),
        ("tieredStoreCacheBytes", "33554432"),
        ("cleanResourceInterval", "2000"),
        ("slaveReadEnable", "true"),
    ];
    let optional = [
        (!shape.is_raft(), ("mappedFileSizeCommitLog", "2097152")),
        // The topic of the workload has a `reserve.time`.
        (rng.chance(50), (RETENTION_KEY, "0")),
        (rng.chance(70), (GRACE_TIME_KEY, "0")),
        (rng.chance(25), ("readAheadCacheEnable", "false")),
        (rng.chance(50), ("readAheadMessageSizeThreshold", "1048576")),
    ];
    keys.extend(optional.into_iter().filter_map(|(is_set, key)| is_set.then_some(key)));
    let keys = keys.into_iter().map(|(key, value)| (key, value.to_owned()));
    keys.chain([("deleteWhen", hours.join(";"))]).collect()
}

/// Gives some brokers a retention or a grace period of their own.
pub(super) fn vary_settings(cluster: &mut SimCluster, mut rng: Rng) {
    for number in cluster.brokers().collect::<Vec<_>>() {
        for key in [RETENTION_KEY, GRACE_TIME_KEY] {
            if rng.chance(15) {
                cluster.machine_mut(number).configure(key, &rng.below(3).to_string());
            }
        }
    }
}

/// Empties a slave that needs segments which its master has deleted, as `docs/known-limits.md` says. Runs until it is dropped.
pub(super) async fn empty_lagging_slave(cluster: Arc<Mutex<SimCluster>>) {
    loop {
        sleep(5 * POLL_INTERVAL).await;
        let mut cluster = cluster.lock();
        let status = |number| cluster.machine(number).broker()?.tiered_status();
        if status(1)
            .zip(status(2))
            .is_some_and(|(master, slave)| (1..master.local_from).contains(&slave.local_to))
        {
            tracing::info!("the slave is emptied");
            cluster.machine_mut(2).replace_disk();
        }
    }
}

/// Waits until every broker has only the end of the log on its disk, so that a replay has to read the bucket.
pub(super) async fn wait_for_uploads(cluster: &Mutex<SimCluster>) -> Result<(), String> {
    wait_for_all_brokers(cluster, |machine, _| {
        let status = machine.broker().and_then(|broker| broker.tiered_status()).ok_or("it has no status")?;
        let segments = machine.disk().list(&BrokerGroup::FIRST.commit_log()).unwrap_or_default().len();
        if status.behind_bytes > 0 {
            Err(format!("uploads do not catch up: {status:?}"))
        } else if status.local_from == 0 || segments > LOCAL_SEGMENTS_MAX {
            Err(format!("uploaded segments stay on the disk: {segments} files, {status:?}"))
        } else {
            Ok(())
        }
    })
    .await
}

/// Checks that uploads have caught up, and that the bucket has the objects that each broker knows. Without a grace period it has no more.
pub(super) async fn check(cluster: &Mutex<SimCluster>) -> Result<(), String> {
    wait_for_uploads(cluster).await?;
    wait_for_all_brokers(cluster, |machine, cluster| {
        let status = machine.broker().and_then(|broker| broker.tiered_status()).ok_or("it has no status")?;
        let keys = cluster.bucket(BrokerGroup::FIRST).keys();
        let count = |directory: &str| keys.iter().filter(|key| key.starts_with(directory)).count();
        let (objects, manifests) = (count("segments/"), count("manifests/"));
        let has_more = objects as u64 > status.objects || objects + manifests < keys.len();
        if (objects as u64) < status.objects
            || (has_more && status.grace_hours == Some(0))
            || !(1..=MANIFESTS_MAX).contains(&manifests)
        {
            return Err(format!("it knows {} objects, and the bucket has {keys:?}", status.objects));
        }
        status.upload_error.map_or(Ok(()), |error| Err(format!("it still reports: {error}")))
    })
    .await
}

/// Waits until a check passes for all brokers at once.
async fn wait_for_all_brokers(
    cluster: &Mutex<SimCluster>,
    check: impl Fn(&Machine, &SimCluster) -> Result<(), String>,
) -> Result<(), String> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let outcome = {
            let cluster = cluster.lock();
            cluster.brokers().map(|number| cluster.machine(number)).try_for_each(|machine| {
                check(machine, &cluster).map_err(|reason| format!("tiered: {}: {reason}", machine.name()))
            })
        };
        if outcome.is_ok() || Instant::now() > deadline {
            return outcome;
        }
        sleep(POLL_INTERVAL).await;
    }
}
