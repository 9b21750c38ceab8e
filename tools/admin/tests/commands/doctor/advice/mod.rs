//! Gets a Raft group stuck in each possible way, runs the doctor's commands, and checks that the group recovers with
//! only the announced data loss.

mod empty_group;
mod one_replica;

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use broker::{Broker, RecoveryOptions, StartParams, force_recovery};
use disk::{Disk, OpenMode};
use doubles::MemDisk;
use raft_rules::{GroupView, MembershipStatus, ReplicaFacts, diagnose};
use serde_json::Value;
use tokio::task::JoinHandle;
use trireme_client::{Message, Producer, ProducerConfig};

use super::cluster::{TestCluster, retry_until_ok, text};

const FIRST_SEGMENT: &str = "/store/commitlog/00000000000000000000";
const ALL_REPLICAS: [usize; 3] = [0, 1, 2];

/// A Raft group of three replicas. In the doctor's commands, a replica's number stands for its configuration file.
struct GroupFixture {
    cluster: TestCluster,
    params: Vec<StartParams>,
    /// Each start runs in a task, because it never returns while the replica waits for a repair.
    running: BTreeMap<usize, JoinHandle<Broker>>,
    /// For each acknowledged message, an upper bound of its log index.
    acknowledged: Vec<u64>,
}

fn body(number: usize) -> String {
    format!("order-{number}-paid")
}

fn copy(from: &dyn Disk, to: &MemDisk, directory: &Path) {
    to.create_dir_all(directory).unwrap();
    for entry in from.list(directory).unwrap().into_iter().filter(|entry| entry.name != "index") {
        let path = directory.join(&entry.name);
        if entry.is_directory {
            copy(from, to, &path);
        } else if let Ok(bytes) =
            from.open(&path, OpenMode::Read).and_then(|file| file.read_bytes(0, entry.bytes as usize))
        {
            to.open(&path, OpenMode::Create).unwrap().write_at(0, &bytes).unwrap();
        }
    }
}

impl GroupFixture {
    fn new() -> Self {
        Self::with_cluster(TestCluster::empty(1))
    }

    fn with_cluster(cluster: TestCluster) -> Self {
        let mut group =
            Self { cluster, params: Vec::new(), running: BTreeMap::new(), acknowledged: Vec::new() };
        group.add_replicas();
        group
    }

    /// Adds three empty replicas of broker-a that list only each other as peers.
    fn add_replicas(&mut self) {
        for mut start in self.cluster.group_start_params() {
            start.config.start_options = Some(vec!["-c".to_owned(), self.params.len().to_string()]);
            self.params.push(start);
        }
    }

    /// A running group in which every replica has messages 0 to 2.
    async fn serving() -> Self {
        let mut group = Self::new();
        group.start(&ALL_REPLICAS);
        group.await_leader(&ALL_REPLICAS).await;
        group.succeed(&format!("updateTopic -b {} -t orders -r 1 -w 1", group.address(0))).await;
        group.send(3).await;
        group
    }

    /// A stopped group in which n1 is missing messages 3 to 5.
    async fn with_n1_behind() -> Self {
        let mut group = Self::serving().await;
        group.stop(&[1]).await;
        group.send(3).await;
        group.stop(&[0, 2]).await;
        group
    }

    fn address(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.params[number].config.broker.listen_port)
    }

    fn start(&mut self, numbers: &[usize]) {
        for &number in numbers {
            let starting = Broker::start(self.params[number].clone());
            self.running.insert(number, tokio::spawn(async { starting.await.unwrap() }));
        }
    }

    async fn stop(&mut self, numbers: &[usize]) {
        for number in numbers {
            let task = self.running.remove(number).unwrap();
            if self.cluster.mqadmin(&format!("raftStatus -b {}", self.address(*number))).await.0
                != ExitCode::SUCCESS
            {
                task.abort();
            }
            match task.await {
                Ok(broker) => broker.stop().await.unwrap(),
                Err(error) => assert!(error.is_cancelled(), "{error}"),
            }
            let port = self.params[*number].config.broker.listen_port;
            retry_until_ok(async || crate::ports::is_free(port).then_some(()).ok_or(port)).await;
        }
    }

    async fn succeed(&self, line: &str) -> String {
        self.cluster.succeed(line).await
    }

    async fn await_leader(&self, numbers: &[usize]) {
        for &number in numbers {
            self.cluster.await_leader(&self.address(number)).await;
        }
    }

    async fn last_index(&self, number: usize) -> u64 {
        let status = self.succeed(&format!("raftStatus --json -b {}", self.address(number))).await;
        serde_json::from_str::<Value>(&status).unwrap()["last"].as_u64().unwrap_or(0)
    }

    /// Sends `count` messages, and waits until every running replica has them.
    async fn send(&mut self, count: usize) {
        let numbers = self.acknowledged.len()..self.acknowledged.len() + count;
        for number in numbers.clone() {
            self.succeed(&format!("sendMessage -t orders -p {}", body(number))).await;
        }
        let mut last = 0;
        for &number in self.running.keys() {
            self.succeed(&format!("waitForReplica -b {}", self.address(number))).await;
            last = last.max(self.last_index(number).await);
        }
        for &number in self.running.keys() {
            retry_until_ok(async || (self.last_index(number).await >= last).then_some(()).ok_or(last)).await;
        }
        self.acknowledged.resize(numbers.end, last);
    }

    fn copy_disk(&self, number: usize) -> Arc<MemDisk> {
        let disk = MemDisk::new();
        copy(&*self.params[number].disk, &disk, Path::new("/store"));
        Arc::new(disk)
    }

    /// Makes the next start scan the whole log and detect corruption that otherwise only a read would find.
    fn remove_checkpoints(&self, number: usize) {
        let (disk, directory) = (&self.params[number].disk, Path::new("/store/raft/recovery_checkpoints"));
        disk.list(directory)
            .unwrap()
            .iter()
            .for_each(|entry| disk.remove(&directory.join(&entry.name)).unwrap());
    }

    fn corrupt(&mut self, number: usize, message: usize) {
        let (disk, path, body) = (self.copy_disk(number), Path::new(FIRST_SEGMENT), body(message));
        let bytes = disk.open(path, OpenMode::Read).unwrap().read_bytes(0, 1 << 20).unwrap();
        disk.corrupt(
            path,
            bytes.windows(body.len()).position(|bytes| bytes == body.as_bytes()).unwrap() as u64,
        );
        self.params[number].disk = disk;
    }

    /// Waits for a finding of this rule that has all these words.
    async fn await_finding(&self, rule: &str, words: &[&str]) -> Value {
        retry_until_ok(async || {
            let report = self.cluster.doctor("").await;
            let is_match =
                |one: &&Value| one["rule"] == rule && words.iter().all(|word| one.to_string().contains(word));
            report.findings.iter().find(is_match).cloned().ok_or(report)
        })
        .await
    }

    async fn await_any_finding(&self, words: &[&str]) -> Value {
        retry_until_ok(async || {
            let report = self.cluster.doctor("").await;
            let is_match = |one: &&Value| words.iter().all(|word| one.to_string().contains(word));
            report.findings.iter().find(is_match).cloned().ok_or(report)
        })
        .await
    }

    /// Runs the commands of a finding, including the commented-out last resort.
    async fn follow_advice(&mut self, finding: &Value) {
        let commands = finding["commands"].as_array().unwrap();
        assert!(!commands.is_empty(), "{finding}");
        for command in commands {
            let line = command.as_str().unwrap().trim_start_matches("# ");
            if let Some(line) = line.strip_prefix("mqadmin ") {
                self.cluster.run(line).await;
                continue;
            }
            // This last resort is only for replicas that cannot be started.
            if line.starts_with("mqbroker -c CONFIGURATION_OF_") {
                continue;
            }
            let number: usize = text(finding, "advice").split_once("stop n").unwrap().1[..1].parse().unwrap();
            let stops_all = text(finding, "advice").contains("stop the other replicas");
            let stopped =
                Vec::from_iter(self.running.keys().copied().filter(|one| stops_all || *one == number));
            self.stop(&stopped).await;
            if line.starts_with("mv /store/* ") {
                self.params[number].disk = Arc::new(MemDisk::new());
            } else {
                let flags = line.strip_prefix(&format!(
                    "on 127.0.0.1: mqbroker -c {number} --beginNewGroup --brokerName broker-a"
                ));
                assert_matches!(flags, Some("" | " --salvage"), "{line}");
                let options = RecoveryOptions { salvage: flags != Some(""), ..RecoveryOptions::default() };
                force_recovery(&self.params[number], options).await.unwrap();
            }
            self.start(&[number]);
        }
    }

    /// Waits until the group accepts sends, and returns the acknowledged messages that it has lost.
    async fn lost_messages(&self) -> Vec<usize> {
        self.succeed("sendMessage -t orders -p after-the-recovery").await;
        let stored = self.succeed("printMsg -t orders").await;
        assert!(stored.contains("after-the-recovery"), "{stored}");
        (0..self.acknowledged.len()).filter(|number| !stored.contains(&body(*number))).collect()
    }

    /// Follows the advice, and asserts that exactly the `corrupted` messages and those after the announced entry are
    /// lost. Returns the latter.
    async fn recover(&mut self, finding: &Value, corrupted: &[usize]) -> Vec<usize> {
        let loss = text(finding, "advice").rsplit_once("That loses").unwrap().1;
        assert_eq!(loss.contains("corrupt entries"), !corrupted.is_empty(), "{finding}");
        let last_retained: u64 =
            loss.split_once("after entry ").unwrap().1.split_once(',').unwrap().0.parse().unwrap();
        let later = Vec::from_iter(
            (0..self.acknowledged.len()).filter(|number| self.acknowledged[*number] > last_retained),
        );
        self.follow_advice(finding).await;
        assert_eq!(self.lost_messages().await, [corrupted, &later[..]].concat(), "{finding}");
        later
    }

    /// Stops a replica, returns the error with which `--beginNewGroup` refuses it, and restarts it.
    async fn recovery_refusal(&mut self, number: usize) -> String {
        self.stop(&[number]).await;
        let refused = force_recovery(&self.params[number], RecoveryOptions::default()).await.unwrap_err();
        self.start(&[number]);
        refused.to_string()
    }

    /// Waits until `raftStatus` of this replica reports a need for an operator and contains `words`.
    async fn await_status(&self, number: usize, words: &str) {
        retry_until_ok(async || {
            let (_, out) = self.cluster.mqadmin(&format!("raftStatus -b {}", self.address(number))).await;
            if out.contains("#Needs") && out.contains(words) { Ok(()) } else { Err(out) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_replicas_that_return_from_a_power_cut_are_trusted() {
    let mut group = GroupFixture::serving().await;
    for number in [0, 1] {
        let (disk, boot_id) = (group.copy_disk(number), Path::new("/proc/sys/kernel/random/boot_id"));
        disk.create_dir_all(boot_id.parent().unwrap()).unwrap();
        disk::replace_file(&*disk, boot_id, b"the next boot").unwrap();
        group.params[number].disk = disk;
    }
    group.stop(&ALL_REPLICAS).await;
    group.start(&[0, 1]);
    group.await_status(1, "mqadmin trustReplica").await;
    let refusal = group.recovery_refusal(0).await;
    assert!(refusal.contains(&format!("mqadmin trustReplica -b {}", group.address(0))), "{refusal}");
    group.await_status(0, "mqadmin trustReplica").await;
    let finding = group.await_finding("no-quorum", &["2 of 3", "start n2"]).await;
    assert!(group.recover(&finding, &[]).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_waits_for_a_repair_is_salvaged_and_its_lagging_peer_does_not_take_over() {
    let group = GroupFixture::with_n1_behind().await;
    group.remove_checkpoints(0);
    salvage_with_lagging_peer(group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_replicate_a_corrupt_entry_is_salvaged() {
    salvage_with_lagging_peer(GroupFixture::with_n1_behind().await).await;
}

async fn salvage_with_lagging_peer(mut group: GroupFixture) {
    group.corrupt(0, 4);
    group.start(&[0, 1]);
    for number in [0, 1] {
        group.await_status(number, "mqbroker -c 0 --beginNewGroup --brokerName broker-a --salvage").await;
    }
    let refusal = group.recovery_refusal(1).await;
    assert!(refusal.contains("n0 runs and waits for a repair") && refusal.contains("--salvage"), "{refusal}");
    group.await_status(1, "--salvage").await;
    let finding = group.await_finding("no-quorum", &["2 of 3", "n0 runs and waits for a repair"]).await;
    assert!(group.recover(&finding, &[4]).await.is_empty());

    group.await_finding("too-few-voters", &["has 1 voter"]).await;
    let finding = group.await_finding("replica-needs-operator", &["n1 is retired"]).await;
    group.follow_advice(&finding).await;
    group.await_finding("too-few-voters", &["has 2 voters"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_replica_in_no_route_is_found_and_loses_nothing_when_a_peer_starts() {
    let mut group = GroupFixture::with_n1_behind().await;
    group.corrupt(0, 4);
    group.remove_checkpoints(0);
    group.start(&[0]);
    group.await_finding("no-quorum", &["1 of 3", "waits for a repair", "start n1 and n2"]).await;
    assert!(!format!("{:?}", group.cluster.doctor("").await).contains("forgetBroker"));
    group.start(&[2]);
    assert!(group.lost_messages().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_that_is_corrupt_on_every_replica_is_discarded() {
    let mut group = GroupFixture::serving().await;
    group.stop(&ALL_REPLICAS).await;
    for number in ALL_REPLICAS {
        group.corrupt(number, 1);
        group.remove_checkpoints(number);
    }
    group.start(&ALL_REPLICAS);
    let finding = group.await_finding("no-quorum", &["3 of 3", "--salvage"]).await;
    assert!(group.recover(&finding, &[1]).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_takes_over_and_loses_what_was_announced() {
    let mut group = GroupFixture::with_n1_behind().await;
    group.start(&[1]);
    let finding = group.await_finding("no-quorum", &["1 of 3", "start n0 and n2"]).await;
    assert!(!finding.to_string().contains("forgetBroker"), "{finding}");
    assert_eq!(group.recover(&finding, &[]).await, [3, 4, 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_two_emptied_replicas_the_one_with_its_store_takes_over() {
    let mut group = GroupFixture::with_n1_behind().await;
    group.params[..2].iter_mut().for_each(|start| start.disk = Arc::new(MemDisk::new()));
    group.start(&ALL_REPLICAS);
    let finding = group.await_finding("no-quorum", &["restart n0 and n1 with the right volume"]).await;
    assert!(group.recover(&finding, &[]).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn old_copies_of_the_disks_serve_without_what_the_name_server_saw() {
    for (returning, command) in [(&ALL_REPLICAS[..], "forgetBroker"), (&ALL_REPLICAS[..2], "trustReplica")] {
        let mut group = GroupFixture::serving().await;
        group.stop(&ALL_REPLICAS).await;
        let copies = ALL_REPLICAS.map(|number| group.copy_disk(number));
        group.start(&ALL_REPLICAS);
        group.send(3).await;
        group.stop(&ALL_REPLICAS).await;
        for (start, copy) in group.params.iter_mut().zip(copies) {
            start.disk = copy;
            start.config.store.flush_disk_type = config::FlushDiskType::SyncFlush;
        }
        group.start(returning);
        let finding =
            group.await_finding("no-quorum", &["the name servers saw the group commit", command]).await;
        assert_eq!(group.recover(&finding, &[]).await, [3, 4, 5]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_a_drill_has_superseded_gets_its_name_back() {
    let mut group = GroupFixture::serving().await;
    group.stop(&ALL_REPLICAS).await;
    force_recovery(&group.params[2], RecoveryOptions::default()).await.unwrap();
    group.start(&[2]);
    assert!(group.lost_messages().await.is_empty());
    group.stop(&[2]).await;
    group.start(&[0, 1]);
    let finding = group.await_finding("no-quorum", &["2 of 3", "was a drill"]).await;
    group.follow_advice(&finding).await;
    assert!(group.lost_messages().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_asks_for_its_peers_and_for_one_broker_name() {
    let mut group = GroupFixture::new();
    group.start(&[0]);
    let finding =
        group.await_finding("no-quorum", &["1 of 3", "not bootstrapped yet", "start n1 and n2"]).await;
    assert!(!finding.to_string().contains("beginNewGroup"), "{finding}");
    let correct = group.params[1].config.clone();
    group.params[1].config.broker.broker_name = "broker-b".to_owned();
    group.start(&[1]);
    group.await_finding("no-quorum", &["give all replicas the same brokerName"]).await;
    group.await_status(1, "has a different brokerName").await;
    group.stop(&[1]).await;
    group.params[1] = StartParams { disk: Arc::new(MemDisk::new()), ..StartParams::new(correct) };
    group.start(&[1, 2]);
    group.succeed(&format!("updateTopic -b {} -t orders", group.address(0))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_without_the_first_segment_discard_its_messages() {
    let mut group = GroupFixture::serving().await;
    group.succeed(&format!("updateTopic -b {} -t filler", group.address(0))).await;
    let client = group.cluster.client("producer");
    let config = ProducerConfig { compress_bytes_min: usize::MAX, ..ProducerConfig::new("shop") };
    let producer = Producer::start(&client, config).unwrap();
    for _ in 0..7 {
        retry_until_ok(async || producer.send(Message::new("filler", vec![b'x'; 1 << 20])).await).await;
    }
    client.stop().await;
    group.send(3).await;
    group.stop(&ALL_REPLICAS).await;
    group.params.iter().for_each(|start| start.disk.remove(Path::new(FIRST_SEGMENT)).unwrap());
    group.start(&[0, 1]);
    let finding = group.await_finding("no-quorum", &["That loses all messages in the oldest segments"]).await;
    group.follow_advice(&finding).await;
    assert_eq!(group.lost_messages().await, [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_its_group_does_not_know_is_added() {
    let mut group = GroupFixture::new();
    let peers = &mut group.params[0].config.raft.peers;
    peers.truncate(peers.find(';').unwrap());
    group.start(&[0]);
    group.succeed(&format!("updateTopic -b {} -t orders", group.address(0))).await;
    group.start(&[1]);
    let finding = group.await_finding("replica-needs-operator", &["n1 is not a member"]).await;
    group.follow_advice(&finding).await;
    group.succeed(&format!("waitForReplica -b {}", group.address(1))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_on_every_replica_is_discarded_whether_or_not_startup_detects_it() {
    let mut group = GroupFixture::serving().await;
    group.stop(&ALL_REPLICAS).await;
    ALL_REPLICAS.into_iter().for_each(|number| group.corrupt(number, 1));
    group.start(&ALL_REPLICAS);
    for number in ALL_REPLICAS {
        group.await_status(number, "--salvage").await;
    }
    // Accept any rule: the group usually serves, but a replica that must reapply the entry fails to start.
    let finding = group.await_any_finding(&["--salvage"]).await;
    group.follow_advice(&finding).await;
    assert_eq!(group.lost_messages().await, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_do_not_reach_each_other_discard_nothing() {
    let mut group = GroupFixture::new();
    let correct = group.params.clone();
    // First as a new group, then with messages.
    for _ in 0..2 {
        for (own, start) in group.params.iter_mut().enumerate() {
            let mut peers =
                ALL_REPLICAS.map(|number| format!("n{number}-127.0.0.1:{}", crate::ports::free_port()));
            peers[own] = start.config.raft.peers.split(';').nth(own).unwrap().to_owned();
            start.config.raft.peers = peers.join(";");
        }
        group.start(&ALL_REPLICAS);
        let finding =
            group.await_finding("no-quorum", &["3 of 3", "cannot reach each other", "Raft ports"]).await;
        assert!(!text(&finding, "advice").contains("Only if"), "{finding}");
        group.stop(&ALL_REPLICAS).await;
        group.params.clone_from(&correct);
        group.start(&ALL_REPLICAS);
        group.succeed(&format!("updateTopic -b {} -t orders -r 1 -w 1", group.address(0))).await;
        group.send(1).await;
        assert!(group.lost_messages().await.is_empty());
        group.stop(&ALL_REPLICAS).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_names_the_setting_in_which_its_running_replicas_differ() {
    let mut group = GroupFixture::new();
    let correct = group.params.clone();
    for number in [1, 2] {
        group.params[number].config.raft.group = format!("group-{number}");
    }
    group.start(&ALL_REPLICAS);
    group
        .await_finding("no-quorum", &["3 of 3", "give all replicas the same brokerName or dLegerGroup"])
        .await;
    group.stop(&[1, 2]).await;
    group.params = correct;
    group.start(&[1, 2]);
    group.succeed(&format!("updateTopic -b {} -t orders", group.address(0))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_replicas_get_a_known_name_and_the_former_group_gets_it_back() {
    let mut group = GroupFixture::serving().await;
    group.stop(&ALL_REPLICAS).await;
    group.add_replicas();
    group.start(&[3, 4]);
    let finding = group
        .await_finding("no-quorum", &["2 of 3", "the right volume", "That loses all its messages"])
        .await;
    group.follow_advice(&finding).await;
    group.succeed(&format!("updateTopic -b {} -t orders", group.address(3))).await;
    assert_eq!(group.lost_messages().await, [0, 1, 2]);

    // The former group needs a command only if it was refused while the new one was running.
    group.start(&ALL_REPLICAS);
    group.await_finding("registration-conflict", &["a second Raft group"]).await;
    group.succeed(&format!("updateTopic -b {} -t registered-afterwards", group.address(3))).await;
    group.succeed("topicRoute -t registered-afterwards").await;
    group.stop(&[3, 4]).await;
    let finding = group.await_any_finding(&["this one should own the name"]).await;
    group.follow_advice(&finding).await;
    assert!(group.lost_messages().await.is_empty());
    // With this patience, the doctor still reports the past refusals.
    group.cluster.patience = 20;
    assert_eq!(group.await_finding("registration-conflict", &["was last refused"]).await["severity"], "note");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_replica_joins_again() {
    let mut group = GroupFixture::serving().await;
    group.stop(&[2]).await;
    group.succeed(&format!("removeReplica -b {} -i n2", group.address(0))).await;
    group.start(&[2]);
    let finding = group.await_finding("replica-needs-operator", &["n2 was removed"]).await;
    group.follow_advice(&finding).await;
    group.succeed(&format!("waitForReplica -b {}", group.address(2))).await;
    assert!(group.lost_messages().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_messages_of_its_own_joins_without_them() {
    let mut group = GroupFixture::new();
    let classic = StartParams {
        disk: Arc::clone(&group.params[2].disk),
        ..group.cluster.start_params("broker-a", &[])
    };
    let classic = Broker::start(classic).await.unwrap();
    group.succeed(&format!("updateTopic -b {} -t own", classic.local_addr())).await;
    group.succeed("sendMessage -t own -p mine").await;
    classic.stop().await.unwrap();
    group.start(&[0, 1]);
    group.succeed(&format!("updateTopic -b {} -t orders", group.address(0))).await;
    group.start(&[2]);
    let finding = group.await_finding("replica-needs-operator", &["messages of its own"]).await;
    group.await_finding("replica-down", &["it runs"]).await;
    group.follow_advice(&finding).await;
    group.succeed(&format!("waitForReplica -b {}", group.address(2))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_takes_over_when_the_voters_are_gone() {
    let mut group = GroupFixture::serving().await;
    group.stop(&[2]).await;
    group.succeed(&format!("updateReplica -b {} -i n2 --standby true", group.address(0))).await;
    group.start(&[2]);
    group.send(3).await;
    group.stop(&[0, 1]).await;
    let finding = group.await_finding("no-quorum", &["start n0 and n1", "stop n2"]).await;
    assert!(group.recover(&finding, &[]).await.is_empty());
}

#[test]
fn a_store_is_moved_away_and_its_volume_stays_in_place() {
    let machine = tempfile::tempdir().unwrap();
    let [volume, store] = ["volume", "the store"].map(|name| machine.path().join(name));
    std::fs::create_dir(&volume).unwrap();
    std::os::unix::fs::symlink(&volume, &store).unwrap();
    let own = ReplicaFacts {
        membership: MembershipStatus::Retired,
        options: Some(Vec::new()),
        directories: vec![store.display().to_string()],
        ..ReplicaFacts::default()
    };
    let line = diagnose(&GroupView { own, others: Vec::new() }).unwrap().step.commands.remove(0).line;
    for moved in 1..=2 {
        std::fs::write(volume.join("checkpoint"), "").unwrap();
        assert!(std::process::Command::new("sh").args(["-c", &line]).status().unwrap().success(), "{line}");
        assert_eq!(store.read_dir().unwrap().count(), 0);
        let siblings = machine.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(siblings.filter(|path| path.join("checkpoint").exists()).count(), moved);
    }
}
