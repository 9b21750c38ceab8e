//! A producer that gets no ack retries. However many leaders die, no message is stored twice if the producer declares
//! its retries or the topic has a dedup window.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use doubles::sample;
use runtime::Runtime;
use sim::world::{ClusterShape, SimCluster, address};
use workloads::history::Completion;
use workloads::view::topic_request;
use workloads::workload::{BrokerClient, MessageDelay};

const WORKERS: u64 = 8;
const KILLS: usize = 5;
const SEEDS: u64 = 3;
/// A group's default timeouts.
const TIMEOUTS: [(&str, &str); 3] =
    [("raftHeartbeatInterval", "50"), ("raftElectionTimeoutMin", "150"), ("raftElectionTimeoutMax", "300")];

/// Sends one message after the other, each until it is acknowledged. Returns their number.
async fn send(client: BrokerClient, worker: u64, is_over: Arc<AtomicBool>) -> u64 {
    let mut count = 0;
    let mut member = worker as u32 % 3;
    while !is_over.load(Ordering::Relaxed) {
        let queue = worker as u32 % 4;
        while !matches!(
            client.send(member, queue, worker << 32 | count, 100, MessageDelay::default()).await,
            Completion::Ok(_)
        ) {
            member = (member + 1) % 3;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        count += 1;
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    count
}

/// Kills one leader after another. Every second one first stops hearing its followers, so it leaves replicated messages
/// unacknowledged.
async fn kill_leaders(cluster: &mut SimCluster, is_over: &AtomicBool) {
    for kill in 0..KILLS {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let Some(leader) = cluster.leader() else { continue };
        let (own, followers) = (address(leader), [leader % 3 + 1, (leader + 1) % 3 + 1].map(address));
        if kill.is_multiple_of(2) {
            followers.iter().for_each(|follower| cluster.network().cut_one_way(*follower, own));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        cluster.machine(leader).kill();
        followers.iter().for_each(|follower| cluster.network().repair(*follower, own));
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.start_all();
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
    is_over.store(true, Ordering::Relaxed);
}

#[test]
fn no_message_is_stored_twice_while_leaders_die() {
    send_while_leaders_die("", BrokerClient::with_id_per_send);
}

#[test]
fn a_dedup_window_stores_each_key_once_while_leaders_die() {
    send_while_leaders_die("+dedup.window=60", |client| client);
}

fn send_while_leaders_die(attributes: &str, producer: fn(BrokerClient) -> BrokerClient) {
    for seed in sample(3, 0..SEEDS) {
        let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        tokio.expect("a runtime").block_on(async {
            let runtime = Runtime::simulated(seed, 0);
            let keys = TIMEOUTS.map(|(key, value)| (key, value.to_owned())).to_vec();
            let mut cluster = SimCluster::new(ClusterShape::Group(3), 1, keys, &runtime);
            cluster.start_all();
            tokio::time::sleep(Duration::from_secs(2)).await;
            let view = Arc::new(cluster.view(&runtime));
            let topic = topic_request("T", 4).with_ext("attributes", attributes);
            assert_matches!(BrokerClient::new(Arc::clone(&view)).execute(0, topic).await, Completion::Ok(_));
            let is_over = Arc::new(AtomicBool::new(false));
            let worker = |worker| {
                tokio::spawn(send(
                    producer(BrokerClient::new(Arc::clone(&view))),
                    worker,
                    Arc::clone(&is_over),
                ))
            };
            let workers: Vec<_> = (0..WORKERS).map(worker).collect();
            kill_leaders(&mut cluster, &is_over).await;
            let mut sent = 0;
            for worker in workers {
                sent += worker.await.expect("it ends");
            }
            let leader = cluster.leader().expect("a leader");
            let store = Arc::clone(&cluster.machine(leader).broker().expect("it runs").store);
            let stored: u64 = (0..4).map(|queue| store.max_offset("T", queue)).sum();
            assert_eq!(stored, sent, "seed {seed}");
            assert!(sent > 1_000, "{sent}");
            cluster.machines().for_each(|machine| machine.kill());
            tokio::time::sleep(Duration::from_millis(1)).await;
        });
    }
}
