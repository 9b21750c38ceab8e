//! What survives a broker restart, and what prevents a start.

use std::assert_matches;

use crate::support::{properties, start, start_in, try_start_in, wait_until};
use crate::test_cluster::TestCluster;
use broker::config::BrokerRole;
use broker::{Broker, BrokerError, Config, StartParams};
use disk::Disk;
use protocol::RequestCode;
use protocol::header::DeleteTopicRequestHeader;
use std::sync::Arc;
use tempfile::TempDir;

/// A copy of a running broker's store can have a log that is older than its metadata. A group that kept its offset
/// would miss the next messages.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_never_starts_past_the_end_of_its_queue() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.send("TopicA", 0, "copied", "").await;
    for queue_id in [0, 1] {
        client.commit("G", "TopicA", queue_id, 7).await;
    }
    let directory = node.stop().await;
    let node = start_in(&directory, &[]).await;
    let offsets = &node.broker.parts().metadata.offsets;
    assert_eq!((offsets.get("G", "TopicA", 0), offsets.get("G", "TopicA", 1)), (Some(1), Some(0)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taken_port_and_a_store_in_use_are_one_clear_line() {
    let node = start(&[]).await;
    let port = node.broker.local_addr().port().to_string();
    let other = Arc::new(TempDir::new().expect("a directory"));
    let error = try_start_in(&other, &[("listenPort", &port)]).await.err().expect("the port is taken");
    assert_matches!(error, BrokerError::Bind { .. }, "{error}");
    assert!(error.to_string().contains(&port) && !error.to_string().contains('\n'));

    let error = try_start_in(&node.directory, &[]).await.err().expect("the store is locked");
    let store = node.directory.path().display().to_string();
    assert!(error.to_string().contains(&store) && !error.to_string().contains('\n'), "{error}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_not_one_is_refused() {
    let directory = TempDir::new().expect("a directory");
    let file = directory.path().join("store");
    std::fs::write(&file, "not a directory").expect("written");
    let (config, _) = Config::parse(&properties(&directory, &[])).expect("valid");
    let error = Broker::start(StartParams::new(config)).await.expect_err("no directory");
    assert!(error.to_string().contains("store"), "{error}");

    let directory = Arc::new(TempDir::new().expect("a directory"));
    let log = directory.path().join("store/commitlog");
    std::fs::create_dir_all(&log).expect("made");
    std::fs::write(log.join("readme.txt"), "foreign").expect("written");
    let error = try_start_in(&directory, &[]).await.err().expect("a foreign file");
    assert!(error.to_string().contains("readme.txt"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_torn_table_without_a_copy_prevents_the_start() {
    let node = start(&[]).await;
    let directory = node.stop().await;
    let config = directory.path().join("store/config");
    for name in ["topics.json", "topics.json.bak"] {
        std::fs::write(config.join(name), "{\"topicConfigTable\":{").expect("written");
    }
    let error = try_start_in(&directory, &[]).await.err().expect("unreadable");
    assert!(error.to_string().contains("topics.json"), "{error}");
}

#[test]
fn the_shipped_configurations_can_be_started() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../conf");
    for (name, broker, port) in [
        ("broker.conf", "broker-a", 10911),
        ("2m-noslave/broker-a.properties", "broker-a", 10911),
        ("2m-noslave/broker-b.properties", "broker-b", 10921),
        ("2m-2s-async/broker-a.properties", "broker-a", 10911),
        ("2m-2s-async/broker-a-s.properties", "broker-a", 10931),
        ("2m-2s-async/broker-b.properties", "broker-b", 10921),
        ("2m-2s-async/broker-b-s.properties", "broker-b", 10941),
        ("2m-2s-sync/broker-a.properties", "broker-a", 10911),
        ("2m-2s-sync/broker-a-s.properties", "broker-a", 10931),
        ("2m-2s-sync/broker-b.properties", "broker-b", 10921),
        ("2m-2s-sync/broker-b-s.properties", "broker-b", 10941),
    ] {
        let properties = daemon::config::read_file(&root.join(name)).expect("readable");
        let (config, bound) = Config::parse(&properties).expect(name);
        assert_eq!((config.broker.broker_name.as_str(), config.broker.listen_port), (broker, port), "{name}");
        assert!(bound.unknown.is_empty(), "{name}: {:?}", bound.unknown);
        assert_eq!(config.is_slave(), name.ends_with("-s.properties"), "{name}");
        let is_sync = config.store.broker_role == BrokerRole::SyncMaster;
        assert_eq!(is_sync, name.starts_with("2m-2s-sync") && !config.is_slave(), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_lost_its_queues_follows_a_topic_that_was_made_again() {
    let mut cluster = TestCluster::start(&[]).await;
    let client = || cluster.client(0);
    for body in ["0", "1", "2"] {
        client().send("TopicA", 0, body, "").await;
    }
    let delete = DeleteTopicRequestHeader { topic: "TopicA".into() };
    assert_eq!(client().call_with(RequestCode::DeleteTopicInBroker, &delete).await.code, 0);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    wait_until("the follower has no queue", || {
        cluster.replica(follower).broker.parts().store.max_offset("TopicA", 0) == 0
    })
    .await;
    cluster.stop_replica(follower).await;
    let (disk, root) = (cluster.disk(follower), cluster.root(follower));
    disk.remove_dir_all(&root.join("consumequeue")).expect("removed");
    for file in ["checkpoint", "checkpoint.bak"] {
        let _ = disk.remove(&root.join(file));
    }
    cluster.start_replica(follower).await;
    // The new topic's queue starts at 0, not after the old topic's messages.
    cluster.client(leader).send("TopicA", 0, "new", "").await;
    wait_until("the follower has the message", || {
        cluster.replica(follower).broker.parts().store.max_offset("TopicA", 0) == 1
    })
    .await;
    cluster.stop().await;
}
