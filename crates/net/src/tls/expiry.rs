//! When a chain of certificates stops being valid. Pure.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;
use x509_cert::name::Name;

/// The earliest end of validity in a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// In seconds since 1970.
    pub at: u64,
    /// Whether an authority's certificate ends then, before the one that it has signed.
    pub is_ca_certificate: bool,
}

/// The names and the end of one certificate.
#[derive(Debug, Clone)]
pub(super) struct CertificateValidity {
    issuer: Name,
    subject: Name,
    not_after: u64,
}

impl Expiry {
    /// Follows the issuers by name. A bundle may hold unrelated authorities, which do not count. It may also hold several
    /// certificates of a renewed authority, of which the latest counts.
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
        // `Raw` takes the serial numbers that RFC 5280 forbids, as peers do.
        let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
        let signed = certificate.tbs_certificate();
        let not_after = signed.validity().not_after.to_unix_duration().as_secs();
        Some(Self { issuer: signed.issuer().clone(), subject: signed.subject().clone(), not_after })
    }
}
