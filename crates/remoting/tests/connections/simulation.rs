//! Server and client on a simulated network, on simulated time.

use std::assert_matches;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestHandler, echo_response, request};
use net::{MemoryNetwork, Network};
use remoting::{
    ClientConfig, ConnectionLimits, DiscardingHandler, RemotingClient, RemotingError, Server, ServerConfig,
};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

const ADDRESS: &str = "10.0.0.1:10911";

fn ip(number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number))
}

#[tokio::test(start_paused = true)]
async fn a_call_survives_a_repaired_cut_and_an_idle_connection_times_out() {
    let network = MemoryNetwork::new(5);
    let [one, other] = [1, 2].map(|number| Network::Memory { network: network.clone(), host: ip(number) });
    let handler = TestHandler::echo();
    let config = ServerConfig::new("0.0.0.0:10911".parse().unwrap());
    let server = Server::bind(config, &one, handler.clone()).unwrap();
    let client = RemotingClient::new(ClientConfig::default(), other, Arc::new(DiscardingHandler));
    let address = ADDRESS;
    let body = vec![7; 1_000_000];
    let response = client.call(address, request(0, body.clone()), Duration::from_secs(1)).await.unwrap();
    assert_eq!(response.body, body);
    network.cut(ip(1), ip(2));
    let lost = client.call(address, request(0, "lost"), Duration::from_secs(5)).await;
    assert_matches!(lost, Err(RemotingError::Timeout { .. }));
    network.repair(ip(1), ip(2));
    assert!(client.call(address, request(0, "again"), Duration::from_secs(1)).await.is_ok());
    assert_eq!(server.connections(), 1);
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert_eq!(server.connections(), 1);
    tokio::time::sleep(Duration::from_secs(50)).await;
    assert_eq!((server.connections(), handler.closed()), (0, 1));
    network.crash(ip(1));
    let after_crash = client.call(address, request(0, "unanswered"), Duration::from_secs(1)).await;
    assert_matches!(after_crash, Err(RemotingError::Connect { .. }));
}

/// A server on the first host, and the second host.
fn start_server(handler: &Arc<TestHandler>) -> (Server, Network) {
    let network = MemoryNetwork::new(5);
    let [one, other] = [1, 2].map(|number| Network::Memory { network: network.clone(), host: ip(number) });
    let config = ServerConfig::new("0.0.0.0:10911".parse().unwrap());
    (Server::bind(config, &one, handler.clone()).unwrap(), other)
}

#[tokio::test(start_paused = true)]
async fn a_frame_whose_rest_does_not_come_closes_its_connection_and_no_other() {
    let (server, host) = start_server(&TestHandler::echo());
    let client = RemotingClient::new(ClientConfig::default(), host.clone(), Arc::new(DiscardingHandler));
    let (_reader, mut slow) = host.connect(ADDRESS).await.unwrap().into_split();
    let started = Instant::now();
    slow.write_all(&(1_u32 << 20).to_be_bytes()).await.unwrap();
    loop {
        // Neither of them is ever idle.
        assert!(client.call(ADDRESS, request(0, "alive"), Duration::from_secs(1)).await.is_ok());
        if server.connections() == 1 {
            break;
        }
        _ = slow.write_all(b"x").await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let (took, allowed) = (started.elapsed(), ConnectionLimits::default().frame_time_max);
    assert!((allowed..allowed + Duration::from_secs(10)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_throttled_connection_is_read_later_and_the_others_at_once() {
    let rest = Duration::from_secs(1);
    let handler = TestHandler::new(move |connection, requests| {
        for request in requests.drain(..) {
            if request.body == "wrong" {
                connection.throttle(rest);
                assert!(connection.throttle_remaining().is_some());
            }
            connection.send(echo_response(&request));
        }
    });
    let (_server, host) = start_server(&handler);
    let client = || RemotingClient::new(ClientConfig::default(), host.clone(), Arc::new(DiscardingHandler));
    let (slowed, other) = (client(), client());
    let timed_call = async |client: &RemotingClient, body: &'static str| {
        let started = Instant::now();
        client.call(ADDRESS, request(0, body), Duration::from_secs(3)).await.unwrap();
        started.elapsed()
    };
    assert!(timed_call(&slowed, "wrong").await < rest);
    let (late, soon) = tokio::join!(timed_call(&slowed, "again"), timed_call(&other, "right"));
    assert!(late > rest / 2 && soon < rest / 2, "{late:?} {soon:?}");
    assert!(timed_call(&slowed, "right").await < rest / 2);
}
