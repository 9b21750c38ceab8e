//! Message history and redelivery, on two brokers with push and POP consumers.

use std::assert_matches;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use admin::message_history::{self, ConsumptionState, MessageHistory, MessageStatus, Redelivery};
use admin::session::Session;
use broker::{Broker, Config, StartParams};
use daemon::Properties;
use protocol::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, CreateTopicRequestHeader,
    EndTransactionRequestHeader, PopMessageRequestHeader, PopMessageResponseHeader,
};
use protocol::message::decode_all;
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tempfile::TempDir;
use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Delivery, Message, MessageModel,
    MessageQueue, Producer, ProducerConfig, PushConsumer, SendResult,
};

/// A timeout that only a hung step reaches.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Brokers `a` and `b` with topic `T`. The tests send to queue 0 of `b`.
struct TestCluster {
    namesrv: namesrv::NameServer,
    brokers: Vec<Broker>,
    session: Session,
    client: Client,
    producer: Producer,
    directory: TempDir,
}

struct PoppedMessage {
    body: String,
    offset: i64,
    receipt: String,
}

fn create_topic() -> RemotingCommand {
    let header = CreateTopicRequestHeader {
        topic: "T".into(),
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: 6,
        topic_filter_type: "SINGLE_TAG".into(),
        ..CreateTopicRequestHeader::default()
    };
    RemotingCommand::request_with(RequestCode::UpdateAndCreateTopic, &header)
}

async fn start_broker(directory: &TempDir, name: &str, namesrv: &str) -> Broker {
    let mut keys = Properties::parse(&format!(
        "brokerName={name}\nnamesrvAddr={namesrv}\nbindAddress=127.0.0.1\nbrokerIP1=127.0.0.1\nlistenPort=0\n\
         grpcServerPort=0\ndiskSpaceWarningLevelRatio=99\nmappedFileSizeCommitLog=8388608\n\
         enablePropertyFilter=true\nmessageDelayLevel=1s 1h"
    ))
    .unwrap();
    keys.insert("storePathRootDir", directory.path().join(name).display().to_string());
    Broker::start(StartParams::new(Config::parse(&keys).unwrap().0)).await.unwrap()
}

async fn retry_until_ok<T, E: std::fmt::Display>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(last_error) => assert!(started.elapsed() < WAIT_MAX, "{last_error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

impl TestCluster {
    async fn start() -> Self {
        let (directory, mut config) = (TempDir::new().unwrap(), namesrv::Config::default());
        config
            .update(&Properties::parse("bindAddress=127.0.0.1\nlistenPort=0\nkvConfigPath=kv.json").unwrap())
            .unwrap();
        let (runtime, disk) = (runtime::Runtime::system(), Arc::new(doubles::MemDisk::new()));
        let namesrv = namesrv::NameServer::start(config, &runtime, &net::Network::Tcp, disk).unwrap();
        let address = namesrv.local_addr().to_string();
        let session = Session::start(Some(&address), None, None);
        let mut brokers = Vec::new();
        for name in ["a", "b"] {
            let broker = start_broker(&directory, name, &address).await;
            session.call(&broker.local_addr().to_string(), create_topic()).await.unwrap();
            brokers.push(broker);
        }
        retry_until_ok(async || {
            session.brokers_of_topic("T").await.ok().filter(|all| all.len() == 2).ok_or("no route")
        })
        .await;
        let client = Client::start(ClientConfig::new(&address)).unwrap();
        let producer = Producer::start(&client, ProducerConfig::new("PG")).unwrap();
        Self { namesrv, brokers, session, client, producer, directory }
    }

    async fn send(&self, message: Message) -> SendResult {
        self.producer.send_to(message, &MessageQueue::new("T", "b", 0)).await.unwrap()
    }

    async fn call(&self, request: RemotingCommand) -> RemotingCommand {
        self.session
            .call_allowing_error_code(&self.brokers[1].local_addr().to_string(), request)
            .await
            .unwrap()
    }

    async fn history(&self, sent: &SendResult) -> MessageHistory {
        message_history::by_id(&self.session, None, sent.message_id()).await.unwrap()
    }

    /// Waits until a group has this state and attempt.
    async fn await_state(
        &self,
        sent: &SendResult,
        group: &str,
        state: ConsumptionState,
        attempt: Option<u32>,
    ) {
        retry_until_ok(async || {
            let history = self.history(sent).await;
            let mut groups = history.groups.iter();
            let is_reached =
                groups.any(|one| (&*one.group, one.state, one.attempt) == (group, state, attempt));
            is_reached
                .then_some(())
                .ok_or_else(|| format!("expected {state} {attempt:?} for {group}:\n{history}"))
        })
        .await;
    }

    async fn redeliver(&self, sent: &SendResult, group: &str) -> Result<(), String> {
        let found = message_history::find(&self.session, Some("T"), sent.message_id()).await.unwrap();
        match message_history::redeliver(&self.session, &found, group)
            .await
            .map_err(|error| error.to_string())?
        {
            Redelivery::Done => {}
            Redelivery::Send { copy, warning } => {
                assert_eq!(warning, None);
                self.producer.send(copy).await.unwrap();
            }
        }
        Ok(())
    }

    fn config(&self, group: &str, tags: &str) -> ConsumerConfig {
        ConsumerConfig {
            from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
            persist: Duration::from_millis(50),
            rebalance: Duration::from_millis(200),
            offset_directory: self.directory.path().join("offsets"),
            ..ConsumerConfig::new(group).subscribe("T", tags)
        }
    }

    async fn consumer(
        &self,
        config: ConsumerConfig,
        listen: impl Fn(&Delivery) -> ConsumeOutcome + Send + Sync + 'static,
    ) -> PushConsumer {
        let listen = move |delivery: Delivery| std::future::ready(listen(&delivery));
        PushConsumer::start_concurrent(&self.client, config, listen).await.unwrap()
    }

    async fn pop(&self, group: &str, sql: &str, order: bool) -> Vec<PoppedMessage> {
        let header = PopMessageRequestHeader {
            consumer_group: group.into(),
            topic: "T".into(),
            max_msg_nums: 32,
            invisible_time: 600_000,
            exp_type: Some("SQL92".into()),
            exp: Some(sql.into()),
            order,
            ..PopMessageRequestHeader::default()
        };
        let response = self.call(RemotingCommand::request_with(RequestCode::PopMessage, &header)).await;
        let messages = decode_all(&response.body).unwrap().into_iter().map(|message| {
            let PopMessageResponseHeader { pop_time, revive_qid, .. } = response.header().unwrap();
            let offset = message.queue_offset.cast_signed();
            let receipt = format!("{offset} {pop_time} 600000 {revive_qid} 0 b 0 {offset}");
            PoppedMessage { body: String::from_utf8_lossy(&message.body).into_owned(), offset, receipt }
        });
        messages.collect()
    }

    async fn acknowledge(&self, group: &str, popped: &PoppedMessage) {
        let header = AckMessageRequestHeader {
            consumer_group: group.into(),
            topic: "T".into(),
            queue_id: 0,
            extra_info: popped.receipt.as_str().into(),
            offset: popped.offset,
        };
        assert_eq!(self.call(RemotingCommand::request_with(RequestCode::AckMessage, &header)).await.code, 0);
    }

    /// Makes a message visible again at once, for its next attempt.
    async fn nack(&self, group: &str, popped: &PoppedMessage) {
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: group.into(),
            topic: "T".into(),
            queue_id: 0,
            extra_info: popped.receipt.as_str().into(),
            offset: popped.offset,
            invisible_time: 0,
        };
        let request = RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header);
        assert_eq!(self.call(request).await.code, 0);
    }

    async fn stop(self) {
        self.client.stop().await;
        for broker in self.brokers {
            broker.stop().await.unwrap();
        }
        self.namesrv.stop().await;
    }
}

fn bodies(popped: &[PoppedMessage]) -> Vec<&str> {
    popped.iter().map(|message| message.body.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_push_group_has_its_own_state_and_a_poison_message_is_not_consumed() {
    let cluster = TestCluster::start().await;
    let sent = cluster.send(Message::new("T", "poison").with_tag("A")).await;
    let (is_fixed, received) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let (fixed, log) = (Arc::clone(&is_fixed), Arc::clone(&received));
    let dead = move |_: &Delivery| {
        if fixed.load(SeqCst) { ConsumeOutcome::Success } else { ConsumeOutcome::Later { delay_level: 1 } }
    };
    let good = move |delivery: &Delivery| {
        log.lock().unwrap().extend(delivery.iter().map(|message| message.topic.clone()));
        ConsumeOutcome::Success
    };
    let stuck = |_: Delivery| std::future::ready(ConsumeOutcome::Later { delay_level: 0 });
    let broadcast = ConsumerConfig { model: MessageModel::Broadcasting, ..cluster.config("all", "*") };
    let other_tag = cluster.consumer(cluster.config("other", "B"), |_| ConsumeOutcome::Success).await;
    let consumers = [
        cluster.consumer(cluster.config("good", "A"), good).await,
        cluster.consumer(cluster.config("slow", "*"), |_| ConsumeOutcome::Later { delay_level: 2 }).await,
        cluster
            .consumer(ConsumerConfig { reconsume_times_max: 1, ..cluster.config("dead", "*") }, dead)
            .await,
        cluster.consumer(broadcast, |_| ConsumeOutcome::Success).await,
        PushConsumer::start_orderly(&cluster.client, cluster.config("ordered", "*"), stuck).await.unwrap(),
    ];
    cluster.await_state(&sent, "good", ConsumptionState::Consumed, None).await;
    cluster.await_state(&sent, "slow", ConsumptionState::Retrying, Some(2)).await;
    cluster.await_state(&sent, "dead", ConsumptionState::DeadLettered, Some(2)).await;
    cluster.await_state(&sent, "all", ConsumptionState::Consumed, None).await;
    cluster.await_state(&sent, "ordered", ConsumptionState::InFlight, None).await;
    other_tag.stop().await;
    cluster.await_state(&sent, "other", ConsumptionState::Filtered, None).await;

    let history = cluster.history(&sent).await;
    assert!(
        history
            .to_string()
            .contains("group slow: retrying (attempt 2): attempt 1 failed; the next is due in ")
    );
    // The id of any copy leads to the same history.
    for record in &history.records {
        let from_copy = message_history::by_id(&cluster.session, None, &record.offset_id).await.unwrap();
        assert_eq!((&from_copy.records, from_copy.groups.len()), (&history.records, 6), "{}", record.role);
    }
    let line = format!("queryMsgById -n {} -t T -i {}", cluster.namesrv.local_addr(), sent.message_id());
    let printed = tokio::task::spawn_blocking(move || {
        let mut out = Vec::new();
        let _ = admin::run(&line.split(' ').map(str::to_owned).collect::<Vec<_>>(), &mut out);
        String::from_utf8(out).unwrap()
    });
    let printed = printed.await.unwrap();
    for track in ["good, trackType=CONSUMED,", "slow, trackType=RETRYING,", "dead, trackType=DEAD_LETTERED,"]
    {
        assert!(printed.contains(track), "{printed}");
    }

    is_fixed.store(true, SeqCst);
    cluster.redeliver(&sent, "dead").await.unwrap();
    cluster.await_state(&sent, "dead", ConsumptionState::Consumed, None).await;
    let history = cluster.history(&sent).await.to_string();
    assert!(history.contains("dead letter of dead") && history.contains("redelivery for dead"), "{history}");
    assert_eq!(*received.lock().unwrap(), ["T"], "no other group gets it");
    cluster.redeliver(&sent, "good").await.unwrap();
    retry_until_ok(async || (*received.lock().unwrap() == ["T", "T"]).then_some(()).ok_or("not redelivered"))
        .await;
    for (group, reason) in [("all", "broadcasting"), ("other", "filter"), ("absent", "does not consume")] {
        assert!(cluster.redeliver(&sent, group).await.unwrap_err().contains(reason), "{group}");
    }
    for consumer in consumers {
        consumer.stop().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_popped_message_is_followed_through_its_attempts_and_redelivered_alone() {
    const SQL: &str = "n > 0";
    let mut cluster = TestCluster::start().await;
    let mut sent = Vec::new();
    for (body, n) in [("poison", "1"), ("filtered", "0"), ("good", "2")] {
        sent.push(cluster.send(Message::new("T", body).with_property("n", n)).await);
    }
    let mut popped = cluster.pop("G", SQL, false).await;
    assert_eq!(bodies(&popped), ["poison", "good"]);
    cluster.acknowledge("G", &popped[1]).await;
    let late = cluster.send(Message::new("T", "late").with_property("n", "3")).await;
    cluster.await_state(&sent[0], "G", ConsumptionState::InFlight, Some(1)).await;
    cluster.await_state(&sent[1], "G", ConsumptionState::Filtered, None).await;
    cluster.await_state(&sent[2], "G", ConsumptionState::Consumed, None).await;
    cluster.await_state(&late, "G", ConsumptionState::Waiting, None).await;
    assert!(cluster.redeliver(&late, "G").await.unwrap_err().contains("has not acknowledged"));
    cluster.acknowledge("G", &cluster.pop("G", SQL, false).await[0]).await;
    cluster.nack("G", &popped[0]).await;
    cluster.await_state(&sent[0], "G", ConsumptionState::Retrying, Some(2)).await;
    for _ in 0..16 {
        popped = retry_until_ok(async || {
            Some(cluster.pop("G", SQL, false).await).filter(|all| !all.is_empty()).ok_or("none")
        })
        .await;
        cluster.nack("G", &popped[0]).await;
    }
    assert!(cluster.pop("G", SQL, false).await.is_empty());
    cluster.await_state(&sent[0], "G", ConsumptionState::DeadLettered, Some(17)).await;
    let offsets = Arc::clone(&cluster.brokers[1].parts().metadata.offsets);
    retry_until_ok(async || (offsets.get("G", "T", 0) == Some(4)).then_some(()).ok_or("not committed")).await;

    for popped in cluster.pop("fifo", SQL, true).await {
        cluster.acknowledge("fifo", &popped).await;
    }
    cluster.await_state(&sent[0], "fifo", ConsumptionState::Consumed, None).await;
    assert!(cluster.redeliver(&sent[0], "fifo").await.unwrap_err().contains("FIFO"));

    cluster.redeliver(&sent[0], "G").await.unwrap();
    popped = cluster.pop("G", SQL, false).await;
    assert_eq!(bodies(&popped), ["poison"]);
    cluster.acknowledge("G", &popped[0]).await;
    cluster.await_state(&sent[0], "G", ConsumptionState::Consumed, None).await;
    assert!(cluster.pop("fifo", SQL, true).await.is_empty());

    // A redelivery survives a restart, and later messages stay acknowledged.
    cluster.redeliver(&sent[2], "G").await.unwrap();
    cluster.brokers.pop().unwrap().stop().await.unwrap();
    cluster
        .brokers
        .push(start_broker(&cluster.directory, "b", &cluster.namesrv.local_addr().to_string()).await);
    popped = cluster.pop("G", SQL, false).await;
    assert_eq!(bodies(&popped), ["good"]);
    cluster.acknowledge("G", &popped[0]).await;
    let offsets = Arc::clone(&cluster.brokers[1].parts().metadata.offsets);
    retry_until_ok(async || (offsets.get("G", "T", 0) == Some(4)).then_some(()).ok_or("not committed")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_of_a_half_message_reaches_its_topic() {
    let cluster = TestCluster::start().await;
    let half = cluster.send(Message::new("T", "late").with_property("TRAN_MSG", "true")).await;
    cluster.end_transaction(&half, sys_flag::TRANSACTION_ROLLBACK).await;
    let (namesrv, id) = (cluster.namesrv.local_addr(), &half.offset_message_ids[0]);
    let line = format!("queryMsgById -n {namesrv} -t T -i {id} -s true");
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let _ = tokio::task::spawn_blocking(move || admin::run(&words, &mut Vec::new())).await.unwrap();
    let stored = || cluster.brokers.iter().map(|broker| broker.parts().store.max_offset("T", 0)).sum::<u64>();
    retry_until_ok(async || (stored() == 1).then_some(()).ok_or("no copy")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_and_delayed_messages_are_found_before_consumers_see_them() {
    let cluster = TestCluster::start().await;
    for (decision, status) in [
        (sys_flag::TRANSACTION_COMMIT, MessageStatus::Committed),
        (sys_flag::TRANSACTION_ROLLBACK, MessageStatus::RolledBack),
    ] {
        let half = cluster.send(Message::new("T", "half").with_property("TRAN_MSG", "true")).await;
        assert_eq!(cluster.history(&half).await.status, MessageStatus::TransactionOpen);
        let position = &half.offset_message_ids[0];
        cluster.end_transaction(&half, decision).await;
        for id in [half.message_id(), position] {
            assert_eq!(message_history::by_id(&cluster.session, Some("T"), id).await.unwrap().status, status);
        }
    }

    let by_level = cluster.send(Message::new("T", "level").with_delay_level(2)).await;
    let by_time = cluster.send(Message::new("T", "time").with_delay(Duration::from_secs(7_200))).await;
    for (sent, hours) in [(&by_level, 1), (&by_time, 2)] {
        let history = cluster.history(sent).await;
        let wait_ms = history.due_ms.unwrap() - history.records[0].stored_ms;
        assert_eq!(
            (history.status, &*history.topic, (wait_ms + 60_000) / 3_600_000),
            (MessageStatus::Delayed, "T", hours)
        );
    }
    cluster.producer.recall("T", by_time.recall_handle.as_ref().unwrap()).await.unwrap();
    assert_eq!(cluster.history(&by_time).await.status, MessageStatus::Recalled);
    let soon = cluster.send(Message::new("T", "soon").with_delay_level(1)).await;
    let history = retry_until_ok(async || {
        Some(cluster.history(&soon).await)
            .filter(|history| history.status == MessageStatus::Stored)
            .ok_or("delayed")
    })
    .await;
    assert_eq!(history.records.iter().map(|record| &*record.role).collect::<Vec<_>>(), ["delayed", "stored"]);

    let unknown =
        message_history::by_id(&cluster.session, None, "7F00000100002A9F00000000000FFFFF").await.unwrap_err();
    assert_matches!(unknown, admin::AdminError::MessageUnknown { .. }, "{unknown}");
    cluster.stop().await;
}

impl TestCluster {
    /// Fills an index file of `b` with keys of `T`. Returns all its index files, oldest first.
    async fn seal_index_file(&self) -> Vec<PathBuf> {
        for _ in 0..35 {
            self.send(Message::new("T", "filler").with_keys(&vec!["k"; 15_000])).await;
        }
        self.brokers[1].parts().store.checkpoint().unwrap();
        let entries = self.directory.path().join("b/keyindex").read_dir().unwrap();
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "idx"));
        files.sort();
        files
    }

    async fn end_transaction(&self, half: &SendResult, decision: i32) {
        let position = OffsetMessageId::parse(&half.offset_message_ids[0]).unwrap().physical_offset;
        let header = EndTransactionRequestHeader {
            producer_group: "PG".into(),
            tran_state_table_offset: half.queue_offset.cast_signed(),
            commit_log_offset: position.cast_signed(),
            commit_or_rollback: decision,
            ..EndTransactionRequestHeader::default()
        };
        assert_eq!(
            self.call(RemotingCommand::request_with(RequestCode::EndTransaction, &header)).await.code,
            0
        );
    }

    /// Sends the request with which a client dead-letters a message that has used up its attempts.
    async fn dead_letter(&self, sent: &SendResult, group: &str) {
        let position = OffsetMessageId::parse(&sent.offset_message_ids[0]).unwrap().physical_offset;
        let request = RemotingCommand::request(RequestCode::ConsumerSendMsgBack)
            .with_ext("offset", &position.to_string())
            .with_ext("group", group)
            .with_ext("delayLevel", "-1");
        assert_eq!(self.call(request).await.code, 0);
    }
}

fn roles(history: &MessageHistory) -> Vec<&str> {
    history.records.iter().map(|record| &*record.role).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_history_is_complete_and_a_recent_one_reads_no_old_index_file() {
    let cluster = TestCluster::start().await;
    let consumer = cluster.consumer(cluster.config("G", "A"), |_| ConsumeOutcome::Success).await;
    // The producer's clock is decades ahead.
    let old = Message::new("T", "old").with_tag("A").with_unique_key("01AABBCCDDEEFF12347000000000000007");
    let old = cluster.send(old).await;
    let timer = cluster.send(Message::new("T", "timer").with_delay(Duration::from_secs(7_200))).await;
    cluster.await_state(&old, "G", ConsumptionState::Consumed, None).await;
    consumer.stop().await;
    for _ in 0..3 {
        cluster.seal_index_file().await;
    }
    let repeated = || Message::new("T", "recent").with_unique_key("repeated");
    let recent = cluster.send(repeated()).await;
    let files = cluster.seal_index_file().await;
    assert_eq!(files.len(), 4);
    cluster.send(repeated()).await;
    cluster.dead_letter(&old, "G").await;
    cluster.producer.recall("T", timer.recall_handle.as_ref().unwrap()).await.unwrap();

    for (sent, expected) in [(&old, ["stored", "dead letter of G"]), (&timer, ["delayed", "recalled"])] {
        let history = cluster.history(sent).await;
        assert_eq!(roles(&history), expected);
        for id in [sent.message_id(), &history.records[1].offset_id] {
            assert_eq!(
                message_history::by_id(&cluster.session, Some("T"), id).await.unwrap().records,
                history.records
            );
        }
    }

    // A query fails if it needs this file.
    std::fs::remove_file(&files[1]).unwrap();
    assert!(message_history::by_id(&cluster.session, Some("T"), old.message_id()).await.is_err());
    for topic in [Some("T"), None] {
        let history = message_history::by_id(&cluster.session, topic, recent.message_id()).await.unwrap();
        assert_eq!(roles(&history), ["stored", "stored"]);
        assert_ne!(history.groups[0].state, ConsumptionState::Unknown, "{history}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_of_a_deleted_topic_is_found_and_a_malformed_scope_is_refused() {
    let cluster = TestCluster::start().await;
    let sent = cluster.send(Message::new("T", "body")).await;
    let query = |files| {
        RemotingCommand::request(RequestCode::QueryMessage)
            .with_ext("topic", "T")
            .with_ext("key", sent.message_id())
            .with_ext("maxNum", "1")
            .with_ext("beginTimestamp", "0")
            .with_ext("endTimestamp", &i64::MAX.to_string())
            .with_ext("searchFiles", files)
    };
    assert_eq!(cluster.call(query("1")).await.code, 0);
    assert!(cluster.call(query("-1")).await.remark.unwrap().contains("invalid searchFiles"));
    let delete = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", "T");
    assert_eq!(cluster.call(delete).await.code, 0);
    let found = message_history::find(&cluster.session, Some("T"), sent.message_id()).await.unwrap();
    assert_eq!(found.message.body, "body");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deletion_of_a_topic_denies_no_commit_and_no_delivery() {
    let cluster = TestCluster::start().await;
    let half = || Message::new("T", "half").with_property("TRAN_MSG", "true");
    let (paid, cancelled) = (cluster.send(half()).await, cluster.send(half()).await);
    cluster.end_transaction(&paid, sys_flag::TRANSACTION_COMMIT).await;
    cluster.end_transaction(&cancelled, sys_flag::TRANSACTION_ROLLBACK).await;
    let delayed = cluster.send(Message::new("T", "delayed").with_delay_level(1)).await;
    retry_until_ok(async || {
        (cluster.history(&delayed).await.status == MessageStatus::Stored).then_some(()).ok_or("delayed")
    })
    .await;
    assert_eq!(cluster.history(&paid).await.detail, "consumers can see it");
    let expect = async || {
        for (sent, status) in [
            (&paid, MessageStatus::Committed),
            (&delayed, MessageStatus::Stored),
            (&cancelled, MessageStatus::RolledBack),
        ] {
            let history =
                message_history::by_id(&cluster.session, Some("T"), sent.message_id()).await.unwrap();
            assert_eq!(
                (history.status, history.detail.contains("deleted")),
                (status, status != MessageStatus::RolledBack)
            );
        }
    };
    let delete = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", "T");
    assert_eq!(cluster.call(delete).await.code, 0);
    expect().await;

    assert_eq!(cluster.call(create_topic()).await.code, 0);
    expect().await;
    let same_offset = cluster.send(Message::new("T", "same offset")).await;
    let consumer = cluster.consumer(cluster.config("G", "*"), |_| ConsumeOutcome::Success).await;
    cluster.await_state(&same_offset, "G", ConsumptionState::Consumed, None).await;
    expect().await;
    assert_eq!(cluster.history(&paid).await.groups[0].state, ConsumptionState::Unknown);
    consumer.stop().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_counts_although_its_id_was_rolled_back_much_later() {
    let cluster = TestCluster::start().await;
    let half = || Message::new("T", "half").with_unique_key("twice").with_property("TRAN_MSG", "true");
    cluster.end_transaction(&cluster.send(half()).await, sys_flag::TRANSACTION_COMMIT).await;
    for _ in 0..4 {
        cluster.seal_index_file().await;
    }
    let second = cluster.send(half()).await;
    cluster.end_transaction(&second, sys_flag::TRANSACTION_ROLLBACK).await;
    let history =
        message_history::by_id(&cluster.session, Some("T"), &second.offset_message_ids[0]).await.unwrap();
    assert_eq!(history.status, MessageStatus::Committed);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_by_key_and_by_id_name_a_pending_message() {
    let cluster = TestCluster::start().await;
    let namesrv = cluster.namesrv.local_addr().to_string();
    let run = async |command: &str, option: &str, value: &str| {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_mqadmin"));
        program.args([command, "-n", &namesrv, "-t", "T", option, value]);
        let output = tokio::task::spawn_blocking(move || program.output()).await.unwrap().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let message = |key: &str| Message::new("T", "body").with_property("KEYS", key);
    let half = cluster.send(message("half").with_property("TRAN_MSG", "true")).await;
    let by_level = cluster.send(message("level").with_delay_level(2)).await;
    let by_time = cluster.send(message("time").with_delay(Duration::from_secs(7_200))).await;
    for (key, sent) in [("half", &half), ("level", &by_level), ("time", &by_time)] {
        let id = sent.message_id();
        for (command, option, value) in
            [("queryMsgByKey", "-k", key), ("queryMsgByUniqueKey", "-i", id), ("queryMsgById", "-i", id)]
        {
            let (is_found, printed) = run(command, option, value).await;
            assert!(
                !is_found && printed.contains(&format!("message {id} is stored")),
                "{command} {key}: {printed}"
            );
        }
    }
    cluster.end_transaction(&half, sys_flag::TRANSACTION_COMMIT).await;
    retry_until_ok(async || match run("queryMsgByKey", "-k", "half").await {
        (true, printed) if printed.is_empty() => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
    assert!(run("queryMsgByKey", "-k", "other").await.1.contains("no message"));
    cluster.stop().await;
}
