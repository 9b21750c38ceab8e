//! A valid request for each code that the broker serves, for tests that cover all requests.

use std::collections::BTreeSet;

use protocol::body::{
    BatchAck, BatchAckMessageRequestBody, Body, CheckClientRequestBody, ConsumerData,
    CreateTopicListRequestBody, HeartbeatData, LockBatchRequestBody, MessageQueue, ProducerData,
    QueryAssignmentRequestBody, SubscriptionData, SubscriptionGroupConfig, SubscriptionGroupList,
    TopicConfig,
};
use protocol::{RemotingCommand, RequestCode};

pub fn served_codes() -> Vec<RequestCode> {
    let rows = include_str!("../../src/request/table_tests.txt");
    let named: BTreeSet<&str> = rows.lines().filter_map(|line| Some(line.split_once(':')?.0)).collect();
    RequestCode::ALL.iter().copied().filter(|code| named.contains(format!("{code:?}").as_str())).collect()
}

/// All fields of the broker's headers. Each request gets all of them, because headers ignore unknown fields.
const FIELDS: &[(&str, &str)] = &[
    ("a", "PG"),
    ("attributes", "+message.type=NORMAL"),
    ("b", "T"),
    ("batch", "false"),
    ("beginTimestamp", "0"),
    ("boundaryType", "lower"),
    ("clientAddr", ""),
    ("clientID", "c1"),
    ("clientId", "c1"),
    ("cleanOffset", "true"),
    ("commitOffset", "0"),
    ("compareGroup", "G"),
    ("consumerGroup", "G"),
    ("count", "1"),
    ("defaultTopic", "TBW102"),
    ("delayLevel", "1"),
    ("destGroup", "G"),
    ("endTimestamp", "9223372036854775807"),
    ("expressionType", "SQL92"),
    ("group", "G"),
    ("groupName", "G"),
    ("index", "0"),
    ("isForce", "true"),
    ("isOrder", "false"),
    ("jstackEnable", "false"),
    ("key", "k"),
    ("maxMsgNums", "32"),
    ("maxNum", "32"),
    ("maxReconsumeTimes", "16"),
    ("msgId", "7F00000100002A9F0000000000000000"),
    ("offset", "0"),
    ("order", "false"),
    ("originTopic", "T"),
    ("parentTopic", "T"),
    ("perm", "6"),
    ("producerGroup", "PG"),
    ("queueId", "0"),
    ("queueOffset", "0"),
    ("readQueueNums", "4"),
    ("srcGroup", "G"),
    ("statsKey", "T"),
    ("statsName", "TOPIC_PUT_NUMS"),
    ("subVersion", "0"),
    ("subscription", "a > 1"),
    ("suspendTimeoutMillis", "0"),
    ("sysFlag", "4"),
    ("timestamp", "0"),
    ("topic", "T"),
    ("topicFilterType", "SINGLE_TAG"),
    ("topicSysFlag", "0"),
    ("writeQueueNums", "4"),
];

/// The short names of the fields of a send.
const SEND_FIELDS: &[(&str, &str)] = &[
    ("a", "PG"),
    ("b", "T"),
    ("c", "TBW102"),
    ("d", "4"),
    ("e", "0"),
    ("f", "0"),
    ("g", "0"),
    ("h", "0"),
    ("i", "TAGS\u{1}a\u{2}KEYS\u{1}k\u{2}"),
    ("j", "0"),
    ("k", "false"),
    ("l", "16"),
    ("m", "false"),
];

pub fn valid_request(code: RequestCode) -> RemotingCommand {
    let fields = match code {
        RequestCode::SendMessage
        | RequestCode::SendMessageV2
        | RequestCode::SendBatchMessage
        | RequestCode::SendReplyMessage
        | RequestCode::SendReplyMessageV2 => SEND_FIELDS,
        _ => FIELDS,
    };
    let request = fields
        .iter()
        .fold(RemotingCommand::request(code), |request, (key, value)| request.with_ext(key, value));
    let subscription = || SubscriptionData::of_tags("T", "a || b", 1).unwrap();
    let group = SubscriptionGroupConfig::new("G");
    match code {
        RequestCode::HeartBeat => {
            let consumer = ConsumerData {
                group_name: "G".to_owned(),
                subscription_data_set: vec![subscription()],
                ..ConsumerData::default()
            };
            let producer = ProducerData { group_name: "PG".to_owned() };
            let data = HeartbeatData {
                client_id: "c1".to_owned(),
                consumer_data_set: vec![consumer],
                producer_data_set: vec![producer],
                ..HeartbeatData::default()
            };
            request.with_body(data.encode())
        }
        RequestCode::CheckClientConfig => {
            let body = CheckClientRequestBody {
                subscription_data: subscription(),
                ..CheckClientRequestBody::default()
            };
            request.with_body(body.encode())
        }
        RequestCode::LockBatchMq | RequestCode::UnlockBatchMq => {
            let body = LockBatchRequestBody {
                client_id: "c1".to_owned(),
                consumer_group: "G".to_owned(),
                mq_set: BTreeSet::from([MessageQueue::new("T", "b", 0)]),
                only_this_broker: false,
            };
            request.with_body(body.encode())
        }
        RequestCode::UpdateAndCreateTopicList => {
            let topic_config_list = vec![TopicConfig::new("Other", 4, 4, 6)];
            request.with_body(CreateTopicListRequestBody { topic_config_list }.encode())
        }
        RequestCode::DeleteTopicInBrokerList => request.with_body(r#"{"topicList":["Other"]}"#),
        RequestCode::DeleteSubscriptionGroupList => request.with_body(r#"{"groupNameList":["Other"]}"#),
        RequestCode::UpdateAndCreateStaticTopic => request.with_ext("topic", "S").with_body(
            r#"{"bname":"broker-a","epoch":1,"scope":"__global__","totalQueues":2,
            "hostedQueues":{1:[{"bname":"broker-a","logicOffset":0,"queueId":0,"startOffset":0}]}}"#,
        ),
        RequestCode::UpdateAndCreateSubscriptionGroup => request.with_body(group.encode()),
        RequestCode::UpdateAndCreateSubscriptionGroupList => {
            request.with_body(SubscriptionGroupList { group_config_list: vec![group] }.encode())
        }
        RequestCode::BatchAckMessage => {
            let ack =
                BatchAck { consumer_group: "G".to_owned(), topic: "T".to_owned(), ..BatchAck::default() };
            request.with_body(
                BatchAckMessageRequestBody { acks: vec![ack], broker_name: "b".to_owned() }.encode(),
            )
        }
        RequestCode::QueryAssignment => {
            let body = QueryAssignmentRequestBody {
                client_id: "c1".to_owned(),
                consumer_group: "G".to_owned(),
                topic: "T".to_owned(),
                ..QueryAssignmentRequestBody::default()
            };
            request.with_body(body.encode())
        }
        RequestCode::UpdateBrokerConfig => request.with_body("maxMessageSize=4194304"),
        RequestCode::SendMessage | RequestCode::SendMessageV2 => request.with_body("a message"),
        _ => request,
    }
}
