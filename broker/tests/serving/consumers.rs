//! Registration of clients, queue locks, retries and dead letters.

use std::sync::Arc;

use crate::simulated::SimWorld;
use crate::support::{
    Client, TestBroker, consumer_heartbeat, parse_send_result, producer_heartbeat, properties, send_header,
    send_request, start, stop, wait_until,
};
use broker::{Broker, Config, StartParams};
use doubles::MemDisk;
use net::Network;
use protocol::body::{
    Body, ConsumerConnection, ConsumerData, GetConsumerListByGroupResponseBody, HeartbeatData,
    LockBatchRequestBody, LockBatchResponseBody, MessageModel, MessageQueue, UnlockBatchRequestBody,
};
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, DeleteSubscriptionGroupRequestHeader,
    GetConsumerConnectionListRequestHeader, GetConsumerListByGroupRequestHeader,
    GetConsumerRunningInfoRequestHeader, ReplyMessageRequestHeader, UnregisterClientRequestHeader,
};
use protocol::{RemotingCommand, RequestCode};
use tempfile::TempDir;

pub async fn members(client: &Client, group: &str) -> (i32, Vec<String>) {
    let header = GetConsumerListByGroupRequestHeader { consumer_group: group.into() };
    let response = client.call_with(RequestCode::GetConsumerListByGroup, &header).await;
    let body = GetConsumerListByGroupResponseBody::decode(&response.body).unwrap_or_default();
    (response.code, body.consumer_id_list)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_a_group_are_notified_of_each_other() {
    let node = start(&[]).await;
    let (one, two) = (node.client(), node.client());
    assert_eq!(members(&one, "G").await, (1, vec![]), "an empty list would stop its consumers");
    one.register_consumer("c1", "G", "TopicA", "*").await;
    wait_until("the new member is notified of itself", || {
        one.push_count(RequestCode::NotifyConsumerIdsChanged) == 1
    })
    .await;
    two.register_consumer("c2", "G", "TopicA", "*").await;
    wait_until("both are notified", || {
        one.push_count(RequestCode::NotifyConsumerIdsChanged) == 2
            && two.push_count(RequestCode::NotifyConsumerIdsChanged) == 1
    })
    .await;
    two.register_consumer("c2", "G", "TopicA", "*").await;
    assert_eq!(members(&one, "G").await, (0, vec!["c1".to_owned(), "c2".to_owned()]));
    assert_eq!(one.push_count(RequestCode::NotifyConsumerIdsChanged), 2, "a repeated heartbeat is no news");

    two.connection().await.close();
    wait_until("the remaining member is notified", || {
        one.push_count(RequestCode::NotifyConsumerIdsChanged) == 3
    })
    .await;
    assert_eq!(members(&one, "G").await.1, ["c1"]);
    let header = UnregisterClientRequestHeader {
        client_id: "c1".into(),
        producer_group: None,
        consumer_group: Some("G".into()),
    };
    one.call_with(RequestCode::UnregisterClient, &header).await;
    assert_eq!(members(&one, "G").await.0, 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcasting_group_is_registered_but_not_notified() {
    let node = start(&[]).await;
    let client = node.client();
    let mut data = consumer_heartbeat("c1", "G", "TopicA", "*", 1);
    data.consumer_data_set[0].message_model = MessageModel::Broadcasting;
    client.heartbeat(&data).await;
    assert_eq!(members(&client, "G").await.1, ["c1"]);
    assert_eq!(client.push_count(RequestCode::NotifyConsumerIdsChanged), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_heartbeats_of_other_languages_are_understood() {
    let node = start(&[]).await;
    let client = node.client();
    for (group, text) in [
        (
            "Go",
            r#"{"clientID":"go@1","producerDataSet":[],"consumerDataSet":[{"groupName":"Go","consumeType":"CONSUME_PASSIVELY",
            "messageModel":"CLUSTERING","consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","subscriptionDataSet":[{"topic":"T",
            "subString":"*","subVersion":1700000000000000000}],"unitMode":false}]}"#,
        ),
        (
            "Cpp",
            "{\"clientID\":\"cpp@1\",\"consumerDataSet\":[{\"groupName\":\"Cpp\",\"consumeType\":1,\"messageModel\":1,\
             \"consumeFromWhere\":0,\"subscriptionDataSet\":[{\"topic\":\"T\",\"subString\":\"TagA\",\"subVersion\":\"5\"}]}]}\n",
        ),
        (
            "DotNet",
            r#"{"ClientID":"net@1","ConsumerDataSet":[{"GroupName":"DotNet","SubscriptionDataSet":[{"Topic":"T","SubString":"*"}]}]}"#,
        ),
        ("Bare", r#"{"clientID":"b@1","consumerDataSet":[{"groupName":"Bare"}],"later":{"x":[1]}}"#),
    ] {
        let heartbeat = RemotingCommand::request(RequestCode::HeartBeat).with_body(text.to_owned());
        let response = client.call(heartbeat).await;
        assert_eq!(response.code, 0, "{group}: {:?}", response.remark);
        assert_eq!(members(&client, group).await.0, 0, "{group}");
    }
    client.heartbeat(&HeartbeatData::default()).await;
    let header = GetConsumerConnectionListRequestHeader { consumer_group: "Cpp".into() };
    let response = client.call_with(RequestCode::GetConsumerConnectionList, &header).await;
    let body = ConsumerConnection::decode(&response.body).expect("a body");
    assert_eq!(body.connection_set.len(), 1);
    assert_eq!(body.subscription_table["T"].sub_string, "TagA");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_locked_for_one_client_of_a_group() {
    let node = start(&[]).await;
    let client = node.client();
    let queues: std::collections::BTreeSet<_> =
        (0..2).map(|id| MessageQueue::new("TopicA", "broker-a", id)).collect();
    let lock = |id: &str| LockBatchRequestBody {
        client_id: id.into(),
        consumer_group: "G".into(),
        mq_set: queues.clone(),
        only_this_broker: false,
    };
    let locked = async |id: &str| {
        let request = RemotingCommand::request(RequestCode::LockBatchMq).with_body(lock(id).encode());
        LockBatchResponseBody::decode(&client.call(request).await.body).expect("a body").lock_ok_mq_set.len()
    };
    assert_eq!(locked("c1").await, 2);
    assert_eq!(locked("c2").await, 0);
    let unlock = UnlockBatchRequestBody {
        client_id: "c1".into(),
        consumer_group: "G".into(),
        mq_set: queues.iter().take(1).cloned().collect(),
        only_this_broker: false,
    };
    client.call(RemotingCommand::request(RequestCode::UnlockBatchMq).with_body(unlock.encode())).await;
    assert_eq!(locked("c2").await, 1);
    assert_eq!(locked("c1").await, 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_with_most_of_the_locks_that_it_may_have_renews_them() {
    const QUEUES: usize = 60_000;
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let body = LockBatchRequestBody {
        client_id: "c1".into(),
        consumer_group: "G".into(),
        mq_set: (0..QUEUES as i32).map(|id| MessageQueue::new("T", "b", id)).collect(),
        only_this_broker: false,
    };
    let lock = |body: &LockBatchRequestBody| {
        RemotingCommand::request(RequestCode::LockBatchMq).with_body(body.encode())
    };
    let client = world.client();
    for round in ["taken", "renewed"] {
        let response = client.call(lock(&body)).await;
        assert_eq!(response.code, 0, "{round}: {:?}", response.remark);
        let locked = LockBatchResponseBody::decode(&response.body).expect("a body").lock_ok_mq_set.len();
        assert_eq!(locked, QUEUES, "{round}");
    }
    // Locks of another group count separately, and exceed the client's limit.
    let other = LockBatchRequestBody { consumer_group: "H".into(), ..body };
    assert_ne!(client.call(lock(&other)).await.code, 0);
    stop(broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_sent_back_comes_again_and_finally_becomes_a_dead_letter() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.send("TopicA", 0, "bitter", "UNIQ_KEY\u{1}ABC\u{2}").await;
    let original = client.pull("G", "TopicA", 0, 0).await.messages.remove(0);
    let send_back = |physical: u64, delay_level: i32, max: Option<i32>| ConsumerSendMsgBackRequestHeader {
        offset: physical as i64,
        group: "G".into(),
        delay_level,
        origin_topic: Some("TopicA".into()),
        max_reconsume_times: max,
        ..ConsumerSendMsgBackRequestHeader::default()
    };
    let response = client
        .call_with(RequestCode::ConsumerSendMsgBack, &send_back(original.physical_offset, 1, None))
        .await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    let retried = client.pull_until_found("G", "%RETRY%G", 0, 0).await.messages.remove(0);
    assert_eq!((retried.body.as_str(), retried.reconsume_times), ("bitter", 1));
    assert_eq!(retried.property("RETRY_TOPIC"), Some("TopicA"));
    assert_eq!(retried.property("UNIQ_KEY"), Some("ABC"));
    assert_eq!((retried.property("DELAY"), retried.property("WAIT")), (Some("1"), Some("false")));
    assert_eq!((retried.property("REAL_TOPIC"), retried.property("REAL_QID")), (Some("%RETRY%G"), Some("0")));
    assert!(retried.property("ORIGIN_MESSAGE_ID").is_some());

    let response = client
        .call_with(RequestCode::ConsumerSendMsgBack, &send_back(retried.physical_offset, 0, Some(1)))
        .await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    let dead = client.pull_until_found("G", "%DLQ%G", 0, 0).await.messages.remove(0);
    assert_eq!((dead.body.as_str(), dead.reconsume_times), ("bitter", 2));
    assert_eq!((dead.property("DELAY"), dead.property("REAL_TOPIC")), (Some("0"), Some("%RETRY%G")));
    assert_eq!(dead.property("RETRY_TOPIC"), Some("TopicA"));
    assert_eq!(dead.property("ORIGIN_MESSAGE_ID"), retried.property("ORIGIN_MESSAGE_ID"));

    let response = client.call_with(RequestCode::ConsumerSendMsgBack, &send_back(1 << 40, 0, None)).await;
    assert_eq!(response.code, 1, "no such message");
    let unknown = ConsumerSendMsgBackRequestHeader { group: "Unknown".into(), ..send_back(0, 0, None) };
    assert_eq!(client.call_with(RequestCode::ConsumerSendMsgBack, &unknown).await.code, 26);
    node.stop().await;
}

/// Sends a message, which a consumer then sends back. Returns the header of that request.
async fn first_send_back(client: &Client) -> ConsumerSendMsgBackRequestHeader {
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.call(send_request("TopicA", 0, "bitter", "")).await;
    let original = client.pull_until_found("G", "TopicA", 0, 0).await.messages.remove(0);
    let header = ConsumerSendMsgBackRequestHeader {
        offset: original.physical_offset as i64,
        group: "G".into(),
        ..ConsumerSendMsgBackRequestHeader::default()
    };
    let response = client.call_with(RequestCode::ConsumerSendMsgBack, &header).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    header
}

/// Runs in real time, because a stalled disk blocks threads.
#[tokio::test(flavor = "multi_thread")]
async fn a_send_back_succeeds_only_when_its_copy_is_on_the_disk() {
    let disk = Arc::new(MemDisk::new());
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let keys =
        [("syncFlushTimeout", "1000"), ("mappedFileSizeCommitLog", "65536"), ("maxMessageSize", "32768")];
    let (config, _) = Config::parse(&properties(&directory, &keys)).expect("valid");
    let broker =
        Broker::start(StartParams { disk: Arc::clone(&disk) as _, ..StartParams::new(config) }).await;
    let broker = broker.expect("it starts");
    let address = broker.local_addr().to_string();
    let node = TestBroker::new(broker, &directory, address, Network::Tcp);
    let client = node.client();
    let header = first_send_back(&client).await;
    disk.stall_syncs(true);
    let response = client.call_with(RequestCode::ConsumerSendMsgBack, &header).await;
    disk.stall_syncs(false);
    assert_ne!(response.code, 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_sync_master_without_its_slave_accepts_a_send_back() {
    let (_world, broker, client) = SimWorld::start_serving(&[("brokerRole", "SYNC_MASTER")]).await;
    first_send_back(&client).await;
    stop(broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_that_was_tried_too_often_goes_to_the_dead_letters() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    let header = protocol::header::SendMessageRequestHeader {
        reconsume_times: Some(3),
        max_reconsume_times: Some(2),
        ..send_header("%RETRY%G", 0, "DELAY\u{1}3\u{2}")
    };
    let request = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body("dead");
    assert_eq!(client.call(request).await.code, 0);
    let dead = client.pull_until_found("G", "%DLQ%G", 0, 0).await;
    assert_eq!((dead.bodies(), dead.messages[0].property("DELAY")), (vec!["dead"], Some("-1")));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tools_request_to_a_consumer_is_forwarded() {
    let node = start(&[]).await;
    let (tool, consumer) = (node.client(), node.client());
    let header = GetConsumerRunningInfoRequestHeader {
        consumer_group: "G".into(),
        client_id: "c1".into(),
        jstack_enable: false,
    };
    assert_eq!(tool.call_with(RequestCode::GetConsumerRunningInfo, &header).await.code, 206);
    consumer.register_consumer("c1", "G", "TopicA", "*").await;
    consumer.set_response_body("running".into());
    let response = tool.call_with(RequestCode::GetConsumerRunningInfo, &header).await;
    assert_eq!((response.code, &response.body[..]), (0, &b"running"[..]));
    assert_eq!(consumer.push_count(RequestCode::GetConsumerRunningInfo), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_makes_the_retry_topic_and_a_producers_makes_nothing() {
    let node = start(&[]).await;
    let client = node.client();
    client.heartbeat(&producer_heartbeat("p1", "PG")).await;
    client
        .heartbeat(&HeartbeatData {
            client_id: "c".into(),
            consumer_data_set: vec![ConsumerData {
                group_name: "G".into(),
                unit_mode: true,
                ..ConsumerData::default()
            }],
            ..HeartbeatData::default()
        })
        .await;
    let parts = node.broker.parts();
    assert_eq!(
        parts.metadata.topics.get("%RETRY%G").map(|topic| (topic.queues(), topic.config.topic_sys_flag)),
        Some((1, 2))
    );
    assert!(parts.metadata.groups.get("PG").is_none());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_heartbeat_restores_what_has_changed_since_the_last() {
    let node = start(&[]).await;
    let (client, other, parts) = (node.client(), node.client(), node.broker.parts());
    let mut heartbeat = consumer_heartbeat("c1", "G", "TopicA", "*", 1);
    heartbeat.consumer_data_set[0].subscription_data_set.truncate(1);
    client.heartbeat(&heartbeat).await;

    let delete = DeleteSubscriptionGroupRequestHeader { group_name: "G".into(), clean_offset: true };
    assert_eq!(client.call_with(RequestCode::DeleteSubscriptionGroup, &delete).await.code, 0);
    client.heartbeat(&heartbeat).await;
    assert!(parts.metadata.groups.get("G").is_some());

    let (client_id, consumer_group) = ("c1".into(), Some("G".into()));
    let leave = UnregisterClientRequestHeader { client_id, producer_group: None, consumer_group };
    client.call_with(RequestCode::UnregisterClient, &leave).await;
    client.heartbeat(&heartbeat).await;
    assert_eq!(members(&client, "G").await.1, ["c1"]);

    let mut other_heartbeat = consumer_heartbeat("c2", "G", "TopicB", "*", 1);
    other_heartbeat.consumer_data_set[0].subscription_data_set.truncate(1);
    other.heartbeat(&other_heartbeat).await;
    client.heartbeat(&heartbeat).await;
    let header = GetConsumerConnectionListRequestHeader { consumer_group: "G".into() };
    let listed = client.call_with(RequestCode::GetConsumerConnectionList, &header).await;
    let topics = ConsumerConnection::decode(&listed.body).unwrap().subscription_table.into_keys();
    assert_eq!(Vec::from_iter(topics), ["TopicA"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_of_many_new_groups_is_one_change_of_each_table() {
    let node = start(&[]).await;
    let client = node.client();
    let parts = node.broker.parts();
    let counters =
        || (parts.metadata.groups.read().version().counter, parts.metadata.topics.read().version().counter);
    let before = counters();
    let mut data = consumer_heartbeat("c1", "G", "T", "*", 1);
    let one = data.consumer_data_set[0].clone();
    let named = |n| ConsumerData { group_name: format!("G{n}"), ..one.clone() };
    data.consumer_data_set = (0..3000).map(named).collect();
    // An invalid name is skipped and does not affect the others.
    data.consumer_data_set[7].group_name = "not a name!".to_owned();
    client.heartbeat(&data).await;
    assert_eq!(counters(), (before.0 + 1, before.1 + 1));
    assert!(
        parts.metadata.groups.get("G2999").is_some() && parts.metadata.topics.get("%RETRY%G2999").is_some()
    );
    assert_eq!(members(&client, "G1500").await.1, ["c1"]);
    node.stop().await;
}

/// The reply of a client to another client's request.
fn reply_request(client_id: &str) -> RemotingCommand {
    let properties =
        format!("REPLY_TO_CLIENT\u{1}{client_id}\u{2}CORRELATION_ID\u{1}c-1\u{2}MSG_TYPE\u{1}reply\u{2}");
    let header = send_header("DefaultCluster_REPLY_TOPIC", 0, &properties);
    RemotingCommand::request_with(RequestCode::SendReplyMessageV2, &header).with_body("an answer")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_is_pushed_to_the_requester_and_stored() {
    let node = start(&[]).await;
    let (requester, responder) = (node.client(), node.client());
    requester.heartbeat(&producer_heartbeat("asking@1", "AskingGroup")).await;
    let response = parse_send_result(&responder.call(reply_request("asking@1")).await);
    assert_eq!((response.queue, response.offset), (0, 0));
    assert_eq!(requester.push_count(RequestCode::PushReplyMessageToClient), 1);
    let push = requester.first_push(RequestCode::PushReplyMessageToClient);
    let header: ReplyMessageRequestHeader = push.header().expect("the push's header");
    let text = header.properties.as_deref().unwrap_or_default();
    assert_eq!(protocol::properties::get(text, "CORRELATION_ID"), Some("c-1"));
    assert!(protocol::properties::get(text, "PUSH_REPLY_TIME").is_some());
    assert_eq!(protocol::properties::get(text, "MSG_REGION"), Some("DefaultRegion"));
    assert!(header.born_host.starts_with("127.0.0.1:"), "{}", &*header.born_host);
    assert_eq!(&push.body[..], b"an answer");
    let stored = responder.pull_until_found("G", "DefaultCluster_REPLY_TOPIC", 0, 0).await;
    assert_eq!(stored.bodies(), ["an answer"]);

    let response = responder.call(reply_request("nobody@1")).await;
    assert_eq!(response.code, 1);
    assert_eq!(response.remark.as_deref(), Some("push reply message fail, channel of <nobody@1> not found."));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_are_not_stored_where_the_configuration_says_so() {
    let node = start(&[("storeReplyMessageEnable", "false")]).await;
    let (requester, responder) = (node.client(), node.client());
    requester.heartbeat(&producer_heartbeat("asking@1", "AskingGroup")).await;
    let response = parse_send_result(&responder.call(reply_request("asking@1")).await);
    assert_eq!((response.id.as_str(), response.offset), ("0", 0));
    assert_eq!(responder.pull("G", "DefaultCluster_REPLY_TOPIC", 0, 0).await.max, 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_a_full_disk_cannot_create_does_not_keep_its_client_out_of_other_groups() {
    let disk = std::sync::Arc::new(doubles::MemDisk::new());
    let mut world = SimWorld::new();
    world.disk = disk.clone();
    let broker = world.start(&[]).await;
    let first = world.client();
    first.register_consumer("first", "Known", "TopicA", "*").await;
    disk.set_capacity(Some(0));
    let mut data = consumer_heartbeat("second", "Known", "TopicA", "*", 1);
    data.consumer_data_set.extend(consumer_heartbeat("second", "New", "TopicA", "*", 1).consumer_data_set);
    let second = world.client();
    second.heartbeat(&data).await;
    assert_eq!(members(&second, "Known").await.1, ["first", "second"]);
    disk.set_capacity(None);
    stop(broker).await;
}
