//! A Raft group as clients see it: leaders change, replicas restart, and no send fails.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use disk::Disk;
use doubles::MemDisk;
use protocol::body::{Body, RaftStatusBody, RegisterBrokerBody};
use protocol::header::{DeleteTopicRequestHeader, PullMessageRequestHeader, RegisterBrokerRequestHeader};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, sys_flag, trireme_fields};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::auth;
use crate::support::{
    RecordingNameServer, WAIT_MAX, member_tls_keys, plaintext_response, pull_header, reset_header,
    send_request, wait_until, wait_until_async,
};
use crate::test_cluster::{Load, TestCluster, assert_acked_are_stored, host, stored_bodies};

/// A client that finds a new group at the name server may send to any topic immediately.
#[tokio::test(start_paused = true)]
async fn the_first_leader_comes_into_the_route_with_the_topics_that_every_broker_has() {
    let cluster = TestCluster::unstarted(&[("namesrvAddr", "10.0.0.200:9876")]);
    let (names, _server, _) = RecordingNameServer::listen_on(&cluster.network(), "10.0.0.200:9876");
    let cluster = cluster.start_all().await;
    let first_as_leader = || {
        let requests = names.requests.lock();
        let mut registrations = requests.iter().filter(|request| RequestCode::RegisterBroker == request.code);
        let is_from_leader = |request: &&RemotingCommand| {
            request.header::<RegisterBrokerRequestHeader>().is_ok_and(|header| header.broker_id == 0)
        };
        registrations
            .find(is_from_leader)
            .map(|request| RegisterBrokerBody::decode(&request.body).expect("a body"))
    };
    wait_until("the leader is registered", || first_as_leader().is_some()).await;
    let topics = first_as_leader().expect("registered").topic_config_serialize_wrapper.topic_config_table;
    assert!(topics.contains_key("TBW102"), "{:?}", topics.keys());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn with_certificates_a_group_elects_replicates_and_forwards_and_ignores_unknown_peers() {
    let (certificates, others) = (TempDir::new().expect("a directory"), TempDir::new().expect("a directory"));
    let mut keys = member_tls_keys(&certificates);
    // Client certificates come from another CA, and replicas must still forward to each other's client port.
    let authority =
        member_tls_keys(&others).into_iter().find(|(key, _)| *key == "tls.replication.trustCertPath");
    keys.extend([("tls.server.need.client.auth", "require"), ("tls.server.authClient", "true")]);
    keys.push(("tls.server.trustCertPath", authority.expect("an authority").1));
    let cluster = TestCluster::start(&keys).await;
    let load = Load::start(cluster.clients());
    load.wait_for_progress().await;
    cluster.transfer_leader_to((cluster.leader().await + 1) % 3).await;
    load.wait_for_progress().await;
    let acked_bodies = load.finish().await;
    assert_acked_are_stored(&stored_bodies(&cluster.client(cluster.leader().await)).await, &acked_bodies);
    for peer in cluster.peers.split(';') {
        let (_, address) = peer.split_once('-').expect("an address");
        // A plaintext handshake with a length of sixteen bytes.
        assert_eq!(
            plaintext_response(&cluster.network(), address, b"\0\0\0\x10\x01 let me vote too").await,
            b""
        );
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_and_no_send_to_any_replica_is_refused() {
    let cluster = TestCluster::start(&[]).await;
    let load = Load::start(cluster.clients());
    load.wait_for_progress().await;
    for round in 1..=9 {
        let leader = cluster.leader().await;
        cluster.transfer_leader_to((leader + 1 + round % 2) % 3).await;
        load.wait_for_progress().await;
    }
    let acked_bodies = load.finish().await;
    assert_acked_are_stored(&stored_bodies(&cluster.client(0)).await, &acked_bodies);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn messages_with_a_delivery_time_come_once_during_leadership_transfers() {
    let cluster = TestCluster::start(&[]).await;
    let client = cluster.client(0);
    for number in 0..300 {
        let due_ms = cluster.now_ms() + 1_000 + number * 10 % 3_000;
        crate::timers::send_timer(&client, &format!("{number:03}"), due_ms).await;
    }
    for _ in 0..4 {
        let leader = cluster.leader().await;
        cluster.transfer_leader_to((leader + 1) % 3).await;
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    let mut bodies = Vec::new();
    wait_until_async("all are delivered", async || {
        bodies = crate::timers::delivered(&cluster.client(cluster.leader().await), 0).await;
        bodies.len() >= 300
    })
    .await;
    bodies.sort();
    assert_eq!(bodies, (0..300).map(|number| format!("{number:03}")).collect::<Vec<_>>());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_parked_on_a_follower_is_forwarded_when_another_replica_comes_to_lead() {
    let mut cluster = TestCluster::start(&[("handOverWaitTimeSeconds", "0")]).await;
    // One replica misses a message, so that it cannot become leader later, although it is the first to return.
    let leader = cluster.leader().await;
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.client(leader).send("TopicA", 0, "before", "").await;
    for number in [lagging, other, leader] {
        cluster.stop_replica(number).await;
        if number == lagging {
            cluster.client(leader).send("TopicA", 0, "while it was away", "").await;
        }
    }
    cluster.start_replica(lagging).await;
    let client = cluster.client(lagging);
    let parked = tokio::spawn(async move {
        // Parked requests time out, so retry until the other two replicas run.
        for number in 0.. {
            let body = format!("parked-{number}");
            let response = client.call(send_request("TopicA", 0, &body, "")).await;
            match response.code {
                0 => return (body, response),
                14 => {}
                code => panic!("{code}: {:?}", response.remark),
            }
        }
        unreachable!("the loop ends with an acknowledgement")
    });
    cluster.start_replica(leader).await;
    cluster.start_replica(other).await;
    let (body, response) = parked.await.expect("acknowledged");
    assert!(response.ext_fields.contains("forwardedTo"), "{response:?}");
    let leader = cluster.leader().await;
    assert_ne!(leader, lagging);
    assert_eq!(stored_bodies(&cluster.client(leader)).await, ["before", "while it was away", &body]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_is_refused_in_time_while_the_leader_is_known_and_cannot_be_reached() {
    // Clients and followers look for the leader at an address where no broker listens.
    let cluster = TestCluster::start(&[("brokerIP1", "127.0.0.2"), ("handOverWaitTimeSeconds", "0")]).await;
    let follower = (cluster.leader().await + 1) % 3;
    let client = cluster.client(follower);
    assert_eq!(client.call(send_request("TopicA", 0, "x", "")).await.code, 14);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn users_are_applied_at_every_replica_and_only_replicas_may_forward() {
    // The test's leader queries are unsigned.
    let keys: Vec<_> = auth::AUTH_KEYS
        .into_iter()
        .chain([("authenticationWhitelist", "10101"), ("authorizationWhitelist", "10101")])
        .collect();
    let mut cluster = TestCluster::start(&keys).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let admin = cluster.signed_client(follower, "admin", "admin-secret");
    // The first leader creates this user, and the followers apply that a moment later.
    let config_request = || RemotingCommand::request(RequestCode::GetBrokerConfig);
    wait_until_async("the follower knows its first user", async || {
        admin.call(config_request()).await.code == 0
    })
    .await;
    auth::create_user(&admin, "bob", "bob-secret").await;
    auth::allow(&admin, "bob", "Topic:TopicA", "Pub").await;
    for number in 0..3 {
        let bob = cluster.signed_client(number, "bob", "bob-secret");
        wait_until_async("bob may send", async || auth::try_send(&bob, "TopicA").await.0 == 0).await;
        assert_eq!(auth::try_send(&bob, "TopicB").await.0, 16);
        // Claiming to be a forwarding broker is not enough.
        let claimed = send_request("TopicA", 0, "forged", "")
            .with_ext("AccessKey", "bob")
            .with_ext(trireme_fields::FORWARDED_BY, &cluster.address(follower))
            .with_ext(trireme_fields::BORN_HOST, "127.0.0.1:1");
        assert_eq!(cluster.client(number).call(claimed).await.code, 16);
    }
    cluster.stop_replica(leader).await;
    let next = cluster.leader().await;
    let bob = cluster.signed_client(next, "bob", "bob-secret");
    assert_eq!((auth::try_send(&bob, "TopicA").await.0, auth::try_send(&bob, "TopicB").await.0), (0, 16));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_serves_its_producers_until_they_have_refreshed_their_route() {
    // The stop ends long before this timeout, because the producer disconnects.
    let mut cluster = TestCluster::start(&[("handOverWaitTimeSeconds", "3600")]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    client.heartbeat(&crate::support::producer_heartbeat("c1", "PG")).await;
    client.send("TopicA", 0, "before", "").await;
    let stop = tokio::spawn(cluster.replicas[leader].take().expect("it runs").stop());
    let mut forwarded = 0;
    wait_until_async("the new leader has answered some sends", async || {
        let response = client.call(send_request("TopicA", 0, &format!("late-{forwarded}"), "")).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        forwarded += usize::from(response.ext_fields.contains("forwardedTo"));
        forwarded >= 50
    })
    .await;
    assert!(!stop.is_finished(), "it serves its producer");
    tokio::time::sleep(Duration::from_secs(2)).await;
    let hosts = [0, 1, 2].map(crate::test_cluster::host);
    (0..3).for_each(|item| cluster.memory_network().cut(hosts[item], hosts[(item + 1) % 3]));
    tokio::time::sleep(Duration::from_millis(500)).await;
    (0..3).for_each(|item| cluster.memory_network().repair(hosts[item], hosts[(item + 1) % 3]));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!stop.is_finished(), "a moment without a leader does not end the wait");
    client.connection().await.close();
    tokio::time::timeout(WAIT_MAX, stop).await.expect("no producer is left").expect("stopped");
    // No client is connected to the next leader.
    let next = cluster.leader().await;
    tokio::time::timeout(WAIT_MAX, cluster.stop_replica(next)).await.expect("it waits for no producer");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_restart_one_after_the_other_and_a_producer_with_an_old_route_sees_no_failed_send() {
    // Each stop ends before this timeout, because the producer disconnects.
    let mut cluster = TestCluster::start(&[("handOverWaitTimeSeconds", "3600")]).await;
    let mut acked_bodies: Vec<Vec<String>> = vec![Vec::new()];
    let mut route = cluster.leader().await;
    for _ in 0..3 {
        let stopping = cluster.leader().await;
        let client = cluster.client(route);
        client.heartbeat(&crate::support::producer_heartbeat("c1", "PG")).await;
        let started = Instant::now();
        let stop = tokio::spawn(cluster.replicas[stopping].take().expect("it runs").stop());
        // The producer updates its route two seconds later.
        while started.elapsed() < Duration::from_secs(2) {
            let body = format!("0-{}", acked_bodies[0].len());
            let response = client.call(send_request("TopicA", 0, &body, "")).await;
            assert_eq!(response.code, 0, "{body}: {:?}", response.remark);
            acked_bodies[0].push(body);
        }
        client.connection().await.close();
        route = cluster.leader().await;
        let client = cluster.client(route);
        let body = format!("0-{}", acked_bodies[0].len());
        client.send("TopicA", 0, &body, "").await;
        acked_bodies[0].push(body);
        stop.await.expect("stopped");
        cluster.start_replica(stopping).await;
    }
    assert_acked_are_stored(&stored_bodies(&cluster.client(route)).await, &acked_bodies);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_stopped_as_a_whole_does_not_wait() {
    let mut cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let clients = cluster.clients();
    for client in &clients {
        client.heartbeat(&crate::support::producer_heartbeat("c1", "PG")).await;
    }
    clients[leader].send("TopicA", 0, "kept", "").await;
    // Producers update their routes every 30 s; the stop ends long before that.
    let started = Instant::now();
    cluster.replicas.rotate_left(1);
    cluster.stop().await;
    assert!(started.elapsed() < WAIT_MAX / 2, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_is_full_transfers_leadership_and_no_send_is_refused_as_long_as_any_replica_has_space()
 {
    let cluster = TestCluster::start(&[("cleanResourceInterval", "50")]).await;
    let fill = |number: usize| {
        let disk = cluster.disk(number);
        let used = disk.space("/".as_ref()).expect("a disk").used;
        disk.set_capacity(Some(used + used / 200));
    };
    let load = Load::start(cluster.clients());
    load.wait_for_progress().await;
    let mut full = HashSet::new();
    for _ in 0..2 {
        let leader = cluster.leader().await;
        fill(leader);
        full.insert(leader);
        wait_until_async("a replica with room leads", async || !full.contains(&cluster.leader().await)).await;
        load.wait_for_progress().await;
    }
    let acked_bodies = load.finish().await;
    let last = cluster.leader().await;
    assert_acked_are_stored(&stored_bodies(&cluster.client(last)).await, &acked_bodies);
    // All disks are full: sends are refused quickly, and other requests are served.
    fill(last);
    let client = cluster.client(last);
    wait_until_async("sends are refused", async || {
        client.call(send_request("TopicA", 0, "too much", "")).await.code == 14
    })
    .await;
    // A send that waited for another leader would take two seconds each time, on any machine.
    wait_until_async("a send is refused at once", async || {
        let started = Instant::now();
        assert_eq!(client.call(send_request("TopicA", 0, "too much", "")).await.code, 14);
        started.elapsed() < Duration::from_secs(1)
    })
    .await;
    assert!(cluster.is_leader(last).await);
    (0..3).for_each(|number| cluster.disk(number).set_capacity(None));
    wait_until_async("sends are taken again", async || {
        client.call(send_request("TopicA", 0, "at last", "")).await.code == 0
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_transfers_leadership_to_a_replica_whose_clock_did_not_and_no_send_fails()
{
    let cluster = TestCluster::start(&[]).await;
    let load = Load::start(cluster.clients());
    load.wait_for_progress().await;
    let mut jumped = HashSet::new();
    for ms in [3_600_000, -60_000] {
        let leader = cluster.leader().await;
        cluster.set_clock_forward(leader, ms);
        jumped.insert(leader);
        wait_until_async("a replica with a steady clock leads", async || {
            !jumped.contains(&cluster.leader().await)
        })
        .await;
        load.wait_for_progress().await;
    }
    let acked_bodies = load.finish().await;
    let last = cluster.leader().await;
    assert_acked_are_stored(&stored_bodies(&cluster.client(last)).await, &acked_bodies);
    // Every clock has jumped, so leadership does not move.
    cluster.set_clock_forward(last, 60_000);
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(cluster.is_leader(last).await);
    }
    cluster.stop().await;
}

/// Stalls a disk's writes until dropped. The replica cannot stop meanwhile.
struct StalledDisk<'a>(&'a MemDisk);

impl<'a> StalledDisk<'a> {
    fn new(disk: &'a MemDisk) -> Self {
        disk.stall_writes(true);
        Self(disk)
    }
}

impl Drop for StalledDisk<'_> {
    fn drop(&mut self) {
        self.0.stall_writes(false);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_times_out_within_its_term_names_the_timeout() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    client.send("TopicA", 0, "before", "").await;
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        cluster.memory_network().cut(host(one), host(other));
    }
    let topic = crate::admin::create_topic_header("TopicB", 1);
    let (send, change) = tokio::join!(
        client.call(send_request("TopicA", 0, "late", "")),
        client.call_with(RequestCode::UpdateAndCreateTopic, &topic)
    );
    assert_eq!(send.code, 1, "its outcome is unknown");
    for response in [send, change] {
        let remark = response.remark.unwrap_or_default();
        assert!(remark.starts_with("timed out waiting for the log to commit"), "{remark}");
    }
    cluster.stop().await;
}

/// Runs in real time: a stalled disk blocks threads, and the simulation has none.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_replaced_and_forwards_to_the_next_one() {
    let cluster = TestCluster::start_local(&[]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    client.send("TopicA", 0, "before", "").await;
    wait_until_async("every replica has announced its address", async || {
        let response = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let status = RaftStatusBody::decode(&response.body).expect("a status");
        status.peers.len() == 3 && status.peers.iter().all(|peer| !peer.broker_address.is_empty())
    })
    .await;
    let hanging = StalledDisk::new(cluster.disk(leader));
    let pending_connection = client.connection().await;
    let stalled = pending_connection.call(send_request("TopicA", 0, "held up", ""), WAIT_MAX);
    let sent = async {
        wait_until_async("it forwards", async || {
            let response = client.call(send_request("TopicA", 0, "forwarded", "")).await;
            response.code == 0 && response.ext_fields.contains("forwardedTo")
        })
        .await;
    };
    let (stalled, ()) = tokio::join!(stalled, sent);
    assert_eq!(stalled.expect("an answer").code, 1, "its outcome is unknown");
    drop(hanging);
    wait_until_async("it follows", async || !cluster.is_leader(leader).await).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_a_deposed_leader_accepted_but_never_appended_goes_to_the_next_leader() {
    let cluster = TestCluster::start(&[]).await;
    // Many workers, so that some request is always accepted but not yet in the log.
    let load = Load::start_allowing_unknown((0..30).map(|number| cluster.client(number % 3)).collect());
    load.wait_for_progress().await;
    for _ in 0..6 {
        cluster.force_leader_change().await;
        load.wait_for_progress().await;
    }
    let acked_bodies = load.finish().await;
    assert_acked_are_stored(&stored_bodies(&cluster.client(0)).await, &acked_bodies);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_preferred_replica_comes_to_lead_as_soon_as_it_has_been_caught_up_for_a_while() {
    let cluster = TestCluster::start(&[("preferredLeaderIds", "n2")]).await;
    let load = Load::start(cluster.clients());
    let first = cluster.leader().await;
    wait_until_async("n2 leads", async || cluster.is_leader(2).await).await;
    load.wait_for_progress().await;
    // A replica that has just transferred leadership waits a minute before its next automatic transfer.
    cluster.transfer_leader_to(usize::from(first == 0)).await;
    wait_until_async("n2 leads again", async || cluster.is_leader(2).await).await;
    load.wait_for_progress().await;
    let acked_bodies = load.finish().await;
    assert_acked_are_stored(&stored_bodies(&cluster.client(2)).await, &acked_bodies);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_learns_the_rank_of_each_replica_and_that_a_preferred_leader_undoes_a_transfer() {
    let cluster = TestCluster::start(&[("preferredLeaderIds", "n2")]).await;
    wait_until_async("n2 leads", async || cluster.is_leader(2).await).await;
    cluster.set_clock_forward(1, 60_000);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let mut ranks = Vec::new();
    for client in cluster.clients() {
        let response = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let status = RaftStatusBody::decode(&response.body).expect("a status");
        ranks.push(format!("{}/{}", status.rank, status.obstacle));
    }
    assert_eq!(ranks, ["healthy/", "unhealthy/its clock differs from those of its group", "preferred/"]);
    let transfer = async |from: usize, to: &str| {
        let request = RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", to);
        let response = cluster.client(from).call(request).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        response.remark.unwrap_or_default()
    };
    assert!(transfer(2, "n0").await.starts_with("preferredLeaderIds names n2 and not n0"));
    assert_eq!(transfer(0, "n2").await, "");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_message_has_its_client_as_born_host() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let mut born_hosts = Vec::new();
    for number in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        let client = cluster.client(number);
        client.send("TopicA", 0, "born somewhere", "").await;
        born_hosts.push(client.connection().await.local());
    }
    let client = cluster.client(leader);
    let response = client.call_with(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, 0)).await;
    let hosts: Vec<SocketAddr> =
        MessageView::iter(&response.body).map(|view| view.expect("whole records").born_host).collect();
    assert_eq!(hosts, born_hosts);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn topics_that_are_deleted_while_messages_are_sent_to_them_leave_the_group_alive() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let (is_stopped, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let workers: Vec<_> = (0..32)
        .map(|_| {
            let client = cluster.client(leader);
            let (is_stopped, acked) = (Arc::clone(&is_stopped), Arc::clone(&acked));
            tokio::spawn(async move {
                while !is_stopped.load(Ordering::Relaxed) {
                    let response = client.call(send_request("TopicA", 0, "to a topic that goes", "")).await;
                    acked.fetch_add(usize::from(response.code == 0), Ordering::Relaxed);
                }
            })
        })
        .collect();
    for _ in 0..40 {
        let before = acked.load(Ordering::Relaxed);
        wait_until_async("sends flow", async || acked.load(Ordering::Relaxed) > before + 50).await;
        let header = DeleteTopicRequestHeader { topic: "TopicA".into() };
        let response = cluster.client(leader).call_with(RequestCode::DeleteTopicInBroker, &header).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
    }
    is_stopped.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("a lane ends");
    }
    for number in 0..3 {
        let response = cluster.client(number).call(send_request("TopicA", 0, "after all", "")).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        let ends = |replica: usize| {
            cluster.replicas[replica].as_ref().expect("it runs").broker.parts().store.max_offset("TopicA", 0)
        };
        wait_until_async("all have the same queue", async || {
            (0..3).all(|replica| ends(replica) == ends(leader))
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_pull_that_takes_a_reset_does_not_undo_it_by_the_offset_that_it_carries() {
    let cluster = TestCluster::start(&[]).await;
    let client = cluster.client(cluster.leader().await);
    client.register_consumer("c1", "G", "TopicA", "*").await;
    for body in ["0", "1", "2"] {
        client.send("TopicA", 0, body, "").await;
    }
    let pull_with_commit = |commit_offset: i64| PullMessageRequestHeader {
        sys_flag: sys_flag::pull::build(true, false, true, false),
        commit_offset,
        ..pull_header("G", "TopicA", 0, 3)
    };
    client.call_with(RequestCode::PullMessage, &pull_with_commit(2)).await;
    let reset = reset_header("G", "TopicA");
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset).await.code, 0);
    assert_eq!(
        client.call_with(RequestCode::PullMessage, &pull_with_commit(3)).await.code,
        21,
        "it is sent back"
    );
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(0)));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn offsets_that_fill_several_entries_are_known_to_every_replica() {
    const QUEUES: u32 = 1_500;
    let cluster = TestCluster::start(&[]).await;
    let (group, topic) = ("g".repeat(250), "t".repeat(250));
    let offset_count = |number: usize| {
        cluster.replica(number).broker.parts().metadata.offsets.queue_offsets(&group, &topic).len()
    };
    let mut buffered_term = 0;
    wait_until_async("every replica knows them", async || {
        let leader = cluster.replica(cluster.leader().await).broker.parts();
        let term = leader.raft_log().expect("a replica").status().borrow().term;
        // Consumers repeat their commits when the leader changes.
        if std::mem::replace(&mut buffered_term, term) != term {
            (0..QUEUES).for_each(|queue| leader.metadata.offsets.buffer(&group, &topic, queue, 7));
        }
        (0..3).all(|number| offset_count(number) == QUEUES as usize)
    })
    .await;
    cluster.stop().await;
}
