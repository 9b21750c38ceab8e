//! A leader on an unhealthy machine transfers leadership and counts the reason, while a producer keeps sending.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Runtime;
use sim::world::{SimCluster, address};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use workloads::history::Completion;
use workloads::workload::{BrokerClient, MessageDelay};

use super::{wait_for_new_leader, with_group};

const SECOND: Duration = Duration::from_secs(1);
const HANGING_SYNC: Duration = Duration::from_secs(3_600);

/// Sends one message after the other to one replica.
pub(super) struct BackgroundProducer {
    task: JoinHandle<()>,
    acknowledged: Arc<Mutex<Vec<Instant>>>,
}

impl BackgroundProducer {
    /// Starts sending, and returns when the brokers have measured their usual sync latency.
    pub(super) async fn start(cluster: &SimCluster, replica: u8) -> Self {
        let client = BrokerClient::new(Arc::new(cluster.view(&Runtime::simulated(1, 0))));
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let times = Arc::clone(&acknowledged);
        let task = tokio::spawn(async move {
            for number in 0..u64::MAX {
                let completion =
                    client.send(u32::from(replica) - 1, 0, number, 100, MessageDelay::default()).await;
                if matches!(completion, Completion::Ok(_)) {
                    times.lock().push(Instant::now());
                }
                sleep(Duration::from_millis(20)).await;
            }
        });
        sleep(SECOND).await;
        Self { task, acknowledged }
    }

    /// Stops the producer, and returns its longest time without an ack.
    pub(super) fn longest_ack_gap(self) -> Duration {
        self.task.abort();
        let mut times = self.acknowledged.lock();
        times.push(Instant::now());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().expect("a message was acknowledged")
    }
}

/// The reasons for which a replica transferred the leadership, each as often as it did.
pub(super) fn transfer_reasons(cluster: &SimCluster, replica: u8) -> Vec<&'static str> {
    let counts = cluster.machine(replica).broker().expect("it runs").health_transfers_by_reason();
    counts.into_iter().flat_map(|(reason, count)| std::iter::repeat_n(reason, count as usize)).collect()
}

#[test]
fn a_leader_whose_syncs_hang_or_take_a_hundred_times_as_long_transfers_leadership_within_a_second() {
    for sync in [HANGING_SYNC, Duration::from_millis(100)] {
        with_group(async |cluster, leader| {
            let producer = BackgroundProducer::start(cluster, leader).await;
            cluster.machine(leader).runtime().delay_steps(sync);
            let (elapsed, next) = wait_for_new_leader(cluster, leader).await;
            assert!(elapsed < SECOND, "{elapsed:?}");
            sleep(3 * SECOND).await;
            assert_eq!(
                (cluster.leader(), transfer_reasons(cluster, leader)),
                (Some(next), vec!["slow_disk"])
            );
            let gap = producer.longest_ack_gap();
            assert!(gap < SECOND, "{gap:?}");
        });
    }
}

#[test]
fn a_slow_leader_stays_while_the_majority_needs_a_slow_disk_anyway() {
    with_group(async |cluster, leader| {
        let producer = BackgroundProducer::start(cluster, leader).await;
        let slow = 1 + leader % 3;
        for replica in [leader, slow] {
            cluster.machine(replica).runtime().delay_steps(Duration::from_millis(100));
        }
        sleep(5 * SECOND).await;
        assert_eq!((cluster.leader(), transfer_reasons(cluster, leader)), (Some(leader), Vec::new()));
        cluster.machine(slow).runtime().delay_steps(Duration::ZERO);
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < 10 * SECOND, "{elapsed:?}");
        assert!(producer.longest_ack_gap() < SECOND);
    });
}

#[test]
fn replicas_that_share_a_slow_disk_keep_their_leader_and_replace_it_at_once_when_it_dies() {
    with_group(async |cluster, leader| {
        let producer = BackgroundProducer::start(cluster, leader).await;
        let delay_all = |cluster: &SimCluster, sync| {
            cluster.brokers().for_each(|replica| cluster.machine(replica).runtime().delay_steps(sync));
        };
        delay_all(cluster, Duration::from_millis(400));
        sleep(5 * SECOND).await;
        delay_all(cluster, Duration::ZERO);
        sleep(SECOND).await;
        assert_eq!((cluster.leader(), transfer_reasons(cluster, leader)), (Some(leader), Vec::new()));
        assert!(producer.longest_ack_gap() < SECOND);
        cluster.machine_mut(leader).disable_restart();
        cluster.machine(leader).kill();
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < Duration::from_millis(150), "{elapsed:?}");
    });
}

#[test]
fn a_leader_that_swaps_transfers_leadership() {
    with_group(async |cluster, leader| {
        let started = Instant::now();
        while cluster.leader().is_none_or(|now| now == leader) {
            cluster.machine(leader).pause(true);
            sleep(Duration::from_millis(250)).await;
            cluster.machine(leader).pause(false);
            sleep(Duration::from_millis(20)).await;
            assert!(started.elapsed() < 10 * SECOND, "it still leads");
        }
        sleep(SECOND).await;
        assert_eq!(transfer_reasons(cluster, leader), ["stalls"]);
    });
}

#[test]
fn a_leader_whose_clock_jumps_transfers_leadership() {
    with_group(async |cluster, leader| {
        cluster.machine(leader).runtime().set_wall_clock_forward(60_000);
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < SECOND, "{elapsed:?}");
        sleep(SECOND).await;
        assert_eq!(transfer_reasons(cluster, leader), ["clock_jump"]);
    });
}

#[test]
fn a_leader_whose_syncs_hang_transfers_leadership_to_an_unhealthy_replica_if_it_reaches_no_other() {
    with_group(async |cluster, leader| {
        let producer = BackgroundProducer::start(cluster, leader).await;
        let (slow, cut_off) = (1 + leader % 3, 1 + (leader + 1) % 3);
        cluster.machine(slow).runtime().delay_steps(Duration::from_millis(400));
        sleep(SECOND).await;
        cluster.network().cut(address(leader), address(cut_off));
        cluster.machine(leader).runtime().delay_steps(HANGING_SYNC);
        let (elapsed, _) = wait_for_new_leader(cluster, leader).await;
        assert!(elapsed < 15 * SECOND, "{elapsed:?}");
        producer.task.abort();
    });
}

/// Elects a follower of an idle group after cutting it off from the other follower. Its first entry then needs both its own disk and
/// that of the former leader.
async fn elect_with_one_follower(cluster: &SimCluster, leader: u8, elected: u8) {
    cluster.network().cut(address(elected), address(6 - leader - elected));
    let log = cluster.machine(leader).broker().and_then(|broker| broker.raft_log()).expect("it runs");
    log.transfer_leader(elected.into(), SECOND).await.unwrap();
}

/// The elected replica never serves, and its heartbeats keep the follower that it reaches from voting.
#[test]
fn an_elected_replica_whose_syncs_hang_transfers_leadership_although_it_cannot_commit_its_first_entry() {
    with_group(async |cluster, leader| {
        // A leader syncs before it reads the log's first entries for a follower, and the simulation does not delay that sync.
        BackgroundProducer::start(cluster, leader).await.task.abort();
        sleep(5 * SECOND).await;
        let elected = 1 + leader % 3;
        // The disk hangs from the moment the replica is elected.
        let log = cluster.machine(elected).broker().and_then(|broker| broker.raft_log()).expect("it runs");
        cluster.machine(elected).runtime().delay_steps(Duration::from_millis(50));
        let hang = async {
            drop(log.status().wait_for(|status| status.leader == Some(elected.into())).await);
            cluster.machine(elected).runtime().delay_steps(HANGING_SYNC);
        };
        tokio::join!(hang, elect_with_one_follower(cluster, leader, elected));
        let (elapsed, first_to_serve) = wait_for_new_leader(cluster, 0).await;
        assert!(first_to_serve == leader && elapsed < 10 * SECOND, "{first_to_serve} after {elapsed:?}");
        let producer = BackgroundProducer::start(cluster, leader).await;
        sleep(5 * SECOND).await;
        assert_eq!((cluster.leader(), transfer_reasons(cluster, elected)), (Some(leader), vec!["slow_disk"]));
        assert!(producer.longest_ack_gap() < SECOND);
    });
}

#[test]
fn a_healthy_replica_that_is_elected_keeps_the_lead_while_its_first_entry_waits_for_a_follower() {
    with_group(async |cluster, leader| {
        let elected = 1 + leader % 3;
        cluster.machine(leader).runtime().delay_steps(SECOND / 5);
        elect_with_one_follower(cluster, leader, elected).await;
        let (elapsed, first_to_serve) = wait_for_new_leader(cluster, 0).await;
        assert!(first_to_serve == elected && elapsed > SECOND / 10, "{first_to_serve} after {elapsed:?}");
        sleep(5 * SECOND).await;
        assert_eq!((cluster.leader(), transfer_reasons(cluster, elected)), (Some(elected), Vec::new()));
    });
}
