//! A replica that has missed a change of users or policies does not authorize access to messages from its stale copy.

use std::time::Duration;

use net::LinkDelay;
use protocol::body::{Body, UserInfo};
use protocol::header::{AclRequestHeader, UserRequestHeader, ViewMessageRequestHeader};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, ResponseCode, Secret};
use tokio::time::{Instant, sleep};

use crate::auth::{AUTH_KEYS, allow, create_user, try_send};
use crate::group_retention::fill_disk;
use crate::support::{Client, pull_header, send_request, wait_until_async};
use crate::test_cluster::{TestCluster, host};

const REFUSED: i32 = ResponseCode::NoPermission as i32;
const UNAVAILABLE: i32 = ResponseCode::ServiceNotAvailable as i32;

/// A Raft group whose users `shop` and `guest` have the password `old`, and may use the topic `orders`.
struct Fixture {
    cluster: TestCluster,
    admin: Client,
    leader: usize,
    follower: usize,
    /// The position of the topic's first message.
    position: i64,
}

impl Fixture {
    async fn start(extra: &[(&'static str, &'static str)]) -> Self {
        // The test's own status requests are unsigned.
        let unsigned = [("authenticationWhitelist", "10101"), ("authorizationWhitelist", "10101")];
        let cluster = TestCluster::start(&[&AUTH_KEYS[..], &unsigned, extra].concat()).await;
        let leader = cluster.leader().await;
        let admin = cluster.signed_client(leader, "admin", "admin-secret");
        for user in ["shop", "guest"] {
            create_user(&admin, user, "old").await;
            allow(&admin, user, "Topic:orders", "Pub,Sub,Get").await;
            allow(&admin, user, "Group:G", "Sub").await;
        }
        let sent = admin.call(send_request("orders", 0, "first", "")).await;
        let id = OffsetMessageId::parse(sent.ext_fields.get("msgId").expect("stored")).expect("an id");
        admin.register_consumer("c", "G", "orders", "*").await;
        sleep(Duration::from_secs(3)).await;
        Self { cluster, admin, leader, follower: (leader + 1) % 3, position: id.physical_offset as i64 }
    }

    /// Gives `shop` the password `new`, and takes the policies of `guest` away.
    async fn revoke(&self) {
        let user = UserInfo { password: Some(Secret::new("new")), ..UserInfo::default() };
        let header = UserRequestHeader { username: Some("shop".into()) };
        let update = RemotingCommand::request_with(RequestCode::AuthUpdateUser, &header);
        assert_eq!(self.admin.call(update.with_body(user.encode())).await.code, 0);
        let header =
            AclRequestHeader { subject: Some("User:guest".into()), policy_type: None, resource: None };
        assert_eq!(self.admin.call_with(RequestCode::AuthDeleteAcl, &header).await.code, 0);
    }

    /// The response codes of a send, a pull, and a lookup by position.
    async fn codes(&self, replica: usize, user: &str, password: &str) -> [i32; 3] {
        let client = self.cluster.signed_client(replica, user, password);
        let view = ViewMessageRequestHeader { topic: Some("orders".into()), offset: self.position };
        [
            try_send(&client, "orders").await.0,
            client.call_with(RequestCode::PullMessage, &pull_header("G", "orders", 0, 0)).await.code,
            client.call_with(RequestCode::ViewMessageById, &view).await.code,
        ]
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_copies_the_log_goes_by_the_users_of_its_leader() {
    let slow_elections = [
        ("raftHeartbeatInterval", "200"),
        ("raftElectionTimeoutMin", "1500"),
        ("raftElectionTimeoutMax", "3000"),
    ];
    for has_empty_disk in [false, true] {
        let mut fixture = Fixture::start(&slow_elections).await;
        let follower = fixture.follower;
        fixture.cluster.stop_replica(follower).await;
        if has_empty_disk {
            fixture.cluster.wipe_disk(follower);
        }
        let body = "x".repeat(100_000);
        for _ in 0..300 {
            fixture.admin.send("bulk", 0, &body, "").await;
        }
        fixture.revoke().await;
        let delay = Duration::from_millis(90);
        let slow = LinkDelay { delay_min: delay, delay_max: delay };
        fixture.cluster.memory_network().set_link_delay_between(
            host(fixture.leader),
            host(follower),
            Some(slow),
        );
        fixture.cluster.start_replica(follower).await;
        let topics = &fixture.cluster.replica(follower).broker.parts().metadata.topics;
        wait_until_async("the copy has begun", async || topics.get("bulk").is_some()).await;
        for pause in [0, 1] {
            sleep(Duration::from_secs(pause)).await;
            assert_eq!(fixture.codes(follower, "shop", "old").await, [REFUSED; 3]);
            assert_eq!(fixture.codes(follower, "guest", "old").await, [REFUSED; 3]);
            assert_eq!(fixture.codes(follower, "shop", "new").await, [0; 3]);
        }
        let applied = fixture.cluster.replica(follower).broker.parts().store.applied();
        assert!(applied < 30_000_000, "the copy has ended too early for this test");
        fixture.cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_with_a_replaced_password_does_not_wait_out_a_partition() {
    let fixture = Fixture::start(&[]).await;
    let others = [fixture.leader, (fixture.leader + 2) % 3].map(host);
    others.iter().for_each(|other| fixture.cluster.memory_network().cut(host(fixture.follower), *other));
    sleep(Duration::from_secs(1)).await;
    fixture.revoke().await;
    sleep(Duration::from_secs(1)).await;
    let heal = async {
        sleep(Duration::from_millis(100)).await;
        others
            .iter()
            .for_each(|other| fixture.cluster.memory_network().repair(host(fixture.follower), *other));
    };
    let (old, new, ()) = tokio::join!(
        fixture.codes(fixture.follower, "shop", "old"),
        fixture.codes(fixture.follower, "shop", "new"),
        heal
    );
    assert_eq!((old, new), ([REFUSED; 3], [0; 3]));
    fixture.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_starts_without_a_leader_shows_its_status_and_no_message() {
    let mut fixture = Fixture::start(&[]).await;
    fixture.cluster.stop_replica(fixture.follower).await;
    fixture.revoke().await;
    fixture.cluster.stop_replica((fixture.leader + 2) % 3).await;
    fixture.cluster.stop_replica(fixture.leader).await;
    fixture.cluster.start_replica(fixture.follower).await;
    for password in ["old", "new"] {
        assert_eq!(fixture.codes(fixture.follower, "shop", password).await, [UNAVAILABLE; 3]);
    }
    for (password, code) in [("admin-secret", 0), ("wrong", REFUSED)] {
        let admin = fixture.cluster.signed_client(fixture.follower, "admin", password);
        assert_eq!(admin.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await.code, code);
    }
    fixture.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_had_caught_up_show_their_messages_without_a_leader() {
    let fixture = Fixture::start(&[]).await;
    (0..3).for_each(|number| fixture.cluster.memory_network().cut(host(number), host((number + 1) % 3)));
    sleep(Duration::from_secs(10)).await;
    for replica in 0..3 {
        let [sent, _, viewed] = fixture.codes(replica, "shop", "old").await;
        assert_eq!((sent, viewed), (UNAVAILABLE, 0), "n{replica}");
    }
    fixture.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leaders_keeps_no_user_waiting() {
    let fixture = Fixture::start(&[]).await;
    fixture.cluster.force_leader_change().await;
    let started = Instant::now();
    for replica in 0..3 {
        assert_eq!(try_send(&fixture.cluster.signed_client(replica, "shop", "old"), "orders").await.0, 0);
    }
    assert!(started.elapsed() < Duration::from_millis(200), "{:?}", started.elapsed());
    fixture.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_replica_to_turn_authentication_on_keeps_no_user_waiting() {
    let mut cluster = TestCluster::start(&AUTH_KEYS[2..]).await;
    let follower = (cluster.leader().await + 1) % 3;
    sleep(Duration::from_secs(3)).await;
    cluster.stop_replica(follower).await;
    cluster.set_config("authenticationEnabled", "true");
    cluster.start_replica(follower).await;
    let started = Instant::now();
    for (password, code) in [("admin-secret", 0), ("wrong", REFUSED)] {
        assert_eq!(try_send(&cluster.signed_client(follower, "admin", password), "orders").await.0, code);
    }
    assert!(started.elapsed() < Duration::from_millis(900), "{:?}", started.elapsed());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_admits_repairs_by_its_own_users_only_if_its_leader_cannot_serve_any() {
    let keys = [("mappedFileSizeCommitLog", "5246976"), ("cleanFileForciblyEnable", "false")];
    let mut fixture = Fixture::start(&keys).await;
    allow(&fixture.admin, "shop", "Cluster:DefaultCluster", "Update").await;
    sleep(Duration::from_secs(1)).await;
    fill_disk(&fixture.cluster, fixture.follower, 99);
    for _ in 0..17 {
        fixture.admin.send("bulk", 0, &"x".repeat(1_000_000), "").await;
    }
    fixture.revoke().await;
    sleep(Duration::from_secs(5)).await;
    let [former, wrong, admin] = [("shop", "old"), ("admin", "wrong"), ("admin", "admin-secret")]
        .map(|(user, password)| fixture.cluster.signed_client(fixture.follower, user, password));
    let delete = || RemotingCommand::request(RequestCode::DeleteExpiredCommitLog);
    assert_eq!(former.call(delete()).await.code, REFUSED);

    fixture.cluster.stop_replica(fixture.leader).await;
    // A restarted replica that becomes leader cannot commit without the full replica.
    let other = (fixture.leader + 2) % 3;
    fixture.cluster.stop_replica(other).await;
    fixture.cluster.start_replica(other).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(fixture.codes(fixture.follower, "shop", "old").await, [UNAVAILABLE; 3]);
    assert_eq!(wrong.call(delete()).await.code, REFUSED);
    let response = admin.call(delete()).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    admin
        .call(RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("fileReservedTime=1"))
        .await;
    assert_eq!(
        fixture.cluster.replica(fixture.follower).broker.parts().config.get().store.file_reserved.0,
        1
    );
    fixture.cluster.disk(fixture.follower).set_capacity(None);
    fixture.cluster.stop().await;
}
