//! Another program fills the disks, and never frees anything.

use std::time::Duration;

use disk::Disk;
use sim::world::{BrokerGroup, ClusterShape, SimCluster, is_self_exit};
use tokio::time::sleep;

use super::{send, with_client};

const SHAPES: [ClusterShape; 3] = [ClusterShape::Group(3), ClusterShape::Single, ClusterShape::Pair];

fn fill(cluster: &SimCluster) {
    for disk in cluster.brokers().map(|number| cluster.machine(number).disk()) {
        disk.set_capacity(Some(disk.space(&BrokerGroup::FIRST.commit_log()).unwrap().used));
    }
}

#[test]
fn brokers_with_full_disks_delete_expired_segments_and_accept_messages_again() {
    for shape in SHAPES {
        with_client(shape, async |cluster, client| {
            send(cluster, client, 14, 1 << 20).await;
            fill(cluster);
            sleep(Duration::from_secs(40)).await;
            let first_segment = BrokerGroup::FIRST.commit_log().join(format!("{:020}", 0));
            for number in cluster.brokers() {
                assert!(!cluster.machine(number).disk().exists(&first_segment), "{shape:?}: {number}");
            }
            send(cluster, client, 1, 100).await;
        });
    }
}

#[test]
fn brokers_stop_and_start_on_full_disks() {
    for (shape, is_killed) in SHAPES.into_iter().flat_map(|shape| [(shape, false), (shape, true)]) {
        with_client(shape, async |cluster, client| {
            send(cluster, client, 3, 100).await;
            fill(cluster);
            for machine in cluster.brokers().map(|number| cluster.machine(number)) {
                if is_killed { machine.kill() } else { machine.stop() }
            }
            sleep(Duration::from_secs(20)).await;
            for number in cluster.brokers() {
                let reason = cluster.machine(number).exit_reason().expect("it has ended");
                assert!(!is_self_exit(&reason), "{shape:?}: {reason}");
            }
            fill(cluster);
            cluster.start_all();
            sleep(Duration::from_secs(20)).await;
            for machine in cluster.brokers().map(|number| cluster.machine(number)) {
                assert_eq!(machine.exit_reason(), None, "{shape:?}");
                assert_eq!(machine.broker().expect("it runs").store.max_offset("T", 0), 3, "{shape:?}");
            }
        });
    }
}
