//! With authentication on, only a slave or replica that knows a password can replicate the log.

use std::net::IpAddr;
use std::time::Duration;

use broker::Broker;
use diagnostics::{Diagnostics, RefusalKind};
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::auth::{AUTH_KEYS, create_user};
use crate::simulated::{CLIENT, MASTER, SimWorld};
use crate::slave_metadata::start_real_master as start_on;
use crate::support::{Client, stop, wait_until};
use crate::test_cluster::{SLOW_HEARTBEATS, TestCluster};

pub const CREDENTIALS_KEY: &str = AUTH_KEYS[3].0;
pub const RIGHT_CREDENTIALS: &str = AUTH_KEYS[3].1;
pub const WRONG_CREDENTIALS: &str = r#"{"accessKey":"broker","secretKey":"guess"}"#;
/// Longer than any peer timeout.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// An unstarted Raft group with authentication, which exempts the test helpers' requests.
fn secured_group() -> TestCluster {
    let codes = [RequestCode::RaftStatus, RequestCode::RaftTransferLeader];
    let codes: &str = codes.map(|code| code.number().to_string()).join(",").leak();
    TestCluster::unstarted(&[AUTH_KEYS[0], AUTH_KEYS[2], AUTH_KEYS[3], ("authenticationWhitelist", codes)])
}

async fn restart(cluster: &mut TestCluster, number: usize) {
    cluster.stop_replica(number).await;
    cluster.start_replica(number).await;
}

/// Whether a message that is sent now reaches this replica.
async fn is_replicated_to(cluster: &TestCluster, number: usize) -> bool {
    sleep(SETTLE_TIME).await;
    let sent =
        cluster.signed_client(cluster.leader().await, "admin", "admin-secret").send("T", 0, "body", "").await;
    sleep(SETTLE_TIME).await;
    cluster.replica(number).broker.parts().store.max_offset("T", 0) as i64 > sent.offset
}

/// The reasons for which a broker has refused peers, as the doctor gets them.
pub async fn refused_peers(admin: &Client) -> String {
    let response = admin.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    let report: Diagnostics = serde_json::from_slice(&response.body).unwrap();
    let refusals = report.refusals.into_iter().chain(report.other_refusals);
    refusals.filter(|item| item.kind == RefusalKind::Peer).map(|item| item.reason).collect()
}

#[tokio::test(start_paused = true)]
async fn a_new_group_forms_without_an_unauthenticated_peer_and_takes_in_the_replica_that_replaces_it() {
    let mut cluster = secured_group();
    cluster.start_replica(0).await;
    cluster.start_replica(1).await;
    cluster.set_config("authenticationEnabled", "false");
    for credentials in ["", WRONG_CREDENTIALS] {
        cluster.set_config(CREDENTIALS_KEY, credentials);
        cluster.start_replica(2).await;
        assert!(!is_replicated_to(&cluster, 2).await);
        assert_eq!(cluster.replica(2).broker.parts().store.commit_log_max(), 0);
        cluster.stop_replica(2).await;
    }
    let reasons =
        refused_peers(&cluster.signed_client(cluster.leader().await, "admin", "admin-secret")).await;
    assert!(reasons.contains("n2") && reasons.contains(CREDENTIALS_KEY), "{reasons}");
    cluster.set_config(CREDENTIALS_KEY, RIGHT_CREDENTIALS);
    cluster.start_replica(2).await;
    assert!(is_replicated_to(&cluster, 2).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn empty_replicas_with_a_wrong_password_bootstrap_no_second_group() {
    let mut cluster = secured_group().start_all().await;
    assert!(is_replicated_to(&cluster, 0).await);
    cluster.set_config(CREDENTIALS_KEY, WRONG_CREDENTIALS);
    for number in [1, 2] {
        cluster.stop_replica(number).await;
        cluster.wipe_disk(number);
    }
    for number in [1, 2] {
        cluster.start_replica(number).await;
    }
    sleep(SETTLE_TIME).await;
    for number in [1, 2] {
        let response = cluster.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        assert_eq!(RaftStatusBody::decode(&response.body).unwrap().peers.len(), 0);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_gets_the_log_only_while_it_has_the_password_also_after_it_was_emptied() {
    let mut cluster = secured_group().start_all().await;
    assert!(is_replicated_to(&cluster, 2).await);
    cluster.transfer_leader_to(0).await;
    cluster.stop_replica(2).await;
    cluster.wipe_disk(2);
    for credentials in [WRONG_CREDENTIALS, RIGHT_CREDENTIALS, WRONG_CREDENTIALS] {
        cluster.set_config(CREDENTIALS_KEY, credentials);
        cluster.start_replica(2).await;
        assert_eq!(is_replicated_to(&cluster, 2).await, credentials == RIGHT_CREDENTIALS);
        cluster.stop_replica(2).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_follow_each_other_through_every_step_that_turns_users_on_or_replaces_the_password() {
    let mut cluster = secured_group();
    SLOW_HEARTBEATS.into_iter().for_each(|(key, value)| cluster.set_config(key, value));
    cluster.set_config("authenticationEnabled", "false");
    cluster.set_config(CREDENTIALS_KEY, "");
    let mut cluster = cluster.start_all().await;
    for (key, value) in [
        (CREDENTIALS_KEY, RIGHT_CREDENTIALS),
        ("authenticationEnabled", "true"),
        (CREDENTIALS_KEY, r#"{"accessKey":"broker","secretKey":"broker-secret","otherSecretKey":"next"}"#),
        (CREDENTIALS_KEY, r#"{"accessKey":"broker","secretKey":"next","otherSecretKey":"broker-secret"}"#),
        (CREDENTIALS_KEY, r#"{"accessKey":"broker","secretKey":"next"}"#),
    ] {
        cluster.set_config(key, value);
        for number in 0..3 {
            restart(&mut cluster, number).await;
            assert!(is_replicated_to(&cluster, number).await, "n{number} with {value}");
        }
    }
    cluster.stop().await;
}

async fn master_with_a_message(world: &SimWorld, extra: &[(&str, &str)]) -> Broker {
    let master = world.start(&[&AUTH_KEYS[..], extra].concat()).await;
    world.signed_client("admin", "admin-secret").send("T", 0, "body", "").await;
    master
}

/// Whether a slave that speaks only RocketMQ's HA protocol receives data within `time_limit`.
async fn is_served(world: &SimWorld, host: IpAddr, time_limit: Duration) -> bool {
    let stream = world.host(host).connect(&format!("{MASTER}:10912")).await.unwrap();
    let (mut reading, mut writing) = stream.into_split();
    writing.write_u64(0).await.unwrap();
    matches!(timeout(time_limit, reading.read_u64()).await, Ok(Ok(_)))
}

#[tokio::test(start_paused = true)]
async fn a_slave_proves_its_password_without_a_name_server_and_opens_nothing_for_its_host() {
    let world = SimWorld::new();
    let master = master_with_a_message(&world, &[]).await;
    let admin = world.signed_client("admin", "admin-secret");
    create_user(&admin, "shop", "shop-secret").await;
    for (host, credentials, copies) in [
        ("10.0.0.5", "", false),
        ("10.0.0.6", WRONG_CREDENTIALS, false),
        ("10.0.0.7", r#"{"accessKey":"shop","secretKey":"shop-secret"}"#, false),
        ("10.0.0.8", r#"{"accessKey":"admin","secretKey":"admin-secret"}"#, true),
        ("10.0.0.9", RIGHT_CREDENTIALS, true),
    ] {
        let keys = [
            ("brokerRole", "SLAVE"),
            ("brokerId", "1"),
            ("haMasterAddress", "10.0.0.1:10912"),
            (CREDENTIALS_KEY, credentials),
        ];
        let (slave, _) = start_on(&world, host, &keys).await;
        sleep(SETTLE_TIME).await;
        assert_eq!(slave.parts().store.commit_log_max() > 0, copies, "{credentials}");
        assert!(copies || refused_peers(&admin).await.contains("a slave"));
        assert!(!is_served(&world, host.parse().unwrap(), SETTLE_TIME).await);
        stop(slave).await;
    }
    stop(master).await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_of_rocketmq_is_served_while_it_signs_and_at_once_after_the_masters_restart() {
    const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
    let world = SimWorld::new();
    let master = master_with_a_message(&world, &[("haTrustedSlaves", "10.0.1.0/24")]).await;
    assert!(is_served(&world, [10, 0, 1, 7].into(), SHORT_TIMEOUT).await);
    create_user(&world.signed_client("admin", "admin-secret"), "shop", "shop-secret").await;
    let fetch = || RemotingCommand::request(RequestCode::GetAllDelayOffset);
    world.signed_client("shop", "shop-secret").call(fetch()).await;
    world.signed_client("broker", "guess").call(fetch()).await;
    assert!(!is_served(&world, CLIENT, SETTLE_TIME).await);

    let signs_later = async {
        sleep(Duration::from_secs(10)).await;
        world.signed_client("broker", "broker-secret").call(fetch()).await
    };
    assert!(tokio::join!(is_served(&world, CLIENT, SETTLE_TIME), signs_later).0);
    wait_until("the host is saved", || world.disk.exists("/store/slave_hosts".as_ref())).await;
    stop(master).await;
    let master = world.start(&AUTH_KEYS).await;
    assert!(is_served(&world, CLIENT, SHORT_TIMEOUT).await);
    sleep(Duration::from_secs(302)).await;
    assert!(!is_served(&world, CLIENT, SETTLE_TIME).await);
    stop(master).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_tools_send_too_admits_a_host_only_if_the_tools_have_another_user() {
    for (tools_user, is_admitted) in
        [(AUTH_KEYS[2].1, true), (r#"{"username":"broker","password":"broker-secret"}"#, false)]
    {
        let world = SimWorld::new();
        let master = world.start(&[AUTH_KEYS[0], AUTH_KEYS[3], (AUTH_KEYS[2].0, tools_user)]).await;
        let client = world.signed_client("broker", "broker-secret");
        client.send("T", 0, "body", "").await;
        client.call(RemotingCommand::request(RequestCode::ViewMessageById).with_ext("offset", "0")).await;
        assert_eq!(is_served(&world, CLIENT, SETTLE_TIME).await, is_admitted, "{tools_user}");
        stop(master).await;
    }
}
