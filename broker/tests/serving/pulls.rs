//! Pulls, long polling and filters.

use crate::support::{WAIT_MAX, consumer_heartbeat, parse_pull_result, pull_header, start, wait_until};
use crate::test_cluster::TestCluster;
use protocol::body::{Body, ConsumerRunningInfo};
use protocol::header::PullMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use std::time::Instant;

fn long_poll_header(group: &str, topic: &str, offset: i64, millis: i64) -> PullMessageRequestHeader {
    PullMessageRequestHeader {
        sys_flag: sys_flag::pull::SUBSCRIPTION | sys_flag::pull::SUSPEND,
        suspend_timeout_millis: millis,
        ..pull_header(group, topic, 0, offset)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_pull_is_completed_by_the_next_message() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "first", "").await;
    let connection = client.connection().await;
    let request =
        RemotingCommand::request_with(RequestCode::PullMessage, &long_poll_header("G", "TopicA", 1, 20_000));
    let pending_call = connection.call(request, WAIT_MAX);
    let parts = node.broker.parts();
    wait_until("the pull waits", || parts.held_pulls() == 1).await;
    client.send("TopicA", 0, "second", "").await;
    let pulled = parse_pull_result(&pending_call.await.expect("an answer"));
    assert_eq!((pulled.code, pulled.next), (0, 2));
    assert_eq!(pulled.bodies(), ["second"]);
    assert!(parts.held_pulls() == 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_pull_without_a_message_returns_at_its_deadline_with_all_offsets() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "first", "").await;
    let started = Instant::now();
    let pulled = client.pull_with(&long_poll_header("G", "TopicA", 1, 300)).await;
    assert_eq!(
        (pulled.code, pulled.next, pulled.min, pulled.max, pulled.suggested_broker_id),
        (19, 1, 0, 1, 0)
    );
    assert!(started.elapsed().as_millis() >= 300);
    let pulled = client.pull_with(&long_poll_header("G", "TopicA", 0, 0)).await;
    assert_eq!(pulled.code, 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_message_with_the_subscribed_tag_wakes_a_pull() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "first", "").await;
    let connection = client.connection().await;
    let header = PullMessageRequestHeader {
        subscription: Some("TagB || TagC".into()),
        ..long_poll_header("G", "TopicA", 1, 20_000)
    };
    let pending_call =
        connection.call(RemotingCommand::request_with(RequestCode::PullMessage, &header), WAIT_MAX);
    let parts = node.broker.parts();
    wait_until("the pull waits", || parts.held_pulls() == 1).await;
    client.send("TopicA", 0, "a", "TAGS\u{1}TagA\u{2}").await;
    assert_eq!(parts.held_pulls(), 1, "still waiting");
    client.send("TopicA", 0, "c", "TAGS\u{1}TagC\u{2}").await;
    let pulled = parse_pull_result(&pending_call.await.expect("an answer"));
    assert_eq!(pulled.bodies(), ["c"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_are_filtered_by_the_request_or_by_the_registered_subscription() {
    let node = start(&[]).await;
    let client = node.client();
    for (body, tag) in [("1", "TagA"), ("2", "TagB"), ("3", "TagA"), ("4", "TagC")] {
        client.send("TopicA", 0, body, &format!("TAGS\u{1}{tag}\u{2}")).await;
    }
    let by_request = |expression: &str| PullMessageRequestHeader {
        subscription: Some(expression.into()),
        ..pull_header("G", "TopicA", 0, 0)
    };
    assert_eq!(client.pull_with(&by_request("TagA")).await.bodies(), ["1", "3"]);
    assert_eq!(client.pull_with(&by_request(" TagC||TagB ")).await.bodies(), ["2", "4"]);
    let none = client.pull_with(&by_request("TagX")).await;
    assert_eq!((none.code, none.next, none.remark.as_str()), (20, 4, "NO_MATCHED_MESSAGE"));
    assert_eq!(client.pull_with(&by_request("||")).await.code, 23);

    let registered =
        PullMessageRequestHeader { sys_flag: 0, subscription: None, ..pull_header("G", "TopicA", 0, 0) };
    assert_eq!(client.pull_with(&registered).await.code, 24, "the group has no member");
    client.register_consumer("c1", "G", "TopicA", "TagB").await;
    assert_eq!(client.pull_with(&registered).await.bodies(), ["2"]);
    let newer = PullMessageRequestHeader { sub_version: 2, ..registered.clone() };
    assert_eq!(client.pull_with(&newer).await.code, 25, "the client was asked, and knows no newer one");
    node.stop().await;
}

fn by_sql(offset: i64, expression: &str) -> PullMessageRequestHeader {
    PullMessageRequestHeader {
        expression_type: Some("SQL92".into()),
        subscription: Some(expression.into()),
        ..long_poll_header("G", "TopicA", offset, 20_000)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_filters_by_properties_and_a_waiting_pull_is_woken_by_a_match_alone() {
    let node = start(&[]).await;
    let client = node.client();
    for price in 1..=4 {
        client.send("TopicA", 0, &price.to_string(), &format!("price\u{1}{price}\u{2}")).await;
    }
    assert_eq!(
        client.pull_with(&by_sql(0, "price > 1 AND price BETWEEN 0 AND 3")).await.bodies(),
        ["2", "3"]
    );
    assert_eq!(client.pull_with(&by_sql(0, "price >")).await.code, 23, "no expression");

    let mut heartbeat = consumer_heartbeat("c1", "G", "TopicA", "*", 1);
    let subscription = &mut heartbeat.consumer_data_set[0].subscription_data_set[0];
    subscription.expression_type = Some("SQL92".into());
    subscription.sub_string = "price IS NULL".into();
    client.heartbeat(&heartbeat).await;
    let registered = PullMessageRequestHeader {
        sys_flag: sys_flag::pull::SUSPEND,
        expression_type: Some("SQL92".into()),
        subscription: None,
        ..by_sql(4, "")
    };
    let connection = client.connection().await;
    let request = RemotingCommand::request_with(RequestCode::PullMessage, &registered);
    let pending_call = connection.call(request, WAIT_MAX);
    let parts = node.broker.parts();
    wait_until("the pull waits", || parts.held_pulls() == 1).await;
    client.send("TopicA", 0, "5", "price\u{1}5\u{2}").await;
    assert_eq!(parts.held_pulls(), 1, "still waiting");
    client.send("TopicA", 0, "free", "").await;
    assert_eq!(parse_pull_result(&pending_call.await.expect("an answer")).bodies(), ["free"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_message_is_filtered_again_where_the_configuration_says_so() {
    for filters_retries in ["false", "true"] {
        let node = start(&[("filterSupportRetry", filters_retries)]).await;
        let client = node.client();
        let mut heartbeat = consumer_heartbeat("c1", "G", "TopicA", "*", 1);
        let subscriptions = &mut heartbeat.consumer_data_set[0].subscription_data_set;
        subscriptions[0].expression_type = Some("SQL92".into());
        subscriptions[0].sub_string = "price < 3".into();
        client.heartbeat(&heartbeat).await;
        for (body, properties) in [
            ("dear", "price\u{1}5\u{2}RETRY_TOPIC\u{1}TopicA\u{2}"),
            ("cheap", "price\u{1}2\u{2}RETRY_TOPIC\u{1}TopicA\u{2}"),
            ("from elsewhere", "price\u{1}5\u{2}RETRY_TOPIC\u{1}TopicB\u{2}"),
        ] {
            client.send("%RETRY%G", 0, body, properties).await;
        }
        let all = ["dear", "cheap", "from elsewhere"];
        let expected = if filters_retries == "true" { &all[1..] } else { &all };
        assert_eq!(client.pull("G", "%RETRY%G", 0, 0).await.bodies(), expected);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_can_be_switched_off_and_a_wrong_expression_is_reported() {
    let node = start(&[("enablePropertyFilter", "false")]).await;
    let client = node.client();
    client.send("TopicA", 0, "1", "price\u{1}1\u{2}").await;
    assert_eq!(client.pull_with(&by_sql(0, "price = 1")).await.code, 1);
    node.stop().await;
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "1", "").await;
    let mut heartbeat = consumer_heartbeat("c1", "G", "TopicA", "*", 1);
    let subscription = &mut heartbeat.consumer_data_set[0].subscription_data_set[0];
    subscription.expression_type = Some("SQL92".into());
    subscription.sub_string = "price >".into();
    client.heartbeat(&heartbeat).await;
    let registered = PullMessageRequestHeader { sys_flag: 0, subscription: None, ..by_sql(0, "") };
    assert_eq!(client.pull_with(&registered).await.code, 27);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_outside_the_queue_are_corrected() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "0", "").await;
    client.send("TopicA", 0, "1", "").await;
    for (queue, offset, code, next) in
        [(0, 2, 19, 2), (0, 3, 21, 2), (0, -1, 21, 0), (1, 0, 19, 0), (1, 5, 21, 0)]
    {
        let pulled = client.pull("G", "TopicA", queue, offset).await;
        assert_eq!(
            (pulled.code, pulled.next),
            (code, next),
            "queue {queue} offset {offset}: {}",
            pulled.remark
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forbidden_pull_has_rocketmqs_code() {
    let node = start(&[("autoCreateSubscriptionGroup", "false")]).await;
    let client = node.client();
    client.send("TopicA", 0, "0", "").await;
    assert_eq!(client.pull("Unknown", "TopicA", 0, 0).await.code, 26);
    assert_eq!(client.pull("TOOLS_CONSUMER", "Unknown", 0, 0).await.code, 17);
    assert_eq!(client.pull("TOOLS_CONSUMER", "TopicA", 4, 0).await.code, 29);
    assert_eq!(client.pull("TOOLS_CONSUMER", "TopicA", -1, 0).await.code, 29);
    assert_eq!(client.pull("TOOLS_CONSUMER", "TopicA", 0, 0).await.code, 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_records_the_offset_that_it_carries() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "0", "").await;
    let header = PullMessageRequestHeader {
        sys_flag: sys_flag::pull::SUBSCRIPTION | sys_flag::pull::COMMIT_OFFSET,
        commit_offset: 1,
        ..pull_header("G", "TopicA", 0, 0)
    };
    client.pull_with(&header).await;
    wait_until("it is known", || node.broker.parts().metadata.offsets.get("G", "TopicA", 0) == Some(1)).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_responds_to_the_pulls_that_wait() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "0", "").await;
    let connection = client.connection().await;
    let request =
        RemotingCommand::request_with(RequestCode::PullMessage, &long_poll_header("G", "TopicA", 1, 60_000));
    let pending_call = connection.call(request, WAIT_MAX);
    let parts = node.broker.parts();
    wait_until("the pull waits", || parts.held_pulls() == 1).await;
    let started = Instant::now();
    node.stop().await;
    assert_eq!(pending_call.await.expect("an answer before the socket closes").code, 19);
    assert!(started.elapsed() < WAIT_MAX / 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_pulls_on_one_queue_are_completed_by_one_message() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "0", "").await;
    let connection = client.connection().await;
    let calls: Vec<_> = (0..200)
        .map(|number| {
            let header = long_poll_header(&format!("G{}", number % 5), "TopicA", 1, 60_000);
            connection.call(RemotingCommand::request_with(RequestCode::PullMessage, &header), WAIT_MAX)
        })
        .collect();
    let parts = node.broker.parts();
    wait_until("all wait", || parts.held_pulls() == 200).await;
    client.send("TopicA", 0, "1", "").await;
    for call in calls {
        assert_eq!(parse_pull_result(&call.await.expect("an answer")).bodies(), ["1"]);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_whose_heartbeat_is_late_is_queried_for_its_subscription() {
    let node = start(&[]).await;
    let client = node.client();
    client.send("TopicA", 0, "a", "TAGS\u{1}TagA\u{2}").await;
    client.register_consumer("c1", "G", "TopicA", "TagB").await;
    let newer =
        consumer_heartbeat("c1", "G", "TopicA", "TagA", 2).consumer_data_set.remove(0).subscription_data_set;
    client.set_response_body(
        ConsumerRunningInfo { subscription_set: newer, ..ConsumerRunningInfo::default() }.encode(),
    );
    let header = PullMessageRequestHeader {
        sys_flag: 0,
        subscription: None,
        sub_version: 2,
        ..pull_header("G", "TopicA", 0, 0)
    };
    assert_eq!(client.pull_with(&header).await.bodies(), ["a"]);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_queries_the_consumer_of_a_forwarded_pull_for_its_subscription() {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    // Wait until the replicas have exchanged their addresses.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let (bystander, at_leader, at_follower) = (cluster.client(1), cluster.client(0), cluster.client(1));
    at_leader.send("TopicA", 0, "a", "").await;
    for (client, id) in [(&bystander, "c1"), (&at_leader, "c2"), (&at_follower, "c2")] {
        client.register_consumer(id, "G", "TopicA", "*").await;
    }
    let newer =
        consumer_heartbeat("c2", "G", "TopicA", "*", 2).consumer_data_set.remove(0).subscription_data_set;
    at_follower.set_response_body(
        ConsumerRunningInfo { subscription_set: newer, ..ConsumerRunningInfo::default() }.encode(),
    );
    let at_end = PullMessageRequestHeader { sys_flag: 0, sub_version: 2, ..pull_header("G", "TopicA", 0, 1) };

    let started = tokio::time::Instant::now();
    assert_eq!(cluster.client(1).pull_with(&at_end).await.code, 25, "this connection is no member's");
    let (first, second) = tokio::join!(at_follower.pull_with(&at_end), at_follower.pull_with(&at_end));
    assert_eq!((first.code, second.code), (19, 19));
    assert_eq!(started.elapsed().as_secs(), 0, "no request has timed out");
    assert_eq!(at_follower.push_count(RequestCode::GetConsumerRunningInfo), 1);
    assert_eq!(bystander.push_count(RequestCode::GetConsumerRunningInfo), 0);
    cluster.stop().await;
}
