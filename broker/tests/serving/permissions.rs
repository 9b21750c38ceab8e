//! The broker authorizes a request for every resource that it touches: the names in its header and body, and the topic
//! of a message that it addresses by offset.

use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use protocol::body::{BatchAck, BatchAckMessageRequestBody, BitSet, Body};
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, EndTransactionRequestHeader, UserRequestHeader,
    ViewMessageRequestHeader,
};
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, ResponseCode, sys_flag};
use tracing::field::{Field, Visit};
use tracing::{Event, Metadata, Subscriber, span};

use crate::auth::{AUTH_KEYS, allow, create_user, try_send};
use crate::good_requests::{served_codes, valid_request};
use crate::simulated::SimWorld;
use crate::support::{Client, SendResult, producer_heartbeat, send_header, send_request, stop};
use crate::transactions::send_half;

const REFUSED: i32 = ResponseCode::NoPermission as i32;

/// Starts a broker. Returns clients of the admin and of the user `shop`, who may use only the topic and group `mine`.
async fn start_with_shop(extra: &[(&str, &str)]) -> (SimWorld, broker::Broker, Client, Client) {
    let world = SimWorld::new();
    let broker = world.start(&[&AUTH_KEYS[..], extra].concat()).await;
    let admin = world.signed_client("admin", "admin-secret");
    create_user(&admin, "shop", "shop-secret").await;
    allow(&admin, "shop", "Topic:mine", "Pub,Sub").await;
    allow(&admin, "shop", "Group:mine", "Sub").await;
    let shop = world.signed_client("shop", "shop-secret");
    shop.register_consumer("c", "mine", "mine", "*").await;
    (world, broker, admin, shop)
}

fn offset(sent: &SendResult) -> i64 {
    OffsetMessageId::parse(&sent.id).expect("an offset message id").physical_offset as i64
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_named_by_its_offset_is_authorized_by_its_own_topic() {
    let (_world, broker, admin, shop) = start_with_shop(&[]).await;
    let (secret, own) =
        (admin.send("secret", 0, "SALARIES", "").await, shop.send("mine", 0, "own", "").await);
    let late = admin.send("secret", 0, "LATE", "DELAY\u{1}10\u{2}").await;
    let view = async |sent: &SendResult, topic: Option<&str>| {
        let header = ViewMessageRequestHeader { topic: topic.map(Into::into), offset: offset(sent) };
        let response = shop.call_with(RequestCode::ViewMessageById, &header).await;
        assert_eq!(response.code == 0, !response.body.is_empty());
        response.code
    };
    for topic in [None, Some("mine"), Some("secret")] {
        assert_eq!((view(&secret, topic).await, view(&late, topic).await), (REFUSED, REFUSED), "{topic:?}");
    }
    assert_eq!((view(&own, None).await, view(&own, Some("mine")).await), (0, 0));
    let send_back = async |offset: i64| {
        let header = ConsumerSendMsgBackRequestHeader {
            offset,
            group: "mine".into(),
            delay_level: 1,
            origin_topic: Some("mine".into()),
            ..ConsumerSendMsgBackRequestHeader::default()
        };
        shop.call_with(RequestCode::ConsumerSendMsgBack, &header).await.code
    };
    assert_eq!((send_back(offset(&secret)).await, send_back(offset(&own)).await), (REFUSED, 0));
    // The retried message belongs to the group, and can be sent back again.
    let again = shop.pull_until_found("mine", "%RETRY%mine", 0, 0).await;
    assert_eq!(again.bodies(), ["own"]);
    assert_eq!(send_back(again.messages[0].physical_offset as i64).await, 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_seen_and_ended_by_those_who_may_send_to_its_topic() {
    let keys =
        [("transactionTimeOut", "0"), ("transactionCheckInterval", "300"), ("transactionCheckMax", "1000")];
    let (world, broker, admin, shop) = start_with_shop(&keys).await;
    admin.send("secret", 0, "first", "").await;
    let half = send_half(&admin, "secret", 0, "half", "").await;
    let end = async |client: &Client| {
        let header = EndTransactionRequestHeader {
            topic: Some("mine".into()),
            producer_group: "PG".into(),
            tran_state_table_offset: half.offset,
            commit_log_offset: offset(&half),
            commit_or_rollback: sys_flag::TRANSACTION_ROLLBACK,
            msg_id: "half".into(),
            ..EndTransactionRequestHeader::default()
        };
        client.call_with(RequestCode::EndTransaction, &header).await.code
    };
    // Any client may claim to belong to a producer group.
    shop.heartbeat(&producer_heartbeat("c", "PG")).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!((shop.push_count(RequestCode::CheckTransactionState), end(&shop).await), (0, REFUSED));
    let other = world.signed_client("admin", "admin-secret");
    other.heartbeat(&producer_heartbeat("d", "PG")).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(other.push_count(RequestCode::CheckTransactionState) > 0);
    assert_eq!(end(&other).await, 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_send_needs_the_permission_for_each_of_its_light_queues() {
    let (_world, broker, admin, shop) =
        start_with_shop(&[("enableLmq", "true"), ("enableMultiDispatch", "true")]).await;
    allow(&admin, "shop", "Topic:%LMQ%shop*", "Pub").await;
    for (queues, code) in [("%LMQ%shop1", 0), ("%LMQ%shop1,%LMQ%door", REFUSED)] {
        let properties = &format!("INNER_MULTI_DISPATCH\u{1}{queues}\u{2}");
        assert_eq!(shop.call(send_request("mine", 0, "one", properties)).await.code, code);
        let mut records = BytesMut::new();
        encode_batch_message(&BatchMessage { flag: 0, body: b"batch", properties }, &mut records).unwrap();
        let batch = RemotingCommand::request_with(RequestCode::SendBatchMessage, &send_header("mine", 0, ""));
        assert_eq!(shop.call(batch.with_body(records.freeze())).await.code, code);
    }
    assert_eq!(admin.pull("G", "mine", 0, 0).await.bodies(), ["one", "batch"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn whatever_else_a_send_or_an_acknowledgement_names_counts_too() {
    let (_world, broker, admin, shop) = start_with_shop(&[]).await;
    admin.send("secret", 0, "first", "").await;
    admin.register_consumer("d", "victim", "secret", "*").await;
    assert_eq!(try_send(&shop, "%RETRY%mine").await.0, 0);
    assert_eq!(try_send(&shop, "%RETRY%victim").await.0, REFUSED);
    // The producer group in a send does not decide who owns a retry topic.
    let mut forged = send_request("%RETRY%victim", 0, "forged", "");
    forged.ext_fields.insert("a", "mine");
    assert_eq!(shop.call(forged).await.code, REFUSED);
    // The broker accepts two names for the topic field.
    let twice = send_request("mine", 0, "smuggled", "").with_ext("topic", "secret");
    assert_eq!(shop.call(twice).await.code, REFUSED);
    let mut reply = send_request("secret", 0, "an answer", "REPLY_TO_CLIENT\u{1}c\u{2}");
    reply.code = RequestCode::SendReplyMessageV2.number();
    assert_eq!(shop.call(reply).await.code, REFUSED);
    let deletes =
        send_request("mine", 0, "", "TIMER_DELAY_SEC\u{1}100\u{2}TIMER_DEL_UNIQKEY\u{1}secret+K\u{2}");
    assert_eq!(shop.call(deletes).await.code, REFUSED);
    assert_eq!(admin.pull("victim", "secret", 0, 0).await.bodies(), ["first"]);

    let acknowledge = async |group: &str, topic: &str| {
        let ack = BatchAck {
            consumer_group: group.to_owned(),
            topic: topic.to_owned(),
            bit_set: BitSet(vec![1]),
            ..BatchAck::default()
        };
        let own =
            BatchAck { consumer_group: "mine".to_owned(), topic: "mine".to_owned(), ..BatchAck::default() };
        let body = BatchAckMessageRequestBody { acks: vec![own, ack], broker_name: "broker-a".to_owned() };
        shop.call(RemotingCommand::request(RequestCode::BatchAckMessage).with_body(body.encode())).await.code
    };
    assert_eq!(acknowledge("victim", "secret").await, REFUSED);
    assert_eq!(acknowledge("mine", "secret").await, REFUSED);
    assert_eq!(acknowledge("victim", "mine").await, REFUSED);
    shop.send("mine", 0, "own", "").await;
    assert_eq!(acknowledge("mine", "mine").await, 0);
    stop(broker).await;
}

/// The requests that a user without policies may send. They expose only public data, or concern only that user.
const UNRESTRICTED_CODES: &[RequestCode] = &[
    RequestCode::GetAllTopicConfig,
    RequestCode::GetBrokerConfig,
    RequestCode::GetBrokerRuntimeInfo,
    RequestCode::GetAllConsumerOffset,
    RequestCode::GetAllDelayOffset,
    RequestCode::CheckClientConfig,
    RequestCode::GetAllSubscriptionGroupConfig,
    RequestCode::GetSystemTopicListFromBroker,
    RequestCode::GetTimerCheckPoint,
    RequestCode::GetAllMessageRequestMode,
    RequestCode::GetBrokerHaStatus,
    RequestCode::RaftStatus,
    RequestCode::Ready,
    RequestCode::TrustedLink,
    RequestCode::GiveUpCall,
    RequestCode::PopRollback,
    RequestCode::RelayCommands,
    RequestCode::ReserveBulkRead,
];

#[tokio::test(start_paused = true)]
async fn a_user_without_policies_touches_no_topic_and_no_group_with_any_request() {
    let (world, broker, admin, _shop) = start_with_shop(&[]).await;
    admin.send("T", 0, "first", "").await;
    create_user(&admin, "other", "other-secret").await;
    let other = world.signed_client("other", "other-secret");
    let mut allowed = Vec::new();
    for code in served_codes() {
        if other.call(valid_request(code)).await.code != REFUSED {
            allowed.push(format!("{code:?}"));
        }
    }
    let mut expected: Vec<String> = UNRESTRICTED_CODES.iter().map(|code| format!("{code:?}")).collect();
    allowed.sort();
    expected.sort();
    assert_eq!(allowed, expected);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_with_an_old_password_is_slowed_down_and_no_other_one_of_its_host() {
    let (world, broker, _admin, shop) = start_with_shop(&[]).await;
    let old = world.signed_client("shop", "old-secret");
    let started = tokio::time::Instant::now();
    for _ in 0..40 {
        assert_eq!(try_send(&old, "mine").await.0, REFUSED);
        let right = tokio::time::Instant::now();
        assert_eq!(try_send(&shop, "mine").await.0, 0);
        assert!(right.elapsed() < Duration::from_millis(500), "{:?}", right.elapsed());
    }
    assert!(started.elapsed() > Duration::from_secs(15), "{:?}", started.elapsed());
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_signature_proves_a_super_user_where_requests_need_none() {
    let codes = [RequestCode::AuthGetUser, RequestCode::AuthListUser, RequestCode::AuthCreateUser];
    let codes = codes.map(|code| (code as i32).to_string()).join(",");
    let (world, broker, admin, _shop) = start_with_shop(&[("authenticationWhitelist", &codes)]).await;
    let named = UserRequestHeader { username: Some("shop".into()) };
    let requests = [
        RemotingCommand::request_with(RequestCode::AuthGetUser, &named),
        RemotingCommand::request(RequestCode::AuthListUser),
    ];
    let claiming = |request: &RemotingCommand| request.clone().with_ext("AccessKey", "admin");
    for query in &requests {
        for (client, query, is_shown) in
            [(&world.client(), claiming(query), false), (&admin, query.clone(), true)]
        {
            let response = client.call(query).await;
            let text = String::from_utf8_lossy(&response.body);
            assert!(response.code == 0 && text.contains("shop"), "{response:?}");
            assert_eq!(text.contains("shop-secret"), is_shown, "{text}");
        }
    }
    let header = UserRequestHeader { username: Some("second".into()) };
    let user = r#"{"username":"second","password":"own","userType":"Super"}"#;
    let create = RemotingCommand::request_with(RequestCode::AuthCreateUser, &header).with_body(user);
    assert_ne!(world.client().call(claiming(&create)).await.code, 0);
    assert_eq!(admin.call(create).await.code, 0);
    stop(broker).await;
}

/// Collects the lines that this thread writes to the audit log.
#[derive(Clone, Default)]
struct AuditLog(Arc<Mutex<Vec<String>>>);

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, "{field}={value:?} ").expect("written");
    }
}

impl Subscriber for AuditLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "audit"
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        self.0.lock().expect("no panic").push(line.0);
    }
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn the_log_names_user_and_address_of_every_change_and_no_secret() {
    let log = AuditLog::default();
    // With only one subscriber, `tracing` lets the first thread that reaches a log statement decide whether it is ever written;
    // often that thread has no subscriber.
    let _another = tracing::Dispatch::new(AuditLog::default());
    let _subscriber_guard = tracing::subscriber::set_default(log.clone());
    let (_world, broker, admin, shop) = start_with_shop(&[]).await;
    let mut delete = valid_request(RequestCode::DeleteTopicInBroker);
    delete.ext_fields.insert("topic", "mine");
    assert_eq!(shop.call(delete.clone()).await.code, REFUSED);
    assert_eq!(admin.call(delete).await.code, 0);
    let config = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("traceOn=false");
    assert_eq!(admin.call(config).await.code, 0);
    for text in [
        r#"initAuthenticationUser={"username":"admin","password":"new-secret"}"#,
        r#"innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"new-secret"}"#,
        r#"initAuthenticationUsr={"username":"admin","password":"new-secret"}"#,
        "tls.server.keyPassword=new-secret",
    ] {
        let config = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
        assert_ne!(admin.call(config).await.code, 0, "{text}");
    }
    let lines = log.0.lock().expect("no panic").clone();
    for (request, user) in [
        ("AUTH_CREATE_USER", "admin"),
        ("AUTH_CREATE_ACL", "admin"),
        ("DELETE_TOPIC_IN_BROKER", "admin"),
        ("UPDATE_BROKER_CONFIG", "admin"),
        ("request refused", "shop"),
    ] {
        let is_match = |line: &&String| {
            line.contains(request)
                && line.contains(&format!("user=\"{user}\""))
                && line.contains("client=10.0.0.2:")
        };
        assert!(
            lines.iter().any(|line| is_match(&line)),
            "{request} of {user} is not in\n{}",
            lines.join("\n")
        );
    }
    assert!(!lines.iter().any(|line| line.contains("-secret")), "{}", lines.join("\n"));
    stop(broker).await;
}
