//! Computes when a certificate chain expires.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;
use x509_cert::name::Name;

/// The earliest expiry in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// In seconds since 1970.
    pub at: u64,
    /// Whether a CA certificate expires first, before the leaf.
    pub is_ca_certificate: bool,
}

#[derive(Debug, Clone)]
pub(super) struct CertificateValidity {
    issuer: Name,
    subject: Name,
    not_after: u64,
}

impl Expiry {
    /// Follows the issuers by name. Unrelated CAs in a bundle are ignored. Of several certificates for a renewed CA,
    /// the one that expires last counts.
    pub(super) fn from_chain(leaf: CertificateValidity, mut others: Vec<CertificateValidity>) -> Self {
        let mut at = leaf.not_after;
        let mut issuer = leaf.issuer;
        loop {
            let next =
                others.extract_if(.., |other| other.subject == issuer).max_by_key(|other| other.not_after);
            let Some(next) = next else { return Self { at, is_ca_certificate: at < leaf.not_after } };
            at = at.min(next.not_after);
            issuer = next.issuer;
        }
    }
}

impl CertificateValidity {
    pub(super) fn from_der(certificate: &[u8]) -> Option<Self> {
        // `Raw` accepts the serial numbers that RFC 5280 forbids, as peers do.
        let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
        let signed = certificate.tbs_certificate();
        let not_after = signed.validity().not_after.to_unix_duration().as_secs();
        Some(Self { issuer: signed.issuer().clone(), subject: signed.subject().clone(), not_after })
    }
}
