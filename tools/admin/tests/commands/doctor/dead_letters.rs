//! `mqadmin deadLetters` for a group of remoting consumers. `grpc_clients` covers gRPC.

use std::process::ExitCode;

use admin::dead_letters::{DeadLetterQueue, ResendMode, ResendOutcome};
use admin::offsets;
use admin::session::Session;
use protocol::body::MessageQueue;
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, SendMessageRequestHeader, SendMessageResponseHeader,
};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode};
use serde_json::{Value, json};

use super::cluster::{TestCluster, retry_until_ok, text};

/// Two masters, and a consumer of `billing` that subscribes to the tag `t` but never pulls.
struct DeadLetterFixture {
    cluster: TestCluster,
    session: Session,
}

/// The rows that `deadLetters` prints with these options, and whether it has succeeded.
pub async fn rows(cluster: &TestCluster, options: &str) -> (Vec<Value>, bool) {
    let (code, out) = cluster.mqadmin(&format!("deadLetters -g billing --json {options}")).await;
    (out.lines().map(|line| serde_json::from_str(line).unwrap()).collect(), code == ExitCode::SUCCESS)
}

/// Asserts each row's result, ignoring its reason, and the command's exit status.
pub async fn expect_results(cluster: &TestCluster, options: &str, results: &[&str], succeeds: bool) {
    let (rows, has_succeeded) = rows(cluster, options).await;
    let actual: Vec<&str> = rows.iter().filter_map(|row| text(row, "result").split(':').next()).collect();
    assert_eq!((actual.as_slice(), has_succeeded), (results, succeeds), "{options}: {rows:?}");
}

impl DeadLetterFixture {
    async fn start() -> Self {
        let cluster = TestCluster::with_masters(2, &[]).await;
        cluster.run("updateTopic -c DefaultCluster -t orders -r 1 -w 1").await;
        cluster.run("updateSubGroup -c DefaultCluster -g billing").await;
        Self { cluster, session: Session::start(None, None, None) }
    }

    async fn join(&self) {
        let subscriptions = [("orders", "t"), ("%RETRY%billing", "*")].map(
            |(topic, tags)| json!({"topic": topic, "subString": tags, "expressionType": "TAG", "subVersion": 1}),
        );
        let consumer = json!({
            "groupName": "billing",
            "consumeType": "CONSUME_PASSIVELY",
            "messageModel": "CLUSTERING",
            "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
            "subscriptionDataSet": subscriptions,
        });
        let body = json!({"clientID": "c", "consumerDataSet": [consumer], "producerDataSet": []});
        for broker in 0..2 {
            let request = RemotingCommand::request(RequestCode::HeartBeat).with_body(body.to_string());
            self.session.call(&self.cluster.address(broker), request).await.unwrap();
        }
    }

    /// Sends a message and dead-letters it. All messages share a unique key, as if the producer reused its message
    /// object.
    async fn send_dead_letter(&self, broker: usize, tag: &str, body: &str) {
        let header = SendMessageRequestHeader {
            producer_group: "shop".into(),
            topic: "orders".into(),
            properties: Some(format!("TAGS\u{1}{tag}\u{2}UNIQ_KEY\u{1}same\u{2}").as_str().into()),
            ..SendMessageRequestHeader::default()
        };
        let request =
            RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body.to_owned());
        let sent: SendMessageResponseHeader =
            self.session.fetch_header(&self.cluster.address(broker), request).await.unwrap();
        self.send_back(broker, OffsetMessageId::parse(&sent.msg_id).unwrap().physical_offset).await;
    }

    async fn send_back(&self, broker: usize, position: u64) {
        let open = self.open_count().await;
        let header = ConsumerSendMsgBackRequestHeader {
            offset: position.cast_signed(),
            group: "billing".into(),
            delay_level: -1,
            ..ConsumerSendMsgBackRequestHeader::default()
        };
        let request = RemotingCommand::request_with(RequestCode::ConsumerSendMsgBack, &header);
        self.session.call(&self.cluster.address(broker), request).await.unwrap();
        retry_until_ok(async || (self.open_count().await > open).then_some(()).ok_or("no dead letter")).await;
    }

    async fn open_count(&self) -> usize {
        rows(&self.cluster, "").await.0.len()
    }

    /// Waits until the retry topic of a broker has these bodies, and returns the position of the last one.
    async fn expect_retries(&self, broker: usize, bodies: &[&str]) -> u64 {
        let queue = MessageQueue::new("%RETRY%billing", "", 0);
        retry_until_ok(async || {
            let pulled =
                offsets::pull(&self.session, &self.cluster.address(broker), &queue, "*", 0, 32).await;
            let all = pulled.unwrap().messages;
            let is_equal = all.iter().map(|one| &one.body[..]).eq(bodies.iter().map(|body| body.as_bytes()));
            all.last().filter(|_| is_equal).map(|last| last.physical_offset).ok_or(all)
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resend_closes_its_dead_letters_and_the_next_one_delivers_only_new_ones() {
    let fixture = DeadLetterFixture::start().await;
    let cluster = &fixture.cluster;
    let large = "x".repeat(5_000);
    fixture.join().await;
    for (broker, body) in [(0, "one"), (0, "two"), (1, large.as_str())] {
        fixture.send_dead_letter(broker, "t", body).await;
    }
    let (listed, _) = rows(cluster, "").await;
    assert_eq!((text(&listed[0], "topic"), &listed[0]["attempts"]), ("orders", &json!(1)));
    expect_results(cluster, "--resend --dryRun", &["would be resent"; 3], true).await;
    expect_results(cluster, "--dismiss --dryRun", &["would be dismissed"; 2], true).await;
    expect_results(cluster, "--resend", &["resent"; 3], true).await;
    fixture.expect_retries(1, &[&large]).await;
    assert!(cluster.doctor("").await.findings.iter().all(|finding| finding["rule"] != "dead-letters"));

    fixture.send_back(0, fixture.expect_retries(0, &["one", "two"]).await).await;
    assert!(!cluster.run("brokerConsumeStats -b broker-a").await.contains("%DLQ%"), "a position has no lag");
    expect_results(cluster, "--resend", &["resent"], true).await;
    fixture.expect_retries(0, &["one", "two", "two"]).await;

    // Rewind the dead-letter offset, as if the resend had been interrupted before it committed the offset.
    cluster
        .run("resetOffsetByTime -g CID_RMQ_SYS_DEAD_LETTERS -t %DLQ%billing -b broker-a -q 0 -o 2 -s now")
        .await;
    expect_results(cluster, "--resend", &["already resent"], true).await;
    assert_eq!(fixture.open_count().await, 0);
    assert_ne!(cluster.mqadmin("deadLetters -g biling").await.0, ExitCode::SUCCESS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_dead_letter_stays_open_and_the_later_ones_are_delivered_once() {
    let fixture = DeadLetterFixture::start().await;
    let cluster = &fixture.cluster;
    fixture.join().await;
    for (tag, body) in [("t", "first"), ("unwanted", "second"), ("t", "third")] {
        fixture.send_dead_letter(0, tag, body).await;
    }
    expect_results(cluster, "--resend", &["resent", "refused", "resent"], false).await;
    assert_eq!(fixture.open_count().await, 2);
    let drain = "drainBroker broker-a --dryRun";
    assert!(cluster.run(drain).await.contains("2 dead letters of group billing"));
    assert!(cluster.brokers[0].parts().metadata.offsets.groups_of("%DLQ%billing").is_empty());
    assert!(!cluster.mqadmin("consumerProgress -g CID_RMQ_SYS_DEAD_LETTERS").await.1.contains("%DLQ%"));
    expect_results(cluster, "--dismiss -b broker-a --through 1", &["dismissed"], true).await;
    expect_results(cluster, "--resend", &["already resent"], true).await;
    assert_eq!(fixture.open_count().await, 0);
    assert!(!cluster.run(drain).await.contains("dead letter"));
    fixture.expect_retries(0, &["first", "third"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_stays_open_until_its_copy_is_stored_where_a_consumer_reads_it() {
    let mut fixture = DeadLetterFixture::start().await;
    fixture.send_dead_letter(0, "t", "early").await;
    expect_results(&fixture.cluster, "--resend", &["uncertain"], false).await;
    fixture.join().await;
    expect_results(&fixture.cluster, "--resend", &["already resent"], true).await;

    fixture.send_dead_letter(0, "t", "late").await;
    let accept_from = "updateBrokerConfig -b broker-a -k startAcceptSendRequestTimeStamp -v";
    fixture.cluster.run(&format!("{accept_from} 99999999999999")).await;
    expect_results(&fixture.cluster, "--resend", &[], false).await;
    fixture.cluster.run(&format!("{accept_from} 0")).await;
    fixture.cluster.run("updateBrokerConfig -b broker-a -k brokerPermission -v 4").await;
    expect_results(&fixture.cluster, "--resend", &["resent"], true).await;
    fixture.expect_retries(0, &["early", "late"]).await;

    fixture.cluster.brokers.pop().unwrap().stop().await.unwrap();
    expect_results(&fixture.cluster, "", &[], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_tools_resend_each_dead_letter_once() {
    let fixture = DeadLetterFixture::start().await;
    let (cluster, session) =
        (&fixture.cluster, &Session::start(Some(&fixture.cluster.addresses), None, None));
    fixture.join().await;
    for body in ["one", "two"] {
        fixture.send_dead_letter(0, "t", body).await;
    }
    let open =
        async || DeadLetterQueue::fetch_all(session, &cluster.address(0), "billing").await.unwrap().remove(0);
    let (mut first, mut second) = (open().await, open().await);
    let letter = second.read_next(session, &mut 0).await.unwrap().unwrap();

    first.lock(session).await.unwrap();
    tokio::join!(
        expect_results(cluster, "--resend", &[], false),
        expect_results(cluster, "--dismiss", &[], false)
    );
    assert_eq!(fixture.open_count().await, 2);
    first.unlock(session).await;
    expect_results(cluster, "--resend", &["resent"; 2], true).await;

    // `second` read the offset before that resend. It must neither resend the dead letter nor rewind the offset.
    assert_eq!(
        second.resend(session, &letter, ResendMode::Once).await.unwrap(),
        ResendOutcome::AlreadyResent
    );
    assert_eq!(fixture.open_count().await, 0);
    fixture.expect_retries(0, &["one", "two"]).await;
}
