//! A broker does not start with a commit log and a root directory that do not belong together, and a refusal changes nothing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use disk::{Disk, OpenMode, read_file};
use doubles::{MemDisk, sample};
use tokio::time::sleep;

use crate::simulated::{SimWorld, copy_dir};
use crate::support::stop;
use crate::test_cluster::TestCluster;

const LOG: &str = "/store/commitlog";
const SLAVE: [(&str, &str); 2] = [("brokerRole", "SLAVE"), ("brokerId", "1")];

/// Every path under `directory`, with the bytes of each file.
pub fn disk_contents(disk: &dyn Disk, directory: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let mut found = Vec::new();
    for entry in disk.list(directory).expect("readable") {
        let path = directory.join(&entry.name);
        let bytes = if entry.is_directory { None } else { read_file(disk, &path).expect("readable") };
        found.extend(entry.is_directory.then(|| disk_contents(disk, &path)).into_iter().flatten());
        found.push((path, bytes));
    }
    found
}

/// Starts a broker, stores `count` messages of this size, and stops it.
async fn store_messages(world: &SimWorld, count: usize, bytes: usize) {
    let (broker, client) = (world.start(&[]).await, world.client());
    for _ in 0..count {
        client.send("TopicA", 0, &"x".repeat(bytes), "").await;
    }
    stop(broker).await;
}

async fn start_error(world: &SimWorld, keys: &[(&str, &str)]) -> String {
    let before = disk_contents(&*world.disk, Path::new("/"));
    let text = world.try_start(keys).await.expect_err("refused").to_string();
    assert!(disk_contents(&*world.disk, Path::new("/")) == before, "the refused start has written: {text}");
    // The refused broker's listeners close at the next yield.
    sleep(Duration::from_millis(1)).await;
    text
}

fn replace_log(disk: &dyn Disk, log: &Path, from: &dyn Disk) {
    disk.remove_dir_all(log).expect("removed");
    copy_dir(from, disk, log);
}

#[tokio::test(start_paused = true)]
async fn a_master_or_slave_without_its_log_or_root_is_refused_and_starts_intact_afterwards() {
    let world = SimWorld::new();
    store_messages(&world, 3, 10).await;
    world.disk.create_dir_all(Path::new("/unmounted/lost+found")).unwrap();
    for role in [&[][..], &SLAVE] {
        for path in ["/unmounted", "/mistyped"] {
            let text = start_error(&world, &[role, &[("storePathCommitLog", path)]].concat()).await;
            assert!(text.contains(&format!("{path} is missing or empty")), "{text}");
            let keys = [("storePathRootDir", path), ("storePathCommitLog", LOG)];
            let text = start_error(&world, &[role, &keys].concat()).await;
            assert!(text.contains(&format!("{path} has nothing that belongs to it")), "{text}");
        }
    }
    let _broker = world.start(&[]).await;
    assert_eq!(world.client().pull_until_found("G", "TopicA", 0, 0).await.messages.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_log_is_missed_although_the_broker_was_killed_before_its_first_checkpoint() {
    let (mut world, broker, client) = SimWorld::start_serving(&[("flushDiskType", "SYNC_FLUSH")]).await;
    client.send("TopicA", 0, "one", "").await;
    world.kill(broker).await;
    assert!(start_error(&world, &[("storePathCommitLog", "/unmounted")]).await.contains("missing or empty"));
}

#[tokio::test(start_paused = true)]
async fn an_older_copy_of_the_log_is_refused() {
    // The copy ends either in the last segment or several segments earlier.
    for bytes in [10, 30_000] {
        let (world, older) = (SimWorld::new(), MemDisk::new());
        store_messages(&world, 3, 10).await;
        copy_dir(&*world.disk, &older, Path::new(LOG));
        store_messages(&world, 8, bytes).await;
        replace_log(&*world.disk, Path::new(LOG), &older);
        assert!(start_error(&world, &[]).await.contains("as an older copy does"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_of_another_broker_is_refused_even_if_its_messages_have_the_same_sizes() {
    for bytes in [10, 77] {
        let world = SimWorld::new();
        store_messages(&world, 3, 10).await;
        sleep(Duration::from_secs(7)).await;
        let other = SimWorld { runtime: world.runtime.clone(), ..SimWorld::new() };
        store_messages(&other, 5, bytes).await;
        replace_log(&*world.disk, Path::new(LOG), &*other.disk);
        assert!(start_error(&world, &[]).await.contains("as the log of another broker does"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_root_directory_that_was_never_used_is_refused_with_a_log_with_messages() {
    let world = SimWorld::new();
    let unused = [("storePathRootDir", "/below-the-mount"), ("storePathCommitLog", LOG)];
    stop(world.start(&unused).await).await;
    world.disk.remove_dir_all(Path::new(LOG)).unwrap();
    store_messages(&world, 3, 10).await;
    assert!(start_error(&world, &unused).await.contains("closed without any"));
}

#[tokio::test(start_paused = true)]
async fn no_flipped_bit_in_the_last_message_passes_for_another_log() {
    let world = SimWorld::new();
    store_messages(&world, 1, 10).await;
    for position in sample(7, 0..100) {
        let disk = std::sync::Arc::new(MemDisk::new());
        copy_dir(&*world.disk, &*disk, Path::new("/store"));
        disk.corrupt(&Path::new(LOG).join(format!("{:020}", 0)), position);
        stop(SimWorld { disk, ..SimWorld::new() }.start(&[]).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_marker_accepts_a_lost_log_for_one_start() {
    let (world, marker) = (SimWorld::new(), Path::new("/store/accept-log"));
    store_messages(&world, 3, 10).await;
    world.disk.remove_dir_all(Path::new(LOG)).unwrap();
    assert!(start_error(&world, &[]).await.contains("create the file /store/accept-log"));
    world.disk.open(marker, OpenMode::Create).unwrap();
    store_messages(&world, 0, 0).await;
    assert!(!world.disk.exists(marker));
    store_messages(&world, 1, 1).await;
    let _broker = world.start(&[]).await;
    assert_eq!(world.client().pull_until_found("G", "TopicA", 0, 3).await.bodies(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_slave_starts_with_files_of_its_masters_log() {
    let (master, slave) = (SimWorld::new(), SimWorld::new());
    store_messages(&master, 3, 10).await;
    copy_dir(&*master.disk, &*slave.disk, Path::new(LOG));
    assert_eq!(slave.start(&SLAVE).await.parts().store.max_offset("TopicA", 0), 3);
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_its_log_or_root_is_refused_and_starts_intact_afterwards() {
    let mut cluster = TestCluster::start(&[]).await;
    cluster.client(cluster.leader().await).send("TopicA", 0, "kept", "").await;
    sleep(Duration::from_secs(1)).await;
    cluster.stop_replica(2).await;
    let log = cluster.root(2).join("commitlog").display().to_string();
    let before = disk_contents(cluster.disk(2), Path::new("/"));
    for keys in [
        &[("storePathCommitLog", "/unmounted")][..],
        &[("storePathRootDir", "/unmounted"), ("storePathCommitLog", &log)],
    ] {
        let mut properties = cluster.properties(2);
        for (key, value) in keys {
            properties.insert(*key, *value);
        }
        let text = cluster.try_start_from(2, &properties).await.err().expect("refused").to_string();
        assert!(text.contains("mount its volume") && text.contains("copies the log"), "{text}");
        assert!(disk_contents(cluster.disk(2), Path::new("/")) == before, "the refused start has written");
    }
    cluster.start_replica(2).await;
    assert_eq!(cluster.client(2).pull_until_found("G", "TopicA", 0, 0).await.bodies(), ["kept"]);
    cluster.stop().await;
}
