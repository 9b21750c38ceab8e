//! Read receipts: a response counts as read once the client acknowledges a later PING.

use std::time::Duration;

use crate::support::EchoService;
use crate::support::raw::*;

/// Makes a receive whose read receipt the service holds, and reads its response.
async fn receive_with_receipt(client: &mut RawClient, stream: u32) {
    let head = headers("ReceiveMessage", &[("x-mq-client-id", "watched")]);
    client.write(&request(stream, &head, &prefixed(false, &[]))).await;
    assert_eq!(client.end_of_stream().await.stream, stream);
}

async fn ack_ping(client: &mut RawClient) {
    let ping = client.next().await;
    assert_eq!(ping.kind, PING);
    client.write(&frame(PING, ACK, 0, &ping.payload)).await;
}

async fn read_states(echo: &EchoService) -> Vec<Option<bool>> {
    tokio::time::sleep(Duration::from_millis(10)).await;
    echo.read_receipts
        .lock()
        .unwrap()
        .iter()
        .map(|read_receipt| Some(read_receipt.as_ref()?.is_read()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_pong_counts_only_for_the_responses_before_its_ping() {
    let echo = EchoService::default();
    let mut client = RawClient::with_service(echo.clone()).await.handshake().await;
    receive_with_receipt(&mut client, 1).await;
    let ping = client.next().await;
    receive_with_receipt(&mut client, 3).await;
    assert_eq!(read_states(&echo).await, [Some(false); 2]);
    client.write(&frame(PING, ACK, 0, &ping.payload)).await;
    assert_eq!(read_states(&echo).await, [Some(true), Some(false)]);
    ack_ping(&mut client).await;
    assert_eq!(read_states(&echo).await, [Some(true); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_response_to_a_cancelled_call_does_not_count_as_read() {
    for (code, is_read) in [(8_u32, false), (0, true)] {
        let echo = EchoService::default();
        let mut client = RawClient::with_service(echo.clone()).await.handshake().await;
        receive_with_receipt(&mut client, 1).await;
        client.write(&frame(RST_STREAM, 0, 1, &code.to_be_bytes())).await;
        ack_ping(&mut client).await;
        assert_eq!(read_states(&echo).await, [Some(is_read)], "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_nginx_nor_a_response_that_is_not_watched_gets_a_ping() {
    let echo = EchoService::default();
    let mut client = RawClient::with_service(echo.clone()).await.handshake().await;
    client.write(&receive(1, 0)).await;
    client.end_of_stream().await;
    client.write(&frame(SETTINGS, 0, 0, b"\0\x01\0\0\0\0\0\x02\0\0\0\0\0\x04\x7f\xff\xff\xff")).await;
    assert_eq!(client.next().await.kind, SETTINGS);
    receive_with_receipt(&mut client, 3).await;
    assert!(tokio::time::timeout(Duration::from_secs(5), client.next()).await.is_err());
    assert_eq!(read_states(&echo).await, [None]);
}
