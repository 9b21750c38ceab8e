//! gRPC on a Raft group: every replica serves every call, and a receipt handle survives a failover.

use grpc::messages::*;
use protocol::body::{Body, ConsumerConnection};
use protocol::header::{GetConsumerConnectionListRequestHeader, GetConsumerRunningInfoRequestHeader};
use protocol::{RemotingCommand, RequestCode};

use super::sending::{end_request, send_half};
use super::support::{GROUP, GrpcTestClient, GrpcWorld, bodies, code, message, sleep_secs};
use super::telemetry::{next_command, open_telemetry};

#[tokio::test(start_paused = true)]
async fn every_replica_serves_every_call_also_after_the_leaders_death() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 2).await;
    world.create_topic(leader, "Deals", "TRANSACTION", 2).await;
    let [one, other] = [1, 2].map(|step| (leader - 1 + step) % 3 + 1);
    let (sender, receiver) = (world.client(one, "p").await, world.client(other, "c").await);
    for body in ["acknowledged", "open"] {
        sender.send(message("T", body, |_| {})).await;
    }
    let deal = send_half(&sender, "deal").await;
    let mut received = receiver.receive("T", 60_000).await;
    received.sort_by(|one, other| one.body.cmp(&other.body));
    assert_eq!(bodies(&received), ["acknowledged", "open"]);
    // A consumer group's first delivery reaches the log within 200 ms.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    // The handles came through one follower, and the other accepts them after the leader has died.
    world.kill(leader);
    world.leader(&[one, other]).await;
    assert_eq!(sender.ack("T", &received[0]).await, Code::Ok);
    assert_eq!(sender.change_invisible("T", &received[1], 0).await, Code::Ok);
    let ended: EndTransactionResponse =
        receiver.call("EndTransaction", &end_request(&deal, TransactionResolution::Commit)).await;
    assert_eq!(code(&ended.status), Code::Ok);
    assert_eq!(bodies(&sender.receive("T", 60_000).await), ["open"]);
    assert_eq!(bodies(&sender.receive("Deals", 60_000).await), ["deal"]);
    sender.send(message("T", "new", |_| {})).await;
    assert_eq!(bodies(&receiver.receive("T", 60_000).await), ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_does_not_have_an_ordered_group_yet_keeps_its_order() {
    let world = GrpcWorld::new();
    let (leader, replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "FIFO", 1).await;
    let follower = leader % 3 + 1;
    let client = world.client(follower, "c").await;
    for body in ["first", "second"] {
        client.send(message("T", body, |system| system.message_group = Some("g".to_owned()))).await;
    }
    world.create_group(leader, |group| group.consume_message_orderly = true).await;
    assert!(
        replicas[usize::from(follower) - 1].parts().metadata.groups.get(GROUP).is_none(),
        "it is on its way"
    );
    let receive = async || client.receive_with("T", Some(30_000), |request| request.batch_size = 1).await.1;
    let subscription = Subscription { group: Some(Resource::named(GROUP)), ..Subscription::default() };
    let settle = async {
        next_command(&mut open_telemetry(&client, settings::PubSub::Subscription(subscription)).await).await
    };
    let (one, other, settled) = tokio::join!(receive(), receive(), settle);
    assert_eq!(bodies(&[one, other].concat()), ["first"]);
    let telemetry_command::Command::Settings(settings) = settled else { panic!("{settled:?}") };
    let Some(settings::PubSub::Subscription(subscription)) = settings.pub_sub else { panic!("{settings:?}") };
    assert_eq!(subscription.fifo, Some(true));
}

#[tokio::test(start_paused = true)]
async fn a_send_waits_for_the_next_leader() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let follower = leader % 3 + 1;
    let client = world.client(follower, "p").await;
    client.send(message("T", "before", |_| {})).await;
    world.kill(leader);
    let sent = client.try_send(message("T", "during", |_| {})).await;
    assert_eq!(code(&sent.status), Code::Ok, "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn an_inherited_delivery_keeps_its_invisible_time_and_its_handle() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let others = [1, 2].map(|step| (leader - 1 + step) % 3 + 1);
    let slow = world.client(leader, "slow").await;
    for body in ["one", "two"] {
        slow.send(message("T", body, |_| {})).await;
    }
    let (_, held) = slow.receive_with("T", None, |_| {}).await;
    assert_eq!(bodies(&held), ["one", "two"]);
    sleep_secs(5).await;
    world.kill(leader);
    world.leader(&others).await;
    let (slow, contender) = (world.client(others[0], "slow").await, world.client(others[1], "rival").await);
    // Most of the one-minute invisible time that the dead leader set.
    for _ in 0..2 {
        assert_eq!(slow.heartbeat(ClientType::PushConsumer).await, Code::Ok);
        sleep_secs(15).await;
        assert_eq!(contender.receive("T", 10_000).await.len(), 0);
    }
    assert_eq!(slow.ack("T", &held[0]).await, Code::Ok);
    let elsewhere = world.client(others[1], "slow").await;
    assert_eq!(elsewhere.change_invisible("T", &held[1], 25_000).await, Code::Ok);
    sleep_secs(26).await;
    assert_eq!(bodies(&contender.receive("T", 10_000).await), ["two"]);
}

#[tokio::test(start_paused = true)]
async fn every_replica_lists_the_clients_of_all() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let mut clients = Vec::new();
    for number in 1..=3 {
        let client = world.client(number, &format!("client-{number}")).await;
        assert_eq!(client.heartbeat(ClientType::PushConsumer).await, Code::Ok);
        clients.push(client);
    }
    // Each replica announces its client address to the group once a second.
    sleep_secs(3).await;
    let header = GetConsumerConnectionListRequestHeader { consumer_group: GROUP.into() };
    let list = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
    for replica in 1..=3 {
        let response = world.call_remoting(replica, list.clone()).await.unwrap();
        let body = ConsumerConnection::decode(&response.body).unwrap();
        let mut ids: Vec<_> = body.connection_set.into_iter().map(|client| client.client_id).collect();
        ids.sort();
        assert_eq!(ids, ["client-1", "client-2", "client-3"]);
        for client_id in ids {
            let header = GetConsumerRunningInfoRequestHeader {
                consumer_group: GROUP.into(),
                client_id: client_id.as_str().into(),
                ..Default::default()
            };
            let info = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
            let response = world.call_remoting(replica, info).await.unwrap();
            assert_eq!(response.code, 0, "{client_id} through {replica}: {:?}", response.remark);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_takes_an_equal_id_for_a_retry_only_from_clients_that_never_reuse_one() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    let others = [1, 2].map(|step| (leader - 1 + step) % 3 + 1);
    let languages = ["JAVA", "GO", "DOTNET", "CPP", "PYTHON", "RUST", "HTTP"];
    let send = async |language: &str| {
        let client = world.client(others[0], language).await.0.with_header("x-mq-language", language);
        GrpcTestClient(client).send(message("T", language, |_| {})).await.offset
    };
    for language in languages {
        send(language).await;
    }
    world.kill(leader);
    world.leader(&others).await;
    let mut offsets = Vec::new();
    for language in languages {
        offsets.push(send(language).await);
    }
    assert_eq!(offsets, [0, 1, 2, 7, 8, 9, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_that_meets_a_leadership_transfer_is_stored_once() {
    let world = GrpcWorld::new();
    let (mut leader, replicas) = world.start_group(&[]).await;
    world.create_topic(leader, "T", "NORMAL", 1).await;
    for delay_ms in 0..10 {
        let client = world.client(leader, "c").await;
        client.send(message("T", &delay_ms.to_string(), |_| {})).await;
        let request = ForwardMessageToDeadLetterQueueRequest {
            group: Some(Resource::named(GROUP)),
            topic: Some(Resource::named("T")),
            receipt_handle: client.receive("T", 60_000).await.remove(0).handle,
            ..ForwardMessageToDeadLetterQueueRequest::default()
        };
        let next = leader % 3 + 1;
        let forward = async {
            tokio::time::sleep(std::time::Duration::from_millis(delay_ms)).await;
            client.call("ForwardMessageToDeadLetterQueue", &request).await
        };
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{next}"));
        let (response, _): (ForwardMessageToDeadLetterQueueResponse, _) =
            tokio::join!(forward, world.call_remoting(leader, transfer));
        assert_eq!(code(&response.status), Code::Ok);
        leader = world.leader(&[next]).await;
        let store = &replicas[usize::from(leader - 1)].parts().store;
        assert_eq!(store.max_offset(&format!("%DLQ%{GROUP}"), 0), delay_ms + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_forwards_of_one_delivery_store_one_dead_letter() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let (leader, replicas) = world.start_group(&[]).await;
        world.create_topic(leader, "T", "NORMAL", 1).await;
        world.create_group(leader, |group| group.consume_message_orderly = is_ordered).await;
        let client = world.client(leader, "c").await;
        for body in ["a", "b"] {
            client.send(message("T", body, |_| {})).await;
        }
        let received = client.receive("T", 60_000).await;
        let forward = async |number: usize| {
            let request = ForwardMessageToDeadLetterQueueRequest {
                group: Some(Resource::named(GROUP)),
                topic: Some(Resource::named("T")),
                receipt_handle: received[number].handle.clone(),
                ..ForwardMessageToDeadLetterQueueRequest::default()
            };
            let response: ForwardMessageToDeadLetterQueueResponse =
                client.call("ForwardMessageToDeadLetterQueue", &request).await;
            code(&response.status)
        };
        assert_eq!(futures_util::future::join_all([0, 0, 1, 0, 1].map(forward)).await, [Code::Ok; 5]);
        let store = &replicas[usize::from(leader - 1)].parts().store;
        assert_eq!(store.max_offset(&format!("%DLQ%{GROUP}"), 0), 2);
    }
}
