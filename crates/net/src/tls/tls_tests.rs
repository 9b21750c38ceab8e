//! Tests of `tls`, over TCP and in memory.

use std::assert_matches;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, date_time_ymd,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::{Listener, MemoryNetwork, Network, Stream};

/// Long enough for the slowest machine.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    fn trusted(&self) -> TrustedCertificates {
        TrustedCertificates::from_pem(self.certificate.as_bytes()).unwrap()
    }

    fn sign(&self, change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
        let mut params = CertificateParams::new(["broker".to_owned()]).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    fn identity(&self, change: impl FnOnce(&mut CertificateParams)) -> Identity {
        let (certificate, key) = self.sign(change);
        Identity::from_pem(certificate.as_bytes(), key.as_bytes(), None).unwrap()
    }
}

fn server(mode: TlsMode, identity: &Identity, clients: &ClientCertificates) -> Tls {
    Tls { server: Some(ServerTls::new(mode, identity, clients).unwrap()), client: None }
}

fn client(trust: Trust, identity: Option<&Identity>) -> Tls {
    Tls { server: None, client: Some(ClientTls::new(trust, identity)) }
}

fn trusting_all() -> Tls {
    Tls { server: None, client: Some(ClientTls::trusting_everybody()) }
}

fn networks() -> [Network; 2] {
    [Network::Tcp, memory()]
}

fn memory() -> Network {
    Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) }
}

fn listen(network: &Network, tls: Tls) -> (Listener, String) {
    let network = network.with_tls(tls, Tls::default());
    let listener = network.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

async fn connect(network: &Network, tls: Tls, address: &str) -> io::Result<Stream> {
    let connected = network.with_tls(tls, Tls::default());
    tokio::time::timeout(TIMEOUT, connected.connect(address)).await.expect("it ends somehow")
}

/// Echoes everything, on every connection.
fn echo(listener: Listener) {
    tokio::spawn(async move {
        loop {
            let (mut reader, mut writer) = listener.accept().await.unwrap().into_split();
            tokio::spawn(async move {
                let mut buffer = vec![0; 5_000];
                while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                    if writer.write_all(&buffer[..count]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
}

/// The bytes that the other end sends back.
async fn round_trip(stream: Stream, bytes: &[u8]) -> io::Result<Vec<u8>> {
    let (mut reader, mut writer) = stream.into_split();
    let mut back = vec![0; bytes.len()];
    let exchange = async {
        let (wrote, read) = tokio::join!(writer.write_all(bytes), reader.read_exact(&mut back));
        read?;
        wrote
    };
    tokio::time::timeout(TIMEOUT, exchange).await.expect("it ends somehow")?;
    Ok(back)
}

#[tokio::test]
async fn plain_connections_and_tls_share_a_permissive_port() {
    for network in networks() {
        let identity = Identity::made_up().unwrap();
        let (listener, address) =
            listen(&network, server(TlsMode::Permissive, &identity, &ClientCertificates::NotRequested));
        echo(listener);
        for tls in [Tls::default(), trusting_all(), Tls::default()] {
            let stream = connect(&network, tls, &address).await.unwrap();
            assert_eq!(round_trip(stream, b"hello").await.unwrap(), b"hello");
        }
    }
}

#[tokio::test]
async fn megabytes_arrive_as_they_were_sent_although_the_socket_is_full_now_and_then() {
    for network in networks() {
        let identity = Identity::made_up().unwrap();
        let (listener, address) =
            listen(&network, server(TlsMode::Enforcing, &identity, &ClientCertificates::NotRequested));
        echo(listener);
        let bytes: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_be_bytes).collect();
        let stream = connect(&network, trusting_all(), &address).await.unwrap();
        assert!(round_trip(stream, &bytes).await.unwrap() == bytes);
    }
}

#[tokio::test]
async fn an_enforcing_port_closes_plain_connections_and_keeps_serving() {
    for network in networks() {
        let identity = Identity::made_up().unwrap();
        let (listener, address) =
            listen(&network, server(TlsMode::Enforcing, &identity, &ClientCertificates::NotRequested));
        echo(listener);
        for _ in 0..3 {
            let stream = connect(&network, Tls::default(), &address).await.unwrap();
            assert!(round_trip(stream, b"\0\0\0\x20 a plain frame").await.is_err());
        }
        let stream = connect(&network, trusting_all(), &address).await.unwrap();
        assert_eq!(round_trip(stream, b"hello").await.unwrap(), b"hello");
    }
}

#[tokio::test]
async fn a_client_learns_that_the_server_speaks_no_tls() {
    for network in networks() {
        let (listener, address) = listen(&network, Tls::default());
        tokio::spawn(async move {
            loop {
                let (mut reader, _writer) = listener.accept().await.unwrap().into_split();
                let _ = reader.read_u8().await;
            }
        });
        let error = connect(&network, trusting_all(), &address).await.unwrap_err();
        assert_matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset,
            "{error}"
        );
    }
}

#[tokio::test]
async fn garbage_that_looks_like_a_handshake_ends_its_connection() {
    for network in networks() {
        let identity = Identity::made_up().unwrap();
        let (listener, address) =
            listen(&network, server(TlsMode::Permissive, &identity, &ClientCertificates::NotRequested));
        echo(listener);
        for garbage in
            [&[22; 600][..], &[22, 3, 1, 0xff, 0xff, 1, 2, 3, 4, 5], &[22, 3, 1, 0, 4, 1, 0xff, 0xff, 0xff]]
        {
            let (mut reader, mut writer) =
                connect(&network, Tls::default(), &address).await.unwrap().into_split();
            writer.write_all(garbage).await.unwrap();
            writer.shutdown().await.unwrap();
            let mut response = Vec::new();
            let _ = tokio::time::timeout(TIMEOUT, reader.read_to_end(&mut response)).await.expect("it ends");
            assert!(response.len() < 16, "an alert at most: {response:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_that_hangs_is_ended() {
    let network = memory();
    let identity = Identity::made_up().unwrap();
    for (mode, first) in [(TlsMode::Permissive, &[22, 3, 1][..]), (TlsMode::Enforcing, &[])] {
        let (listener, address) =
            listen(&network, server(mode, &identity, &ClientCertificates::NotRequested));
        let (_reader, mut writer) = connect(&network, Tls::default(), &address).await.unwrap().into_split();
        writer.write_all(first).await.unwrap();
        let (mut reader, writer) = listener.accept().await.unwrap().into_split();
        let started = tokio::time::Instant::now();
        assert_eq!(reader.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!((reader::HANDSHAKE_TIMEOUT..reader::HANDSHAKE_TIMEOUT * 2).contains(&started.elapsed()));
        assert!(writer.try_write(b"x").is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn records_may_be_cut_at_every_byte() {
    let network = memory();
    let authority = Authority::new();
    let identity = authority.identity(|_| ());
    let clients = ClientCertificates::Required(Trust::SignedBy(authority.trusted()));
    let (listener, address) = listen(&network, server(TlsMode::Permissive, &identity, &clients));
    echo(listener);
    let relay = network.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let relay_address = relay.local_addr().unwrap().to_string();
    let upstream_network = network.clone();
    tokio::spawn(async move {
        let near = relay.accept().await.unwrap().into_split();
        let far = upstream_network.connect(&address).await.unwrap().into_split();
        for (mut reader, mut writer) in [(near.0, far.1), (far.0, near.1)] {
            tokio::spawn(async move {
                while let Ok(byte) = reader.read_u8().await {
                    writer.write_u8(byte).await.unwrap();
                }
            });
        }
    });
    let tls = client(Trust::SignedBy(authority.trusted()), Some(&identity));
    let stream = connect(&network, tls, &relay_address).await.unwrap();
    let bytes: Vec<u8> = (0..20_000).map(|at| at as u8).collect();
    assert!(round_trip(stream, &bytes).await.unwrap() == bytes);
}

#[tokio::test]
async fn client_certificates_decide_admission_where_they_are_required() {
    let (trusted_ca, other) = (Authority::new(), Authority::new());
    let expired = |params: &mut CertificateParams| {
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    };
    let only_for = |usage| move |params: &mut CertificateParams| params.extended_key_usages = vec![usage];
    let (for_client, for_server) =
        (only_for(ExtendedKeyUsagePurpose::ClientAuth), only_for(ExtendedKeyUsagePurpose::ServerAuth));
    let presented = [
        ("nothing", None),
        ("of another authority", Some(other.identity(|_| ()))),
        ("expired", Some(trusted_ca.identity(expired))),
        ("for any use", Some(trusted_ca.identity(|_| ()))),
        ("for clients", Some(trusted_ca.identity(for_client))),
        ("for servers", Some(trusted_ca.identity(for_server))),
    ];
    let signed = || Trust::SignedBy(trusted_ca.trusted());
    let table = [
        (ClientCertificates::NotRequested, [true, true, true, true, true, true]),
        (ClientCertificates::Optional(Trust::Everybody), [true, true, true, true, true, true]),
        (ClientCertificates::Required(Trust::Everybody), [false, true, true, true, true, true]),
        (ClientCertificates::Optional(signed()), [true, false, false, true, true, false]),
        (ClientCertificates::Required(signed()), [false, false, false, true, true, false]),
        (
            ClientCertificates::ReplicationPeers(trusted_ca.trusted()),
            [false, false, false, true, false, true],
        ),
    ];
    let identity = trusted_ca.identity(|_| ());
    for network in networks() {
        for (clients, expected) in &table {
            let (listener, address) = listen(&network, server(TlsMode::Enforcing, &identity, clients));
            echo(listener);
            for ((what, identity), is_admitted) in presented.iter().zip(expected) {
                let tls = client(signed(), identity.as_ref());
                // A client may notice the rejection only on its first read.
                let response = match connect(&network, tls, &address).await {
                    Ok(stream) => round_trip(stream, b"hello").await,
                    Err(error) => Err(error),
                };
                assert_eq!(response.is_ok(), *is_admitted, "{clients:?}, certificate {what}: {response:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_verifying_client_refuses_untrusted_and_expired_certificates() {
    let (trusted_ca, other) = (Authority::new(), Authority::new());
    let expired = trusted_ca.identity(|params| {
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    });
    assert_eq!(expired.expires_at(), Some(1_609_459_200));
    let servers = [(trusted_ca.identity(|_| ()), true), (other.identity(|_| ()), false), (expired, false)];
    for (identity, is_trusted) in servers {
        let (listener, address) =
            listen(&Network::Tcp, server(TlsMode::Permissive, &identity, &ClientCertificates::NotRequested));
        echo(listener);
        let checked =
            connect(&Network::Tcp, client(Trust::SignedBy(trusted_ca.trusted()), None), &address).await;
        assert_eq!(checked.is_ok(), is_trusted, "{checked:?}");
        assert!(connect(&Network::Tcp, trusting_all(), &address).await.is_ok());
    }
}

#[tokio::test]
async fn new_certificates_count_from_the_next_connection_on_while_others_stay_open() {
    let (old, new) = (Authority::new(), Authority::new());
    let not_requested = ClientCertificates::NotRequested;
    let tls = ServerTls::new(TlsMode::Permissive, &old.identity(|_| ()), &not_requested).unwrap();
    let (listener, address) = listen(&Network::Tcp, Tls { server: Some(tls.clone()), client: None });
    echo(listener);
    let trusting = |authority: &Authority| client(Trust::SignedBy(authority.trusted()), None);
    let (mut reader, mut writer) =
        connect(&Network::Tcp, trusting(&old), &address).await.unwrap().into_split();
    for _ in 0..20 {
        tls.replace(&new.identity(|_| ()), &not_requested).unwrap();
        assert!(connect(&Network::Tcp, trusting(&new), &address).await.is_ok());
        assert!(connect(&Network::Tcp, trusting(&old), &address).await.is_err());
        tls.replace(&old.identity(|_| ()), &not_requested).unwrap();
        assert!(connect(&Network::Tcp, trusting(&old), &address).await.is_ok());
        writer.write_u8(7).await.unwrap();
        assert_eq!(reader.read_u8().await.unwrap(), 7);
    }
}

#[tokio::test]
async fn a_writer_before_the_end_of_the_handshake_waits_for_it() {
    for network in networks() {
        let identity = Identity::made_up().unwrap();
        let (listener, address) =
            listen(&network, server(TlsMode::Permissive, &identity, &ClientCertificates::NotRequested));
        let accepting = tokio::spawn(async move {
            let (mut reader, mut writer) = listener.accept().await.unwrap().into_split();
            assert_eq!(writer.try_write(b"x").unwrap_err().kind(), io::ErrorKind::WouldBlock);
            let writing = tokio::spawn(async move { writer.write_all(b"welcome").await });
            assert_eq!(reader.read_u8().await.unwrap(), 1);
            writing.await.unwrap().unwrap();
        });
        let (mut reader, mut writer) =
            connect(&network, trusting_all(), &address).await.unwrap().into_split();
        writer.write_u8(1).await.unwrap();
        let mut welcome = [0; 7];
        reader.read_exact(&mut welcome).await.unwrap();
        assert_eq!(&welcome, b"welcome");
        accepting.await.unwrap();
    }
}

#[tokio::test]
async fn a_port_negotiates_its_protocol_with_clients_that_use_alpn() {
    let identity = Identity::made_up().unwrap();
    let requesting =
        |protocol| Tls { server: None, client: Some(ClientTls::trusting_everybody().with_alpn(protocol)) };
    for (supported, requested, is_open) in [("h2", "h2", true), ("h2", "http/1.1", false)] {
        let network = memory().with_tls(
            server(TlsMode::Permissive, &identity, &ClientCertificates::NotRequested),
            Tls::default(),
        );
        let listener = network.bind("127.0.0.1:0".parse().unwrap()).unwrap().with_alpn(supported);
        let address = listener.local_addr().unwrap().to_string();
        echo(listener);
        let requested = connect(&network, requesting(requested), &address).await;
        assert_eq!(requested.is_ok(), is_open, "{requested:?}");
        let without_alpn = connect(&network, trusting_all(), &address).await.unwrap();
        assert_eq!(round_trip(without_alpn, b"hello").await.unwrap(), b"hello");
    }
}

#[tokio::test]
async fn members_have_a_network_of_their_own() {
    let trusted_ca = Authority::new();
    let identity = trusted_ca.identity(|_| ());
    let members = Tls {
        client: Some(ClientTls::new(Trust::SignedBy(trusted_ca.trusted()), Some(&identity))),
        ..server(TlsMode::Enforcing, &identity, &ClientCertificates::ReplicationPeers(trusted_ca.trusted()))
    };
    let network = Network::Tcp.with_tls(trusting_all(), members);
    let listener = network.among_members().bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    echo(listener);
    let member = network.among_members().connect(&address).await.unwrap();
    assert_eq!(round_trip(member, b"vote").await.unwrap(), b"vote");
    for non_member in [network, Network::Tcp] {
        let response = match non_member.connect(&address).await {
            Ok(stream) => round_trip(stream, b"vote").await,
            Err(error) => Err(error),
        };
        assert!(response.is_err());
    }
}

#[test]
fn invalid_pem_files_give_descriptive_errors() {
    let authority = Authority::new();
    let ((certificate, key), (_, other_key)) = (authority.sign(|_| ()), authority.sign(|_| ()));
    let read = |certificate: &str, key: &str| {
        Identity::from_pem(certificate.as_bytes(), key.as_bytes(), None)
            .map(drop)
            .map_err(|error| error.to_string())
    };
    assert_eq!(read(&certificate, &key), Ok(()));
    assert_eq!(read(&certificate, &other_key).unwrap_err(), "the certificate belongs to another private key");
    assert_eq!(read("", &key).unwrap_err(), "it has no certificate in PEM format");
    assert_eq!(read(&certificate, &certificate).unwrap_err(), "it has no private key in PEM format");
    let two = format!("{certificate}{}", &certificate[..certificate.len() / 2]);
    assert!(
        read(&two, &key).unwrap_err().starts_with("certificate 2 in it is corrupt: the text ends before")
    );
    assert!(
        read(&certificate, &key[..key.len() / 2]).unwrap_err().starts_with("its private key cannot be used")
    );
}

#[test]
fn certificates_and_keys_are_accepted_in_common_file_layouts() {
    let authority = Authority::new();
    let (certificate, key) = authority.sign(|_| ());
    let (other, _) = authority.sign(|_| ());
    let read =
        |certificate: &str, key: &str| Identity::from_pem(certificate.as_bytes(), key.as_bytes(), None);
    let presented = |certificate: &str, key: &str| read(certificate, key).unwrap().0.cert.clone();
    let leaf = presented(&certificate, &key);
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let with_attributes = |text: &str| format!("Bag Attributes\n    friendlyName: broker\n{text}");
    let parameters = |text: &str| {
        format!("-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n{text}")
    };
    for change in [&windows as &dyn Fn(&str) -> String, &with_attributes, &parameters] {
        assert_eq!(presented(&change(&certificate), &change(&key)), leaf);
    }
    let in_one_file = format!("{key}{certificate}");
    assert_eq!(presented(&in_one_file, &in_one_file), leaf);
    for label in ["X509 CERTIFICATE", "TRUSTED CERTIFICATE"] {
        assert_eq!(presented(&certificate.replace("CERTIFICATE", label), &key), leaf);
    }
    for chain in [
        [&certificate, &other, &authority.certificate],
        [&other, &certificate, &authority.certificate],
        [&authority.certificate, &other, &certificate],
    ] {
        let chain = presented(&chain.map(String::as_str).concat(), &key);
        assert!(chain.len() == 3 && chain[0] == leaf[0], "the own certificate is shown first");
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let certificate = CertificateParams::new([]).unwrap().signed_by(&key, &authority.issuer).unwrap();
    assert!(read(&certificate.pem(), &key.serialize_pem()).is_ok());
}

#[test]
fn a_certificate_expires_with_the_first_of_its_own_chain() {
    let authority = |name: &str, year, parent: Option<&Authority>| {
        let mut params = CertificateParams::new([]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let signed =
            parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, &parent.issuer));
        Authority { certificate: signed.unwrap().pem(), issuer: Issuer::new(params, key) }
    };
    let at = date_time_ymd(2030, 1, 1).unix_timestamp().unsigned_abs();
    for [root_year, middle_year, leaf] in [[2030, 2040, 2040], [2040, 2030, 2040], [2040, 2040, 2030]] {
        let root = authority("root", root_year, None);
        let middle = authority("middle", middle_year, Some(&root));
        let (certificate, key) = middle.sign(|params| params.not_after = date_time_ymd(leaf, 1, 1));
        let chain = certificate + &middle.certificate;
        let identity = Identity::from_pem(chain.as_bytes(), key.as_bytes(), None).unwrap();
        let trusted = [authority("unrelated", 2020, None), authority("root", 2020, None), root];
        let expiry = identity.expiry(&trusted.map(|one| one.trusted()));
        assert_eq!(expiry, Some(Expiry { at, is_ca_certificate: leaf != 2030 }));
    }
}

#[tokio::test]
async fn an_unsupported_signature_algorithm_is_named() {
    // The common OID prefix of ECDSA with SHA-2. The next byte selects the hash.
    const ALGORITHM: [u8; 7] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];
    let authority = Authority::new();
    for (hash, name) in [(1, "ecdsa-with-SHA224"), (9, "OID 1.2.840.10045.4.3.9")] {
        let mut certified = (*authority.identity(|_| {}).0).clone();
        let mut bytes = certified.cert[0].to_vec();
        let positions = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(&ALGORITHM)));
        assert_eq!(positions.len(), 2, "a certificate names its algorithm twice");
        for at in positions {
            bytes[at + ALGORITHM.len()] = hash;
        }
        certified.cert[0] = bytes.into();
        let network = memory();
        let tls = server(TlsMode::Enforcing, &Identity(certified.into()), &ClientCertificates::NotRequested);
        let (listener, address) = listen(&network, tls);
        echo(listener);
        let connected = connect(&network, client(Trust::SignedBy(authority.trusted()), None), &address).await;
        let error = connected.map(drop).unwrap_err().to_string();
        assert!(error.contains(&format!("unsupported signature algorithm, {name}:")), "{error}");
    }
}
