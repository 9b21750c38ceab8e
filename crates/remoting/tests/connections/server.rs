//! Tests of the server and its connections, through real sockets.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::{
    RawPeer, TIMEOUT, TestHandler, config, echo_response, encode_frame, request, serve, serve_with,
    wait_until,
};
use bytes::Bytes;
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode, SerializeType, frame};
use remoting::{Connection, ConnectionLimits, RemotingError, Server, ServerConfig};

#[tokio::test]
async fn requests_written_at_once_all_get_a_response() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    let mut all = Vec::new();
    for opaque in 0..1000 {
        all.extend_from_slice(&encode_frame(&request(opaque, vec![b'x'; 10 + opaque as usize])));
    }
    peer.write(&all).await;
    for opaque in 0..1000 {
        let reply = peer.next().await.unwrap();
        assert_eq!((reply.opaque, reply.body.len()), (opaque, 10 + opaque as usize));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_leave_in_the_order_in_which_they_are_ready_from_any_thread() {
    let (work, requests_rx) = std::sync::mpsc::channel::<(Arc<Connection>, RemotingCommand)>();
    let worker = std::thread::spawn(move || {
        let all: Vec<_> = requests_rx.iter().take(50).collect();
        for (connection, request) in all.iter().rev() {
            assert!(connection.send(echo_response(request)));
        }
    });
    let handler = TestHandler::new(move |connection, requests| {
        for request in requests.drain(..) {
            work.send((connection.clone(), request)).unwrap();
        }
    });
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    for opaque in 0..50 {
        peer.send(&request(opaque, "late")).await;
    }
    for opaque in (0..50).rev() {
        assert_eq!(peer.next().await.unwrap().opaque, opaque);
    }
    worker.join().unwrap();
    server.stop().await;
}

#[tokio::test]
async fn one_way_requests_are_not_waited_for() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    let mut oneway = request(1, "go");
    oneway.mark_oneway();
    peer.send(&oneway).await;
    peer.send(&request(2, "ask")).await;
    assert_eq!(peer.next().await.unwrap().opaque, 2);
    // No request is pending, so `stop` need not wait.
    let started = Instant::now();
    server.stop().await;
    assert!(started.elapsed() < config().drain_max);
}

#[tokio::test]
async fn slices_leave_in_order_and_whole_between_copied_replies() {
    let handler = TestHandler::new(|connection, requests| {
        for request in requests.drain(..) {
            let body: [Bytes; 3] = [vec![1; 70_000].into(), Bytes::new(), vec![2; 5].into()];
            let reply = echo_response(&request);
            let mut head = bytes::BytesMut::new();
            assert!(frame::encode_head(
                &RemotingCommand { body: Bytes::new(), ..reply.clone() },
                70_005,
                &mut head
            ));
            connection.send(reply);
            connection.send_slices(head.freeze(), [body[0].clone(), body[1].clone(), body[2].clone()].into());
        }
    });
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    for opaque in 0..40 {
        peer.send(&request(opaque, vec![9; 3000 * (opaque as usize % 3)])).await;
    }
    for opaque in 0..40 {
        let copied = peer.next().await.unwrap();
        assert_eq!((copied.opaque, copied.body.len()), (opaque, 3000 * (opaque as usize % 3)));
        let sliced = peer.next().await.unwrap();
        assert_eq!((sliced.opaque, sliced.body.len()), (opaque, 70_005));
        assert!(sliced.body[..70_000].iter().all(|byte| *byte == 1) && sliced.body[70_000..] == [2; 5]);
    }
    server.stop().await;
}

#[tokio::test]
async fn malformed_and_oversized_frames_close_their_connection_and_no_other() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut healthy = RawPeer::connect(&server).await;
    healthy.send(&request(1, "before")).await;
    assert_eq!(healthy.next().await.unwrap().opaque, 1);
    let hostile: [&[u8]; 6] = [
        &[0x16, 0x03, 0x01, 0x02],                      // a TLS hello
        &[0x01, 0x00, 0x00, 0x01],                      // one byte more than allowed
        &[0xFF, 0xFF, 0xFF, 0xFF],                      // a negative length
        &[0, 0, 0, 8, 0, 0, 0, 200, 1, 2, 3, 4],        // a header longer than its frame
        &[0, 0, 0, 8, 7, 0, 0, 4, b'{', b'}', b' ', 0], // an unknown serialize type
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    ];
    for bytes in hostile {
        let mut peer = RawPeer::connect(&server).await;
        peer.write(bytes).await;
        assert!(peer.next().await.is_none(), "{bytes:?} must end the connection");
    }
    wait_until("hostile connections are gone", || server.connections() == 1).await;
    assert_eq!(handler.closed(), 6);
    healthy.send(&request(2, "after")).await;
    assert_eq!(healthy.next().await.unwrap().opaque, 2);
    server.stop().await;
}

#[tokio::test]
async fn requests_before_a_malformed_frame_are_handled_and_never_stuck() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    let mut bytes = encode_frame(&request(1, "good")).to_vec();
    bytes.extend_from_slice(&[0xFF; 16]);
    peer.write(&bytes).await;
    while peer.next().await.is_some() {}
    assert_eq!(handler.connections.lock().len(), 1);
    server.stop().await;
}

#[tokio::test]
async fn a_peer_that_does_not_read_is_not_read_from_and_then_closed() {
    let handled = Arc::new(AtomicUsize::new(0));
    let count = handled.clone();
    let handler = TestHandler::new(move |connection, requests| {
        for request in requests.drain(..) {
            count.fetch_add(1, Ordering::SeqCst);
            connection.send(echo_response(&request).with_body(vec![0; 256 * 1024]));
        }
    });
    let limits = ConnectionLimits {
        stall_max: Duration::from_millis(400),
        pause_bytes: 512 * 1024,
        ..ConnectionLimits::default()
    };
    let server = serve_with(&handler, limits);
    let mut peer = RawPeer::connect(&server).await;
    let mut sent = 0;
    // The peer goes on sending requests and never reads; at some point its own writes fail.
    let flooding = async {
        loop {
            if tokio::io::AsyncWriteExt::write_all(
                &mut peer.stream,
                &encode_frame(&request(sent, vec![1; 1024])),
            )
            .await
            .is_err()
            {
                break;
            }
            sent += 1;
        }
    };
    tokio::time::timeout(TIMEOUT, flooding).await.expect("the slow reader is closed");
    wait_until("the connection is gone", || server.connections() == 0).await;
    // The socket's own buffers take some megabytes; far more requests than replies would fit were never read.
    assert!(handled.load(Ordering::SeqCst) < 400, "{} of {sent} handled", handled.load(Ordering::SeqCst));
    server.stop().await;
}

#[tokio::test]
async fn many_large_frames_that_never_end_are_bounded_together() {
    const FRAME: usize = 3 << 20;
    let handler = TestHandler::echo();
    let limits = ConnectionLimits { partial_frame_bytes_max: 16 << 20, ..ConnectionLimits::default() };
    let server = serve_with(&handler, limits);
    let whole = encode_frame(&request(1, vec![7; FRAME]));
    let mut peers = Vec::new();
    for _ in 0..20 {
        let mut peer = RawPeer::connect(&server).await;
        // A connection beyond the limit may notice it while it writes.
        let _ = tokio::io::AsyncWriteExt::write_all(&mut peer.stream, &whole[..FRAME]).await;
        peers.push(peer);
    }
    wait_until("not all of them are borne", || server.connections() < 6).await;
    drop(peers);
    wait_until("they are gone", || server.connections() == 0).await;
    let mut peer = RawPeer::connect(&server).await;
    peer.write(&whole).await;
    assert_eq!(peer.next().await.unwrap().body.len(), FRAME, "a frame that ends is served");
    server.stop().await;
}

#[tokio::test]
async fn replies_beyond_the_limit_close_the_connection() {
    let handler = TestHandler::new(|connection, requests| {
        for request in requests.drain(..) {
            let mut taken = 0;
            while connection.send(echo_response(&request).with_body(vec![0; 100_000])) {
                taken += 1;
                assert!(taken < 100, "the limit is never met");
            }
        }
    });
    let limits = ConnectionLimits { queued_bytes_max: 1 << 20, ..ConnectionLimits::default() };
    let server = serve_with(&handler, limits);
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(1, "flood me")).await;
    wait_until("the connection is gone", || handler.closed() == 1).await;
    server.stop().await;
}

#[tokio::test]
async fn an_idle_connection_is_closed_and_a_busy_one_is_not() {
    let handler = TestHandler::echo();
    let limits = ConnectionLimits { idle_max: Duration::from_millis(300), ..ConnectionLimits::default() };
    let server = serve_with(&handler, limits);
    let mut idle = RawPeer::connect(&server).await;
    let mut busy = RawPeer::connect(&server).await;
    let started = Instant::now();
    let traffic = async {
        let mut opaque = 0;
        loop {
            opaque += 1;
            busy.send(&request(opaque, "still here")).await;
            assert_eq!(busy.next().await.unwrap().opaque, opaque);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        end = idle.next() => assert!(end.is_none()),
        () = traffic => {}
    }
    assert!(started.elapsed() >= Duration::from_millis(250));
    // The busy peer may have been cancelled between a request and its response.
    busy.send(&request(-1, "and after")).await;
    while busy.next().await.expect("the busy connection is still served").opaque != -1 {}
    server.stop().await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_refused_until_one_closes() {
    let handler = TestHandler::echo();
    let server =
        Server::bind(ServerConfig { connections_max: 2, ..config() }, &Network::Tcp, handler.clone())
            .unwrap();
    let mut first = RawPeer::connect(&server).await;
    let mut second = RawPeer::connect(&server).await;
    for peer in [&mut first, &mut second] {
        peer.send(&request(1, "in")).await;
        assert!(peer.next().await.is_some());
    }
    let mut third = RawPeer::connect(&server).await;
    assert!(third.next().await.is_none());
    drop(first);
    wait_until("there is room", || server.connections() < 2).await;
    let mut fourth = RawPeer::connect(&server).await;
    fourth.send(&request(4, "in")).await;
    assert_eq!(fourth.next().await.unwrap().opaque, 4);
    second.send(&request(2, "still in")).await;
    assert_eq!(second.next().await.unwrap().opaque, 2);
    server.stop().await;
}

#[tokio::test]
async fn a_taken_port_is_an_error_that_names_it() {
    let server = serve(&TestHandler::echo());
    let taken = ServerConfig::new(server.local_addr());
    let error = Server::bind(taken, &Network::Tcp, TestHandler::echo()).unwrap_err();
    assert_matches!(error, RemotingError::Bind { address, .. } if address == server.local_addr());
}

#[tokio::test]
async fn pending_requests_beyond_the_limit_are_not_read() {
    let held = Arc::new(Mutex::new(Vec::new()));
    let sink = held.clone();
    let handler = TestHandler::new(move |_, requests| sink.lock().append(requests));
    let limits = ConnectionLimits { pending_requests_max: 10, ..ConnectionLimits::default() };
    let server = serve_with(&handler, limits);
    let mut peer = RawPeer::connect(&server).await;
    for opaque in 0..200 {
        peer.send(&request(opaque, vec![0; 4000])).await;
    }
    wait_until("the first are held", || held.lock().len() >= 10).await;
    let mut responded = 0;
    while responded < 200 {
        wait_until("more is read", || !held.lock().is_empty()).await;
        let connection = handler.connections.lock()[0].clone();
        let batch = std::mem::take(&mut *held.lock());
        // One read may bring more than the limit, never more than fits into one read.
        assert!(batch.len() <= 10 + 128 * 1024 / 4000);
        for request in &batch {
            connection.send(echo_response(request));
            responded += 1;
        }
    }
    for opaque in 0..200 {
        assert_eq!(peer.next().await.unwrap().opaque, opaque);
    }
    server.stop().await;
}

#[tokio::test]
async fn a_call_to_the_peer_gets_its_response_in_its_own_opaque_space() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    let mut hello = request(0, "hello");
    hello.serialize_type = SerializeType::RocketMq;
    peer.send(&hello).await;
    assert!(peer.next().await.is_some());
    let connection = handler.connections.lock()[0].clone();
    let push = RemotingCommand::request(RequestCode::GetConsumerRunningInfo);
    let call = tokio::spawn(connection.call(push, TIMEOUT));
    let server_request = peer.next().await.unwrap();
    assert!(!server_request.is_response());
    assert_eq!(server_request.serialize_type, SerializeType::RocketMq, "pushed as the peer speaks");
    // The peer's own request with the same opaque is independent.
    peer.send(&request(server_request.opaque, "mine")).await;
    assert_eq!(peer.next().await.unwrap().body, "mine");
    peer.send(&echo_response(&server_request).with_body("yours")).await;
    assert_eq!(call.await.unwrap().unwrap().body, "yours");
    server.stop().await;
}

#[tokio::test]
async fn a_call_without_a_response_times_out_and_its_late_response_is_dropped() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(0, "hello")).await;
    assert!(peer.next().await.is_some());
    let connection = handler.connections.lock()[0].clone();
    let push = RemotingCommand::request(RequestCode::GetConsumerRunningInfo);
    let result = connection.call(push.clone(), Duration::from_millis(50)).await;
    assert_matches!(result, Err(RemotingError::Timeout { .. }));
    let late = peer.next().await.unwrap();
    let call = tokio::spawn(connection.call(push, TIMEOUT));
    let server_request = peer.next().await.unwrap();
    peer.send(&echo_response(&late).with_body("late")).await;
    peer.send(&echo_response(&server_request).with_body("right")).await;
    assert_eq!(call.await.unwrap().unwrap().body, "right");
    server.stop().await;
}

#[tokio::test]
async fn a_closing_peer_fails_the_calls_to_it_at_once() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(0, "hello")).await;
    assert!(peer.next().await.is_some());
    let connection = handler.connections.lock()[0].clone();
    let call = connection.call(RemotingCommand::request(RequestCode::GetConsumerRunningInfo), TIMEOUT);
    drop(peer);
    assert_matches!(call.await, Err(RemotingError::Closed { .. }));
    assert!(!connection.send(echo_response(&request(0, "unanswered"))));
    let again = connection.call(RemotingCommand::request(RequestCode::GetConsumerRunningInfo), TIMEOUT);
    assert_matches!(again.await, Err(RemotingError::Closed { .. }));
    server.stop().await;
}

#[tokio::test]
async fn stop_drains_pending_requests_and_then_closes() {
    let held = Arc::new(Mutex::new(Vec::new()));
    let sink = held.clone();
    let handler = TestHandler::new(move |_, requests| sink.lock().append(requests));
    let server = serve(&handler);
    let address = server.local_addr();
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(7, "in work")).await;
    wait_until("the request is in work", || held.lock().len() == 1).await;
    let connection = handler.connections.lock()[0].clone();
    let stopping = tokio::spawn(server.stop());
    wait_until("nothing is accepted any more", || std::net::TcpStream::connect(address).is_err()).await;
    assert!(!stopping.is_finished());
    connection.send(echo_response(&held.lock()[0]));
    assert_eq!(peer.next().await.unwrap().opaque, 7);
    assert!(peer.next().await.is_none());
    stopping.await.unwrap();
    assert_eq!(handler.closed(), 1);
}

#[tokio::test]
async fn stop_does_not_wait_forever_for_a_response() {
    let handler = TestHandler::new(|_, requests| requests.clear());
    let server = Server::bind(
        ServerConfig { drain_max: Duration::from_millis(50), ..config() },
        &Network::Tcp,
        handler.clone(),
    )
    .unwrap();
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(7, "lost")).await;
    wait_until("the request is read", || handler.connections.lock().len() == 1).await;
    tokio::time::timeout(TIMEOUT, server.stop()).await.unwrap();
    assert!(peer.next().await.is_none());
}

#[tokio::test]
async fn a_connection_keeps_what_is_attached_to_it() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(0, "hello")).await;
    assert!(peer.next().await.is_some());
    let connection = handler.connections.lock()[0].clone();
    assert!(connection.attached::<String>().is_none());
    connection.attach(Arc::new("client-1".to_owned()));
    assert_eq!(*connection.attached::<String>().unwrap(), "client-1");
    assert!(connection.attached::<u64>().is_none());
    server.stop().await;
}

#[tokio::test]
async fn a_panic_while_a_request_is_served_costs_its_connection_and_no_other() {
    let handler = TestHandler::new(|connection, requests| {
        for request in requests.drain(..) {
            assert_ne!(request.body, "panic", "as the test wants");
            connection.send(echo_response(&request));
        }
    });
    let server = serve(&handler);
    let mut healthy = RawPeer::connect(&server).await;
    healthy.send(&request(1, "before")).await;
    assert_eq!(healthy.next().await.unwrap().opaque, 1);
    let mut panicking = RawPeer::connect(&server).await;
    panicking.send(&request(1, "panic")).await;
    assert!(panicking.next().await.is_none(), "its connection is closed");
    wait_until("the handler knows", || handler.closed() == 1).await;
    healthy.send(&request(2, "after")).await;
    assert_eq!(healthy.next().await.unwrap().opaque, 2);
    let mut newcomer = RawPeer::connect(&server).await;
    newcomer.send(&request(3, "new")).await;
    assert_eq!(newcomer.next().await.unwrap().opaque, 3);
    server.stop().await;
}

#[tokio::test]
async fn requests_that_wait_hold_a_bounded_number_of_bytes() {
    const BODY: usize = 1 << 20;
    let held = Arc::new(Mutex::new(Vec::new()));
    let waiting = held.clone();
    let handler = TestHandler::new(move |connection, requests| {
        waiting.lock().extend(requests.drain(..).map(|request| (connection.clone(), request)));
    });
    let limits = ConnectionLimits {
        request_bytes_max: 4 * BODY,
        total_request_bytes_max: 8 * BODY,
        ..ConnectionLimits::default()
    };
    let server = serve_with(&handler, limits);
    let mut peers = Vec::new();
    for _ in 0..5 {
        let mut peer = RawPeer::connect(&server).await;
        peers.push(tokio::spawn(async move {
            // The server reads some requests, and the rest after responding to those.
            let (mut reader, mut writer) = peer.stream.split();
            let sending = async {
                for opaque in 0..20 {
                    let bytes = encode_frame(&request(opaque, vec![7; BODY]));
                    tokio::io::AsyncWriteExt::write_all(&mut writer, &bytes).await.unwrap();
                }
            };
            let reading = async {
                let mut responses = vec![0; 20 * encode_frame(&echo_response(&request(10, ""))).len() - 10];
                tokio::io::AsyncReadExt::read_exact(&mut reader, &mut responses).await.unwrap();
            };
            tokio::join!(sending, reading);
        }));
    }
    let mut responded = 0;
    while responded < 100 {
        wait_until("some are held", || !held.lock().is_empty()).await;
        let batch = std::mem::take(&mut *held.lock());
        // Each connection may exceed the limit by one request.
        assert!(batch.len() <= 8 + 5, "{} are held", batch.len());
        for (connection, request) in batch {
            connection.send(echo_response(&request).with_body(""));
            responded += 1;
        }
    }
    for peer in peers {
        peer.await.unwrap();
    }
    server.stop().await;
}

#[tokio::test]
async fn replies_that_many_peers_leave_unread_are_bounded_together() {
    const REPLY: usize = 12 << 20;
    let handler = TestHandler::new(|connection, requests| {
        for request in requests.drain(..) {
            connection.send(echo_response(&request).with_body(vec![0; REPLY]));
        }
    });
    let limits = ConnectionLimits { total_queued_bytes_max: 60 << 20, ..ConnectionLimits::default() };
    let server = serve_with(&handler, limits);
    let mut peers = Vec::new();
    for _ in 0..20 {
        let mut peer = RawPeer::connect(&server).await;
        peer.send(&request(1, "a long list")).await;
        peers.push(peer);
    }
    // A socket takes some megabytes, and the server holds the rest.
    wait_until("not all of them are borne", || handler.closed() >= 5).await;
    assert!(server.connections() >= 4, "those that fit stay");
    drop(peers);
    wait_until("they are gone", || server.connections() == 0).await;
    let mut peer = RawPeer::connect(&server).await;
    peer.send(&request(1, "a long list")).await;
    assert_eq!(peer.next().await.unwrap().body.len(), REPLY, "who reads gets all");
    server.stop().await;
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_connection_to_an_address_that_leaves_is_reset_and_others_stay() {
    use tokio::io::AsyncReadExt;

    let server = serve(&TestHandler::echo());
    let mut peer = RawPeer::connect(&server).await;
    for opaque in 0..2 {
        server.reset_connections_at_ip("192.0.2.1".parse().unwrap());
        peer.send(&request(opaque, vec![1])).await;
        assert_eq!(peer.next().await.unwrap().opaque, opaque);
    }
    server.reset_connections_at_ip(server.local_addr().ip());
    let read = tokio::time::timeout(TIMEOUT, peer.stream.read_u8()).await.unwrap();
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    wait_until("the server forgets it", || server.connections() == 0).await;
}
