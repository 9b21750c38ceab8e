//! The server's HTTP/2, frame by frame, as RFC 9113 has it.

use std::time::Duration;

use crate::support::raw::*;
use grpc::RequestLimits;
use grpc::messages::*;
use proptest::prelude::*;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test(start_paused = true)]
async fn a_wrong_frame_ends_the_connection_with_its_code() {
    let headers = heartbeat_headers();
    let open = frame(HEADERS, END_HEADERS, 1, &headers);
    let cases: Vec<(&str, Vec<u8>, u32)> = vec![
        ("DATA on stream 0", frame(DATA, 0, 0, b"x"), PROTOCOL),
        ("DATA on an idle stream", frame(DATA, 0, 5, b"x"), PROTOCOL),
        ("padding longer than DATA", [&open[..], &frame(DATA, PADDED, 1, &[2, 0])].concat(), PROTOCOL),
        ("HEADERS on an even stream", frame(HEADERS, END_HEADERS, 2, &headers), PROTOCOL),
        ("HEADERS on stream 0", frame(HEADERS, END_HEADERS, 0, &headers), PROTOCOL),
        ("padding longer than HEADERS", frame(HEADERS, END_HEADERS | PADDED, 1, &[9, 0]), PROTOCOL),
        ("headers that are no HPACK", frame(HEADERS, END_HEADERS, 1, &[0x80]), COMPRESSION),
        (
            "a frame within headers",
            [frame(HEADERS, 0, 1, &headers), frame(PING, 0, 0, &[0; 8])].concat(),
            PROTOCOL,
        ),
        (
            "CONTINUATION of another stream",
            [frame(HEADERS, 0, 1, &headers), frame(CONTINUATION, END_HEADERS, 3, &[])].concat(),
            PROTOCOL,
        ),
        ("CONTINUATION alone", frame(CONTINUATION, END_HEADERS, 1, &[]), PROTOCOL),
        (
            "a new stream with a lower number",
            [frame(HEADERS, END_HEADERS, 3, &headers), open.clone()].concat(),
            PROTOCOL,
        ),
        ("PRIORITY of 4 bytes on an idle stream", frame(PRIORITY, 0, 1, &[0; 4]), FRAME_SIZE),
        ("PRIORITY on stream 0", frame(PRIORITY, 0, 0, &[0; 5]), PROTOCOL),
        ("RST_STREAM on an idle stream", frame(RST_STREAM, 0, 1, &[0; 4]), PROTOCOL),
        ("RST_STREAM of 3 bytes", [&open[..], &frame(RST_STREAM, 0, 1, &[0; 3])].concat(), FRAME_SIZE),
        ("SETTINGS on a stream", frame(SETTINGS, 0, 1, &[]), PROTOCOL),
        ("SETTINGS of 5 bytes", frame(SETTINGS, 0, 0, &[0; 5]), FRAME_SIZE),
        ("an answer to SETTINGS with settings", frame(SETTINGS, ACK, 0, &[0; 6]), FRAME_SIZE),
        ("a push that is perhaps enabled", setting(2, 2), PROTOCOL),
        ("a window of 2 GiB", setting(4, 1 << 31), FLOW_CONTROL),
        ("frames of 1 byte", setting(5, 1), PROTOCOL),
        ("a push of a client", frame(PUSH_PROMISE, END_HEADERS, 1, &[0; 4]), PROTOCOL),
        ("PING of 7 bytes", frame(PING, 0, 0, &[0; 7]), FRAME_SIZE),
        ("PING on a stream", frame(PING, 0, 1, &[0; 8]), PROTOCOL),
        ("GOAWAY on a stream", frame(GOAWAY, 0, 1, &[0; 8]), PROTOCOL),
        ("a window that opens by nothing", frame(WINDOW_UPDATE, 0, 0, &[0; 4]), PROTOCOL),
        ("a window beyond 2 GiB", frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]), FLOW_CONTROL),
        ("WINDOW_UPDATE on an idle stream", frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]), PROTOCOL),
        ("WINDOW_UPDATE of 3 bytes", frame(WINDOW_UPDATE, 0, 0, &[0, 0, 1]), FRAME_SIZE),
        ("a frame of 2 MiB", vec![0x20, 0, 0, DATA, 0, 0, 0, 0, 1], FRAME_SIZE),
        ("headers of 40 KiB", frame(HEADERS, END_HEADERS, 1, &vec![0x82; 40 << 10]), ENHANCE_YOUR_CALM),
    ];
    for (what, bytes, code) in cases {
        let mut client = RawClient::open().await;
        client.write(&bytes).await;
        assert_eq!(client.end().await, code, "{what}");
    }
    let mut client = RawClient::new().await;
    client.write(&[PREFACE, &frame(PING, 0, 0, &[0; 8])].concat()).await;
    assert_eq!(client.end().await, PROTOCOL, "the first frame is SETTINGS");
}

#[tokio::test(start_paused = true)]
async fn a_mistake_on_one_stream_ends_only_that() {
    let headers = heartbeat_headers();
    let open = frame(HEADERS, END_HEADERS, 1, &headers);
    let then = |more: Vec<u8>| [open.clone(), more].concat();
    let with = |name, value| {
        frame(HEADERS, END_HEADERS | END_STREAM, 1, &[&headers[..], &block(&[(name, value)])].concat())
    };
    let cases: Vec<(&str, Vec<u8>, u32)> = vec![
        ("a request without a method", frame(HEADERS, END_HEADERS, 1, &block(&[(":path", "/")])), PROTOCOL),
        ("a header in capitals", with("Name", "x"), PROTOCOL),
        ("a header of HTTP/1", with("connection", "close"), PROTOCOL),
        ("a body of another length", with("content-length", "5"), PROTOCOL),
        ("trailers without an end", then(frame(HEADERS, END_HEADERS, 1, &block(&[("a", "b")]))), PROTOCOL),
        (
            "DATA after the end",
            then([frame(DATA, END_STREAM, 1, &heartbeat(9)), frame(DATA, 0, 1, b"x")].concat()),
            STREAM_CLOSED,
        ),
        ("a window that opens by nothing", then(frame(WINDOW_UPDATE, 0, 1, &[0; 4])), PROTOCOL),
        ("a window beyond 2 GiB", then(frame(WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff])), FLOW_CONTROL),
        ("PRIORITY of 4 bytes", then(frame(PRIORITY, 0, 1, &[0; 4])), FRAME_SIZE),
    ];
    for (what, bytes, code) in cases {
        let mut client = RawClient::open().await;
        client.write(&bytes).await;
        let end = client.end_of_stream().await;
        assert_eq!((end.kind, end.stream), (RST_STREAM, 1), "{what}");
        assert_eq!(end.code(), code, "{what}");
        client.assert_still_serves(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_not_grpc_gets_an_http_error() {
    for (fields, status) in [
        (vec![("content-type", "text/html")], "415"),
        (vec![("content-type", "application/grpc"), ("a", "b")], "431"),
    ] {
        let mut client = RawClient::open().await;
        let mut headers = block(&[(":method", "POST"), (":scheme", "http"), (":path", "/")]);
        headers.extend(block(&fields).repeat(if status == "431" { 150 } else { 1 }));
        client.write(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &headers)).await;
        let response = client.end_of_stream().await;
        assert_eq!(response.payload, [&[8, 3], status.as_bytes()].concat());
        client.assert_still_serves(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_waits_for_the_clients_windows() {
    let mut client = RawClient::open().await;
    client.write(&[setting(4, 3), call(1, 0)].concat()).await;
    let mut body = Vec::new();
    let mut lengths = Vec::new();
    loop {
        let frame = client.next().await;
        match frame.kind {
            DATA => {
                lengths.push(frame.payload.len());
                body.extend(frame.payload);
                let open = match lengths.len() {
                    1 => window_update(1, 1),
                    // A larger initial window applies to open streams too.
                    2 => setting(4, 5),
                    _ => window_update(1, 1000),
                };
                client.write(&open).await;
            }
            HEADERS if frame.flags & END_STREAM != 0 => break,
            _ => {}
        }
    }
    assert_eq!(lengths[..3], [3, 1, 2]);
    let response = HeartbeatResponse::decode(&body[5..]).unwrap();
    assert_eq!(response.status.unwrap().message, "me");
}

#[tokio::test(start_paused = true)]
async fn a_long_response_needs_no_more_frames_from_a_client_with_large_windows() {
    let mut client = RawClient::open().await;
    let windows = [setting(4, 1 << 30), window_update(0, 1 << 30)].concat();
    client.write(&[windows, receive(1, 50)].concat()).await;
    let mut bytes = 0;
    loop {
        let frame = client.next().await;
        match frame.kind {
            DATA => bytes += frame.payload.len(),
            HEADERS if frame.flags & END_STREAM != 0 => break,
            _ => {}
        }
    }
    assert!(bytes > 50 * 100_000);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_too_long_is_refused_before_it_comes() {
    let mut client = RawClient::open().await;
    let claim = [&[0][..], &(9_u32 << 20).to_be_bytes(), b"the first bytes"].concat();
    client
        .write(&[frame(HEADERS, END_HEADERS, 1, &heartbeat_headers()), frame(DATA, 0, 1, &claim)].concat())
        .await;
    assert_eq!(client.end_of_stream().await.kind, HEADERS);
    let reset = client.next().await;
    assert_eq!((reset.kind, reset.code()), (RST_STREAM, 0), "the client need not send the rest");
    client.write(&frame(DATA, END_STREAM, 1, b"the rest")).await;
    client.assert_still_serves(3).await;
}

#[tokio::test(start_paused = true)]
async fn floods_end_the_connection() {
    let reset = |nth: u32| {
        let stream = 2 * nth + 1;
        [
            frame(HEADERS, END_HEADERS, stream, &heartbeat_headers()),
            frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]),
        ]
        .concat()
    };
    let in_flight = [frame(HEADERS, 0, 1, &heartbeat_headers()), frame(CONTINUATION, 0, 1, &[])].concat();
    type Frames = Box<dyn Fn(u32) -> Vec<u8>>;
    let floods: [(&str, Frames); 6] = [
        ("pings", Box::new(|_| frame(PING, 0, 0, &[0; 8]))),
        ("settings", Box::new(|_| setting(4, 100))),
        ("resets", Box::new(reset)),
        (
            "empty DATA",
            Box::new(|nth| {
                if nth == 0 {
                    frame(HEADERS, END_HEADERS, 1, &heartbeat_headers())
                } else {
                    frame(DATA, 0, 1, &[])
                }
            }),
        ),
        (
            "empty CONTINUATION",
            Box::new(move |nth| if nth == 0 { in_flight.clone() } else { frame(CONTINUATION, 0, 1, &[]) }),
        ),
        ("unknown frames", Box::new(|_| frame(77, 0, 0, &[]))),
    ];
    for (what, flood) in floods {
        let client = RawClient::open().await;
        let RawClient { mut reader, mut writer, _server } = client;
        let writes = async {
            for nth in 0..100_000 {
                if writer.write_all(&flood(nth)).await.is_err() {
                    return;
                }
            }
            panic!("{what} are taken without an end");
        };
        let reads = async {
            let mut last = Vec::new();
            let mut bytes = vec![0; 65_536];
            while let Ok(count @ 1..) = reader.read(&mut bytes).await {
                last.extend_from_slice(&bytes[..count]);
                last.drain(..last.len().saturating_sub(17));
            }
            last
        };
        let ((), last) = tokio::join!(writes, reads);
        assert_eq!((last[3], last.last()), (GOAWAY, Some(&11)), "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_client_is_pinged_and_then_dropped() {
    let started = tokio::time::Instant::now();
    let mut client = RawClient::open().await;
    let ping = client.next().await;
    assert_eq!((ping.kind, ping.flags, started.elapsed().as_secs()), (PING, 0, 30));
    client.write(&frame(PING, ACK, 0, &ping.payload)).await;
    assert_eq!(client.next().await.kind, PING);
    assert_eq!(started.elapsed().as_secs(), 60);
    // A partial frame does not count as activity.
    client.write(&[0, 0]).await;
    assert_eq!(client.try_next().await, None);
    assert_eq!(started.elapsed().as_secs(), 80);
}

#[tokio::test(start_paused = true)]
async fn a_stop_accepts_calls_until_the_client_acks_the_ping() {
    let RawClient { reader, writer, _server: server } = RawClient::open().await;
    let (other, _) = crate::support::serve(RequestLimits::default());
    let mut client = RawClient { reader, writer, _server: Some(other) };
    client.write(&call(1, 2_000)).await;
    let stopped = tokio::spawn(server.unwrap().stop());
    let (first, ping) = (client.next().await, client.next().await);
    assert_eq!(
        (first.kind, first.payload, ping.kind),
        (GOAWAY, vec![0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0], PING)
    );
    client.write(&[call(3, 0), frame(PING, ACK, 0, &ping.payload), call(5, 0)].concat()).await;
    let ends = [client.end_of_stream().await.stream, client.end_of_stream().await.stream];
    assert_eq!(ends, [3, 1]);
    assert_eq!(client.try_next().await, None);
    stopped.await.unwrap();
}

/// Calls in all forms that the protocol has.
fn calls() -> Vec<u8> {
    let headers = heartbeat_headers();
    let body = heartbeat(0);
    let padded = |payload: &[u8]| [&[3], payload, &[0; 3]].concat();
    [
        PREFACE.to_vec(),
        setting(4, 1 << 20),
        frame(PRIORITY, 0, 9, &[0; 5]),
        frame(HEADERS, END_HEADERS | PADDED | HAS_PRIORITY, 1, &padded(&[&[0; 5], &headers[..]].concat())),
        frame(DATA, PADDED, 1, &padded(&body[..4])),
        frame(77, 0xff, 1, b"an extension"),
        frame(HEADERS, 0, 3, &headers[..7]),
        frame(CONTINUATION, 0, 3, &headers[7..30]),
        frame(CONTINUATION, END_HEADERS, 3, &headers[30..]),
        frame(DATA, PADDED | END_STREAM, 1, &padded(&body[4..])),
        frame(DATA, 0, 3, &body),
        frame(HEADERS, END_HEADERS | END_STREAM, 3, &block(&[("a-trailer", "x")])),
        call(5, 0),
        frame(PING, 0, 0, b"the last"),
    ]
    .concat()
}

async fn response_frames(parts: impl Iterator<Item = Vec<u8>>) -> Vec<Frame> {
    let mut client = RawClient::new().await;
    for part in parts {
        client.write(&part).await;
        tokio::task::yield_now().await;
    }
    let mut responses = Vec::new();
    let mut end = 0;
    while end < 3 {
        let frame = client.next().await;
        end += usize::from(frame.kind == HEADERS && frame.flags & END_STREAM != 0);
        if frame.stream != 0 {
            responses.push(frame);
        }
    }
    responses.sort_by_key(|frame| frame.stream);
    responses
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn requests_are_the_same_however_their_bytes_are_cut(cuts in prop::collection::vec(1_usize..80, 1..20)) {
        let whole = run(response_frames([calls()].into_iter()));
        prop_assert_eq!(whole.len(), 9);
        let mut rest = calls();
        let mut cuts = cuts.into_iter().cycle();
        let parts = std::iter::from_fn(|| {
            let cut = cuts.next()?.min(rest.len());
            (cut > 0).then(|| rest.drain(..cut).collect())
        });
        prop_assert_eq!(run(response_frames(parts)), whole);
    }

    #[test]
    fn random_frames_end_a_connection_or_get_responses(
        frames in prop::collection::vec((0_u8..11, any::<u8>(), 0_u32..8, prop::collection::vec(any::<u8>(), 0..40)), 0..40),
    ) {
        run(async {
            let mut client = RawClient::open().await;
            for (kind, flags, stream, payload) in frames {
                if client.writer.write_all(&frame(kind, flags, stream, &payload)).await.is_err() {
                    break;
                }
            }
            // A server that panics closes without a GOAWAY.
            let mut last = None;
            let ends = async { while let Some(frame) = client.try_next().await { last = Some(frame.kind) } };
            if tokio::time::timeout(Duration::from_secs(10), ends).await.is_ok() {
                assert_eq!(last, Some(GOAWAY));
            }
        });
    }
}
