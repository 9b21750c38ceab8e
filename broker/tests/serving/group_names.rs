//! Which Raft group owns a broker name: after the loss of all stores, next to a second group, and after a take-over
//! drill.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::{RecoveryOptions, force_recovery};
use diagnostics::{KNOWN_GROUPS, LOST_BROKERS};
use doubles::MemoryBucket;
use doubles::{MemDisk, sample};
use namesrv::NameServer;
use net::Network;
use protocol::body::{Body, TopicRouteData};
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use tokio::time::{Instant, sleep};

use crate::loss_epochs::{count_new_from, send};
use crate::members::voter_count;
use crate::simulated::{START_MS, copy_dir};
use crate::standbys::update_replica;
use crate::support::{Client, open_name_server_config, wait_until, wait_until_async};
use crate::test_cluster::{TestCluster, host, stored_bodies};
use crate::tiered_reads::TIERED;
use crate::tiered_uploads::{objects_in, upload_error};

/// Host number of the first site's name server. `FAR` is the second site's.
const NEAR: usize = 100;
const FAR: usize = 101;
const KEYS: [(&str, &str); 2] =
    [("namesrvAddr", "10.0.0.101:9876;10.0.0.102:9876"), ("flushDiskType", "SYNC_FLUSH")];
/// Long enough for even an idle replica to poll every name server.
const FULL_POLL_WAIT: Duration = Duration::from_secs(40);

pub fn name_server(cluster: &TestCluster, machine: usize, disk: &MemDisk) -> NameServer {
    let network = Network::Memory { network: cluster.memory_network().clone(), host: host(machine) };
    let runtime = Runtime::simulated(9, START_MS);
    NameServer::start(open_name_server_config(), &runtime, &network, Arc::new(disk.clone())).unwrap()
}

async fn call_name_server(
    cluster: &TestCluster,
    machine: usize,
    request: RemotingCommand,
) -> RemotingCommand {
    Client::with_network(cluster.network(), &format!("{}:9876", host(machine))).call(request).await
}

/// Waits until the route leads to a leader among these replicas, and returns it.
async fn wait_for_routed_leader(cluster: &TestCluster, machine: usize, replicas: Range<usize>) -> usize {
    let mut found = None;
    wait_until_async("the route names the leader", async || {
        let request = RemotingCommand::request(RequestCode::GetRouteInfoByTopic).with_ext("topic", "TBW102");
        let route = TopicRouteData::decode(&call_name_server(cluster, machine, request).await.body).ok();
        let master = route.and_then(|route| route.broker_datas.first()?.broker_addrs.get(&0).cloned());
        found = replicas.clone().find(|number| Some(cluster.address(*number)) == master);
        found.is_some() && cluster.is_leader(found.unwrap()).await
    })
    .await;
    found.unwrap()
}

async fn stop(cluster: &mut TestCluster, replicas: Range<usize>) {
    for number in replicas {
        cluster.stop_replica(number).await;
    }
}

async fn start(cluster: &mut TestCluster, replicas: Range<usize>) {
    for number in replicas {
        cluster.start_replica(number).await;
    }
}

/// Stops the replicas, gives them empty disks, and returns their old disks.
async fn unmount(cluster: &mut TestCluster, replicas: Range<usize>) -> Vec<Arc<MemDisk>> {
    stop(cluster, replicas.clone()).await;
    replicas.map(|number| cluster.swap_disk(number, Arc::new(MemDisk::new()))).collect()
}

async fn has_leader(cluster: &TestCluster) -> bool {
    cluster.is_leader(0).await || cluster.is_leader(1).await || cluster.is_leader(2).await
}

fn operator_advice(cluster: &TestCluster, number: usize) -> String {
    cluster.replica(number).broker.needs_operator().unwrap_or_default()
}

/// Starts a name server and a Raft group without messages.
async fn unused_group(members: usize, names_disk: &MemDisk) -> (TestCluster, NameServer) {
    let mut cluster = TestCluster::unstarted(&KEYS);
    cluster.peers = Vec::from_iter(cluster.peers.split(';').take(members)).join(";");
    let names = name_server(&cluster, NEAR, names_disk);
    start(&mut cluster, 0..members).await;
    wait_for_routed_leader(&cluster, NEAR, 0..members).await;
    (cluster, names)
}

/// Starts a name server and a Raft group with five messages "old".
async fn known_group(members: usize, names_disk: &MemDisk) -> (TestCluster, NameServer) {
    let (cluster, names) = unused_group(members, names_disk).await;
    send(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..members).await), 5, "old").await;
    sleep(Duration::from_secs(3)).await;
    (cluster, names)
}

/// Does what `mqadmin forgetBroker` does at the near name server.
async fn forget_broker(cluster: &TestCluster) {
    assert_eq!(call_name_server(cluster, NEAR, forget_request()).await.code, 0);
}

/// Asserts that none of these replicas leads, and that the operator advice names `mqadmin forgetBroker`.
async fn assert_waiting(cluster: &TestCluster, replicas: Range<usize>) {
    sleep(FULL_POLL_WAIT).await;
    for number in replicas.clone() {
        assert!(!cluster.is_leader(number).await);
    }
    let advice = String::from_iter(replicas.map(|number| operator_advice(cluster, number)));
    assert!(advice.contains("mqadmin forgetBroker -b broker-a"), "{advice}");
}

/// Starts n3 as a new group of one with the same broker name.
async fn start_second_group(cluster: &mut TestCluster) {
    cluster.set_config("dLegerPeers", "n3-10.0.0.4:40911");
    let peers = cluster.peers.clone();
    cluster.add_replica().await;
    cluster.set_config("dLegerPeers", peers.leak());
}

#[tokio::test(start_paused = true)]
async fn empty_members_wait_until_the_messages_are_given_up_and_running_consumers_skip_nothing() {
    for (members, restarts_name_server) in sample(3, [(3, true), (3, false), (1, true), (1, false)]) {
        let disk = MemDisk::new();
        let (mut cluster, mut names) = known_group(members, &disk).await;
        for _ in 0..2 {
            unmount(&mut cluster, 0..members).await;
            if restarts_name_server {
                names.stop().await;
                sleep(Duration::from_secs(1)).await;
                names = name_server(&cluster, NEAR, &disk);
            }
            start(&mut cluster, 0..members).await;
            assert_waiting(&cluster, 0..members).await;
            let started = Instant::now();
            forget_broker(&cluster).await;
            let leader = wait_for_routed_leader(&cluster, NEAR, 0..members).await;
            assert!(started.elapsed() < Duration::from_secs(9), "{:?}", started.elapsed());
            send(&cluster.client(leader), 10, "new").await;
            assert_eq!(count_new_from(&cluster.client(leader), "G", 5).await, 10);
            sleep(Duration::from_secs(6)).await;
            assert_eq!(names.broker_count(), members);
            (0..members).for_each(|number| assert_eq!(operator_advice(&cluster, number), ""));
        }
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn empty_members_wait_even_when_the_name_server_has_gone_and_their_volumes_end_the_wait() {
    let disk = MemDisk::new();
    let (mut cluster, names) = known_group(3, &disk).await;
    leave_backlog(&cluster).await;
    let old = unmount(&mut cluster, 0..3).await;
    start(&mut cluster, 0..3).await;
    assert_waiting(&cluster, 0..3).await;
    names.stop().await;
    assert_waiting(&cluster, 0..3).await;
    let _name_server = name_server(&cluster, NEAR, &disk);
    remount(&mut cluster, old).await;
    assert_eq!(
        count_new_from(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await), "G", 8).await,
        7,
        "no loss epoch"
    );
    cluster.stop().await;
}

/// Restarts the replicas on these disks, and returns their old disks.
async fn remount(cluster: &mut TestCluster, disks: Vec<Arc<MemDisk>>) -> Vec<Arc<MemDisk>> {
    let replicas = 0..disks.len();
    stop(cluster, replicas.clone()).await;
    let unmounted =
        disks.into_iter().enumerate().map(|(number, disk)| cluster.swap_disk(number, disk)).collect();
    start(cluster, replicas).await;
    unmounted
}

#[tokio::test(start_paused = true)]
async fn a_name_server_learns_of_the_first_message_at_once() {
    let (cluster, _name_server) = unused_group(3, &MemDisk::new()).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(reported(&cluster, KNOWN_GROUPS).await["isEmpty"], true);
    let leader = cluster.leader().await;
    // A follower's report counts too.
    cluster.memory_network().cut(host(leader), host(NEAR));
    send(&cluster.client(leader), 1, "old").await;
    sleep(Duration::from_millis(200)).await;
    assert_eq!(reported(&cluster, KNOWN_GROUPS).await["isEmpty"], false);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_never_had_a_message_blocks_no_bootstrap() {
    for returning in [3, 2] {
        let (mut cluster, _name_server) = unused_group(3, &MemDisk::new()).await;
        unmount(&mut cluster, 0..3).await;
        start(&mut cluster, 0..returning).await;
        send(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..returning).await), 1, "new").await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_was_bootstrapped_while_the_name_server_was_down_stops_when_that_returns() {
    for sent in [0, 1] {
        let disk = MemDisk::new();
        let (mut cluster, names) = known_group(3, &disk).await;
        let old = unmount(&mut cluster, 0..3).await;
        names.stop().await;
        start(&mut cluster, 0..3).await;
        send(&cluster.client(cluster.leader().await), sent, "between").await;
        sleep(Duration::from_secs(3)).await;
        let _name_server = name_server(&cluster, NEAR, &disk);
        assert_waiting(&cluster, 0..3).await;
        remount(&mut cluster, old).await;
        assert_eq!(
            stored_bodies(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await)).await,
            ["old"; 5]
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_old_store_is_reported_and_a_majority_of_them_gets_the_name_back_from_an_unused_group() {
    let (mut cluster, _name_server) = known_group(3, &MemDisk::new()).await;
    let old = unmount(&mut cluster, 0..3).await;
    forget_broker(&cluster).await;
    start(&mut cluster, 0..3).await;
    wait_for_routed_leader(&cluster, NEAR, 0..3).await;
    cluster.transfer_leader_to(2).await;
    cluster.stop_replica(0).await;
    cluster.swap_disk(0, Arc::clone(&old[0]));
    cluster.start_replica(0).await;
    sleep(FULL_POLL_WAIT).await;
    assert!(
        operator_advice(&cluster, 0).contains("has assigned the broker name to"),
        "{}",
        operator_advice(&cluster, 0)
    );
    wait_for_routed_leader(&cluster, NEAR, 1..3).await;

    cluster.stop_replica(1).await;
    cluster.swap_disk(1, Arc::clone(&old[1]));
    cluster.start_replica(1).await;
    let leader = wait_for_routed_leader(&cluster, NEAR, 0..2).await;
    assert_eq!(stored_bodies(&cluster.client(leader)).await, ["old"; 5]);
    wait_until("the last store of the other group is reported", || !operator_advice(&cluster, 2).is_empty())
        .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn of_two_groups_with_messages_each_gets_the_name_only_when_the_other_is_given_up() {
    for members in [3, 1] {
        let (mut cluster, _name_server) = known_group(members, &MemDisk::new()).await;
        let mut unmounted = unmount(&mut cluster, 0..members).await;
        forget_broker(&cluster).await;
        start(&mut cluster, 0..members).await;
        send(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..members).await), 8, "between").await;
        sleep(Duration::from_secs(1)).await;
        for (expected, other_end) in [(vec!["old"; 5], 8), (vec!["between"; 8], 15)] {
            unmounted = remount(&mut cluster, unmounted).await;
            assert_waiting(&cluster, 0..members).await;
            forget_broker(&cluster).await;
            let leader = wait_for_routed_leader(&cluster, NEAR, 0..members).await;
            assert_eq!(stored_bodies(&cluster.client(leader)).await, expected);
            send(&cluster.client(leader), 10, "new").await;
            assert_eq!(count_new_from(&cluster.client(leader), "H", other_end).await, 10);
        }
        cluster.stop().await;
    }
}

/// Adds ten messages "new" that the consumer group G has not read.
async fn leave_backlog(cluster: &TestCluster) {
    let leader = cluster.client(cluster.leader().await);
    assert_eq!(leader.pull("G", "TopicA", 0, 0).await.next, 5);
    sleep(Duration::from_secs(1)).await;
    send(&leader, 10, "new").await;
    assert_eq!(leader.commit("G", "TopicA", 0, 5).await, 0);
    sleep(Duration::from_secs(3)).await;
}

/// Asserts that a member of G gets the messages of `leave_backlog`, although it reached offset 8 at another Raft group.
async fn assert_backlog_arrives(cluster: &TestCluster) {
    let consumer = cluster.client(wait_for_routed_leader(cluster, NEAR, 0..3).await);
    consumer.commit("G", "TopicA", 0, 8).await;
    assert_eq!(count_new_from(&consumer, "G", 8).await, 10);
    assert_eq!(count_new_from(&consumer, "H", 8).await, 10, "a group that these stores do not know");
}

#[tokio::test(start_paused = true)]
async fn a_consumer_of_the_new_group_skips_no_backlog_of_the_old_stores_that_return() {
    for is_name_server_late in [false, true] {
        let (mut cluster, _name_server) = known_group(3, &MemDisk::new()).await;
        leave_backlog(&cluster).await;
        let old = unmount(&mut cluster, 0..3).await;
        forget_broker(&cluster).await;
        start(&mut cluster, 0..3).await;
        send(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await), 8, "between").await;
        stop(&mut cluster, 0..3).await;
        forget_broker(&cluster).await;
        for (number, disk) in old.into_iter().enumerate() {
            cluster.swap_disk(number, disk);
            if is_name_server_late {
                cluster.memory_network().cut(host(number), host(NEAR));
            }
        }
        start(&mut cluster, 0..3).await;
        cluster.leader().await;
        (0..3).for_each(|number| cluster.memory_network().repair(host(number), host(NEAR)));
        assert_backlog_arrives(&cluster).await;
        stop(&mut cluster, 0..3).await;
        start(&mut cluster, 0..3).await;
        assert_backlog_arrives(&cluster).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_under_the_own_name_moves_no_consumer_back() {
    let (mut cluster, _name_server) = known_group(3, &MemDisk::new()).await;
    leave_backlog(&cluster).await;
    stop(&mut cluster, 0..3).await;
    start(&mut cluster, 0..3).await;
    assert_eq!(
        count_new_from(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await), "G", 8).await,
        7
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_group_serves_and_leaves_the_bucket_of_the_old_one_alone() {
    let (mut cluster, bucket) =
        (TestCluster::unstarted(&[&TIERED[..], &KEYS].concat()), MemoryBucket::default());
    cluster.set_config("mappedFileSizeCommitLog", "5246976");
    cluster.set_config("maxMessageSize", "4194304");
    cluster.bucket = Some(bucket.clone());
    let _name_server = name_server(&cluster, NEAR, &MemDisk::new());
    let fill_a_segment = async |cluster: &mut TestCluster| {
        start(cluster, 0..3).await;
        let leader = wait_for_routed_leader(cluster, NEAR, 0..3).await;
        send(&cluster.client(leader), 6, &"x".repeat(1_000_000)).await;
        sleep(FULL_POLL_WAIT).await;
        upload_error(&cluster.replica(leader).broker)
    };
    assert_eq!(fill_a_segment(&mut cluster).await, "");
    assert!(!objects_in(&bucket).is_empty());
    unmount(&mut cluster, 0..3).await;
    forget_broker(&cluster).await;
    let (keys, error) = (bucket.keys(), fill_a_segment(&mut cluster).await);
    assert!(error.contains("another cluster"), "{error}");
    assert_eq!(bucket.keys(), keys);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_group_next_to_the_one_that_has_the_name_does_not_serve_even_while_that_restarts() {
    let (mut cluster, names) = known_group(3, &MemDisk::new()).await;
    start_second_group(&mut cluster).await;
    assert_waiting(&cluster, 3..4).await;
    assert_eq!(names.broker_count(), 3, "no route leads to the new group");
    stop(&mut cluster, 0..3).await;
    assert_waiting(&cluster, 3..4).await;
    start(&mut cluster, 0..3).await;
    wait_for_routed_leader(&cluster, NEAR, 0..3).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_group_does_not_take_the_name_of_one_that_is_down_or_cut_off() {
    for (was_stopped, cluster_name) in [(true, "DefaultCluster"), (false, "DefaultCluster"), (true, "Test")] {
        let (mut cluster, _name_server) = known_group(3, &MemDisk::new()).await;
        if was_stopped {
            stop(&mut cluster, 0..3).await;
        } else {
            (0..3).for_each(|number| cluster.memory_network().cut(host(number), host(NEAR)));
            // Wait until their registrations expire.
            sleep(Duration::from_secs(140)).await;
        }
        cluster.set_config("brokerClusterName", cluster_name);
        start_second_group(&mut cluster).await;
        cluster.set_config("brokerClusterName", "DefaultCluster");
        assert_waiting(&cluster, 3..4).await;
        (0..3).for_each(|number| cluster.memory_network().repair(host(number), host(NEAR)));
        if was_stopped {
            start(&mut cluster, 0..3).await;
        }
        assert_eq!(
            stored_bodies(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await)).await,
            ["old"; 5]
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_serves_and_fails_over_while_its_only_name_server_knows_an_unused_one() {
    let (mut cluster, names) = known_group(3, &MemDisk::new()).await;
    stop(&mut cluster, 0..3).await;
    names.stop().await;
    let _name_server = name_server(&cluster, FAR, &MemDisk::new());
    start_second_group(&mut cluster).await;
    wait_for_routed_leader(&cluster, FAR, 3..4).await;
    start(&mut cluster, 0..3).await;
    for number in 0..3 {
        cluster.stop_replica(number).await;
        sleep(Duration::from_secs(10)).await;
        send(&cluster.client((number + 1) % 3), 1, "new").await;
        cluster.start_replica(number).await;
    }
    cluster.stop_replica(3).await;
    wait_for_routed_leader(&cluster, FAR, 0..3).await;
    cluster.stop().await;
}

/// Starts a Raft group and both sites' name servers. The standby n3 has all messages and is stopped.
async fn two_sites() -> (TestCluster, [NameServer; 2]) {
    let (mut cluster, near) = known_group(3, &MemDisk::new()).await;
    let far = name_server(&cluster, FAR, &MemDisk::new());
    cluster.add_replica().await;
    assert_eq!(update_replica(&cluster, 3, Some(format!("{}:40911", host(3))), true).await, Ok(()));
    sleep(Duration::from_secs(5)).await;
    cluster.stop_replica(3).await;
    (cluster, [near, far])
}

async fn take_over(cluster: &mut TestCluster) {
    let start = cluster.start_params(3, &cluster.properties(3)).await;
    force_recovery(&start, RecoveryOptions::default()).await.expect("it takes over");
    cluster.start_replica(3).await;
    wait_until_async("it leads", async || cluster.is_leader(3).await).await;
    send(&cluster.client(3), 1, "second site").await;
}

/// Starts the voters with a configuration that does not name the standby.
async fn start_first_site(cluster: &mut TestCluster) {
    let voters = Vec::from_iter(cluster.peers.split(';').take(3)).join(";");
    let both_sites = std::mem::replace(&mut cluster.peers, voters);
    start(cluster, 0..3).await;
    cluster.peers = both_sites;
}

#[tokio::test(start_paused = true)]
async fn empty_voters_wait_for_a_standby_and_join_it_when_it_has_taken_over() {
    let disk = MemDisk::new();
    let (mut cluster, names) = known_group(3, &disk).await;
    cluster.add_replica().await;
    assert_eq!(update_replica(&cluster, 3, Some(format!("{}:40911", host(3))), true).await, Ok(()));
    sleep(Duration::from_secs(5)).await;
    cluster.stop_replica(3).await;
    unmount(&mut cluster, 0..3).await;
    names.stop().await;
    sleep(Duration::from_secs(1)).await;
    let _name_server = name_server(&cluster, NEAR, &disk);
    start_first_site(&mut cluster).await;
    sleep(FULL_POLL_WAIT).await;
    assert!(operator_advice(&cluster, 0).contains("Next step: start n3"), "{}", operator_advice(&cluster, 0));
    cluster.start_replica(3).await;
    sleep(FULL_POLL_WAIT).await;
    assert!(
        operator_advice(&cluster, 0).contains("standbys have the group's messages: n3"),
        "{}",
        operator_advice(&cluster, 0)
    );
    assert!(!has_leader(&cluster).await);

    cluster.stop_replica(3).await;
    take_over(&mut cluster).await;
    wait_until("the empty replicas have joined", || voter_count(&cluster, 3) == 4).await;
    let leader = wait_for_routed_leader(&cluster, NEAR, 0..4).await;
    assert_eq!(stored_bodies(&cluster.client(leader)).await[..5], ["old"; 5]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn empty_voters_wait_until_every_name_server_has_given_the_messages_up_and_then_for_no_standby() {
    let (mut cluster, _name_server) = two_sites().await;
    unmount(&mut cluster, 0..3).await;
    start_first_site(&mut cluster).await;
    for machine in [NEAR, FAR] {
        assert_waiting(&cluster, 0..3).await;
        assert_eq!(call_name_server(&cluster, machine, forget_request()).await.code, 0);
    }
    send(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await), 1, "new").await;
    assert_eq!(voter_count(&cluster, 0), 3);
    cluster.stop().await;
}

fn forget_request() -> RemotingCommand {
    RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", "broker-a")
}

/// The entry for broker-a in this field of the near name server's cluster info.
async fn reported(cluster: &TestCluster, field: &str) -> serde_json::Value {
    let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo).with_ext(LOST_BROKERS, "true");
    let response = call_name_server(cluster, NEAR, request).await;
    serde_json::from_str::<serde_json::Value>(response.ext_fields.get(field).unwrap()).unwrap()["broker-a"]
        .take()
}

/// The standby takes over during a partition. The first site then reaches the second site's name server and is fenced.
async fn take_over_and_fence(cluster: &mut TestCluster, is_drill: bool) {
    for near in [0, 1, 2, NEAR] {
        cluster.memory_network().cut(host(near), host(3));
        cluster.memory_network().cut(host(near), host(FAR));
    }
    take_over(cluster).await;
    wait_for_routed_leader(cluster, FAR, 3..4).await;
    send(&cluster.client(0), 1, "old").await;
    if is_drill {
        cluster.stop_replica(3).await;
    }
    (0..3).for_each(|near| cluster.memory_network().repair(host(near), host(FAR)));
    sleep(FULL_POLL_WAIT).await;
    assert!(!has_leader(cluster).await);
}

#[tokio::test(start_paused = true)]
async fn a_careless_drill_ends_when_its_name_server_forgets_it_or_stops() {
    for forgets in [true, false] {
        let (mut cluster, [_near, far]) = two_sites().await;
        take_over_and_fence(&mut cluster, true).await;
        if forgets {
            let request =
                RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", "broker-a");
            assert_eq!(call_name_server(&cluster, FAR, request).await.code, 0);
            wait_for_routed_leader(&cluster, FAR, 0..3).await;
        } else {
            far.stop().await;
        }
        let leader = wait_for_routed_leader(&cluster, NEAR, 0..3).await;
        assert_eq!(stored_bodies(&cluster.client(leader)).await, ["old"; 6]);
        cluster.stop_replica(leader).await;
        send(&cluster.client(wait_for_routed_leader(&cluster, NEAR, 0..3).await), 1, "new").await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_take_over_that_serves_fences_the_old_site_even_when_its_name_server_stops() {
    let (mut cluster, [_near, far]) = two_sites().await;
    take_over_and_fence(&mut cluster, false).await;
    far.stop().await;
    sleep(FULL_POLL_WAIT).await;
    assert!(!has_leader(&cluster).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_drill_on_a_copy_with_its_own_peers_disturbs_nothing_although_the_link_is_open() {
    let (mut cluster, _name_server) = two_sites().await;
    let _own = name_server(&cluster, FAR + 1, &MemDisk::new());
    let copied = Arc::new(MemDisk::new());
    copy_dir(cluster.disk(3), &*copied, &cluster.root(3));
    let (real, peers) = (cluster.swap_disk(3, copied), cluster.peers.clone());
    cluster.peers = "n3-10.0.0.4:41911".to_owned();
    cluster.set_config("namesrvAddr", "10.0.0.103:9876");
    take_over(&mut cluster).await;
    assert_eq!(stored_bodies(&cluster.client(3)).await.len(), 6);
    sleep(FULL_POLL_WAIT).await;
    cluster.stop_replica(3).await;

    cluster.swap_disk(3, real);
    cluster.peers = peers;
    cluster.set_config(KEYS[0].0, KEYS[0].1);
    cluster.start_replica(3).await;
    sleep(FULL_POLL_WAIT).await;
    assert_eq!(
        stored_bodies(&cluster.client(wait_for_routed_leader(&cluster, FAR, 0..3).await)).await,
        ["old"; 5]
    );
    (0..4).for_each(|number| assert_eq!(operator_advice(&cluster, number), ""));
    cluster.stop().await;
}
