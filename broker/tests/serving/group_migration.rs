//! A Raft group below group version 8 migrates exactly once, whenever its replicas are killed and whichever of them is
//! absent.

use std::time::Duration;

use doubles::sample;
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};
use tokio::time::sleep;

use crate::group_version::{LATEST_VERSION, group_version};
use crate::peer_auth::{CREDENTIALS_KEY, RIGHT_CREDENTIALS, WRONG_CREDENTIALS, refused_peers};
use crate::standbys::remove_replica;
use crate::stored_groups::{VERSION_1, VERSION_4, VERSION_7, admin};
use crate::support::{send_request, wait_until, wait_until_async};
use crate::test_cluster::{TestCluster, host};

const SEGMENT_BYTES: u64 = 5_246_976;
const DELAY: Duration = Duration::from_millis(2);
/// Long enough for several retention runs.
const RETENTION_WAIT: Duration = Duration::from_secs(40);

async fn start(cluster: &mut TestCluster, numbers: &[usize]) {
    for &number in numbers {
        cluster.start_replica(number).await;
    }
}

async fn state(cluster: &TestCluster, number: usize) -> String {
    let response = cluster.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&response.body).expect("a status").state
}

fn first_segment(cluster: &TestCluster, number: usize) -> u64 {
    cluster.replica(number).broker.parts().store.commit_log_min() / SEGMENT_BYTES
}

/// Asserts that this replica serves the segment that only n0 has in `VERSION_1`.
async fn assert_serves_first_segment(cluster: &TestCluster, number: usize) {
    wait_until("the replica has the first segment", || first_segment(cluster, number) == 0).await;
    wait_until_async("it is consistent", async || state(cluster, number).await == "consistent").await;
    cluster.transfer_leader_to(number).await;
    let pulled = cluster.client(number).pull("Reader", "Orders", 0, 0).await;
    assert_eq!(pulled.bodies().first().copied(), Some("order 0"));
}

/// Makes replication take time, so that a leader and its followers write an entry at different moments.
fn delay_links(cluster: &TestCluster) {
    let link = net::LinkDelay { delay_min: DELAY, delay_max: DELAY };
    for from in 0..3 {
        for to in (0..3).filter(|to| *to != from) {
            cluster.memory_network().set_link_delay_between(host(from), host(to), Some(link));
        }
    }
}

/// The last and the applied log index of each running replica.
fn progress(cluster: &TestCluster) -> Vec<(Option<u64>, Option<u64>)> {
    let logs = cluster.replicas.iter().flatten().filter_map(|replica| replica.broker.parts().raft_log());
    logs.map(|log| (log.status().borrow().last, log.applied().0)).collect()
}

/// Kills all replicas after `steps` steps, in each of which some replica stores or applies an entry. Returns false if
/// the group went idle earlier.
async fn kill_after(cluster: &mut TestCluster, steps: usize) -> bool {
    let mut is_progressing = true;
    for _ in 0..steps {
        let before = progress(cluster);
        let step = async {
            while progress(cluster) == before {
                sleep(DELAY / 2).await;
            }
        };
        is_progressing = is_progressing && tokio::time::timeout(Duration::from_secs(3), step).await.is_ok();
    }
    cluster.cut_power().await;
    is_progressing
}

#[tokio::test(start_paused = true)]
async fn an_old_group_is_raised_before_it_serves() {
    let cluster = VERSION_1.unpacked().await.start_all().await;
    for number in 0..3 {
        assert_serves_first_segment(&cluster, number).await;
        assert_eq!(group_version(&cluster, number).await, LATEST_VERSION);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_running_replicas_have_different_passwords_keeps_its_version_and_names_the_key() {
    let other = r#"{"accessKey":"broker","secretKey":"other"}"#;
    for passwords in [
        [WRONG_CREDENTIALS, RIGHT_CREDENTIALS, RIGHT_CREDENTIALS],
        [RIGHT_CREDENTIALS, RIGHT_CREDENTIALS, WRONG_CREDENTIALS],
        [RIGHT_CREDENTIALS, WRONG_CREDENTIALS, other],
    ] {
        let mut cluster = VERSION_7.unpacked().await;
        for (number, credentials) in passwords.into_iter().enumerate() {
            cluster.set_config(CREDENTIALS_KEY, credentials);
            cluster.start_replica(number).await;
        }
        sleep(RETENTION_WAIT).await;
        let mut reasons = String::new();
        for number in 0..3 {
            assert_eq!(group_version(&cluster, number).await, 7, "{passwords:?}");
            assert_ne!(admin(&cluster, number).call(send_request("Notes", 0, "early", "")).await.code, 0);
            reasons += &refused_peers(&admin(&cluster, number)).await;
        }
        assert!(reasons.contains(CREDENTIALS_KEY), "{reasons}");

        cluster.set_config(CREDENTIALS_KEY, RIGHT_CREDENTIALS);
        for number in (0..3).filter(|number| passwords[*number] != RIGHT_CREDENTIALS) {
            cluster.stop_replica(number).await;
            cluster.start_replica(number).await;
        }
        VERSION_7.assert_intact(&cluster).await;
        assert_eq!(group_version(&cluster, cluster.leader().await).await, LATEST_VERSION);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_kill_at_any_step_of_the_migration_of_a_group_with_users_loses_nothing() {
    for running in [&[0, 1, 2][..], &[0, 2]] {
        for steps in sample(5, 1..) {
            let mut cluster = VERSION_7.unpacked().await;
            delay_links(&cluster);
            start(&mut cluster, running).await;
            let was_progressing = kill_after(&mut cluster, steps).await;
            let cluster = cluster.start_all().await;
            VERSION_7.assert_intact(&cluster).await;
            assert_eq!(group_version(&cluster, cluster.leader().await).await, LATEST_VERSION);
            cluster.stop().await;
            if !was_progressing {
                assert!(steps > 2, "the migration has more steps than {steps}");
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_segment_that_only_an_absent_replica_has_is_served_when_it_returns() {
    let mut cluster = VERSION_1.unpacked().await;
    start(&mut cluster, &[1, 2]).await;
    VERSION_1.assert_intact(&cluster).await;
    sleep(RETENTION_WAIT).await;
    for number in [1, 2] {
        cluster.stop_replica(number).await;
    }
    start(&mut cluster, &[1, 2]).await;
    VERSION_1.assert_intact(&cluster).await;
    assert_eq!([1, 2].map(|number| first_segment(&cluster, number)), [1, 1]);

    cluster.start_replica(0).await;
    for number in 0..3 {
        assert_serves_first_segment(&cluster, number).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_absent_replica_is_removed_serves_from_its_own_first_segment() {
    let mut cluster = VERSION_1.unpacked().await;
    start(&mut cluster, &[1, 2]).await;
    VERSION_1.assert_intact(&cluster).await;
    assert_eq!(remove_replica(&cluster, 0).await, Ok(()));
    sleep(RETENTION_WAIT).await;
    cluster.cut_power().await;
    start(&mut cluster, &[1, 2]).await;
    VERSION_1.assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_absent_replica_returns_with_an_empty_disk() {
    let mut cluster = VERSION_1.unpacked().await;
    start(&mut cluster, &[1, 2]).await;
    VERSION_1.assert_intact(&cluster).await;
    cluster.wipe_disk(0);
    cluster.start_replica(0).await;
    crate::rejoining::wait_until_rejoined(&cluster, 0).await;
    VERSION_1.assert_intact_on_each_replica(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_kill_at_any_step_of_the_migration_loses_no_segment() {
    for steps in sample(5, 1..) {
        let mut cluster = VERSION_1.unpacked().await;
        delay_links(&cluster);
        start(&mut cluster, &[0, 1, 2]).await;
        let was_progressing = kill_after(&mut cluster, steps).await;
        let cluster = cluster.start_all().await;
        VERSION_1.assert_intact(&cluster).await;
        assert_serves_first_segment(&cluster, 2).await;
        cluster.stop().await;
        if !was_progressing {
            return assert!(steps > 5, "the migration has more steps than {steps}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_kill_at_any_step_of_a_migration_without_one_replica_loses_no_segment() {
    for steps in sample(5, 1..) {
        let mut cluster = VERSION_1.unpacked().await;
        delay_links(&cluster);
        start(&mut cluster, &[1, 2]).await;
        let was_progressing = kill_after(&mut cluster, steps).await;
        start(&mut cluster, &[1, 2]).await;
        VERSION_1.assert_intact(&cluster).await;
        cluster.start_replica(0).await;
        let was_returning = kill_after(&mut cluster, steps).await;
        let cluster = cluster.start_all().await;
        assert_serves_first_segment(&cluster, 1).await;
        VERSION_1.assert_intact(&cluster).await;
        cluster.stop().await;
        if !was_progressing && !was_returning {
            return assert!(steps > 5, "the migration has more steps than {steps}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_kill_at_any_step_of_the_migration_keeps_the_retention_of_the_bucket() {
    for steps in sample(5, 1..) {
        let mut cluster = VERSION_4.unpacked().await;
        // Only the manifest knows that the objects are kept for a year.
        cluster.set_config("tieredStoreFileReservedTime", "0");
        delay_links(&cluster);
        start(&mut cluster, &[0, 1, 2]).await;
        let was_progressing = kill_after(&mut cluster, steps).await;
        let cluster = cluster.start_all().await;
        sleep(RETENTION_WAIT).await;
        VERSION_4.assert_intact(&cluster).await;
        let status =
            cluster.replica(cluster.leader().await).broker.parts().tiered_status().expect("a bucket");
        assert_eq!(status.shorter_settings.len(), 1, "{status:?}");
        cluster.stop().await;
        if !was_progressing {
            return assert!(steps > 5, "the migration has more steps than {steps}");
        }
    }
}
