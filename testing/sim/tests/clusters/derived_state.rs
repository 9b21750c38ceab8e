//! A replica's queues and tables are derived from its log, whatever happened to its files and whatever its own settings
//! are.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, read_file, replace_file};
use doubles::sample;
use protocol::message::MessageView;
use protocol::properties::TRANSACTION_PREPARED_QUEUE_OFFSET;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use sim::world::{ClusterShape, SimCluster};
use store::MessageStore;
use tokio::time::sleep;
use workloads::history::{Completion, Placement, Response};
use workloads::view::{Member, Probe};
use workloads::workload::BrokerClient;

const SECOND: Duration = Duration::from_secs(1);
/// Longer than the pause between two saves of the tables.
const TABLE_SAVE_WAIT: Duration = Duration::from_secs(5);
/// This many 1 MiB messages fill more than a segment.
const FILLERS: u64 = 7;

/// A running cluster, with the machine numbers of its leader and of the replica that the test disturbs.
struct Fixture {
    cluster: SimCluster,
    client: BrokerClient,
    leader: u8,
    victim: u8,
}

fn with_cluster(shape: ClusterShape, keys: &[(&'static str, &str)], test: impl AsyncFnOnce(&mut Fixture)) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        // Messages are deleted when an operator asks for it.
        let keys = [("fileReservedTime", "0")].iter().chain(keys);
        let keys = keys.map(|(key, value)| (*key, (*value).to_owned())).collect();
        let mut cluster = SimCluster::new(shape, 1, keys, &runtime);
        cluster.start_all();
        sleep(10 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let victim = if shape.is_raft() { leader % 3 + 1 } else { leader };
        let client = BrokerClient::new(Arc::new(cluster.view(&runtime)));
        let mut fixture = Fixture { cluster, client, leader, victim };
        test(&mut fixture).await;
        fixture.cluster.machines().for_each(|machine| machine.kill());
        sleep(Duration::from_millis(1)).await;
    });
}

fn member(machine: u8) -> Member {
    Member::from(machine - 1)
}

fn store_path(name: &str) -> PathBuf {
    Path::new("/store").join(name)
}

impl Fixture {
    async fn create(&self, topic: &str) -> bool {
        matches!(self.client.set_topic(member(self.leader), topic, 1).await, Completion::Ok(_))
    }

    async fn send(&self, topic: &str, count: u64, bytes: usize) {
        for value in 0..count {
            let sent = self.client.send_to(member(self.leader), topic, 0, value, bytes, "").await;
            assert_matches!(sent, Completion::Ok(_));
        }
    }

    /// Begins a transaction in the topic `T`.
    async fn send_half(&self, bytes: usize) -> Placement {
        let half = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}";
        let sent = self.client.send_to(member(self.leader), "T", 0, bytes as u64, bytes, half).await;
        let Completion::Ok(Response::Placed(placement)) = sent else { panic!("{sent:?}") };
        placement
    }

    async fn commit(&self, half: Placement) {
        let commit = RemotingCommand::request(RequestCode::EndTransaction)
            .with_ext("producerGroup", "P")
            .with_ext("tranStateTableOffset", &half.offset.to_string())
            .with_ext("commitLogOffset", &half.physical.to_string())
            .with_ext("commitOrRollback", "8")
            .with_ext("msgId", "id");
        assert_matches!(self.client.execute(member(self.leader), commit).await, Completion::Ok(_));
        sleep(SECOND).await;
    }

    async fn delete_expired(&self, machine: u8) {
        let probe = Probe::new(Arc::new(self.cluster.view(self.cluster.machine(machine).runtime())));
        assert!(probe.delete_expired(member(machine)).await);
        if self.store(machine).commit_log_min() == 0 {
            // The first request only moves the pending messages.
            sleep(TABLE_SAVE_WAIT).await;
            assert!(probe.delete_expired(member(machine)).await);
        }
        assert!(self.store(machine).commit_log_min() > 0);
    }

    /// Leaves three messages in `Expired`, which the victim has deleted, and five in `Kept`, of which it has deleted two.
    async fn fill_and_expire(&self) {
        for topic in ["Expired", "Kept", "Filler"] {
            assert!(self.create(topic).await);
        }
        self.send("Expired", 3, 100).await;
        self.send("Kept", 2, 100).await;
        self.send("Filler", FILLERS, 1 << 20).await;
        self.send("Kept", 3, 100).await;
        // A classic broker deletes only what a checkpoint covers.
        sleep(3 * TABLE_SAVE_WAIT).await;
        self.delete_expired(self.victim).await;
        sleep(TABLE_SAVE_WAIT).await;
    }

    fn assert_filled_and_expired(&self, case: &str) {
        let store = self.store(self.victim);
        let ends = ["Expired", "Kept", "Filler"].map(|topic| store.max_offset(topic, 0));
        assert_eq!(ends, [3, 5, FILLERS], "{case}");
        for offset in 2..5 {
            assert!(store.message_in_queue("Kept", 0, offset).expect("readable").is_some(), "{case}");
        }
    }

    fn store(&self, machine: u8) -> Arc<MessageStore> {
        let machine = self.cluster.machine(machine);
        let broker = machine.broker().unwrap_or_else(|| panic!("it ended: {:?}", machine.exit_reason()));
        Arc::clone(&broker.store)
    }

    fn disk(&self) -> &dyn Disk {
        self.cluster.machine(self.victim).disk()
    }

    async fn kill(&self, machine: u8) {
        self.cluster.machine(machine).kill();
        sleep(Duration::from_millis(10)).await;
    }

    async fn start(&mut self, machine: u8) {
        self.cluster.machine_mut(machine).start();
        sleep(TABLE_SAVE_WAIT).await;
    }

    async fn transfer_to(&mut self, machine: u8) {
        let log = self.cluster.machine(self.leader).broker().and_then(|broker| broker.raft_log());
        log.expect("a replica")
            .transfer_leader(u64::from(machine), TABLE_SAVE_WAIT)
            .await
            .expect("transferred");
        sleep(SECOND).await;
        self.leader = machine;
    }
}

#[test]
fn lost_queue_files_are_rebuilt_with_their_ends() {
    const FIRST_FILE: &str = "consumequeue/Kept/0/00000000000000000000";
    let queue_files: [&[&str]; 6] = [
        &["consumequeue"],
        &["consumequeue/Kept"],
        &["consumequeue/Expired"],
        &["consumequeue/Kept/0"],
        &["consumequeue/Expired/0"],
        &[FIRST_FILE],
    ];
    // A replica also has the queues' max offsets in its snapshot.
    let replica_files: [&[&str]; 3] = [
        &["queueends", "queueends.bak", "consumequeue/Expired"],
        &["checkpoint", "checkpoint.bak", "queueends", "queueends.bak", "consumequeue"],
        &["raftState", "raftState.bak"],
    ];
    for (shape, more) in [(ClusterShape::Single, &[][..]), (ClusterShape::Group(3), &replica_files[..])] {
        with_cluster(shape, &[], async |fixture| {
            fixture.fill_and_expire().await;
            for lost in queue_files.iter().chain(more) {
                fixture.kill(fixture.victim).await;
                lost.iter().for_each(|name| fixture.disk().remove_dir_all(&store_path(name)).expect(name));
                fixture.start(fixture.victim).await;
                fixture.assert_filled_and_expired(&format!("{shape:?} without {lost:?}"));
                // The next checkpoint has everything again.
                fixture.send("Other", 1, 100).await;
                sleep(3 * TABLE_SAVE_WAIT).await;
            }
        });
    }
}

#[test]
fn a_classic_broker_starts_with_an_unreadable_block_among_its_open_transactions() {
    const HALF: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
    with_cluster(ClusterShape::Single, &[], async |fixture| {
        assert!(fixture.create("T").await);
        for value in 0..=450 {
            // The saved table lacks only the last one, so the start reads all of them.
            if value == 450 {
                sleep(3 * TABLE_SAVE_WAIT).await;
            }
            let half = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}";
            let sent = fixture.client.send_to(member(fixture.leader), "T", 0, value, 100, half).await;
            assert_matches!(sent, Completion::Ok(_));
        }
        fixture.kill(fixture.victim).await;
        let file = store_path(&format!("consumequeue/{HALF}/0/{:020}", 2_000));
        fixture.cluster.machine_mut(fixture.victim).lose_block(&file, 1_000);
        fixture.start(fixture.victim).await;
        for offset in 0..=450 {
            assert!(
                fixture.store(fixture.victim).message_in_queue(HALF, 0, offset).expect("readable").is_some()
            );
        }
    });
}

#[test]
fn a_rebuild_that_is_killed_at_any_step_is_repeated() {
    with_cluster(ClusterShape::Group(3), &[], async |fixture| {
        fixture.fill_and_expire().await;
        for changes in sample(7, (0..120).step_by(3)) {
            fixture.kill(fixture.victim).await;
            fixture.disk().remove_dir_all(&store_path("consumequeue/Kept")).expect("the queue has files");
            fixture.cluster.machine_mut(fixture.victim).start();
            fixture.cluster.machine(fixture.victim).kill_after(changes);
            sleep(TABLE_SAVE_WAIT).await;
            fixture.kill(fixture.victim).await;
            fixture.start(fixture.victim).await;
            fixture.assert_filled_and_expired(&format!("killed after {changes} changes"));
            fixture.send("Other", 1, 100).await;
            sleep(TABLE_SAVE_WAIT).await;
        }
    });
}

#[test]
fn a_snapshot_from_a_replay_has_the_queue_ends_of_its_index() {
    with_cluster(ClusterShape::Group(3), &[], async |fixture| {
        let offline = fixture.victim % 3 + 1;
        assert!(fixture.create("T").await);
        fixture.send("T", 1, 100).await;
        sleep(TABLE_SAVE_WAIT).await;
        fixture.kill(offline).await;
        let old_tables =
            read_file(fixture.disk(), &store_path("raftState")).expect("readable").expect("saved");
        fixture.send("T", FILLERS + 2, 1 << 20).await;
        sleep(TABLE_SAVE_WAIT).await;
        fixture.kill(fixture.victim).await;
        replace_file(fixture.disk(), &store_path("raftState"), &old_tables).expect("written");
        fixture.start(fixture.victim).await;
        fixture.transfer_to(fixture.victim).await;
        fixture.delete_expired(fixture.victim).await;
        fixture.start(offline).await;
        sleep(TABLE_SAVE_WAIT).await;
        let store = fixture.store(offline);
        assert!(store.commit_log_min() > 0, "it installed the snapshot");
        assert_eq!(store.max_offset("T", 0), FILLERS + 3);
    });
}

#[test]
fn a_snapshot_install_that_is_killed_at_any_step_is_completed() {
    for first in sample(3, [0, 2, 4]) {
        with_cluster(ClusterShape::Group(3), &[], async |fixture| {
            assert!(fixture.create("Gone").await);
            fixture.send("Gone", 2, 100).await;
            sleep(TABLE_SAVE_WAIT).await;
            fixture.kill(fixture.victim).await;
            assert_matches!(
                fixture.client.delete_topic(member(fixture.leader), "Gone").await,
                Completion::Ok(_)
            );
            let offline = std::mem::replace(&mut fixture.victim, fixture.leader);
            fixture.fill_and_expire().await;
            fixture.victim = offline;
            for changes in (first..120).step_by(6) {
                fixture.cluster.machine_mut(offline).start();
                fixture.cluster.machine(offline).kill_after(changes);
                sleep(TABLE_SAVE_WAIT).await;
                fixture.kill(offline).await;
            }
            fixture.start(offline).await;
            fixture.assert_filled_and_expired(&format!("from {first} on"));
            assert!(!fixture.store(offline).has_topic("Gone"));
        });
    }
}

#[test]
fn the_limits_of_the_leader_decide_which_topics_and_groups_exist() {
    with_cluster(ClusterShape::Group(3), &[("topicsMax", "100"), ("groupsMax", "100")], async |fixture| {
        let create_group = async |fixture: &Fixture, name: &str| {
            matches!(fixture.client.create_group(member(fixture.leader), name).await, Completion::Ok(_))
        };
        for number in 0..100 {
            fixture.create(&format!("T{number}")).await;
            create_group(fixture, &format!("G{number}")).await;
        }
        assert!(!fixture.create("Orders").await && !create_group(fixture, "Billing").await);
        fixture.kill(fixture.victim).await;
        for key in ["topicsMax", "groupsMax"] {
            fixture.cluster.machine_mut(fixture.victim).configure(key, "1000");
        }
        fixture.start(fixture.victim).await;
        fixture.transfer_to(fixture.victim).await;
        assert!(fixture.create("Orders").await && create_group(fixture, "Billing").await);
        sleep(SECOND).await;
        for machine in 1..=3 {
            let broker = fixture.cluster.machine(machine).broker().expect("it runs");
            assert_eq!(
                (broker.metadata.topics.read().len(), broker.metadata.groups.read().len()),
                (101, 101)
            );
        }
    });
}

#[test]
fn queue_files_stay_until_the_deletion_of_their_topic_is_durable() {
    with_cluster(ClusterShape::Group(3), &[("flushDiskType", "ASYNC_FLUSH")], async |fixture| {
        assert!(fixture.create("T").await);
        fixture.send("T", 10, 100).await;
        sleep(TABLE_SAVE_WAIT).await;
        assert_matches!(fixture.client.delete_topic(member(fixture.leader), "T").await, Completion::Ok(_));
        let disk = fixture.cluster.machine(fixture.leader).disk().clone();
        assert!(
            !fixture.store(fixture.leader).has_topic("T") && disk.exists(&store_path("consumequeue/T/0"))
        );
        sleep(TABLE_SAVE_WAIT).await;
        assert!(!disk.exists(&store_path("consumequeue/T")));
    });
}

#[test]
fn replicas_agree_on_a_topic_after_a_power_cut_during_its_deletion() {
    with_cluster(ClusterShape::Group(3), &[("flushDiskType", "ASYNC_FLUSH")], async |fixture| {
        let mut survived = 0;
        for round in 0..64 {
            // What survives a power cut is random, so repeat until a topic does.
            if round >= 8 && survived > 0 {
                break;
            }
            let topic = format!("T{round}");
            assert!(fixture.create(&topic).await);
            fixture.send(&topic, 10, 100).await;
            sleep(TABLE_SAVE_WAIT).await;
            assert_matches!(
                fixture.client.delete_topic(member(fixture.leader), &topic).await,
                Completion::Ok(_)
            );
            for machine in 1..=3 {
                // A system may write directories long before the data of other files.
                fixture
                    .cluster
                    .machine(machine)
                    .disk()
                    .sync_dir(&store_path("consumequeue"))
                    .expect("synced");
                fixture.cluster.machine(machine).cut_power(3 * round + u64::from(machine));
                fixture.cluster.machine(machine).set_boot_id(round);
            }
            sleep(SECOND).await;
            fixture.cluster.start_all();
            sleep(4 * TABLE_SAVE_WAIT).await;
            fixture.leader = fixture.cluster.leader().expect("a leader");
            let exists = fixture
                .cluster
                .machine(fixture.leader)
                .broker()
                .expect("it runs")
                .metadata
                .topics
                .get(&topic)
                .is_some();
            survived += u32::from(exists);
            for machine in 1..=3 {
                let last = fixture.store(machine).message_in_queue(&topic, 0, 9).expect("readable");
                assert_eq!(last.is_some(), exists, "{topic} on machine {machine}");
            }
        }
        assert!(survived > 0, "no power cut undid a deletion");
    });
}

#[test]
fn a_transaction_ends_on_a_replica_that_has_deleted_its_half_message() {
    with_cluster(ClusterShape::Group(3), &[], async |fixture| {
        assert!(fixture.create("T").await);
        let half = fixture.send_half(100).await;
        fixture.fill_and_expire().await;
        fixture.kill(fixture.victim).await;
        fixture.start(fixture.victim).await;
        let open = |machine| {
            fixture.cluster.machine(machine).broker().expect("it runs").transaction.table.open_count()
        };
        assert_eq!([1, 2, 3].map(open), [1; 3], "a restart changes no table");
        fixture.commit(half).await;
        assert_eq!([1, 2, 3].map(open), [0; 3]);
    });
}

#[test]
fn a_commit_that_starts_a_segment_ends_its_transaction_without_the_segment_before() {
    with_cluster(ClusterShape::Group(3), &[], async |fixture| {
        assert!(fixture.create("T").await && fixture.create("Filler").await);
        fixture.commit(fixture.send_half(100).await).await;
        fixture.send("Filler", 4, 1 << 20).await;
        let half = fixture.send_half(1 << 20).await;
        let store = fixture.store(fixture.leader);
        assert!(store.applied() < store.segment_bytes());
        fixture.commit(half).await;
        let segment_and_name = |offset| {
            let record = store.message_in_queue("T", 0, offset).expect("readable").expect("committed");
            let commit = MessageView::parse(&record).expect("a message");
            let named = commit.property(TRANSACTION_PREPARED_QUEUE_OFFSET).map(str::to_owned);
            (commit.physical_offset / store.segment_bytes(), named)
        };
        assert_eq!([0, 1].map(segment_and_name), [(0, None), (1, Some("1".to_owned()))]);

        // The replica starts from the snapshot between the half message and its commit.
        sleep(TABLE_SAVE_WAIT).await;
        fixture.kill(fixture.victim).await;
        for name in ["commitlog/00000000000000000000", "raftState", "raftState.bak"] {
            fixture.disk().remove(&store_path(name)).expect(name);
        }
        fixture.start(fixture.victim).await;
        let broker = fixture.cluster.machine(fixture.victim).broker().expect("it runs");
        assert_eq!(broker.transaction.table.open_count(), 0);
        assert_eq!(broker.integrity().expect("a replica").divergences, 0);
    });
}
