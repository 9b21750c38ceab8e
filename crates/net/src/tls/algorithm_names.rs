//! Names the algorithm of a signature that cannot be verified. rustls reports it as a list of bytes.

use std::io;

use pkcs8::ObjectIdentifier;
use pkcs8::der::{Reader, SliceReader};
use rustls::CertificateError::{
    UnsupportedSignatureAlgorithmContext, UnsupportedSignatureAlgorithmForPublicKeyContext,
};
use rustls::Error::InvalidCertificate;

/// Algorithms of signatures, and types of keys. Source: `openssl list -objects`.
const NAMES: &[(&str, &str)] = &[
    ("1.2.840.113549.1.1.1", "RSA"),
    ("1.2.840.113549.1.1.4", "RSA with MD5"),
    ("1.2.840.113549.1.1.5", "RSA with SHA-1"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.113549.1.1.11", "RSA with SHA-256"),
    ("1.2.840.113549.1.1.12", "RSA with SHA-384"),
    ("1.2.840.113549.1.1.13", "RSA with SHA-512"),
    ("1.2.840.113549.1.1.14", "RSA with SHA-224"),
    ("1.2.840.10045.4.1", "ECDSA with SHA-1"),
    ("1.2.840.10045.4.3.1", "ECDSA with SHA-224"),
    ("1.2.840.10045.4.3.2", "ECDSA with SHA-256"),
    ("1.2.840.10045.4.3.3", "ECDSA with SHA-384"),
    ("1.2.840.10045.4.3.4", "ECDSA with SHA-512"),
    ("1.2.840.10040.4.3", "DSA with SHA-1"),
    ("2.16.840.1.101.3.4.3.2", "DSA with SHA-256"),
    ("1.2.156.10197.1.501", "SM2 with SM3"),
    ("1.3.101.113", "Ed448"),
    ("1.2.840.10045.3.1.7", "P-256"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.132.0.34", "P-384"),
    ("1.3.132.0.35", "P-521"),
];

/// Puts a handshake's error about an unsupported signature algorithm into words. Returns other errors unchanged.
pub fn name_signature_algorithm(error: io::Error) -> io::Error {
    let algorithm = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(InvalidCertificate(UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. })) => {
            name(signature_algorithm_id)
        }
        Some(InvalidCertificate(UnsupportedSignatureAlgorithmForPublicKeyContext {
            signature_algorithm_id,
            public_key_algorithm_id,
        })) => {
            format!("{} and a key of type {}", name(signature_algorithm_id), name(public_key_algorithm_id))
        }
        _ => return error,
    };
    let text = format!(
        "a certificate has an unsupported signature algorithm, {algorithm}: have it signed with SHA-256 or SHA-384, by a key of \
         type RSA (PKCS #1 v1.5), P-256 or P-384"
    );
    io::Error::new(error.kind(), text)
}

/// The name for the content of an X.509 `AlgorithmIdentifier`.
fn name(identifier: &[u8]) -> String {
    let Some(number) = object_identifier(identifier) else { return "unknown".to_owned() };
    let number = number.to_string();
    let known = NAMES.iter().find(|(known, _)| *known == number);
    known.map_or_else(|| format!("OID {number}"), |(_, name)| (*name).to_owned())
}

/// The identifier of the algorithm, or that of its elliptic curve if one follows.
fn object_identifier(identifier: &[u8]) -> Option<ObjectIdentifier> {
    let mut reader = SliceReader::new(identifier).ok()?;
    let algorithm = reader.decode::<ObjectIdentifier>().ok()?;
    Some(reader.decode::<ObjectIdentifier>().unwrap_or(algorithm))
}
