//! `mqbroker restore`: a broker that has lost all its disks resumes from its bucket.

use std::assert_matches;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use broker::{
    Broker, BrokerError, Config, RestoreError, StartParams, UnservableStore, restore_store, run_command,
};
use bucket::Bucket;
use daemon::Properties;
use disk::{Disk, RealDisk};
use doubles::{MemDisk, sample};
use protocol::header::EndTransactionRequestHeader;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tempfile::TempDir;

use crate::lite_groups;
use crate::members::voter_count;
use crate::support::{
    Client, PairingNameServer, TestBroker, properties, send_header, start, start_in, stop, wait_until,
    wait_until_async,
};
use crate::test_cluster::{SMALL_FILES, TestCluster};
use crate::tiered_deletion::take_over;

const SEGMENT_BYTES: u64 = 6 << 20;
/// Two messages of this size do not fit into a segment.
const LARGE_BYTES: usize = 3_500_000;

type Keys = Vec<(&'static str, &'static str)>;

/// The config keys of a broker whose bucket is this directory.
pub fn tiered_keys(directory: &Path) -> Keys {
    vec![
        ("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore"),
        ("tieredBackendServiceProvider", "org.apache.rocketmq.tieredstore.provider.PosixFileSegment"),
        ("tieredStoreFilePath", directory.display().to_string().leak()),
    ]
}

/// A bucket, and its broker's config keys.
struct BucketFixture {
    directory: TempDir,
    keys: Keys,
    bucket: Arc<dyn Bucket>,
}

impl BucketFixture {
    fn new() -> Self {
        let directory = TempDir::new().expect("a directory");
        let keys = [&SMALL_FILES[..], &lite_groups::LMQ_ENABLED, &tiered_keys(directory.path())].concat();
        let settings = start_params(&directory, &keys).config.bucket_settings().expect("it is configured");
        Self { bucket: bucket::open(&settings, Arc::new(RealDisk)).expect("opened"), directory, keys }
    }

    /// The bucket of a master that is lost.
    async fn from_lost_master() -> Self {
        let fixture = Self::new();
        let node = start(&fixture.keys_with("tieredStorageLevel", "DISABLE")).await;
        fixture.fill(&node.client()).await;
        node.stop().await;
        fixture
    }

    fn keys_with(&self, key: &'static str, value: &'static str) -> Keys {
        [&self.keys[..], &[(key, value)]].concat()
    }

    /// Uploads one segment, with metadata whose consumer offsets lie beyond it. The broker must start with uploads
    /// disabled.
    async fn fill(&self, client: &Client) {
        lite_groups::create(client, &[]).await;
        lite_groups::subscribe(client, "x", &["a"]).await;
        lite_groups::send(client, &["a0", "b0"]).await;
        send(client, 3, "old").await;
        client.send("TopicA", 1, "delayed", "DELAY\u{1}18\u{2}").await;
        commit_transaction(client, "old").await;
        client.send("Large", 0, &"l".repeat(LARGE_BYTES), "").await;
        // The first message of the segment that is lost.
        lite_groups::send(client, &[&"a".repeat(LARGE_BYTES)]).await;
        send(client, 5, "lost").await;
        assert_eq!(lite_groups::consume(client, "x").await.len(), 2);
        lite_groups::subscribe(client, "x", &["b"]).await;
        for (group, offset) in [("Behind", 1), ("Ahead", 8)] {
            client.register_consumer(group, group, "TopicA", "*").await;
            assert_eq!(client.commit(group, "TopicA", 0, offset).await, 0);
            assert_eq!(client.query_offset(group, "TopicA", None).await, (0, Some(offset)));
        }
        let enable = RemotingCommand::request(RequestCode::UpdateBrokerConfig);
        let response = client.call(enable.with_body("tieredStorageLevel=NOT_IN_DISK")).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        self.wait_until_uploaded(SEGMENT_BYTES).await;
    }

    async fn wait_until_uploaded(&self, end: u64) {
        wait_until_async("a manifest names the segment", async || {
            tiered::restore::read(&self.bucket).await.is_ok_and(|restored| restored.log_end == end)
        })
        .await;
    }

    fn content(&self) -> Vec<u8> {
        let mut find = std::process::Command::new("find");
        find.arg(self.directory.path()).args(["-printf", "%p %s %T@\n"]).output().expect("find runs").stdout
    }
}

fn start_params(directory: &TempDir, keys: &[(&str, &str)]) -> StartParams {
    StartParams::new(Config::parse(&properties(directory, keys)).expect("valid").0)
}

async fn send(client: &Client, count: usize, body: &str) {
    for _ in 0..count {
        client.send("TopicA", 0, body, "").await;
    }
}

async fn fill_next_segment(client: &Client) {
    for _ in 0..2 {
        client.send("Large", 0, &"l".repeat(LARGE_BYTES), "").await;
    }
}

async fn commit_transaction(client: &Client, body: &'static str) {
    let mut header = send_header(
        "TopicA",
        2,
        &format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}UNIQ_KEY\u{1}{body}\u{2}"),
    );
    header.sys_flag = sys_flag::TRANSACTION_PREPARED;
    let request = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body);
    let half = crate::support::parse_send_result(&client.call(request).await);
    let end = EndTransactionRequestHeader {
        producer_group: "PG".into(),
        tran_state_table_offset: half.offset,
        commit_log_offset: i64::from_str_radix(&half.id[16..], 16).expect("a position"),
        commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
        msg_id: body.into(),
        ..EndTransactionRequestHeader::default()
    };
    assert_eq!(client.call_with(RequestCode::EndTransaction, &end).await.code, 0);
    wait_until_async("it is committed", async || {
        bodies(client, "TOOLS_CONSUMER", 2, 0).await.last().is_some_and(|last| last == body)
    })
    .await;
}

/// Pulls from this offset to the end of a queue, as clients do.
async fn bodies(client: &Client, group: &str, queue: i32, mut offset: i64) -> Vec<String> {
    let mut bodies = Vec::new();
    loop {
        let pulled = client.pull(group, "TopicA", queue, offset).await;
        if pulled.code == 19 {
            return bodies;
        }
        assert_matches!(pulled.code, 0 | 20 | 21, "{}", pulled.remark);
        offset = pulled.next;
        bodies.extend(pulled.messages.into_iter().map(|message| message.body));
    }
}

/// Runs `mqbroker restore` with these config files, and returns whether it succeeded.
pub async fn restore(files: &[Properties]) -> bool {
    let directory = TempDir::new().expect("a directory");
    let mut arguments = ["mqbroker", "restore"].map(OsString::from).to_vec();
    for (number, file) in files.iter().enumerate() {
        let path = directory.path().join(number.to_string());
        std::fs::write(&path, file.to_text()).expect("written");
        arguments.extend(["-c".into(), path.into()]);
    }
    tokio::task::spawn_blocking(|| run_command(arguments)).await.expect("run") == ExitCode::SUCCESS
}

/// Checks what `BucketFixture::fill` has uploaded, and that no consumer skips a new message.
async fn assert_restored_and_resumes(node: &TestBroker) {
    let (client, parts) = (node.client(), node.broker.parts());
    assert!(parts.metadata.topics.get("TopicA").is_some() && parts.metadata.groups.get("Behind").is_some());
    assert_eq!(client.query_offset("Behind", "TopicA", None).await, (0, Some(1)));
    assert_eq!(client.query_offset("Ahead", "TopicA", None).await, (0, Some(3)));
    assert_eq!(client.send("TopicA", 0, "new", "").await.offset, 3);
    send(&client, 9, "new").await;
    assert_eq!(bodies(&client, "Behind", 0, 0).await, [&["old"; 3][..], &["new"; 10]].concat());
    for running in ["Ahead", "Unknown"] {
        assert_eq!(bodies(&client, running, 0, 8).await, ["new"; 10], "{running}");
    }
    assert_eq!(client.commit("Ahead", "TopicA", 0, 12).await, 0);
    commit_transaction(&client, "new").await;
    assert_eq!(bodies(&client, "Behind", 2, 0).await, ["old", "new"]);
    lite_groups::send(&client, &["a1", "b1"]).await;
    let mut lite = Vec::new();
    wait_until_async("the lite group has its messages", async || {
        lite.extend(lite_groups::consume(&client, "x").await);
        lite.len() >= 3
    })
    .await;
    lite.sort_by_key(|body| body.starts_with('b'));
    assert_eq!(lite, ["a1", "b0", "b1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_master_has_what_was_uploaded_and_continues() {
    let fixture = BucketFixture::from_lost_master().await;
    let (directory, before) = (Arc::new(TempDir::new().unwrap()), fixture.content());
    assert!(restore(&[properties(&directory, &fixture.keys)]).await);
    assert_eq!(fixture.content(), before, "the bucket is only read");
    start_in(&directory, &fixture.keys).await.stop().await;
    let node = start_in(&directory, &fixture.keys).await;
    assert_restored_and_resumes(&node).await;
    node.stop().await;

    let node = start_in(&directory, &fixture.keys).await;
    let client = node.client();
    assert_eq!(client.pull("Ahead", "TopicA", 0, 12).await.bodies(), ["new"], "what it has committed counts");
    assert_eq!(fixture.content(), before, "a restored broker only reads too");
    take_over(&client).await;
    fill_next_segment(&client).await;
    fixture.wait_until_uploaded(2 * SEGMENT_BYTES).await;
    node.stop().await;

    let directory = Arc::new(TempDir::new().unwrap());
    assert!(restore(&[properties(&directory, &fixture.keys)]).await);
    let node = start_in(&directory, &fixture.keys).await;
    assert_eq!(bodies(&node.client(), "Behind", 0, 0).await, [&["old"; 3][..], &["new"; 10]].concat());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_slave_follows_a_restored_master() {
    let (fixture, directory) = (BucketFixture::from_lost_master().await, Arc::new(TempDir::new().unwrap()));
    let (_name_server, names) = PairingNameServer::listen();
    let keys = [&fixture.keys[..], &[("namesrvAddr", names.as_str())]].concat();
    assert!(restore(&[properties(&directory, &keys)]).await);
    let master = start_in(&directory, &keys).await;
    let role = [("brokerRole", "SLAVE"), ("brokerId", "1"), ("slaveReadEnable", "true")];
    let slave = start(&[&keys[..], &role].concat()).await;
    let parts = slave.broker.parts();
    wait_until("it has the empty log", || parts.store.applied() > SEGMENT_BYTES).await;
    send(&master.client(), 1, "new").await;
    wait_until("it has the message and the table of objects", || {
        parts.store.max_offset("TopicA", 0) == 4 && parts.store.min_offset("TopicA", 0) == 0
    })
    .await;
    assert_eq!(bodies(&slave.client(), "Behind", 0, 0).await, ["old", "old", "old", "new"]);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_restored_on_one_replica_and_the_empty_ones_copy_it() {
    let fixture = BucketFixture::new();
    let lost =
        TestCluster::unstarted_local(&fixture.keys_with("tieredStorageLevel", "DISABLE")).start_all().await;
    fixture.fill(&lost.client(lost.leader().await)).await;
    lost.stop().await;

    let mut cluster = TestCluster::unstarted_local(&fixture.keys);
    assert!(!restore(&[cluster.properties(1), cluster.properties(2)]).await, "two replicas of one group");
    assert!(restore(&[cluster.properties(1)]).await);
    for number in [1, 0, 2] {
        cluster.start_replica(number).await;
    }
    wait_until("all three are members", || voter_count(&cluster, 1) == 3).await;
    cluster.transfer_leader_to(2).await;
    cluster.stop_replica(2).await;
    cluster.start_replica(2).await;
    cluster.transfer_leader_to(2).await;
    assert_restored_and_resumes(cluster.replica(2)).await;
    cluster.stop_replica(1).await;
    take_over(&cluster.client(cluster.leader().await)).await;
    fill_next_segment(&cluster.client(cluster.leader().await)).await;
    fixture.wait_until_uploaded(2 * SEGMENT_BYTES).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_reads_the_objects_of_its_classic_store_and_continues_its_uploads() {
    let fixture = BucketFixture::from_lost_master().await;
    let mut cluster = TestCluster::unstarted_local(&fixture.keys);
    assert!(restore(&[cluster.properties(0)]).await);
    cluster.start_classic(0).await.stop().await;
    cluster = cluster.start_all().await;
    wait_until("all three are members", || voter_count(&cluster, 0) == 3).await;
    cluster.transfer_leader_to(1).await;
    assert_restored_and_resumes(cluster.replica(1)).await;
    fill_next_segment(&cluster.client(1)).await;
    take_over(&cluster.client(cluster.leader().await)).await;
    fixture.wait_until_uploaded(2 * SEGMENT_BYTES).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_refuses_with_a_reason_and_writes_nothing() {
    let (fixture, directory) = (BucketFixture::from_lost_master().await, TempDir::new().unwrap());
    let restore_error = async |keys: &[(&str, &str)], bucket: &Arc<dyn Bucket>| {
        restore_store(&start_params(&directory, keys), bucket).await.expect_err("refused").to_string()
    };
    let empty = BucketFixture::new();
    assert!(restore_error(&fixture.keys, &empty.bucket).await.contains("has no manifest"));
    let slave = [&fixture.keys[..], &[("brokerRole", "SLAVE"), ("brokerId", "1")]].concat();
    assert!(restore_error(&slave, &fixture.bucket).await.contains("restore the master"));
    let other_size =
        restore_error(&fixture.keys_with("mappedFileSizeCommitLog", "8388608"), &fixture.bucket).await;
    assert!(other_size.contains("set it to 6291456"), "{other_size}");
    let shorter =
        restore_error(&fixture.keys_with("tieredStoreFileReservedTime", "71"), &fixture.bucket).await;
    assert!(shorter.contains("had tieredStoreFileReservedTime=72"), "{shorter}");
    assert!(!restore(&[properties(&directory, &[])]).await, "no object store");
    let log = TempDir::new().unwrap();
    std::fs::write(log.path().join("00000000000000000000"), "kept").unwrap();
    let separate_log = fixture.keys_with("storePathCommitLog", log.path().display().to_string().leak());
    assert!(restore_error(&separate_log, &fixture.bucket).await.contains("change storePathCommitLog"));
    assert!(!directory.path().join("store").exists());

    let report = restore_store(&start_params(&directory, &fixture.keys), &fixture.bucket).await.unwrap();
    for words in ["NOT RESTORED", "stored after 20", "tieredStoreFileReservedTime=72"] {
        assert!(report.contains(words), "{report}");
    }
    assert!(restore_error(&fixture.keys, &fixture.bucket).await.contains("is not empty"));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_power_cut_at_any_step_a_store_is_intact_or_refused_and_can_be_restored_again() {
    let (fixture, directory) = (BucketFixture::from_lost_master().await, Arc::new(TempDir::new().unwrap()));
    let root = directory.path().join("store");
    let params_for = |disk: &MemDisk| StartParams {
        disk: Arc::new(disk.clone()),
        ..start_params(&directory, &fixture.keys)
    };
    let open = async |disk: &MemDisk| {
        let brokers =
            Broker::start_all_with(vec![(params_for(disk), Some(Arc::clone(&fixture.bucket)))]).await;
        brokers.map(|mut brokers| brokers.remove(0))
    };
    let (mut cuts, mut refusals) = (sample(3, 0..), 0);
    let disk = loop {
        let steps = cuts.next().expect("an endless range");
        let disk = MemDisk::new();
        disk.power_off_after(steps);
        let is_finished = restore_store(&params_for(&disk), &fixture.bucket).await.is_ok();
        disk.crash_with(steps);
        if is_finished {
            break disk;
        }
        let is_complete = disk.exists(&root.join("restored"));
        // The lock file is created before the first write, and alone does not count as a store.
        if !is_complete
            && disk.list(&root).is_ok_and(|entries| entries.iter().any(|entry| entry.name != "lock"))
        {
            let error = open(&disk).await.expect_err("half a store");
            assert_matches!(
                error,
                BrokerError::UnservableStore(UnservableStore::Restoring { .. }),
                "{steps}: {error}"
            );
            refusals += 1;
        }
        match restore_store(&params_for(&disk), &fixture.bucket).await {
            Err(RestoreError::NotEmpty { .. }) if is_complete => {}
            again => assert!(again.is_ok() && !is_complete, "{steps}: {again:?}"),
        }
        let broker = open(&disk).await.expect("it starts");
        let store = &broker.parts().store;
        assert_eq!([store.max_offset("TopicA", 0), store.light().len() as u64], [3, 2], "{steps}");
        assert_eq!(broker.parts().metadata.offsets.get("Ahead", "TopicA", 0), Some(3), "{steps}");
        stop(broker).await;
    };
    assert!(refusals >= sample(3, 0..21).count(), "{refusals}");
    let broker = open(&disk).await.expect("it starts");
    let address = broker.local_addr().to_string();
    let node = TestBroker::new(broker, &directory, address, net::Network::Tcp);
    assert_restored_and_resumes(&node).await;
    node.stop().await;
}
