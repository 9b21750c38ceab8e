//! Consumer offsets, and the min and max offsets of queues.

use crate::simulated::SimWorld;
use crate::support::{commit_request, reset_header, start, stop, wait_until};
use crate::test_cluster::TestCluster;
use protocol::body::{Body, ResetOffsetBody};
use protocol::header::{
    CloneGroupOffsetRequestHeader, GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader,
    GetMinOffsetRequestHeader, ResetOffsetRequestHeader, SearchOffsetRequestHeader,
    SearchOffsetResponseHeader,
};
use protocol::{RequestCode, trireme_fields};

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_is_the_last_commit() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.send("TopicA", 0, "0", "").await;
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(0)), "all messages are still here");
    assert_eq!(client.query_offset("G", "TopicA", Some(false)).await.0, 22);
    assert_eq!(client.query_offset("G", "Unknown", None).await.0, 22);
    assert_eq!(client.commit("G", "TopicA", 0, 7).await, 0);
    assert_eq!(client.commit("G", "TopicA", 0, 3).await, 0);
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(3)));
    assert_eq!(client.commit("Unknown", "TopicA", 0, 3).await, 26);
    assert_eq!(client.commit("G", "Unknown", 0, 3).await, 17);
    node.stop().await;
}

/// A leader that crashes while deleting a topic leaves earlier consumer offset commits in the log.
#[tokio::test(start_paused = true)]
async fn no_offset_of_a_deleted_topic_counts_for_the_next_one_of_that_name() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.replica(cluster.leader().await);
    let (client, offsets) = (leader.client(), &leader.broker.parts().metadata.offsets);
    client.register_consumer("c1", "G", "TopicA", "*").await;
    offsets.buffer("G", "TopicA", 0, 12);
    wait_until("the log has it", || offsets.get("G", "TopicA", 0) == Some(12)).await;
    client.send("TopicA", 0, "new", "").await;
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(0)));
    cluster.stop().await;
}

/// A paused replica forwards an old commit after the consumer has committed a newer offset at the new leader.
#[tokio::test(flavor = "multi_thread")]
async fn an_offset_that_was_delayed_in_flight_goes_forwards_only() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.send("TopicA", 0, "0", "").await;
    assert_eq!(client.commit("G", "TopicA", 0, 7).await, 0);
    for (committed, expected) in [(5, 7), (9, 9)] {
        let mut request = commit_request("G", "TopicA", 0, committed);
        request.ext_fields.insert(trireme_fields::MAY_BE_STALE, "true");
        client.oneway(request).await;
        assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(expected)));
    }
    // A client that expects a response learns that its commit was stale.
    for (committed, code, expected) in [(8, 2, 9), (9, 0, 9), (10, 0, 10)] {
        let mut request = commit_request("G", "TopicA", 0, committed);
        request.ext_fields.insert(trireme_fields::MAY_BE_STALE, "true");
        assert_eq!(client.call(request).await.code, code);
        assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(expected)));
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ends_of_a_queue_and_offsets_by_time_are_found() {
    let node = start(&[]).await;
    let client = node.client();
    for body in ["0", "1", "2"] {
        client.send("TopicA", 0, body, "").await;
    }
    let max = GetMaxOffsetRequestHeader { topic: "TopicA".into(), queue_id: 0, committed: true };
    let response = client.call_with(RequestCode::GetMaxOffset, &max).await;
    assert_eq!(response.header::<GetMaxOffsetResponseHeader>().expect("an offset").offset, 3);
    let min = GetMinOffsetRequestHeader { topic: "TopicA".into(), queue_id: 0 };
    assert_eq!(client.call_with(RequestCode::GetMinOffset, &min).await.ext_fields.get("offset"), Some("0"));
    for (timestamp, offset) in [(0, 0), (i64::MAX, 3)] {
        let header = SearchOffsetRequestHeader {
            topic: "TopicA".into(),
            queue_id: 0,
            timestamp,
            ..SearchOffsetRequestHeader::default()
        };
        let response = client.call_with(RequestCode::SearchOffsetByTimestamp, &header).await;
        assert_eq!(
            response.header::<SearchOffsetResponseHeader>().expect("an offset").offset,
            offset,
            "at {timestamp}"
        );
    }
    let illegal = GetMinOffsetRequestHeader { topic: "TopicA".into(), queue_id: -1 };
    assert_eq!(client.call_with(RequestCode::GetMinOffset, &illegal).await.code, 29);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_is_learned_by_the_next_pull_and_commits_until_then_are_ignored() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    for body in ["0", "1", "2"] {
        client.send("TopicA", 0, body, "").await;
    }
    client.commit("G", "TopicA", 0, 3).await;
    let reset = reset_header("G", "TopicA");
    let response = client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset).await;
    let body = ResetOffsetBody::decode(&response.body).expect("a body");
    assert_eq!(body.offset_table.len(), 4);
    assert!(body.offset_table.values().all(|offset| *offset == 0));
    client.commit("G", "TopicA", 0, 3).await;
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(0)));
    let moved = client.pull("G", "TopicA", 0, 3).await;
    assert_eq!((moved.code, moved.next, moved.min, moved.max), (21, 0, 0, 3));
    assert_eq!(client.pull("G", "TopicA", 0, 0).await.bodies(), ["0", "1", "2"]);
    assert_eq!(client.commit("G", "TopicA", 0, 2).await, 0);
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(2)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_takes_over_the_offsets_of_another() {
    let node = start(&[]).await;
    let client = node.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.send("TopicA", 0, "0", "").await;
    client.commit("G", "TopicA", 0, 9).await;
    let header = CloneGroupOffsetRequestHeader {
        src_group: "G".into(),
        dest_group: "H".into(),
        topic: Some("TopicA".into()),
        offline: true,
    };
    assert_eq!(client.call_with(RequestCode::CloneGroupOffset, &header).await.code, 0);
    assert_eq!(client.query_offset("H", "TopicA", None).await, (0, Some(9)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_goes_forwards_without_force_too() {
    let node = start(&[]).await;
    let client = node.client();
    for text in ["0", "1", "2"] {
        client.send("TopicA", 0, text, "").await;
    }
    client.register_consumer("c1", "G", "TopicA", "*").await;
    node.broker.parts().metadata.offsets.buffer("G", "TopicA", 0, 1);
    let to_the_end =
        ResetOffsetRequestHeader { timestamp: -1, is_force: false, ..reset_header("G", "TopicA") };
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &to_the_end).await.code, 0);
    let pulled = client.pull("G", "TopicA", 0, 1).await;
    assert_eq!((pulled.code, pulled.next), (21, 3));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_reset_to_an_offset_beyond_the_queue_is_refused_and_skips_nothing() {
    let world = SimWorld::new();
    let (broker, client) = (world.start(&[]).await, world.client());
    client.register_consumer("c1", "G", "TopicA", "*").await;
    for body in ["a", "b", "c"] {
        client.send("TopicA", 0, body, "").await;
    }
    for (offset, code, after) in
        [(1, 0, 1), (5, 1, 1), (i64::MAX, 1, 1), (-2, 1, 1), (3, 0, 3), (-1, 0, 0), (4, 0, 3)]
    {
        let reset =
            ResetOffsetRequestHeader { queue_id: 0, offset: Some(offset), ..reset_header("G", "TopicA") };
        assert_eq!(
            client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset).await.code,
            code,
            "{offset}"
        );
        assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(after)), "{offset}");
    }
    stop(broker).await;
}
