//! Delayed messages.

use crate::send_retries::update_topic;
use crate::simulated::SimWorld;
use crate::support::{send_request, start, start_in, stop, wait_until};
use crate::transactions::{COMMIT, end_transaction, send_half};

const DELAY_1: &str = "DELAY\u{1}1\u{2}TAGS\u{1}TagA\u{2}";

#[tokio::test(start_paused = true)]
async fn a_delayed_message_arrives_when_its_time_has_come_and_not_before() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    client.send("TopicA", 0, "now", "").await;
    let started_ms = world.runtime.unix_ms();
    let sent = client.send("TopicA", 2, "later", DELAY_1).await;
    assert_eq!(sent.queue, 2);
    assert_eq!(client.pull("G", "TopicA", 2, 0).await.code, 19);
    let found = client.pull_until_found("G", "TopicA", 2, 0).await;
    let took_ms = world.runtime.unix_ms() - started_ms;
    assert!((1_000..2_000).contains(&took_ms), "{took_ms}");
    assert_eq!(found.bodies(), ["later"]);
    let message = &found.messages[0];
    assert_eq!(
        (message.topic.as_str(), message.property("DELAY"), message.property("TAGS")),
        ("TopicA", Some("1"), Some("TagA")),
        "applications read the level of what they get"
    );
    assert_eq!(message.property("WAIT"), None, "the producer did not send it");
    stop(broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_delivers_many_messages_in_their_order() {
    let node = start(&[("messageDelayLevel", "1s 2s")]).await;
    let client = node.client();
    for number in 0..100 {
        client.send("TopicA", 0, &number.to_string(), DELAY_1).await;
    }
    client.send("TopicA", 1, "beyond the last level", "DELAY\u{1}99\u{2}").await;
    let mut bodies = Vec::new();
    let mut offset = 0;
    while bodies.len() < 100 {
        let found = client.pull_until_found("G", "TopicA", 0, offset).await;
        bodies.extend(found.messages.iter().map(|message| message.body.clone()));
        offset = found.next;
    }
    assert_eq!(bodies, (0..100).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(client.pull_until_found("G", "TopicA", 1, 0).await.bodies(), ["beyond the last level"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_message_with_the_longest_properties_delays_no_other() {
    let node = start(&[]).await;
    let client = node.client();
    // Maximum-length properties leave no space for the ones that delivery adds.
    let mut longest = 32_767;
    let refused = loop {
        let properties = format!("{DELAY_1}P\u{1}{}\u{2}", "p".repeat(longest - DELAY_1.len() - 3));
        let response = client.call(send_request("TopicA", 0, "longest", &properties)).await;
        if response.code == 0 {
            break 32_767 - longest;
        }
        longest -= 1;
    };
    assert!(refused > 0 && refused < 400, "{refused}");
    client.send("TopicA", 0, "behind it", DELAY_1).await;
    let mut bodies = Vec::new();
    let mut offset = 0;
    while bodies.len() < 2 {
        let found = client.pull_until_found("G", "TopicA", 0, offset).await;
        bodies.extend(found.messages.iter().map(|message| message.body.clone()));
        offset = found.next;
    }
    assert_eq!(bodies, ["longest", "behind it"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_was_emptied_delivers_what_comes_into_it() {
    let node = start(&[]).await;
    for text in ["0", "1", "2"] {
        node.client().send("TopicA", 0, text, DELAY_1).await;
    }
    let parts = node.broker.parts();
    wait_until("all is delivered", || parts.scheduled.delay_progress.get(1) == Some(3)).await;
    let directory = node.stop().await;
    for emptied in ["commitlog", "consumequeue"] {
        std::fs::remove_dir_all(directory.path().join("store").join(emptied)).expect("removed");
    }
    std::fs::write(directory.path().join("store/accept-log"), "").expect("created");
    let node = start_in(&directory, &[]).await;
    let client = node.client();
    client.send("TopicA", 0, "3", DELAY_1).await;
    // No offset is assigned twice, even when the messages are gone.
    assert_eq!(client.pull_until_found("G", "TopicA", 0, 3).await.bodies(), ["3"]);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn messages_that_are_pending_while_their_topic_shrinks_arrive_in_its_remaining_queues() {
    let (_world, _broker, client) = SimWorld::start_serving(&[]).await;
    assert_eq!(update_topic(&client, "TopicA", 4, "").await.code, 0);
    let mut half_messages = Vec::new();
    for queue in 0..4 {
        client.send("TopicA", queue, &format!("level {queue}"), DELAY_1).await;
        client.send("TopicA", queue, &format!("time {queue}"), "TIMER_DELAY_SEC\u{1}3\u{2}").await;
        half_messages.push(send_half(&client, "TopicA", queue, &format!("half {queue}"), "").await);
    }
    assert_eq!(update_topic(&client, "TopicA", 2, "").await.code, 0);
    for half in &half_messages {
        assert_eq!(end_transaction(&client, half, COMMIT).await, 0);
    }
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    for queue in 0..2 {
        let expected =
            ["half", "level", "time"].map(|kind| [queue, queue + 2].map(|sent| format!("{kind} {sent}")));
        assert_eq!(client.pull("G", "TopicA", queue, 0).await.bodies(), expected.concat());
    }
}
