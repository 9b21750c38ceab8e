//! Tests of the client, against this crate's server and against bare sockets.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::{TIMEOUT, TestHandler, echo_response, request, serve, wait_until};
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use remoting::{ClientConfig, ConnectionLimits, DiscardingHandler, RemotingClient, RemotingError};
use tokio::net::TcpListener;

fn client() -> RemotingClient {
    RemotingClient::new(ClientConfig::default(), Network::Tcp, Arc::new(DiscardingHandler))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_calls_share_one_connection_and_each_gets_its_own_response() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let address = server.local_addr().to_string();
    let client = Arc::new(client());
    let calls: Vec<_> = (0..500)
        .map(|n: i32| {
            let (client, address) = (client.clone(), address.clone());
            tokio::spawn(async move {
                let body = format!("body of {n}");
                let response = client.call(&address, request(0, body.clone()), TIMEOUT).await.unwrap();
                assert_eq!(response.body, body);
            })
        })
        .collect();
    for call in calls {
        call.await.unwrap();
    }
    assert_eq!(server.connections(), 1);
    client.stop().await;
    server.stop().await;
}

#[tokio::test]
async fn a_closed_connection_fails_all_its_calls_at_once_and_the_next_use_connects_anew() {
    let held = Arc::new(AtomicUsize::new(0));
    let count = held.clone();
    let handler = TestHandler::new(move |_, requests| {
        count.fetch_add(requests.len(), Ordering::SeqCst);
        requests.clear();
    });
    let server = serve(&handler);
    let address = server.local_addr().to_string();
    let client = client();
    let connection = client.connect(&address).await.unwrap();
    let calls: Vec<_> = (0..20).map(|_| connection.call(request(0, "held"), TIMEOUT)).collect();
    wait_until("all are in work", || held.load(Ordering::SeqCst) == 20).await;
    let started = Instant::now();
    handler.connections.lock()[0].close();
    for call in calls {
        assert_matches!(call.await, Err(RemotingError::Closed { .. }));
    }
    assert!(started.elapsed() < TIMEOUT / 2);
    let again = client.connect(&address).await.unwrap();
    assert_ne!(again.id(), connection.id());
    server.stop().await;
}

#[tokio::test]
async fn a_refused_connection_fails_at_once_and_is_tried_again_at_the_next_use() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let client = client();
    for _ in 0..2 {
        let result = client.call(&address.to_string(), request(0, "x"), TIMEOUT).await;
        assert_matches!(&result, Err(error @ RemotingError::Connect { .. }) if error.is_unsent());
    }
    let listener = TcpListener::bind(address).await.unwrap();
    assert!(client.connect(&address.to_string()).await.is_ok());
    drop(listener);
}

#[tokio::test]
async fn a_call_times_out_if_the_peer_never_responds() {
    let handler = TestHandler::new(|_, requests| requests.clear());
    let server = serve(&handler);
    let client = client();
    let address = server.local_addr().to_string();
    let (short, long) = (Duration::from_millis(30), Duration::from_millis(120));
    let started = Instant::now();
    let (first, second) = tokio::join!(
        client.call(&address, request(0, "x"), long),
        client.call(&address, request(0, "x"), short)
    );
    assert_matches!(first, Err(RemotingError::Timeout { .. }));
    assert_matches!(second, Err(RemotingError::Timeout { .. }));
    assert!(started.elapsed() >= long);
}

#[tokio::test]
async fn calls_beyond_the_limit_are_refused_and_nothing_of_them_is_sent() {
    let handled = Arc::new(AtomicUsize::new(0));
    let count = handled.clone();
    let handler = TestHandler::new(move |_, requests| {
        count.fetch_add(requests.len(), Ordering::SeqCst);
        requests.clear();
    });
    let server = serve(&handler);
    let limits = ConnectionLimits { calls_max: 3, ..ConnectionLimits::default() };
    let config = ClientConfig { limits, ..ClientConfig::default() };
    let client = RemotingClient::new(config, Network::Tcp, Arc::new(DiscardingHandler));
    let connection = client.connect(&server.local_addr().to_string()).await.unwrap();
    let calls: Vec<_> = (0..3).map(|_| connection.call(request(0, "x"), TIMEOUT)).collect();
    let refused = connection.call(request(0, "x"), TIMEOUT).await;
    assert_matches!(refused, Err(RemotingError::TooManyCalls { limit: 3, .. }));
    wait_until("three are in work", || handled.load(Ordering::SeqCst) == 3).await;
    drop(calls);
    assert_eq!(connection.pending_calls(), 0);
}

#[tokio::test]
async fn requests_to_a_peer_that_does_not_read_are_refused_before_memory_runs_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let limits = ConnectionLimits { queued_bytes_max: 8 << 20, ..ConnectionLimits::default() };
    let client = RemotingClient::new(
        ClientConfig { limits, ..ClientConfig::default() },
        Network::Tcp,
        Arc::new(DiscardingHandler),
    );
    let connection = client.connect(&address).await.unwrap();
    let (_unread, _) = listener.accept().await.unwrap();
    let refused = loop {
        if let Err(error) = connection.oneway(request(0, vec![0; 1 << 20])) {
            break error;
        }
    };
    assert_matches!(refused, RemotingError::PeerSlow { .. });
    assert!(!connection.is_closed());
}

#[tokio::test]
async fn a_burst_that_fills_the_buffers_of_both_directions_completes() {
    let server = serve(&TestHandler::echo());
    let client = client();
    let connection = client.connect(&server.local_addr().to_string()).await.unwrap();
    let calls: Vec<_> = (0..30).map(|_| connection.call(request(0, vec![7; 1 << 20]), TIMEOUT)).collect();
    for call in calls {
        assert_eq!(call.await.unwrap().body.len(), 1 << 20);
    }
}

#[tokio::test]
async fn callbacks_get_each_outcome_once() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let client = client();
    let connection = client.connect(&server.local_addr().to_string()).await.unwrap();
    let results = Arc::new(Mutex::new(Vec::new()));
    let record = |results: &Arc<Mutex<Vec<bool>>>| {
        let results = results.clone();
        move |result: Result<RemotingCommand, RemotingError>| results.lock().push(result.is_ok())
    };
    for _ in 0..10 {
        connection.call_with(request(0, "x"), TIMEOUT, record(&results));
    }
    wait_until("all are answered", || results.lock().len() == 10).await;
    connection.close();
    wait_until("the connection is closed", || handler.closed() == 1).await;
    connection.call_with(request(0, "x"), TIMEOUT, record(&results));
    assert_eq!(results.lock().iter().filter(|ok| **ok).count(), 10);
    assert_eq!(results.lock().len(), 11);
}

#[tokio::test]
async fn requests_of_the_server_reach_the_clients_handler() {
    let handler = TestHandler::echo();
    let server = serve(&handler);
    let client = RemotingClient::new(
        ClientConfig::default(),
        Network::Tcp,
        TestHandler::new(|connection, requests| {
            for request in requests.drain(..) {
                connection.send(echo_response(&request).with_body("from the client"));
            }
        }),
    );
    client.call(&server.local_addr().to_string(), request(0, "hello"), TIMEOUT).await.unwrap();
    let connection = handler.connections.lock()[0].clone();
    let server_request = RemotingCommand::request(RequestCode::GetConsumerRunningInfo);
    assert_eq!(connection.call(server_request, TIMEOUT).await.unwrap().body, "from the client");
}

#[tokio::test]
async fn a_stopped_client_fails_its_calls_and_takes_no_new_ones() {
    let handler = TestHandler::new(|_, requests| requests.clear());
    let server = serve(&handler);
    let client = client();
    let address = server.local_addr().to_string();
    let connection = client.connect(&address).await.unwrap();
    let call = connection.call(request(0, "x"), TIMEOUT);
    client.stop().await;
    assert_matches!(call.await, Err(RemotingError::Closed { .. }));
    assert_matches!(client.connect(&address).await, Err(RemotingError::Stopped));
}
