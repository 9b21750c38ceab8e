//! The server and the client over a network in memory.

use std::assert_matches;
use std::time::Duration;

use futures_util::stream;
use grpc::messages::*;
use grpc::{Client, GrpcError, RequestLimits, Server};
use net::Network;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn start(limits: RequestLimits) -> (Server, Client, Network) {
    let (server, network) = crate::support::serve(limits);
    let client = Client::connect(&network, &server.local_addr().to_string(), "me").await.unwrap();
    (server, client, network)
}

fn message(bytes: usize) -> SendMessageRequest {
    SendMessageRequest { messages: vec![Message { body: vec![1; bytes].into(), ..Message::default() }] }
}

#[tokio::test(start_paused = true)]
async fn calls_of_one_connection_complete_out_of_order() {
    let (server, client, _network) = start(RequestLimits::default()).await;
    let heartbeat = |ms: u32| {
        let request = HeartbeatRequest { group: Some(Resource::named(ms.to_string())), client_type: 1 };
        let client = client.clone();
        async move { client.call::<HeartbeatResponse>("Heartbeat", &request).await.unwrap() }
    };
    let (slow, quick) = (heartbeat(5_000), heartbeat(10));
    tokio::pin!(slow);
    tokio::select! {
        biased;
        _ = &mut slow => panic!("the first call takes longer"),
        response = quick => assert_eq!(response.status.unwrap().message, "me"),
    }
    assert!(slow.await.status.unwrap().is_ok());
    assert_eq!(server.connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_long_message_arrives_whole_and_one_beyond_the_limit_is_refused_in_the_response() {
    let (_server, client, _network) =
        start(RequestLimits { message_bytes_max: 5 << 20, ..RequestLimits::default() }).await;
    let sent: SendMessageResponse = client.call("SendMessage", &message(4 << 20)).await.unwrap();
    assert_eq!(sent.entries[0].offset, 4 << 20);
    let refused: SendMessageResponse = client.call("SendMessage", &message(5 << 20)).await.unwrap();
    assert_eq!(refused.status.unwrap().code, Code::PayloadTooLarge as i32);
    let many = ReceiveMessageRequest { batch_size: 32, ..ReceiveMessageRequest::default() };
    let received = client.server_streaming("ReceiveMessage", &many).await.unwrap();
    let received: Vec<ReceiveMessageResponse> = received.collect_all().await.unwrap();
    assert_eq!(received.len(), 32);
}

#[tokio::test(start_paused = true)]
async fn requests_of_all_clients_together_have_a_limit_and_their_memory_comes_back() {
    let (_server, client, _network) =
        start(RequestLimits { memory_bytes_max: 2 << 20, ..RequestLimits::default() }).await;
    for _ in 0..3 {
        let refused: SendMessageResponse = client.call("SendMessage", &message(2 << 20)).await.unwrap();
        assert_eq!(refused.status.unwrap().code, Code::TooManyRequests as i32);
        let sent: SendMessageResponse = client.call("SendMessage", &message(900 << 10)).await.unwrap();
        assert!(sent.status.unwrap().is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_method_and_a_refused_stream_end_with_a_status_of_grpc() {
    let (_server, client, _network) = start(RequestLimits::default()).await;
    let unknown = client.call::<HeartbeatResponse>("Invent", &HeartbeatRequest::default()).await;
    assert_matches!(unknown, Err(GrpcError::Refused { status: 12, .. }));
    let good = TelemetryCommand { status: Some(Status::ok()), command: None };
    let commands = stream::iter([good.clone(), TelemetryCommand::default(), good.clone()]);
    let mut responses = client.bidi_streaming::<_, TelemetryCommand>("Telemetry", commands).await.unwrap();
    assert_eq!(responses.next().await.unwrap(), Some(good));
    assert_matches!(responses.next().await, Err(GrpcError::Refused { status: 3, .. }));
}

#[tokio::test(start_paused = true)]
async fn a_stop_completes_calls_in_flight_and_accepts_no_new_ones() {
    let (server, client, network) = start(RequestLimits::default()).await;
    let address = server.local_addr().to_string();
    let request = HeartbeatRequest { group: Some(Resource::named("2000")), client_type: 1 };
    let in_flight = async { client.call::<HeartbeatResponse>("Heartbeat", &request).await };
    let stopped = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        server.stop().await;
    };
    let (response, ()) = tokio::join!(in_flight, stopped);
    assert!(response.unwrap().status.unwrap().is_ok());
    assert!(client.call::<HeartbeatResponse>("Heartbeat", &request).await.is_err());
    assert!(network.connect(&address).await.is_err());
}

/// The calls of a client on gRPC's C core that knows two addresses, as it writes them. Source: RocketMQ's client for Python 5.1.2.
#[tokio::test(start_paused = true)]
async fn a_client_may_call_the_host_whatever_it_likes() {
    let (server, _client, network) = start(RequestLimits::default()).await;
    for host in ["10.0.0.1:8081,10.0.0.2:8081", "[::1]:8081,[::2]:8081", "%2Frun%2Fmq.sock"] {
        let (path, kind) = ("/apache.rocketmq.v2.MessagingService/Heartbeat", "application/grpc");
        let mut headers = vec![0x83, 0x86];
        for (name, value) in [(":path", path), (":authority", host), ("content-type", kind)] {
            headers.extend([&[0x40, name.len() as u8], name.as_bytes(), &[value.len() as u8]].concat());
            headers.extend(value.as_bytes());
        }
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        // Headers, then an empty message, which ends the request.
        bytes.extend([&[0, 0, headers.len() as u8, 1, 4, 0, 0, 0, 1], &*headers].concat());
        bytes.extend(b"\0\0\x05\0\x01\0\0\0\x01\0\0\0\0\0");
        let stream = network.connect(&server.local_addr().to_string()).await.unwrap();
        let (mut reader, mut writer) = stream.into_split();
        writer.write_all(&bytes).await.unwrap();
        // The first frame of the call: its headers, and not its reset.
        let kind = loop {
            let mut header = [0; 9];
            reader.read_exact(&mut header).await.unwrap();
            let [a, b, c, kind, _, _, _, _, stream] = header;
            if stream == 1 {
                break kind;
            }
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            reader.read_exact(&mut payload).await.unwrap();
        };
        assert_eq!(kind, 1, "{host}");
    }
}
