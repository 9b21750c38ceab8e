//! Tests of finding a new leader. The clients have no periodic refresh and no timeout that could do it for them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::header::{PullMessageRequestHeader, RecallMessageRequestHeader};
use protocol::{RecallHandle, RequestCode, trireme_fields};
use trireme_client::{
    Client, ClientConfig, ConsumeOutcome, ConsumerConfig, Message, PopConfig, PopConsumer, Producer,
    ProducerConfig, PullConsumer, PushConsumer,
};

use crate::support::{
    BodyRecorder, MockCluster, NEVER, TIMEOUT, body_text, consumer_config, producer_config, wait_until,
};

fn config_without_timeouts(group: &str) -> ConsumerConfig {
    ConsumerConfig { pull_timeout: NEVER, rebalance: NEVER, ..consumer_config(group).subscribe("T", "*") }
}

/// Connects every kind of consumer to the leader, injects `fault`, and expects them all to get the next message.
async fn assert_all_continue_after(fault: impl AsyncFnOnce(&mut MockCluster)) {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let config = ProducerConfig { send_timeout: NEVER, ..producer_config("PG") };
    let producer = Producer::start(&cluster.client(), config).unwrap();
    let seen = BodyRecorder::default();
    let recorder = seen.clone();
    let listen = move |delivery: trireme_client::Delivery| {
        recorder.record(&delivery);
        async { ConsumeOutcome::Success }
    };
    let _concurrent =
        PushConsumer::start_concurrent(&cluster.client(), config_without_timeouts("C"), listen.clone())
            .await
            .unwrap();
    let _orderly =
        PushConsumer::start_orderly(&cluster.client(), config_without_timeouts("O"), listen).await.unwrap();
    let pulling = PullConsumer::start(&cluster.client(), config_without_timeouts("L")).await.unwrap();
    let mut popping = PopConsumer::start(&cluster.client(), PopConfig::new("P", "T")).await.unwrap();
    let mut assert_all_receive = async |body: &'static str| {
        tokio::time::timeout(TIMEOUT, producer.send(Message::new("T", body))).await.unwrap().unwrap();
        assert_eq!(body_text(&pulling.try_poll(TIMEOUT).await.unwrap()[0]), body);
        assert_eq!(body_text(&popping.receive(1, TIMEOUT).await.unwrap()[0]), body);
        wait_until("both listeners have it", || seen.all().iter().filter(|one| *one == body).count() == 2)
            .await;
    };
    assert_all_receive("before").await;
    fault(&mut cluster).await;
    assert_all_receive("after").await;
}

#[tokio::test]
async fn producers_and_consumers_leave_a_killed_leader() {
    assert_all_continue_after(async |cluster| drop(cluster.fail_over().await)).await;
}

#[tokio::test]
async fn producers_and_consumers_leave_a_frozen_leader() {
    assert_all_continue_after(async |cluster| {
        cluster.brokers[0].frozen.store(true, Ordering::SeqCst);
        cluster.add("broker-a", cluster.brokers[0].store.clone());
    })
    .await;
}

#[tokio::test]
async fn a_consumer_leaves_a_former_leader_that_forwards_its_pulls() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let consumer = PullConsumer::start(&cluster.client(), config_without_timeouts("G")).await.unwrap();
    wait_until("it has its queue", || !consumer.assignment().is_empty()).await;
    let new = cluster.add("broker-a", cluster.brokers[0].store.clone());
    *cluster.brokers[0].response_flag.lock() = Some(trireme_fields::FORWARDED_TO);
    Producer::start(&cluster.client(), producer_config("PG"))
        .unwrap()
        .send(Message::new("T", "m"))
        .await
        .unwrap();
    let pulls = || new.requests::<PullMessageRequestHeader>(RequestCode::LitePullMessage);
    wait_until("it pulls at the new leader", || !pulls().is_empty()).await;
}

#[tokio::test]
async fn an_unresponsive_leader_without_a_successor_keeps_its_requests() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let consumer = PullConsumer::start(&cluster.client(), config_without_timeouts("G")).await.unwrap();
    wait_until("it has its queue", || !consumer.assignment().is_empty()).await;
    cluster.brokers[0].frozen.store(true, Ordering::SeqCst);
    let route_requests = || cluster.namesrv.route_requests.load(Ordering::SeqCst);
    let before = route_requests();
    wait_until("it has looked for a successor twice", || route_requests() >= before + 2).await;
    assert_eq!(cluster.brokers[0].members.lock()["G"].len(), 1, "the connection was closed");
}

#[tokio::test]
async fn one_way_sends_and_recalls_find_the_new_leader() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    // These clients have the stale route, but no connection in which a one-way send could be lost.
    let clients = [cluster.client(), cluster.client()];
    for client in &clients {
        client.routes().route("T").await.unwrap();
    }
    let new = cluster.fail_over().await;
    let producers = clients.map(|client| Producer::start(&client, producer_config("PG")).unwrap());
    producers[0].send_oneway(Message::new("T", "m")).await.unwrap();
    wait_until("it is stored", || new.sends.load(Ordering::SeqCst) == 1).await;
    let handle = RecallHandle {
        topic: "T".into(),
        broker_name: "broker-a".into(),
        deliver_ms: 1,
        unique_key: "id".into(),
    };
    producers[1].recall("T", &handle.encode()).await.unwrap();
    assert_eq!(new.requests::<RecallMessageRequestHeader>(RequestCode::RecallMessage).len(), 1);
}

#[tokio::test]
async fn many_failing_requests_share_their_route_requests() {
    let mut cluster = MockCluster::start(1, &[("T", 64)]);
    let client = cluster.client();
    let consumer = PullConsumer::start(&client, config_without_timeouts("G")).await.unwrap();
    wait_until("it has its queues", || consumer.assignment().len() == 64).await;
    let config = ProducerConfig { send_timeout: Duration::from_millis(500), ..producer_config("PG") };
    let producer = Arc::new(Producer::start(&client, config).unwrap());
    let (before, started) =
        (cluster.namesrv.route_requests.load(Ordering::SeqCst), std::time::Instant::now());
    cluster.kill(0).await;
    let mut sends = tokio::task::JoinSet::new();
    for _ in 0..100 {
        let producer = producer.clone();
        sends.spawn(async move { producer.send(Message::new("T", "m")).await.unwrap_err() });
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    sends.join_all().await;
    // A slow machine only raises the limit.
    let route_requests = (cluster.namesrv.route_requests.load(Ordering::SeqCst) - before) as u128;
    assert!(
        route_requests <= started.elapsed().as_millis() / 100 + 1,
        "{route_requests} questions in {:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn a_frozen_name_server_delays_no_route() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let name_servers = format!("{};{}", frozen.local_addr().unwrap(), cluster.name_server());
    let client =
        Client::start(ClientConfig { call_timeout: NEVER, ..ClientConfig::new(&name_servers) }).unwrap();
    tokio::time::timeout(TIMEOUT, client.routes().route("T")).await.unwrap().unwrap();
}
