//! Stores that earlier releases wrote must open intact. `tests/stores/README.md` describes their content.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::{UnservableStore, run_command};
use daemon::Properties;
use disk::RealDisk;
use protocol::header::EndTransactionRequestHeader;
use protocol::sys_flag::TRANSACTION_COMMIT;
use protocol::topic::POPPED_MESSAGE_COPIES;
use protocol::{RequestCode, ResponseCode};
use tempfile::TempDir;

use crate::initial_offsets_and_locks::try_lock;
use crate::lite_groups;
use crate::members::voter_count;
use crate::pop_support::{self, INVISIBLE_TIME, POP_ALL, PopParams, acknowledge, pop, sleep_for};
use crate::purges::query_by_key;
use crate::simulated::{MASTER, START_MS, SimWorld};
use crate::support::{
    Client, TestBroker, properties, start_in, stop, try_start_in, wait_until, wait_until_async,
};
use crate::test_cluster::{TestCluster, free_port};
use crate::tiered_restore::{restore, tiered_keys};
use crate::unpack::unpack;

/// The delay level in which the messages wait.
const TWO_HOUR_LEVEL: u32 = 18;
const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";

/// The config keys with which `write.py` made the stores. No message expires, whenever a test runs.
const CLASSIC: [(&str, &str); 3] = [
    ("mappedFileSizeCommitLog", "65536"),
    ("mappedFileSizeConsumeQueue", "2000"),
    ("fileReservedTime", "800000"),
];
const RAFT: [(&str, &str); 3] = [
    ("mappedFileSizeCommitLog", "5246976"),
    ("mappedFileSizeConsumeQueue", "2000"),
    ("fileReservedTime", "800000"),
];

fn directory_with(store: &[u8]) -> Arc<TempDir> {
    let directory = Arc::new(TempDir::new().expect("a directory"));
    unpack(store, &RealDisk, &directory.path().join("store"));
    directory
}

/// The config keys of a single-replica Raft group.
pub fn single_replica_keys(peers: &str) -> Vec<(&str, &str)> {
    let mut keys = RAFT.to_vec();
    keys.extend([("enableDLegerCommitLog", "true"), ("dLegerGroup", "broker-a"), ("dLegerSelfId", "n0")]);
    keys.push(("dLegerPeers", peers));
    keys
}

/// All messages of a queue, in order.
async fn bodies(client: &Client, topic: &str, queue: i32) -> Vec<String> {
    let (mut bodies, mut offset) = (Vec::new(), 0);
    loop {
        let pulled = client.pull("Reader", topic, queue, offset).await;
        if pulled.code != 0 {
            return bodies;
        }
        bodies.extend(pulled.messages.into_iter().map(|message| message.body));
        offset = pulled.next;
    }
}

/// Checks the content that all stores share, and this store's messages in `Notes`.
async fn assert_intact(node: &TestBroker, notes: &[&str], is_raft: bool) {
    let (client, parts) = (node.client(), node.broker.parts());
    wait_until_async("it serves", async || client.pull("Reader", "Orders", 0, 0).await.code == 0).await;
    for (topic, queues) in [("Orders", 3), ("Notes", 1), ("Gone", 1)] {
        assert_eq!(parts.metadata.topics.get(topic).map(|topic| topic.queues()), Some(queues), "{topic}");
    }
    for queue in 0..3 {
        let orders = bodies(&client, "Orders", queue).await;
        let written = (0..30).map(|at| format!("order {} {}", at * 3 + queue, ".".repeat(800)));
        assert_eq!(orders, written.collect::<Vec<_>>());
        assert_eq!(
            parts.metadata.offsets.get("Billing", "Orders", queue as u32),
            Some(10 + i64::from(queue))
        );
    }
    assert_eq!(bodies(&client, "Gone", 0).await, ["here again"]);
    assert_eq!(parts.metadata.offsets.get("Audit", "Notes", 0), Some(2));
    let mut groups = vec![("Billing", 7), ("Audit", 3)];
    if is_raft {
        groups.push(("Late", 5));
        for (number, body) in ["0", "1"].into_iter().enumerate() {
            let large = client.pull("Reader", "Large", 0, number as i64).await;
            assert!(large.messages[0].body == body.repeat(3_000_000), "large message {number}");
        }
    }
    for (group, retries) in groups {
        let config = parts.metadata.groups.read().get(group).map(|group| group.config.retry_max_times);
        assert_eq!(config, Some(retries), "{group}");
    }
    assert_eq!(parts.store.max_offset(SCHEDULE_TOPIC, TWO_HOUR_LEVEL - 1), 2);
    let delivered = [notes, &["later 0", "later 1"]].concat();
    wait_until_async("the delayed messages wait, or were delivered once", async || {
        let is_pending = parts.scheduled.delay_progress.get(TWO_HOUR_LEVEL).unwrap_or_default() == 0;
        let found = bodies(&client, "Notes", 0).await;
        found == delivered || is_pending && found == notes
    })
    .await;
}

/// Commits the half message with this queue offset and this position in the log.
async fn commit(client: &Client, offset: usize, position: i64) {
    let header = EndTransactionRequestHeader {
        producer_group: "PG".into(),
        tran_state_table_offset: offset as i64,
        commit_log_offset: position,
        commit_or_rollback: TRANSACTION_COMMIT,
        msg_id: "ignored".into(),
        ..EndTransactionRequestHeader::default()
    };
    assert_eq!(client.call_with(RequestCode::EndTransaction, &header).await.code, 0);
}

/// Commits the store's one open transaction.
async fn commit_open_transaction(node: &TestBroker) {
    let (client, parts) = (node.client(), node.broker.parts());
    assert_eq!(parts.transaction.table.open_count(), 1);
    let half_messages = client.pull("Reader", "RMQ_SYS_TRANS_HALF_TOPIC", 0, 0).await.messages;
    let at = half_messages.iter().position(|half| half.body == "open").expect("the half message");
    commit(&client, at, half_messages[at].physical_offset as i64).await;
    wait_until_async("it is committed", async || {
        bodies(&client, "Notes", 0).await.iter().filter(|body| *body == "open").count() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn classic_stores_of_earlier_releases_open_intact() {
    let first = start_in(&directory_with(include_bytes!("../stores/classic-ae13c78")), &CLASSIC).await;
    assert_intact(&first, &["soon", "last"], false).await;
    first.stop().await;
    for store in
        [include_bytes!("../stores/classic-397374f").as_slice(), include_bytes!("../stores/classic-957c1cbf")]
    {
        let later = start_in(&directory_with(store), &CLASSIC).await;
        assert_intact(&later, &["soon", "committed", "last"], false).await;
        commit_open_transaction(&later).await;
        later.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_checksums_of_properties_opens_intact_and_shows_a_corrupt_property() {
    let node = start_in(&directory_with(include_bytes!("../stores/classic-checksums")), &CLASSIC).await;
    assert_intact(&node, &["soon", "committed", "last"], false).await;
    commit_open_transaction(&node).await;
    let directory = node.stop().await;

    let segment = directory.path().join(format!("store/commitlog/{:020}", 0));
    let mut log = std::fs::read(&segment).expect("a segment");
    let key = log.windows(6).position(|text| text == b"key-3\x02").expect("the key of an order");
    log[key] ^= 1;
    std::fs::write(&segment, log).expect("written");
    let node = start_in(&directory, &CLASSIC).await;
    assert_eq!(
        node.client().pull("Reader", "Orders", 0, 1).await.messages.first().map(|next| &next.body[..7]),
        Some("order 6")
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_stores_of_an_earlier_release_open_intact() {
    let (new, bootstrapped) =
        (include_bytes!("../stores/raft-397374f"), include_bytes!("../stores/founded-397374f"));
    for store in [new.as_slice(), bootstrapped, include_bytes!("../stores/raft-957c1cbf")] {
        let peers = format!("n0-127.0.0.1:{}", free_port());
        let node = start_in(&directory_with(store), &single_replica_keys(&peers)).await;
        assert_intact(&node, &["soon", "committed", "last", "last of all"], true).await;
        commit_open_transaction(&node).await;
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_stores_with_buffered_units_and_a_journal_open_intact() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let notes = ["soon", "committed", "last", "last of all"];
    for (store, keys, is_raft, format) in [
        (include_bytes!("../stores/classic-format2").as_slice(), CLASSIC.to_vec(), false, 2),
        (include_bytes!("../stores/raft-format2"), single_replica_keys(&peers), true, 2),
        (include_bytes!("../stores/raft-format3"), single_replica_keys(&peers), true, 3),
    ] {
        let directory = directory_with(store);
        let file = |name: &str| std::fs::read(directory.path().join("store").join(name));
        assert!(file("queueends").is_ok_and(|ends| ends.starts_with(b"TRIQEND3")));
        assert_eq!(file("config/topics.json.changes").is_ok(), !is_raft);
        assert_eq!(file("raftState.changes").is_ok(), format == 3);
        let node = start_in(&directory, &keys).await;
        assert_eq!(node.broker.parts().metadata.topics.get("Newer").is_some(), format == 3);
        assert_intact(&node, &notes[..3 + usize::from(is_raft)], is_raft).await;
        for number in 0..20 {
            assert_eq!(
                bodies(&node.client(), &format!("Crowd{number}"), 0).await,
                [format!("crowd {number}")]
            );
        }
        wait_until("the last topic is there", || node.broker.parts().metadata.topics.get("Newest").is_some())
            .await;
        commit_open_transaction(&node).await;
        node.stop().await;
        assert!(file("raftState.changes").is_err(), "an orderly stop leaves no journal");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_group_version_2_opens_intact_with_the_settings_of_its_group() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    // The group's retention time overrides that of the file, so a retention check could delete these old messages.
    let keys = [single_replica_keys(&peers), vec![("cleanResourceInterval", "3600000")]].concat();
    let node = start_in(&directory_with(include_bytes!("../stores/raft-format4")), &keys).await;
    assert_eq!(node.broker.parts().config.get().store.file_reserved.0, 720);
    assert_intact(&node, &["soon", "committed", "last", "last of all"], true).await;
    commit_open_transaction(&node).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_light_queues_opens_intact_also_without_their_index() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let stores: [(&[u8], _); 2] = [
        (include_bytes!("../stores/classic-format4"), CLASSIC.to_vec()),
        (include_bytes!("../stores/raft-format6"), single_replica_keys(&peers)),
    ];
    for ((store, keys), has_index) in stores.iter().flat_map(|item| [(item, true), (item, false)]) {
        let directory = directory_with(store);
        if !has_index {
            std::fs::remove_dir_all(directory.path().join("store/light")).unwrap();
        }
        let node = start_in(&directory, &[&keys[..], &lite_groups::LMQ_ENABLED].concat()).await;
        let client = node.client();
        wait_until_async("it serves", async || bodies(&client, "%LMQ%m", 0).await == ["sealed", "unsealed"])
            .await;
        assert_eq!(lite_groups::consume(&client, "x").await, ["a1", "b0"]);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_tiered_storage_opens_intact_also_without_its_cache_and_is_restored_from_its_bucket() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let stores: [(&[u8], _); 4] = [
        (include_bytes!("../stores/classic-format5"), CLASSIC.to_vec()),
        (include_bytes!("../stores/classic-format6"), CLASSIC.to_vec()),
        (include_bytes!("../stores/raft-format9"), single_replica_keys(&peers)),
        (include_bytes!("../stores/raft-format7"), single_replica_keys(&peers)),
    ];
    for ((store, keys), lost) in
        stores.iter().flat_map(|item| ["", "store/tiered", "store"].map(|lost| (item, lost)))
    {
        // Skip these cases for the store with a catalog page, which has thousands of files.
        if store.len() > 100_000 && !lost.is_empty() {
            continue;
        }
        let directory = directory_with(store);
        let bucket = directory.path().join("bucket");
        std::fs::rename(directory.path().join("store/bucket"), &bucket).unwrap();
        let retention = [("tieredStoreFileReservedTime", "800000")];
        let keys = [&keys[..], &lite_groups::LMQ_ENABLED, &tiered_keys(&bucket), &retention].concat();
        if !lost.is_empty() {
            std::fs::remove_dir_all(directory.path().join(lost)).unwrap();
        }
        let is_restored = lost == "store";
        assert!(!is_restored || restore(&[properties(&directory, &keys)]).await);
        let node = start_in(&directory, &keys).await;
        let (client, count) = (node.client(), if is_restored { 30 } else { 31 });
        wait_until_async("it serves", async || {
            client.query_offset("Billing", "Orders", Some(false)).await.1 == Some(7)
        })
        .await;
        assert!(node.broker.parts().store.commit_log_min() > 0);
        for queue in 0..3 {
            let written = (queue..count).step_by(3).map(|number| format!("order {number}"));
            assert_eq!(bodies(&client, "Orders", queue).await, written.collect::<Vec<_>>(), "{lost}");
        }
        assert_eq!(bodies(&client, "%LMQ%m", 0).await, ["uploaded"]);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_has_recorded_the_start_of_its_log_opens_intact_also_without_its_tables() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    for lost in [&[][..], &["store/raftState", "store/raftState.bak"]] {
        let directory = directory_with(include_bytes!("../stores/raft-format8"));
        lost.iter().for_each(|name| std::fs::remove_file(directory.path().join(name)).unwrap());
        let node = start_in(&directory, &single_replica_keys(&peers)).await;
        let client = node.client();
        wait_until_async("it serves", async || {
            client.pull("Reader", "Orders", 0, 1).await.bodies() == ["kept"]
        })
        .await;
        assert_eq!(client.pull("Reader", "Orders", 0, 0).await.next, 1);
        node.stop().await;
    }
}

/// Opens a store before its retry is due, and ten years later. The clock is simulated, so today's date does not matter.
async fn assert_redelivers_moved_retry(store: &[u8], keys: &[(&str, &str)], large_bytes: usize) {
    /// When `write.py` popped the message and made it invisible for ten minutes.
    const POPPED_MS: i64 = 1_798_714_474_000;
    const MINUTE_MS: i64 = 60_000;
    let params = PopParams { group: "Billing", topic: "Orders", ..POP_ALL };
    for minutes in [1, 10 * 365 * 24 * 60] {
        let world = SimWorld::new();
        world.runtime.set_wall_clock_forward(POPPED_MS + minutes * MINUTE_MS - START_MS);
        unpack(store, &*world.disk, Path::new("/store"));
        let broker = world.start(keys).await;
        let (client, parts) = (world.client(), broker.parts());
        wait_until_async("it serves", async || {
            client.pull("Reader", "Orders", 0, 2).await.bodies() == ["kept"]
        })
        .await;
        assert_eq!(parts.store.min_offset("Orders", 0), 2, "the original is deleted");
        assert_eq!(parts.store.max_offset(POPPED_MESSAGE_COPIES, 0), 1);
        assert_eq!(
            parts.metadata.groups.read().get("Billing").map(|group| group.config.retry_max_times),
            Some(7)
        );
        let large = client.pull("Reader", "Large", 0, 1).await;
        assert!(large.messages[0].body == "1".repeat(large_bytes), "the large message");

        let mut expected = vec![("failed", 1), ("kept", 0)];
        if minutes < 10 {
            let early = pop(&world, &client, params).await;
            assert_eq!(pop_support::bodies(&early), expected.split_off(1), "the retry is not due yet");
            assert_eq!(acknowledge(&client, &early[0]).await, 0);
            sleep_for(Duration::from_secs(600)).await;
        }
        let due = pop(&world, &client, params).await;
        assert_eq!(pop_support::bodies(&due), expected, "opened after {minutes} minutes");
        for message in &due {
            assert_eq!(acknowledge(&client, message).await, 0);
        }
        sleep_for(INVISIBLE_TIME * 2).await;
        assert_eq!(pop(&world, &client, params).await, []);
        assert_eq!(parts.metadata.offsets.get("Billing", "Orders", 0), Some(3));
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_classic_store_with_a_moved_pop_retry_opens_intact_and_redelivers_it() {
    assert_redelivers_moved_retry(include_bytes!("../stores/classic-format7"), &CLASSIC, 40_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_with_a_moved_pop_retry_opens_intact_and_redelivers_it() {
    let peers = format!("n0-{MASTER}:40911");
    assert_redelivers_moved_retry(
        include_bytes!("../stores/raft-format10"),
        &single_replica_keys(&peers),
        3_000_000,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_group_with_large_messages_opens_intact_whatever_its_max_message_size() {
    let world = SimWorld::new();
    unpack(include_bytes!("../stores/raft-format11"), &*world.disk, Path::new("/store"));
    let peers = format!("n0-{MASTER}:40911");
    let broker = world
        .start(&[&single_replica_keys(&peers)[..], &[("mappedFileSizeCommitLog", "20971520")]].concat())
        .await;
    let parts = broker.parts();
    wait_until("it has applied its log", || parts.has_lease() && parts.store.max_offset("Large", 0) == 4)
        .await;
    let written = ["before", &"0".repeat(6 << 20), "between", &"1".repeat((16 << 20) - (64 << 10))];
    assert!(bodies(&world.client(), "Large", 0).await == written, "the bodies differ");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_with_purged_topics_opens_intact_and_their_messages_stay_purged() {
    /// When `write.py` stopped. Its delayed messages wait for two hours.
    const STOPPED_MS: i64 = 1_799_156_974_472;
    let peers = format!("n0-{MASTER}:40911");
    let stores: [(&[u8], _); 2] = [
        (include_bytes!("../stores/classic-purged"), CLASSIC.to_vec()),
        (include_bytes!("../stores/raft-purged"), single_replica_keys(&peers)),
    ];
    for (store, keys) in stores {
        let world = SimWorld::new();
        world.runtime.set_wall_clock_forward(STOPPED_MS + 7_140_000 - START_MS);
        unpack(store, &*world.disk, Path::new("/store"));
        let broker = world.start(&keys).await;
        let client = world.client();
        wait_until_async("it serves", async || bodies(&client, "%DLQ%Billing", 0).await == ["new"]).await;
        for topic in ["Notes", "Orders", "%DLQ%Billing"] {
            assert_eq!(query_by_key(&client, topic, "order").await, ["new"], "{topic}");
        }
        let half_messages = client.pull("Reader", "RMQ_SYS_TRANS_HALF_TOPIC", 0, 0).await.messages;
        assert_eq!(half_messages.len(), 2);
        for (at, half) in half_messages.iter().enumerate() {
            commit(&client, at, half.physical_offset as i64).await;
        }
        sleep_for(Duration::from_secs(120)).await;
        for (topic, expected) in [
            ("Notes", &["new", "new half", "new level", "new timer"][..]),
            ("Orders", &["new", "new level", "new timer"]),
        ] {
            let mut found = bodies(&client, topic, 0).await;
            found.sort_unstable();
            assert_eq!(found, expected, "{topic}");
        }
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_with_dated_epochs_and_appended_locks_opens_with_both() {
    /// When `write.py` stopped writing the later store. The locks of both stores last almost another minute.
    const STOPPED_MS: i64 = 1_799_523_333_579;
    let peers = format!("n0-{MASTER}:40911");
    let stores: [(&[u8], _); 2] = [
        (include_bytes!("../stores/classic-restored"), CLASSIC.to_vec()),
        (include_bytes!("../stores/raft-restored"), single_replica_keys(&peers)),
    ];
    for (store, keys) in stores {
        let world = SimWorld::new();
        world.runtime.set_wall_clock_forward(STOPPED_MS - START_MS);
        unpack(store, &*world.disk, Path::new("/store"));
        // This file would identify the store as a copy, which starts a new loss epoch.
        let _ = world.disk.remove(Path::new("/store/origin"));
        let broker = world.start(&keys).await;
        let client = world.client();
        let orders = Vec::from_iter((0..6).map(|number| format!("order {number}")));
        wait_until_async("it serves", async || bodies(&client, "TopicA", 0).await == orders).await;

        // Two messages have survived the first loss.
        let pulled = world.client().pull("Returning", "TopicA", 0, 5).await;
        assert_eq!((pulled.code, pulled.next), (ResponseCode::PullOffsetMoved as i32, 2));

        for (queue, owner) in [(1, "second"), (2, "first")] {
            assert!(
                !try_lock(&world, "third", queue).await && try_lock(&world, owner, queue).await,
                "queue {queue}"
            );
        }
        assert!(try_lock(&world, "third", 0).await, "its lock was released");
        stop(broker).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_was_imported_from_dledger_opens_intact_also_without_its_queues() {
    let keys = [
        ("mappedFileSizeCommitLog", "4096"),
        ("mappedFileSizeConsumeQueue", "200"),
        ("maxMessageSize", "1024"),
        ("fileReservedTime", "800000"),
    ];
    let directory = directory_with(include_bytes!("../stores/classic-format3"));
    for _ in 0..2 {
        let node = start_in(&directory, &keys).await;
        let client = node.client();
        for queue in 0..2 {
            let all = [bodies(&client, "Old", queue).await, bodies(&client, "Orders", queue).await].concat();
            assert_eq!(all, (queue..60).step_by(2).map(|number| format!("m{number}")).collect::<Vec<_>>());
        }
        assert_eq!(client.query_offset("Billing", "Orders", Some(false)).await.1, Some(7));
        node.stop().await;
        std::fs::remove_dir_all(directory.path().join("store/consumequeue")).expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_was_bootstrapped_on_an_import_from_dledger_opens_intact() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let node =
        start_in(&directory_with(include_bytes!("../stores/raft-format5")), &single_replica_keys(&peers))
            .await;
    let client = node.client();
    wait_until("it leads", || node.broker.parts().has_lease()).await;
    wait_until_async("it has applied its log", async || bodies(&client, "Orders", 0).await.len() == 23).await;
    for queue in 0..2 {
        let old = (queue..40).step_by(2).map(|number| format!("m{number}"));
        let new = (0..3).filter(|_| queue == 0).map(|number| format!("new{number}"));
        assert_eq!(bodies(&client, "Orders", queue).await, old.chain(new).collect::<Vec<_>>());
    }
    assert_eq!(client.query_offset("Billing", "Orders", Some(false)).await.1, Some(7));
    node.stop().await;
}

/// Runs `mqbroker --beginNewGroup`.
pub async fn start_new_group(directory: &TempDir, file: &Properties) {
    let path = directory.path().join("broker.conf");
    std::fs::write(&path, file.to_text()).expect("written");
    let arguments = ["mqbroker", "--beginNewGroup", "-c"].map(OsString::from).into_iter();
    let arguments: Vec<OsString> = arguments.chain([path.into_os_string()]).collect();
    let code = tokio::task::spawn_blocking(|| run_command(arguments)).await.expect("run");
    assert_eq!(format!("{code:?}"), format!("{:?}", std::process::ExitCode::SUCCESS));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_started_on_a_classic_store_in_the_legacy_format_starts_anew_with_all_of_it() {
    let directory = directory_with(include_bytes!("../stores/founded-ae13c78"));
    let peers = format!("n0-127.0.0.1:{}", free_port());
    start_new_group(&directory, &properties(&directory, &single_replica_keys(&peers))).await;
    let node = start_in(&directory, &single_replica_keys(&peers)).await;
    assert_intact(&node, &["soon", "last", "last of all"], true).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raft_store_in_the_legacy_format_starts_a_new_group_and_the_others_join() {
    let store = include_bytes!("../stores/raft-ae13c78");
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let refused =
        try_start_in(&directory_with(store), &single_replica_keys(&peers)).await.err().expect("refused");
    assert!(refused.to_string().contains("--beginNewGroup"), "{refused}");
    let is_named =
        matches!(refused, broker::BrokerError::UnservableStore(UnservableStore::EarlierRelease { .. }));
    assert!(is_named, "{refused}");

    let mut cluster = TestCluster::unstarted_local(&RAFT);
    unpack(store, &RealDisk, &cluster.directory(0).path().join("store"));
    start_new_group(cluster.directory(0), &cluster.properties(0)).await;
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_intact(cluster.replica(0), &["soon", "last", "last of all"], true).await;
    wait_until("all three are members", || voter_count(&cluster, 0) == 3).await;
    cluster.transfer_leader_to(2).await;
    assert_intact(cluster.replica(2), &["soon", "last", "last of all"], true).await;
    cluster.stop().await;
}
