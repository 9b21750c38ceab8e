//! An endpoint without users serves only its own machine.

use broker::Broker;
use grpc::Client;
use grpc::messages::Code;

use super::cluster::{PROXY, start_cluster, start_proxy};
use super::support::{CLIENT, GrpcTestClient, GrpcWorld, address, code, message};

const LOCAL_ONLY: (&str, &str) = ("openToAll", "false");

/// Checks that a client on the server's machine is served, and that one on another machine learns why it is not.
async fn assert_serves_only_its_machine(world: &GrpcWorld, server: u8, port: u16) {
    let server_address = format!("{}:{port}", address(server));
    let send_from = async |machine| {
        let client = Client::connect(&world.host(machine), &server_address, "shop").await.unwrap();
        GrpcTestClient(client).try_send(message("Missing", "order", |_| {})).await.status
    };
    assert_eq!(code(&send_from(server).await), Code::TopicNotFound);
    let refusal = send_from(CLIENT).await;
    assert_eq!(code(&refusal), Code::Forbidden);
    assert!(refusal.unwrap().message.contains("openToAll=true"));
}

#[tokio::test(start_paused = true)]
async fn a_broker_refuses_other_machines_on_each_port() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[LOCAL_ONLY]).await;
    for port in [8081, 10911, 10909] {
        assert_serves_only_its_machine(&world, 1, port).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_proxy_refuses_other_machines_although_its_brokers_are_open() {
    let world = GrpcWorld::new();
    let _cluster = start_cluster(&world, 1, "T", "NORMAL").await;
    let _proxy = start_proxy(&world, &[LOCAL_ONLY]);
    assert_serves_only_its_machine(&world, PROXY, 8081).await;
}

#[tokio::test(start_paused = true)]
async fn the_port_of_an_open_broker_does_not_lead_to_a_closed_one_of_its_process() {
    let world = GrpcWorld::new();
    let second = [LOCAL_ONLY, ("brokerName", "broker-b"), ("listenPort", "10921")];
    let _brokers =
        Broker::start_all(vec![world.start_params(1, &[]), world.start_params(1, &second)]).await.unwrap();
    assert_serves_only_its_machine(&world, 1, 10911).await;
}
