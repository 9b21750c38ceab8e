//! Administration of a Raft group: a change takes effect on every replica, and a tool may send it to each of them.

use std::time::Duration;

use protocol::body::{AclInfo, Body, PolicyEntryInfo, PolicyInfo, UserInfo};
use protocol::header::DeleteSubscriptionGroupRequestHeader;
use protocol::{RemotingCommand, RequestCode, Secret};

use crate::auth::{AUTH_KEYS, allow, create_user};
use crate::good_requests::{served_codes, valid_request};
use crate::group_version::{LATEST_VERSION, group_version};
use crate::support::{wait_until, wait_until_async};
use crate::test_cluster::{TestCluster, host};

async fn update(cluster: &TestCluster, number: usize, text: &'static str) -> (i32, String) {
    let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
    let response = cluster.client(number).call(request).await;
    (response.code, response.remark.unwrap_or_default())
}

fn reserved_hours(cluster: &TestCluster, number: usize) -> u64 {
    cluster.replica(number).broker.parts().config.get().store.file_reserved.duration().as_secs() / 3_600
}

#[tokio::test(start_paused = true)]
async fn a_changed_setting_reaches_a_replica_that_was_down_and_outlasts_restarts() {
    let mut cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    cluster.stop_replica(2).await;
    let (code, remark) = update(&cluster, 1, "fileReservedTime=720\nregionId=west").await;
    assert!(code == 0 && remark.contains("regionId: for this replica only"), "{remark}");
    assert_eq!((reserved_hours(&cluster, 0), reserved_hours(&cluster, 1)), (720, 720));
    assert_ne!(cluster.replica(0).broker.parts().config.get().broker.region_id, "west");
    cluster.start_replica(2).await;
    wait_until("it has the setting", || reserved_hours(&cluster, 2) == 720).await;
    for number in 0..3 {
        cluster.stop_replica(number).await;
    }
    cluster.start_replica(2).await;
    assert_eq!(reserved_hours(&cluster, 2), 720, "it needs no leader for that");
    let (code, remark) = update(&cluster, 2, "fileReservedTime=1").await;
    assert!(code != 0 && remark.contains("not on every replica"), "{remark}");
    cluster.start_replica(0).await;
    cluster.leader().await;
    assert_eq!(update(&cluster, 0, "fileReservedTime=720").await.0, 0);
    wait_until("it has the group's value again", || reserved_hours(&cluster, 2) == 720).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_a_longer_retention_deletes_nothing_before_it_has_caught_up() {
    let always = ("deleteWhen", "0;1;2;3;4;5;6;7;8;9;10;11;12;13;14;15;16;17;18;19;20;21;22;23");
    let keys = [("mappedFileSizeCommitLog", "5246976"), ("fileReservedTime", "1"), always];
    let mut cluster = TestCluster::start(&keys).await;
    cluster.transfer_leader_to(0).await;
    for _ in 0..12 {
        cluster.client(0).send("TopicA", 0, &"x".repeat(1 << 20), "").await;
    }
    let after_some_checks = async |cluster: &TestCluster| {
        tokio::time::sleep(Duration::from_secs(40)).await;
        (reserved_hours(cluster, 2), cluster.replica(2).broker.parts().store.min_offset("TopicA", 0) > 0)
    };
    assert_eq!(after_some_checks(&cluster).await, (1, false));
    (0..2).for_each(|other| cluster.memory_network().cut(host(other), host(2)));
    assert_eq!(update(&cluster, 0, "fileReservedTime=720").await.0, 0);
    tokio::time::sleep(Duration::from_secs(1)).await;
    (0..3).for_each(|number| cluster.set_clock_forward(number, 2 * 3_600_000));
    assert_eq!(after_some_checks(&cluster).await, (1, false), "while it is cut off");
    cluster.stop_replica(2).await;
    cluster.start_replica(2).await;
    assert_eq!(after_some_checks(&cluster).await, (1, false), "after a start without a leader");
    (0..2).for_each(|other| cluster.memory_network().repair(host(other), host(2)));
    assert_eq!(after_some_checks(&cluster).await, (720, false));
    assert_eq!(update(&cluster, 0, "fileReservedTime=1").await.0, 0);
    assert_eq!(after_some_checks(&cluster).await, (1, true), "the messages are old enough to expire");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_setting_is_changed_at_any_replica_while_the_leadership_is_transferred() {
    let cluster = TestCluster::start(&[]).await;
    wait_until_async("it has the latest version", async || {
        group_version(&cluster, 0).await == LATEST_VERSION
    })
    .await;
    let updates = async |number| {
        for _ in 0..10 {
            let (code, remark) = update(&cluster, number, "fileReservedTime=720").await;
            assert_eq!(code, 0, "{remark}");
        }
    };
    for next in [1, 2, 0] {
        tokio::join!(cluster.transfer_leader_to(next), updates(0), updates(1), updates(2));
    }
    cluster.stop().await;
}

/// A valid admin request. User and ACL requests refer to the user `u`.
fn admin_request(code: RequestCode, password: &str) -> RemotingCommand {
    let request = valid_request(code).with_ext("username", "u").with_ext("subject", "User:u");
    match code {
        RequestCode::AuthCreateUser | RequestCode::AuthUpdateUser => request
            .with_body(UserInfo { password: Some(Secret::new(password)), ..UserInfo::default() }.encode()),
        RequestCode::AuthCreateAcl | RequestCode::AuthUpdateAcl => {
            let entry = PolicyEntryInfo {
                resource: Some("Topic:T".to_owned()),
                actions: vec!["Pub".to_owned()],
                decision: Some("Allow".to_owned()),
                source_ips: None,
            };
            let policies = vec![PolicyInfo { entries: vec![entry], policy_type: None }];
            request.with_body(AclInfo { policies, subject: None }.encode())
        }
        _ => request,
    }
}

#[tokio::test(start_paused = true)]
async fn an_administrative_request_that_one_replica_accepts_succeeds_at_the_others_too() {
    let cluster = TestCluster::start(&[]).await;
    let rows = include_str!("../../src/request/table_tests.txt");
    let is_audited = |code: &RequestCode| {
        rows.lines().any(|row| row.starts_with(&format!("{code:?}:")) && row.ends_with("audited"))
    };
    let mut accepted = Vec::new();
    for code in served_codes().into_iter().filter(is_audited) {
        for before in
            [RequestCode::UpdateAndCreateTopic, RequestCode::AuthCreateUser, RequestCode::AuthCreateAcl]
        {
            assert_eq!(cluster.client(0).call(admin_request(before, "p")).await.code, 0, "{before:?}");
        }
        if cluster.client(0).call(admin_request(code, "p")).await.code != 0 {
            continue;
        }
        accepted.push(code);
        for number in [1, 2] {
            let response = cluster.client(number).call(admin_request(code, "p")).await;
            assert_eq!(response.code, 0, "{code:?}: {:?}", response.remark);
        }
    }
    let expected =
        [RequestCode::AuthDeleteAcl, RequestCode::AuthDeleteUser, RequestCode::DeleteTopicInBroker];
    assert!(expected.iter().all(|code| accepted.contains(code)), "{accepted:?}");
    let other = cluster.client(1).call(admin_request(RequestCode::AuthCreateUser, "another")).await;
    assert_ne!(other.code, 0, "a user with another password is no second copy");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_takes_away_the_access_of_its_signer_succeeds_at_every_replica() {
    // The test's own status requests are unsigned.
    let unsigned = [("authenticationWhitelist", "10101"), ("authorizationWhitelist", "10101")];
    let cluster = TestCluster::start(&[&AUTH_KEYS[..], &unsigned].concat()).await;
    let admin = cluster.signed_client(0, "admin", "admin-secret");
    let update = |info: UserInfo| admin_request(RequestCode::AuthUpdateUser, "").with_body(info.encode());
    for request in [
        admin_request(RequestCode::AuthUpdateUser, "another"),
        update(UserInfo { user_status: Some("disable".to_owned()), ..UserInfo::default() }),
        admin_request(RequestCode::AuthDeleteAcl, ""),
        admin_request(RequestCode::AuthDeleteUser, ""),
    ] {
        assert_eq!(admin.call(admin_request(RequestCode::AuthDeleteUser, "")).await.code, 0);
        create_user(&admin, "u", "p").await;
        allow(&admin, "u", "Cluster:*", "All").await;
        for number in 0..3 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let response = cluster.signed_client(number, "u", "p").call(request.clone()).await;
            assert_eq!(response.code, 0, "{} at {number}: {:?}", request.code, response.remark);
        }
        assert_ne!(cluster.signed_client(1, "u", "wrong").call(request).await.code, 0);
        let other = admin_request(RequestCode::AuthUpdateUser, "a third");
        assert_ne!(
            cluster.signed_client(2, "u", "p").call(other).await.code,
            0,
            "the former access allows nothing else"
        );
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_offset_that_arrives_after_the_deletion_of_its_group_is_dropped() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let (client, offsets) =
        (cluster.client(leader), &cluster.replica(leader).broker.parts().metadata.offsets);
    client.send("TopicA", 0, "a", "").await;
    client.register_consumer("c1", "G", "TopicA", "*").await;
    let delete = DeleteSubscriptionGroupRequestHeader { group_name: "G".into(), clean_offset: true };
    assert_eq!(client.call_with(RequestCode::DeleteSubscriptionGroup, &delete).await.code, 0);
    // Simulates a commit that passed its checks before the deletion.
    offsets.buffer("G", "TopicA", 0, 1);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!((offsets.get("G", "TopicA", 0), offsets.topics_of("G").len()), (None, 0));
    client.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(client.commit("G", "TopicA", 0, 1).await, 0);
    assert_eq!(offsets.get("G", "TopicA", 0), Some(1), "the next group of this name commits");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_list_of_topics_or_groups_is_deleted_unless_one_name_is_refused() {
    use RequestCode::{DeleteSubscriptionGroupList as Groups, DeleteTopicInBrokerList as Topics};
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let (client, parts) = (cluster.client(leader), cluster.replica(leader).broker.parts());
    let names = ["A", "B", "Kept"];
    for name in names {
        client.send(name, 0, "a", "").await;
    }
    for name in names {
        client.register_consumer("c1", name, "Kept", "*").await;
        assert_eq!(client.commit(name, "Kept", 0, 1).await, 0);
    }
    let follower = cluster.client((leader + 1) % 3);
    for (request, body, code, left) in [
        (Topics, r#"{"topicList":[]}"#, 29, (3, 3)),
        (Topics, r#"{"topicList":["A","TBW102"]}"#, 29, (3, 3)),
        (Groups, r#"{"groupNameList":["A"," "]}"#, 29, (3, 3)),
        (Topics, r#"{"topicList":["A","B","A","Missing"]}"#, 0, (1, 3)),
        (Groups, r#"{"groupNameList":["A","B"],"cleanOffset":true}"#, 0, (1, 1)),
    ] {
        assert_eq!(
            follower.call(RemotingCommand::request(request).with_body(body)).await.code,
            code,
            "{body}"
        );
        let topics = names.iter().filter_map(|name| parts.metadata.topics.get(name)).count();
        assert_eq!(
            (topics, names.iter().filter_map(|name| parts.metadata.groups.get(name)).count()),
            left,
            "{body}"
        );
    }
    assert_eq!(names.map(|group| parts.metadata.offsets.get(group, "Kept", 0)), [None, None, Some(1)]);
    cluster.stop().await;
}
