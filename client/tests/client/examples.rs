//! Runs the programs of `client/examples`, against the cluster of `support`.
#![allow(dead_code, reason = "their `main` only reads the arguments")]

#[path = "../../examples/fifo.rs"]
mod fifo;
#[path = "../../examples/request.rs"]
mod request;
#[path = "../../examples/roundtrip.rs"]
mod roundtrip;
#[path = "../../examples/secure.rs"]
mod secure;
#[path = "../../examples/transaction.rs"]
mod transaction;

use net::{ClientCertificates, Identity, Network, ServerTls, Tls, TlsMode};
use protocol::RequestCode;
use protocol::header::AckMessageRequestHeader;
use trireme_client::Credentials;

use crate::support::{MockCluster, TIMEOUT};

#[tokio::test]
async fn the_examples_do_what_they_say() {
    let cluster = MockCluster::start(1, &[("TBW102", 4), ("DefaultCluster_REPLY_TOPIC", 1)]);
    let (broker, name_server) = (&cluster.brokers[0], cluster.name_server());
    let all = async {
        roundtrip::run(&name_server, 10).await.unwrap();
        transaction::run(&name_server).await.unwrap();
        fifo::run(&name_server).await.unwrap();
        request::run(&name_server).await.unwrap();
    };
    tokio::time::timeout(TIMEOUT, all).await.unwrap();
    assert_eq!(broker.records("Roundtrip").len(), 11);
    assert_eq!(broker.decisions(), [(0, true), (1, false)]);
    assert_eq!(broker.requests::<AckMessageRequestHeader>(RequestCode::AckMessage).len(), 6);
}

#[tokio::test]
async fn the_secure_example_signs_its_requests_and_trusts_only_its_authority() {
    let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["broker".to_owned()]).unwrap());
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    let identity = Identity::from_pem(certificate.as_bytes(), key.as_bytes(), None).unwrap();
    let server = ServerTls::new(TlsMode::Enforcing, &identity, &ClientCertificates::NotRequested).unwrap();
    let network = Network::Tcp.with_tls(Tls { server: Some(server), client: None }, Tls::default());
    let cluster = MockCluster::start_on(network, 1, &[("Orders", 1)]);
    let run = async |authority: String| {
        secure::run(&cluster.name_server(), authority.as_bytes(), Credentials::new("shop", "secret")).await
    };
    let untrusted = run(other.cert.pem()).await.unwrap_err();
    assert!(!untrusted.downcast_ref::<trireme_client::ClientError>().unwrap().is_retryable(), "{untrusted}");
    run(certificate).await.unwrap();
    assert_eq!(cluster.bodies(), ["confidential"]);
    let key = auth::SigningKey::new("secret");
    assert!(cluster.brokers[0].received.lock().iter().all(|request| key.verify_request(request)));
}
