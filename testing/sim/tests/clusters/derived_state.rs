//! Queues and tables of a replica follow from its log, whatever happened to its files and whatever its own keys say.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, read_whole, replace_file};
use protocol::message::MessageView;
use protocol::properties::TRANSACTION_PREPARED_QUEUE_OFFSET;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use sim::world::{Cluster, Shape};
use store::MessageStore;
use tokio::time::sleep;
use workloads::history::{Answer, Ended, Placed};
use workloads::view::{Member, Probe};
use workloads::workload::Wire;

const SECOND: Duration = Duration::from_secs(1);
/// Longer than the pause between two saves of the tables.
const SAVED: Duration = Duration::from_secs(5);
/// So many messages of a mebibyte fill more than a segment.
const FILLERS: u64 = 7;

/// A running cluster, with the machine of its leader and that of the replica that a test treats badly.
struct Rig {
    cluster: Cluster,
    wire: Wire,
    leader: u8,
    victim: u8,
}

fn with_cluster(shape: Shape, keys: &[(&'static str, &str)], test: impl AsyncFnOnce(&mut Rig)) {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        // Messages are deleted when an operator asks for it.
        let keys = [("fileReservedTime", "0")].iter().chain(keys);
        let keys = keys.map(|(key, value)| (*key, (*value).to_owned())).collect();
        let mut cluster = Cluster::new(shape, 1, keys, &runtime);
        cluster.start_all();
        sleep(10 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let victim = if shape.is_raft() { leader % 3 + 1 } else { leader };
        let wire = Wire::new(Arc::new(cluster.view(&runtime)));
        let mut rig = Rig { cluster, wire, leader, victim };
        test(&mut rig).await;
        rig.cluster.machines().for_each(|machine| machine.kill());
        sleep(Duration::from_millis(1)).await;
    });
}

fn member(machine: u8) -> Member {
    Member::from(machine - 1)
}

fn path(name: &str) -> PathBuf {
    Path::new("/store").join(name)
}

impl Rig {
    async fn create(&self, topic: &str) -> bool {
        matches!(self.wire.set_topic(member(self.leader), topic, 1).await, Ended::Ok(_))
    }

    async fn send(&self, topic: &str, count: u64, bytes: usize) {
        for value in 0..count {
            let sent = self.wire.send_to(member(self.leader), topic, 0, value, bytes, "").await;
            assert!(matches!(sent, Ended::Ok(_)), "{sent:?}");
        }
    }

    /// Begins a transaction in the topic `T`.
    async fn send_half(&self, bytes: usize) -> Placed {
        let half = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}";
        let sent = self.wire.send_to(member(self.leader), "T", 0, bytes as u64, bytes, half).await;
        let Ended::Ok(Answer::Placed(placed)) = sent else { panic!("{sent:?}") };
        placed
    }

    async fn commit(&self, half: Placed) {
        let commit = RemotingCommand::request(RequestCode::EndTransaction)
            .with_ext("producerGroup", "P")
            .with_ext("tranStateTableOffset", &half.offset.to_string())
            .with_ext("commitLogOffset", &half.physical.to_string())
            .with_ext("commitOrRollback", "8")
            .with_ext("msgId", "id");
        assert!(matches!(self.wire.ask(member(self.leader), commit).await, Ended::Ok(_)));
        sleep(SECOND).await;
    }

    async fn delete_expired(&self, machine: u8) {
        let probe = Probe::new(Arc::new(self.cluster.view(self.cluster.machine(machine).runtime())));
        assert!(probe.delete_expired(member(machine)).await);
        if self.store(machine).commit_log_min() == 0 {
            // The first request only moves the messages that wait.
            sleep(SAVED).await;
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
        sleep(3 * SAVED).await;
        self.delete_expired(self.victim).await;
        sleep(SAVED).await;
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
        let broker = machine.broker().unwrap_or_else(|| panic!("it ended: {:?}", machine.end_reason()));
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
        sleep(SAVED).await;
    }

    async fn transfer_to(&mut self, machine: u8) {
        let log = self.cluster.machine(self.leader).broker().and_then(|broker| broker.raft_log());
        log.expect("a replica").transfer_leader(u64::from(machine), SAVED).await.expect("transferred");
        sleep(SECOND).await;
        self.leader = machine;
    }
}

#[test]
fn lost_queue_files_are_rebuilt_with_their_ends() {
    const FIRST_FILE: &str = "consumequeue/Kept/0/00000000000000000000";
    let of_queues: [&[&str]; 6] = [
        &["consumequeue"],
        &["consumequeue/Kept"],
        &["consumequeue/Expired"],
        &["consumequeue/Kept/0"],
        &["consumequeue/Expired/0"],
        &[FIRST_FILE],
    ];
    // A replica has the ends in its snapshot, too.
    let of_replica: [&[&str]; 3] = [
        &["queueends", "queueends.bak", "consumequeue/Expired"],
        &["checkpoint", "checkpoint.bak", "queueends", "queueends.bak", "consumequeue"],
        &["raftState", "raftState.bak"],
    ];
    for (shape, more) in [(Shape::Single, &[][..]), (Shape::Group(3), &of_replica[..])] {
        with_cluster(shape, &[], async |rig| {
            rig.fill_and_expire().await;
            for lost in of_queues.iter().chain(more) {
                rig.kill(rig.victim).await;
                lost.iter().for_each(|name| rig.disk().remove_dir_all(&path(name)).expect(name));
                rig.start(rig.victim).await;
                rig.assert_filled_and_expired(&format!("{shape:?} without {lost:?}"));
                // The next checkpoint has everything again.
                rig.send("Other", 1, 100).await;
                sleep(3 * SAVED).await;
            }
        });
    }
}

#[test]
fn a_classic_broker_starts_with_an_unreadable_block_among_its_open_transactions() {
    const HALF: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
    with_cluster(Shape::Single, &[], async |rig| {
        assert!(rig.create("T").await);
        for value in 0..=450 {
            // The saved table lacks only the last one, so the start reads all of them.
            if value == 450 {
                sleep(3 * SAVED).await;
            }
            let half = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}";
            let sent = rig.wire.send_to(member(rig.leader), "T", 0, value, 100, half).await;
            assert!(matches!(sent, Ended::Ok(_)), "{sent:?}");
        }
        rig.kill(rig.victim).await;
        let file = path(&format!("consumequeue/{HALF}/0/{:020}", 2_000));
        rig.cluster.machine_mut(rig.victim).lose_block(&file, 1_000);
        rig.start(rig.victim).await;
        for offset in 0..=450 {
            assert!(rig.store(rig.victim).message_in_queue(HALF, 0, offset).expect("readable").is_some());
        }
    });
}

#[test]
fn a_rebuild_that_is_killed_at_any_step_is_repeated() {
    with_cluster(Shape::Group(3), &[], async |rig| {
        rig.fill_and_expire().await;
        for changes in (0..120).step_by(3) {
            rig.kill(rig.victim).await;
            rig.disk().remove_dir_all(&path("consumequeue/Kept")).expect("the queue has files");
            rig.cluster.machine_mut(rig.victim).start();
            rig.cluster.machine(rig.victim).kill_after(changes);
            sleep(SAVED).await;
            rig.kill(rig.victim).await;
            rig.start(rig.victim).await;
            rig.assert_filled_and_expired(&format!("killed after {changes} changes"));
            rig.send("Other", 1, 100).await;
            sleep(SAVED).await;
        }
    });
}

#[test]
fn a_snapshot_from_a_replay_has_the_queue_ends_of_its_index() {
    with_cluster(Shape::Group(3), &[], async |rig| {
        let away = rig.victim % 3 + 1;
        assert!(rig.create("T").await);
        rig.send("T", 1, 100).await;
        sleep(SAVED).await;
        rig.kill(away).await;
        let old_tables = read_whole(rig.disk(), &path("raftState")).expect("readable").expect("saved");
        rig.send("T", FILLERS + 2, 1 << 20).await;
        sleep(SAVED).await;
        rig.kill(rig.victim).await;
        replace_file(rig.disk(), &path("raftState"), &old_tables).expect("written");
        rig.start(rig.victim).await;
        rig.transfer_to(rig.victim).await;
        rig.delete_expired(rig.victim).await;
        rig.start(away).await;
        sleep(SAVED).await;
        let store = rig.store(away);
        assert!(store.commit_log_min() > 0, "it installed the snapshot");
        assert_eq!(store.max_offset("T", 0), FILLERS + 3);
    });
}

#[test]
fn a_snapshot_install_that_is_killed_at_any_step_is_completed() {
    for first in [0, 2, 4] {
        with_cluster(Shape::Group(3), &[], async |rig| {
            assert!(rig.create("Gone").await);
            rig.send("Gone", 2, 100).await;
            sleep(SAVED).await;
            rig.kill(rig.victim).await;
            assert!(matches!(rig.wire.delete_topic(member(rig.leader), "Gone").await, Ended::Ok(_)));
            let away = std::mem::replace(&mut rig.victim, rig.leader);
            rig.fill_and_expire().await;
            rig.victim = away;
            for changes in (first..120).step_by(6) {
                rig.cluster.machine_mut(away).start();
                rig.cluster.machine(away).kill_after(changes);
                sleep(SAVED).await;
                rig.kill(away).await;
            }
            rig.start(away).await;
            rig.assert_filled_and_expired(&format!("from {first} on"));
            assert!(!rig.store(away).has_topic("Gone"));
        });
    }
}

#[test]
fn the_limits_of_the_leader_decide_which_topics_and_groups_exist() {
    with_cluster(Shape::Group(3), &[("topicsMax", "100"), ("groupsMax", "100")], async |rig| {
        let make_group = async |rig: &Rig, name: &str| {
            matches!(rig.wire.make_group(member(rig.leader), name).await, Ended::Ok(_))
        };
        for number in 0..100 {
            rig.create(&format!("T{number}")).await;
            make_group(rig, &format!("G{number}")).await;
        }
        assert!(!rig.create("Orders").await && !make_group(rig, "Billing").await);
        rig.kill(rig.victim).await;
        for key in ["topicsMax", "groupsMax"] {
            rig.cluster.machine_mut(rig.victim).configure(key, "1000");
        }
        rig.start(rig.victim).await;
        rig.transfer_to(rig.victim).await;
        assert!(rig.create("Orders").await && make_group(rig, "Billing").await);
        sleep(SECOND).await;
        for machine in 1..=3 {
            let broker = rig.cluster.machine(machine).broker().expect("it runs");
            assert_eq!((broker.topics.read().len(), broker.groups.read().len()), (101, 101));
        }
    });
}

#[test]
fn queue_files_stay_until_the_deletion_of_their_topic_is_durable() {
    with_cluster(Shape::Group(3), &[("flushDiskType", "ASYNC_FLUSH")], async |rig| {
        assert!(rig.create("T").await);
        rig.send("T", 10, 100).await;
        sleep(SAVED).await;
        assert!(matches!(rig.wire.delete_topic(member(rig.leader), "T").await, Ended::Ok(_)));
        let disk = rig.cluster.machine(rig.leader).disk().clone();
        assert!(!rig.store(rig.leader).has_topic("T") && disk.exists(&path("consumequeue/T/0")));
        sleep(SAVED).await;
        assert!(!disk.exists(&path("consumequeue/T")));
    });
}

#[test]
fn replicas_agree_on_a_topic_after_a_power_cut_during_its_deletion() {
    with_cluster(Shape::Group(3), &[("flushDiskType", "ASYNC_FLUSH")], async |rig| {
        let mut survived = 0;
        for round in 0..64 {
            // What a power cut keeps is drawn.
            if round >= 8 && survived > 0 {
                break;
            }
            let topic = format!("T{round}");
            assert!(rig.create(&topic).await);
            rig.send(&topic, 10, 100).await;
            sleep(SAVED).await;
            assert!(matches!(rig.wire.delete_topic(member(rig.leader), &topic).await, Ended::Ok(_)));
            for machine in 1..=3 {
                // A system may write directories long before the data of other files.
                rig.cluster.machine(machine).disk().sync_dir(&path("consumequeue")).expect("synced");
                rig.cluster.machine(machine).cut_power(3 * round + u64::from(machine));
                rig.cluster.machine(machine).set_boot_id(round);
            }
            sleep(SECOND).await;
            rig.cluster.start_all();
            sleep(4 * SAVED).await;
            rig.leader = rig.cluster.leader().expect("a leader");
            let exists =
                rig.cluster.machine(rig.leader).broker().expect("it runs").topics.get(&topic).is_some();
            survived += u32::from(exists);
            for machine in 1..=3 {
                let last = rig.store(machine).message_in_queue(&topic, 0, 9).expect("readable");
                assert_eq!(last.is_some(), exists, "{topic} on machine {machine}");
            }
        }
        assert!(survived > 0, "no power cut took a deletion back");
    });
}

#[test]
fn a_transaction_ends_on_a_replica_that_has_deleted_its_half_message() {
    with_cluster(Shape::Group(3), &[], async |rig| {
        assert!(rig.create("T").await);
        let half = rig.send_half(100).await;
        rig.fill_and_expire().await;
        rig.kill(rig.victim).await;
        rig.start(rig.victim).await;
        let open = |machine| rig.cluster.machine(machine).broker().expect("it runs").transaction_table.open();
        assert_eq!([1, 2, 3].map(open), [1; 3], "a restart changes no table");
        rig.commit(half).await;
        assert_eq!([1, 2, 3].map(open), [0; 3]);
    });
}

#[test]
fn a_commit_that_begins_a_segment_ends_its_transaction_without_the_segment_before() {
    with_cluster(Shape::Group(3), &[], async |rig| {
        assert!(rig.create("T").await && rig.create("Filler").await);
        rig.commit(rig.send_half(100).await).await;
        rig.send("Filler", 4, 1 << 20).await;
        let half = rig.send_half(1 << 20).await;
        let store = rig.store(rig.leader);
        assert!(store.applied() < store.segment_bytes());
        rig.commit(half).await;
        let segment_and_name = |offset| {
            let record = store.message_in_queue("T", 0, offset).expect("readable").expect("committed");
            let commit = MessageView::parse(&record).expect("a message");
            let named = commit.property(TRANSACTION_PREPARED_QUEUE_OFFSET).map(str::to_owned);
            (commit.physical_offset / store.segment_bytes(), named)
        };
        assert_eq!([0, 1].map(segment_and_name), [(0, None), (1, Some("1".to_owned()))]);

        // The replica starts from the snapshot between the half message and its commit.
        sleep(SAVED).await;
        rig.kill(rig.victim).await;
        for name in ["commitlog/00000000000000000000", "raftState", "raftState.bak"] {
            rig.disk().remove(&path(name)).expect(name);
        }
        rig.start(rig.victim).await;
        let broker = rig.cluster.machine(rig.victim).broker().expect("it runs");
        assert_eq!(broker.transaction_table.open(), 0);
        assert_eq!(broker.integrity().expect("a replica").divergences, 0);
    });
}
