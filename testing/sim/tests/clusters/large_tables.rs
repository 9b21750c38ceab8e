//! What a broker writes to save its tables grows with their changes, and a start after a power cut has all of them.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runtime::Runtime;
use sim::world::{ClusterShape, SimCluster};
use tokio::time::sleep;
use workloads::history::{Completion, Response};
use workloads::workload::BrokerClient;

const SECOND: Duration = Duration::from_secs(1);
const GROUPS: u32 = 400;

/// With so long a name, the offsets of all groups make a large table.
fn group(number: u32) -> String {
    format!("{}{number}", "G".repeat(200))
}

async fn few_changes_of_a_large_table(shape: ClusterShape, file: &Path) {
    let runtime = Runtime::simulated(1, 0);
    let mut cluster = SimCluster::new(shape, 1, Vec::new(), &runtime);
    cluster.start_all();
    sleep(10 * SECOND).await;
    let (client, at) =
        (BrokerClient::new(Arc::new(cluster.view(&runtime))), u32::from(cluster.leader().unwrap() - 1));
    let assert_ok = |completion| assert_matches!(completion, Completion::Ok(_));
    assert_ok(client.set_topic(at, "T", 1).await);
    for value in 0..4 {
        assert_ok(client.send(at, 0, value, 100, Default::default()).await);
    }
    for number in 0..GROUPS {
        assert_ok(client.create_group(at, &group(number)).await);
        assert_ok(client.commit(at, &group(number), 0, 0).await);
    }
    // Startup rewrites the file, which resets the journal.
    let restart = async |cluster: &mut SimCluster| {
        sleep(10 * SECOND).await;
        cluster.machines().for_each(|machine| machine.cut_power(7));
        sleep(SECOND).await;
        cluster.start_all();
        sleep(10 * SECOND).await;
    };
    restart(&mut cluster).await;
    assert_ok(client.commit(at, &group(0), 0, 1).await);
    sleep(10 * SECOND).await;
    let read = |path: &Path| disk::read_file(cluster.machine(1).disk(), path).unwrap().expect("it is there");
    let before = read(file);
    for offset in 2..=4 {
        assert_ok(client.commit(at, &group(offset), 0, offset.into()).await);
        sleep(10 * SECOND).await;
    }
    assert!(read(file) == before && before.len() > 64 << 10, "{} bytes", before.len());
    let journal = read(&file.with_added_extension("changes"));
    assert!(journal.len() < 8 << 10, "{} bytes", journal.len());
    restart(&mut cluster).await;
    for number in cluster.brokers() {
        let offsets = Arc::clone(&cluster.machine(number).broker().expect("it runs").metadata.offsets);
        assert_eq!(
            [0, 1, 2, 3, 4].map(|index| offsets.get(&group(index), "T", 0)),
            [1, 0, 2, 3, 4].map(Some)
        );
    }
    assert_matches!(
        client.query_offset(at, &group(GROUPS - 1), 0).await,
        Completion::Ok(Response::Value(Some(0)))
    );
    cluster.machines().for_each(|machine| machine.kill());
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_writes_only_the_offsets_that_have_changed() {
    few_changes_of_a_large_table(ClusterShape::Single, "/store/config/consumerOffset.json".as_ref()).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_writes_only_the_changes_of_its_tables() {
    few_changes_of_a_large_table(ClusterShape::Group(3), "/store/raftState".as_ref()).await;
}
