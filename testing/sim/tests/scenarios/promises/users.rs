//! `docs/deploy/users.md`

use protocol::body::{AclInfo, Body, PolicyEntryInfo, PolicyInfo, UserInfo};
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::fixture::*;

everywhere!(sub_is_enough_to_start_on_an_old_topic in pair_pull);

/// Creates the user `shop` with the password `secret`. It has only `Sub`, on `Orders` and `billing`.
async fn create_subscriber(cluster: &TestCluster) {
    let user = UserInfo {
        username: "shop".to_owned(),
        user_type: Some("Normal".to_owned()),
        password: Some(Secret::new("secret")),
        ..UserInfo::default()
    };
    let request = RemotingCommand::request(RequestCode::AuthCreateUser).with_ext("username", "shop");
    cluster.call_leaders(request.with_body(user.encode())).await;

    let rule = |resource: String| PolicyEntryInfo {
        actions: vec!["Sub".to_owned()],
        decision: Some("Allow".to_owned()),
        resource: Some(resource),
        source_ips: None,
    };
    let entries = vec![rule(format!("Topic:{ORDERS}")), rule(format!("Group:{BILLING}"))];
    let policies = vec![PolicyInfo { entries, policy_type: None }];
    let acl = AclInfo { policies, subject: Some("User:shop".to_owned()) };
    cluster.call_leaders(RemotingCommand::request(RequestCode::AuthCreateAcl).with_body(acl.encode())).await;
    sleep_secs(1).await;
}

async fn sub_is_enough_to_start_on_an_old_topic(cell: MatrixCell) {
    let cluster = cell.start_with(&TestCluster::USERS).await;
    cluster.age_orders().await;
    create_subscriber(&cluster).await;
    cluster.start_consumer(ConsumerSpec { user: Some(("shop", "secret")), ..ConsumerSpec::ALL }).await;
    cluster.send("one two").await;
    cluster.expect(BILLING, "one two").await;
}
