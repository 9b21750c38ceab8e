//! Requests of administration tools.

use crate::support::{
    Client, consumer_heartbeat, parse_messages, producer_heartbeat, properties, start, stop,
};
use broker::{Broker, Config, StartParams};
use protocol::body::{
    Body, BrokerStatsData, ConsumeStats, ConsumeStatsList, GroupForbidden, GroupList, HARuntimeInfo, KVTable,
    ProducerConnection, ProducerTableInfo, QueryConsumeQueueResponseBody, QueryConsumeTimeSpanBody,
    SubscriptionGroupConfig, SubscriptionGroupWrapper, TopicConfigAndMappingSerializeWrapper,
    TopicConfigAndQueueMapping, TopicList, TopicStatsTable,
};
use protocol::header::{
    CreateTopicRequestHeader, DeleteSubscriptionGroupRequestHeader, DeleteTopicRequestHeader,
    GetConsumeStatsInBrokerHeader, GetConsumeStatsRequestHeader, GetProducerConnectionListRequestHeader,
    GetSubscriptionGroupConfigRequestHeader, GetTopicConfigRequestHeader, GetTopicStatsInfoRequestHeader,
    QueryConsumeQueueRequestHeader, QueryConsumeTimeSpanRequestHeader, QueryMessageRequestHeader,
    QueryTopicConsumeByWhoRequestHeader, QueryTopicsByConsumerRequestHeader,
    UpdateGroupForbiddenRequestHeader, ViewBrokerStatsDataRequestHeader,
};
use protocol::{RemotingCommand, RequestCode};
use tempfile::TempDir;

async fn call_for_body<B: Body>(client: &Client, request: RemotingCommand) -> B {
    let response = client.call(request).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    B::decode(&response.body).expect("a body")
}

pub fn create_topic_header(topic: &str, queues: i32) -> CreateTopicRequestHeader {
    CreateTopicRequestHeader {
        topic: topic.into(),
        default_topic: "TBW102".into(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm: 6,
        topic_filter_type: "SINGLE_TAG".into(),
        ..CreateTopicRequestHeader::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_made_changed_shown_and_deleted() {
    let node = start(&[]).await;
    let client = node.client();
    let update = |header: CreateTopicRequestHeader| {
        let client = &client;
        async move { client.call_with(RequestCode::UpdateAndCreateTopic, &header).await.code }
    };
    assert_eq!(update(create_topic_header("Made", 2)).await, 0);
    assert_eq!(update(CreateTopicRequestHeader { perm: 4, ..create_topic_header("Made", 3) }).await, 0);
    assert_eq!(update(create_topic_header("TBW102", 2)).await, 29, "system topics stay as they are");
    assert_eq!(update(create_topic_header("a b", 2)).await, 29);
    assert_eq!(update(create_topic_header("Made", -1)).await, 29);
    assert_eq!(
        update(CreateTopicRequestHeader { topic_filter_type: "X".into(), ..create_topic_header("Made", 1) })
            .await,
        29
    );
    let get = GetTopicConfigRequestHeader { topic: "Made".into() };
    let request = RemotingCommand::request_with(RequestCode::GetTopicConfig, &get);
    let shown: TopicConfigAndQueueMapping = call_for_body(&client, request).await;
    assert_eq!((shown.read_queue_nums, shown.perm), (3, 4));
    let all: TopicConfigAndMappingSerializeWrapper =
        call_for_body(&client, RemotingCommand::request(RequestCode::GetAllTopicConfig)).await;
    assert!(all.topic_config_table.contains_key("Made") && all.data_version.counter > 0);
    let system: TopicList =
        call_for_body(&client, RemotingCommand::request(RequestCode::GetSystemTopicListFromBroker)).await;
    assert!(system.topic_list.contains("TBW102") && system.topic_list.contains("broker-a"));

    client.send("Gone", 0, "x", "").await;
    client.register_consumer("c1", "G", "Gone", "*").await;
    let delete = DeleteTopicRequestHeader { topic: "Gone".into() };
    assert_eq!(client.call_with(RequestCode::DeleteTopicInBroker, &delete).await.code, 0);
    assert_eq!(client.pull("G", "Gone", 0, 0).await.code, 17);
    assert_eq!(
        client
            .call_with(RequestCode::GetTopicConfig, &GetTopicConfigRequestHeader { topic: "Gone".into() })
            .await
            .code,
        17
    );
    client.send("Gone", 0, "again", "").await;
    assert_eq!(client.pull("G", "Gone", 0, 0).await.bodies(), ["again"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_made_shown_forbidden_and_deleted() {
    let node = start(&[]).await;
    let client = node.client();
    let group = SubscriptionGroupConfig {
        retry_max_times: 2,
        consume_enable: false,
        ..SubscriptionGroupConfig::new("Made")
    };
    let update =
        RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup).with_body(group.encode());
    assert_eq!(client.call(update).await.code, 0);
    let get = GetSubscriptionGroupConfigRequestHeader { group: "Made".into() };
    let shown: SubscriptionGroupConfig =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::GetSubscriptionGroupConfig, &get))
            .await;
    assert_eq!(shown, group);
    client.send("TopicA", 0, "x", "").await;
    assert_eq!(client.pull("Made", "TopicA", 0, 0).await.code, 16, "it may not consume");

    assert_eq!(client.pull("G", "TopicA", 0, 0).await.code, 0);
    let forbid = UpdateGroupForbiddenRequestHeader {
        group: "G".into(),
        topic: "TopicA".into(),
        readable: Some(false),
    };
    let shown: GroupForbidden = call_for_body(
        &client,
        RemotingCommand::request_with(RequestCode::UpdateAndGetGroupForbidden, &forbid),
    )
    .await;
    assert_eq!(shown.readable, Some(false));
    assert_eq!(client.pull("G", "TopicA", 0, 0).await.code, 16);
    let all: SubscriptionGroupWrapper =
        call_for_body(&client, RemotingCommand::request(RequestCode::GetAllSubscriptionGroupConfig)).await;
    assert_eq!(all.forbidden_table.expect("bans")["G"]["TopicA"], 4 | 1, "for RocketMQ and for release 0.4");
    assert!(
        all.subscription_group_table.contains_key("Made")
            && all.subscription_group_table.contains_key("TOOLS_CONSUMER")
    );

    let delete = DeleteSubscriptionGroupRequestHeader { group_name: "Made".into(), clean_offset: true };
    assert_eq!(client.call_with(RequestCode::DeleteSubscriptionGroup, &delete).await.code, 0);
    assert!(node.broker.parts().metadata.groups.get("Made").is_none());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_see_how_far_groups_are() {
    let node = start(&[]).await;
    let client = node.client();
    client.heartbeat(&consumer_heartbeat("c1", "G", "TopicA", "*", 1)).await;
    client.heartbeat(&producer_heartbeat("p1", "PG")).await;
    for text in ["0", "1", "2"] {
        client.send("TopicA", 0, text, "").await;
    }
    node.broker.parts().metadata.offsets.buffer("G", "TopicA", 0, 1);

    let stats = GetTopicStatsInfoRequestHeader { topic: "TopicA".into() };
    let stats: TopicStatsTable =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::GetTopicStatsInfo, &stats)).await;
    assert_eq!(stats.offset_table.len(), 4);
    assert_eq!(stats.offset_table.values().map(|offset| offset.max_offset).sum::<i64>(), 3);
    assert!(stats.offset_table.values().next().is_some_and(|offset| offset.last_update_timestamp > 0));

    let header = GetConsumeStatsRequestHeader { consumer_group: "G".into(), topic: None, topic_list: None };
    let stats: ConsumeStats =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::GetConsumeStats, &header)).await;
    let (_, offset) = stats.offset_table.first_key_value().expect("a queue");
    assert_eq!((offset.broker_offset, offset.consumer_offset, offset.pull_offset), (3, 1, 1));
    assert!(offset.last_timestamp > 0);

    let header = GetConsumeStatsInBrokerHeader { is_order: false };
    let list: ConsumeStatsList =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::GetBrokerConsumeStats, &header))
            .await;
    assert_eq!(list.total_diff, 2);

    let header = QueryConsumeTimeSpanRequestHeader { topic: "TopicA".into(), group: "G".into() };
    let spans: QueryConsumeTimeSpanBody =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::QueryConsumeTimeSpan, &header))
            .await;
    assert_eq!(spans.consume_time_span_set.len(), 4);

    let header = QueryTopicConsumeByWhoRequestHeader { topic: "TopicA".into() };
    let groups: GroupList =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::QueryTopicConsumeByWho, &header))
            .await;
    assert!(groups.group_list.contains("G"));
    let header = QueryTopicsByConsumerRequestHeader { group: "G".into() };
    let topics: TopicList =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::QueryTopicsByConsumer, &header))
            .await;
    assert!(topics.topic_list.contains("TopicA"));

    let header = GetProducerConnectionListRequestHeader { producer_group: "PG".into() };
    let shown: ProducerConnection = call_for_body(
        &client,
        RemotingCommand::request_with(RequestCode::GetProducerConnectionList, &header),
    )
    .await;
    assert_eq!(shown.connection_set[0].client_id, "p1");
    let all: ProducerTableInfo =
        call_for_body(&client, RemotingCommand::request(RequestCode::GetAllProducerInfo)).await;
    assert_eq!(all.data["PG"].len(), 1);
    assert!(all.data["PG"][0].remote_ip.starts_with("/127.0.0.1:"), "{}", all.data["PG"][0].remote_ip);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_found_by_key_and_units_shown() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "one", "KEYS\u{1}red blue\u{2}UNIQ_KEY\u{1}U1\u{2}").await;
    client.send("TopicA", 0, "two", "KEYS\u{1}blue\u{2}TAGS\u{1}TagA\u{2}").await;
    let query = |key: &str| QueryMessageRequestHeader {
        topic: "TopicA".into(),
        key: key.into(),
        max_num: 10,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    let found = async |key: &str| {
        let response = client.call_with(RequestCode::QueryMessage, &query(key)).await;
        (
            response.code,
            parse_messages(&response.body).into_iter().map(|message| message.body).collect::<Vec<_>>(),
        )
    };
    assert_eq!(found("blue").await.1.len(), 2);
    assert_eq!(found("red").await, (0, vec!["one".to_owned()]));
    assert_eq!(found("green").await, (22, vec![]));
    let unique = RemotingCommand::request_with(RequestCode::QueryMessage, &query("U1"))
        .with_ext("_UNIQUE_KEY_QUERY", "true");
    assert_eq!(parse_messages(&client.call(unique).await.body)[0].body, "one");

    let header = QueryConsumeQueueRequestHeader {
        topic: Some("TopicA".into()),
        count: 10,
        ..QueryConsumeQueueRequestHeader::default()
    };
    let units: QueryConsumeQueueResponseBody =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::QueryConsumeQueue, &header)).await;
    assert_eq!((units.min_queue_index, units.max_queue_index), (0, 2));
    let units = units.queue_data.expect("units");
    assert_eq!(units.iter().map(|unit| unit.tags_code).collect::<Vec<_>>(), [0, 2_598_919]);
    let absent = QueryConsumeQueueRequestHeader { queue_id: 9, ..header };
    let response = client.call_with(RequestCode::QueryConsumeQueue, &absent).await;
    assert_eq!((response.code, response.remark.as_deref()), (1, Some("9@TopicA is not exist!")));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_the_broker() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "x", "").await;
    let info: KVTable =
        call_for_body(&client, RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)).await;
    for key in [
        "brokerActive",
        "brokerVersionDesc",
        "putTps",
        "getTransferredTps",
        "sendThreadPoolQueueSize",
        "pullThreadPoolQueueSize",
        "sendThreadPoolQueueHeadWaitTimeMills",
        "pageCacheLockTimeMills",
        "earliestMessageTimeStamp",
        "commitLogDiskRatio",
        "timerReadBehind",
        "timerEnqueueTps",
        "msgPutTotalTodayNow",
        "commitLogMaxOffset",
        "runtime",
        "putMessageDistributeTime",
        "remainHowManyDataToFlush",
    ] {
        assert!(info.table.contains_key(key), "{key}");
    }
    assert_eq!(info.table["msgPutTotalTodayNow"], "1");
    let version = &info.table["brokerVersionDesc"];
    assert!(version.starts_with("Trireme_"), "our tools look for the name: {version}");
    let numbers = version.trim_start_matches(|item: char| !item.is_ascii_digit());
    assert!(numbers.starts_with("5.3.3"), "RocketMQ's dashboard reads the first numbers: {version}");
    let first_rate = info.table["putTps"].split(' ').next().expect("three numbers");
    assert!(first_rate.parse::<f64>().is_ok());
    let status: HARuntimeInfo =
        call_for_body(&client, RemotingCommand::request(RequestCode::GetBrokerHaStatus)).await;
    assert!(status.master && status.master_commit_log_max_offset > 0);

    let header =
        ViewBrokerStatsDataRequestHeader { stats_name: "TOPIC_PUT_NUMS".into(), stats_key: "TopicA".into() };
    let _: BrokerStatsData =
        call_for_body(&client, RemotingCommand::request_with(RequestCode::ViewBrokerStatsData, &header))
            .await;
    let header =
        ViewBrokerStatsDataRequestHeader { stats_name: "TOPIC_PUT_NUMS".into(), stats_key: "None".into() };
    assert_eq!(client.call_with(RequestCode::ViewBrokerStatsData, &header).await.code, 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_is_shown_changed_and_kept() {
    let directory = TempDir::new().expect("a directory");
    let file = directory.path().join("broker.conf");
    let text = format!("# mine\n{}", properties(&directory, &[]).to_text());
    std::fs::write(&file, &text).expect("written");
    let (config, _) = Config::parse(&daemon::config::read_file(&file).expect("readable")).expect("valid");
    let broker = Broker::start(StartParams { config_file: Some(file.clone()), ..StartParams::new(config) })
        .await
        .expect("started");
    let client = Client::new(&broker.local_addr().to_string());
    let response = client.call(RemotingCommand::request(RequestCode::GetBrokerConfig)).await;
    let shown = String::from_utf8(response.body.to_vec()).expect("text");
    assert!(shown.contains("brokerName=broker-a\n") && response.ext_fields.contains("version"));
    // The values in effect, also for keys that the file does not set, and the keys that `exportConfigs` of RocketMQ 4 requires.
    let own_port = format!("listenPort={}", broker.local_addr().port());
    for line in [own_port.as_str(), "brokerIP2=127.0.0.1", "filterServerNums=0", "useTLS=false"] {
        assert!(shown.lines().any(|shown| shown == line), "{line} is not in\n{shown}");
    }
    let update = async |text: &str| {
        client
            .call(RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text.to_owned()))
            .await
            .code
    };
    assert_eq!(update("maxMessageSize=3\nconnectionsMax=5000").await, 0);
    assert_eq!(update("maxMessageSize=a lot").await, 1);
    assert_eq!(update("noSuchKey=1").await, 29);
    assert_eq!(update("configBlackList=x").await, 16);
    let config = broker.parts().config.get();
    assert_eq!((config.store.max_message_size.0, config.broker.connections_max), (3, 20_000));
    let response = client.call(crate::support::send_request("TopicA", 0, "four", "")).await;
    assert_eq!(response.code, 13, "the new limit counts at once");
    let persisted = std::fs::read_to_string(&file).expect("readable");
    assert!(
        persisted.starts_with("# mine\n")
            && persisted.contains("maxMessageSize=3\n")
            && persisted.contains("connectionsMax=5000\n")
    );
    // As in a container whose file is mounted read-only.
    std::fs::remove_file(&file).expect("removed");
    let change = |text: &str| {
        client.call(RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text.to_owned()))
    };
    let response = change("maxMessageSize=4000").await;
    let remark = response.remark.unwrap_or_default();
    assert!(response.code == 0 && remark.contains("until the next start"), "{remark}");
    assert_eq!(broker.parts().config.get().store.max_message_size.0, 4_000);
    assert_ne!(change("connectionsMax=5001").await.code, 0, "only a file could keep it until the next start");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_query_by_key_returns_the_requested_count_or_says_that_there_is_more() {
    let (_world, broker, client) =
        crate::simulated::SimWorld::start_serving(&[("maxMsgsNumBatch", "70")]).await;
    let query = async |max_num| {
        let header = QueryMessageRequestHeader {
            topic: "TopicA".into(),
            key: "order".into(),
            max_num,
            begin_timestamp: 0,
            end_timestamp: i64::MAX,
        };
        let response = client.call_with(RequestCode::QueryMessage, &header).await;
        (
            parse_messages(&response.body).len(),
            response.remark.is_some_and(|text| text.contains("maxMsgsNumBatch")),
        )
    };
    for _ in 0..70 {
        client.send("TopicA", 0, "event", "KEYS\u{1}order\u{2}").await;
    }
    assert_eq!(query(200).await, (70, false));
    client.send("TopicA", 0, "event", "KEYS\u{1}order\u{2}").await;
    assert_eq!([query(3).await, query(70).await, query(200).await], [(3, false), (70, false), (70, true)]);
    stop(broker).await;
}
