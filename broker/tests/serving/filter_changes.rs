//! A deployment changes the filter of a consumer group. The body of each message is its tag.

use std::time::Duration;

use diagnostics::{Diagnostics, MessageFacts};
use protocol::body::MessageModel;
use protocol::header::PullMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tokio::time::{Instant, sleep};

use crate::consumer_handover::restart;
use crate::pop_support::{INVISIBLE_TIME, POP_ALL, PopParams, acknowledge, bodies, create_topic, pop};
use crate::simulated::SimWorld;
use crate::support::{Client, consumer_heartbeat, pull_header, stop};
use crate::test_cluster::TestCluster;

const TOPIC: &str = "TopicA";
const FILTER_WAIT: [(&str, &str); 1] = [("filterChangeWaitSeconds", "60")];
const NO_FILTER_WAIT: [(&str, &str); 1] = [("filterChangeWaitSeconds", "0")];
const SECOND: Duration = Duration::from_secs(1);

/// Sends a heartbeat. The filter doubles as the client id, and is SQL92 if it contains `TAGS`.
async fn heartbeat(client: &Client, filter: &str, version: i64) {
    let mut data = consumer_heartbeat(filter, "G", TOPIC, filter, version);
    if filter.contains("TAGS") {
        data.consumer_data_set[0].subscription_data_set[0].expression_type = Some("SQL92".to_owned());
    }
    client.heartbeat(&data).await;
}

async fn join(client: Client, filter: &str, version: i64) -> Client {
    heartbeat(&client, filter, version).await;
    client
}

async fn leave(client: &Client) {
    let request = RemotingCommand::request(RequestCode::UnregisterClient).with_ext("clientID", "any");
    assert_eq!(client.call(request.with_ext("consumerGroup", "G")).await.code, 0);
}

async fn send(client: &Client, tags: &[&str]) {
    for tag in tags {
        client.send(TOPIC, 0, tag, &format!("TAGS\u{1}{tag}\u{2}")).await;
    }
}

/// Pulls like Go's push consumer, without a filter or subscription version. Returns the bodies and the next offset.
async fn pull(client: &Client, offset: i64) -> String {
    let header = PullMessageRequestHeader {
        sys_flag: sys_flag::pull::SUSPEND,
        suspend_timeout_millis: 5_000,
        subscription: None,
        ..pull_header("G", TOPIC, 0, offset)
    };
    let pulled = client.pull_with(&header).await;
    format!("[{}] {}", pulled.bodies().join(" "), pulled.next)
}

async fn message_facts(leader: &Client) -> MessageFacts {
    let response = leader.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    serde_json::from_slice::<Diagnostics>(&response.body).unwrap().messages.expect("the leader reports them")
}

#[tokio::test(start_paused = true)]
async fn a_filter_ends_with_its_last_member_also_for_a_pull_that_waits() {
    for settings in [&[][..], &NO_FILTER_WAIT] {
        let (world, broker, client) = SimWorld::start_serving(settings).await;
        create_topic(&client, TOPIC, 1).await;
        let remaining = join(world.client(), "A", 1).await;
        let visitor = join(world.client(), "X", 2).await;
        let meanwhile = async {
            sleep(SECOND).await;
            leave(&visitor).await;
            send(&client, &["A"]).await;
        };
        assert_eq!(tokio::join!(pull(&remaining, 0), meanwhile).0, "[A] 1");
        send(&client, &["X", "A"]).await;
        assert_eq!(pull(&remaining, 1).await, "[A] 3");
        assert_eq!(pull(&client, 1).await, "[A] 3", "no other connection can be the visitor's");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pull_that_waits_keeps_a_filter_that_still_has_a_member() {
    let (world, broker, client) = SimWorld::start_serving(&NO_FILTER_WAIT).await;
    create_topic(&client, TOPIC, 1).await;
    let old = join(world.client(), "A", 1).await;
    let new = join(world.client(), "A||B", 2).await;
    let meanwhile = async {
        sleep(SECOND).await;
        heartbeat(&old, "A", 3).await;
        send(&client, &["B"]).await;
    };
    assert_eq!(tokio::join!(pull(&new, 0), meanwhile).0, "[B] 1");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pull_stops_before_a_message_that_only_another_filter_matches() {
    // Java's hash of both `Aa` and `BB` is 2112.
    for old_filter in ["Aa", "TAGS = 'Aa'"] {
        for new_filter in ["Aa||BB", "TAGS IN ('Aa', 'BB')"] {
            let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
            let old = join(world.client(), old_filter, 1).await;
            let new = join(world.client(), new_filter, 2).await;
            // A rebalance increases the subscription version.
            heartbeat(&old, old_filter, 3).await;
            send(&client, &["Aa", "C", "BB", "Aa"]).await;
            assert_eq!(pull(&old, 0).await, "[Aa] 2");
            let started = Instant::now();
            assert_eq!(pull(&old, 2).await, "[] 2");
            assert_eq!(started.elapsed().as_secs(), 1, "the client must not spin");
            assert_eq!(pull(&new, 2).await, "[BB Aa] 4");
            leave(&new).await;
            assert_eq!(pull(&old, 2).await, "[Aa] 4");
            stop(broker).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pull_that_started_before_the_change_stops_too() {
    let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
    create_topic(&client, TOPIC, 1).await;
    let old = join(world.client(), "A", 1).await;
    let meanwhile = async {
        sleep(SECOND).await;
        heartbeat(&client, "*", 2).await;
        send(&client, &["B", "A"]).await;
    };
    assert_eq!(tokio::join!(pull(&old, 0), meanwhile).0, "[] 0");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_waits_for_any_other_unless_the_wait_is_off_or_it_broadcasts() {
    use MessageModel::{Broadcasting, Clustering};
    let cases = [
        (&NO_FILTER_WAIT[..], ["A", "A||B"], Clustering, 2),
        (&[], ["A", " A || A"], Clustering, 2),
        (&[], ["A", "A||B"], Broadcasting, 2),
        (&[], ["A", "A||B"], Clustering, 0),
        (&[], ["A||B", "A"], Clustering, 0),
        (&[], ["B", "A"], Clustering, 0),
        (&FILTER_WAIT, ["B", "A"], Clustering, 0),
    ];
    for (settings, filters, model, next) in cases {
        let (world, broker, client) = SimWorld::start_serving(settings).await;
        let members = [world.client(), world.client()];
        for (member, filter) in members.iter().zip(filters) {
            let mut data = consumer_heartbeat(filter, "G", TOPIC, filter, 1);
            data.consumer_data_set[0].message_model = model;
            member.heartbeat(&data).await;
        }
        send(&client, &["B", "A"]).await;
        let header =
            PullMessageRequestHeader { subscription: Some("A".into()), ..pull_header("G", TOPIC, 0, 0) };
        assert_eq!(client.pull_with(&header).await.next, next, "{settings:?} {filters:?} {model:?}");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_is_counted_once_for_each_disagreement() {
    let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
    let old = join(world.client(), "A", 1).await;
    send(&client, &["B", "A"]).await;
    for _ in 0..2 {
        heartbeat_for(&[(&old, "A")], 140).await;
        let first = join(world.client(), "A||B", 2).await;
        sleep(SECOND * 55).await;
        let second = join(world.client(), "A||B||C", 3).await;
        leave(&first).await;
        heartbeat(&old, "A", 4).await;
        assert_eq!(pull(&old, 0).await, "[] 0");
        sleep(SECOND * 5).await;
        assert_eq!(pull(&old, 0).await, "[A] 2");
        leave(&second).await;
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_member_stays_old_when_it_reconnects_or_the_broker_restarts() {
    let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
    let old = join(world.client(), "A", 1).await;
    let _new = join(world.client(), "A||B", 2).await;
    send(&client, &["B", "A"]).await;
    old.connection().await.close();
    sleep(SECOND).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    heartbeat(&old, "A", 3).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    assert_eq!(old.commit("G", TOPIC, 0, 0).await, 0);
    stop(broker).await;

    let broker = world.start(&FILTER_WAIT).await;
    let new = join(world.client(), "A||B", 2).await;
    let old = join(world.client(), "A", 3).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    assert_eq!(pull(&new, 0).await, "[B A] 2");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_new_member_skips_nothing_between_a_reconnect_and_its_next_heartbeat() {
    let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
    let _old = join(world.client(), "A", 1).await;
    let new = join(world.client(), "A||B", 2).await;
    send(&client, &["A", "C", "B", "A"]).await;
    new.connection().await.close();
    sleep(SECOND).await;
    assert_eq!(pull(&new, 0).await, "[A] 2");
    assert_eq!(pull(&new, 2).await, "[] 2");
    heartbeat(&new, "A||B", 2).await;
    assert_eq!(pull(&new, 2).await, "[B A] 4");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn pulls_at_a_follower_skip_nothing_whether_it_forwards_or_serves_them() {
    let cluster = TestCluster::start(&FILTER_WAIT).await;
    cluster.transfer_leader_to(0).await;
    let [old, new] = [cluster.clients(), cluster.clients()];
    create_topic(&old[0], TOPIC, 1).await;
    for (old, new) in old.iter().zip(&new) {
        heartbeat(old, "A", 1).await;
        heartbeat(new, "A||B", 2).await;
    }
    for (offset, tag, expected) in [(0, "A", "[A] 1"), (1, "B", "[] 1")] {
        let meanwhile = async {
            sleep(SECOND).await;
            send(&old[0], &[tag]).await;
        };
        assert_eq!(tokio::join!(pull(&old[1], offset), meanwhile).0, expected);
    }
    assert_eq!(pull(&old[1], 1).await, "[] 1");
    assert_eq!(pull(&new[1], 1).await, "[B] 2");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn after_the_wait_a_forwarded_pull_is_reported_only_if_its_own_member_skips() {
    for [old_filter, new_filter] in [["A", "A||B"], ["TAGS = 'A'", "TAGS IN ('A', 'B')"]] {
        let cluster = TestCluster::start(&FILTER_WAIT).await;
        cluster.transfer_leader_to(0).await;
        let [old, new] = [cluster.clients(), cluster.clients()];
        create_topic(&old[0], TOPIC, 1).await;
        for (old, new) in old.iter().zip(&new) {
            heartbeat(old, old_filter, 1).await;
            heartbeat(new, new_filter, 2).await;
        }
        sleep(SECOND * 61).await;
        let skips = async || message_facts(&old[0]).await.filter_skips.len();
        let meanwhile = async {
            sleep(SECOND).await;
            send(&old[0], &["B"]).await;
        };
        assert_eq!(tokio::join!(pull(&new[1], 0), meanwhile).0, "[B] 1");
        assert_eq!(skips().await, 0);
        assert_eq!(pull(&old[1], 0).await, "[] 1");
        assert_eq!(skips().await, 1);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_waits_for_the_heartbeats_only_of_members_that_differ() {
    for (new_filter, old_result, new_result) in [("A||B", "[] 0", "[B A] 2"), ("A", "[A] 2", "[A] 2")] {
        let mut cluster = TestCluster::start(&FILTER_WAIT).await;
        send(&cluster.client(0), &["B", "A"]).await;
        sleep(SECOND * 5).await;
        let [old, new] = [cluster.clients(), cluster.clients()];
        for (old, new) in old.iter().zip(&new) {
            heartbeat(old, "A", 1).await;
            heartbeat(new, new_filter, 2).await;
        }
        restart(&mut cluster, 0).await;
        cluster.transfer_leader_to(0).await;
        assert_eq!(pull(&old[0], 0).await, old_result);
        heartbeat(&new[0], new_filter, 2).await;
        assert_eq!(pull(&old[0], 0).await, old_result);
        heartbeat(&old[0], "A", 1).await;
        assert_eq!(pull(&old[0], 0).await, old_result);
        assert_eq!(pull(&new[0], 0).await, new_result);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pop_leaves_a_message_and_its_redelivery_to_the_member_whose_filter_matches() {
    for order in [None, Some("")] {
        let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
        create_topic(&client, TOPIC, 1).await;
        let old = join(world.client(), "A", 1).await;
        let new = join(world.client(), "A||B", 2).await;
        let [old_params, new_params] =
            ["A", "A||B"].map(|tags| PopParams { attempt_id: order, tags, wait: SECOND * 3, ..POP_ALL });
        send(&client, &["A", "C", "B"]).await;
        let first = pop(&world, &old, old_params).await;
        assert_eq!(bodies(&first), [("A", 0)]);
        acknowledge(&old, &first[0]).await;
        for times in 0..3 {
            if times == 2 {
                // A pop request can still arrive after its member has left.
                leave(&old).await;
            }
            assert_eq!(bodies(&pop(&world, &old, old_params).await), []);
            assert_eq!(bodies(&pop(&world, &new, new_params).await), [("B", times)]);
            sleep(INVISIBLE_TIME).await;
        }
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pop_that_stops_wakes_one_whose_filter_matches_and_continues_after_the_wait() {
    let (world, broker, client) = SimWorld::start_serving(&[("filterChangeWaitSeconds", "5")]).await;
    create_topic(&client, TOPIC, 1).await;
    let old = join(world.client(), "A", 1).await;
    let new = join(world.client(), "A||B", 2).await;
    let [old_params, new_params] = ["A", "A||B"].map(|tags| PopParams {
        attempt_id: Some(""),
        tags,
        wait: SECOND * 8,
        count: 1,
        ..POP_ALL
    });
    send(&client, &["A", "B", "B", "A"]).await;
    let first = pop(&world, &old, old_params).await;
    let started = Instant::now();
    let new_params = async {
        sleep(SECOND / 10).await;
        let popped = pop(&world, &new, new_params).await;
        assert_eq!(bodies(&popped), [("B", 0)]);
        assert!(started.elapsed() < SECOND / 2);
        acknowledge(&new, &popped[0]).await;
    };
    let meanwhile = async {
        sleep(SECOND / 5).await;
        acknowledge(&old, &first[0]).await;
    };
    let (last, (), ()) = tokio::join!(pop(&world, &old, old_params), new_params, meanwhile);
    assert_eq!(bodies(&last), [("A", 0)]);
    assert!((4..=6).contains(&started.elapsed().as_secs()));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn what_old_members_skip_while_the_only_new_one_restarts_is_reported() {
    for pops in [false, true] {
        let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
        create_topic(&client, TOPIC, 1).await;
        let old = join(world.client(), "A", 1).await;
        leave(&join(world.client(), "A||B", 2).await).await;
        for (offset, tag, skips) in [(0, "C", 0), (2, "B", 1)] {
            send(&client, &[tag, "A"]).await;
            if pops {
                assert_eq!(bodies(&pop(&world, &old, PopParams { tags: "A", ..POP_ALL }).await), [("A", 0)]);
            } else {
                assert_eq!(pull(&old, offset).await, format!("[A] {}", offset + 2));
            }
            assert_eq!(message_facts(&client).await.filter_skips.len(), skips);
        }
        assert_eq!(message_facts(&client).await.filter_skips[0].absent_filter.as_deref(), Some("A || B"));
        let _new = join(world.client(), "A||B", 3).await;
        let facts = message_facts(&client).await;
        assert_eq!(facts.filter_skips[0].absent_filter, None);
        assert_eq!(Vec::from_iter(&facts.filter_changes[0].awaited), ["A || B"]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_deployment_that_removes_a_tag_waits_until_the_old_members_have_left() {
    // Go's client never unregisters.
    for unregisters in [true, false] {
        let (world, broker, client) = SimWorld::start_serving(&[]).await;
        let old = join(world.client(), "A||B", 1).await;
        let new = join(world.client(), "A", 2).await;
        send(&client, &["B", "A"]).await;
        heartbeat_for(&[(&old, "A||B"), (&new, "A")], 900).await;
        assert_eq!(pull(&new, 0).await, "[] 0");
        assert_eq!(message_facts(&client).await.filter_changes[0].left_ms, None);
        if unregisters {
            leave(&old).await;
        } else {
            old.connection().await.close();
            heartbeat_for(&[(&new, "A")], 65).await;
        }
        assert_eq!(pull(&new, 0).await, "[A] 2");
        assert_eq!(message_facts(&client).await.filter_changes, []);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_member_does_not_wait_for_its_own_former_filter() {
    for how in ["subscribes again", "reconnects", "restarts"] {
        let (world, broker, client) = SimWorld::start_serving(&[]).await;
        let member = world.client();
        member.heartbeat(&consumer_heartbeat("only", "G", TOPIC, "B", 1)).await;
        if how == "restarts" {
            leave(&member).await;
        }
        if how != "subscribes again" {
            member.connection().await.close();
            sleep(SECOND).await;
        }
        let id = if how == "restarts" { "next" } else { "only" };
        member.heartbeat(&consumer_heartbeat(id, "G", TOPIC, "A", 2)).await;
        send(&client, &["B", "A"]).await;
        assert_eq!(pull(&member, 0).await, "[A] 2", "{how}");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_whose_expressions_differ_only_in_spelling_do_not_wait() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let members = [join(world.client(), "TAGS='A'", 1).await, join(world.client(), "A", 2).await];
    send(&client, &["B", "A"]).await;
    for member in &members {
        assert_eq!(pull(member, 0).await, "[A] 2");
    }
    stop(broker).await;
}

/// Java's `DefaultMQPullConsumer` announces `*`, and names its tags in each pull.
#[tokio::test(start_paused = true)]
async fn a_pull_consumer_does_not_wait_for_the_filter_of_its_own_heartbeats() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let puller = join(world.client(), "*", 0).await;
    send(&client, &["B", "A"]).await;
    let header = PullMessageRequestHeader { subscription: Some("A".into()), ..pull_header("G", TOPIC, 0, 0) };
    assert_eq!(puller.pull_with(&header).await.next, 2);
    let _same = join(world.client(), "A", 1).await;
    assert_eq!(puller.pull_with(&header).await.next, 2);
    let _other = join(world.client(), "B", 2).await;
    assert_eq!(puller.pull_with(&header).await.next, 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_value_takes_the_limit_away_at_run_time() {
    let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
    let _members = [join(world.client(), "A", 1).await, join(world.client(), "B", 2).await];
    assert!(message_facts(&client).await.filter_changes[0].left_ms.is_some());
    let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig);
    assert_eq!(client.call(request.with_body("filterChangeWaitSeconds=\n".to_owned())).await.code, 0);
    assert_eq!(message_facts(&client).await.filter_changes[0].left_ms, None);
    let shown = client.call(RemotingCommand::request(RequestCode::GetBrokerConfig)).await.body;
    assert!(String::from_utf8_lossy(&shown).contains("filterChangeWaitSeconds=\n"));
    stop(broker).await;
}

/// Lets `seconds` pass while these members send heartbeats.
async fn heartbeat_for(members: &[(&Client, &str)], seconds: u32) {
    for _ in 0..seconds / 5 {
        sleep(SECOND * 5).await;
        for (client, filter) in members {
            heartbeat(client, filter, 1).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_filter_holds_for_a_minute_after_its_connection_also_in_a_group_without_members() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let old = join(world.client(), "A", 1).await;
    let new = join(world.client(), "A||B", 2).await;
    send(&client, &["B", "A"]).await;
    for member in [&old, &new] {
        member.connection().await.close();
    }
    heartbeat_for(&[(&old, "A")], 55).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    sleep(SECOND * 6).await;
    assert_eq!(pull(&old, 0).await, "[A] 2");
    assert_eq!(message_facts(&client).await.filter_skips.len(), 1);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_leaves_does_not_end_the_filter_of_one_that_reconnects() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let old = join(world.client(), "A", 1).await;
    let [leaving, reconnecting] =
        [join(world.client(), "A||B", 2).await, join(world.client(), "B||A", 2).await];
    send(&client, &["B", "A"]).await;
    reconnecting.connection().await.close();
    leave(&leaving).await;
    sleep(SECOND).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    heartbeat(&reconnecting, "B||A", 2).await;
    leave(&reconnecting).await;
    assert_eq!(pull(&old, 0).await, "[A] 2");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_away_for_minutes_waits_again() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let old = join(world.client(), "A", 1).await;
    let new = join(world.client(), "A||B", 2).await;
    old.connection().await.close();
    heartbeat_for(&[(&new, "A||B")], 400).await;
    send(&client, &["B", "A"]).await;
    heartbeat(&old, "A", 3).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_deployment_gets_its_own_wait_although_the_last_one_has_left_a_filter_behind() {
    let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
    let killed = join(world.client(), "A", 1).await;
    let old = join(world.client(), "A||B", 2).await;
    sleep(SECOND * 55).await;
    killed.connection().await.close();
    sleep(SECOND * 10).await;
    let _new = join(world.client(), "A||B||C", 3).await;
    send(&client, &["C"]).await;
    assert_eq!(pull(&old, 0).await, "[] 0");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_master_knows_the_filters_that_differ() {
    for filters in [["A", "A||B"], ["A||B", "A"]] {
        let (mut world, broker, client) = SimWorld::start_serving(&[]).await;
        let _members = [join(world.client(), filters[0], 1).await, join(world.client(), filters[1], 2).await];
        send(&client, &["B", "A"]).await;
        assert_eq!(client.commit("G", TOPIC, 0, 0).await, 0);
        sleep(SECOND * 6).await;
        world.kill(broker).await;
        let broker = world.start(&[]).await;
        let narrow = world.client();
        heartbeat_for(&[(&narrow, "A")], 65).await;
        assert_eq!(pull(&narrow, 0).await, "[] 0");
        heartbeat_for(&[(&narrow, "A")], 10).await;
        assert_eq!(pull(&narrow, 0).await, "[A] 2", "the other member has not returned");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_stopped_or_loses_its_majority_for_minutes_keeps_the_filters_that_differ() {
    for stops_all in [false, true] {
        let mut cluster = TestCluster::start(&[]).await;
        cluster.transfer_leader_to(0).await;
        let at_leader = [join(cluster.client(0), "A", 1).await, join(cluster.client(0), "A||B", 2).await];
        send(&at_leader[0], &["B", "A"]).await;
        sleep(SECOND * 5).await;
        for number in (0..3).filter(|number| stops_all || *number > 0).rev() {
            cluster.stop_replica(number).await;
        }
        if !stops_all {
            at_leader[1].connection().await.close();
        }
        sleep(SECOND * 200).await;
        for number in (0..3).filter(|number| stops_all || *number > 0) {
            cluster.start_replica(number).await;
        }
        let leader = cluster.leader().await;
        sleep(SECOND * 30).await;
        let old = cluster.clients();
        for client in &old {
            heartbeat(client, "A", 3).await;
        }
        for client in &old {
            assert_eq!(pull(client, 0).await, "[] 0", "{stops_all}");
        }
        assert_eq!(pull(&join(cluster.client(leader), "A||B", 2).await, 0).await, "[B A] 2");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_finished_deployment_a_member_that_moves_to_a_new_leader_waits_for_nothing() {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    let [old, new] = [cluster.clients(), cluster.clients()];
    for (old, new) in old.iter().zip(&new) {
        heartbeat(old, "A", 1).await;
        heartbeat(new, "A||B", 2).await;
    }
    sleep(SECOND).await;
    for client in &old {
        leave(client).await;
    }
    send(&new[0], &["B", "A"]).await;
    cluster.transfer_leader_to(1).await;
    for reconnected in cluster.clients() {
        assert_eq!(pull(&reconnected, 0).await, "[B A] 2");
    }
    assert_eq!(message_facts(&new[1]).await.filter_changes, []);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_canary_that_keeps_returning_does_not_prolong_the_wait() {
    for unregisters in [true, false] {
        let (world, broker, client) = SimWorld::start_serving(&FILTER_WAIT).await;
        let old = join(world.client(), "A", 1).await;
        send(&client, &["B", "A"]).await;
        let started = Instant::now();
        while started.elapsed() < SECOND * 300 {
            let canary = join(world.client(), "A||B", 2).await;
            let expected = if started.elapsed() < SECOND * 60 { "[] 0" } else { "[A] 2" };
            assert_eq!(pull(&old, 0).await, expected, "after {:?}", started.elapsed());
            if unregisters {
                leave(&canary).await;
            }
            canary.connection().await.close();
            heartbeat_for(&[(&old, "A")], 10).await;
        }
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_the_wait_and_ends_it_in_time() {
    let cluster = TestCluster::start(&FILTER_WAIT).await;
    cluster.transfer_leader_to(0).await;
    let old = join(cluster.client(0), "A", 1).await;
    let canary = join(cluster.client(0), "A||B", 2).await;
    sleep(SECOND * 20).await;
    canary.connection().await.close();
    sleep(SECOND).await;
    let _restarted = join(cluster.client(0), "A||B", 3).await;
    send(&old, &["B", "A"]).await;
    cluster.transfer_leader_to(1).await;
    let moved = [join(cluster.client(1), "A", 1).await, join(cluster.client(1), "A||B", 3).await];
    assert_eq!(pull(&moved[0], 0).await, "[] 0");
    // A follower reads the record within 10 s.
    sleep(SECOND * 50).await;
    assert_eq!(pull(&moved[0], 0).await, "[A] 2");
    cluster.stop().await;
}
