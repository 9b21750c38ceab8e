//! Requests of other protocols than remoting, which pass the same gate.

use std::time::Duration;

use protocol::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, EndTransactionRequestHeader,
    PopMessageRequestHeader, PopMessageResponseHeader, SendMessageRequestHeader, SendMessageResponseHeader,
};
use protocol::message::MessageView;
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, ResponseCode, sys_flag, topic, trireme_fields};

use crate::server::broker::Broker;
use crate::test_support::{caller, start, start_group, start_group_with};

const LONG_MS: i64 = 10_000;

fn message(body: &'static str) -> RemotingCommand {
    let header = SendMessageRequestHeader {
        producer_group: "P".into(),
        topic: "T".into(),
        default_topic: topic::AUTO_CREATE_TEMPLATE.into(),
        default_topic_queue_nums: 1,
        ..SendMessageRequestHeader::default()
    };
    RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body)
}

fn pop(poll_ms: i64) -> RemotingCommand {
    let header = PopMessageRequestHeader {
        consumer_group: "G".into(),
        topic: "T".into(),
        queue_id: -1,
        max_msg_nums: 32,
        invisible_time: 3_600_000,
        poll_time: poll_ms,
        ..PopMessageRequestHeader::default()
    };
    RemotingCommand::request_with(RequestCode::PopMessage, &header)
}

async fn call(broker: &Broker, command: RemotingCommand) -> RemotingCommand {
    broker.dispatcher().call(command, caller()).await.expect("an answer")
}

/// The bodies of a response's messages, with the number of their earlier deliveries.
fn bodies(response: &RemotingCommand) -> Vec<(String, i32)> {
    let messages = MessageView::iter(&response.body).map(Result::unwrap);
    messages
        .map(|message| (String::from_utf8(message.body.to_vec()).unwrap(), message.reconsume_times))
        .collect()
}

async fn stop(brokers: Vec<Broker>) {
    for broker in brokers {
        broker.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn every_replica_serves_a_request_of_any_protocol() {
    let group = start_group().await;
    for (replica, body) in group.iter().zip(["first", "second", "third"]) {
        let sent = call(replica, message(body)).await;
        assert_eq!(sent.response_code(), Some(ResponseCode::Success), "{sent:?}");
        let popped = call(replica, pop(LONG_MS)).await;
        assert_eq!(bodies(&popped), [(body.to_owned(), 0)]);
    }
    stop(group).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_of_any_protocol_waits_for_the_next_leader() {
    let mut group = start_group().await;
    assert_eq!(call(&group[1], message("before")).await.code, 0);
    let leader = group.remove(0);
    // The group has no leader while the old one stops.
    let (stopped, sent) = tokio::join!(leader.stop(), async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        call(&group[0], message("after")).await
    });
    stopped.unwrap();
    assert_eq!(sent.response_code(), Some(ResponseCode::Success), "{sent:?}");
    assert_eq!(bodies(&call(&group[1], pop(LONG_MS)).await).len(), 2);
    stop(group).await;
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_request_does_not_wait_for_the_next_leader() {
    let mut group = start_group().await;
    assert_eq!(call(&group[1], message("before")).await.code, 0);
    let leader = group.remove(0);
    let (stopped, ()) = tokio::join!(leader.stop(), async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let cancelled = call(&group[0], message("given up"));
        tokio::time::timeout(Duration::from_millis(1), cancelled).await.expect_err("there is no leader");
    });
    stopped.unwrap();
    assert_eq!(call(&group[0], message("after")).await.code, 0);
    let popped = bodies(&call(&group[1], pop(LONG_MS)).await);
    assert_eq!(popped.iter().map(|(body, _)| body.as_str()).collect::<Vec<_>>(), ["before", "after"]);
    stop(group).await;
}

/// The leader has no connection to the client of a follower.
#[tokio::test(start_paused = true)]
async fn no_message_is_delivered_to_a_client_that_has_left_its_follower() {
    let group = start_group().await;
    assert_eq!(call(&group[0], message("old")).await.code, 0);
    assert_eq!(bodies(&call(&group[0], pop(LONG_MS)).await).len(), 1);
    let pending = call(&group[1], pop(LONG_MS));
    tokio::time::timeout(Duration::from_secs(1), pending).await.expect_err("there is nothing");
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(call(&group[0], message("new")).await.code, 0);
    assert_eq!(bodies(&call(&group[0], pop(LONG_MS)).await), [("new".to_owned(), 0)]);
    stop(group).await;
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_response_that_its_client_never_read_are_visible_at_once() {
    let group = start_group().await;
    assert_eq!(call(&group[0], message("first")).await.code, 0);
    for (count, replica) in [&group[0], &group[1]].into_iter().enumerate() {
        let mut unread = Box::pin(call(replica, pop(LONG_MS)));
        assert!(futures_util::poll!(&mut unread).is_pending());
        // The response arrives, but the client's task never runs again.
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(unread);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let popped = call(&group[0], pop(0)).await;
        assert_eq!(bodies(&popped), [("first".to_owned(), count as i32)], "only what arrived is an attempt");
        make_visible(&group[0], &popped).await;
    }
    stop(group).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_returns_unread_messages_in_the_name_of_their_user() {
    let keys = [
        ("authenticationEnabled", "true"),
        ("initAuthenticationUser", r#"{"username":"admin","password":"secret-1"}"#),
        ("innerClientAuthenticationCredentials", r#"{"accessKey":"inner","secretKey":"secret-2"}"#),
    ];
    let group = start_group_with(&keys).await;
    // The first users reach the followers.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let admin = || {
        let text = b"20261221T060000Z";
        let mac = auth::SigningKey::new("secret-1").mac(text);
        crate::request::Caller::new(std::sync::Arc::clone(caller().channel()), "admin")
            .with_signed_text(text, &mac)
    };
    assert_eq!(group[0].dispatcher().call(message("first"), admin()).await.unwrap().code, 0);
    let unread = group[1].dispatcher().call(pop(LONG_MS), admin());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let hidden = group[0].dispatcher().call(pop(0), admin()).await.unwrap();
    assert!(bodies(&hidden).is_empty(), "the follower holds the message");
    drop(unread);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let popped = group[0].dispatcher().call(pop(0), admin()).await.unwrap();
    assert_eq!(bodies(&popped), [("first".to_owned(), 0)]);
    stop(group).await;
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_counts_only_for_the_latest_delivery_of_a_stored_message() {
    let broker = start(&[]).await;
    assert_eq!(call(&broker, message("first")).await.code, 0);
    let first = call(&broker, pop(0)).await;
    make_visible(&broker, &first).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let second = call(&broker, pop(0)).await;
    assert_eq!(bodies(&second), [("first".to_owned(), 1)]);
    for (popped, offset, code, is_without_effect) in [
        (&first, 0, ResponseCode::Success, true),
        (&second, 0, ResponseCode::Success, false),
        (&second, 9, ResponseCode::NoMessage, false),
    ] {
        let popped: PopMessageResponseHeader = popped.header().unwrap();
        let header = AckMessageRequestHeader {
            consumer_group: "G".into(),
            topic: "T".into(),
            extra_info: format!("0 {} 0 0 0 broker-a 0 {offset}", popped.pop_time).into(),
            offset,
            ..AckMessageRequestHeader::default()
        };
        let response = call(&broker, RemotingCommand::request_with(RequestCode::AckMessage, &header)).await;
        assert_eq!(response.response_code(), Some(code), "{response:?}");
        assert_eq!(
            response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT),
            is_without_effect,
            "{response:?}"
        );
    }
    broker.stop().await.unwrap();
}

/// Makes the popped message visible again.
async fn make_visible(broker: &Broker, popped: &RemotingCommand) {
    let popped: PopMessageResponseHeader = popped.header().unwrap();
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: "G".into(),
        topic: "T".into(),
        queue_id: 0,
        extra_info: format!("0 {} 0 0 0 broker-a 0 0", popped.pop_time).into(),
        offset: 0,
        invisible_time: 0,
    };
    let command = RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header);
    assert_eq!(call(broker, command).await.code, 0);
}

#[tokio::test(start_paused = true)]
async fn a_commit_after_a_rollback_succeeds_and_has_no_effect() {
    let broker = start(&[]).await;
    let header = SendMessageRequestHeader {
        producer_group: "P".into(),
        topic: "T".into(),
        default_topic: topic::AUTO_CREATE_TEMPLATE.into(),
        default_topic_queue_nums: 1,
        properties: Some("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}".into()),
        ..SendMessageRequestHeader::default()
    };
    let half = call(&broker, RemotingCommand::request_with(RequestCode::SendMessageV2, &header)).await;
    let half: SendMessageResponseHeader = half.header().unwrap();
    let position = OffsetMessageId::parse(&half.msg_id).unwrap().physical_offset;
    for (decision, has_effect) in
        [(sys_flag::TRANSACTION_ROLLBACK, true), (sys_flag::TRANSACTION_COMMIT, false)]
    {
        let header = EndTransactionRequestHeader {
            producer_group: "P".into(),
            tran_state_table_offset: half.queue_offset,
            commit_log_offset: position as i64,
            commit_or_rollback: decision,
            ..EndTransactionRequestHeader::default()
        };
        let ended = call(&broker, RemotingCommand::request_with(RequestCode::EndTransaction, &header)).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        assert_eq!(ended.ext_fields.contains(trireme_fields::WITHOUT_EFFECT), !has_effect);
    }
    broker.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_of_another_protocol_signs_a_text_instead_of_its_requests() {
    let keys = [
        ("authenticationEnabled", "true"),
        ("initAuthenticationUser", r#"{"username":"admin","password":"secret-1"}"#),
    ];
    let broker = start(&keys).await;
    let signed = |password, text: &[u8]| {
        let mac = auth::SigningKey::new(password).mac(b"20261221T060000Z");
        crate::request::Caller::new(std::sync::Arc::clone(caller().channel()), "admin")
            .with_signed_text(text, &mac)
    };
    let ack = AckMessageRequestHeader::default();
    let ack_request = || RemotingCommand::request_with(RequestCode::AckMessage, &ack);
    for (caller, is_admitted) in [
        (signed("secret-1", b"20261221T060000Z"), true),
        (signed("secret-1", b"20261221T060001Z"), false),
        (signed("secret-2", b"20261221T060000Z"), false),
        (caller(), false),
    ] {
        let response = broker.dispatcher().call(ack_request(), caller).await.expect("an answer");
        assert_eq!(response.response_code() != Some(ResponseCode::NoPermission), is_admitted, "{response:?}");
    }
    broker.stop().await.unwrap();
}
