//! What a broker writes to save its tables grows with their changes, and a start after a power cut has all of them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runtime::Runtime;
use sim::world::{Cluster, Shape};
use tokio::time::sleep;
use workloads::history::{Answer, Ended};
use workloads::workload::Wire;

const SECOND: Duration = Duration::from_secs(1);
const GROUPS: u32 = 400;

/// With so long a name, the offsets of all groups make a large table.
fn group(number: u32) -> String {
    format!("{}{number}", "G".repeat(200))
}

async fn few_changes_of_a_large_table(shape: Shape, file: &Path) {
    let runtime = Runtime::simulated(1, 0);
    let mut cluster = Cluster::new(shape, 1, Vec::new(), &runtime);
    cluster.start_all();
    sleep(10 * SECOND).await;
    let (wire, at) = (Wire::new(Arc::new(cluster.view(&runtime))), u32::from(cluster.leader().unwrap() - 1));
    let is_done = |ended| assert!(matches!(ended, Ended::Ok(_)), "{ended:?}");
    is_done(wire.set_topic(at, "T", 1).await);
    for value in 0..4 {
        is_done(wire.send(at, 0, value, 100, Default::default()).await);
    }
    for number in 0..GROUPS {
        is_done(wire.make_group(at, &group(number)).await);
        is_done(wire.commit(at, &group(number), 0, 0).await);
    }
    // A start writes the file, so that the journal begins anew.
    let restart = async |cluster: &mut Cluster| {
        sleep(10 * SECOND).await;
        cluster.machines().for_each(|machine| machine.cut_power(7));
        sleep(SECOND).await;
        cluster.start_all();
        sleep(10 * SECOND).await;
    };
    restart(&mut cluster).await;
    is_done(wire.commit(at, &group(0), 0, 1).await);
    sleep(10 * SECOND).await;
    let read = |path: &Path| disk::read_whole(cluster.machine(1).disk(), path).unwrap().expect("it is there");
    let before = read(file);
    for offset in 2..=4 {
        is_done(wire.commit(at, &group(offset), 0, offset.into()).await);
        sleep(10 * SECOND).await;
    }
    assert!(read(file) == before && before.len() > 64 << 10, "{} bytes", before.len());
    let journal = read(&file.with_added_extension("changes"));
    assert!(journal.len() < 8 << 10, "{} bytes", journal.len());
    restart(&mut cluster).await;
    for number in cluster.brokers() {
        let offsets = Arc::clone(&cluster.machine(number).broker().expect("it runs").offsets);
        assert_eq!([0, 1, 2, 3, 4].map(|of| offsets.get(&group(of), "T", 0)), [1, 0, 2, 3, 4].map(Some));
    }
    assert!(matches!(wire.committed(at, &group(GROUPS - 1), 0).await, Ended::Ok(Answer::Value(Some(0)))));
    cluster.machines().for_each(|machine| machine.kill());
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_writes_only_the_offsets_that_have_changed() {
    few_changes_of_a_large_table(Shape::Single, "/store/config/consumerOffset.json".as_ref()).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_writes_only_the_changes_of_its_tables() {
    few_changes_of_a_large_table(Shape::Group(3), "/store/raftState".as_ref()).await;
}
