//! A developer, with a name server that keeps running.

use std::path::Path;
use std::time::Duration;

use disk::Disk;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::Instant;

use crate::fixture::*;

everywhere!(
    deletes_the_store in pair_pop,
    deletes_the_store_beside_a_consumer_that_is_away_for_a_weekend in raft_grpc,
    changes_the_path_of_the_store in pair_pull,
    changes_the_path_of_the_store_and_back in raft_pop,
    changes_the_path_before_the_first_message in master_grpc,
    creates_a_container_again_with_its_volume in raft_pull,
    creates_a_container_again_without_a_volume in master_pop,
    creates_a_container_again_without_a_volume_or_a_name in pair_grpc,
    kills_a_consumer_and_starts_it_with_another_tag in master_pull,
    uses_a_laptop_whose_disk_is_four_fifths_full in pair_pop,
);

/// A cluster whose running consumer has received some messages.
async fn in_use(cell: MatrixCell) -> TestCluster {
    let cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send(&numbered("old", 6)).await;
    cluster.expect(BILLING, &numbered("old", 6)).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster
}

/// Starts the brokers on empty stores. A master serves at once. Replicas wait until `forgetBroker` removes the name
/// server's record of their group.
async fn start_empty(cluster: &mut TestCluster) {
    if cluster.cell.mode == Mode::Raft {
        cluster.machines_mut(BROKER_A).iter_mut().for_each(|machine| machine.start());
        sleep_secs(20).await;
        assert!(!cluster.accepts_sends(BROKER_A).await, "empty replicas wait");
        cluster.call_name_server(RequestCode::ForgetBroker, BROKER_A).await;
    }
    let started = Instant::now();
    cluster.start_broker_name(BROKER_A).await;
    assert!(started.elapsed().as_secs() < 15, "{:?}", started.elapsed());
    cluster.create_topic(ORDERS, 2).await;
}

/// Checks that the clients, which have kept running, still work.
async fn expect_new_messages(cluster: &TestCluster) {
    cluster.send("one two").await;
    cluster.expect(BILLING, "one two").await;
}

async fn delete_stores(cluster: &mut TestCluster) {
    cluster.stop_broker_name(BROKER_A).await;
    for machine in cluster.machines(BROKER_A) {
        machine.disk().remove_dir_all(Path::new(&BROKER_A.root())).expect("there was a store");
    }
    start_empty(cluster).await;
}

async fn deletes_the_store(cell: MatrixCell) {
    let mut cluster = in_use(cell).await;
    delete_stores(&mut cluster).await;
    expect_new_messages(&cluster).await;
}

/// A cluster with new stores, whose one queue has three messages. A pop that starts at the end would get only the last
/// one.
async fn after_a_loss(cell: MatrixCell) -> TestCluster {
    let mut cluster = cell.start_with(&[("initPopOffsetByCheckMsgInMem", "false")]).await;
    delete_stores(&mut cluster).await;
    cluster.create_topic(ORDERS, 1).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send("one two three").await;
    cluster
}

async fn deletes_the_store_beside_a_consumer_that_is_away_for_a_weekend(cell: MatrixCell) {
    let mut cluster = after_a_loss(cell).await;
    cluster.skip_time(Duration::from_hours(60));
    cluster.inject_outage(Outage::KillAll).await;
    if cell.protocol == Protocol::Pull {
        assert_eq!(cluster.read_from(2).await, (Vec::new(), 0), "an offset of the lost log is moved back");
    }
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "one two three").await;
}

async fn changes_the_path_of_the_store(cell: MatrixCell) {
    let mut cluster = in_use(cell).await;
    cluster.stop_broker_name(BROKER_A).await;
    cluster
        .machines_mut(BROKER_A)
        .iter_mut()
        .for_each(|machine| machine.configure("storePathRootDir", "/data"));
    start_empty(&mut cluster).await;
    expect_new_messages(&cluster).await;
}

/// Stops the brokers, and starts them with another path. They get no message.
async fn try_path(cluster: &mut TestCluster, path: &str) {
    cluster.stop_broker_name(BROKER_A).await;
    for machine in cluster.machines_mut(BROKER_A) {
        machine.configure("storePathRootDir", path);
        machine.start();
    }
    sleep_secs(20).await;
}

async fn changes_the_path_of_the_store_and_back(cell: MatrixCell) {
    let mut cluster = in_use(cell).await;
    try_path(&mut cluster, "/data").await;
    try_path(&mut cluster, &BROKER_A.root()).await;
    assert!(cluster.accepts_sends(BROKER_A).await);
    expect_new_messages(&cluster).await;
}

async fn changes_the_path_before_the_first_message(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.wipe().await;
    try_path(&mut cluster, "/first").await;
    try_path(&mut cluster, "/data").await;
    cluster.create_topic(ORDERS, 1).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    cluster.send("one two three").await;
    expect_no_epoch(&cluster).await;
}

/// Checks that a job continues at its own offset, and that the leader reports no loss epoch. The only queue has three
/// messages.
async fn expect_no_epoch(cluster: &TestCluster) {
    if cluster.cell.protocol != Protocol::Pop {
        for _ in 0..2 {
            assert_eq!(cluster.read_from(2).await, (vec!["three".to_owned()], 3));
        }
    }
    let runtime =
        cluster.call_leaders(RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)).await.body;
    assert!(!String::from_utf8_lossy(&runtime).contains("commitLogRestoredOffset"));
}

async fn creates_a_container_again_with_its_volume(cell: MatrixCell) {
    let mut cluster = in_use(cell).await;
    cluster.send_due_in("kept", 60).await;
    let former = cluster.replace_machines(BROKER_A).await;
    for (machine, mut former) in cluster.machines_mut(BROKER_A).iter_mut().zip(former) {
        machine.swap_disk(former.unmount());
        // The store remembers its name.
        machine.use_default("brokerName");
    }
    let started = Instant::now();
    cluster.start_broker_name(BROKER_A).await;
    assert!(started.elapsed().as_secs() < 15, "{:?}", started.elapsed());
    cluster.expect(BILLING, "kept").await;
    expect_new_messages(&cluster).await;
}

async fn creates_a_container_again_without_a_volume(cell: MatrixCell) {
    let mut cluster = in_use(cell).await;
    cluster.replace_machines(BROKER_A).await;
    start_empty(&mut cluster).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    expect_new_messages(&cluster).await;
}

/// The new broker is named after its new host.
async fn creates_a_container_again_without_a_volume_or_a_name(cell: MatrixCell) {
    let mut cluster = in_use(cell).await;
    cluster.stop_broker_name(BROKER_A).await;
    cluster.add_broker_name(BROKER_B).await;
    cluster.create_topic(ORDERS, 2).await;
    sleep_secs(ROUTE_REFRESH_SECS).await;
    expect_new_messages(&cluster).await;
}

async fn kills_a_consumer_and_starts_it_with_another_tag(cell: MatrixCell) {
    let cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec::with_filter("old")).await.kill();
    cluster.start_consumer(ConsumerSpec::with_filter("new")).await;
    let started = Instant::now();
    cluster.send("new-1 new-2").await;
    cluster.expect(BILLING, "new-1 new-2").await;
    assert!(started.elapsed().as_secs() < 5, "{:?}", started.elapsed());
    // The killed consumer's filter counts for a minute.
    cluster.send("old-1 old-2 new-3 new-4").await;
    cluster.expect(BILLING, "new-3 new-4").await;
    assert!(started.elapsed().as_secs() < 80, "{:?}", started.elapsed());
}

async fn uses_a_laptop_whose_disk_is_four_fifths_full(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.fill_disks(80).await;
    cluster.send("unread").await;
    cluster.finish_segment().await;
    cluster.inject_outage(Outage::RollingRestart).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "unread").await;
    expect_new_messages(&cluster).await;
}
