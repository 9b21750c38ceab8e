//! Minimal reproductions of states that random faults reached once in a thousand runs.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, Segments};
use doubles::sample;
use grpc::messages::receive_message_response::Content;
use grpc::messages::{Broker, Code, MessageQueue, ReceiveMessageRequest, ReceiveMessageResponse, Resource};
use runtime::Runtime;
use sim::world::{BrokerGroup, ClusterShape, Machine, SimCluster, address};
use store::{MessageStore, NoopListener, StoreConfig, StoreError, StoreHooks};
use tokio::time::sleep;
use workloads::history::{Completion, Response};
use workloads::view::{Member, Probe};
use workloads::workload::{BrokerClient, MessageDelay};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a test with a group of three, the topic `T` and the consumer group `G`. It gets the leader's machine.
fn with_group(test: impl AsyncFnOnce(&mut SimCluster, &BrokerClient, u8)) {
    with_shape(ClusterShape::Group(3), test);
}

/// Like [`with_group`], for the first group of any cluster shape.
fn with_shape(shape: ClusterShape, test: impl AsyncFnOnce(&mut SimCluster, &BrokerClient, u8)) {
    with_stopped_cluster(shape, async |cluster, runtime| {
        cluster.start_all();
        sleep(10 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let client = BrokerClient::new(Arc::new(cluster.view(runtime)));
        assert_matches!(client.set_topic(member(leader), "T", 1).await, Completion::Ok(_));
        assert_matches!(client.create_group(member(leader), "G").await, Completion::Ok(_));
        test(cluster, &client, leader).await;
    });
}

/// Runs a test with a cluster whose machines have not started yet.
fn with_stopped_cluster(shape: ClusterShape, test: impl AsyncFnOnce(&mut SimCluster, &Runtime)) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        // Messages are deleted when an operator asks for it.
        let keys = vec![("fileReservedTime", "0".to_owned())];
        let mut cluster = SimCluster::new(shape, 1, keys, &runtime);
        test(&mut cluster, &runtime).await;
        cluster.machines().for_each(|machine| machine.kill());
        sleep(Duration::from_millis(1)).await;
    });
}

fn member(machine: u8) -> Member {
    Member::from(machine - 1)
}

/// Drops or restores the followers' acks. The leader stays, but commits nothing meanwhile.
fn set_acks_dropped(cluster: &SimCluster, leader: u8, is_dropped: bool) {
    for follower in cluster.brokers().filter(|number| *number != leader) {
        if is_dropped {
            cluster.network().cut_one_way(address(follower), address(leader));
        } else {
            cluster.network().repair(address(follower), address(leader));
        }
    }
}

/// The consumers of the new topic would skip its first messages.
#[test]
fn a_topic_that_is_created_while_its_deletion_waits_in_the_log_has_no_old_offsets() {
    with_group(async |cluster, client, leader| {
        let at = member(leader);
        assert_matches!(client.send(at, 0, 1, 100, MessageDelay::default()).await, Completion::Ok(_));
        set_acks_dropped(cluster, leader, true);
        let commit = async {
            sleep(Duration::from_millis(100)).await;
            client.commit_oneway(at, "G", 0, 1).await;
            sleep(Duration::from_millis(300)).await;
            // With this many entries in flight, a leader queues further changes instead of rejecting them when its
            // lease ends.
            for number in 0..32 {
                let client = client.clone();
                tokio::spawn(async move { client.create_group(at, &format!("G{number}")).await });
            }
        };
        let (deleted, ()) = tokio::join!(client.delete_topic(at, "T"), commit);
        assert_matches!(deleted, Completion::Unknown(_));
        // The deletion times out, so its second step, which removes late offsets, never runs.
        sleep(5 * SECOND).await;
        let repair = async {
            sleep(Duration::from_millis(100)).await;
            set_acks_dropped(cluster, leader, false);
        };
        let (created, ()) = tokio::join!(client.set_topic(at, "T", 1), repair);
        assert_matches!(created, Completion::Ok(_));
        let store = Arc::clone(&cluster.machine(leader).broker().expect("it runs").store);
        assert_eq!(store.max_offset("T", 0), 0, "the topic was deleted");
        let committed = client.query_offset(at, "G", 0).await;
        assert_matches!(committed, Completion::Ok(Response::Value(None)));
    });
}

/// On failure this test hangs: a thread that never waits keeps simulated time from passing.
#[test]
fn a_leader_that_stops_while_a_delayed_message_waits_for_a_majority_does_not_spin() {
    // A delivery waits for some seconds, fails, and is tried again after a pause.
    for stop_after_ms in sample(3, (1_000..5_000).step_by(500)) {
        with_group(async |cluster, client, leader| {
            let delayed = MessageDelay { delay_level: 1, ..MessageDelay::default() };
            assert_matches!(client.send(member(leader), 0, 1, 100, delayed).await, Completion::Ok(_));
            set_acks_dropped(cluster, leader, true);
            sleep(Duration::from_millis(stop_after_ms)).await;
            cluster.machine_mut(leader).disable_restart();
            cluster.machine(leader).stop();
            sleep(20 * SECOND).await;
            assert!(!cluster.machine(leader).is_running());
        });
    }
}

#[test]
fn a_leadership_transfer_repeats_no_message_with_a_delay_level() {
    with_group(async |cluster, client, first| {
        let probe = Probe::new(Arc::new(cluster.view(cluster.machine(first).runtime())));
        // Each transfer happens while messages are due, at a different point between two progress records.
        let (mut leader, mut sent) = (first, 0);
        for round in 0..5 {
            for _ in 0..60 + 2 * round {
                let delayed = MessageDelay { delay_level: 1, ..MessageDelay::default() };
                assert_matches!(client.send(member(leader), 0, sent, 100, delayed).await, Completion::Ok(_));
                sent += 1;
                sleep(Duration::from_millis(20)).await;
            }
            let next = leader % 3 + 1;
            assert!(probe.transfer_leader(member(leader), &format!("n{next}")).await);
            leader = next;
            sleep(3 * SECOND).await;
            assert_eq!(cluster.machine(leader).broker().expect("it runs").store.max_offset("T", 0), sent);
        }
    });
}

/// A leader drops its deliveries when it loses leadership, and must not treat them as acknowledged.
#[test]
fn a_forward_to_the_dead_letters_that_a_change_of_leaders_interrupts_succeeds_only_with_a_dead_letter() {
    with_group(async |cluster, client, leader| {
        assert_matches!(
            client.send(member(leader), 0, 1, 100, MessageDelay::default()).await,
            Completion::Ok(_)
        );
        let popped = client.pop(member(leader), "T", "G", 60 * SECOND).await.unwrap();
        sleep(3 * SECOND).await;
        // The read of the message waits for the disk.
        cluster.machine(leader).runtime().delay_steps(SECOND / 2);
        let next = leader % 3 + 1;
        let transfer = async {
            sleep(SECOND / 10).await;
            let log = cluster.machine(leader).broker().and_then(|broker| broker.raft_log()).unwrap();
            log.transfer_leader(next.into(), SECOND).await.unwrap();
        };
        let (mut completion, ()) =
            tokio::join!(client.dead_letter(member(leader), "T", "G", &popped[0]), transfer);
        if !matches!(completion, Completion::Ok(_)) {
            completion = client.dead_letter(member(next), "T", "G", &popped[0]).await;
        }
        let dead_letters = || cluster.machine(next).broker().unwrap().store.max_offset("%DLQ%G", 0);
        assert!(matches!(completion, Completion::Ok(_)) && dead_letters() == 1, "{completion:?}");
        // A consumer repeats the request if the response is lost.
        assert_matches!(client.dead_letter(member(next), "T", "G", &popped[0]).await, Completion::Ok(_));
        assert_eq!(dead_letters(), 1);
    });
}

/// Deletes the first segment of a stopped replica as the store of the first release did: without the Raft log.
fn delete_first_segment(machine: &Machine) {
    let disk = Arc::new(machine.disk().clone());
    let segment_bytes = disk.list(&BrokerGroup::FIRST.commit_log()).unwrap()[0].bytes;
    let segments =
        Arc::new(Segments::open(disk.clone(), BrokerGroup::FIRST.commit_log(), segment_bytes).unwrap());
    let config =
        StoreConfig { queue_file_bytes: 2_000, maintenance_paused: true, ..StoreConfig::new("/store") };
    let fatal = Arc::new(|error: &StoreError| unreachable!("{error}"));
    let hooks = StoreHooks::new(Arc::new(NoopListener), fatal, machine.runtime().clone());
    let store = MessageStore::open_with_external_log(segments.clone(), config, disk, hooks).unwrap();
    store.on_log_flushed(store.applied());
    assert_eq!(segments.drop_before(segment_bytes).unwrap(), [0]);
    store.trim_to_log().unwrap();
    store.close().unwrap();
}

#[test]
fn a_group_starts_although_all_of_its_stores_have_deleted_a_segment_without_a_snapshot() {
    with_group(async |cluster, client, leader| {
        for value in 0..8 {
            assert_matches!(
                client.send(member(leader), 0, value, 1 << 20, MessageDelay::default()).await,
                Completion::Ok(_)
            );
        }
        sleep(5 * SECOND).await;
        for number in 1..=3 {
            cluster.machine_mut(number).disable_restart();
            cluster.machine(number).stop();
        }
        sleep(30 * SECOND).await;
        (1..=3).for_each(|number| delete_first_segment(cluster.machine(number)));
        cluster.start_all();
        sleep(20 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        assert_matches!(
            client.send(member(leader), 0, 8, 100, MessageDelay::default()).await,
            Completion::Ok(_)
        );
        for number in 1..=3 {
            sleep(SECOND).await;
            assert_eq!(cluster.machine(number).broker().expect("it runs").store.max_offset("T", 0), 9);
        }
    });
}

#[test]
fn a_replica_starts_at_once_although_a_corrupt_entry_that_it_applies_again_has_expired_on_the_others() {
    with_group(async |cluster, client, leader| {
        // The tables are saved every two seconds.
        sleep(SECOND / 2).await;
        for value in 0..14 {
            let sent = client.send(member(leader), 0, value, 1 << 20, MessageDelay::default()).await;
            assert_matches!(sent, Completion::Ok(_));
        }
        sleep(SECOND / 2).await;
        let follower = leader % 3 + 1;
        cluster.machine(follower).kill();
        let first_segment = BrokerGroup::FIRST.commit_log().join(format!("{:020}", 0));
        cluster.machine(follower).disk().corrupt(&first_segment, 3 << 19);
        let probe = Probe::new(Arc::new(cluster.view(cluster.machine(leader).runtime())));
        for other in cluster.brokers().filter(|other| *other != follower) {
            assert!(probe.delete_expired(member(other)).await);
            assert!(
                !cluster.machine(other).disk().exists(&first_segment),
                "the request waits for the deletion"
            );
        }
        cluster.start_all();
        sleep(10 * SECOND).await;
        assert_eq!(cluster.machine(follower).exit_reason(), None);
        assert_eq!(cluster.machine(follower).broker().expect("it runs").store.max_offset("T", 0), 14);
    });
}

/// The client has abandoned the call. If it has retried elsewhere, a late pop would end the delivery that it holds.
#[test]
fn a_receive_whose_endpoint_was_paused_beyond_its_polling_time_takes_no_message() {
    with_shape(ClusterShape::Groups(2), async |cluster, client, leader| {
        let runtime = cluster.machine(leader).runtime().clone();
        let second = cluster.shape().groups().last().expect("two groups");
        let second_leader = cluster.leader_of(second).expect("a leader");
        let second_client = BrokerClient::new(Arc::new(cluster.view_of(second, &runtime)));
        assert_matches!(second_client.set_topic(member(second_leader), "T", 1).await, Completion::Ok(_));
        assert_matches!(second_client.create_group(member(second_leader), "G").await, Completion::Ok(_));
        sleep(5 * SECOND).await;

        let paused = cluster.brokers().find(|number| ![leader, second_leader].contains(number)).unwrap();
        let view = cluster.view(&runtime);
        let endpoint = view.broker(member(paused)).to_string();
        let grpc_client = grpc::Client::connect(&view.network, &endpoint, "consumer").await.unwrap();
        let broker = Some(Broker { name: view.broker_name.clone(), ..Broker::default() });
        let queue = MessageQueue { topic: Some(Resource::named("T")), broker, ..MessageQueue::default() };
        let request = ReceiveMessageRequest {
            group: Some(Resource::named("G")),
            message_queue: Some(queue),
            batch_size: 1,
            invisible_duration: Some(grpc::messages::Duration::from_ms(60_000)),
            long_polling_timeout: Some(grpc::messages::Duration::from_ms(2_000)),
            ..ReceiveMessageRequest::default()
        };
        let receive =
            async { grpc_client.server_streaming("ReceiveMessage", &request).await?.collect_all().await };
        let pause = async {
            sleep(SECOND).await;
            cluster.machine(paused).pause(true);
            assert_matches!(
                client.send(member(leader), 0, 1, 100, MessageDelay::default()).await,
                Completion::Ok(_)
            );
            sleep(5 * SECOND).await;
            cluster.machine(paused).pause(false);
        };
        let (chunks, ()) = tokio::join!(receive, pause);
        let chunks: Vec<ReceiveMessageResponse> = chunks.unwrap();
        let not_found = Code::MessageNotFound as i32;
        assert_matches!(&chunks[0].content, Some(Content::Status(status)) if status.code == not_found, "{chunks:?}");
        assert_eq!(client.pop(member(leader), "T", "G", SECOND).await.map(|popped| popped.len()), Some(1));
    });
}

/// The replica waits seconds for its unreachable peer, so the other peer's response is older than the name server's.
#[test]
fn a_replica_that_misses_the_bootstrap_of_its_group_blames_no_volume() {
    let mut advice_seen = Vec::new();
    for late_ms in (2_000..8_000).step_by(500) {
        with_stopped_cluster(ClusterShape::Group(3), async |cluster, runtime| {
            cluster.network().cut(address(1), address(2));
            for number in Vec::from_iter(cluster.name_servers().chain([1, 3])) {
                cluster.machine_mut(number).start();
            }
            sleep(Duration::from_millis(late_ms)).await;
            cluster.machine_mut(2).start();
            let probe = Probe::new(Arc::new(cluster.view(runtime)));
            for _ in 0..100 {
                sleep(Duration::from_millis(200)).await;
                advice_seen.extend(probe.operator_advice(member(2)).await);
            }
            assert_eq!(advice_seen.iter().find(|advice| advice.contains("volume")), None, "{late_ms} ms");
            assert!(cluster.leader().is_some(), "{late_ms} ms");
        });
    }
    assert!(
        advice_seen.iter().any(|advice| advice.contains("start n1")),
        "the replica has never waited for the bootstrapping replica"
    );
}
