//! Whatever bytes a client sends, the broker responds or closes the connection, and keeps serving.

use crate::support::{WAIT_MAX, pull_header, send_request, start, wait_until};
use bytes::BytesMut;
use protocol::{RemotingCommand, RequestCode, frame};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_code_gets_rocketmqs_error_text() {
    let node = start(&[]).await;
    let mut request = RemotingCommand::request(RequestCode::HeartBeat);
    request.code = 4242;
    let response = node.client().call(request).await;
    assert_eq!((response.code, response.remark.as_deref()), (3, Some(" request type 4242 not supported")));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_without_header_and_body_gets_a_response() {
    let node = start(&[]).await;
    let client = node.client();
    for &code in RequestCode::ALL {
        let response = client.call(RemotingCommand::request(code)).await;
        assert!(response.is_response(), "{code}");
        let with_body = RemotingCommand::request(code).with_body("{\"a\":[1,{\"b\":");
        assert!(client.call(with_body).await.is_response(), "{code}");
    }
    client.send("TopicA", 0, "still serving", "").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_one_way_request_never_gets_a_response() {
    let node = start(&[]).await;
    let mut stream = TcpStream::connect(&node.address).await.expect("connected");
    let mut bytes = BytesMut::new();
    for code in [
        RequestCode::SendMessageV2,
        RequestCode::PullMessage,
        RequestCode::HeartBeat,
        RequestCode::AckMessage,
    ] {
        let mut request = RemotingCommand::request(code);
        request.mark_oneway();
        frame::encode(&request, &mut bytes);
    }
    let mut last = RemotingCommand::request(RequestCode::GetBrokerHaStatus);
    last.opaque = 77;
    frame::encode(&last, &mut bytes);
    stream.write_all(&bytes).await.expect("written");
    let mut responses = BytesMut::new();
    let response = loop {
        stream.read_buf(&mut responses).await.expect("read");
        if let Some(response) = frame::decode(&mut responses).expect("a frame") {
            break response;
        }
    };
    assert_eq!(response.opaque, 77, "nothing came before the one that is answered");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_fills_a_frame_is_refused_although_the_refusal_that_repeats_it_would_not_fit() {
    let node = start(&[]).await;
    let client = node.client();
    let longest = frame::FRAME_BYTES_MAX - 200;
    for code in [RequestCode::GetConsumerListByGroup, RequestCode::GetTopicConfig] {
        let name = "X".repeat(longest);
        let request = RemotingCommand::request(code).with_ext("consumerGroup", &name);
        assert!(client.call(request).await.is_response(), "{code}");
        let request = RemotingCommand::request(code).with_ext("topic", &name);
        assert!(client.call(request).await.is_response(), "{code}");
    }
    client.send("TopicA", 0, "still serving", "").await;
    node.stop().await;
}

/// A seeded xorshift generator, so that failures are reproducible.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }
}

fn samples() -> Vec<Vec<u8>> {
    let encode = |request: &RemotingCommand| {
        let mut bytes = BytesMut::new();
        frame::encode(request, &mut bytes);
        bytes.to_vec()
    };
    let mut binary = send_request("TopicA", 0, "body", "TAGS\u{1}TagA\u{2}DELAY\u{1}2\u{2}");
    binary.serialize_type = protocol::SerializeType::RocketMq;
    let mut samples = vec![
        encode(&send_request("TopicA", 0, "body", "UNIQ_KEY\u{1}A\u{2}KEYS\u{1}k\u{2}")),
        encode(&binary),
        encode(&RemotingCommand::request_with(RequestCode::PullMessage, &pull_header("G", "TopicA", 0, 0))),
    ];
    let bodies = [
        (
            RequestCode::HeartBeat,
            "{\"clientID\":\"c\",\"consumerDataSet\":[{\"groupName\":\"G\",\"subscriptionDataSet\":[{\"topic\":\"T\",\"subString\":\"*\",\"subVersion\":1}]}]}",
        ),
        (
            RequestCode::LockBatchMq,
            "{\"clientId\":\"c\",\"consumerGroup\":\"G\",\"mqSet\":[{\"brokerName\":\"b\",\"queueId\":0,\"topic\":\"T\"}]}",
        ),
        (
            RequestCode::SendBatchMessage,
            "\u{0}\u{0}\u{0}\u{1a}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{4}body\u{0}\u{0}",
        ),
    ];
    for (code, body) in bodies {
        let mut request = send_request("TopicA", 0, body, "");
        request.code = code.number();
        samples.push(encode(&request));
    }
    samples
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_thousand_mutated_frames_later_the_broker_serves() {
    let seed = 0x5EED_0003_u64;
    let node = start(&[]).await;
    let address: Arc<str> = node.address.as_str().into();
    let workers = (0..4_u64).map(|worker| {
        let address = Arc::clone(&address);
        tokio::spawn(async move { send_mutated_frames(&address, 25_000, seed + worker).await })
    });
    let mut sent_count = 0;
    for worker in workers.collect::<Vec<_>>() {
        sent_count += worker.await.expect("no panic");
    }
    assert_eq!(sent_count, 100_000, "seed {seed:#x}");
    let client = node.client();
    client.send("After", 0, "still serving", "").await;
    assert_eq!(client.pull("G", "After", 0, 0).await.bodies(), ["still serving"]);
    node.stop().await;
}

/// Sends mutated frames, on a new connection whenever the broker closed the old one.
async fn send_mutated_frames(address: &str, count: usize, seed: u64) -> usize {
    let samples = samples();
    let mut rng = Rng(seed);
    let mut sent_count = 0;
    while sent_count < count {
        let mut stream = TcpStream::connect(address).await.expect("the broker still listens");
        let mut sink = vec![0; 64 << 10];
        let (mut reader, mut writer) = stream.split();
        loop {
            let mut batch = Vec::new();
            for _ in 0..50.min(count - sent_count) {
                let mut frame = samples[rng.below(samples.len())].clone();
                mutate(&mut frame, &mut rng);
                batch.extend_from_slice(&frame);
                sent_count += 1;
            }
            // Do not wait for responses: after a corrupt length, the broker may be waiting for more bytes.
            let wrote = tokio::time::timeout(WAIT_MAX, writer.write_all(&batch)).await;
            let open = matches!(wrote, Ok(Ok(())));
            let read =
                tokio::time::timeout(std::time::Duration::from_millis(1), reader.read(&mut sink)).await;
            if !open || matches!(read, Ok(Ok(0) | Err(_))) || rng.below(8) == 0 || sent_count >= count {
                break;
            }
        }
    }
    sent_count
}

fn mutate(frame: &mut Vec<u8>, rng: &mut Rng) {
    match rng.below(6) {
        // Corrupt the content but keep the length valid.
        0..=3 => {
            for _ in 0..=rng.below(3) {
                let at = 8 + rng.below(frame.len() - 8);
                frame[at] = rng.next() as u8;
            }
        }
        4 => {
            let at = rng.below(frame.len());
            frame[at] ^= 1 << rng.below(8);
        }
        _ => frame.truncate(1 + rng.below(frame.len())),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn half_open_connections_are_bounded_and_others_are_served() {
    let node = start(&[("connectionsMax", "20")]).await;
    let client = node.client();
    client.send("TopicA", 0, "x", "").await;
    let mut idle = Vec::new();
    for _ in 0..30 {
        idle.push(TcpStream::connect(&node.address).await.expect("accepted by the system"));
    }
    let mut refused = 0;
    for stream in &mut idle[20..] {
        let mut byte = [0; 1];
        if matches!(tokio::time::timeout(WAIT_MAX, stream.read(&mut byte)).await, Ok(Ok(0) | Err(_))) {
            refused += 1;
        }
    }
    assert_eq!(refused, 10);
    client.send("TopicA", 0, "x", "").await;
    drop(idle);
    let parts = node.broker.parts();
    wait_until("others may connect again", || parts.held_pulls() == 0).await;
    node.stop().await;
}
