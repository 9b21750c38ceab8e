//! Three-replica Raft groups that earlier releases wrote must open intact. `tests/stores/README.md` describes their
//! content.

use std::path::Path;
use std::time::Duration;

use bucket::Bucket;
use disk::Disk;
use doubles::MemoryBucket;
use doubles::{MemDisk, sample};
use protocol::RequestCode;
use protocol::header::{EndTransactionRequestHeader, QueryMessageRequestHeader};
use protocol::sys_flag::TRANSACTION_COMMIT;

use crate::auth::{AUTH_KEYS, try_send};
use crate::pop_support::sleep_for;
use crate::simulated::START_MS;
use crate::support::{Client, Message, parse_messages, wait_until, wait_until_async};
use crate::test_cluster::TestCluster;
use crate::unpack::unpack;

const SEGMENT_BYTES: u64 = 5_246_976;
/// Each segment has a large message and six orders.
const SEGMENTS: i64 = 4;
const MINUTE_MS: i64 = 60_000;
/// The boot id of the machine that wrote `VERSION_1` and `VERSION_4`.
const BOOT_ID: &[u8] = b"821ed208-2529-414e-bed1-049b25b59cf4";

/// The stores of a stopped group.
pub struct StoredGroup {
    replicas: [&'static [u8]; 3],
    bucket: Option<&'static [u8]>,
    /// The stop time that `write.py` printed.
    stopped_ms: i64,
    /// The first segment whose messages the group still has: in the bucket, or on a majority of the disks.
    first_segment: i64,
    /// The boot id of the machine that wrote the stores. A killed replica treats a different id as a power cut, and
    /// then needs all members for an election.
    boot_id: &'static [u8],
    has_users: bool,
}

/// A group whose replicas' logs start at segments 0, 1 and 2.
pub const VERSION_1: StoredGroup = StoredGroup {
    replicas: [
        include_bytes!("../stores/group-version1/n0"),
        include_bytes!("../stores/group-version1/n1"),
        include_bytes!("../stores/group-version1/n2"),
    ],
    bucket: None,
    stopped_ms: 1_799_121_954_261,
    first_segment: 1,
    boot_id: BOOT_ID,
    has_users: false,
};

/// A group whose first segment is only in the bucket.
pub const VERSION_4: StoredGroup = StoredGroup {
    replicas: [
        include_bytes!("../stores/group-version4/n0"),
        include_bytes!("../stores/group-version4/n1"),
        include_bytes!("../stores/group-version4/n2"),
    ],
    bucket: Some(include_bytes!("../stores/group-version4/bucket")),
    stopped_ms: 1_799_122_344_414,
    first_segment: 0,
    boot_id: BOOT_ID,
    has_users: false,
};

/// A group written by release 0.10.0, whose replicas did not authenticate each other.
pub const VERSION_7: StoredGroup = StoredGroup {
    replicas: [
        include_bytes!("../stores/group-version7/n0"),
        include_bytes!("../stores/group-version7/n1"),
        include_bytes!("../stores/group-version7/n2"),
    ],
    bucket: None,
    stopped_ms: 1_799_404_948_892,
    first_segment: 0,
    boot_id: b"1938e89f-7b21-4e9c-a9bf-60b1bf8dde36",
    has_users: true,
};

impl StoredGroup {
    /// Simulated machines with these stores, a minute after the group stopped. No replica runs yet.
    pub async fn unpacked(&self) -> TestCluster {
        let mut cluster = TestCluster::unstarted(&[
            ("mappedFileSizeCommitLog", "5246976"),
            ("mappedFileSizeConsumeQueue", "2000"),
        ]);
        for (number, store) in self.replicas.iter().enumerate() {
            cluster.set_clock_forward(number, self.stopped_ms + MINUTE_MS - START_MS);
            unpack(store, cluster.disk(number), &cluster.root(number));
            let random = Path::new("/proc/sys/kernel/random");
            cluster.disk(number).create_dir_all(random).expect("made");
            disk::replace_file(cluster.disk(number), &random.join("boot_id"), self.boot_id).expect("written");
        }
        if self.has_users {
            AUTH_KEYS.into_iter().for_each(|(key, value)| cluster.set_config(key, value));
            // The helpers' status and leadership transfer requests are unsigned.
            cluster.set_config("authenticationWhitelist", "10101,10104");
            cluster.set_config("authorizationWhitelist", "10101,10104");
        }
        if let Some(packed) = self.bucket {
            cluster.set_config("messageStorePlugIn", "org.apache.rocketmq.tieredstore.TieredMessageStore");
            cluster.set_config("objectStoreEndpoint", "memory");
            cluster.set_config("tieredStoreFileReservedTime", "8760");
            cluster.bucket = Some(bucket_with(packed).await);
        }
        cluster
    }

    /// Waits for a serving leader and checks all stored content. Can be repeated, because it changes nothing that it
    /// checks.
    pub async fn assert_intact(&self, cluster: &TestCluster) {
        let leader = serving_leader(cluster).await;
        let client = admin(cluster, leader);
        let parts = cluster.replica(leader).broker.parts();
        for (topic, queues) in [("Orders", 3), ("Notes", 1), ("Large", 1), ("Timers", 1)] {
            assert_eq!(parts.metadata.topics.get(topic).map(|topic| topic.queues()), Some(queues), "{topic}");
        }
        for (group, retries) in [("Billing", 7), ("Audit", 3), ("Late", 5)] {
            let config = parts.metadata.groups.read().get(group).map(|group| group.config.retry_max_times);
            assert_eq!(config, Some(retries), "{group}");
        }
        for queue in 0..3 {
            let written =
                (self.first_segment * 2..SEGMENTS * 2).map(|at| format!("order {}", at * 3 + queue));
            let orders = bodies(&client, "Orders", queue as i32, self.first_segment * 2).await;
            assert_eq!(orders, Vec::from_iter(written), "n{leader} leads");
            assert_eq!(parts.metadata.offsets.get("Billing", "Orders", queue as u32), Some(2 + queue));
        }
        assert_eq!(parts.metadata.offsets.get("Audit", "Orders", 0), Some(1));
        for segment in self.first_segment..SEGMENTS {
            let large = client.pull_until_found("Reader", "Large", 0, segment).await;
            assert!(
                large.messages[0].body == segment.to_string().repeat(3_000_000),
                "large message {segment}"
            );
            let number = segment * 6;
            assert_eq!(order_by_key(&client, &format!("key-{number}")).await, [format!("order {number}")]);
        }
        assert_eq!(bodies(&client, "Notes", 0, 0).await, ["committed", "last"]);
        assert_eq!(bodies(&client, "Timers", 0, 0).await, ["delivered"]);
        assert_eq!(parts.transaction.table.open_count(), 3);
        if self.has_users {
            let shop = cluster.signed_client(leader, "shop", "shop-secret");
            assert_eq!([try_send(&shop, "Shop").await.0, try_send(&shop, "Notes").await.0], [0, 16]);
        }
    }

    /// Runs `assert_intact` with each replica as the leader, and then delivers the pending messages.
    pub async fn assert_intact_on_each_replica(&self, cluster: &TestCluster) {
        for number in 0..3 {
            let store = &cluster.replica(number).broker.parts().store;
            wait_until("the replica has the second segment", || store.commit_log_min() <= SEGMENT_BYTES)
                .await;
            cluster.transfer_leader_to(number).await;
            self.assert_intact(cluster).await;
        }
        assert_pending_messages_arrive(cluster).await;
    }
}

/// A client of the administrator. A group without users ignores its signatures.
pub fn admin(cluster: &TestCluster, number: usize) -> Client {
    cluster.signed_client(number, "admin", "admin-secret")
}

/// Commits the open transactions, and lets the timers and the delayed messages become due. Each message arrives once.
pub async fn assert_pending_messages_arrive(cluster: &TestCluster) {
    let client = admin(cluster, serving_leader(cluster).await);
    let half_messages = messages(&client, "RMQ_SYS_TRANS_HALF_TOPIC", 0, 0).await;
    for (offset, half) in (0..).zip(&half_messages).filter(|(_, half)| half.body.starts_with("open")) {
        let header = EndTransactionRequestHeader {
            producer_group: "PG".into(),
            tran_state_table_offset: offset,
            commit_log_offset: half.physical_offset as i64,
            commit_or_rollback: TRANSACTION_COMMIT,
            msg_id: "ignored".into(),
            ..EndTransactionRequestHeader::default()
        };
        let response = client.call_with(RequestCode::EndTransaction, &header).await;
        assert_eq!(response.code, 0, "{}: {:?}", half.body, response.remark);
    }
    for number in 0..3 {
        cluster.set_clock_forward(number, 180 * MINUTE_MS);
    }
    wait_until_async("the messages are due", async || bodies(&client, "Timers", 0, 0).await.len() >= 7).await;
    // A second delivery would arrive in this time.
    sleep_for(Duration::from_secs(10)).await;
    let mut delivered = bodies(&client, "Timers", 0, 1).await;
    delivered.sort();
    assert_eq!(delivered, ["delayed 1", "delayed 2", "delayed 3", "timer 1", "timer 2", "timer 3"]);
    assert_eq!(bodies(&client, "Notes", 0, 0).await, ["committed", "last", "open 1", "open 2", "open 3"]);
}

async fn bucket_with(packed: &[u8]) -> MemoryBucket {
    let files = MemDisk::new();
    let root = Path::new("/bucket");
    unpack(packed, &files, root);
    let bucket = MemoryBucket::default();
    for directory in files.list(root).expect("readable") {
        for file in files.list(&root.join(&directory.name)).expect("readable") {
            let key = format!("{}/{}", directory.name, file.name);
            let bytes = disk::read_file(&files, &root.join(&key)).expect("readable").expect("it is there");
            bucket.put(&key, bytes.into()).await.expect("stored");
        }
    }
    bucket
}

/// Waits until a leader serves pulls. One with an incomplete log first fetches the rest, or transfers leadership.
async fn serving_leader(cluster: &TestCluster) -> usize {
    let mut leader = 0;
    wait_until_async("a leader serves", async || {
        leader = cluster.leader().await;
        admin(cluster, leader).pull("Reader", "Notes", 0, 0).await.code == 0
    })
    .await;
    leader
}

/// The messages of a queue from `offset` to its end.
async fn messages(client: &Client, topic: &str, queue: i32, mut offset: i64) -> Vec<Message> {
    let mut messages = Vec::new();
    loop {
        let pulled = client.pull("Reader", topic, queue, offset).await;
        if pulled.code != 0 {
            assert_eq!(offset, pulled.max, "{topic}, queue {queue}: {pulled:?}");
            return messages;
        }
        messages.extend(pulled.messages);
        offset = pulled.next;
    }
}

async fn bodies(client: &Client, topic: &str, queue: i32, offset: i64) -> Vec<String> {
    messages(client, topic, queue, offset).await.into_iter().map(|message| message.body).collect()
}

async fn order_by_key(client: &Client, key: &str) -> Vec<String> {
    let header = QueryMessageRequestHeader {
        topic: "Orders".into(),
        key: key.into(),
        max_num: 32,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    let response = client.call_with(RequestCode::QueryMessage, &header).await;
    parse_messages(&response.body).into_iter().map(|message| message.body).collect()
}

async fn assert_opens_intact(stored: &StoredGroup) {
    let cluster = stored.unpacked().await.start_all().await;
    stored.assert_intact(&cluster).await;
    stored.assert_intact_on_each_replica(&cluster).await;
    cluster.stop().await;
}

async fn assert_opens_intact_without(stored: &StoredGroup, absent: usize) {
    let mut cluster = stored.unpacked().await;
    for number in (0..3).filter(|number| *number != absent) {
        cluster.start_replica(number).await;
    }
    stored.assert_intact(&cluster).await;
    admin(&cluster, cluster.leader().await).send("Meanwhile", 0, "without one replica", "").await;
    // The group's retention runs several times before the replica returns.
    sleep_for(Duration::from_secs(30)).await;
    stored.assert_intact(&cluster).await;

    cluster.start_replica(absent).await;
    stored.assert_intact_on_each_replica(&cluster).await;
    cluster.transfer_leader_to(absent).await;
    assert_eq!(bodies(&admin(&cluster, absent), "Meanwhile", 0, 0).await, ["without one replica"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_1_whose_logs_start_at_different_segments_opens_intact() {
    assert_opens_intact(&VERSION_1).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_1_opens_intact_without_the_replica_that_has_deleted_nothing() {
    assert_opens_intact_without(&VERSION_1, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_1_opens_intact_without_its_last_leader() {
    assert_opens_intact_without(&VERSION_1, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_1_opens_intact_without_the_replica_that_has_deleted_most() {
    assert_opens_intact_without(&VERSION_1, 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_4_with_objects_in_a_bucket_opens_intact() {
    assert_opens_intact(&VERSION_4).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_4_opens_intact_without_any_one_of_its_replicas() {
    for absent in sample(3, 0..3) {
        assert_opens_intact_without(&VERSION_4, absent).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_7_with_users_opens_intact() {
    assert_opens_intact(&VERSION_7).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_version_7_with_users_opens_intact_without_any_one_of_its_replicas() {
    for absent in sample(3, 0..3) {
        assert_opens_intact_without(&VERSION_7, absent).await;
    }
}
