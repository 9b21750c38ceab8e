//! Tests of request and reply, against the cluster of `support`.

use std::assert_matches;
use std::time::Duration;

use trireme_client::{Error, Message, Producer};

use crate::support::{MockCluster, TIMEOUT, body_text, producer_config, wait_until};

const TOPICS: [(&str, i32); 2] = [("T", 1), ("DefaultCluster_REPLY_TOPIC", 1)];

fn producer(cluster: &MockCluster) -> Producer {
    Producer::start(&cluster.client(), producer_config("PG")).unwrap()
}

#[tokio::test]
async fn each_request_gets_its_own_reply_also_from_a_new_leader() {
    let mut cluster = MockCluster::start(1, &TOPICS);
    let (requester, replier) = (producer(&cluster), producer(&cluster));
    for round in 1..=2 {
        let broker = cluster.brokers.last().unwrap().clone();
        let send_request = |body| requester.request(Message::new("T", body), TIMEOUT);
        let (one, other, ()) = tokio::join!(send_request("a"), send_request("b"), async {
            wait_until("both are stored", || broker.records("T").len() == 2 * round).await;
            for request in broker.records("T").iter().rev().take(2) {
                // Long enough to be compressed.
                replier.reply(request, body_text(request).repeat(5_000)).await.unwrap();
            }
        });
        assert_eq!(
            [body_text(&one.unwrap()), body_text(&other.unwrap())],
            ["a", "b"].map(|body| body.repeat(5_000))
        );
        cluster.fail_over().await;
    }
}

#[tokio::test]
async fn a_request_without_a_reply_times_out() {
    let cluster = MockCluster::start(1, &TOPICS);
    let outcome = producer(&cluster).request(Message::new("T", "anyone?"), Duration::from_millis(50)).await;
    assert_matches!(outcome, Err(Error::NoReply { .. }));
}

#[tokio::test]
async fn an_ordinary_message_gets_no_reply() {
    let cluster = MockCluster::start(1, &TOPICS);
    let producer = producer(&cluster);
    producer.send(Message::new("T", "plain")).await.unwrap();
    let outcome = producer.reply(&cluster.brokers[0].records("T")[0], "what?").await;
    assert_matches!(outcome, Err(Error::NotARequest { property: "CORRELATION_ID", .. }));
}
