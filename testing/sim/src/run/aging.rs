//! Prepares segments that expire during a run's faults, while the workload's messages do not.
//!
//! `fileReservedTime` is in hours. So the brokers fill two segments, and are down for almost an hour before the clients
//! start. Retention then deletes those segments during the run, and no checker has to excuse a missing message.

use std::time::Duration;

use disk::Disk;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use workloads::Rng;
use workloads::history::Completion;
use workloads::view::ClusterView;
use workloads::workload::BrokerClient;

use super::integrity_client::IntegrityClient;
use crate::fault::{FILLER_TOPIC, FILLERS};
use crate::world::{BrokerGroup, ConfigKeys, Machine, SimCluster};

const HOUR: Duration = Duration::from_secs(3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The settings with which retention deletes expired segments promptly, at any hour.
pub(super) fn prompt_deletion_keys() -> ConfigKeys {
    let hours: Vec<String> = (0..24).map(|hour| hour.to_string()).collect();
    vec![("deleteWhen", hours.join(";")), ("cleanResourceInterval", "2000".to_owned())]
}

/// The settings of a run with aged segments. Early deletion is on, unless the brokers have the generated settings.
pub(super) fn keys(is_generated: bool) -> ConfigKeys {
    let mut keys = prompt_deletion_keys();
    keys.push(("fileReservedTime", "1".to_owned()));
    keys.extend((!is_generated).then(|| ("cleanFileForciblyEnable", "true".to_owned())));
    keys
}

/// Fills the segments, and skips almost an hour. The first segment also gets timers and a transaction that stay pending
/// until after it expires.
pub(super) async fn age_segments(
    cluster: &Mutex<SimCluster>,
    view: &ClusterView,
    mut rng: Rng,
) -> IntegrityClient {
    let (integrity_client, client) =
        (IntegrityClient::new(view).await, BrokerClient::new(view.clone().into()));
    let expires_in = Duration::from_secs(rng.between(30, 200));
    let skipped = HOUR - expires_in;
    for _ in 0..3 {
        integrity_client.send_timer(0, expires_in + Duration::from_secs(rng.between(1, 90)), skipped).await;
    }
    integrity_client.begin_transaction().await;
    fill_segment(&client, &mut rng).await;
    fill_segment(&client, &mut rng).await;
    skip_time(cluster, view, skipped).await;
    integrity_client
}

/// Sends a little more than a segment to a topic without consumers.
pub(super) async fn fill_segment(client: &BrokerClient, rng: &mut Rng) {
    let (count, bytes) = FILLERS;
    for _ in 0..count {
        while !matches!(
            client.send_to(0, FILLER_TOPIC, 0, rng.next_u64(), bytes, "").await,
            Completion::Ok(_)
        ) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Stops all machines, advances the wall clocks by `skipped`, and restarts them.
pub(super) async fn skip_time(cluster: &Mutex<SimCluster>, view: &ClusterView, skipped: Duration) {
    sleep(POLL_INTERVAL).await;
    let machines: Vec<u8> = cluster.lock().machines().map(Machine::number).collect();
    for number in &machines {
        cluster.lock().machine_mut(*number).disable_restart();
        cluster.lock().machine(*number).stop();
    }
    while cluster.lock().machines().any(Machine::is_running) {
        sleep(POLL_INTERVAL).await;
    }
    let (mut cluster, skipped_ms) = (cluster.lock(), skipped.as_millis() as i64);
    cluster.machines().for_each(|machine| machine.runtime().set_wall_clock_forward(skipped_ms));
    view.runtime.set_wall_clock_forward(skipped_ms);
    cluster.start_all();
}

/// Waits until every broker has deleted the segment at this position. The error is a finding.
pub(super) async fn check_deleted(
    cluster: &Mutex<SimCluster>,
    position: u64,
    time_limit: Duration,
) -> Result<(), String> {
    let deadline = Instant::now() + time_limit;
    let segment = BrokerGroup::FIRST.commit_log().join(format!("{position:020}"));
    loop {
        let retaining =
            cluster.lock().machines().find(|machine| machine.disk().exists(&segment)).map(Machine::name);
        match retaining {
            None => return Ok(()),
            Some(name) if Instant::now() > deadline => {
                return Err(format!("copies: {name} keeps an expired segment"));
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
