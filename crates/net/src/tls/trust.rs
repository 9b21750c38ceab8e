//! Verification of peer certificates.
//!
//! As in RocketMQ, host names are not verified: clients get the brokers' addresses from name servers. So any
//! certificate from a trusted CA can impersonate any server. Use a dedicated CA to prevent that.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::error::TlsError;
use super::expiry::CertificateValidity;
use super::identity::read_certificates;

/// Trust anchors: CA certificates or self-signed ones.
#[derive(Debug, Clone)]
pub struct TrustedCertificates(pub(super) Authorities);

/// The rustls root store, and the certificates' validity periods, which the store does not retain.
#[derive(Debug, Clone)]
pub(super) struct Authorities {
    pub(super) store: Arc<RootCertStore>,
    pub(super) validities: Vec<CertificateValidity>,
}

impl TrustedCertificates {
    /// Parses all certificates of a PEM file.
    pub fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        let mut validities = Vec::new();
        for certificate in read_certificates(pem)? {
            validities.extend(CertificateValidity::from_der(&certificate));
            roots.add(certificate).map_err(|error| TlsError::TrustUnusable(error.to_string()))?;
        }
        Ok(Self(Authorities { store: Arc::new(roots), validities }))
    }

    /// The union of both sets.
    pub fn and(mut self, others: &Self) -> Self {
        Arc::make_mut(&mut self.0.store).roots.extend_from_slice(&others.0.store.roots);
        self.0.validities.extend_from_slice(&others.0.validities);
        self
    }
}

/// The peers that are trusted.
#[derive(Debug, Clone)]
pub enum Trust {
    /// Every peer: the connection is encrypted, and the peer's identity is unknown. RocketMQ's default.
    Everybody,
    /// Peers with a certificate that one of these signed.
    SignedBy(TrustedCertificates),
}

#[derive(Debug)]
pub(super) struct TrustVerifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
    is_cert_required: bool,
    /// The CA names that a server sends in its request for a client certificate.
    hints: Vec<DistinguishedName>,
}

impl TrustVerifier {
    pub(super) fn new(trust: Trust, is_cert_required: bool, provider: &CryptoProvider) -> Arc<Self> {
        let hints = match &trust {
            Trust::Everybody => Vec::new(),
            Trust::SignedBy(trusted) => trusted.0.store.subjects(),
        };
        Arc::new(Self {
            trust,
            algorithms: provider.signature_verification_algorithms,
            is_cert_required,
            hints,
        })
    }

    /// Checks that a certificate is valid for server use. The cluster's servers also present their server certificate
    /// when they connect to each other, so a client-only certificate cannot impersonate one.
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let Trust::SignedBy(trusted) = &self.trust else { return Ok(()) };
        let certificate = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &trusted.0.store,
            chain,
            now,
            self.algorithms.all,
        )
    }

    /// Whether to verify signatures. That is pointless for an unverified certificate, and skipping it lets X.509 v1
    /// certificates work.
    fn verifies_signatures(&self) -> bool {
        matches!(self.trust, Trust::SignedBy(_))
    }
}

impl ServerCertVerifier for TrustVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.verifies_signatures() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.verifies_signatures() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for TrustVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_cert_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
