//! Tests of `server_name`. rustls's client sends only valid names, so the tests replace its name on the wire and in its transcript.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};

use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, NamedGroup, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::tls::trust::TrustVerifier;
use crate::{ClientCertificates, Identity, MemoryNetwork, Network, ServerTls, Tls, TlsMode, Trust};

const VALID: &str = "127.0.0.1x8081x127.0.0.1x8082";
const INVALID: &[u8] = b"127.0.0.1:8081;127.0.0.1:8082";

fn with_invalid_name(bytes: &[u8]) -> Cow<'_, [u8]> {
    let mut bytes = Cow::Borrowed(bytes);
    if let Some(at) = bytes.windows(VALID.len()).position(|name| name == VALID.as_bytes()) {
        bytes.to_mut()[at..][..INVALID.len()].copy_from_slice(INVALID);
    }
    bytes
}

fn client(version: &'static SupportedProtocolVersion, provider: Arc<CryptoProvider>) -> Arc<ClientConfig> {
    let verifier = TrustVerifier::new(Trust::Everybody, false, &provider);
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

fn server() -> ServerTls {
    ServerTls::new(TlsMode::Enforcing, &Identity::made_up().unwrap(), &ClientCertificates::NotRequested)
        .unwrap()
}

/// Splits the first record, if it is a ClientHello.
fn in_records_of(fragment_bytes: usize, records: &[u8]) -> Vec<u8> {
    let [HANDSHAKE_RECORD, _, _, high, low, CLIENT_HELLO, ..] = *records else { return records.to_vec() };
    let (hello, rest) = records[RECORD_HEADER_BYTES..].split_at(number(&[high, low]));
    let record = |fragment: &[u8]| [&records[..3], &(fragment.len() as u16).to_be_bytes(), fragment].concat();
    hello.chunks(fragment_bytes).flat_map(record).chain(rest.iter().copied()).collect()
}

/// Gets a byte echoed, and returns the kind of handshake that this took.
async fn echoed(
    server: &ServerTls,
    client: &Arc<ClientConfig>,
    fragment_bytes: usize,
) -> Option<HandshakeKind> {
    let network = Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) };
    let tls = Tls { server: Some(server.clone()), client: None };
    let listener = network.with_tls(tls, Tls::default()).bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let stream = network.connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
    tokio::spawn(async move {
        let (mut reader, mut writer) = listener.accept().await?.into_split();
        writer.write_u8(reader.read_u8().await?).await
    });
    let (mut reader, mut writer) = stream.into_split();
    let mut client = ClientConnection::new(Arc::clone(client), VALID.try_into().unwrap()).unwrap();
    client.writer().write_all(b"!").unwrap();
    while client.reader().read(&mut [0]).is_err() {
        let mut bytes = Vec::new();
        while client.write_tls(&mut bytes).unwrap() > 0 {}
        for chunk in in_records_of(fragment_bytes, &with_invalid_name(&bytes)).chunks(50) {
            writer.write_all(chunk).await.ok()?;
            tokio::task::yield_now().await;
        }
        let mut read = [0; 1024];
        let count = reader.read(&mut read).await.ok().filter(|count| *count > 0)?;
        client.read_tls(&mut &read[..count]).unwrap();
        client.process_new_packets().ok()?;
    }
    client.handshake_kind()
}

#[tokio::test(start_paused = true)]
async fn a_list_of_endpoints_is_accepted_as_the_server_name() {
    for version in [&TLS12, &TLS13] {
        for fragment_bytes in [RECORD_BYTES_MAX, 100, 7] {
            let (server, client) = (server(), client(version, provider_with_rewrite(with_invalid_name)));
            assert_eq!(echoed(&server, &client, fragment_bytes).await, Some(HandshakeKind::Full));
            assert_eq!(echoed(&server, &client, fragment_bytes).await, Some(HandshakeKind::Resumed));
        }
    }
}

/// A key exchange that the server does not know.
#[derive(Debug)]
struct UnknownGroup;

impl SupportedKxGroup for UnknownGroup {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(Self))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X448
    }
}

impl ActiveKeyExchange for UnknownGroup {
    fn complete(self: Box<Self>, _peer_key: &[u8]) -> Result<SharedSecret, Error> {
        panic!("the server chose a group that it does not know")
    }

    fn pub_key(&self) -> &[u8] {
        &[1; 56]
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X448
    }
}

#[tokio::test(start_paused = true)]
async fn the_name_is_accepted_in_a_second_client_hello() {
    let mut provider = Arc::unwrap_or_clone(provider_with_rewrite(with_invalid_name));
    provider.kx_groups = vec![&UnknownGroup, X25519];
    let kind = echoed(&server(), &client(&TLS13, Arc::new(provider)), RECORD_BYTES_MAX).await;
    assert_eq!(kind, Some(HandshakeKind::FullWithHelloRetryRequest));
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_altered_in_transit_fails_the_handshake() {
    for version in [&TLS12, &TLS13] {
        assert_eq!(echoed(&server(), &client(version, provider()), RECORD_BYTES_MAX).await, None);
    }
}
