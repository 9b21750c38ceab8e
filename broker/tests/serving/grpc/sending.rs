//! gRPC producers: message types, send limits and transactions.

use grpc::messages::*;
use protocol::header::PullMessageRequestHeader;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, sys_flag};

use super::cluster::{NAMESRV, PROXY, name_server, start_cluster, start_proxy};
use super::support::{
    Duration_, GrpcTestClient, GrpcWorld, START_MS, bodies, code, followers, message, sleep_secs,
};
use crate::support::stop;

#[tokio::test(start_paused = true)]
async fn each_message_of_a_send_has_its_own_result() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    let client = world.client(1, "p").await;
    let messages = vec![
        message("T", "one", |_| {}),
        message("T", "two", |system| system.tag = Some("a|b".to_owned())),
        message("T", "three", |_| {}),
    ];
    let sent: SendMessageResponse = client.call("SendMessage", &SendMessageRequest { messages }).await;
    assert_eq!(code(&sent.status), Code::MultipleResults);
    let codes: Vec<Code> = sent.entries.iter().map(|entry| code(&entry.status)).collect();
    assert_eq!(codes, [Code::Ok, Code::IllegalMessageTag, Code::Ok]);
    assert_eq!((sent.entries[0].offset, sent.entries[2].offset), (0, 1));
    assert_eq!(
        (sent.entries[0].message_id.as_str(), sent.entries[0].transaction_id.as_str()),
        ("id-one", "id-one")
    );
    for (topic, expected) in
        [("Unknown", Code::TopicNotFound), ("TBW102", Code::IllegalTopic), ("", Code::MessageCorrupted)]
    {
        assert_eq!(code(&client.try_send(message(topic, "x", |_| {})).await.status), expected, "{topic}");
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_send_limit_takes_or_refuses_the_messages_of_a_call_together_also_through_a_follower() {
    let world = GrpcWorld::new();
    let (leader, _brokers) = world.start_group(&[("sendLimits", "topic:T,messages=1")]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let client = world.client(followers(leader)[0], "p").await;
    let send = async |call: u32| {
        let messages = (0..10).map(|number| message("T", &format!("{call}-{number}"), |_| {})).collect();
        let sent: SendMessageResponse = client.call("SendMessage", &SendMessageRequest { messages }).await;
        code(&sent.status)
    };
    assert_eq!((send(1).await, send(2).await), (Code::Ok, Code::TooManyRequests));
    sleep_secs(10).await;
    assert_eq!(send(2).await, Code::Ok);
}

#[tokio::test(start_paused = true)]
async fn what_an_endpoint_or_a_proxy_refuses_is_in_the_diagnostics_of_a_broker() {
    let world = GrpcWorld::new();
    let _servers = (start_cluster(&world, 1, "T", "FIFO").await, start_proxy(&world, &[]));
    for endpoint in [1, PROXY] {
        let client = world.client(endpoint, "p").await;
        for topic in ["T", "Unknown"] {
            client.try_send(message(topic, "x", |_| {})).await;
        }
    }
    sleep_secs(10).await;
    let response =
        world.call_remoting(1, RemotingCommand::request(RequestCode::GetDiagnostics)).await.unwrap();
    let report: diagnostics::Diagnostics = serde_json::from_slice(&response.body).unwrap();
    for is_from_proxy in [false, true] {
        let all =
            report.other_refusals.iter().filter(|item| item.reason.contains("mqproxy on") == is_from_proxy);
        let mut refused = Vec::from_iter(all.map(|item| (&*item.topic, &*item.code)));
        refused.sort_unstable();
        assert_eq!(refused, [("T", "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE"), ("Unknown", "TOPIC_NOT_FOUND")]);
    }
}

type MessageKind = (&'static str, fn(&mut SystemProperties));

#[tokio::test(start_paused = true)]
async fn a_topic_takes_its_own_kind_of_messages_alone() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    let client = world.client(1, "p").await;
    let kinds: [MessageKind; 4] = [
        ("NORMAL", |_| {}),
        ("FIFO", |system| system.message_group = Some("g".to_owned())),
        ("DELAY", |system| system.delivery_timestamp = Some(Timestamp::from_ms(START_MS + 60_000))),
        ("TRANSACTION", |system| system.message_type = MessageType::Transaction as i32),
    ];
    for (topic, _) in kinds {
        world.create_topic(1, topic, topic, 2).await;
        let route = QueryRouteRequest { topic: Some(Resource::named(topic)), ..QueryRouteRequest::default() };
        let route: QueryRouteResponse = client.call("QueryRoute", &route).await;
        assert_eq!((route.message_queues.len(), route.message_queues[0].accept_message_types.len()), (2, 1));
        for (kind, change) in kinds {
            let sent = client.try_send(message(topic, kind, change)).await;
            let fits = if kind == topic { Code::Ok } else { Code::MessagePropertyConflictWithType };
            assert_eq!(code(&sent.status), fits, "{kind} in {topic}");
        }
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn topics_without_a_type_take_everything_where_the_configuration_says_so() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[("defaultTopicMessageType", "MIXED")]).await;
    let client = world.client(1, "p").await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    let ordered = || message("Old", "x", |system| system.message_group = Some("g".to_owned()));
    // A producer of the remoting protocol creates its topic.
    let header = protocol::header::SendMessageRequestHeader {
        producer_group: "p".into(),
        topic: "Old".into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: 1,
        ..Default::default()
    };
    let created = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body("first");
    assert_eq!(world.call_remoting(1, created).await.unwrap().code, 0);
    client.send(ordered()).await;
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn messages_of_one_group_share_a_queue_and_urgent_ones_come_first() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "Ordered", "FIFO", 8).await;
    world.create_topic(1, "Urgent", "PRIORITY", 4).await;
    let client = world.client(1, "p").await;
    for number in 0..5 {
        let sent = client.send(message("Ordered", &number.to_string(), |system| {
            system.message_group = Some("order-7".to_owned());
        }));
        assert_eq!(sent.await.offset, number);
    }
    for (body, priority) in [("low", 0), ("high", 9), ("middle", 2)] {
        client.send(message("Urgent", body, |system| system.priority = Some(priority))).await;
    }
    let header = protocol::header::SendMessageRequestHeader {
        producer_group: "p".into(),
        topic: "Urgent".into(),
        default_topic: "TBW102".into(),
        properties: Some("_SYS_MSG_PRIORITY_\u{1}1\u{2}".into()),
        ..Default::default()
    };
    let remoting = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body("remoting");
    assert_eq!(world.call_remoting(1, remoting).await.unwrap().code, 0);
    let received = client.receive("Urgent", 30_000).await;
    let order: Vec<&str> = received.iter().map(|item| item.body.as_str()).collect();
    assert_eq!(order, ["high", "middle", "remoting", "low"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_may_leave_capacity_for_less_urgent_messages_and_a_broker_may_count_priorities_downwards() {
    for (is_ascending, percent, expected_low) in
        [(true, 100, 0..=0), (true, 50, 7..=13), (true, 0, 20..=20), (false, 100, 40..=40)]
    {
        let world = GrpcWorld::new();
        let broker = world.start(1, &[("priorityOrderAsc", &is_ascending.to_string())]).await;
        world.create_topic(1, "Urgent", "PRIORITY", 2).await;
        world
            .create_group(1, |group| {
                _ = group.attributes.insert("+priority.factor".into(), percent.to_string())
            })
            .await;
        let client = world.client(1, "p").await;
        for number in 0..80 {
            let body = if number % 2 == 0 { "low" } else { "high" };
            client
                .send(message("Urgent", &format!("{body}-{number}"), |system| {
                    system.priority = Some(number % 2)
                }))
                .await;
        }
        let mut low = 0;
        for _ in 0..40 {
            let (_, received) =
                client.receive_with("Urgent", Some(30_000), |request| request.batch_size = 1).await;
            low += u32::from(received[0].body.starts_with("low"));
        }
        assert!(expected_low.contains(&low), "{low} of {percent} %");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_delivery_time_is_refused_with_the_name_of_the_setting_that_limits_it() {
    const HOUR_MS: i64 = 3_600_000;
    for (key, value, hours_max) in [
        ("timerMaxDelaySec", "7200", 2),
        ("timerMaxDelaySec", "2592000", 720),
        ("maxDelayTimeMills", "86400000", 24),
    ] {
        let world = GrpcWorld::new();
        let _name_server = name_server(&world);
        let broker = world.start(1, &[NAMESRV, (key, value)]).await;
        world.create_topic(1, "Later", "DELAY", 1).await;
        // The proxy does not know the broker's `timerMaxDelaySec`.
        let proxy_keys = Vec::from_iter((key == "maxDelayTimeMills").then_some((key, value)));
        let _proxy = start_proxy(&world, &proxy_keys);
        for endpoint in [1, PROXY] {
            let client = world.client(endpoint, "p").await;
            let due_in = |hours: i64| {
                let due = Timestamp::from_ms(world.runtime.unix_ms() + hours * HOUR_MS);
                message("Later", &format!("{endpoint}-{hours}"), |system| {
                    system.delivery_timestamp = Some(due)
                })
            };
            client.send(due_in(hours_max)).await;
            let refused = client.try_send(due_in(hours_max + 1)).await;
            assert_eq!(code(&refused.status), Code::IllegalDeliveryTime, "{key}={value} at {endpoint}");
            assert!(refused.status.unwrap().message.contains(key), "{key}={value} at {endpoint}");
        }
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_delayed_message_comes_in_time_unless_it_is_recalled() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "Later", "DELAY", 1).await;
    let client = world.client(1, "p").await;
    let due_ms = world.runtime.unix_ms() + 60_000;
    let later =
        |body| message("Later", body, |system| system.delivery_timestamp = Some(Timestamp::from_ms(due_ms)));
    client.send(later("kept")).await;
    let recalled = client.send(later("recalled")).await;
    let request = RecallMessageRequest {
        topic: Some(Resource::named("Later")),
        recall_handle: recalled.recall_handle.clone(),
    };
    let response: RecallMessageResponse = client.call("RecallMessage", &request).await;
    assert_eq!((code(&response.status), response.message_id.as_str()), (Code::Ok, "id-recalled"));
    assert_eq!(client.receive("Later", 30_000).await.len(), 0);
    let received = loop {
        let received = client.receive("Later", 30_000).await;
        if !received.is_empty() {
            break received;
        }
    };
    assert_eq!(bodies(&received), ["kept"]);
    let late_ms = world.runtime.unix_ms() - due_ms;
    assert!((0..2_000).contains(&late_ms), "{late_ms} ms");
    assert_eq!(
        received[0].message.system_properties.as_ref().unwrap().message_type,
        MessageType::Delay as i32
    );
    stop(broker).await;
}

pub async fn send_half(client: &GrpcTestClient, body: &str) -> SendResultEntry {
    let kind = |system: &mut SystemProperties| system.message_type = MessageType::Transaction as i32;
    client.send(message("Deals", body, kind)).await
}

pub fn end_request(half: &SendResultEntry, resolution: TransactionResolution) -> EndTransactionRequest {
    EndTransactionRequest {
        topic: Some(Resource::named("Deals")),
        message_id: half.message_id.clone(),
        transaction_id: half.transaction_id.clone(),
        resolution: resolution as i32,
        ..EndTransactionRequest::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_ended_late_and_more_than_once() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "Deals", "TRANSACTION", 1).await;
    let client = world.client(1, "p").await;
    let (committed, dropped) = (send_half(&client, "kept").await, send_half(&client, "dropped").await);
    assert_eq!(client.receive("Deals", 30_000).await.len(), 0);
    tokio::time::sleep(std::time::Duration::from_secs(300)).await;
    // Another client, which knows nothing but the id.
    let other = world.client(1, "another").await;
    for _ in 0..2 {
        for (half, resolution) in
            [(&committed, TransactionResolution::Commit), (&dropped, TransactionResolution::Rollback)]
        {
            let ended: EndTransactionResponse =
                other.call("EndTransaction", &end_request(half, resolution)).await;
            assert_eq!(code(&ended.status), Code::Ok, "{ended:?}");
        }
    }
    let late: EndTransactionResponse =
        other.call("EndTransaction", &end_request(&dropped, TransactionResolution::Commit)).await;
    assert_eq!(code(&late.status), Code::InvalidTransactionId);
    assert_eq!(bodies(&client.receive("Deals", 30_000).await), ["kept"]);
    assert_eq!(client.receive("Deals", 30_000).await.len(), 0);
    let wrong = EndTransactionRequest {
        transaction_id: "01AB".to_owned(),
        ..end_request(&committed, TransactionResolution::Commit)
    };
    let refused: EndTransactionResponse = other.call("EndTransaction", &wrong).await;
    assert_eq!(code(&refused.status), Code::InvalidTransactionId);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn clients_of_both_protocols_see_the_same_message() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    let client = world.client(1, "p").await;
    let mut sent = message("T", "hello", |system| {
        system.tag = Some("t".to_owned());
        system.keys = vec!["k1".to_owned(), "k2".to_owned()];
        system.born_host = "shop-1".to_owned();
    });
    sent.user_properties = [("color".to_owned(), "red".to_owned())].into();
    client.send(sent.clone()).await;
    let header = PullMessageRequestHeader {
        consumer_group: "G".into(),
        topic: "T".into(),
        max_msg_nums: 32,
        sys_flag: sys_flag::pull::build(false, false, true, false),
        subscription: Some("*".into()),
        ..PullMessageRequestHeader::default()
    };
    let pulled = world
        .call_remoting(1, RemotingCommand::request_with(RequestCode::PullMessage, &header))
        .await
        .unwrap();
    let seen = MessageView::parse(&pulled.body).unwrap();
    let properties = [("TAGS", "t"), ("KEYS", "k1 k2"), ("UNIQ_KEY", "id-hello"), ("color", "red")];
    for (name, value) in properties {
        assert_eq!(seen.property(name), Some(value), "{name}");
    }
    let body = protocol::message::compress(&b"a long body ".repeat(100));
    let header = protocol::header::SendMessageRequestHeader {
        producer_group: "p".into(),
        topic: "T".into(),
        default_topic: "TBW102".into(),
        sys_flag: sys_flag::COMPRESSED,
        properties: Some("TAGS\u{1}t2\u{2}".into()),
        ..Default::default()
    };
    let compressed = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body);
    assert_eq!(world.call_remoting(1, compressed).await.unwrap().code, 0);
    // Java's producers may use LZ4 and ZSTD as well.
    let lz4 = "04224d186840780000000000000081100000006f68656c6c6f2006005a50656c6c6f2000000000";
    let zstd = "28b52ffd00586d00003068656c6c6f2001002f692902";
    for (kind, digits) in [(0x100, lz4), (0x200, zstd)] {
        let header = protocol::header::SendMessageRequestHeader {
            sys_flag: sys_flag::COMPRESSED | kind,
            ..header.clone()
        };
        let body = data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap();
        let compressed = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body);
        assert_eq!(world.call_remoting(1, compressed).await.unwrap().code, 0);
    }
    let received = client.receive("T", 30_000).await;
    let (long, short) = ("a long body ".repeat(100), "hello ".repeat(20));
    assert_eq!(bodies(&received), [&long, "hello", &short, &short]);
    let first = received.iter().find(|item| item.body == "hello").unwrap();
    let (sent_system, received_system) =
        (sent.system_properties.unwrap(), first.message.system_properties.clone().unwrap());
    assert_eq!(
        (sent_system.tag, sent_system.keys, sent_system.born_host),
        (received_system.tag, received_system.keys, received_system.born_host)
    );
    assert_eq!(first.message.user_properties, sent.user_properties);
    assert_eq!(received_system.invisible_duration, Some(Duration_::from_ms(30_000)));
    stop(broker).await;
}
