//! While a rolling restart turns authentication on or off, some replicas check users and others do not.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode, ResponseCode, own_fields};
use tokio::time::sleep;

use crate::auth::{KEYS, allow, create_user, sent_by};
use crate::support::send_request;
use crate::trio::Trio;

const REFUSED: i32 = ResponseCode::NoPermission as i32;

/// A group that checks nothing yet. Its user `shop` may send to `orders`.
async fn open_group() -> Trio {
    // The test's own requests for the status and for transfers are not signed.
    let codes =
        [RequestCode::RaftStatus, RequestCode::RaftTransferLeader].map(|code| code.number().to_string());
    let codes: &str = codes.join(",").leak();
    let unsigned = [("authenticationWhitelist", codes), ("authorizationWhitelist", codes)];
    let trio = Trio::start(&[&KEYS[2..], &unsigned].concat()).await;
    let admin = trio.client(trio.leader().await);
    create_user(&admin, "shop", "right").await;
    allow(&admin, "shop", "Topic:orders", "Pub").await;
    trio
}

async fn restart(trio: &mut Trio, replica: usize, checks: bool) {
    for key in ["authenticationEnabled", "authorizationEnabled"] {
        trio.set(key, if checks { "true" } else { "false" });
    }
    trio.stop_one(replica).await;
    trio.start_again(replica).await;
    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn the_right_password_always_sends_and_a_wrong_one_only_where_no_replica_on_its_way_checks() {
    let mut trio = open_group().await;
    let mut checks = [false; 3];
    for restarted in [0, 1, 2, 0, 1, 2] {
        checks[restarted] = !checks[restarted];
        restart(&mut trio, restarted, checks[restarted]).await;
        for leader in 0..3 {
            trio.hand_over_to(leader).await;
            for replica in 0..3 {
                let state = format!("{checks:?}, through n{replica} to n{leader}");
                let shop = trio.signed(replica, "shop", "right");
                assert_eq!(sent_by(&shop, "orders").await.0, 0, "{state}");
                let expected = if checks[replica] || checks[leader] { REFUSED } else { 0 };
                assert_eq!(sent_by(&shop, "payments").await.0, expected, "{state}");
                assert_eq!(sent_by(&trio.client(replica), "orders").await.0, expected, "{state}");
                for user in ["shop", "admin", "broker"] {
                    let guesser = trio.signed(replica, user, "wrong");
                    assert_eq!(sent_by(&guesser, "orders").await.0, expected, "{user}: {state}");
                }
            }
        }
    }
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_checks_nothing_lends_no_client_a_name() {
    let mut trio = open_group().await;
    restart(&mut trio, 0, true).await;
    trio.hand_over_to(0).await;
    let stranger = trio.client(1);
    for (field, value) in [
        ("Signature", ""),
        ("uncheckedSignature", ""),
        ("uncheckedSignature", r#"{"Request":{}}"#),
        (own_fields::BORN_HOST, "127.0.0.1:1"),
    ] {
        let named = send_request("orders", 0, "body", "").with_ext("AccessKey", "admin");
        assert_eq!(stranger.call(named.with_ext(field, value)).await.code, REFUSED, "{field}={value}");
    }
    let update = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("fileReservedTime=1");
    assert_ne!(stranger.call(update).await.code, 0);
    assert_ne!(trio.running(0).broker.parts().config.get().store.file_reserved.0, 1);
    // The follower adds this field too, so the leader has to restore the client's value.
    let marked = send_request("orders", 0, "body", "").with_ext(own_fields::BORN_HOST, "127.0.0.1:1");
    assert_eq!(trio.signed(1, "shop", "right").call(marked).await.code, 0);
    trio.stop().await;
}
