//! Messages with a delivery time, and their recall, on simulated time, network and disk.

use std::path::Path;
use std::time::Duration;

use broker::Broker;
use protocol::header::{RecallMessageRequestHeader, RecallMessageResponseHeader, SendMessageResponseHeader};
use protocol::{RecallHandle, RemotingCommand, RequestCode, topic};

use crate::simulated::SimWorld;
use crate::support::{Client, parse_messages, parse_pull_result, pull_header, send_request, stop};

/// The maximum lateness of a delivery on an otherwise idle broker.
const LATENESS_MAX_MS: i64 = 100;

async fn sleep_secs(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Sends a message that is due at this time; returns the handle for its recall.
pub async fn send_timer(client: &Client, body: &str, due_ms: i64) -> String {
    let properties =
        format!("UNIQ_KEY\u{1}{body}\u{2}DUE\u{1}{due_ms}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}\u{2}");
    let response = client.call(send_request("TopicA", 0, body, &properties)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    let header: SendMessageResponseHeader = response.header().expect("a header");
    header.recall_handle.expect("it can be recalled").into()
}

pub async fn recall(client: &Client, handle: &str) -> (i32, String) {
    let header = RecallMessageRequestHeader {
        producer_group: Some("PG".into()),
        topic: "TopicA".into(),
        recall_handle: handle.into(),
    };
    let response = client.call_with(RequestCode::RecallMessage, &header).await;
    let recalled = response.header::<RecallMessageResponseHeader>().map(|header| header.msg_id.into());
    (response.code, recalled.unwrap_or_default())
}

/// The bodies in queue 0 from this offset on, each with its lateness in ms. Panics if a message came early.
async fn deliveries(client: &Client, from: i64) -> Vec<(String, i64)> {
    let (mut found, mut offset) = (Vec::new(), from);
    loop {
        let response =
            client.call_with(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, offset)).await;
        let pulled = parse_pull_result(&response);
        if pulled.code != 0 {
            return found;
        }
        for message in parse_messages(&response.body) {
            let ms = |name| message.property(name).map(|text| text.parse::<i64>().expect("a time"));
            let late_ms = ms("DUE").map_or(0, |due| ms("TIMER_DEQUEUE_MS").expect("it waited") - due);
            assert!(late_ms >= 0, "{} came early", message.body);
            found.push((message.body, late_ms));
        }
        offset = pulled.next;
    }
}

/// The bodies in queue 0 from this offset on.
pub async fn delivered(client: &Client, from: i64) -> Vec<String> {
    deliveries(client, from).await.into_iter().map(|(body, _)| body).collect()
}

#[tokio::test(start_paused = true)]
async fn messages_come_in_the_order_of_their_times_and_in_time() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    client.send("TopicA", 0, "now", "").await;
    for (body, delay_ms) in [("third", 40_000), ("first", 3_001), ("second", 3_500)] {
        send_timer(&client, body, world.now_plus_ms(delay_ms)).await;
    }
    client.send("TopicA", 0, "relative", "TIMER_DELAY_MS\u{1}45000\u{2}TAGS\u{1}TagA\u{2}").await;
    client.send("TopicA", 0, "seconds", "TIMER_DELAY_SEC\u{1}50\u{2}").await;
    client.send("TopicA", 0, "late already", "TIMER_DELIVER_MS\u{1}5\u{2}").await;
    sleep_secs(60).await;
    let found = deliveries(&client, 0).await;
    let bodies: Vec<&str> = found.iter().map(|(body, _)| body.as_str()).collect();
    assert_eq!(bodies, ["now", "late already", "first", "second", "third", "relative", "seconds"]);
    assert!(found.iter().all(|(_, late_ms)| *late_ms <= LATENESS_MAX_MS), "{found:?}");
    let message = client.pull("G", "TopicA", 0, 5).await.messages.remove(0);
    assert_eq!((message.topic.as_str(), message.property("TAGS")), ("TopicA", Some("TagA")));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_recalled_message_never_comes_and_a_recall_that_is_too_late_says_so() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let due_ms = world.now_plus_ms(5_000);
    let recalled = send_timer(&client, "recalled", due_ms).await;
    let not_recalled = send_timer(&client, "kept", due_ms).await;
    assert_eq!(recall(&client, &recalled).await, (0, "recalled".to_owned()));
    let elsewhere =
        RecallHandle { broker_name: "b".to_owned(), ..RecallHandle::decode(&not_recalled).unwrap() };
    assert_eq!(recall(&client, &elsewhere.encode()).await.0, 604);
    sleep_secs(6).await;
    assert_eq!(delivered(&client, 0).await, ["kept"]);
    assert_eq!(recall(&client, &not_recalled).await.0, 604);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_message_that_names_the_key_of_another_one_deletes_it() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let due_ms = world.now_plus_ms(5_000);
    send_timer(&client, "deleted", due_ms).await;
    send_timer(&client, "kept", due_ms).await;
    let properties = format!("TIMER_DELIVER_MS\u{1}{due_ms}\u{2}TIMER_DEL_UNIQKEY\u{1}deleted\u{2}");
    client.send("TopicA", 0, "the deletion", &properties).await;
    sleep_secs(6).await;
    assert_eq!(delivered(&client, 0).await, ["kept"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn pending_timers_survive_a_restart_and_the_loss_of_the_timers_files_and_come_once() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let mut bodies = Vec::new();
    for number in 0..100 {
        let body = format!("{number:03}");
        send_timer(&client, &body, world.now_plus_ms(if number < 50 { 1_000 } else { 60_000 } + number))
            .await;
        bodies.push(body);
    }
    sleep_secs(5).await;
    assert_eq!(delivered(&client, 0).await, bodies[..50]);
    stop(broker).await;
    stop(world.start(&[]).await).await;
    world.disk.remove_dir_all(Path::new("/store/timers")).expect("there were timers");
    let broker = world.start(&[]).await;
    sleep_secs(60).await;
    assert_eq!(delivered(&client, 0).await, bodies);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_time_beyond_the_longest_delay_and_timers_that_are_switched_off_are_refused() {
    let world = SimWorld::new();
    for (key, value, code) in [("timerMaxDelaySec", "10", 13), ("timerWheelEnable", "false", 1)] {
        let broker = world.start(&[(key, value)]).await;
        let request = send_request("TopicA", 0, "m", "TIMER_DELAY_SEC\u{1}11\u{2}");
        let response = world.client().call(request).await;
        assert_eq!(response.code, code, "{:?}", response.remark);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_delivers_nothing_early_and_holds_back_nothing_else() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    send_timer(&client, "before", world.now_plus_ms(1_000)).await;
    sleep_secs(2).await;
    send_timer(&client, "waits", world.now_plus_ms(1_000)).await;
    world.runtime.set_wall_clock_forward(-60_000);
    // This message is due a minute before others that are already delivered.
    send_timer(&client, "after", world.now_plus_ms(1_000)).await;
    sleep_secs(2).await;
    assert_eq!(delivered(&client, 0).await, ["before", "after"]);
    sleep_secs(60).await;
    assert_eq!(delivered(&client, 2).await, ["waits"]);
    send_timer(&client, "far", world.now_plus_ms(3_600_000)).await;
    world.runtime.set_wall_clock_forward(3_600_000);
    sleep_secs(1).await;
    assert_eq!(delivered(&client, 3).await, ["far"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn pending_timers_outlive_the_log_that_they_came_with() {
    const COUNT: i64 = 300;
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let mut bodies = Vec::new();
    let mut handles = Vec::new();
    for number in 0..COUNT {
        let body = format!("{number:03}");
        handles.push(send_timer(&client, &body, world.now_plus_ms(600_000 + number)).await);
        bodies.push(body);
    }
    assert_eq!(recall(&client, &handles[0]).await.0, 0);
    for _ in 0..30 {
        client.send("Other", 0, &"x".repeat(10_000), "").await;
    }
    let first_left = |broker: &Broker| broker.parts().store.min_offset(topic::TIMER, 0);
    for _ in 0..3 {
        client.call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
        sleep_secs(60).await;
    }
    assert!(first_left(&broker) >= COUNT as u64, "the log has forgotten the first copies");
    stop(broker).await;
    // Without its timer files, the broker recovers all pending timers from the remaining log.
    world.disk.remove_dir_all(Path::new("/store/timers")).expect("there were timers");
    let broker = world.start(&[]).await;
    sleep_secs(600).await;
    assert_eq!(delivered(&client, 0).await, bodies[1..]);
    stop(broker).await;
}
