//! Transactional messages, as producers and consumers see them.

use std::time::Duration;

use broker::Broker;
use protocol::header::{
    CheckTransactionStateRequestHeader, EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader,
};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, sys_flag, topic};

use crate::support::{
    Client, SendResult, TestBroker, parse_messages, parse_send_result, producer_heartbeat, send_request,
    start, start_in, wait_until, wait_until_async,
};
use crate::test_cluster::TestCluster;

pub const COMMIT: i32 = sys_flag::TRANSACTION_COMMIT;
pub const ROLLBACK: i32 = sys_flag::TRANSACTION_ROLLBACK;

/// Makes transaction checks start at once and repeat often.
const FAST_CHECKS: [(&str, &str); 2] = [("transactionTimeOut", "0"), ("transactionCheckInterval", "300")];

/// Sends a half message as RocketMQ's producers do.
pub async fn send_half(client: &Client, topic: &str, queue: i32, body: &str, extra: &str) -> SendResult {
    let properties = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}UNIQ_KEY\u{1}{body}\u{2}{extra}");
    let mut request = send_request(topic, queue, body, &properties);
    request.ext_fields.insert("f", "4");
    let response = client.call(request).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    parse_send_result(&response)
}

pub fn end_request(half: &SendResult, decision: i32) -> RemotingCommand {
    let offset = OffsetMessageId::parse(&half.id).expect("an offset message id").physical_offset;
    let header = EndTransactionRequestHeader {
        topic: None,
        producer_group: "PG".into(),
        tran_state_table_offset: half.offset,
        commit_log_offset: offset as i64,
        commit_or_rollback: decision,
        from_transaction_check: false,
        msg_id: "ignored".into(),
        transaction_id: None,
    };
    RemotingCommand::request_with(RequestCode::EndTransaction, &header)
}

pub async fn end_transaction(client: &Client, half: &SendResult, decision: i32) -> i32 {
    client.call(end_request(half, decision)).await.code
}

pub fn open_transactions(broker: &Broker) -> u64 {
    broker.parts().transaction.table.open_count()
}

/// The messages that consumers of queue 0 can get.
pub async fn bodies(client: &Client, topic: &str) -> Vec<String> {
    let pulled = client.pull("G", topic, 0, 0).await;
    pulled.messages.into_iter().map(|message| message.body).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_committed_message_arrives_once_and_a_rolled_back_one_never() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let (committed, dropped) = (
        send_half(&client, "TopicA", 0, "kept", "TAGS\u{1}TagA\u{2}KEYS\u{1}k\u{2}").await,
        send_half(&client, "TopicA", 0, "dropped", "").await,
    );
    assert_eq!((committed.queue, committed.offset, dropped.offset), (0, 0, 1));
    assert_eq!(committed.transaction_id.as_deref(), Some("kept"));
    assert_eq!(bodies(&client, "TopicA").await, ["plain"]);
    assert_eq!(open_transactions(&node.broker), 2);
    for _ in 0..3 {
        assert_eq!(end_transaction(&client, &committed, COMMIT).await, 0);
        assert_eq!(end_transaction(&client, &dropped, ROLLBACK).await, 0);
    }
    assert_eq!(end_transaction(&client, &dropped, COMMIT).await, 0, "it has ended, and stays so");
    assert_eq!(end_transaction(&client, &committed, ROLLBACK).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["plain", "kept"]);
    assert_eq!(open_transactions(&node.broker), 0);
    let found = client.pull("G", "TopicA", 0, 0).await;
    let message = &found.messages[1];
    for (name, value) in [("TAGS", "TagA"), ("KEYS", "k"), ("PGROUP", "PG"), ("__transactionId__", "kept")] {
        assert_eq!(message.property(name), Some(value));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commits_of_a_transaction_deliver_its_message_once() {
    let node = start(&[("flushDiskType", "SYNC_FLUSH")]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let half = send_half(&client, "TopicA", 0, "kept", "").await;
    let connection = client.connection().await;
    let calls: Vec<_> =
        (0..50).map(|_| connection.call(end_request(&half, COMMIT), crate::support::WAIT_MAX)).collect();
    for call in calls {
        assert_eq!(call.await.expect("an answer").code, 0);
    }
    assert_eq!(bodies(&client, "TopicA").await, ["plain", "kept"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_names_another_transaction_ends_none() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let half = send_half(&client, "TopicA", 0, "kept", "").await;
    let wrong = |change: &dyn Fn(&mut RemotingCommand)| {
        let mut request = end_request(&half, COMMIT);
        change(&mut request);
        client.call(request)
    };
    for response in [
        wrong(&|request| request.ext_fields.insert("producerGroup", "Other")).await,
        wrong(&|request| request.ext_fields.insert("tranStateTableOffset", "1")).await,
        wrong(&|request| request.ext_fields.insert("commitLogOffset", "0")).await,
        wrong(&|request| request.ext_fields.insert("commitLogOffset", "-1")).await,
        wrong(&|request| request.ext_fields.insert("commitLogOffset", "99999999")).await,
    ] {
        assert_eq!(response.code, 1, "{:?}", response.remark);
    }
    assert_eq!(open_transactions(&node.broker), 1);
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_producer_gets_checks_until_it_ends_its_transaction() {
    let node = start(&FAST_CHECKS).await;
    let client = node.client();
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    client.send("TopicA", 0, "plain", "").await;
    let half = send_half(&client, "TopicA", 0, "kept", "").await;
    wait_until("it is asked twice", || client.push_count(RequestCode::CheckTransactionState) >= 2).await;
    let checked = client.first_push(RequestCode::CheckTransactionState);
    let header: CheckTransactionStateRequestHeader = checked.header().expect("a header");
    assert_eq!((header.tran_state_table_offset, header.msg_id.as_deref()), (half.offset, Some("kept")));
    assert_eq!(header.offset_msg_id.as_deref(), Some(half.id.as_str()));
    let message = &parse_messages(&checked.body)[0];
    assert_eq!((message.topic.as_str(), message.body.as_str()), ("TopicA", "kept"));
    assert_eq!(message.property("TRANSACTION_CHECK_TIMES"), Some("1"), "it says which question this is");
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    let before = client.push_count(RequestCode::CheckTransactionState);
    let other = send_half(&client, "TopicA", 0, "other", "").await;
    wait_until("the other is asked about", || {
        client.push_count(RequestCode::CheckTransactionState) > before + 1
    })
    .await;
    assert_eq!(end_transaction(&client, &other, ROLLBACK).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["plain", "kept"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_message_may_say_how_long_its_producer_is_left_alone() {
    let node = start(&FAST_CHECKS).await;
    let client = node.client();
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    client.send("TopicA", 0, "plain", "").await;
    send_half(&client, "TopicA", 0, "slow", "CHECK_IMMUNITY_TIME_IN_SECONDS\u{1}3600\u{2}").await;
    send_half(&client, "TopicA", 0, "quick", "").await;
    wait_until("it is asked twice", || client.push_count(RequestCode::CheckTransactionState) >= 2).await;
    assert_eq!(parse_messages(&client.first_push(RequestCode::CheckTransactionState).body)[0].body, "quick");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_stays_open_is_parked_and_can_be_ended_later() {
    let node =
        start(&[FAST_CHECKS[0], ("transactionCheckInterval", "100"), ("transactionCheckMax", "2")]).await;
    let client = node.client();
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    client.send("TopicA", 0, "plain", "").await;
    // Park them one at a time: the first waits for the topic's creation, and the second could overtake it.
    let mut half_messages = Vec::new();
    for body in ["late", "resumed"] {
        half_messages.push(send_half(&client, "TopicA", 0, body, "").await);
        wait_until("it is put aside", || open_transactions(&node.broker) == 0).await;
    }
    let parked = client.pull("G", topic::TRANSACTION_CHECK_MAX_TIME, 0, 0).await;
    assert_eq!(parked.bodies(), ["late", "resumed"]);
    assert_eq!(client.push_count(RequestCode::CheckTransactionState), 4);
    assert_eq!(end_transaction(&client, &half_messages[0], COMMIT).await, 0);
    assert_eq!(end_transaction(&client, &half_messages[0], COMMIT).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["plain", "late"]);
    let host = node.broker.identity().address;
    for (number, code) in [(0, 1), (1, 0)] {
        let physical_offset = parked.messages[number].physical_offset;
        let id = OffsetMessageId { store_host: host, physical_offset }.text();
        let header = ResumeCheckHalfMessageRequestHeader { topic: None, msg_id: Some(id.into()) };
        assert_eq!(client.call_with(RequestCode::ResumeCheckHalfMessage, &header).await.code, code);
    }
    wait_until("it is asked about again", || client.push_count(RequestCode::CheckTransactionState) > 4).await;
    assert_eq!(end_transaction(&client, &half_messages[1], COMMIT).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["plain", "late", "resumed"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_loses_nothing_and_checks_again() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let committed = send_half(&client, "TopicA", 0, "kept", "").await;
    let still_open = send_half(&client, "TopicA", 0, "open", "").await;
    let dropped = send_half(&client, "TopicA", 0, "dropped", "").await;
    assert_eq!(end_transaction(&client, &committed, COMMIT).await, 0);
    assert_eq!(end_transaction(&client, &dropped, ROLLBACK).await, 0);
    let directory = node.stop().await;
    // Once with the broker's own file, and once as a Java broker would leave the store.
    for has_file in [true, false] {
        if !has_file {
            for name in ["transactions", "transactions.bak"] {
                let _ = std::fs::remove_file(directory.path().join("store/config").join(name));
            }
        }
        let node = start_in(&directory, &FAST_CHECKS).await;
        let client = node.client();
        assert_eq!(open_transactions(&node.broker), 1, "with its file: {has_file}");
        assert_eq!(end_transaction(&client, &committed, COMMIT).await, 0);
        assert_eq!(end_transaction(&client, &dropped, COMMIT).await, 0);
        assert_eq!(bodies(&client, "TopicA").await, ["plain", "kept"]);
        client.heartbeat(&producer_heartbeat("p", "PG")).await;
        wait_until("it is asked about", || client.push_count(RequestCode::CheckTransactionState) > 0).await;
        node.stop().await;
    }
    let node = start_in(&directory, &[]).await;
    assert_eq!(end_transaction(&node.client(), &still_open, COMMIT).await, 0);
    assert_eq!(bodies(&node.client(), "TopicA").await, ["plain", "kept", "open"]);
    node.stop().await;
}

/// A Java broker writes the op message for an ended transaction up to 3 s later. Until then it may check the
/// transaction, which writes a copy of the half message.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_a_java_broker_checked_is_one_and_stays_ended() {
    let node = start(&[("transactionOpBatchInterval", "100")]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let ended = send_half(&client, "TopicA", 0, "ended", "").await;
    send_half(&client, "TopicA", 0, "open", "").await;
    assert_eq!(end_transaction(&client, &ended, COMMIT).await, 0);
    let lists = async || client.pull("G", topic::TRANSACTION_OP_HALF, 0, 0).await.messages;
    wait_until_async("it is listed", async || !lists().await.is_empty()).await;
    for body in ["ended", "open"] {
        send_half(&client, "TopicA", 0, body, "TRANSACTION_CHECK_TIMES\u{1}1\u{2}").await;
    }
    let directory = node.stop().await;
    let config = directory.path().join("store/config");
    // The Java broker's offsets in the half topic and the op topic.
    for (half, lists) in [(0, 0), (2, 1)] {
        for name in ["transactions", "transactions.bak", "consumerOffset.json.bak"] {
            let _ = std::fs::remove_file(config.join(name));
        }
        let read = |topic: &str, offset| format!(r#""{topic}@CID_RMQ_SYS_TRANS":{{0:{offset}}}"#);
        let (half, lists) =
            (read("RMQ_SYS_TRANS_HALF_TOPIC", half), read("RMQ_SYS_TRANS_OP_HALF_TOPIC", lists));
        std::fs::write(
            config.join("consumerOffset.json"),
            format!(r#"{{"offsetTable":{{{half},{lists}}}}}"#),
        )
        .expect("the offsets are written");
        let node = start_in(&directory, &[]).await;
        assert_eq!(open_transactions(&node.broker), 1, "the copy of the open one");
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_a_consumer_sends_back_begins_no_transaction() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c", "G", "TopicA", "*").await;
    let mut request = send_request("%RETRY%G", 0, "again", "TRAN_MSG\u{1}true\u{2}DELAY\u{1}1\u{2}");
    request.ext_fields.insert("j", "1");
    assert_eq!(client.call(request).await.code, 0);
    assert_eq!(client.pull_until_found("G", "%RETRY%G", 0, 0).await.bodies(), ["again"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_may_refuse_transactions_and_no_batch_begins_one() {
    let node = start(&[("rejectTransactionMessage", "true")]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let response = client.call(send_request("TopicA", 0, "x", "TRAN_MSG\u{1}true\u{2}")).await;
    assert_eq!(response.code, 16);
    node.stop().await;
}

/// A Java broker can continue with a Trireme store: it reads the op messages and its system group's offsets.
#[tokio::test(flavor = "multi_thread")]
async fn a_java_broker_finds_how_transactions_ended() {
    let node: TestBroker = start(&[("transactionOpBatchInterval", "100")]).await;
    let client = node.client();
    client.send("TopicA", 0, "plain", "").await;
    let mut half_messages = Vec::new();
    for body in ["a", "b", "c", "d"] {
        half_messages.push(send_half(&client, "TopicA", 0, body, "").await);
    }
    for (half, decision) in [(0, COMMIT), (1, ROLLBACK), (3, COMMIT)] {
        assert_eq!(end_transaction(&client, &half_messages[half], decision).await, 0);
    }
    let listed = async || {
        let lists = client.pull("G", topic::TRANSACTION_OP_HALF, 0, 0).await.messages;
        assert!(lists.iter().all(|list| list.property("TAGS") == Some("d")));
        let mut listed: Vec<u64> = lists
            .iter()
            .flat_map(|list| list.body.split(','))
            .map(|item| item.parse().expect("a number"))
            .collect();
        listed.sort_unstable();
        listed
    };
    wait_until_async("all are listed", async || listed().await == [0, 1, 3]).await;
    let group = "CID_RMQ_SYS_TRANS";
    let offset = async || client.query_offset(group, topic::TRANSACTION_HALF, None).await.1;
    wait_until_async("the offset is known", async || offset().await == Some(2)).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn every_leader_ends_a_transaction_once_and_checks_with_producers_of_any_replica() {
    let cluster = TestCluster::start(&FAST_CHECKS).await;
    let first = cluster.leader().await;
    let client = cluster.client(first);
    client.send("TopicA", 0, "plain", "").await;
    let committed = send_half(&client, "TopicA", 0, "kept", "").await;
    let late = send_half(&client, "TopicA", 0, "late", "").await;
    let checked = send_half(&client, "TopicA", 0, "asked", "").await;
    assert_eq!(end_transaction(&client, &committed, COMMIT).await, 0);
    let next = (first + 1) % 3;
    cluster.transfer_leader_to(next).await;
    // The old leader forwards the requests of producers that still use it.
    let new_client = cluster.client(next);
    for client in [&client, &new_client] {
        assert_eq!(end_transaction(client, &committed, COMMIT).await, 0);
        assert_eq!(end_transaction(client, &late, COMMIT).await, 0);
    }
    assert_eq!(bodies(&new_client, "TopicA").await, ["plain", "kept", "late"]);
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    wait_until("the leader asks through a follower", || {
        client.push_count(RequestCode::CheckTransactionState) > 0
    })
    .await;
    let check = client.first_push(RequestCode::CheckTransactionState);
    assert_eq!(parse_messages(&check.body)[0].body, "asked");
    assert_eq!(end_transaction(&client, &checked, ROLLBACK).await, 0);
    cluster.transfer_leader_to(first).await;
    assert_eq!(end_transaction(&client, &checked, COMMIT).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["plain", "kept", "late"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_producer_at_a_follower_gets_checks_of_megabytes_of_transactions_in_one_round() {
    let cluster =
        TestCluster::start(&[("transactionTimeOut", "0"), ("transactionCheckInterval", "3600000")]).await;
    let leader = cluster.leader().await;
    let sender = cluster.client(leader);
    let padding = format!("padding\u{1}{}\u{2}", "x".repeat(30_000));
    let bodies: Vec<String> = (0..150).map(|number| number.to_string()).collect();
    for body in &bodies {
        send_half(&sender, "TopicA", 0, body, &padding).await;
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let client = cluster.client((leader + 1) % 3);
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let checks = client.pushed_requests(RequestCode::CheckTransactionState);
    let checked: Vec<String> =
        checks.iter().map(|check| parse_messages(&check.body).remove(0).body).collect();
    assert_eq!(checked, bodies);
    cluster.stop().await;
}

/// Leadership changes repeatedly while concurrent requests commit each transaction.
#[tokio::test(start_paused = true)]
async fn a_commit_that_meets_a_change_of_leaders_is_delivered_once() {
    let cluster = TestCluster::start(&[]).await;
    let client = cluster.client(cluster.leader().await);
    client.send("TopicA", 0, "plain", "").await;
    let mut expected = vec!["plain".to_owned()];
    for round in 0..6 {
        let mut half_messages = Vec::new();
        for number in 0..10 {
            let body = format!("{round}-{number}");
            half_messages.push(send_half(&client, "TopicA", 0, &body, "").await);
            expected.push(body);
        }
        let connection = client.connection().await;
        let requests =
            half_messages.iter().flat_map(|half| [end_request(half, COMMIT), end_request(half, COMMIT)]);
        let calls: Vec<_> =
            requests.map(|request| connection.call(request, crate::support::WAIT_MAX)).collect();
        cluster.force_leader_change().await;
        for call in calls {
            let _ = call.await;
        }
        for half in &half_messages {
            wait_until_async("it is committed", async || end_transaction(&client, half, COMMIT).await == 0)
                .await;
        }
    }
    let mut found = Vec::new();
    wait_until_async("all are there", async || {
        let pulled = client.pull("G", "TopicA", 0, found.len() as i64).await;
        found.extend(pulled.messages.into_iter().map(|message| message.body));
        found.len() >= expected.len() && pulled.code != 0
    })
    .await;
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
    cluster.stop().await;
}

/// Background services parse these numbers. A panic there would end the process, now and at every later start.
#[tokio::test(flavor = "multi_thread")]
async fn no_number_in_a_property_stops_the_broker() {
    let node = start(&FAST_CHECKS).await;
    let client = node.client();
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    let names = [
        "CHECK_IMMUNITY_TIME_IN_SECONDS",
        "TRANSACTION_CHECK_TIMES",
        "DELAY",
        "TIMER_DELAY_SEC",
        "TIMER_DELAY_MS",
        "TIMER_DELIVER_MS",
        "RECONSUME_TIME",
        "MAX_RECONSUME_TIMES",
        "INNER_NUM",
    ];
    for name in names {
        for number in ["18446744073709551615", "9223372036854775807", "-9223372036854775808", "-1", "1e300"] {
            for transaction in ["", "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}"] {
                let properties = format!("{transaction}{name}\u{1}{number}\u{2}");
                let mut request = send_request("TopicA", 0, "extreme", &properties);
                request.ext_fields.insert("f", if transaction.is_empty() { "0" } else { "4" });
                assert!(client.call(request).await.is_response());
            }
        }
    }
    // Transaction checks continue past those messages.
    send_half(&client, "TopicA", 0, "after all", "").await;
    wait_until("the last one is asked about", || {
        let checked = client.pushed_requests(RequestCode::CheckTransactionState);
        checked.iter().any(|checked| parse_messages(&checked.body)[0].body == "after all")
    })
    .await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_commit_waits_for_the_repair_of_its_half_message() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let half = send_half(&client, "TopicA", 0, "paid", "").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let position = OffsetMessageId::parse(&half.id).expect("an offset message id").physical_offset;
    cluster.disk(leader).corrupt(&cluster.root(leader).join(format!("commitlog/{:020}", 0)), position + 89);
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["paid"]);
    cluster.stop().await;
}
