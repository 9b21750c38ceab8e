//! A follower loses its connection to the leader while a forwarded send is in flight.

use std::assert_matches;
use std::time::Duration;

use sim::world::{ClusterShape, address};
use tokio::time::sleep;
use workloads::history::Completion;
use workloads::view::Member;
use workloads::workload::MessageDelay;

use super::with_client;

/// Only the producer can decide whether a duplicate is acceptable.
#[test]
fn a_follower_does_not_repeat_a_send_whose_response_was_lost() {
    with_client(ClusterShape::Group(3), async |cluster, client| {
        let leader = cluster.leader().expect("a leader");
        let follower = leader % 3 + 1;
        let send = |value| client.send(Member::from(follower - 1), 0, value, 100, MessageDelay::default());
        assert_matches!(send(1).await, Completion::Ok(_));
        let (network, from, to) = (cluster.network(), address(leader), address(follower));
        network.cut_one_way(from, to);
        let reset = async {
            sleep(Duration::from_millis(100)).await;
            network.refuse(from, to);
            network.repair(from, to);
        };
        let (sent, ()) = tokio::join!(send(2), reset);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.machine(leader).broker().expect("it runs").store.max_offset("T", 0), 2);
        assert_matches!(sent, Completion::Unknown(_));
    });
}
