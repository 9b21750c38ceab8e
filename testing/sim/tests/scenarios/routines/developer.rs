//! A developer, with a name server that keeps running.

use std::path::Path;
use std::time::Duration;

use disk::Disk;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::Instant;

use crate::stage::*;

everywhere!(
    deletes_the_store,
    deletes_the_store_beside_a_consumer_that_is_away_for_a_weekend,
    changes_the_path_of_the_store,
    changes_the_path_of_the_store_and_back,
    changes_the_path_before_the_first_message,
    creates_a_container_again_with_its_volume,
    creates_a_container_again_without_a_volume,
    creates_a_container_again_without_a_volume_or_a_name,
    kills_a_consumer_and_starts_it_with_another_tag,
    uses_a_laptop_whose_disk_is_four_fifths_full,
);

/// A site whose running consumer has got some messages.
async fn in_use(cell: Cell) -> Site {
    let site = cell.start().await;
    site.consume(Consumer::ALL).await;
    site.send(&numbered("old", 6)).await;
    site.expect(BILLING, &numbered("old", 6)).await;
    pass(SAVED).await;
    site
}

/// Starts the brokers on empty stores. A master serves at once. Replicas wait until the name server has forgotten their messages.
async fn start_empty(site: &mut Site) {
    if site.cell.mode == Mode::Raft {
        site.machines_mut(FIRST).iter_mut().for_each(|machine| machine.start());
        pass(20).await;
        assert!(!site.takes_messages(FIRST).await, "empty replicas wait");
        site.ask_name_server(RequestCode::ForgetBroker, FIRST).await;
    }
    let began = Instant::now();
    site.start_name(FIRST).await;
    assert!(began.elapsed().as_secs() < 15, "{:?}", began.elapsed());
    site.create_topic(ORDERS, 2).await;
}

/// The clients have kept running.
async fn expect_new_messages(site: &Site) {
    site.send("one two").await;
    site.expect(BILLING, "one two").await;
}

async fn delete_stores(site: &mut Site) {
    site.stop_name(FIRST).await;
    for machine in site.machines(FIRST) {
        machine.disk().remove_dir_all(Path::new(&FIRST.root())).expect("there was a store");
    }
    start_empty(site).await;
}

async fn deletes_the_store(cell: Cell) {
    let mut site = in_use(cell).await;
    delete_stores(&mut site).await;
    expect_new_messages(&site).await;
}

/// A site with new stores, whose one queue has three messages. A pop that starts at the end would get only the last one.
async fn after_a_loss(cell: Cell) -> Site {
    let mut site = cell.start_with(&[("initPopOffsetByCheckMsgInMem", "false")]).await;
    delete_stores(&mut site).await;
    site.create_topic(ORDERS, 1).await;
    pass(ROUTES).await;
    site.send("one two three").await;
    site
}

async fn deletes_the_store_beside_a_consumer_that_is_away_for_a_weekend(cell: Cell) {
    let mut site = after_a_loss(cell).await;
    site.skip(Duration::from_hours(60));
    site.outage(Outage::KillAll).await;
    if cell.protocol == Protocol::Pull {
        assert_eq!(site.read_from(2).await, (Vec::new(), 0), "an offset of the lost log is moved back");
    }
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "one two three").await;
}

async fn changes_the_path_of_the_store(cell: Cell) {
    let mut site = in_use(cell).await;
    site.stop_name(FIRST).await;
    site.machines_mut(FIRST).iter_mut().for_each(|machine| machine.configure("storePathRootDir", "/data"));
    start_empty(&mut site).await;
    expect_new_messages(&site).await;
}

/// Stops the brokers, and starts them with another path. They get no message.
async fn try_path(site: &mut Site, path: &str) {
    site.stop_name(FIRST).await;
    for machine in site.machines_mut(FIRST) {
        machine.configure("storePathRootDir", path);
        machine.start();
    }
    pass(20).await;
}

async fn changes_the_path_of_the_store_and_back(cell: Cell) {
    let mut site = in_use(cell).await;
    try_path(&mut site, "/data").await;
    try_path(&mut site, &FIRST.root()).await;
    assert!(site.takes_messages(FIRST).await);
    expect_new_messages(&site).await;
}

async fn changes_the_path_before_the_first_message(cell: Cell) {
    let mut site = cell.start().await;
    site.wipe().await;
    try_path(&mut site, "/first").await;
    try_path(&mut site, "/data").await;
    site.create_topic(ORDERS, 1).await;
    pass(ROUTES).await;
    site.send("one two three").await;
    expect_no_epoch(&site).await;
}

/// Checks that a job continues at its own offset, and that the leader reports no epoch. The one queue has three messages.
async fn expect_no_epoch(site: &Site) {
    if site.cell.protocol != Protocol::Pop {
        for _ in 0..2 {
            assert_eq!(site.read_from(2).await, (vec!["three".to_owned()], 3));
        }
    }
    let runtime = site.ask(RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)).await.body;
    assert!(!String::from_utf8_lossy(&runtime).contains("commitLogRestoredOffset"));
}

async fn creates_a_container_again_with_its_volume(cell: Cell) {
    let mut site = in_use(cell).await;
    site.send_due_in("kept", 60).await;
    let former = site.replace_machines(FIRST).await;
    for (machine, mut former) in site.machines_mut(FIRST).iter_mut().zip(former) {
        machine.swap_disk(former.unmount());
        // The store remembers its name.
        machine.use_default("brokerName");
    }
    let began = Instant::now();
    site.start_name(FIRST).await;
    assert!(began.elapsed().as_secs() < 15, "{:?}", began.elapsed());
    site.expect(BILLING, "kept").await;
    expect_new_messages(&site).await;
}

async fn creates_a_container_again_without_a_volume(cell: Cell) {
    let mut site = in_use(cell).await;
    site.replace_machines(FIRST).await;
    start_empty(&mut site).await;
    pass(ROUTES).await;
    expect_new_messages(&site).await;
}

/// The new broker is named after its new host.
async fn creates_a_container_again_without_a_volume_or_a_name(cell: Cell) {
    let mut site = in_use(cell).await;
    site.stop_name(FIRST).await;
    site.add_name(SECOND).await;
    site.create_topic(ORDERS, 2).await;
    pass(ROUTES).await;
    expect_new_messages(&site).await;
}

async fn kills_a_consumer_and_starts_it_with_another_tag(cell: Cell) {
    let site = cell.start().await;
    site.consume(Consumer::of("old")).await.kill();
    site.consume(Consumer::of("new")).await;
    let began = Instant::now();
    site.send("new-1 new-2").await;
    site.expect(BILLING, "new-1 new-2").await;
    assert!(began.elapsed().as_secs() < 5, "{:?}", began.elapsed());
    // The killed consumer's filter counts for a minute.
    site.send("old-1 old-2 new-3 new-4").await;
    site.expect(BILLING, "new-3 new-4").await;
    assert!(began.elapsed().as_secs() < 80, "{:?}", began.elapsed());
}

async fn uses_a_laptop_whose_disk_is_four_fifths_full(cell: Cell) {
    let mut site = cell.start().await;
    site.fill_disks(80).await;
    site.send("unread").await;
    site.finish_segment().await;
    site.outage(Outage::RollingRestart).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "unread").await;
    expect_new_messages(&site).await;
}
