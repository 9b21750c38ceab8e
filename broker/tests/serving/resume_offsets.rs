//! Where a consumer group resumes after queues were added, after a reset, and after a send-back.

use std::time::Duration;

use broker::Broker;
use protocol::body::{Body, ConsumeStats, ConsumeType, MessageModel};
use protocol::header::{
    ConsumerSendMsgBackRequestHeader, QueryConsumerOffsetRequestHeader, QueryConsumerOffsetResponseHeader,
};
use protocol::{RemotingCommand, RequestCode};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, acknowledge, bodies, create_topic, parse_popped, pop, pop_header,
    sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, consumer_heartbeat, reset_header, stop, wait_until, wait_until_async};

/// Leaves three messages after an expired one in a queue, so that a new group starts at the end.
async fn fill_old_queue(broker: &Broker, client: &Client, queue: i32) {
    client.send("TopicA", queue, "expired", "").await;
    for _ in 0..8 {
        client.send("Other", 0, &"x".repeat(30_000), "").await;
    }
    sleep_for(Duration::from_secs(10)).await;
    assert!(broker.parts().store.clean(true).expect("cleaned") > 0);
    for body in ["a", "b", "c"] {
        client.send("TopicA", queue, body, "").await;
    }
}

/// The bodies that a pop with `initMode` MAX gets.
async fn pop_from_end(world: &SimWorld, client: &Client, params: PopParams<'_>) -> Vec<String> {
    let mut header = pop_header(world.runtime.unix_ms(), params);
    header.init_mode = 1;
    let messages = parse_popped(&client.call_with(RequestCode::PopMessage, &header).await, params);
    for message in &messages {
        acknowledge(client, message).await;
    }
    messages.into_iter().map(|message| message.body).collect()
}

#[tokio::test(start_paused = true)]
async fn a_group_that_pops_starts_an_added_queue_at_its_first_message_and_a_new_group_at_the_end() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 1).await;
    client.send("TopicA", 0, "first", "").await;
    assert_eq!(pop_from_end(&world, &client, POP_ALL).await, ["first"]);
    create_topic(&client, "TopicA", 2).await;
    fill_old_queue(&broker, &client, 1).await;
    assert_eq!(pop_from_end(&world, &client, POP_ALL).await, ["a", "b", "c"]);
    let new = |queue| PopParams { group: "New", queue, ..POP_ALL };
    assert_eq!(pop_from_end(&world, &client, new(0)).await, [""; 0]);
    sleep_for(Duration::from_secs(5)).await;
    assert_eq!(pop_from_end(&world, &client, new(1)).await, ["c"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_has_started_at_the_end_skips_nothing_after_a_kill() {
    let (mut world, broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 1).await;
    fill_old_queue(&broker, &client, 0).await;
    assert_eq!(pop_from_end(&world, &client, POP_ALL).await, ["c"]);
    for body in ["d", "e"] {
        client.send("TopicA", 0, body, "").await;
    }
    world.kill(broker).await;
    let (broker, client) = (world.start(&[]).await, world.client());
    let mut again = pop_from_end(&world, &client, POP_ALL).await;
    again.retain(|body| body != "c");
    assert_eq!(again, ["d", "e"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_pulls_starts_an_added_queue_at_its_first_message_and_a_new_group_decides_itself() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 1).await;
    client.send("TopicA", 0, "first", "").await;
    create_topic(&client, "TopicA", 2).await;
    fill_old_queue(&broker, &client, 1).await;
    client.send("TopicA", 0, "last", "").await;
    for (group, offset, expected_offset) in [("G", 1, Some(1)), ("New", 2, None)] {
        client.register_consumer("c1", group, "TopicA", "*").await;
        // Like every client, a new group queries its offset before it commits.
        if expected_offset.is_none() {
            client.query_offset(group, "TopicA", None).await;
        }
        assert_eq!(client.commit(group, "TopicA", 0, offset).await, 0);
        let (consumer_group, topic) = (group.into(), "TopicA".into());
        let header = QueryConsumerOffsetRequestHeader {
            consumer_group,
            topic,
            queue_id: 1,
            set_zero_if_not_found: None,
        };
        let response = client.call_with(RequestCode::QueryConsumerOffset, &header).await;
        assert_eq!(
            response.header::<QueryConsumerOffsetResponseHeader>().ok().map(|header| header.offset),
            expected_offset
        );
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_added_queue_starts_at_its_first_message_also_after_another_member_has_caught_up() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 1).await;
    client.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(client.commit("G", "TopicA", 0, 0).await, 0);
    create_topic(&client, "TopicA", 2).await;
    fill_old_queue(&broker, &client, 1).await;
    client.send("TopicA", 0, "last", "").await;
    assert_eq!(client.commit("G", "TopicA", 0, 1).await, 0);
    assert_eq!(broker.parts().metadata.offsets.get("G", "TopicA", 1), Some(0));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_adds_very_many_queues_does_not_fill_the_table_of_offsets() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 1).await;
    client.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(client.commit("G", "TopicA", 0, 0).await, 0);
    create_topic(&client, "TopicA", 65_536).await;
    assert_eq!(broker.parts().metadata.offsets.len(), 1);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_without_offsets_pops_every_message_since_the_log_has_lost_its_end() {
    let (mut world, broker, client) = SimWorld::start_serving(&[]).await;
    fill_old_queue(&broker, &client, 0).await;
    client.register_consumer("c1", "Ahead", "TopicA", "*").await;
    stop(broker).await;
    let slave = world.start(&[("brokerRole", "SLAVE"), ("brokerId", "1")]).await;
    assert_eq!(world.client().commit("Ahead", "TopicA", 0, 9).await, 0);
    stop(slave).await;
    let (broker, client) = (world.start(&[]).await, world.client());
    for body in ["x", "y", "z"] {
        client.send("TopicA", 0, body, "").await;
    }
    for _ in 0..3 {
        client.send("TopicA", 0, "w", "").await;
    }
    // The queue has grown past the offset that revealed the loss. A kill must not hide the loss.
    world.kill(broker).await;
    let (broker, client) = (world.start(&[]).await, world.client());
    assert_eq!(pop_from_end(&world, &client, POP_ALL).await, ["x", "y", "z", "w", "w", "w"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_reset_outlives_lost_responses_and_restarts_until_the_consumer_has_moved() {
    let (mut world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "a", "").await;
    client.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(client.commit("G", "TopicA", 0, 1).await, 0);
    assert_eq!(
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "TopicA")).await.code,
        0
    );
    world.kill(broker).await;
    // Each pull's offset, expected code and next offset.
    for pulls in [[(1, 21, 0), (1, 21, 0)], [(1, 21, 0), (0, 0, 1)], [(1, 19, 1), (1, 19, 1)]] {
        let broker = world.start(&[]).await;
        let client = world.client();
        assert_eq!(client.commit("G", "TopicA", 0, 1).await, 0);
        for (offset, code, next) in pulls {
            let pulled = client.pull("G", "TopicA", 0, offset).await;
            assert_eq!((pulled.code, pulled.next), (code, next));
        }
        stop(broker).await;
    }
}

async fn broadcasting_member(world: &SimWorld, id: &str, consume_type: ConsumeType) -> Client {
    let (member, mut heartbeat) = (world.client(), consumer_heartbeat(id, "G", "TopicA", "*", 1));
    heartbeat.consumer_data_set[0].message_model = MessageModel::Broadcasting;
    heartbeat.consumer_data_set[0].consume_type = consume_type;
    member.heartbeat(&heartbeat).await;
    member
}

#[tokio::test(start_paused = true)]
async fn a_broadcasting_client_that_joins_a_clustering_group_does_not_hide_its_backlog() {
    let (world, _broker, client) = SimWorld::start_serving(&[]).await;
    for body in ["a", "b", "c"] {
        client.send("TopicA", 0, body, "").await;
    }
    let undelivered = async || {
        let counted = client
            .call(RemotingCommand::request(RequestCode::GetUndelivered).with_body(b"{}".to_vec()))
            .await;
        let counted: diagnostics::UndeliveredMessages = serde_json::from_slice(&counted.body).expect("JSON");
        counted.lags.iter().map(|lag| lag.messages).sum::<u64>()
    };
    let visitor = broadcasting_member(&world, "c1", ConsumeType::ConsumePassively).await;
    assert_eq!(undelivered().await, 0);
    assert_eq!(client.commit("G", "TopicA", 0, 1).await, 0);
    assert_eq!(undelivered().await, 2);
    visitor.connection().await.close();
    sleep_for(Duration::from_secs(1)).await;
    assert_eq!(undelivered().await, 2);
    let stats = RemotingCommand::request(RequestCode::GetConsumeStats).with_ext("consumerGroup", "G");
    let stats = ConsumeStats::decode(&client.call(stats).await.body).expect("the group's progress");
    assert_eq!(stats.offset_table.values().map(|offsets| offsets.lag()).sum::<i64>(), 2);
    assert_eq!(
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "TopicA")).await.code,
        0
    );
    assert_eq!(undelivered().await, 3);
}

#[tokio::test(start_paused = true)]
async fn every_member_of_a_broadcasting_group_gets_a_reset_and_no_offset_is_stored() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "a", "").await;
    let join = async |id| broadcasting_member(&world, id, ConsumeType::ConsumePassively).await;
    let members = [join("c1").await, join("c2").await];
    let reset = async || {
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "TopicA")).await.code
    };
    assert_eq!(reset().await, 0);
    for member in &members {
        wait_until("it has the reset", || member.push_count(RequestCode::ResetConsumerClientOffset) == 1)
            .await;
        member.connection().await.close();
    }
    wait_until_async("a reset without members is refused", async || reset().await == 29).await;
    assert!(broker.parts().metadata.offsets.topics_of("G").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reset_moves_one_broadcasting_pull_consumer_and_is_refused_for_several() {
    let (world, _broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "a", "").await;
    let reset = async || {
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "TopicA")).await.code
    };
    let first = broadcasting_member(&world, "c1", ConsumeType::ConsumeActively).await;
    assert_eq!(reset().await, 0);
    let moved = first.pull("G", "TopicA", 0, 1).await;
    assert_eq!((moved.code, moved.next), (21, 0));
    let _second = broadcasting_member(&world, "c2", ConsumeType::ConsumeActively).await;
    assert_eq!(reset().await, 29);
}

#[tokio::test(start_paused = true)]
async fn the_broker_resets_consumers_that_cannot_reset_themselves() {
    let (world, _broker, client) = SimWorld::start_serving(&[("useServerSideResetOffset", "false")]).await;
    client.send("TopicA", 0, "a", "").await;
    let reset = async || {
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "TopicA")).await.code
    };
    let member = broadcasting_member(&world, "c1", ConsumeType::ConsumeActively).await;
    assert_eq!(reset().await, 0);
    assert_eq!(member.pull("G", "TopicA", 0, 1).await.next, 0);
    member.register_consumer("c1", "G", "TopicA", "*").await;
    for _ in 0..2 {
        assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("a", 0)]);
        assert_eq!(reset().await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn cloned_offsets_replace_a_pending_reset_and_the_deliveries_of_pops() {
    let (world, _broker, client) = SimWorld::start_serving(&[]).await;
    for body in ["a", "b", "c"] {
        client.send("TopicA", 0, body, "").await;
    }
    for group in ["G", "Source"] {
        client.register_consumer("c1", group, "TopicA", "*").await;
    }
    assert_eq!(client.commit("Source", "TopicA", 0, 1).await, 0);
    let reset = client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "TopicA")).await;
    assert_eq!(reset.code, 0);
    for _ in 0..2 {
        let clone = RemotingCommand::request(RequestCode::CloneGroupOffset).with_ext("srcGroup", "Source");
        assert_eq!(client.call(clone.with_ext("destGroup", "G").with_ext("offline", "true")).await.code, 0);
        assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("b", 0), ("c", 0)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_a_group_with_a_long_name_sends_back_is_stored_or_refused() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "a", "").await;
    // The prefixes have 7 and 5 characters, and a topic name at most 255.
    for (length, delay_level, is_stored) in
        [(248, 1, true), (249, 1, false), (250, -1, true), (251, -1, false)]
    {
        let group = "g".repeat(length);
        let offset = client.pull(&group, "TopicA", 0, 0).await.messages[0].physical_offset as i64;
        let send_back = ConsumerSendMsgBackRequestHeader {
            offset,
            group: group.as_str().into(),
            delay_level,
            ..Default::default()
        };
        let response = client.call_with(RequestCode::ConsumerSendMsgBack, &send_back).await;
        sleep_for(Duration::from_secs(5)).await;
        let topic = format!("{}{group}", if delay_level < 0 { "%DLQ%" } else { "%RETRY%" });
        let stored = broker.parts().store.max_offset(&topic, 0) == 1;
        assert_eq!((response.code == 0, stored), (is_stored, is_stored), "{length}: {:?}", response.remark);
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_name_is_too_long_for_a_dead_letter_queue_keeps_getting_its_message() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "a", "").await;
    let params = PopParams { group: "g".repeat(255).leak(), ..POP_ALL };
    for times in 0..20 {
        assert_eq!(bodies(&pop(&world, &client, params).await), [("a", times)]);
        sleep_for(INVISIBLE_TIME + Duration::from_secs(1)).await;
    }
    stop(broker).await;
}
