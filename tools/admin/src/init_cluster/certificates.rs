//! Creates or imports a cluster's certificate authority (CA) and its machines' certificates, for `initCluster`. A "set" is
//! the machines that host the same Raft groups.
//!
//! Invariant: the CA's key is only in the directory `secrets`, no key is ever lost, and each certificate has passed a
//! replica-to-replica TLS handshake.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use net::{
    ClientCertificates, ClientTls, Identity, MemoryNetwork, Network, ServerTls, Tls, TlsMode, Trust,
    TrustedCertificates,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SerialNumber, date_time_ymd,
};
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::directory::{ClusterDirectory, PUBLIC_MODE, SECRET_MODE};
use super::plan::{ClusterPlan, join_with};
use crate::random::random_hex;
use crate::warn;

pub(super) const CA_PATH: &str = "etc/rocketmq/ca.pem";
pub(super) const CERTIFICATE_PATH: &str = "etc/rocketmq/server.pem";
pub(super) const KEY_PATH: &str = "etc/rocketmq/server.key";
const CA_KEY_PATH: &str = "secrets/ca.key";
const CA_CERTIFICATE_PATH: &str = "secrets/ca.pem";
/// The CA certificates that machines and clients trust as of the last `initCluster` run.
pub(super) const TRUSTED_CA_PATH: &str = "application/ca.pem";
const DAY: Duration = Duration::from_secs(24 * 3_600);
const CA_VALIDITY_DAYS: u32 = 20 * 365;
const MACHINE_VALIDITY_DAYS: u32 = 2 * 365;

/// The phases of replacing the CA, one per `initCluster` run. Each phase's files interoperate with the previous phase's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum CaRotationPhase {
    /// The new CA is added to `ca.pem`, and the machines keep their certificates.
    TrustBoth,
    /// The machines get the new certificates, and `ca.pem` keeps the former CA.
    NewCertificates,
    /// `ca.pem` is replaced by the operator's file, which drops the former CA.
    Complete,
}

struct KeyPairPem {
    host: String,
    certificate: String,
    key: String,
}

/// Signs a new certificate for each machine's key, with a new CA for a new cluster. Returns when the certificates expire.
pub(super) async fn issue(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    is_new: bool,
) -> anyhow::Result<Date> {
    if is_new {
        let key = new_key()?;
        directory.add(CA_KEY_PATH, key.serialize_pem(), SECRET_MODE);
        directory.add(CA_CERTIFICATE_PATH, ca_params(plan)?.self_signed(&key)?.pem(), PUBLIC_MODE);
    }
    let issuer = Issuer::new(ca_params(plan)?, read_key(directory, CA_KEY_PATH)?);
    for (set, host) in plan.sets.iter().flat_map(|set| set.hosts().map(move |host| (set, host))) {
        let key_path = format!("{host}/{KEY_PATH}");
        if directory.read(&key_path)?.is_none() {
            directory.add(&key_path, new_key()?.serialize_pem(), SECRET_MODE);
        }
        // The clients for Python and Node.js verify the host name, so include the virtual IP or load balancer.
        let address = set.address.as_ref().map(ToString::to_string);
        let names = [host.to_owned()].into_iter().chain(address).chain(set.former_address.clone()).collect();
        let mut params = params("Trireme server", names, MACHINE_VALIDITY_DAYS)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&read_key(directory, &key_path)?, &issuer)?;
        directory.add(format!("{host}/{CERTIFICATE_PATH}"), certificate.pem(), PUBLIC_MODE);
    }
    let ca_pem = directory.require(CA_CERTIFICATE_PATH)?;
    distribute_ca(directory, plan, &ca_pem).await
}

/// Copies the operator's certificates, one rotation phase at a time if the CA changes. Returns the earliest expiry and
/// the phase.
pub(super) async fn copy_supplied(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    previous: Option<&ClusterPlan>,
    source: &Path,
) -> anyhow::Result<(Date, Option<CaRotationPhase>)> {
    let read = |name: &str| -> anyhow::Result<String> {
        let path = source.join(name);
        let text = std::fs::read_to_string(&path)
            .with_context(|| format!("--certificates needs the PEM file {}", path.display()))?;
        ensure!(
            name.ends_with(".key") || !text.contains("PRIVATE KEY"),
            "{} contains a private key, and would be world-readable: remove the key from it",
            path.display()
        );
        Ok(text)
    };
    let mut supplied = Vec::new();
    for host in plan.hosts() {
        let key = read(&format!("{host}.key"))?;
        supplied.push(KeyPairPem { host: host.to_owned(), certificate: read(&format!("{host}.pem"))?, key });
    }
    let mut ca_pem = read("ca.pem")?;
    verify(&supplied, &ca_pem).await?;
    supplied.iter().for_each(|pair| warn_of_missing_names(pair, plan, previous));

    let trusted = directory.read(TRUSTED_CA_PATH)?.or(directory.read("admin/conf/ca.pem")?);
    let mut change = None;
    if let Some((previous, trusted)) = previous.zip(trusted).filter(|(_, trusted)| *trusted != ca_pem) {
        let current = Vec::from_iter(previous.hosts().filter_map(|host| read_pair(directory, host).ok()));
        // If the current certificates have expired, connections already fail, so skip the gradual rotation.
        let is_working = verify(&current, &trusted).await.is_ok();
        if is_working && verify(&supplied, &trusted).await.is_err() {
            ensure!(
                plan == previous,
                "these certificates are from a new certificate authority: rotate to it first, with only --out and --certificates"
            );
            let expiry = distribute_ca(directory, plan, &format!("{}\n{ca_pem}", trusted.trim_end())).await?;
            return Ok((expiry, Some(CaRotationPhase::TrustBoth)));
        }
        change = Some(CaRotationPhase::Complete);
        if is_working && verify(&current, &ca_pem).await.is_err() {
            ca_pem = trusted;
            change = Some(CaRotationPhase::NewCertificates);
        }
    }
    for KeyPairPem { host, certificate, key } in supplied {
        if let Some(previous) =
            directory.read(&format!("{host}/{KEY_PATH}"))?.filter(|previous| *previous != key)
        {
            directory.add(format!("secrets/former-{host}-{}.key", random_hex::<4>()?), previous, SECRET_MODE);
        }
        directory.add(format!("{host}/{KEY_PATH}"), key, SECRET_MODE);
        directory.add(format!("{host}/{CERTIFICATE_PATH}"), certificate, PUBLIC_MODE);
    }
    Ok((distribute_ca(directory, plan, &ca_pem).await?, change))
}

/// Verifies the certificate in `certificate_dir` against the CA in `ca_dir`, and returns its expiry.
pub(super) async fn check(
    certificate_dir: &ClusterDirectory,
    ca_dir: &ClusterDirectory,
) -> anyhow::Result<Date> {
    let pair = KeyPairPem { host: "this machine".to_owned(), ..read_pair(certificate_dir, ".")? };
    Box::pin(verify(&[pair], &ca_dir.require(CA_PATH)?)).await
}

pub(super) fn is_missing_name(certificate: &str, name: &str) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(certificate.as_bytes()) else { return false };
    let Ok(parsed) = ParsedCertificate::try_from(&der) else { return false };
    ServerName::try_from(name).is_ok_and(|name| verify_server_name(&parsed, &name).is_err())
}

/// Warns if a certificate omits the host name or a client address. It is no error, because servers and remoting clients do
/// not verify names. The previous plan's address counts too, because clients use it until they have moved.
fn warn_of_missing_names(pair: &KeyPairPem, plan: &ClusterPlan, previous: Option<&ClusterPlan>) {
    let KeyPairPem { host, certificate, .. } = pair;
    let sets = previous.into_iter().chain([plan]).flat_map(|plan| &plan.sets);
    let addresses = sets.filter(|set| set.hosts().any(|other| other == host)).flat_map(|set| &set.address);
    let mut names = BTreeSet::from_iter(addresses.map(ToString::to_string).chain([host.clone()]));
    names.retain(|name| is_missing_name(certificate, name));
    if !names.is_empty() {
        warn(&format!(
            "{host}.pem does not name {}. Clients that check names cannot connect there, such as Prometheus and the gRPC clients \
             for Python and Node.js: extend its subjectAltName before you install it",
            join_with(names, " or ")
        ));
    }
}

/// Gives the CA's certificate to servers and clients, and checks the machines' certificates against it.
async fn distribute_ca(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    ca_pem: &str,
) -> anyhow::Result<Date> {
    let mut pairs = Vec::new();
    for host in plan.hosts() {
        pairs.push(read_pair(directory, host)?);
        directory.add(format!("{host}/{CA_PATH}"), ca_pem, PUBLIC_MODE);
    }
    for path in ["admin/conf/ca.pem", "monitoring/ca.pem", TRUSTED_CA_PATH] {
        directory.add(path, ca_pem, PUBLIC_MODE);
    }
    verify(&pairs, ca_pem).await
}

/// Verifies each certificate against the CA with a TLS handshake. Returns the earliest expiry.
async fn verify(pairs: &[KeyPairPem], ca_pem: &str) -> anyhow::Result<Date> {
    let trusted = TrustedCertificates::from_pem(ca_pem.as_bytes()).context("ca.pem cannot be used")?;
    let mut expiry = Timestamp::MAX;
    for KeyPairPem { host, certificate, key } in pairs {
        let identity = Identity::from_pem(certificate.as_bytes(), key.as_bytes(), None)
            .with_context(|| format!("the certificate and key of {host} cannot be used"))?;
        handshake(&identity, &trusted).await.with_context(|| {
            format!("the certificate of {host} must be valid now, for a server, and from the CA in ca.pem")
        })?;
        let end = identity.expiry(std::slice::from_ref(&trusted));
        let end = end.and_then(|end| Timestamp::from_second(end.at as i64).ok());
        expiry = expiry.min(end.unwrap_or(expiry));
    }
    Ok(expiry.to_zoned_datetime(TimeZone::UTC).date())
}

/// Performs a replica-to-replica TLS handshake with this identity on both sides, over an in-memory network.
async fn handshake(identity: &Identity, trusted: &TrustedCertificates) -> anyhow::Result<()> {
    let members = ClientCertificates::ReplicationPeers(trusted.clone());
    let tls = Tls {
        server: Some(ServerTls::new(TlsMode::Enforcing, identity, &members)?),
        client: Some(ClientTls::new(Trust::SignedBy(trusted.clone()), Some(identity))),
    };
    let address = SocketAddr::from(([127, 0, 0, 1], 40911));
    let memory = Network::Memory { network: MemoryNetwork::new(0), host: address.ip() };
    let network = memory.with_tls(tls, Tls::default());
    let listener = network.bind(address)?;
    let send = async {
        let (reader, mut writer) = network.connect(&address.to_string()).await?.into_split();
        writer.write_all(&[0]).await?;
        anyhow::Ok((reader, writer))
    };
    let receive = async {
        let (mut reader, _writer) = listener.accept().await?.into_split();
        anyhow::Ok(reader.read_u8().await?)
    };
    tokio::try_join!(Box::pin(send), Box::pin(receive))?;
    Ok(())
}

/// The CA's parameters. Later runs sign under the same subject, so it must not change between releases.
fn ca_params(plan: &ClusterPlan) -> anyhow::Result<CertificateParams> {
    let mut params = params(&format!("Trireme CA {}", plan.id), Vec::new(), CA_VALIDITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(subject: &str, names: Vec<String>, days: u32) -> anyhow::Result<CertificateParams> {
    let now = date_time_ymd(1970, 1, 1) + SystemTime::now().duration_since(UNIX_EPOCH)?;
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, subject);
    // By default the serial number is derived from the key, which a renewal keeps.
    params.serial_number = Some(SerialNumber::from_slice(random_hex::<10>()?.as_bytes()));
    // The clock of a server may be behind.
    params.not_before = now - DAY;
    params.not_after = now + DAY * days;
    Ok(params)
}

/// Generates a P-256 key. A handshake costs several times as much with P-384, the library's default.
fn new_key() -> anyhow::Result<KeyPair> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

fn read_pair(directory: &ClusterDirectory, host: &str) -> anyhow::Result<KeyPairPem> {
    let certificate = directory.require(&format!("{host}/{CERTIFICATE_PATH}"))?;
    Ok(KeyPairPem {
        host: host.to_owned(),
        certificate,
        key: directory.require(&format!("{host}/{KEY_PATH}"))?,
    })
}

fn read_key(directory: &ClusterDirectory, path: &str) -> anyhow::Result<KeyPair> {
    KeyPair::from_pem(&directory.require(path)?).with_context(|| format!("{path} has no usable private key"))
}
