//! More requests than a group can commit one by one.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::{RemotingCommand, RequestCode};
use sim::world::{Cluster, Shape};
use tokio::time::sleep;
use workloads::history::Ended;
use workloads::workload::Extra;

use super::{leader, with_client};

fn slow_down(cluster: &Cluster, sync: Duration) {
    cluster.brokers().for_each(|machine| cluster.machine(machine).runtime().delay_steps(sync));
}

fn last_index(cluster: &Cluster) -> u64 {
    let broker = cluster.machine(cluster.leader().expect("a leader")).broker().expect("it runs");
    broker.raft_log().and_then(|log| log.status().borrow().last).expect("the log has entries")
}

#[test]
fn an_overloaded_group_acknowledges_what_it_stores_and_refuses_the_rest() {
    with_client(Shape::Group(3), async |cluster, wire| {
        let member = leader(cluster);
        slow_down(cluster, Duration::from_millis(400));
        let send = async |value: u64| {
            sleep(Duration::from_millis(20 * value)).await;
            wire.send(member, 0, value, 400_000, Extra::default()).await
        };
        let outcomes = join_all((0..300).map(send)).await;
        sleep(Duration::from_secs(20)).await;
        let broker = cluster.machine(cluster.leader().expect("a leader")).broker().expect("it runs");
        let stored = broker.store.max_offset("T", 0) as usize;
        let acknowledged = outcomes.iter().filter(|outcome| matches!(outcome, Ended::Ok(_))).count();
        assert!((50..200).contains(&stored), "{stored} are stored");
        assert!(acknowledged * 10 >= stored * 9, "{acknowledged} of {stored} are acknowledged");
    });
}

#[test]
fn a_burst_that_the_disks_take_in_time_is_acknowledged_whole() {
    with_client(Shape::Group(3), async |cluster, wire| {
        slow_down(cluster, Duration::from_millis(100));
        let send = |value| wire.send(leader(cluster), 0, value, 400_000, Extra::default());
        let outcomes = join_all((0..50).map(send)).await;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Ended::Ok(_))), "{outcomes:?}");
    });
}

#[test]
fn commits_of_offsets_between_sends_share_their_entries() {
    with_client(Shape::Group(3), async |cluster, wire| {
        let member = leader(cluster);
        slow_down(cluster, Duration::from_millis(20));
        let before = last_index(cluster);
        let request = async |number: u64| {
            if number.is_multiple_of(2) {
                return wire.send(member, 0, number, 100, Extra::default()).await;
            }
            let commit = RemotingCommand::request(RequestCode::UpdateConsumerOffset)
                .with_ext("consumerGroup", "G")
                .with_ext("topic", "T")
                .with_ext("queueId", "0")
                .with_ext("commitOffset", "0");
            wire.ask(member, commit).await
        };
        let outcomes = join_all((0..1_000).map(request)).await;
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Ended::Ok(_))), "{outcomes:?}");
        sleep(Duration::from_secs(1)).await;
        let entries = last_index(cluster) - before;
        assert!(entries < 50, "{entries} entries");
    });
}
