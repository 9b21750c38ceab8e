//! Sends: request formats, batches, refusals and ordering.

use crate::support::{parse_messages, parse_send_result, send_header, send_request, start, wait_until};
use bytes::BytesMut;
use protocol::header::ViewMessageRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, SerializeType};

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_found_where_its_response_says() {
    let node = start(&[]).await;
    let client = node.client();
    let first = client.send("TopicA", 1, "hello", "UNIQ_KEY\u{1}ABC\u{2}TAGS\u{1}TagA\u{2}").await;
    assert_eq!((first.queue, first.offset), (1, 0));
    assert_eq!(first.transaction_id.as_deref(), Some("ABC"));
    let second = client.send("TopicA", 1, "again", "").await;
    assert_eq!(second.offset, 1);
    let id = OffsetMessageId::parse(&second.id).expect("an offset message id");
    assert_eq!(id.store_host.to_string(), node.address);

    let pulled = client.pull("G", "TopicA", 1, 0).await;
    assert_eq!((pulled.code, pulled.next, pulled.min, pulled.max), (0, 2, 0, 2));
    assert_eq!(pulled.remark, "FOUND");
    assert_eq!(pulled.bodies(), ["hello", "again"]);
    assert_eq!(pulled.messages[1].physical_offset, id.physical_offset);
    assert_eq!(pulled.messages[0].property("UNIQ_KEY"), Some("ABC"));
    assert_eq!(pulled.messages[0].property("CLUSTER"), Some("DefaultCluster"));
    assert_eq!(pulled.messages[0].property("MSG_REGION"), Some("DefaultRegion"));
    assert_eq!(pulled.messages[0].property("TRACE_ON"), Some("true"));
    assert_eq!(pulled.messages[1].property("UNIQ_KEY").map(str::len), Some(32), "made by the broker");

    let header = ViewMessageRequestHeader { topic: None, offset: id.physical_offset as i64 };
    let viewed = client.call_with(RequestCode::ViewMessageById, &header).await;
    assert_eq!(parse_messages(&viewed.body)[0].body, "again");
    node.stop().await;
}

#[test]
fn network_threads_that_append_what_they_read_acknowledge_every_send() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    // Configured like the runtime of `mqbroker`.
    let runtime = remoting::event_loop_tick::install(&mut runtime)
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("threads");
    runtime.block_on(async {
        let node = start(&[]).await;
        let clients: Vec<_> = (0..8).map(|_| node.client()).collect();
        // The first message creates the topic, on another thread.
        clients[0].send("TopicA", 0, "first", "").await;
        let senders: Vec<_> = clients
            .into_iter()
            .map(|client| {
                tokio::spawn(async move {
                    let mut offsets = Vec::new();
                    for n in 0..50 {
                        offsets.push(client.send("TopicA", 0, &n.to_string(), "").await.offset);
                    }
                    offsets
                })
            })
            .collect();
        let mut offsets = vec![0];
        for sender in senders {
            offsets.extend(sender.await.expect("a sender ends"));
        }
        offsets.sort_unstable();
        assert_eq!(offsets, (0..=400).collect::<Vec<_>>());
        node.stop().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_a_send_is_understood() {
    let node = start(&[]).await;
    let client = node.client();
    let header = send_header("TopicA", 0, "");

    let mut full_names = RemotingCommand::request(RequestCode::SendMessage).with_body("v1");
    header.encode_v1(&mut full_names.ext_fields);
    assert_eq!(parse_send_result(&client.call(full_names).await).offset, 0);

    let mut binary = send_request("TopicA", 0, "binary", "");
    binary.serialize_type = SerializeType::RocketMq;
    let response = client.call(binary).await;
    assert_eq!(response.serialize_type, SerializeType::RocketMq);
    assert_eq!(parse_send_result(&response).offset, 1);

    let mut body = BytesMut::new();
    for text in ["b0", "b1", "b2"] {
        let message = BatchMessage { flag: 7, body: text.as_bytes(), properties: "KEYS\u{1}k\u{2}" };
        encode_batch_message(&message, &mut body).expect("fits");
    }
    let batch = protocol::header::SendMessageRequestHeader { batch: Some(true), ..header.clone() };
    let batch = RemotingCommand::request_with(RequestCode::SendBatchMessage, &batch).with_body(body.freeze());
    let batch = parse_send_result(&client.call(batch).await);
    assert_eq!(batch.offset, 2);
    assert_eq!(batch.id.split(',').count(), 3);

    client.oneway(send_request("TopicA", 0, "one-way", "")).await;
    let parts = node.broker.parts();
    wait_until("the one-way message is stored", || parts.store.max_offset("TopicA", 0) == 6).await;
    let pulled = client.pull("G", "TopicA", 0, 0).await;
    assert_eq!(pulled.bodies(), ["v1", "binary", "b0", "b1", "b2", "one-way"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_a_property_that_is_not_utf8_is_stored_with_all_its_properties() {
    let node = start(&[]).await;
    let (client, mut body) = (node.client(), BytesMut::new());
    for value in ["~".to_owned(), "~".repeat(12_000), "plain".to_owned()] {
        let properties = &format!("x\u{1}{value}\u{2}TAGS\u{1}A\u{2}");
        encode_batch_message(&BatchMessage { flag: 0, body: b"", properties }, &mut body).expect("fits");
        let start = body.len() - properties.len();
        body[start..].iter_mut().filter(|byte| **byte == b'~').for_each(|byte| *byte = 0xFE);
    }
    let header = crate::support::send_header("TopicA", 0, "");
    parse_send_result(
        &client
            .call(
                RemotingCommand::request_with(RequestCode::SendBatchMessage, &header)
                    .with_body(body.freeze()),
            )
            .await,
    );
    let messages = client.pull_until_found("G", "TopicA", 0, 0).await.messages;
    let values: Vec<_> = messages.iter().map(|message| message.property("x").unwrap_or_default()).collect();
    assert_eq!(values, ["\u{fffd}", &"?".repeat(12_000), "plain"]);
    assert!(messages.iter().all(|message| message.property("TAGS") == Some("A")));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_may_not_be_sent_has_rocketmqs_code() {
    let node = start(&[("maxMessageSize", "1024")]).await;
    let client = node.client();
    client.send("TopicA", 0, "x", "").await;
    let refused =
        |topic: &str, queue: i32, body: &str, properties: &str| send_request(topic, queue, body, properties);
    let long = "x".repeat(1025);
    let long_properties = format!("a\u{1}{}\u{2}", "x".repeat(32_767));
    let mut without_parent = send_request("Unknown", 0, "x", "");
    without_parent.ext_fields.insert("c", "NoSuchTopic");
    let mut missing = send_request("TopicA", 0, "x", "");
    missing.ext_fields.remove("e");
    for (what, request, code) in [
        ("illegal name", refused("a b", 0, "x", ""), 29),
        ("schedule topic", refused("SCHEDULE_TOPIC_XXXX", 0, "x", ""), 16),
        ("unknown topic without a parent", without_parent, 17),
        ("queue beyond the topic's", refused("TopicA", 4, "x", ""), 29),
        ("body too long", refused("TopicA", 0, &long, ""), 13),
        ("properties too long", refused("TopicA", 0, "x", &long_properties), 13),
        ("retry topic of no group", refused("%RETRY%NoGroup", 0, "x", ""), 26),
        ("missing field", missing, 1),
    ] {
        let response = client.call(request).await;
        assert_eq!(response.code, code, "{what}: {:?}", response.remark);
        assert!(response.remark.is_some_and(|remark| !remark.is_empty()), "{what}");
    }
    assert!((0..4).contains(&client.send("TopicA", -1, "any queue", "").await.queue));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_may_create_its_topic_only_where_that_is_allowed() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("Created", 3, "x", "").await;
    let topic = node.broker.parts().metadata.topics.get("Created").expect("created");
    assert_eq!((topic.read_queues(), topic.write_queues(), topic.config.perm), (4, 4, 6));
    node.stop().await;

    let node = start(&[("autoCreateTopicEnable", "false")]).await;
    let response = node.client().call(send_request("Created", 0, "x", "")).await;
    assert_eq!(response.code, 17);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_sends_in_flight_keep_their_order_in_each_queue() {
    let node = start(&[("flushDiskType", "SYNC_FLUSH")]).await;
    let client = node.client();
    client.send("TopicA", 0, "first", "").await;
    let connection = client.connection().await;
    let calls: Vec<_> = (0..500)
        .map(|number| {
            connection
                .call(send_request("TopicA", number % 4, &number.to_string(), ""), crate::support::WAIT_MAX)
        })
        .collect();
    for call in calls {
        assert_eq!(call.await.expect("an answer").code, 0);
    }
    let mut bodies = Vec::new();
    let mut offset = 0;
    while bodies.len() < 125 {
        let pulled = client.pull("G", "TopicA", 1, offset).await;
        assert_eq!(pulled.code, 0);
        bodies.extend(pulled.messages.iter().map(|message| message.body.parse::<i32>().expect("a number")));
        offset = pulled.next;
    }
    assert_eq!(bodies, (0..500).filter(|number| number % 4 == 1).collect::<Vec<_>>());
    node.stop().await;
}

/// One flag makes a send wait for both the disk and the slave, so testing the slave covers both.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_with_wait_false_is_acknowledged_no_earlier_than_others() {
    let node = start(&[("brokerRole", "SYNC_MASTER")]).await;
    let client = node.client();
    for properties in ["", "WAIT\u{1}false\u{2}"] {
        let response = client.call(send_request("TopicA", 0, "alone", properties)).await;
        assert_eq!(response.code, protocol::ResponseCode::SlaveNotAvailable.number(), "{properties:?}");
    }
    node.stop().await;
}
