//! A rolling restart that turns authentication on or off, during which only some replicas authenticate.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use tokio::time::sleep;

use crate::auth::{AUTH_KEYS, allow, create_user, try_send};
use crate::support::send_request;
use crate::test_cluster::TestCluster;

const REFUSED: i32 = ResponseCode::NoPermission as i32;

/// Starts a Raft group with authentication off. User `shop` may send to `orders`.
async fn open_group() -> TestCluster {
    // The test's own status and leadership transfer requests are unsigned.
    let codes =
        [RequestCode::RaftStatus, RequestCode::RaftTransferLeader].map(|code| code.number().to_string());
    let codes: &str = codes.join(",").leak();
    let unsigned = [("authenticationWhitelist", codes), ("authorizationWhitelist", codes)];
    let cluster = TestCluster::start(&[&AUTH_KEYS[2..], &unsigned].concat()).await;
    let admin = cluster.client(cluster.leader().await);
    create_user(&admin, "shop", "right").await;
    allow(&admin, "shop", "Topic:orders", "Pub").await;
    cluster
}

async fn restart(cluster: &mut TestCluster, replica: usize, checks: bool) {
    for key in ["authenticationEnabled", "authorizationEnabled"] {
        cluster.set_config(key, if checks { "true" } else { "false" });
    }
    cluster.stop_replica(replica).await;
    cluster.start_replica(replica).await;
    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn the_right_password_always_sends_and_a_wrong_one_only_where_no_replica_on_the_path_checks() {
    let mut cluster = open_group().await;
    let mut checks = [false; 3];
    for restarted in [0, 1, 2, 0, 1, 2] {
        checks[restarted] = !checks[restarted];
        restart(&mut cluster, restarted, checks[restarted]).await;
        for leader in 0..3 {
            cluster.transfer_leader_to(leader).await;
            for replica in 0..3 {
                let state = format!("{checks:?}, through n{replica} to n{leader}");
                let shop = cluster.signed_client(replica, "shop", "right");
                assert_eq!(try_send(&shop, "orders").await.0, 0, "{state}");
                let expected = if checks[replica] || checks[leader] { REFUSED } else { 0 };
                assert_eq!(try_send(&shop, "payments").await.0, expected, "{state}");
                assert_eq!(try_send(&cluster.client(replica), "orders").await.0, expected, "{state}");
                for user in ["shop", "admin", "broker"] {
                    let guesser = cluster.signed_client(replica, user, "wrong");
                    assert_eq!(try_send(&guesser, "orders").await.0, expected, "{user}: {state}");
                }
            }
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_checks_nothing_lends_no_client_a_name() {
    let mut cluster = open_group().await;
    restart(&mut cluster, 0, true).await;
    cluster.transfer_leader_to(0).await;
    let outsider = cluster.client(1);
    for (field, value) in [
        ("Signature", ""),
        ("uncheckedSignature", ""),
        ("uncheckedSignature", r#"{"Request":{}}"#),
        (trireme_fields::BORN_HOST, "127.0.0.1:1"),
    ] {
        let named = send_request("orders", 0, "body", "").with_ext("AccessKey", "admin");
        assert_eq!(outsider.call(named.with_ext(field, value)).await.code, REFUSED, "{field}={value}");
    }
    let update = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("fileReservedTime=1");
    assert_ne!(outsider.call(update).await.code, 0);
    assert_ne!(cluster.replica(0).broker.parts().config.get().store.file_reserved.0, 1);
    // The follower adds this field too, so the leader has to restore the client's value.
    let marked = send_request("orders", 0, "body", "").with_ext(trireme_fields::BORN_HOST, "127.0.0.1:1");
    assert_eq!(cluster.signed_client(1, "shop", "right").call(marked).await.code, 0);
    cluster.stop().await;
}
