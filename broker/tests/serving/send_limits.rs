//! Send limits. A limit of one byte per second admits one send and refuses all later ones, however slow the machine is.

use bytes::BytesMut;
use protocol::header::SendMessageRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::auth::{AUTH_KEYS, allow, create_user};
use crate::metrics_page::{METRICS_KEYS, metric_sum, scrape};
use crate::support::{Client, send_header, send_request, start, wait_until};

fn large(topic: &str) -> RemotingCommand {
    send_request(topic, 0, &"x".repeat(10_000), "")
}

fn limits(text: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(format!("sendLimits={text}\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_refuses_the_sends_to_its_topic_until_it_is_lifted_and_keeps_one_way_messages() {
    let node = start(&METRICS_KEYS).await;
    let client = node.client();
    assert_eq!(client.call(limits("topic:Logs,bytes=1")).await.code, 0);
    assert_eq!(client.call(large("Logs")).await.code, 0, "larger than a second's bytes");
    let refused = client.call(large("Logs")).await;
    assert_eq!(refused.code, ResponseCode::SystemBusy);
    assert!(refused.remark.unwrap().contains("send limit of topic Logs"));
    assert_eq!(client.call(large("Payments")).await.code, 0);

    client.oneway(large("Logs")).await;
    let parts = node.broker.parts();
    wait_until("the one-way message is stored", || parts.store.max_offset("Logs", 0) == 2).await;
    let page = scrape(&node).await;
    for (name, label) in [
        ("rocketmq_send_limit", r#"unit="bytes""#),
        ("rocketmq_send_limit_exceeded_messages_total", r#"outcome="refused""#),
        ("rocketmq_send_limit_exceeded_messages_total", r#"outcome="stored""#),
        ("rocketmq_refused_requests_total", r#"response_code="system_busy""#),
    ] {
        assert_eq!(metric_sum(&page, name, &[label]), 1.0, "{name} {label}");
    }

    assert_ne!(client.call(limits("topic:Logs")).await.code, 0);
    assert_eq!(client.call(limits("")).await.code, 0);
    assert_eq!(client.call(large("Logs")).await.code, 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_counts_as_its_messages() {
    let node = start(&[("sendLimits", "topic:Logs,messages=1")]).await;
    let (client, mut body) = (node.client(), BytesMut::new());
    for _ in 0..1_000 {
        encode_batch_message(&BatchMessage { flag: 0, body: b"x", properties: "" }, &mut body).expect("fits");
    }
    let header = SendMessageRequestHeader { batch: Some(true), ..send_header("Logs", 0, "") };
    let batch =
        RemotingCommand::request_with(RequestCode::SendBatchMessage, &header).with_body(body.freeze());
    assert_eq!(client.call(batch).await.code, 0);
    assert_eq!(client.call(send_request("Logs", 0, "x", "")).await.code, ResponseCode::SystemBusy);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_of_a_user_spares_other_users_and_the_messages_that_it_returns() {
    let node = start(&[&AUTH_KEYS[..], &[("sendLimits", "user:shop,bytes=1")]].concat()).await;
    let admin = Client::signed(&node.address, "admin", "admin-secret");
    create_user(&admin, "shop", "shop-secret").await;
    allow(&admin, "shop", "Topic:*", "Pub").await;
    allow(&admin, "shop", "Group:G", "Sub").await;
    let shop = Client::signed(&node.address, "shop", "shop-secret");
    assert_eq!(shop.call(large("Orders")).await.code, 0);
    assert_eq!(shop.call(large("Payments")).await.code, ResponseCode::SystemBusy);
    assert_eq!(admin.call(large("Orders")).await.code, 0);
    admin.register_consumer("c", "G", "Orders", "*").await;
    let returned = shop.call(large("%RETRY%G")).await;
    assert_eq!(returned.code, 0, "{:?}", returned.remark);
    node.stop().await;
}
