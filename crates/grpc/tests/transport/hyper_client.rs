//! The server against hyper's HTTP/2 client: many calls, small windows, large messages, and cancellations.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use grpc::messages::*;
use grpc::{Client, RequestLimits};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use net::Network;

/// Connects with these windows.
async fn connect(network: &Network, address: &str, window: u32) -> SendRequest<Full<Bytes>> {
    let (reader, writer) = network.connect(address).await.unwrap().into_split();
    let handshake = Builder::new(TokioExecutor::new())
        .initial_stream_window_size(window)
        .initial_connection_window_size(window.max(65_535) * 2)
        .handshake(TokioIo::new(tokio::io::join(reader, writer)))
        .await;
    let (sender, connection) = handshake.unwrap();
    tokio::spawn(connection);
    sender
}

fn request(method: &str, message: &impl prost::Message) -> Request<Full<Bytes>> {
    let message = message.encode_to_vec();
    let body = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    Request::post(format!("http://server/apache.rocketmq.v2.MessagingService/{method}"))
        .header("content-type", "application/grpc")
        .header("x-mq-client-id", "me")
        .body(Full::new(body.into()))
        .unwrap()
}

/// The messages of a response.
async fn read_messages<M: prost::Message + Default>(
    mut sender: SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Vec<M> {
    let response = sender.send_request(request).await.unwrap();
    let collected = response.into_body().collect().await.unwrap();
    assert_eq!(collected.trailers().unwrap()["grpc-status"], "0");
    let (mut bytes, mut messages) = (collected.to_bytes(), Vec::new());
    while bytes.has_remaining() {
        assert_eq!(bytes.get_u8(), 0);
        let length = bytes.get_u32() as usize;
        messages.push(M::decode(bytes.split_to(length)).unwrap());
    }
    messages
}

#[tokio::test(start_paused = true)]
async fn every_call_gets_its_whole_response_whatever_the_windows_are() {
    for window in [1, 1_000, 70_000, 4 << 20] {
        let (server, network) = crate::support::serve(RequestLimits::default());
        let sender = connect(&network, &server.local_addr().to_string(), window).await;
        // With a window of one byte each byte has a frame.
        let (calls, batch) = if window == 1 { (40, 0) } else { (300, 3) };
        let calls = (0..calls).map(|nth: usize| {
            let sender = sender.clone();
            async move {
                if nth.is_multiple_of(3) {
                    let receive =
                        ReceiveMessageRequest { batch_size: batch, ..ReceiveMessageRequest::default() };
                    let responses: Vec<ReceiveMessageResponse> =
                        read_messages(sender, request("ReceiveMessage", &receive)).await;
                    assert_eq!(responses.len(), batch as usize);
                } else {
                    let body = Bytes::from(vec![1; nth * nth]);
                    let sent = SendMessageRequest { messages: vec![Message { body, ..Message::default() }] };
                    let responses: Vec<SendMessageResponse> =
                        read_messages(sender, request("SendMessage", &sent)).await;
                    assert_eq!(responses[0].entries[0].offset, (nth * nth) as i64);
                }
            }
        });
        join_all(calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_the_client_cancels_is_dropped_and_the_others_continue() {
    let echo = crate::support::EchoService::default();
    let (server, network) = crate::support::serve_with(echo.clone(), RequestLimits::default());
    let client = Client::connect(&network, &server.local_addr().to_string(), "me").await.unwrap();
    let heartbeat = |ms: u32| {
        let request = HeartbeatRequest { group: Some(Resource::named(ms.to_string())), client_type: 1 };
        let client = client.clone();
        async move { client.call::<HeartbeatResponse>("Heartbeat", &request).await }
    };
    // The connection holds a clone too, so open it before counting.
    heartbeat(0).await.unwrap();
    let idle = Arc::strong_count(&echo.in_flight);
    let other = tokio::spawn(heartbeat(60_000));
    for _ in 0..200 {
        let cancelled = (0..20).map(|_| tokio::time::timeout(Duration::from_millis(5), heartbeat(1_000_000)));
        assert!(join_all(cancelled).await.iter().all(Result::is_err));
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(Arc::strong_count(&echo.in_flight), idle + 1);
    assert!(other.await.unwrap().unwrap().status.unwrap().is_ok());
    assert_eq!(Arc::strong_count(&echo.in_flight), idle);
}
