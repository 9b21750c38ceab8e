//! Three replicas from the clients' view: leaders change, replicas restart, and no send fails.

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
use protocol::{RemotingCommand, RequestCode, own_fields, sys_flag};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::auth;
use crate::support::{
    NameServer, WAIT_MAX, member_keys, plain_answer, pull_header, reset_header, send_request, until,
    until_asked,
};
use crate::trio::{Load, Trio, assert_kept, host, stored};

/// A client that finds a new group at the name server may send to any topic immediately.
#[tokio::test(start_paused = true)]
async fn the_first_leader_comes_into_the_route_with_the_topics_that_every_broker_has() {
    let trio = Trio::unstarted(&[("namesrvAddr", "10.0.0.200:9876")]);
    let (names, _server, _) = NameServer::listen_on(&trio.network(), "10.0.0.200:9876");
    let trio = trio.started().await;
    let first_as_leader = || {
        let requests = names.requests.lock();
        let mut registrations = requests.iter().filter(|request| RequestCode::RegisterBroker == request.code);
        let is_leaders = |request: &&RemotingCommand| {
            request.header::<RegisterBrokerRequestHeader>().is_ok_and(|header| header.broker_id == 0)
        };
        registrations
            .find(is_leaders)
            .map(|request| RegisterBrokerBody::decode(&request.body).expect("a body"))
    };
    until("the leader is registered", || first_as_leader().is_some()).await;
    let topics = first_as_leader().expect("registered").topic_config_serialize_wrapper.topic_config_table;
    assert!(topics.contains_key("TBW102"), "{:?}", topics.keys());
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn with_certificates_a_group_elects_replicates_and_forwards_and_ignores_strangers() {
    let (certificates, others) = (TempDir::new().expect("a directory"), TempDir::new().expect("a directory"));
    let mut keys = member_keys(&certificates);
    // Clients with TLS need certificates of another authority, while replicas forward requests to each other's client port.
    let authority = member_keys(&others).into_iter().find(|(key, _)| *key == "tls.replication.trustCertPath");
    keys.extend([("tls.server.need.client.auth", "require"), ("tls.server.authClient", "true")]);
    keys.push(("tls.server.trustCertPath", authority.expect("an authority").1));
    let trio = Trio::start(&keys).await;
    let load = Load::start(trio.clients());
    load.flows().await;
    trio.hand_over_to((trio.leader().await + 1) % 3).await;
    load.flows().await;
    let lanes = load.end().await;
    assert_kept(&stored(&trio.client(trio.leader().await)).await, &lanes);
    for peer in trio.peers.split(';') {
        let (_, address) = peer.split_once('-').expect("an address");
        // A greeting that announces sixteen bytes.
        assert_eq!(plain_answer(&trio.network(), address, b"\0\0\0\x10\x01 let me vote too").await, b"");
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leaders_hand_over_and_no_send_to_any_replica_is_refused() {
    let trio = Trio::start(&[]).await;
    let load = Load::start(trio.clients());
    load.flows().await;
    for round in 1..=9 {
        let leader = trio.leader().await;
        trio.hand_over_to((leader + 1 + round % 2) % 3).await;
        load.flows().await;
    }
    let lanes = load.end().await;
    assert_kept(&stored(&trio.client(0)).await, &lanes);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn messages_with_a_delivery_time_come_once_while_leaders_hand_over() {
    let trio = Trio::start(&[]).await;
    let client = trio.client(0);
    for number in 0..300 {
        let due_ms = trio.now_ms() + 1_000 + number * 10 % 3_000;
        crate::timers::send_due(&client, &format!("{number:03}"), due_ms).await;
    }
    for _ in 0..4 {
        let leader = trio.leader().await;
        trio.hand_over_to((leader + 1) % 3).await;
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    let mut bodies = Vec::new();
    until_asked("all are delivered", async || {
        bodies = crate::timers::delivered(&trio.client(trio.leader().await), 0).await;
        bodies.len() >= 300
    })
    .await;
    bodies.sort();
    assert_eq!(bodies, (0..300).map(|number| format!("{number:03}")).collect::<Vec<_>>());
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_parked_on_a_follower_is_forwarded_when_another_replica_comes_to_lead() {
    let mut trio = Trio::start(&[("handOverWaitTimeSeconds", "0")]).await;
    // One replica misses a message, so that it cannot become leader later, although it is the first to return.
    let leader = trio.leader().await;
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    trio.client(leader).send("TopicA", 0, "before", "").await;
    for number in [behind, other, leader] {
        trio.stop_one(number).await;
        if number == behind {
            trio.client(leader).send("TopicA", 0, "while it was away", "").await;
        }
    }
    trio.start_again(behind).await;
    let client = trio.client(behind);
    let parked = tokio::spawn(async move {
        // Requests are parked for a limited time: the test sends new ones until the two other replicas run.
        for number in 0.. {
            let body = format!("parked-{number}");
            let answer = client.call(send_request("TopicA", 0, &body, "")).await;
            match answer.code {
                0 => return (body, answer),
                14 => {}
                code => panic!("{code}: {:?}", answer.remark),
            }
        }
        unreachable!("the loop ends with an acknowledgement")
    });
    trio.start_again(leader).await;
    trio.start_again(other).await;
    let (body, answer) = parked.await.expect("acknowledged");
    assert!(answer.ext_fields.contains("forwardedTo"), "{answer:?}");
    let leader = trio.leader().await;
    assert_ne!(leader, behind);
    assert_eq!(stored(&trio.client(leader)).await, ["before", "while it was away", &body]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_is_refused_in_time_while_the_leader_is_known_and_cannot_be_reached() {
    // Clients and followers look for the leader at an address where no broker listens.
    let trio = Trio::start(&[("brokerIP1", "127.0.0.2"), ("handOverWaitTimeSeconds", "0")]).await;
    let follower = (trio.leader().await + 1) % 3;
    let client = trio.client(follower);
    assert_eq!(client.call(send_request("TopicA", 0, "x", "")).await.code, 14);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn users_are_in_force_at_every_replica_and_only_replicas_may_forward() {
    // The test asks for the leader without a signature.
    let keys: Vec<_> = auth::KEYS
        .into_iter()
        .chain([("authenticationWhitelist", "10101"), ("authorizationWhitelist", "10101")])
        .collect();
    let mut trio = Trio::start(&keys).await;
    let leader = trio.leader().await;
    let follower = (leader + 1) % 3;
    let admin = trio.signed(follower, "admin", "admin-secret");
    // The first leader creates this user, and its change reaches the followers a moment later.
    let known = || RemotingCommand::request(RequestCode::GetBrokerConfig);
    until_asked("the follower knows its first user", async || admin.call(known()).await.code == 0).await;
    auth::create_user(&admin, "bob", "bob-secret").await;
    auth::allow(&admin, "bob", "Topic:TopicA", "Pub").await;
    for number in 0..3 {
        let bob = trio.signed(number, "bob", "bob-secret");
        until_asked("bob may send", async || auth::sent_by(&bob, "TopicA").await.0 == 0).await;
        assert_eq!(auth::sent_by(&bob, "TopicB").await.0, 16);
        // The claim to be a forwarding broker is not enough.
        let claimed = send_request("TopicA", 0, "forged", "")
            .with_ext("AccessKey", "bob")
            .with_ext(own_fields::FORWARDED_BY, &trio.address(follower))
            .with_ext(own_fields::BORN_HOST, "127.0.0.1:1");
        assert_eq!(trio.client(number).call(claimed).await.code, 16);
    }
    trio.stop_one(leader).await;
    let next = trio.leader().await;
    let bob = trio.signed(next, "bob", "bob-secret");
    assert_eq!((auth::sent_by(&bob, "TopicA").await.0, auth::sent_by(&bob, "TopicB").await.0), (0, 16));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_serves_its_producers_until_they_have_asked_for_their_route() {
    // The stop ends long before this time, because the producer goes.
    let mut trio = Trio::start(&[("handOverWaitTimeSeconds", "3600")]).await;
    let leader = trio.leader().await;
    let client = trio.client(leader);
    client.heartbeat(&crate::support::producer("c1", "PG")).await;
    client.send("TopicA", 0, "before", "").await;
    let stop = tokio::spawn(trio.replicas[leader].take().expect("it runs").stop());
    let mut forwarded = 0;
    until_asked("the new leader has answered some sends", async || {
        let answer = client.call(send_request("TopicA", 0, &format!("late-{forwarded}"), "")).await;
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
        forwarded += usize::from(answer.ext_fields.contains("forwardedTo"));
        forwarded >= 50
    })
    .await;
    assert!(!stop.is_finished(), "it serves its producer");
    tokio::time::sleep(Duration::from_secs(2)).await;
    let hosts = [0, 1, 2].map(crate::trio::host);
    (0..3).for_each(|one| trio.memory().cut(hosts[one], hosts[(one + 1) % 3]));
    tokio::time::sleep(Duration::from_millis(500)).await;
    (0..3).for_each(|one| trio.memory().mend(hosts[one], hosts[(one + 1) % 3]));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!stop.is_finished(), "a moment without a leader does not end the wait");
    client.connection().await.close();
    tokio::time::timeout(WAIT_MAX, stop).await.expect("no producer is left").expect("stopped");
    // No client is connected to the next leader.
    let next = trio.leader().await;
    tokio::time::timeout(WAIT_MAX, trio.stop_one(next)).await.expect("it waits for no producer");
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_restart_one_after_the_other_and_a_producer_with_an_old_route_sees_no_failed_send() {
    // Each stop ends before this time, because its producer goes.
    let mut trio = Trio::start(&[("handOverWaitTimeSeconds", "3600")]).await;
    let mut lanes: Vec<Vec<String>> = vec![Vec::new()];
    let mut route = trio.leader().await;
    for _ in 0..3 {
        let stopping = trio.leader().await;
        let client = trio.client(route);
        client.heartbeat(&crate::support::producer("c1", "PG")).await;
        let began = Instant::now();
        let stop = tokio::spawn(trio.replicas[stopping].take().expect("it runs").stop());
        // The producer updates its route two seconds later.
        while began.elapsed() < Duration::from_secs(2) {
            let body = format!("0-{}", lanes[0].len());
            let answer = client.call(send_request("TopicA", 0, &body, "")).await;
            assert_eq!(answer.code, 0, "{body}: {:?}", answer.remark);
            lanes[0].push(body);
        }
        client.connection().await.close();
        route = trio.leader().await;
        let client = trio.client(route);
        let body = format!("0-{}", lanes[0].len());
        client.send("TopicA", 0, &body, "").await;
        lanes[0].push(body);
        stop.await.expect("stopped");
        trio.start_again(stopping).await;
    }
    assert_kept(&stored(&trio.client(route)).await, &lanes);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_stopped_as_a_whole_does_not_wait() {
    let mut trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    let clients = trio.clients();
    for client in &clients {
        client.heartbeat(&crate::support::producer("c1", "PG")).await;
    }
    clients[leader].send("TopicA", 0, "kept", "").await;
    // Producers update their routes every 30 s; the stop ends long before that.
    let began = Instant::now();
    trio.replicas.rotate_left(1);
    trio.stop().await;
    assert!(began.elapsed() < WAIT_MAX / 2, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_is_full_moves_the_lead_and_no_send_is_refused_as_long_as_anybody_has_room() {
    let trio = Trio::start(&[("cleanResourceInterval", "50")]).await;
    let fill = |number: usize| {
        let disk = trio.disk(number);
        let used = disk.space("/".as_ref()).expect("a disk").used;
        disk.set_capacity(Some(used + used / 200));
    };
    let load = Load::start(trio.clients());
    load.flows().await;
    let mut full = HashSet::new();
    for _ in 0..2 {
        let leader = trio.leader().await;
        fill(leader);
        full.insert(leader);
        until_asked("a replica with room leads", async || !full.contains(&trio.leader().await)).await;
        load.flows().await;
    }
    let lanes = load.end().await;
    let last = trio.leader().await;
    assert_kept(&stored(&trio.client(last)).await, &lanes);
    // No replica has room: sends are refused quickly, and all other requests are served.
    fill(last);
    let client = trio.client(last);
    until_asked("sends are refused", async || {
        client.call(send_request("TopicA", 0, "too much", "")).await.code == 14
    })
    .await;
    // A send that waited for another leader would take two seconds each time, on any machine.
    until_asked("a send is refused at once", async || {
        let asked = Instant::now();
        assert_eq!(client.call(send_request("TopicA", 0, "too much", "")).await.code, 14);
        asked.elapsed() < Duration::from_secs(1)
    })
    .await;
    assert!(trio.leads(last).await);
    (0..3).for_each(|number| trio.disk(number).set_capacity(None));
    until_asked("sends are taken again", async || {
        client.call(send_request("TopicA", 0, "at last", "")).await.code == 0
    })
    .await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_gives_the_lead_to_a_replica_whose_clock_did_not_and_no_send_fails() {
    let trio = Trio::start(&[]).await;
    let load = Load::start(trio.clients());
    load.flows().await;
    let mut jumped = HashSet::new();
    for ms in [3_600_000, -60_000] {
        let leader = trio.leader().await;
        trio.set_clock_forward(leader, ms);
        jumped.insert(leader);
        until_asked("a replica with a steady clock leads", async || !jumped.contains(&trio.leader().await))
            .await;
        load.flows().await;
    }
    let lanes = load.end().await;
    let last = trio.leader().await;
    assert_kept(&stored(&trio.client(last)).await, &lanes);
    // With no steady clock left, the lead stays where it is.
    trio.set_clock_forward(last, 60_000);
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(trio.leads(last).await);
    }
    trio.stop().await;
}

/// A disk whose writes wait until this is dropped. A replica cannot stop before.
struct Hanging<'a>(&'a MemDisk);

impl<'a> Hanging<'a> {
    fn begin(disk: &'a MemDisk) -> Self {
        disk.stall_writes(true);
        Self(disk)
    }
}

impl Drop for Hanging<'_> {
    fn drop(&mut self) {
        self.0.stall_writes(false);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_times_out_within_its_term_names_the_timeout() {
    let trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    let client = trio.client(leader);
    client.send("TopicA", 0, "before", "").await;
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        trio.memory().cut(host(one), host(other));
    }
    let topic = crate::admin::create("TopicB", 1);
    let (send, change) = tokio::join!(
        client.call(send_request("TopicA", 0, "late", "")),
        client.ask(RequestCode::UpdateAndCreateTopic, &topic)
    );
    assert_eq!(send.code, 1, "its outcome is unknown");
    for response in [send, change] {
        let remark = response.remark.unwrap_or_default();
        assert!(remark.starts_with("timed out waiting for the log to commit"), "{remark}");
    }
    trio.stop().await;
}

/// Threads wait for a disk that hangs, and a simulation has none.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_replaced_and_forwards_to_the_next_one() {
    let trio = Trio::start_here(&[]).await;
    let leader = trio.leader().await;
    let client = trio.client(leader);
    client.send("TopicA", 0, "before", "").await;
    until_asked("every replica has announced its address", async || {
        let answer = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let status = RaftStatusBody::decode(&answer.body).expect("a status");
        status.peers.len() == 3 && status.peers.iter().all(|peer| !peer.broker_address.is_empty())
    })
    .await;
    let hanging = Hanging::begin(trio.disk(leader));
    let unanswered = client.connection().await;
    let stalled = unanswered.call(send_request("TopicA", 0, "held up", ""), WAIT_MAX);
    let sent = async {
        until_asked("it forwards", async || {
            let answer = client.call(send_request("TopicA", 0, "forwarded", "")).await;
            answer.code == 0 && answer.ext_fields.contains("forwardedTo")
        })
        .await;
    };
    let (stalled, ()) = tokio::join!(stalled, sent);
    assert_eq!(stalled.expect("an answer").code, 1, "its outcome is unknown");
    drop(hanging);
    until_asked("it follows", async || !trio.leads(leader).await).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_a_leader_took_and_lost_the_lead_before_it_was_an_entry_goes_to_the_next_leader() {
    let trio = Trio::start(&[]).await;
    // Many lanes, so that some request is always accepted but not yet in the log.
    let load = Load::start_allowing_unknown((0..30).map(|number| trio.client(number % 3)).collect());
    load.flows().await;
    for _ in 0..6 {
        trio.force_leader_change().await;
        load.flows().await;
    }
    let lanes = load.end().await;
    assert_kept(&stored(&trio.client(0)).await, &lanes);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_preferred_replica_comes_to_lead_as_soon_as_it_has_been_near_for_a_while() {
    let trio = Trio::start(&[("preferredLeaderIds", "n2")]).await;
    let load = Load::start(trio.clients());
    let first = trio.leader().await;
    until_asked("n2 leads", async || trio.leads(2).await).await;
    load.flows().await;
    // A replica that has just offered the leadership waits a minute before the next offer.
    trio.hand_over_to(usize::from(first == 0)).await;
    until_asked("n2 leads again", async || trio.leads(2).await).await;
    load.flows().await;
    let lanes = load.end().await;
    assert_kept(&stored(&trio.client(2)).await, &lanes);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_learns_the_rank_of_each_replica_and_that_a_preferred_leader_undoes_a_transfer() {
    let trio = Trio::start(&[("preferredLeaderIds", "n2")]).await;
    until_asked("n2 leads", async || trio.leads(2).await).await;
    trio.set_clock_forward(1, 60_000);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let mut ranks = Vec::new();
    for client in trio.clients() {
        let answer = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let status = RaftStatusBody::decode(&answer.body).expect("a status");
        ranks.push(format!("{}/{}", status.rank, status.obstacle));
    }
    assert_eq!(ranks, ["healthy/", "unhealthy/its clock differs from those of its group", "preferred/"]);
    let transfer = async |from: usize, to: &str| {
        let request = RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", to);
        let answer = trio.client(from).call(request).await;
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
        answer.remark.unwrap_or_default()
    };
    assert!(transfer(2, "n0").await.starts_with("preferredLeaderIds names n2 and not n0"));
    assert_eq!(transfer(0, "n2").await, "");
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_message_is_born_where_its_client_is() {
    let trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    let mut born = Vec::new();
    for number in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        let client = trio.client(number);
        client.send("TopicA", 0, "born somewhere", "").await;
        born.push(client.connection().await.local());
    }
    let client = trio.client(leader);
    let answer = client.ask(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, 0)).await;
    let hosts: Vec<SocketAddr> =
        MessageView::iter(&answer.body).map(|view| view.expect("whole records").born_host).collect();
    assert_eq!(hosts, born);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn topics_that_are_deleted_while_messages_are_sent_to_them_leave_the_group_alive() {
    let trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    let (is_over, acked) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let lanes: Vec<_> = (0..32)
        .map(|_| {
            let client = trio.client(leader);
            let (is_over, acked) = (Arc::clone(&is_over), Arc::clone(&acked));
            tokio::spawn(async move {
                while !is_over.load(Ordering::Relaxed) {
                    let answer = client.call(send_request("TopicA", 0, "to a topic that goes", "")).await;
                    acked.fetch_add(usize::from(answer.code == 0), Ordering::Relaxed);
                }
            })
        })
        .collect();
    for _ in 0..40 {
        let before = acked.load(Ordering::Relaxed);
        until_asked("sends flow", async || acked.load(Ordering::Relaxed) > before + 50).await;
        let header = DeleteTopicRequestHeader { topic: "TopicA".into() };
        let answer = trio.client(leader).ask(RequestCode::DeleteTopicInBroker, &header).await;
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
    }
    is_over.store(true, Ordering::Relaxed);
    for lane in lanes {
        lane.await.expect("a lane ends");
    }
    for number in 0..3 {
        let answer = trio.client(number).call(send_request("TopicA", 0, "after all", "")).await;
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
        let ends = |replica: usize| {
            trio.replicas[replica].as_ref().expect("it runs").broker.parts().store.max_offset("TopicA", 0)
        };
        until_asked("all have the same queue", async || (0..3).all(|replica| ends(replica) == ends(leader)))
            .await;
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_pull_that_takes_a_reset_does_not_undo_it_by_the_offset_that_it_carries() {
    let trio = Trio::start(&[]).await;
    let client = trio.client(trio.leader().await);
    client.consume("c1", "G", "TopicA", "*").await;
    for body in ["0", "1", "2"] {
        client.send("TopicA", 0, body, "").await;
    }
    let carrying = |commit_offset: i64| PullMessageRequestHeader {
        sys_flag: sys_flag::pull::build(true, false, true, false),
        commit_offset,
        ..pull_header("G", "TopicA", 0, 3)
    };
    client.ask(RequestCode::PullMessage, &carrying(2)).await;
    let reset = reset_header("G", "TopicA");
    assert_eq!(client.ask(RequestCode::InvokeBrokerToResetOffset, &reset).await.code, 0);
    assert_eq!(client.ask(RequestCode::PullMessage, &carrying(3)).await.code, 21, "it is sent back");
    assert_eq!(client.offset("G", "TopicA", None).await, (0, Some(0)));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn offsets_that_fill_several_entries_are_known_to_every_replica() {
    const QUEUES: u32 = 1_500;
    let trio = Trio::start(&[]).await;
    let (group, topic) = ("g".repeat(250), "t".repeat(250));
    let known = |number: usize| trio.running(number).broker.parts().offsets.of(&group, &topic).len();
    let mut noted_in = 0;
    until_asked("every replica knows them", async || {
        let leader = trio.running(trio.leader().await).broker.parts();
        let term = leader.raft_log().expect("a replica").status().borrow().term;
        // Consumers repeat their commits when the leader changes.
        if std::mem::replace(&mut noted_in, term) != term {
            (0..QUEUES).for_each(|queue| leader.offsets.note(&group, &topic, queue, 7));
        }
        (0..3).all(|number| known(number) == QUEUES as usize)
    })
    .await;
    trio.stop().await;
}
