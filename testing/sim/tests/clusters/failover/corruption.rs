//! A running replica's disk corrupts messages of which the other replicas have intact copies.

use std::path::Path;
use std::time::Duration;

use disk::Disk;
use sim::world::{BrokerGroup, ClusterShape, SimCluster};
use tokio::time::sleep;
use workloads::history::{Completion, Response};
use workloads::workload::BrokerClient;

use super::{leader, send, with_client};

/// More than one consume queue file holds.
const MESSAGES: u64 = 120;

/// Reads the queue as a consumer does: after a failure it tries again.
async fn assert_nothing_is_skipped(cluster: &SimCluster, client: &BrokerClient) {
    let mut offsets = Vec::new();
    for _ in 0..60 {
        let from = offsets.last().map_or(0, |last| last + 1);
        match client.pull(leader(cluster), "G", 0, from).await {
            Completion::Ok(Response::Batch { items, .. }) => {
                offsets.extend(items.iter().map(|(offset, _)| *offset))
            }
            _ => sleep(Duration::from_secs(1)).await,
        }
    }
    assert_eq!(offsets, (0..MESSAGES).collect::<Vec<u64>>());
}

/// Fills the queue, restarts the group so that the leader no longer trusts what it wrote, and flips a bit in an early
/// message's body.
async fn flip_a_bit(cluster: &mut SimCluster, client: &BrokerClient) -> u8 {
    send(cluster, client, MESSAGES, 4_000).await;
    sleep(Duration::from_secs(5)).await;
    (1..=3).for_each(|number| cluster.machine(number).stop());
    sleep(Duration::from_secs(20)).await;
    cluster.start_all();
    sleep(Duration::from_secs(20)).await;
    let machine = cluster.machine(cluster.leader().expect("a leader"));
    let queue = machine.broker().expect("it runs").store.find_queue("T", 0).expect("it has messages");
    let position = queue.unit(8).unwrap().expect("a unit").physical_offset + 2_000;
    machine.disk().corrupt(&BrokerGroup::FIRST.commit_log().join(format!("{:020}", 0)), position);
    machine.number()
}

#[test]
fn a_consumer_waits_for_the_repair_of_a_corrupt_message() {
    with_client(ClusterShape::Group(3), async |cluster, client| {
        flip_a_bit(cluster, client).await;
        assert_nothing_is_skipped(cluster, client).await;
    });
}

#[test]
fn a_queue_that_is_rebuilt_from_a_corrupt_log_has_no_hole() {
    with_client(ClusterShape::Group(3), async |cluster, client| {
        let machine = flip_a_bit(cluster, client).await;
        let units = Path::new("/store/consumequeue/T/0").join(format!("{:020}", 0));
        let file = cluster.machine(machine).disk().open(&units, disk::OpenMode::Write).unwrap();
        file.zero(0, 100).unwrap();
        assert_nothing_is_skipped(cluster, client).await;
    });
}

#[test]
fn a_broker_starts_with_a_queue_that_its_disk_cannot_read() {
    for shape in [ClusterShape::Single, ClusterShape::Group(3)] {
        with_client(shape, async |cluster, client| {
            send(cluster, client, MESSAGES, 100).await;
            shape.brokers().for_each(|number| cluster.machine(number).stop());
            sleep(Duration::from_secs(20)).await;
            let units = Path::new("/store/consumequeue/T/0").join(format!("{:020}", 0));
            shape.brokers().for_each(|number| cluster.machine_mut(number).lose_block(&units, 0));
            cluster.start_all();
            sleep(Duration::from_secs(20)).await;
            assert_nothing_is_skipped(cluster, client).await;
        });
    }
}
