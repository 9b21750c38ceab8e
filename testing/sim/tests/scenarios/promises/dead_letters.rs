//! `docs/operate/dead-letters.md`

use protocol::body::SubscriptionGroupConfig;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic};

use super::full_disk::{TIERED, has_first_object};
use crate::stage::*;

everywhere!(
    a_dead_letter_that_has_outlived_its_original_is_resent_to_its_group_alone,
    a_resent_dead_letter_that_fails_again_can_be_resent_again,
    a_resent_dead_letter_stays_until_its_group_reads_it,
    a_resent_dead_letter_stops_no_send_with_tiered_storage,
);

const AUDIT: &str = "audit";

/// Has these messages become dead letters of the consumer's group. Returns a position between the originals and the dead letters.
async fn dead_letter(site: &Site, consumer: Consumer, bodies: &str) -> u64 {
    site.consume(consumer).await.stop().await;
    site.send(bodies).await;
    let originals = site.finish_segment().await;
    let running = site.consume(consumer).await;
    site.expect(BILLING, bodies).await;
    site.expect_nothing_for(BILLING, 30).await;
    running.stop().await;
    originals
}

/// Like [`dead_letter`], and lets retention delete the originals.
async fn outlive_originals(site: &Site, consumer: Consumer, bodies: &str) {
    let originals = dead_letter(site, consumer, bodies).await;
    let letters = site.expire().await;
    site.expect_deleted(originals).await;
    site.expect_kept(letters).await;
}

/// Makes the request with which `mqadmin` and the console resend a dead letter of `billing` whose original is deleted.
async fn resend(site: &Site, offset: u64) -> ResponseCode {
    let about_letter = |code| {
        RemotingCommand::request(code)
            .with_ext("topic", &topic::dlq_topic(BILLING))
            .with_ext("queueId", "0")
            .with_ext("queueOffset", &offset.to_string())
    };
    let request = if site.cell.protocol == Protocol::Pull {
        let mut pull = about_letter(RequestCode::PullMessage).with_ext("consumerGroup", "TOOLS_CONSUMER");
        let zeros = ["commitOffset", "suspendTimeoutMillis", "subVersion"].map(|field| (field, "0"));
        let fields = [("maxMsgNums", "1"), ("sysFlag", "4"), ("subscription", "*")];
        fields.into_iter().chain(zeros).for_each(|(field, value)| pull.ext_fields.insert(field, value));
        let pulled = site.ask(pull).await;
        let letter = MessageView::parse(&pulled.body).expect("a dead letter");
        let (retries, origin) = (topic::retry_topic(BILLING), format!("RETRY_TOPIC\u{1}{ORDERS}\u{2}"));
        let fields =
            [("a", "tools"), ("b", retries.as_str()), ("c", "TBW102"), ("d", "1"), ("i", origin.as_str())];
        let zeros = ["e", "f", "g", "h"].map(|field| (field, "0"));
        let mut send = RemotingCommand::request(RequestCode::SendMessageV2).with_body(letter.body.to_vec());
        fields.into_iter().chain(zeros).for_each(|(field, value)| send.ext_fields.insert(field, value));
        send
    } else {
        about_letter(RequestCode::RedeliverMessage)
            .with_ext("consumerGroup", BILLING)
            .with_ext("originTopic", ORDERS)
    };
    let code = site.try_ask(FIRST, request).await.expect("a response").code;
    [ResponseCode::Success, ResponseCode::IllegalOperation]
        .into_iter()
        .find(|known| known.number() == code)
        .expect("no failure")
}

async fn a_dead_letter_that_has_outlived_its_original_is_resent_to_its_group_alone(cell: Cell) {
    let mut site = cell.start().await;
    site.consume(Consumer { group: AUDIT, ..Consumer::ALL }).await;
    let broken = Consumer { retries: Some(0), listener: |_, _| Reply::RetrySoon, ..Consumer::ALL };
    outlive_originals(&site, broken, "one two three").await;
    site.expect(AUDIT, "one two three").await;
    let fixed = site.consume(Consumer::ALL).await;
    site.send("new").await;
    site.expect(BILLING, "new").await;
    assert_eq!(resend(&site, 0).await, ResponseCode::Success);
    let first = site.expect_any(BILLING, 1).await;
    fixed.stop().await;

    // The others wait through an outage.
    for offset in [1, 2] {
        assert_eq!(resend(&site, offset).await, ResponseCode::Success);
    }
    pass(SAVED).await;
    site.outage(Outage::PowerCutOfAll).await;
    site.consume(Consumer::ALL).await;
    let mut bodies = [first, site.expect_any(BILLING, 2).await].concat();
    bodies.sort_unstable();
    assert_eq!(bodies, ["one", "three", "two"]);
    site.expect_nothing_for(BILLING, 90).await;
    site.expect(AUDIT, "new").await;
}

async fn a_resent_dead_letter_that_fails_again_can_be_resent_again(cell: Cell) {
    let site = cell.start().await;
    let listener = |_: &str, earlier| if earlier < 2 { Reply::RetrySoon } else { Reply::Done };
    let consumer = Consumer { retries: Some(0), listener, ..Consumer::ALL };
    outlive_originals(&site, consumer, "poison").await;
    assert_eq!(resend(&site, 0).await, ResponseCode::Success);
    if cell.protocol != Protocol::Pull {
        // The topic's only deleted offset is taken, and a second copy would replace the first.
        assert_eq!(resend(&site, 0).await, ResponseCode::IllegalOperation);
    }
    site.consume(consumer).await;
    site.expect(BILLING, "poison").await;
    site.expect_nothing_for(BILLING, 30).await;
    assert_eq!(resend(&site, 1).await, ResponseCode::Success);
    site.expect(BILLING, "poison").await;
    site.expect_nothing_for(BILLING, 90).await;
}

/// Closes the first dead letter of `billing`, as the tools do after a resend.
async fn close_first(site: &Site) {
    site.create_group(SubscriptionGroupConfig::new(topic::DEAD_LETTERS_GROUP)).await;
    let close = RemotingCommand::request(RequestCode::UpdateConsumerOffset)
        .with_ext("consumerGroup", topic::DEAD_LETTERS_GROUP)
        .with_ext("topic", &topic::dlq_topic(BILLING))
        .with_ext("queueId", "0")
        .with_ext("commitOffset", "1");
    site.ask(close).await;
    pass(SAVED).await;
}

async fn a_resent_dead_letter_stays_until_its_group_reads_it(cell: Cell) {
    let site = cell.start().await;
    let broken = Consumer { retries: Some(0), listener: |_, _| Reply::RetrySoon, ..Consumer::ALL };
    outlive_originals(&site, broken, "poison").await;
    assert_eq!(resend(&site, 0).await, ResponseCode::Success);
    close_first(&site).await;
    site.expire().await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "poison").await;
}

async fn a_resent_dead_letter_stops_no_send_with_tiered_storage(cell: Cell) {
    let site = cell.start_with(&TIERED).await;
    let broken = Consumer { retries: Some(0), listener: |_, _| Reply::RetrySoon, ..Consumer::ALL };
    dead_letter(&site, broken, "poison").await;
    site.fill_disks(80).await;
    site.skip_in_steps(80).await;
    until("the original has left the bucket", async || !has_first_object(&site).await).await;
    assert_eq!(resend(&site, 0).await, ResponseCode::Success);
    close_first(&site).await;
    let position = site.finish_segment().await;
    // The group reads nothing for longer than a retry waits.
    pass(120).await;
    site.fill_disks(90).await;
    site.expect_deleted(position).await;
    until("sends are accepted", async || site.takes_messages(FIRST).await).await;
    site.consume(Consumer::ALL).await;
    site.expect(BILLING, "poison").await;
}
