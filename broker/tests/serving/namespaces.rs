//! Remoting consumers of one group that use different namespaces.

use protocol::body::{Body, HeartbeatData, MessageModel};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::simulated::SimWorld;
use crate::support::{Client, consumer_heartbeat, pull_header, stop};

const TOPIC: &str = "TopicA";

/// The heartbeat of a client whose id is derived from its namespace.
fn member(namespace: &str, group: &str) -> HeartbeatData {
    consumer_heartbeat(&format!("id-{namespace}"), group, TOPIC, "*", 1)
}

async fn heartbeat(client: &Client, namespace: &str, data: &HeartbeatData) -> RemotingCommand {
    let request = RemotingCommand::request(RequestCode::HeartBeat).with_body(data.encode());
    client.call(request.with_ext("ns", namespace)).await
}

async fn pull(client: &Client, namespace: &str) -> i32 {
    let request = RemotingCommand::request_with(RequestCode::PullMessage, &pull_header("G", TOPIC, 0, 0));
    client.call(request.with_ext("ns", namespace)).await.code
}

async fn members(client: &Client, group: &str) -> String {
    let request = RemotingCommand::request(RequestCode::GetConsumerListByGroup);
    String::from_utf8(client.call(request.with_ext("consumerGroup", group)).await.body.to_vec()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_consumer_is_refused_only_while_its_group_has_members_of_another_namespace() {
    let (world, broker, prod) = SimWorld::start_serving(&[]).await;
    prod.send(TOPIC, 0, "paid", "").await;
    assert_eq!(heartbeat(&prod, "prod", &member("prod", "G")).await.code, 0);

    let test = world.client();
    let mut both = member("test", "G");
    both.consumer_data_set.extend(member("test", "test%G").consumer_data_set);
    let refusal = heartbeat(&test, "test", &both).await;
    assert!(ResponseCode::NoPermission == refusal.code);
    assert!(refusal.remark.unwrap().contains("test%topic"));
    assert!(!members(&test, "G").await.contains("id-test"));
    assert!(members(&test, "test%G").await.contains("id-test"));
    assert!(ResponseCode::NoPermission == pull(&test, "test").await);
    assert_eq!(pull(&prod, "prod").await, 0);

    let leave = RemotingCommand::request(RequestCode::UnregisterClient).with_ext("clientID", "id-prod");
    assert_eq!(prod.call(leave.with_ext("consumerGroup", "G")).await.code, 0);
    assert_eq!(heartbeat(&test, "test", &both).await.code, 0);
    assert_eq!(pull(&test, "test").await, 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn clients_with_and_without_a_namespace_share_a_group() {
    let (world, broker, old) = SimWorld::start_serving(&[]).await;
    old.send(TOPIC, 0, "paid", "").await;
    let new = world.client();
    for (client, namespace) in [(&old, ""), (&new, "prod"), (&old, ""), (&new, "prod")] {
        assert_eq!(heartbeat(client, namespace, &member(namespace, "G")).await.code, 0);
        assert_eq!(pull(client, namespace).await, 0);
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn broadcasting_consumers_of_two_namespaces_both_get_the_messages() {
    let (world, broker, test) = SimWorld::start_serving(&[]).await;
    test.send(TOPIC, 0, "price", "").await;
    let prod = world.client();
    for (client, namespace) in [(&test, "test"), (&prod, "prod"), (&test, "test")] {
        let mut data = member(namespace, "G");
        data.consumer_data_set[0].message_model = MessageModel::Broadcasting;
        assert_eq!(heartbeat(client, namespace, &data).await.code, 0);
        assert_eq!(pull(client, namespace).await, 0);
    }
    stop(broker).await;
}
