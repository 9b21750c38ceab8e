//! States that drawn faults reached once in a thousand runs, each on its shortest way.

use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, Segments};
use grpc::messages::receive_message_response::Content;
use grpc::messages::{Broker, Code, MessageQueue, ReceiveMessageRequest, ReceiveMessageResponse, Resource};
use runtime::Runtime;
use sim::world::{Cluster, Group, Machine, Shape, address};
use store::{Hooks, MessageStore, NoListener, StoreConfig, StoreError};
use tokio::time::sleep;
use workloads::history::{Answer, Ended};
use workloads::view::{Member, Probe};
use workloads::workload::{Extra, Wire};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a test with a group of three, the topic `T` and the consumer group `G`. It gets the leader's machine.
fn with_group(test: impl AsyncFnOnce(&mut Cluster, &Wire, u8)) {
    with_shape(Shape::Group(3), test);
}

/// The same for the first group of any cluster.
fn with_shape(shape: Shape, test: impl AsyncFnOnce(&mut Cluster, &Wire, u8)) {
    with_stopped(shape, async |cluster, runtime| {
        cluster.start_all();
        sleep(10 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let wire = Wire::new(Arc::new(cluster.view(runtime)));
        assert!(matches!(wire.set_topic(member(leader), "T", 1).await, Ended::Ok(_)));
        assert!(matches!(wire.make_group(member(leader), "G").await, Ended::Ok(_)));
        test(cluster, &wire, leader).await;
    });
}

/// Runs a test with a cluster whose machines have not started yet.
fn with_stopped(shape: Shape, test: impl AsyncFnOnce(&mut Cluster, &Runtime)) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        // Messages are deleted when an operator asks for it.
        let keys = vec![("fileReservedTime", "0".to_owned())];
        let mut cluster = Cluster::new(shape, 1, keys, &runtime);
        test(&mut cluster, &runtime).await;
        cluster.machines().for_each(|machine| machine.kill());
        sleep(Duration::from_millis(1)).await;
    });
}

fn member(machine: u8) -> Member {
    Member::from(machine - 1)
}

/// Loses the answers of the followers, or lets them through again. The leader stays, and commits nothing meanwhile.
fn deafen(cluster: &Cluster, leader: u8, is_deaf: bool) {
    for follower in cluster.brokers().filter(|number| *number != leader) {
        if is_deaf {
            cluster.network().cut_one_way(address(follower), address(leader));
        } else {
            cluster.network().mend(address(follower), address(leader));
        }
    }
}

/// The consumers of the new topic would skip its first messages.
#[test]
fn a_topic_that_is_made_while_its_deletion_waits_in_the_log_has_no_old_offsets() {
    with_group(async |cluster, wire, leader| {
        let at = member(leader);
        assert!(matches!(wire.send(at, 0, 1, 100, Extra::default()).await, Ended::Ok(_)));
        deafen(cluster, leader, true);
        let commit = async {
            sleep(Duration::from_millis(100)).await;
            wire.commit_oneway(at, "G", 0, 1).await;
            sleep(Duration::from_millis(300)).await;
            // A leader with so many entries in flight queues further changes. Otherwise it would refuse them when its lease is over.
            for number in 0..32 {
                let wire = wire.clone();
                tokio::spawn(async move { wire.make_group(at, &format!("G{number}")).await });
            }
        };
        let (deleted, ()) = tokio::join!(wire.delete_topic(at, "T"), commit);
        assert!(matches!(deleted, Ended::Unknown(_)), "{deleted:?}");
        // The broker gives the deletion up, and with it the second step, which removes late offsets.
        sleep(5 * SECOND).await;
        let mend = async {
            sleep(Duration::from_millis(100)).await;
            deafen(cluster, leader, false);
        };
        let (made, ()) = tokio::join!(wire.set_topic(at, "T", 1), mend);
        assert!(matches!(made, Ended::Ok(_)), "{made:?}");
        let store = Arc::clone(&cluster.machine(leader).broker().expect("it runs").store);
        assert_eq!(store.max_offset("T", 0), 0, "the topic was deleted");
        let committed = wire.committed(at, "G", 0).await;
        assert!(matches!(committed, Ended::Ok(Answer::Value(None))), "{committed:?}");
    });
}

/// A thread that never waits keeps simulated time from passing, and then this test does not end.
#[test]
fn a_leader_that_stops_while_a_delayed_message_waits_for_a_majority_does_not_spin() {
    // A delivery waits for some seconds, fails, and is tried again after a pause.
    for stop_after_ms in (1_000..5_000).step_by(500) {
        with_group(async |cluster, wire, leader| {
            let delayed = Extra { delay_level: 1, ..Extra::default() };
            assert!(matches!(wire.send(member(leader), 0, 1, 100, delayed).await, Ended::Ok(_)));
            deafen(cluster, leader, true);
            sleep(Duration::from_millis(stop_after_ms)).await;
            cluster.machine_mut(leader).keep_down();
            cluster.machine(leader).stop();
            sleep(20 * SECOND).await;
            assert!(!cluster.machine(leader).is_running());
        });
    }
}

#[test]
fn a_leadership_transfer_repeats_no_message_with_a_delay_level() {
    with_group(async |cluster, wire, first| {
        let probe = Probe::new(Arc::new(cluster.view(cluster.machine(first).runtime())));
        // Each transfer comes while messages are due, at another moment between two records of the progress.
        let (mut leader, mut sent) = (first, 0);
        for round in 0..5 {
            for _ in 0..60 + 2 * round {
                let delayed = Extra { delay_level: 1, ..Extra::default() };
                assert!(matches!(wire.send(member(leader), 0, sent, 100, delayed).await, Ended::Ok(_)));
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

/// A leader forgets its deliveries when it loses the leadership, and must not take them for acknowledged.
#[test]
fn a_forward_to_the_dead_letters_that_a_change_of_leaders_interrupts_succeeds_only_with_a_dead_letter() {
    with_group(async |cluster, wire, leader| {
        assert!(matches!(wire.send(member(leader), 0, 1, 100, Extra::default()).await, Ended::Ok(_)));
        let popped = wire.pop(member(leader), "T", "G", 60 * SECOND).await.unwrap();
        sleep(3 * SECOND).await;
        // The read of the message waits for the disk.
        cluster.machine(leader).runtime().delay_steps(SECOND / 2);
        let next = leader % 3 + 1;
        let transfer = async {
            sleep(SECOND / 10).await;
            let log = cluster.machine(leader).broker().and_then(|broker| broker.raft_log()).unwrap();
            log.transfer_leader(next.into(), SECOND).await.unwrap();
        };
        let (mut ended, ()) = tokio::join!(wire.give_up(member(leader), "T", "G", &popped[0]), transfer);
        if !matches!(ended, Ended::Ok(_)) {
            ended = wire.give_up(member(next), "T", "G", &popped[0]).await;
        }
        let dead_letters = || cluster.machine(next).broker().unwrap().store.max_offset("%DLQ%G", 0);
        assert!(matches!(ended, Ended::Ok(_)) && dead_letters() == 1, "{ended:?}");
        // A consumer repeats the request if the response is lost.
        assert!(matches!(wire.give_up(member(next), "T", "G", &popped[0]).await, Ended::Ok(_)));
        assert_eq!(dead_letters(), 1);
    });
}

/// Deletes the first segment of a stopped replica as the store of the first release did: without the Raft log.
fn delete_first_segment(machine: &Machine) {
    let disk = Arc::new(machine.disk().clone());
    let segment_bytes = disk.list(&Group::FIRST.commit_log()).unwrap()[0].bytes;
    let segments = Arc::new(Segments::open(disk.clone(), Group::FIRST.commit_log(), segment_bytes).unwrap());
    let config =
        StoreConfig { queue_file_bytes: 2_000, maintenance_paused: true, ..StoreConfig::new("/store") };
    let fatal = Arc::new(|error: &StoreError| unreachable!("{error}"));
    let hooks = Hooks::new(Arc::new(NoListener), fatal, machine.runtime().clone());
    let store = MessageStore::open_on(segments.clone(), config, disk, hooks).unwrap();
    store.log_flushed(store.applied());
    assert_eq!(segments.drop_before(segment_bytes).unwrap(), [0]);
    store.trim_to_log().unwrap();
    store.close().unwrap();
}

#[test]
fn a_group_starts_although_all_of_its_stores_have_deleted_a_segment_without_a_snapshot() {
    with_group(async |cluster, wire, leader| {
        for value in 0..8 {
            assert!(matches!(
                wire.send(member(leader), 0, value, 1 << 20, Extra::default()).await,
                Ended::Ok(_)
            ));
        }
        sleep(5 * SECOND).await;
        for number in 1..=3 {
            cluster.machine_mut(number).keep_down();
            cluster.machine(number).stop();
        }
        sleep(30 * SECOND).await;
        (1..=3).for_each(|number| delete_first_segment(cluster.machine(number)));
        cluster.start_all();
        sleep(20 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        assert!(matches!(wire.send(member(leader), 0, 8, 100, Extra::default()).await, Ended::Ok(_)));
        for number in 1..=3 {
            sleep(SECOND).await;
            assert_eq!(cluster.machine(number).broker().expect("it runs").store.max_offset("T", 0), 9);
        }
    });
}

#[test]
fn a_replica_starts_at_once_although_a_damaged_entry_that_it_applies_again_has_expired_on_the_others() {
    with_group(async |cluster, wire, leader| {
        // The tables are saved every two seconds.
        sleep(SECOND / 2).await;
        for value in 0..14 {
            let sent = wire.send(member(leader), 0, value, 1 << 20, Extra::default()).await;
            assert!(matches!(sent, Ended::Ok(_)));
        }
        sleep(SECOND / 2).await;
        let follower = leader % 3 + 1;
        cluster.machine(follower).kill();
        let first_segment = Group::FIRST.commit_log().join(format!("{:020}", 0));
        cluster.machine(follower).disk().damage(&first_segment, 3 << 19);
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
        assert_eq!(cluster.machine(follower).end_reason(), None);
        assert_eq!(cluster.machine(follower).broker().expect("it runs").store.max_offset("T", 0), 14);
    });
}

/// Its client has given the call up. If it has repeated it elsewhere, a late pop would end the delivery that it holds.
#[test]
fn a_receive_whose_endpoint_was_paused_beyond_its_polling_time_takes_no_message() {
    with_shape(Shape::Groups(2), async |cluster, wire, leader| {
        let runtime = cluster.machine(leader).runtime().clone();
        let second = cluster.shape().groups().last().expect("two groups");
        let second_leader = cluster.leader_of(second).expect("a leader");
        let second_wire = Wire::new(Arc::new(cluster.view_of(second, &runtime)));
        assert!(matches!(second_wire.set_topic(member(second_leader), "T", 1).await, Ended::Ok(_)));
        assert!(matches!(second_wire.make_group(member(second_leader), "G").await, Ended::Ok(_)));
        sleep(5 * SECOND).await;

        let paused = cluster.brokers().find(|number| ![leader, second_leader].contains(number)).unwrap();
        let view = cluster.view(&runtime);
        let endpoint = view.broker(member(paused)).to_string();
        let client = grpc::Client::connect(&view.network, &endpoint, "consumer").await.unwrap();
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
        let receive = async { client.ask("ReceiveMessage", &request).await?.all().await };
        let pause = async {
            sleep(SECOND).await;
            cluster.machine(paused).pause(true);
            assert!(matches!(wire.send(member(leader), 0, 1, 100, Extra::default()).await, Ended::Ok(_)));
            sleep(5 * SECOND).await;
            cluster.machine(paused).pause(false);
        };
        let (pieces, ()) = tokio::join!(receive, pause);
        let pieces: Vec<ReceiveMessageResponse> = pieces.unwrap();
        let not_found = Code::MessageNotFound as i32;
        assert!(
            matches!(&pieces[0].content, Some(Content::Status(status)) if status.code == not_found),
            "{pieces:?}"
        );
        assert_eq!(wire.pop(member(leader), "T", "G", SECOND).await.map(|popped| popped.len()), Some(1));
    });
}

/// The replica waits seconds for its silent peer, so the answer of the other peer is older than the name server's word.
#[test]
fn a_replica_that_misses_the_founding_of_its_group_blames_no_volume() {
    let mut said = Vec::new();
    for late_ms in (2_000..8_000).step_by(500) {
        with_stopped(Shape::Group(3), async |cluster, runtime| {
            cluster.network().cut(address(1), address(2));
            for number in Vec::from_iter(cluster.name_servers().chain([1, 3])) {
                cluster.machine_mut(number).start();
            }
            sleep(Duration::from_millis(late_ms)).await;
            cluster.machine_mut(2).start();
            let probe = Probe::new(Arc::new(cluster.view(runtime)));
            for _ in 0..100 {
                sleep(Duration::from_millis(200)).await;
                said.extend(probe.advice(member(2)).await);
            }
            assert_eq!(said.iter().find(|advice| advice.contains("volume")), None, "{late_ms} ms");
            assert!(cluster.leader().is_some(), "{late_ms} ms");
        });
    }
    assert!(
        said.iter().any(|advice| advice.contains("start n1")),
        "the replica has never waited for the founder"
    );
}
