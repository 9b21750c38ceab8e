//! The doctor's findings about a Raft replica that is running but unhealthy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use doubles::MemDisk;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use trireme_client::{Message, Producer, ProducerConfig};

use super::cluster::{TestCluster, retry_until_ok, text};
use super::servers::start_group;

/// The index of a follower.
async fn find_follower(cluster: &TestCluster) -> usize {
    let leader = || cluster.brokers.iter().position(|broker| broker.parts().has_lease());
    (retry_until_ok(async || leader().ok_or("no leader")).await + 1) % 3
}

/// Sends messages of `body_bytes` until the doctor reports a warning for `rule`.
async fn expect_under_load(cluster: &TestCluster, rule: &str, body_bytes: usize) -> Value {
    let client = cluster.client("producer");
    let config = ProducerConfig { compress_bytes_min: usize::MAX, ..ProducerConfig::new("shop") };
    let producer = Producer::start(&client, config).unwrap();
    let produce = async {
        loop {
            drop(producer.send(Message::new("orders", vec![b'x'; body_bytes])).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        biased;
        finding = cluster.expect_finding("warning", rule) => finding,
        finding = produce => finding,
    }
}

fn assert_names(finding: &Value, replica: usize) {
    assert!(
        text(finding, "subject").starts_with(&format!("broker broker-a, replica n{replica} ")),
        "{finding}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_queues_differ_is_named() {
    let (mut cluster, params) = start_group(1, |_| {}).await;
    let diverged = find_follower(&cluster).await;
    let ends = BTreeMap::from([("Stray".to_owned(), BTreeMap::from([(0, 5)]))]);
    cluster.brokers[diverged].parts().store.set_queue_ends(&ends).unwrap();
    // A replica that starts triggers a comparison of the replicas' queues.
    let other = (diverged + 1) % 3;
    cluster.brokers.remove(other).stop().await.unwrap();
    cluster.brokers.push(Broker::start(params[other].clone()).await.unwrap());
    assert_names(&cluster.expect_finding("warning", "replica-diverged").await, diverged);
}

/// Unstalls a disk on drop, so that a failing test does not hang.
struct UnstallGuard<'a>(&'a MemDisk);

impl Drop for UnstallGuard<'_> {
    fn drop(&mut self) {
        self.0.stall_syncs(false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_disk_hangs_is_named() {
    let disks = [(); 3].map(|()| Arc::new(MemDisk::new()));
    let (cluster, _) = start_group(1, |params| {
        params.iter_mut().zip(&disks).for_each(|(start, disk)| start.disk = disk.clone())
    })
    .await;
    let hung = find_follower(&cluster).await;
    disks[hung].stall_syncs(true);
    let _guard = UnstallGuard(&disks[hung]);
    assert_names(&expect_under_load(&cluster, "disk-slow", 10).await, hung);
}

/// Forwards connections. While `is_slow`, it sends the server 64 KiB every three seconds, so the leader considers the
/// member unresponsive in between.
async fn slow_proxy(listener: TcpListener, server: String, is_slow: watch::Receiver<bool>) {
    while let Ok((client, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(&server).await else { continue };
        let ((mut requests, mut to_client), (mut responses, mut to_server)) =
            (client.into_split(), server.into_split());
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
        let is_slow = is_slow.clone();
        tokio::spawn(async move {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(count @ 1..) = requests.read(&mut buffer).await
                && to_server.write_all(&buffer[..count]).await.is_ok()
            {
                if *is_slow.borrow() {
                    tokio::time::sleep(Duration::from_secs(3)).await;
                }
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_a_slow_link_lags_until_the_link_recovers() {
    let (set_slow, is_slow) = watch::channel(false);
    // The other replicas reach n2 through the proxy, which listens on another loopback address.
    let (mut cluster, _) = start_group(1, |params| {
        let peers = params[0].config.raft.peers.clone();
        let own = peers.split_once("n2-").unwrap().1;
        let listener = std::net::TcpListener::bind(own.replace("127.0.0.1", "127.0.0.2")).unwrap();
        listener.set_nonblocking(true).unwrap();
        tokio::spawn(slow_proxy(TcpListener::from_std(listener).unwrap(), own.to_owned(), is_slow));
        for start in params {
            start.config.raft.peers = peers.replace("n2-127.0.0.1", "n2-127.0.0.2");
        }
    })
    .await;
    cluster.patience = 10;
    cluster.succeed(&format!("transferLeader -b {} -i n0", cluster.address(0))).await;
    // Connect while the link is fast: the first request of a new connection would be too large for the slow link.
    cluster.succeed("sendMessage -t orders -b broker-a -i 0 -p first").await;
    retry_until_ok(async || {
        (cluster.brokers[2].parts().store.max_offset("orders", 0) > 0).then_some(()).ok_or("n2 lags")
    })
    .await;
    set_slow.send(true).unwrap();
    assert_names(&expect_under_load(&cluster, "replica-behind", 4_000).await, 2);
    set_slow.send(false).unwrap();
    cluster.expect_healthy().await;
}
