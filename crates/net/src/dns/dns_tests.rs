//! Connections to host names while lookups are slow, fail, or return new addresses.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::lookups::NO_SUCH_NAME;
use super::resolver::classify_not_found;
use crate::{DnsFault, Listener, MemoryNetwork, Network};

const DNS_TIMEOUT: Duration = Duration::from_secs(5);

fn host(number: u8) -> IpAddr {
    [10, 0, 0, number].into()
}

/// A client on host 1, and servers on hosts 2 and 3. The name `mq` resolves to host 2.
struct Fixture {
    network: MemoryNetwork,
    client: Network,
    _listeners: [Listener; 2],
}

impl Fixture {
    fn new() -> Self {
        let network = MemoryNetwork::new(1);
        network.set_dns_record("mq", &[host(2)]);
        let on = |number| Network::Memory { network: network.clone(), host: host(number) };
        let listeners = [2, 3].map(|number| on(number).bind("0.0.0.0:1".parse().unwrap()).unwrap());
        Self { client: on(1), _listeners: listeners, network }
    }

    fn set_fault(&self, fault: Option<DnsFault>) {
        self.network.set_dns_fault(host(1), fault);
    }

    async fn connect_with_timeout(&self, ms: u64) -> Result<IpAddr, ErrorKind> {
        let connected = timeout(Duration::from_millis(ms), self.client.connect("mq:1")).await;
        Ok(connected.map_err(|_| ErrorKind::TimedOut)?.map_err(|error| error.kind())?.peer().ip())
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_outlives_the_timeout_of_its_caller() {
    let fixture = Fixture::new();
    fixture.set_fault(Some(DnsFault::Slow(DNS_TIMEOUT)));
    assert_eq!(fixture.connect_with_timeout(1_000).await, Err(ErrorKind::TimedOut));
    sleep(DNS_TIMEOUT).await;
    assert_eq!(fixture.connect_with_timeout(30).await, Ok(host(2)));
}

#[tokio::test(start_paused = true)]
async fn the_last_answer_is_used_while_lookups_are_slow_or_fail() {
    for fault in
        [DnsFault::Slow(DNS_TIMEOUT), DnsFault::Failing(DNS_TIMEOUT), DnsFault::Failing(Duration::ZERO)]
    {
        let fixture = Fixture::new();
        fixture.client.resolver().prefetch("mq:1");
        fixture.set_fault(Some(fault));
        for _ in 0..3 {
            assert_eq!(fixture.connect_with_timeout(30).await, Ok(host(2)), "{fault:?}");
            sleep(Duration::from_secs(3_600)).await;
        }
        fixture.network.crash(host(2));
        assert_eq!(fixture.connect_with_timeout(30).await, Err(ErrorKind::ConnectionRefused), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_connection_finds_a_host_that_has_moved_also_through_a_distant_dns_server() {
    for ms in [0, 5, 300] {
        let fixture = Fixture::new();
        fixture.set_fault(Some(DnsFault::Slow(Duration::from_millis(ms))));
        assert_eq!(fixture.connect_with_timeout(ms + 5).await, Ok(host(2)));
        fixture.network.set_dns_record("mq", &[host(3)]);
        assert_eq!(fixture.connect_with_timeout(ms + 5).await, Ok(host(3)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_abandons_an_unresponsive_former_address_when_dns_recovers() {
    let fixture = Fixture::new();
    assert_eq!(fixture.connect_with_timeout(5).await, Ok(host(2)));
    fixture.network.power_off(host(2));
    fixture.set_fault(Some(DnsFault::Failing(Duration::ZERO)));
    let dns_recovers = async {
        sleep(Duration::from_millis(250)).await;
        fixture.set_fault(None);
        fixture.network.set_dns_record("mq", &[host(3)]);
    };
    assert_eq!(tokio::join!(fixture.connect_with_timeout(350), dns_recovers).0, Ok(host(3)));
}

#[tokio::test(start_paused = true)]
async fn a_lost_query_neither_delays_nor_replaces_a_later_answer() {
    let fixture = Fixture::new();
    fixture.set_fault(Some(DnsFault::Slow(DNS_TIMEOUT)));
    assert_eq!(fixture.connect_with_timeout(1_000).await, Err(ErrorKind::TimedOut));
    fixture.set_fault(None);
    fixture.network.set_dns_record("mq", &[host(3)]);
    assert_eq!(fixture.connect_with_timeout(5).await, Ok(host(3)));
    sleep(DNS_TIMEOUT).await;
    fixture.set_fault(Some(DnsFault::Failing(Duration::ZERO)));
    assert_eq!(fixture.connect_with_timeout(5).await, Ok(host(3)));
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_not_cached_and_each_address_is_tried() {
    let fixture = Fixture::new();
    fixture.network.set_dns_record("mq", &[]);
    assert_eq!(fixture.connect_with_timeout(5).await, Err(ErrorKind::HostUnreachable));
    fixture.network.set_dns_record("mq", &[host(9), host(3)]);
    assert_eq!(fixture.connect_with_timeout(5).await, Ok(host(3)));
}

#[tokio::test(start_paused = true)]
async fn first_lookups_are_awaited_together_and_only_once() {
    let fixture = Fixture::new();
    fixture.set_fault(Some(DnsFault::Slow(DNS_TIMEOUT)));
    for ms in [5_005, 1] {
        let awaited = fixture.client.resolver().await_first_lookups(&["unknown:1", "mq:1", "10.0.0.3:1"]);
        timeout(Duration::from_millis(ms), awaited).await.unwrap();
        assert_eq!(fixture.connect_with_timeout(30).await, Ok(host(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_with_addresses_of_several_kinds_counts_once() {
    let fixture = Fixture::new();
    let others = ["fd00::2", "127.0.1.1"].map(|ip| ip.parse().unwrap());
    fixture.network.set_dns_record("mq", &[others[0], host(3), others[1], host(2), host(3)]);
    assert_eq!(fixture.client.resolver().server_addresses("mq:1").await, ["10.0.0.2:1", "10.0.0.3:1"]);
    assert_eq!(fixture.client.resolver().server_addresses("unknown:1").await, ["unknown:1"]);
}

#[tokio::test]
async fn the_system_resolves_localhost() {
    let listener = Network::Tcp.bind("0.0.0.0:0".parse().unwrap()).unwrap();
    let address = format!("localhost:{}", listener.local_addr().unwrap().port());
    assert!(Network::Tcp.connect(&address).await.unwrap().peer().ip().is_loopback());
}

#[tokio::test(start_paused = true)]
async fn a_deleted_name_does_not_lead_to_the_next_owner_of_its_address() {
    let fixture = Fixture::new();
    assert_eq!(fixture.connect_with_timeout(5).await, Ok(host(2)));
    fixture.network.set_dns_record("mq", &[]);
    assert_eq!(fixture.connect_with_timeout(5).await, Err(NO_SUCH_NAME));
    fixture.set_fault(Some(DnsFault::Slow(Duration::from_millis(200))));
    fixture.network.set_dns_record("mq", &[host(3)]);
    assert_eq!(fixture.connect_with_timeout(205).await, Ok(host(3)));
}

#[test]
fn only_a_negative_dns_answer_means_not_found() {
    for (text, is_not_found) in [
        ("Name or service not known", true),
        ("Name does not resolve", true),
        ("Temporary failure in name resolution", false),
        ("Try again", false),
    ] {
        let error = std::io::Error::other(format!("failed to lookup address information: {text}"));
        assert_eq!(classify_not_found(error).kind() == NO_SUCH_NAME, is_not_found, "{text}");
    }
}
