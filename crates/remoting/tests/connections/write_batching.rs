//! Tests of write batching: replies of one thread to many connections, written by that thread.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use crate::support::{RawPeer, TestHandler, echo_response, request, serve_with, wait_until};
use protocol::RemotingCommand;
use remoting::{Connection, ConnectionLimits, Server, write_batching};

type Work = (Arc<Connection>, RemotingCommand);

/// A server that passes its requests to the thread that reads the channel.
fn serve_on_other_thread(limits: ConnectionLimits) -> (Arc<TestHandler>, Server, Receiver<Work>) {
    let (work, requests_rx) = channel::<Work>();
    let handler = TestHandler::new(move |connection, requests| {
        for request in requests.drain(..) {
            work.send((connection.clone(), request)).unwrap();
        }
    });
    let server = serve_with(&handler, limits);
    (handler, server, requests_rx)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_of_a_batch_reach_every_connection_in_order() {
    let (_handler, server, requests_rx) = serve_on_other_thread(ConnectionLimits::default());
    let worker = std::thread::spawn(move || {
        let mut remaining = 300 * 4;
        while remaining > 0 {
            let first = requests_rx.recv().unwrap();
            write_batching::run(|| {
                for (connection, request) in std::iter::once(first).chain(requests_rx.try_iter()) {
                    assert!(connection.send(echo_response(&request)));
                    remaining -= 1;
                }
            });
        }
    });
    let mut peers = Vec::new();
    for _ in 0..300 {
        let mut peer = RawPeer::connect(&server).await;
        for opaque in 0..4 {
            peer.send(&request(opaque, "x")).await;
        }
        peers.push(peer);
    }
    for peer in &mut peers {
        for opaque in 0..4 {
            assert_eq!(peer.next().await.unwrap().opaque, opaque);
        }
    }
    worker.join().unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_socket_does_not_take_in_a_batch_follows() {
    let (_handler, server, requests_rx) = serve_on_other_thread(ConnectionLimits::default());
    let mut peer = RawPeer::connect(&server).await;
    for opaque in 0..20 {
        peer.send(&request(opaque, "large")).await;
    }
    let worker = std::thread::spawn(move || {
        let all: Vec<_> = requests_rx.iter().take(20).collect();
        write_batching::run(|| {
            for (connection, request) in all {
                connection.send(echo_response(&request).with_body(vec![7; 1 << 20]));
            }
        });
    });
    worker.join().unwrap();
    for opaque in 0..20 {
        let reply = peer.next().await.unwrap();
        assert_eq!((reply.opaque, reply.body.len()), (opaque, 1 << 20));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_wakes_a_connection_that_paused_at_its_limit_of_pending_requests() {
    let limits = ConnectionLimits { pending_requests_max: 2, ..ConnectionLimits::default() };
    let (handler, server, requests_rx) = serve_on_other_thread(limits);
    let worker = std::thread::spawn(move || {
        let mut responded = 0;
        while responded < 100 {
            let (connection, request) = requests_rx.recv().unwrap();
            write_batching::run(|| connection.send(echo_response(&request)));
            responded += 1;
        }
    });
    let mut peer = RawPeer::connect(&server).await;
    for opaque in 0..100 {
        peer.send(&request(opaque, vec![0; 3000])).await;
    }
    for opaque in 0..100 {
        assert_eq!(peer.next().await.unwrap().opaque, opaque);
    }
    worker.join().unwrap();
    drop(peer);
    wait_until("the connection is gone", || handler.closed() == 1).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_closed_does_not_keep_a_batch_from_the_others() {
    let (handler, server, requests_rx) = serve_on_other_thread(ConnectionLimits::default());
    let (mut stays, mut goes) = (RawPeer::connect(&server).await, RawPeer::connect(&server).await);
    stays.send(&request(1, "stay")).await;
    goes.send(&request(1, "go")).await;
    let (step, stepped) = channel::<()>();
    let (done, finished) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let all: Vec<_> = requests_rx.iter().take(2).collect();
        write_batching::begin();
        write_batching::begin();
        for (connection, request) in &all {
            connection.send(echo_response(request));
        }
        stepped.recv().unwrap();
        write_batching::end();
        write_batching::end();
        done.send(()).unwrap();
    });
    drop(goes);
    wait_until("one connection is gone", || handler.closed() == 1).await;
    step.send(()).unwrap();
    assert_eq!(stays.next().await.unwrap().opaque, 1);
    finished.await.unwrap();
    server.stop().await;
}
