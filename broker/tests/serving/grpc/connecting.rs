//! The gRPC ports, and what connected clients see when the broker stops.

use std::assert_matches;
use std::time::Duration;

use futures_util::stream;
use grpc::Client;
use grpc::messages::*;

use super::support::{GrpcTestClient, GrpcWorld, message};
use crate::support::stop;

#[tokio::test(start_paused = true)]
async fn a_taken_port_keeps_no_broker_from_starting_and_the_other_port_serves_as_well() {
    let world = GrpcWorld::new();
    let taken = world.host(1).bind("0.0.0.0:8081".parse().unwrap()).unwrap();
    let broker = world.start(1, &[]).await;
    assert_eq!(broker.grpc_addr(), None);
    world.create_topic(1, "T", "NORMAL", 1).await;
    let client = Client::connect(&world.host(20), "10.0.0.1:10911", "me").await.unwrap();
    GrpcTestClient(client).send(message("T", "hello", |_| {})).await;
    drop(taken);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_responds_to_a_consumer_that_waits_and_hurries() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, "T", "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    let waiting = tokio::spawn(async move { client.receive_with("T", Some(10_000), |_| {}).await.0 });
    let client = world.client(1, "p").await;
    let outgoing = stream::pending::<TelemetryCommand>();
    let mut telemetry = client.0.bidi_streaming::<_, TelemetryCommand>("Telemetry", outgoing).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let started = tokio::time::Instant::now();
    stop(broker).await;
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    assert_eq!(waiting.await.unwrap(), Code::MessageNotFound);
    let command = telemetry.next().await.unwrap().unwrap().command;
    assert_matches!(command, Some(telemetry_command::Command::ReconnectEndpointsCommand(_)));
    assert_eq!(telemetry.next().await.unwrap(), None);
}
