//! A broker without users serves only its own machine, on every port.

use std::net::IpAddr;
use std::time::Duration;

use net::{ClientTls, Network, Tls};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::simulated::{MASTER, SimWorld};
use crate::support::{Client, member_tls_keys, plaintext_response, send_request};

const LOCAL_ONLY: (&str, &str) = ("openToAll", "false");
const REMOTE_HOST: [u8; 4] = [10, 0, 0, 77];
/// What an empty slave sends first: the end of its log.
const FIRST_REPORT: [u8; 8] = [0; 8];

fn port(number: u16) -> String {
    format!("{MASTER}:{number}")
}

fn assert_refused(response: &RemotingCommand) {
    assert_eq!(response.code, ResponseCode::NoPermission.number(), "{response:?}");
    let remark = response.remark.as_deref().unwrap_or_default();
    assert!(remark.contains("authenticationEnabled=true") && remark.contains("openToAll=true"), "{remark}");
}

/// Whether the HA port sends any data to a slave on this network.
async fn replicates_to(network: &Network) -> bool {
    let Ok(stream) = network.connect(&port(10912)).await else { return false };
    let (mut reader, mut writer) = stream.into_split();
    writer.write_all(&FIRST_REPORT).await.is_ok() && reader.read_u8().await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn only_the_brokers_machine_gets_in_and_health_checks_stay_open() {
    let world = SimWorld::new();
    let _broker = world.start(&[LOCAL_ONLY]).await;
    let own = world.host(MASTER);
    let other = world.host(REMOTE_HOST.into());
    for address in [10911, 10909].map(port) {
        Client::with_network(own.clone(), &address).send("T", 0, "order", "").await;
        assert_refused(
            &Client::with_network(other.clone(), &address).call(send_request("T", 0, "order", "")).await,
        );
        let health = plaintext_response(&other, &address, b"GET /livez HTTP/1.0\r\n\r\n").await;
        assert!(String::from_utf8_lossy(&health).contains(" 200 "), "{health:?}");
    }
    assert!(replicates_to(&own).await);
    assert!(!replicates_to(&other).await);

    let diagnostics = RemotingCommand::request(RequestCode::GetDiagnostics);
    let report = Client::with_network(own, &port(10911)).call(diagnostics).await.body;
    let report = String::from_utf8_lossy(&report);
    assert!(report.contains("other_machine") && report.contains("10.0.0.77"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn the_key_opens_the_ports_for_clients_and_slaves() {
    let world = SimWorld::new();
    let _broker = world.start(&[("openToAll", "true")]).await;
    let other = world.host(REMOTE_HOST.into());
    Client::with_network(other.clone(), &port(10911)).send("T", 0, "order", "").await;
    assert!(replicates_to(&other).await);
}

#[tokio::test(start_paused = true)]
async fn the_raft_port_closes_a_connection_from_another_machine_at_once() {
    let peers = format!("n0-{}", port(40911));
    let world = SimWorld::new();
    let replica = [
        LOCAL_ONLY,
        ("enableDLegerCommitLog", "true"),
        ("dLegerGroup", "broker-a"),
        ("dLegerPeers", &peers),
        ("dLegerSelfId", "n0"),
        ("mappedFileSizeCommitLog", "8388608"),
    ];
    let _broker = world.start(&replica).await;
    for (host, is_closed) in [(MASTER, false), (IpAddr::from(REMOTE_HOST), true)] {
        let (mut reader, _writer) = world.host(host).connect(&port(40911)).await.unwrap().into_split();
        let read = tokio::time::timeout(Duration::from_millis(200), reader.read_u8()).await;
        assert_eq!(matches!(read, Ok(Err(_))), is_closed, "{host}");
    }
}

fn proxy_header(client: &str) -> bytes::BytesMut {
    format!("PROXY TCP4 {client} {MASTER} 5000 10911\r\n").as_str().into()
}

/// The response to a request that a load balancer on host `proxy` forwards for `client`.
async fn through_proxy(proxy: &Network, client: &str, request: &RemotingCommand) -> String {
    let mut bytes = proxy_header(client);
    protocol::frame::encode(request, &mut bytes);
    let (mut reader, mut writer) = proxy.connect(&port(10911)).await.unwrap().into_split();
    writer.write_all(&bytes).await.unwrap();
    let mut frame = vec![0; reader.read_u32().await.unwrap() as usize];
    reader.read_exact(&mut frame).await.unwrap();
    String::from_utf8_lossy(&frame).into_owned()
}

#[tokio::test(start_paused = true)]
async fn a_proxy_on_the_machine_passes_on_only_clients_of_the_machine() {
    for trusted in [&format!("{MASTER},10.0.0.77"), ""] {
        let world = SimWorld::new();
        let _broker = world.start(&[LOCAL_ONLY, ("proxyProtocolTrustedPeers", trusted)]).await;
        for (proxy, client, is_refused) in [
            (MASTER, "127.0.0.1", false),
            (MASTER, "10.0.0.78", true),
            (REMOTE_HOST.into(), "127.0.0.1", true),
        ] {
            let response =
                through_proxy(&world.host(proxy), client, &send_request("T", 0, "order", "")).await;
            assert_eq!(response.contains("openToAll=true"), is_refused, "{response}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_untrusted_header_keeps_a_remote_client_from_local_administration() {
    let world = SimWorld::new();
    let _broker = world.start(&[("localAdminOnly", "true")]).await;
    let change = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("traceOn=false");
    for (proxy, client, is_refused) in
        [(MASTER, "127.0.0.1", false), (MASTER, "10.0.0.78", true), (REMOTE_HOST.into(), "127.0.0.1", true)]
    {
        let response = through_proxy(&world.host(proxy), client, &change).await;
        assert_eq!(response.contains("localAdminOnly"), is_refused, "{response}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_port_for_slaves_closes_a_connection_whose_header_names_a_remote_host() {
    let world = SimWorld::new();
    let _broker = world.start(&[LOCAL_ONLY]).await;
    for (client, is_served) in [("127.0.0.1", true), ("10.0.0.78", false)] {
        let (mut reader, mut writer) = world.host(MASTER).connect(&port(10912)).await.unwrap().into_split();
        writer.write_all(&[&proxy_header(client)[..], &FIRST_REPORT].concat()).await.unwrap();
        assert_eq!(reader.read_u8().await.is_ok(), is_served, "{client}");
    }
}

#[tokio::test(start_paused = true)]
async fn required_client_certificates_open_the_ports_only_to_their_owners() {
    let directory = TempDir::new().unwrap();
    let mut keys = member_tls_keys(&directory);
    let (_, authority) = keys.pop().unwrap();
    keys.extend([
        LOCAL_ONLY,
        ("tls.server.mode", "enforcing"),
        ("tls.server.need.client.auth", "require"),
        ("tls.server.authClient", "true"),
        ("tls.server.trustCertPath", authority),
    ]);
    let world = SimWorld::new();
    let _broker = world.start(&keys).await;
    let [certificate, key] =
        ["server.pem", "server.key"].map(|name| std::fs::read(directory.path().join(name)).unwrap());
    let identity = net::Identity::from_pem(&certificate, &key, None).unwrap();
    let other = world.host(REMOTE_HOST.into());
    let with_identity = |identity| {
        let tls = Tls { client: Some(ClientTls::new(net::Trust::Everybody, identity)), server: None };
        other.with_tls(tls, Tls::default())
    };
    Client::with_network(with_identity(Some(&identity)), &port(10911)).send("T", 0, "order", "").await;
    assert!(replicates_to(&with_identity(Some(&identity))).await);
    assert!(!replicates_to(&with_identity(None)).await);
    assert!(!replicates_to(&other).await);
}

#[tokio::test(start_paused = true)]
async fn no_request_opens_the_broker_or_makes_it_need_another_machine() {
    let world = SimWorld::new();
    let _broker = world.start(&[LOCAL_ONLY]).await;
    let client = Client::with_network(world.host(MASTER), &port(10911));
    let update = async |line: String| {
        client.call(RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(line)).await
    };
    assert_eq!(update("openToAll=true".to_owned()).await.code, ResponseCode::NoPermission.number());
    let refusal = update("namesrvAddr=10.0.0.77:9876".to_owned()).await.remark;
    assert!(refusal.as_deref().is_some_and(|remark| remark.contains("openToAll=true")), "{refusal:?}");
    assert_eq!(update(format!("namesrvAddr={}", port(9876))).await.code, 0);
}
