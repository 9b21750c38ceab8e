//! The doctor's findings about gRPC consumers and producers.

use admin::session::Session;
use auth::{Credentials, SigningKey};
use data_encoding::HEXUPPER;
use futures_util::{StreamExt, stream};
use grpc::messages::receive_message_response::Content;
use grpc::messages::telemetry_command::Command;
use grpc::messages::*;
use grpc::{Client, ResponseStream};
use net::Network;
use trireme_client::{ConsumeOutcome, PushConsumer};

use super::cluster::{TestCluster, billing_config, retry_until_ok, text};
use super::dead_letters;

/// A consumer of the group `billing` and the topic `orders`.
struct Consumer {
    client: Client,
    filter: FilterExpression,
    _telemetry: ResponseStream<TelemetryCommand>,
}

async fn connect(cluster: &TestCluster, id: &str) -> Client {
    Client::connect(&Network::Tcp, &cluster.brokers[0].grpc_addr().unwrap().to_string(), id).await.unwrap()
}

async fn send(client: &Client, body: &str, change: impl FnOnce(&mut SystemProperties)) {
    let mut system = SystemProperties { message_id: format!("id-{body}"), ..SystemProperties::default() };
    change(&mut system);
    let message = Message {
        topic: Some(Resource::named("orders")),
        body: body.to_owned().into(),
        system_properties: Some(system),
        ..Message::default()
    };
    let sent: SendMessageResponse =
        client.call("SendMessage", &SendMessageRequest { messages: vec![message] }).await.unwrap();
    assert_eq!(sent.status.unwrap().code, Code::Ok as i32);
}

impl Consumer {
    async fn start(cluster: &TestCluster, id: &str, kind: FilterType, expression: &str) -> Self {
        Self::with_client(connect(cluster, id).await, kind, expression).await
    }

    async fn with_client(client: Client, kind: FilterType, expression: &str) -> Self {
        let group = Some(Resource::named("billing"));
        let filter = FilterExpression { r#type: kind as i32, expression: expression.to_owned() };
        let entry =
            SubscriptionEntry { topic: Some(Resource::named("orders")), expression: Some(filter.clone()) };
        let subscription =
            Subscription { group: group.clone(), subscriptions: vec![entry], ..Subscription::default() };
        let settings =
            Settings { pub_sub: Some(settings::PubSub::Subscription(subscription)), ..Settings::default() };
        let first = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
        let mut telemetry =
            client.bidi_streaming("Telemetry", stream::iter([first]).chain(stream::pending())).await.unwrap();
        telemetry.next().await.unwrap();
        let heartbeat = HeartbeatRequest { group, client_type: ClientType::PushConsumer as i32 };
        client.call::<HeartbeatResponse>("Heartbeat", &heartbeat).await.unwrap();
        Self { client, filter, _telemetry: telemetry }
    }

    /// Receives one message as a push consumer does, and returns its id and receipt handle.
    async fn receive(&self) -> (String, String) {
        let request = ReceiveMessageRequest {
            group: Some(Resource::named("billing")),
            message_queue: Some(MessageQueue {
                topic: Some(Resource::named("orders")),
                ..MessageQueue::default()
            }),
            filter_expression: Some(self.filter.clone()),
            batch_size: 1,
            auto_renew: true,
            long_polling_timeout: Some(Duration::from_ms(20_000)),
            ..ReceiveMessageRequest::default()
        };
        let responses: Vec<ReceiveMessageResponse> = self
            .client
            .server_streaming("ReceiveMessage", &request)
            .await
            .unwrap()
            .collect_all()
            .await
            .unwrap();
        let system = responses.into_iter().find_map(|response| match response.content {
            Some(Content::Message(message)) => message.system_properties,
            _ => None,
        });
        system.map(|system| (system.message_id, system.receipt_handle.unwrap())).unwrap()
    }

    async fn acknowledge(&self, receipt_handle: String) {
        let entries = vec![AckMessageEntry { receipt_handle, ..AckMessageEntry::default() }];
        let request = AckMessageRequest {
            group: Some(Resource::named("billing")),
            topic: Some(Resource::named("orders")),
            entries,
        };
        self.client.call::<AckMessageResponse>("AckMessage", &request).await.unwrap();
    }

    async fn dead_letter(&self, receipt_handle: String) {
        let request = ForwardMessageToDeadLetterQueueRequest {
            group: Some(Resource::named("billing")),
            topic: Some(Resource::named("orders")),
            receipt_handle,
            ..ForwardMessageToDeadLetterQueueRequest::default()
        };
        let response: ForwardMessageToDeadLetterQueueResponse =
            self.client.call("ForwardMessageToDeadLetterQueue", &request).await.unwrap();
        assert_eq!(response.status.unwrap().code, Code::Ok as i32);
    }

    async fn nack(&self, receipt_handle: String) {
        let request = ChangeInvisibleDurationRequest {
            group: Some(Resource::named("billing")),
            topic: Some(Resource::named("orders")),
            receipt_handle,
            invisible_duration: Some(Duration::from_ms(50)),
            ..ChangeInvisibleDurationRequest::default()
        };
        self.client
            .call::<ChangeInvisibleDurationResponse>("ChangeInvisibleDuration", &request)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_fifo_group_names_its_message_attempt_and_owner_and_the_command_unblocks_it() {
    let cluster = TestCluster::with_masters(1, &[]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders -r 1 -w 1 -a +message.type=FIFO").await;
    cluster.run("updateSubGroup -c DefaultCluster -g billing -o true").await;
    let consumer = Consumer::start(&cluster, "holder", FilterType::Tag, "*").await;
    for body in ["first", "bad", "next"] {
        send(&consumer.client, body, |system| system.message_group = Some("key".to_owned())).await;
    }
    consumer.acknowledge(consumer.receive().await.1).await;
    consumer.nack(consumer.receive().await.1).await;
    consumer.receive().await;
    let _other = Consumer::start(&cluster, "other", FilterType::Tag, "*").await;
    let finding = cluster.expect_finding("error", "blocked-queue").await;
    assert!(
        text(&finding, "summary").ends_with("by message id-bad (offset 1, attempt 2, client holder)"),
        "{finding}"
    );
    cluster.run_advice(&finding).await;
    let (id, handle) = consumer.receive().await;
    assert_eq!(id, "id-next");
    consumer.acknowledge(handle).await;
    let finding = cluster.expect_finding("warning", "more-consumers-than-queues").await;
    let more_queues = finding["commands"][0].as_str().unwrap().strip_prefix("mqadmin ").unwrap();
    assert!(text(&finding, "advice").contains("--force"), "{finding}");
    cluster.run(&format!("{more_queues} --force")).await;
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_consumer_is_blamed_for_a_message_whose_response_was_lost() {
    let cluster = TestCluster::with_masters(1, &[]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders -r 1 -w 1 -a +message.type=FIFO").await;
    cluster.run("updateSubGroup -c DefaultCluster -g billing -o true").await;
    let mut consumer = Consumer::start(&cluster, "c", FilterType::Tag, "*").await;
    send(&consumer.client, "lost", |system| system.message_group = Some("key".to_owned())).await;
    // Replace the connection with one that can send, but never receives a response.
    let address = cluster.brokers[0].grpc_addr().unwrap().to_string();
    let (_unread, writer) = Network::Tcp.connect(&address).await.unwrap().into_split();
    let (reader, _idle_writer) = tokio::io::duplex(1);
    let unread_client =
        Client::with_connection(tokio::io::join(reader, writer), &address, "c").await.unwrap();
    let _healthy = std::mem::replace(&mut consumer.client, unread_client);
    tokio::select! {
        biased;
        _ = consumer.receive() => unreachable!(),
        _ = cluster.expect_finding("error", "queue-not-consumed") => {}
    }
    assert!(cluster.doctor("").await.findings.iter().all(|finding| finding["rule"] != "blocked-queue"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poison_message_is_found_while_others_are_consumed() {
    let cluster = TestCluster::with_orders(1).await;
    let consumer = Consumer::start(&cluster, "c", FilterType::Tag, "*").await;
    send(&consumer.client, "bad", |_| {}).await;
    for _ in 0..3 {
        consumer.nack(consumer.receive().await.1).await;
    }
    consumer.receive().await;
    send(&consumer.client, "good", |_| {}).await;
    consumer.acknowledge(consumer.receive().await.1).await;
    let finding = cluster.expect_finding("warning", "poison-message").await;
    assert_eq!(finding["summary"], "poison message id-bad keeps failing (offset 0, attempt 3, client c)");
    assert!(cluster.run_advice(&finding).await.contains("retryMaxTimes=2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_a_push_consumer_keeps_holding_is_found_while_later_ones_are_consumed() {
    let cluster = TestCluster::with_orders(1).await;
    let consumer = Consumer::start(&cluster, "c", FilterType::Tag, "*").await;
    send(&consumer.client, "hang", |_| {}).await;
    consumer.receive().await;
    let consume = async {
        for number in 0..u64::MAX {
            send(&consumer.client, &format!("good-{number}"), |_| {}).await;
            consumer.acknowledge(consumer.receive().await.1).await;
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        biased;
        finding = cluster.expect_finding("warning", "consumer-stuck") => {
            assert!(text(&finding, "summary").contains("message id-hang (offset 0, client c)"), "{finding}");
        }
        () = consume => unreachable!(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_may_outnumber_queues_but_must_agree_on_their_filter() {
    let cluster = TestCluster::with_orders(1).await;
    let _majority = (
        Consumer::start(&cluster, "a", FilterType::Tag, "paid").await,
        Consumer::start(&cluster, "b", FilterType::Tag, "paid").await,
    );
    assert!(cluster.doctor("").await.alarms().is_empty());
    let _outlier = Consumer::start(&cluster, "c", FilterType::Sql, "total > 5").await;
    let finding = cluster.expect_finding("error", "inconsistent-subscriptions").await;
    assert!(
        text(&finding, "summary")
            .ends_with(r#"client c filters orders by "SQL92: total > 5" instead of "paid""#),
        "{finding}"
    );
    assert!(finding["evidence"].to_string().contains("members to stop: c;"), "{finding}");
    assert!(text(&finding, "advice").contains("cloneGroupOffset"), "{finding}");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_an_sql_filter_excludes_are_no_stall() {
    let cluster = TestCluster::with_orders(1).await;
    let _consumer = Consumer::start(&cluster, "c", FilterType::Sql, "total > 5").await;
    cluster.send(0, "t", &["good"; 10]).await;
    cluster.expect_finding("warning", "filter-matches-nothing").await;
    assert_eq!(
        cluster.doctor("").await.findings.iter().filter(|finding| finding["group"] == "billing").count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_is_connected_and_does_not_receive_is_found() {
    let cluster = TestCluster::with_orders(1).await;
    let consumer = Consumer::start(&cluster, "lazy", FilterType::Tag, "*").await;
    send(&consumer.client, "good", |_| {}).await;
    let finding = cluster.expect_finding("error", "queue-not-consumed").await;
    assert_eq!(finding["evidence"][1], "consumers: lazy");
    cluster.run_advice(&finding).await;
    consumer.acknowledge(consumer.receive().await.1).await;
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_without_a_producer_is_found() {
    let cluster = TestCluster::with_masters(1, &[]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders -a +message.type=TRANSACTION").await;
    let producer = connect(&cluster, "p").await;
    send(&producer, "half", |system| system.message_type = MessageType::Transaction as i32).await;
    let finding = cluster.expect_finding("warning", "open-transactions").await;
    assert!(
        text(&finding, "summary").ends_with("message id-half; no producer of group orders is connected"),
        "{finding}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_history_names_the_lease_owner_when_authentication_is_on() {
    const TIME: &str = "20260101T000000Z";
    let keys = [
        ("authenticationEnabled", "true"),
        ("initAuthenticationUser", r#"{"username":"admin","password":"secret-1"}"#),
        // The test's mqadmin has no credentials, and creates a topic and a group.
        ("authenticationWhitelist", "17,200"),
    ];
    let cluster = TestCluster::with_masters(1, &keys).await;
    cluster.run(&format!("updateTopic -b {} -t orders -r 1 -w 1", cluster.address(0))).await;
    cluster.run(&format!("updateSubGroup -b {} -g billing", cluster.address(0))).await;
    let signature = HEXUPPER.encode(&SigningKey::new("secret-1").mac(TIME.as_bytes()));
    let header =
        format!("MQv2-HMAC-SHA1 Credential=admin, SignedHeaders=x-mq-date-time, Signature={signature}");
    let client = connect(&cluster, "holder").await.with_header("authorization", &header);
    let consumer =
        Consumer::with_client(client.with_header("x-mq-date-time", TIME), FilterType::Tag, "*").await;
    send(&consumer.client, "held", |_| {}).await;
    let (id, _) = consumer.receive().await;
    let session = Session::start(Some(&cluster.addresses), None, Some(Credentials::new("admin", "secret-1")));
    let history =
        retry_until_ok(async || admin::message_history::by_id(&session, Some("orders"), &id).await).await;
    assert!(history.to_string().contains("delivered to client holder "), "{history}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_dead_letter_is_resent_once_also_in_a_topic_with_a_dedup_window() {
    let cluster = TestCluster::with_masters(1, &[]).await;
    cluster.run("updateTopic -c DefaultCluster -t orders -r 1 -w 1 -a +dedup.window=3600").await;
    let consumer = Consumer::start(&cluster, "c", FilterType::Tag, "*").await;
    send(&consumer.client, "bad", |_| {}).await;
    for _ in 0..2 {
        consumer.dead_letter(consumer.receive().await.1).await;
        retry_until_ok(async || dead_letters::rows(&cluster, "").await.0.pop().ok_or("no dead letter")).await;
        dead_letters::expect_results(&cluster, "--resend --dryRun", &["would be resent"], true).await;
        dead_letters::expect_results(&cluster, "--resend", &["resent"], true).await;
    }
    let (id, handle) = consumer.receive().await;
    assert_eq!(id, "id-bad");
    consumer.acknowledge(handle).await;
    cluster
        .run("resetOffsetByTime -g CID_RMQ_SYS_DEAD_LETTERS -t %DLQ%billing -b broker-a -q 0 -o 0 -s now")
        .await;
    dead_letters::expect_results(&cluster, "--resend", &["already resent"; 2], true).await;
    cluster.expect_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_stranded_by_a_migration_to_grpc_are_delivered_by_the_advice() {
    let cluster = TestCluster::with_orders(1).await;
    cluster.run("updateSubGroup -c DefaultCluster -g billing").await;
    cluster.run("updateTopic -c DefaultCluster -t %RETRY%billing -r 1 -w 1").await;
    cluster.run("resetOffsetByTime -g billing -t %RETRY%billing -s start").await;
    cluster.run("sendMessage -t %RETRY%billing -p failed").await;
    let moved = Consumer::start(&cluster, "new", FilterType::Tag, "*").await;
    let finding = cluster.expect_finding("error", "queue-not-consumed").await;
    assert!(text(&finding, "advice").starts_with("run one remoting push consumer"), "{finding}");
    let termination = NotifyClientTerminationRequest { group: Some(Resource::named("billing")) };
    moved
        .client
        .call::<NotifyClientTerminationResponse>("NotifyClientTermination", &termination)
        .await
        .unwrap();
    drop(moved);
    let client = cluster.client("old");
    let accept = |_| std::future::ready(ConsumeOutcome::Success);
    let _remoting =
        PushConsumer::start_concurrent(&client, billing_config("orders", "*"), accept).await.unwrap();
    retry_until_ok(async || {
        let progress = cluster.run_advice(&finding).await;
        progress.contains("Diff Total: 0\n").then_some(()).ok_or(progress)
    })
    .await;
}
