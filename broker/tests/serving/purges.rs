//! After a topic is deleted with `purge=true`, a new topic of that name inherits no message and loses none of its own.

use futures_util::future::join_all;
use protocol::header::{QueryMessageRequestHeader, ViewMessageRequestHeader};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, topic, trireme_fields};

use crate::pop_support::{create_topic, delete_topic};
use crate::retention_pin::{RETENTION_KEYS, fill, sleep_secs};
use crate::send_retries::update_topic;
use crate::simulated::{SimWorld, copy_dir};
use crate::support::{
    Client, PairingNameServer, SendResult, parse_messages, send_request, start, start_in, stop, wait_until,
};
use crate::test_cluster::TestCluster;
use crate::timers::send_timer;
use crate::transactions::{COMMIT, bodies, end_request, end_transaction, open_transactions, send_half};

/// Delay level 2 is ten minutes, and no segment expires.
const LEVELS: [(&str, &str); 2] = [("messageDelayLevel", "1s 10m"), ("fileReservedTime", "72")];
/// The bodies that `send_pending(.., "new", ..)` produces.
const NEW_BODIES: [&str; 3] = ["new-half", "new-level", "new-timer"];

/// Deletes a topic with `purge=true`, and returns the response's remark.
async fn purge(client: &Client, topic: &str) -> String {
    let request = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", topic);
    let response = client.call(request.with_ext("purge", "true")).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    response.remark.unwrap_or_default()
}

/// Sends TopicA a delay-level message and a timer, both due in ten minutes, and a half message, which it returns.
async fn send_pending(client: &Client, name: &str, now_ms: i64) -> SendResult {
    let level = format!("{name}-level");
    client.send("TopicA", 0, &level, &format!("UNIQ_KEY\u{1}{level}\u{2}DELAY\u{1}2\u{2}")).await;
    send_timer(client, &format!("{name}-timer"), now_ms + 600_000).await;
    send_half(client, "TopicA", 0, &format!("{name}-half"), "").await
}

/// Sends pending messages to TopicA, purges and recreates it, and sends more. Returns the old and the new half message.
async fn recreate(client: &Client, now_ms: i64) -> [SendResult; 2] {
    let old = send_pending(client, "old", now_ms).await;
    assert_eq!(purge(client, "TopicA").await, "");
    create_topic(client, "TopicA", 4).await;
    [old, send_pending(client, "new", now_ms).await]
}

/// Commits the half messages, waits until the delayed ones are due, and returns all bodies of TopicA.
async fn commit_and_collect(client: &Client, half_messages: &[SendResult]) -> Vec<String> {
    for half in half_messages {
        // Ignore the result: retention may have deleted a purged half message.
        end_transaction(client, half, COMMIT).await;
    }
    sleep_secs(610).await;
    let mut all = bodies(client, "TopicA").await;
    all.sort_unstable();
    all
}

pub async fn query_by_key(client: &Client, topic: &str, key: &str) -> Vec<String> {
    let header = QueryMessageRequestHeader {
        topic: topic.into(),
        key: key.into(),
        max_num: 32,
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    };
    let response = client.call_with(RequestCode::QueryMessage, &header).await;
    parse_messages(&response.body).into_iter().map(|message| message.body).collect()
}

async fn is_found_by_id(client: &Client, topic: Option<&str>, sent: &SendResult) -> bool {
    let position = OffsetMessageId::parse(&sent.id).expect("an offset message id").physical_offset;
    let header = ViewMessageRequestHeader { topic: topic.map(Into::into), offset: position as i64 };
    client.call_with(RequestCode::ViewMessageById, &header).await.code == 0
}

#[tokio::test(start_paused = true)]
async fn a_new_topic_gets_its_own_pending_messages_and_none_of_the_purged_one() {
    for is_killed in [false, true] {
        let (mut world, mut broker, client) = SimWorld::start_serving(&LEVELS).await;
        client.send("TopicB", 0, "other", "DELAY\u{1}2\u{2}").await;
        let half_messages = recreate(&client, world.now_plus_ms(0)).await;
        assert_eq!(client.call(RemotingCommand::request(RequestCode::CleanUnusedTopic)).await.code, 0);
        if is_killed {
            world.kill(broker).await;
            broker = world.start(&LEVELS).await;
        }
        let client = world.client();
        assert_eq!(commit_and_collect(&client, &half_messages).await, NEW_BODIES);
        assert_eq!(bodies(&client, "TopicB").await, ["other"]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rocketmqs_deletion_keeps_the_pending_messages_until_a_purge_follows() {
    for (is_purged, expected) in [(false, &["old-half", "old-level", "old-timer"][..]), (true, &[])] {
        let (world, _broker, client) = SimWorld::start_serving(&LEVELS).await;
        let half = send_pending(&client, "old", world.now_plus_ms(0)).await;
        delete_topic(&client, "TopicA").await;
        if is_purged {
            purge(&client, "TopicA").await;
        }
        create_topic(&client, "TopicA", 4).await;
        assert_eq!(commit_and_collect(&client, &[half]).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn each_purge_of_a_name_discards_what_was_sent_before_it() {
    let (world, _broker, client) = SimWorld::start_serving(&LEVELS).await;
    let first = send_pending(&client, "first", world.now_plus_ms(0)).await;
    purge(&client, "TopicA").await;
    assert_eq!(query_by_key(&client, topic::TIMER, "first-timer").await, [""; 0]);
    let [old, new] = recreate(&client, world.now_plus_ms(0)).await;
    assert_eq!(commit_and_collect(&client, &[first, old, new]).await, NEW_BODIES);
}

#[tokio::test(start_paused = true)]
async fn lookups_and_the_list_of_delayed_messages_show_only_the_new_topic() {
    let (world, _broker, client) = SimWorld::start_serving(&LEVELS).await;
    let old = client.send("TopicA", 0, "old", "KEYS\u{1}order\u{2}").await;
    recreate(&client, world.now_plus_ms(0)).await;
    let new = client.send("TopicA", 0, "new", "KEYS\u{1}order\u{2}").await;
    assert_eq!(query_by_key(&client, "TopicA", "order").await, ["new"]);
    assert_eq!(query_by_key(&client, topic::SCHEDULE, "old-level").await, [""; 0]);
    assert_eq!(query_by_key(&client, topic::SCHEDULE, "new-level").await, ["new-level"]);
    assert!(is_found_by_id(&client, Some("TopicA"), &new).await);
    assert!(!is_found_by_id(&client, Some("TopicA"), &old).await);
    assert!(is_found_by_id(&client, None, &old).await, "slaves and backups compare any record");
    sleep_secs(1).await;
    let list = RemotingCommand::request(RequestCode::ListDelayedMessages).with_ext("count", "10");
    let listed: serde_json::Value = serde_json::from_slice(&client.call(list).await.body).expect("JSON");
    let mut ids =
        Vec::from_iter(listed["messages"].as_array().expect("a list").iter().map(|item| &item["id"]));
    ids.sort_by_key(|id| id.as_str());
    assert_eq!(ids, ["new-level", "new-timer"]);
}

#[tokio::test(start_paused = true)]
async fn the_transactions_of_a_purged_topic_end_without_their_producer_and_a_commit_has_no_effect() {
    let (_world, broker, client) = SimWorld::start_serving(&LEVELS).await;
    let committed = send_half(&client, "TopicA", 0, "committed", "").await;
    send_half(&client, "TopicA", 0, "abandoned", "").await;
    send_half(&client, "TopicB", 0, "other", "").await;
    purge(&client, "TopicA").await;
    let response = client.call(end_request(&committed, COMMIT)).await;
    assert_eq!((response.code, response.ext_fields.get(trireme_fields::WITHOUT_EFFECT)), (0, Some("true")));
    sleep_secs(70).await;
    assert_eq!(open_transactions(&broker), 1);
    assert!(!broker.parts().store.has_topic("TopicA"));
}

#[tokio::test(start_paused = true)]
async fn a_send_to_the_new_topic_is_no_duplicate_of_a_purged_message() {
    let (world, _broker, client) = SimWorld::start_serving(&LEVELS).await;
    let (now_ms, mut half_messages) = (world.now_plus_ms(0), Vec::new());
    for is_purged in [true, false] {
        assert_eq!(update_topic(&client, "TopicA", 4, "+dedup.window=60").await.code, 0);
        half_messages.push(send_pending(&client, "new", now_ms).await);
        if is_purged {
            purge(&client, "TopicA").await;
        }
    }
    half_messages.push(send_pending(&client, "new", now_ms).await);
    assert_eq!(commit_and_collect(&client, &half_messages).await, NEW_BODIES);
}

#[tokio::test(start_paused = true)]
async fn purged_messages_stay_purged_when_retention_passes_them_and_their_purge() {
    for has_timer_files in [true, false] {
        let (mut world, broker, client) = SimWorld::start_serving(&RETENTION_KEYS).await;
        let store = &broker.parts().store;
        // This transaction is never checked, so only the move of pending messages can end it.
        let immune = "CHECK_IMMUNITY_TIME_IN_SECONDS\u{1}3600\u{2}";
        let unchecked = send_half(&client, "TopicA", 0, "unasked", immune).await;
        let [old, new] = recreate(&client, world.now_plus_ms(0)).await;
        for _ in 0..3 {
            let end = store.commit_log_max();
            fill(&client, store, 3).await;
            sleep_secs(10).await;
            assert!(store.commit_log_min() > end, "retention continues");
        }
        world.kill(broker).await;
        if !has_timer_files {
            world.disk.remove_dir_all("/store/timers".as_ref()).expect("there were timers");
        }
        let _broker = world.start(&RETENTION_KEYS).await;
        assert_eq!(commit_and_collect(&world.client(), &[unchecked, old, new]).await, NEW_BODIES);
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_has_lost_a_purge_discards_no_message_at_the_same_positions() {
    let (mut world, broker, client) = SimWorld::start_serving(&LEVELS).await;
    client.send("TopicA", 0, "plain", "").await;
    stop(broker).await;
    let earlier = SimWorld::new().disk;
    copy_dir(&*world.disk, &*earlier, "/store".as_ref());
    let broker = world.start(&LEVELS).await;
    fill(&world.client(), &broker.parts().store, 1).await;
    purge(&world.client(), "TopicA").await;
    stop(broker).await;
    // Combine the metadata from after the purge with the log from before it.
    earlier.remove_dir_all("/store/config".as_ref()).expect("there were tables");
    copy_dir(&*world.disk, &*earlier, "/store/config".as_ref());
    world.disk = earlier;
    let _broker = world.start(&LEVELS).await;
    let half = send_pending(&world.client(), "new", world.now_plus_ms(0)).await;
    assert_eq!(commit_and_collect(&world.client(), &[half]).await, [&NEW_BODIES[..], &["plain"]].concat());
}

#[tokio::test(start_paused = true)]
async fn a_purge_keeps_what_is_sent_to_a_topic_that_a_producer_creates_again_meanwhile() {
    let cluster = TestCluster::start_with_slow_heartbeats(&LEVELS).await;
    let delay = std::time::Duration::from_millis(2);
    let leader = cluster.leader().await;
    for follower in (0..3).filter(|number| *number != leader) {
        let link = net::LinkDelay { delay_min: delay, delay_max: delay };
        cluster.memory_network().set_link_delay_between(
            crate::test_cluster::host(leader),
            crate::test_cluster::host(follower),
            Some(link),
        );
    }
    let client = cluster.client(leader);
    client.send("TopicA", 0, "old", "DELAY\u{1}2\u{2}").await;
    let deleted = std::cell::Cell::new(false);
    let send = async |number: u32| {
        tokio::time::sleep(delay * number).await;
        let (is_new, body) = (deleted.get(), number.to_string());
        let response = client.call(send_request("TopicA", 0, &body, "DELAY\u{1}2\u{2}")).await;
        (is_new && response.code == 0).then_some(body)
    };
    let delete = async {
        purge(&client, "TopicA").await;
        deleted.set(true);
    };
    let (sent, ()) = tokio::join!(join_all((0..30).map(send)), delete);
    let new = Vec::from_iter(sent.into_iter().flatten());
    let delivered = commit_and_collect(&client, &[]).await;
    assert!((1..30).contains(&new.len()), "some sends overlap with the deletion, and some follow it");
    assert!(new.iter().all(|body| delivered.contains(body)), "{new:?} {delivered:?}");
    assert!(!delivered.iter().any(|body| body == "old"));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_knows_a_purge_although_it_was_away_and_retention_has_moved_on() {
    let mut cluster =
        TestCluster::start_with_slow_heartbeats(&[&RETENTION_KEYS[..2], &RETENTION_KEYS[4..]].concat()).await;
    cluster.transfer_leader_to(0).await;
    cluster.stop_replica(2).await;
    let half_messages = recreate(&cluster.client(0), cluster.now_ms()).await;
    cluster.start_replica(2).await;
    cluster.transfer_leader_to(2).await;
    let store = &cluster.replica(2).broker.parts().store;
    fill(&cluster.client(2), store, 2).await;
    sleep_secs(20).await;
    assert!((0..3).all(|number| cluster.replica(number).broker.parts().store.commit_log_min() > 0));
    cluster.stop_replica(2).await;
    assert_eq!(commit_and_collect(&cluster.client(cluster.leader().await), &half_messages).await, NEW_BODIES);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_slave_knows_the_purges_of_its_master() {
    let (_name_server, names) = PairingNameServer::listen();
    let master = start(&[("namesrvAddr", &names)]).await;
    let slave = start(&[("namesrvAddr", &names), ("brokerRole", "SLAVE"), ("brokerId", "1")]).await;
    let client = master.client();
    for topic in ["TopicA", "Recreated", "Kept"] {
        client.send(topic, 0, "old", "KEYS\u{1}order\u{2}").await;
    }
    let half = send_half(&client, "TopicA", 0, "old-half", "").await;
    purge(&client, "TopicA").await;
    purge(&client, "Recreated").await;
    client.send("Recreated", 0, "new", "").await;
    let written = master.broker.parts().store.commit_log_max();
    wait_until("the slave has everything", || slave.broker.parts().store.applied() == written).await;
    master.stop().await;
    let promoted = start_in(&slave.stop().await, &[]).await;
    let client = promoted.client();
    for topic in ["TopicA", "Recreated", "Kept"] {
        client.send(topic, 0, "later", "").await;
    }
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    assert_eq!(bodies(&client, "TopicA").await, ["later"]);
    assert_eq!(bodies(&client, "Recreated").await, ["new", "later"]);
    assert_eq!(bodies(&client, "Kept").await, ["old", "later"]);
    assert_eq!(query_by_key(&client, "TopicA", "order").await, [""; 0]);
    promoted.stop().await;
}
