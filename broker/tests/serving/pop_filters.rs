//! Members of one POP group that have different filters. Java's hash of both `Aa` and `BB` is 2112.

use protocol::header::ChangeInvisibleTimeRequestHeader;
use protocol::{RemotingCommand, RequestCode, trireme_fields};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, acknowledge, bodies, create_topic, parse_popped, pop, pop_header,
    sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, stop};

/// Turns off the wait in which members leave messages to members with other filters.
const NO_FILTER_WAIT: [(&str, &str); 1] = [("filterChangeWaitSeconds", "0")];

async fn fill(client: &Client, messages: &[(&str, &str)]) {
    create_topic(client, "TopicA", 1).await;
    for (body, tag) in messages {
        client.send("TopicA", 0, body, &format!("TAGS\u{1}{tag}\u{2}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_filter_skips_an_unacked_message_of_an_ordered_queue() {
    let (world, broker, client) = SimWorld::start_serving(&NO_FILTER_WAIT).await;
    fill(&client, &[("b1", "B"), ("b2", "B"), ("a3", "A")]).await;
    let [params_a, params_b] = ["A", "B"].map(|tags| PopParams { attempt_id: Some(""), tags, ..POP_ALL });
    assert_eq!(bodies(&pop(&world, &client, params_b).await), [("b1", 0), ("b2", 0)]);
    sleep_for(INVISIBLE_TIME).await;
    let first = pop(&world, &client, PopParams { count: 1, ..params_a }).await;
    assert_eq!(bodies(&first), [("b1", 1)]);
    acknowledge(&client, &first[0]).await;
    assert_eq!(bodies(&pop(&world, &client, params_a).await), [("b2", 1)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn no_filter_skips_one_of_many_unacked_messages_of_a_group_that_turns_ordered() {
    let (world, mut broker, mut client) = SimWorld::start_serving(&NO_FILTER_WAIT).await;
    fill(&client, &[[("b", "B"); 40].as_slice(), &[("a", "A")]].concat()).await;
    for count in [32, 8] {
        assert_eq!(pop(&world, &client, PopParams { tags: "B", ..POP_ALL }).await.len(), count);
    }
    sleep_for(INVISIBLE_TIME).await;
    for offset in 0..=40 {
        let next = pop(&world, &client, PopParams { attempt_id: Some(""), tags: "A", ..POP_ALL }).await;
        assert_eq!(next.iter().map(|message| message.offset).collect::<Vec<_>>(), [offset]);
        acknowledge(&client, &next[0]).await;
        if offset == 1 {
            stop(broker).await;
            broker = world.start(&NO_FILTER_WAIT).await;
            client = world.client();
        }
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_filtered_unacked_message_costs_those_after_it_no_attempt() {
    let (world, broker, client) = SimWorld::start_serving(&NO_FILTER_WAIT).await;
    fill(&client, &[("b", "B"), ("a", "A")]).await;
    let [params_all, params_a] = ["*", "A"].map(|tags| PopParams { attempt_id: Some(""), tags, ..POP_ALL });
    let mut last = pop(&world, &client, params_all).await;
    assert_eq!(last.len(), 2);
    for times in 1..4 {
        sleep_for(INVISIBLE_TIME).await;
        last = pop(&world, &client, params_a).await;
        assert_eq!(bodies(&last), [("b", times)]);
    }
    acknowledge(&client, &last[0]).await;
    assert_eq!(bodies(&pop(&world, &client, params_a).await), [("a", 1)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_first_delivery_has_only_subscribed_tags_and_a_redelivery_without_a_count_is_marked() {
    for order in [None, Some("")] {
        let (world, broker, client) = SimWorld::start_serving(&NO_FILTER_WAIT).await;
        fill(&client, &[("other", "Aa"), ("own", "BB")]).await;
        let params = PopParams { attempt_id: order, tags: "BB", ..POP_ALL };
        let response =
            client.call_with(RequestCode::PopMessage, &pop_header(world.now_plus_ms(0), params)).await;
        let first = parse_popped(&response, params);
        assert_eq!(bodies(&first), [("own", 0)]);
        assert!(!response.ext_fields.contains(trireme_fields::REDELIVERED));
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: "G".into(),
            topic: "TopicA".into(),
            extra_info: first[0].receipt.as_str().into(),
            offset: first[0].offset,
            ..ChangeInvisibleTimeRequestHeader::default()
        };
        let suspend = RemotingCommand::request_with(RequestCode::ChangeMessageInvisibleTime, &header);
        assert_eq!(client.call(suspend.with_ext("suspend", "true")).await.code, 0);
        let params = PopParams { tags: "Aa", ..params };
        let response =
            client.call_with(RequestCode::PopMessage, &pop_header(world.now_plus_ms(0), params)).await;
        assert_eq!(bodies(&parse_popped(&response, params)), [("own", 0)]);
        assert!(response.ext_fields.contains(trireme_fields::REDELIVERED));
        stop(broker).await;
    }
}
