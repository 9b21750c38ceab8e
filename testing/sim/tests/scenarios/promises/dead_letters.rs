//! `docs/operate/dead-letters.md`

use protocol::body::SubscriptionGroupConfig;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic};

use super::full_disk::{TIERED, has_first_object};
use crate::fixture::*;

everywhere!(
    a_dead_letter_that_has_outlived_its_original_is_resent_to_its_group_alone in pair_pop,
    a_resent_dead_letter_that_fails_again_can_be_resent_again in raft_grpc,
    a_resent_dead_letter_stays_until_its_group_reads_it in pair_pull,
    a_resent_dead_letter_stops_no_send_with_tiered_storage in raft_pop,
);

const AUDIT: &str = "audit";

/// Turns these messages into dead letters of the consumer's group. Returns a log position between the originals and the
/// dead letters.
async fn dead_letter(cluster: &TestCluster, consumer: ConsumerSpec, bodies: &str) -> u64 {
    cluster.start_consumer(consumer).await.stop().await;
    cluster.send(bodies).await;
    let originals = cluster.finish_segment().await;
    let running = cluster.start_consumer(consumer).await;
    cluster.expect(BILLING, bodies).await;
    cluster.expect_nothing_for(BILLING, 30).await;
    running.stop().await;
    originals
}

/// Like [`dead_letter`], and lets retention delete the originals.
async fn outlive_originals(cluster: &TestCluster, consumer: ConsumerSpec, bodies: &str) {
    let originals = dead_letter(cluster, consumer, bodies).await;
    let dead_letters_end = cluster.expire().await;
    cluster.expect_deleted(originals).await;
    cluster.expect_retained(dead_letters_end).await;
}

/// Makes the request with which `mqadmin` and the console resend a dead letter of `billing` whose original is deleted.
async fn resend(cluster: &TestCluster, offset: u64) -> ResponseCode {
    let dead_letter_request = |code| {
        RemotingCommand::request(code)
            .with_ext("topic", &topic::dlq_topic(BILLING))
            .with_ext("queueId", "0")
            .with_ext("queueOffset", &offset.to_string())
    };
    let request = if cluster.cell.protocol == Protocol::Pull {
        let mut pull =
            dead_letter_request(RequestCode::PullMessage).with_ext("consumerGroup", "TOOLS_CONSUMER");
        let zeros = ["commitOffset", "suspendTimeoutMillis", "subVersion"].map(|field| (field, "0"));
        let fields = [("maxMsgNums", "1"), ("sysFlag", "4"), ("subscription", "*")];
        fields.into_iter().chain(zeros).for_each(|(field, value)| pull.ext_fields.insert(field, value));
        let pulled = cluster.call_leaders(pull).await;
        let message = MessageView::parse(&pulled.body).expect("a dead letter");
        let (retries, origin) = (topic::retry_topic(BILLING), format!("RETRY_TOPIC\u{1}{ORDERS}\u{2}"));
        let fields =
            [("a", "tools"), ("b", retries.as_str()), ("c", "TBW102"), ("d", "1"), ("i", origin.as_str())];
        let zeros = ["e", "f", "g", "h"].map(|field| (field, "0"));
        let mut send = RemotingCommand::request(RequestCode::SendMessageV2).with_body(message.body.to_vec());
        fields.into_iter().chain(zeros).for_each(|(field, value)| send.ext_fields.insert(field, value));
        send
    } else {
        dead_letter_request(RequestCode::RedeliverMessage)
            .with_ext("consumerGroup", BILLING)
            .with_ext("originTopic", ORDERS)
    };
    let code = cluster.try_call_leader(BROKER_A, request).await.expect("a response").code;
    [ResponseCode::Success, ResponseCode::IllegalOperation]
        .into_iter()
        .find(|known| known.number() == code)
        .expect("no failure")
}

async fn a_dead_letter_that_has_outlived_its_original_is_resent_to_its_group_alone(cell: MatrixCell) {
    let mut cluster = cell.start().await;
    cluster.start_consumer(ConsumerSpec { group: AUDIT, ..ConsumerSpec::ALL }).await;
    let broken =
        ConsumerSpec { retries: Some(0), listener: |_, _| ListenerAction::RetrySoon, ..ConsumerSpec::ALL };
    outlive_originals(&cluster, broken, "one two three").await;
    cluster.expect(AUDIT, "one two three").await;
    let fixed = cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.send("new").await;
    cluster.expect(BILLING, "new").await;
    assert_eq!(resend(&cluster, 0).await, ResponseCode::Success);
    let first = cluster.expect_any(BILLING, 1).await;
    fixed.stop().await;

    // The others wait through an outage.
    for offset in [1, 2] {
        assert_eq!(resend(&cluster, offset).await, ResponseCode::Success);
    }
    sleep_secs(OFFSETS_SAVED_SECS).await;
    cluster.inject_outage(Outage::PowerCutOfAll).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    let mut bodies = [first, cluster.expect_any(BILLING, 2).await].concat();
    bodies.sort_unstable();
    assert_eq!(bodies, ["one", "three", "two"]);
    cluster.expect_nothing_for(BILLING, 90).await;
    cluster.expect(AUDIT, "new").await;
}

async fn a_resent_dead_letter_that_fails_again_can_be_resent_again(cell: MatrixCell) {
    let cluster = cell.start().await;
    let listener =
        |_: &str, earlier| if earlier < 2 { ListenerAction::RetrySoon } else { ListenerAction::Done };
    let consumer = ConsumerSpec { retries: Some(0), listener, ..ConsumerSpec::ALL };
    outlive_originals(&cluster, consumer, "poison").await;
    assert_eq!(resend(&cluster, 0).await, ResponseCode::Success);
    if cell.protocol != Protocol::Pull {
        // The topic's only deleted offset is taken, and a second copy would replace the first.
        assert_eq!(resend(&cluster, 0).await, ResponseCode::IllegalOperation);
    }
    cluster.start_consumer(consumer).await;
    cluster.expect(BILLING, "poison").await;
    cluster.expect_nothing_for(BILLING, 30).await;
    assert_eq!(resend(&cluster, 1).await, ResponseCode::Success);
    cluster.expect(BILLING, "poison").await;
    cluster.expect_nothing_for(BILLING, 90).await;
}

/// Closes the first dead letter of `billing`, as the tools do after a resend.
async fn close_first(cluster: &TestCluster) {
    cluster.create_group(SubscriptionGroupConfig::new(topic::DEAD_LETTERS_GROUP)).await;
    let close = RemotingCommand::request(RequestCode::UpdateConsumerOffset)
        .with_ext("consumerGroup", topic::DEAD_LETTERS_GROUP)
        .with_ext("topic", &topic::dlq_topic(BILLING))
        .with_ext("queueId", "0")
        .with_ext("commitOffset", "1");
    cluster.call_leaders(close).await;
    sleep_secs(OFFSETS_SAVED_SECS).await;
}

async fn a_resent_dead_letter_stays_until_its_group_reads_it(cell: MatrixCell) {
    let cluster = cell.start().await;
    let broken =
        ConsumerSpec { retries: Some(0), listener: |_, _| ListenerAction::RetrySoon, ..ConsumerSpec::ALL };
    outlive_originals(&cluster, broken, "poison").await;
    assert_eq!(resend(&cluster, 0).await, ResponseCode::Success);
    close_first(&cluster).await;
    cluster.expire().await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "poison").await;
}

async fn a_resent_dead_letter_stops_no_send_with_tiered_storage(cell: MatrixCell) {
    let cluster = cell.start_with(&TIERED).await;
    let broken =
        ConsumerSpec { retries: Some(0), listener: |_, _| ListenerAction::RetrySoon, ..ConsumerSpec::ALL };
    dead_letter(&cluster, broken, "poison").await;
    cluster.fill_disks(80).await;
    cluster.skip_in_steps(80).await;
    wait_until("the original has left the bucket", async || !has_first_object(&cluster).await).await;
    assert_eq!(resend(&cluster, 0).await, ResponseCode::Success);
    close_first(&cluster).await;
    let position = cluster.finish_segment().await;
    // The group reads nothing for longer than a retry waits.
    sleep_secs(120).await;
    cluster.fill_disks(90).await;
    cluster.expect_deleted(position).await;
    wait_until("sends are accepted", async || cluster.accepts_sends(BROKER_A).await).await;
    cluster.start_consumer(ConsumerSpec::ALL).await;
    cluster.expect(BILLING, "poison").await;
}
