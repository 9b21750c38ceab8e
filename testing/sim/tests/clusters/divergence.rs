//! A replica whose queues or tables diverge from its group's detects that, and rebuilds them. No other replica is
//! affected.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::BrokerParts;
use broker_log::raft::{IntegrityState, IntegrityStatus};
use disk::{read_file, replace_file};
use doubles::sample;
use raft_log::{CommitLocation, ProposeError, Ticket};
use runtime::Runtime;
use sim::world::{ClusterShape, SimCluster};
use tokio::time::sleep;
use workloads::history::{Completion, Response};
use workloads::view::{Member, Probe};
use workloads::workload::{BrokerClient, MessageDelay};

const SECOND: Duration = Duration::from_secs(1);
/// Replicas compare their digests at least this often.
const MINUTE: Duration = Duration::from_secs(60);

/// A group of three with the topic `T` and the consumer group `G`.
struct ThreeReplicas {
    cluster: SimCluster,
    client: BrokerClient,
    sent: u64,
}

/// Runs a test on a group with three messages. Afterwards each replica must run, agree, and serve every message.
fn with_group(test: impl AsyncFnOnce(&mut ThreeReplicas, u8)) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        let mut cluster = SimCluster::new(ClusterShape::Group(3), 1, Vec::new(), &runtime);
        cluster.start_all();
        sleep(5 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let client = BrokerClient::new(Arc::new(cluster.view(&runtime)));
        assert_matches!(client.set_topic(member(leader), "T", 1).await, Completion::Ok(_));
        assert_matches!(client.create_group(member(leader), "G").await, Completion::Ok(_));
        let mut group = ThreeReplicas { cluster, client, sent: 0 };
        group.send(3).await;
        sleep(3 * SECOND).await;
        test(&mut group, leader).await;
        group.send(1).await;
        sleep(SECOND).await;
        for number in 1..=3 {
            assert_eq!(group.cluster.machine(number).exit_reason(), None);
            assert_eq!(group.integrity(number).state, IntegrityState::Consistent, "machine {number}");
            assert_eq!(group.parts(number).store.max_offset("T", 0), group.sent, "machine {number}");
            assert_eq!(group.read(number).await, Vec::from_iter(0..group.sent), "machine {number}");
        }
        group.cluster.machines().for_each(|machine| machine.kill());
        sleep(Duration::from_millis(1)).await;
    });
}

fn member(machine: u8) -> Member {
    Member::from(machine - 1)
}

fn next_machine(machine: u8) -> u8 {
    machine % 3 + 1
}

impl ThreeReplicas {
    fn parts(&self, machine: u8) -> Arc<BrokerParts> {
        self.cluster.machine(machine).broker().expect("it runs")
    }

    fn integrity(&self, machine: u8) -> IntegrityStatus {
        self.parts(machine).integrity().expect("a replica")
    }

    /// The machines that have rebuilt their state.
    fn rebuilt(&self) -> Vec<u8> {
        (1..=3).filter(|machine| self.integrity(*machine).rebuilds > 0).collect()
    }

    async fn send(&mut self, count: u64) {
        let leader = member(self.cluster.leader().expect("a leader"));
        for _ in 0..count {
            let sent = self.client.send(leader, 0, self.sent, 100, MessageDelay::default()).await;
            assert_matches!(sent, Completion::Ok(_));
            self.sent += 1;
        }
    }

    async fn read(&self, machine: u8) -> Vec<u64> {
        match self.client.pull(member(machine), "G", 0, 0).await {
            Completion::Ok(Response::Batch { items, .. }) => {
                items.into_iter().map(|(_, value)| value).collect()
            }
            other => panic!("machine {machine}: {other:?}"),
        }
    }

    async fn stop(&mut self, machine: u8) {
        self.cluster.machine_mut(machine).disable_restart();
        self.cluster.machine(machine).stop();
        while self.cluster.machine(machine).is_running() {
            sleep(SECOND).await;
        }
    }

    /// Renames the consumer group in the saved tables of a stopped replica.
    fn forge_tables(&self, machine: u8) {
        self.forge(machine, b"\"G\"", b"\"H\"");
    }

    /// Replaces a text in the saved tables of a stopped replica, so that their checksum still holds.
    fn forge(&self, machine: u8, right: &[u8], wrong: &[u8]) {
        let (disk, path) = (self.cluster.machine(machine).disk(), Path::new("/store/raftState"));
        let mut bytes = read_file(disk, path).unwrap().expect("saved tables");
        let names: Vec<usize> = (28..bytes.len()).filter(|at| bytes[*at..].starts_with(right)).collect();
        assert!(!names.is_empty());
        names.into_iter().for_each(|at| bytes[at..at + wrong.len()].copy_from_slice(wrong));
        let checksum = crc32fast::hash(&[&bytes[8..24], &bytes[28..]].concat()) & 0x7FFF_FFFF;
        bytes[24..28].copy_from_slice(&checksum.to_be_bytes());
        replace_file(disk, path, &bytes).unwrap();
    }
}

#[test]
fn healthy_replicas_confirm_each_others_digests_every_minute() {
    with_group(async |group, _| {
        let before = group.integrity(1).digest;
        sleep(MINUTE).await;
        let after = group.integrity(1).digest;
        assert!(before.is_some() && after > before, "{before:?}, {after:?}");
        assert_eq!([group.integrity(2).digest, group.integrity(3).digest], [after, after]);
        assert_eq!(group.rebuilt(), [0u8; 0]);
    });
}

#[test]
fn a_replica_that_loses_a_queue_while_nothing_is_sent_has_it_again_within_a_minute() {
    for is_leader in [false, true] {
        with_group(async |group, leader| {
            let divergent = if is_leader { leader } else { next_machine(leader) };
            group.parts(divergent).store.delete_topic("T").unwrap();
            sleep(MINUTE).await;
            assert_eq!(group.rebuilt(), [divergent]);
        });
    }
}

#[test]
fn a_follower_that_has_lost_a_queue_shows_no_consumer_the_part_after_the_loss() {
    with_group(async |group, leader| {
        let divergent = next_machine(leader);
        group.parts(divergent).store.delete_topic("T").unwrap();
        group.send(1).await;
        for _ in 0..50 {
            assert_eq!(group.read(divergent).await, [0, 1, 2, 3]);
            sleep(SECOND / 10).await;
        }
        assert_eq!(group.rebuilt(), [divergent]);
    });
}

#[test]
fn a_leader_that_assigns_an_offset_again_ends_no_follower_and_loses_no_message() {
    with_group(async |group, leader| {
        group.parts(leader).store.delete_topic("T").unwrap();
        group.send(2).await;
        sleep(5 * SECOND).await;
        assert_eq!(group.rebuilt(), [leader]);
        group.send(1).await;
        (1..=3).for_each(|machine| group.cluster.machine(machine).kill());
        sleep(SECOND).await;
        group.cluster.start_all();
        sleep(10 * SECOND).await;
    });
}

#[test]
fn a_replica_that_starts_with_other_tables_takes_those_of_the_majority() {
    with_group(async |group, leader| {
        let divergent = next_machine(leader);
        group.stop(divergent).await;
        group.forge_tables(divergent);
        group.cluster.start_all();
        for _ in 0..50 {
            group.send(u64::from(group.sent < 20)).await;
            sleep(SECOND / 10).await;
        }
        assert_eq!(group.rebuilt(), [divergent]);
        assert!(
            group.parts(divergent).metadata.groups.get("G").is_some()
                && group.parts(divergent).metadata.groups.get("H").is_none()
        );
    });
}

#[test]
fn no_replica_leads_with_other_tables_after_all_were_stopped() {
    for divergent in sample(3, 1..=3) {
        with_group(async |group, _| {
            for machine in 1..=3 {
                group.stop(machine).await;
            }
            group.forge_tables(divergent);
            group.cluster.start_all();
            let probe = Probe::new(Arc::new(group.cluster.view(&Runtime::simulated(2, 0))));
            for _ in 0..1_000 {
                sleep(SECOND / 100).await;
                if probe.state(member(divergent)).await.is_some_and(|state| state.is_serving) {
                    assert!(group.parts(divergent).metadata.groups.get("G").is_some());
                }
            }
            assert_eq!(group.rebuilt(), [divergent]);
        });
    }
}

#[test]
fn of_two_replicas_that_differ_one_serves_and_both_keep_their_states_until_the_third_decides() {
    with_group(async |group, leader| {
        let (divergent, third) = (next_machine(leader), next_machine(next_machine(leader)));
        group.stop(divergent).await;
        group.stop(third).await;
        group.forge_tables(divergent);
        group.cluster.machine_mut(divergent).start();
        sleep(20 * SECOND).await;
        assert_eq!(group.integrity(divergent).state, IntegrityState::Disputed);
        assert!(group.parts(divergent).metadata.groups.get("H").is_some());
        group.send(1).await;
        group.cluster.start_all();
        sleep(10 * SECOND).await;
        assert_eq!(group.rebuilt(), [divergent]);
    });
}

#[test]
fn a_replica_that_starts_with_larger_tables_does_not_depose_the_confirmed_leader() {
    with_group(async |group, leader| {
        let (divergent, third) = (next_machine(leader), next_machine(next_machine(leader)));
        assert_matches!(group.client.commit(member(leader), "G", 0, 1).await, Completion::Ok(_));
        sleep(MINUTE).await;
        group.stop(divergent).await;
        group.stop(third).await;
        group.forge(divergent, b"\"offset\":1", b"\"offset\":3");
        group.cluster.machine_mut(divergent).start();
        sleep(20 * SECOND).await;
        assert_eq!(group.integrity(divergent).state, IntegrityState::Disputed);
        assert_eq!(group.cluster.leader(), Some(leader));
        group.cluster.start_all();
        sleep(10 * SECOND).await;
        assert_eq!(group.rebuilt(), [divergent]);
    });
}

struct FailingTicket;

impl Ticket for FailingTicket {
    fn as_any(&mut self) -> &mut dyn std::any::Any {
        self
    }

    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        assert!(outcome.is_err(), "what cannot be applied is not acknowledged");
    }
}

#[test]
fn an_entry_that_no_replica_can_read_ends_none() {
    with_group(async |group, leader| {
        let log = group.parts(leader).raft_log().expect("a replica");
        // Another format, an unknown table, and a change that the table of topics cannot decode.
        for entry in [&b"\x09"[..], b"\x01\xc8\0\0\0\x01x", b"\x01\x01\0\0\0\x01x"] {
            log.propose_system(entry, Box::new(FailingTicket));
        }
        sleep(5 * SECOND).await;
        assert_eq!(group.rebuilt(), [0u8; 0]);
    });
}
