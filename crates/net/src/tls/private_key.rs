//! Reads PEM private keys, plain or encrypted.

use pkcs8::der::{AnyRef, Decode, Tag, Tagged};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};

use super::error::TlsError;
use super::{key_encryption, pem};

/// Reads the first private key of a PEM file.
pub(super) fn read(file: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>, TlsError> {
    let sections = pem::sections(file, |label| label.ends_with("PRIVATE KEY"));
    let section = sections.into_iter().next().ok_or(TlsError::NoKey)?.map_err(TlsError::KeyUnusable)?;
    let bytes = section.contents().to_vec();
    let password = || password.filter(|password| !password.is_empty()).ok_or(TlsError::PasswordMissing);
    let bytes = match (section.tag(), section.headers().get("DEK-Info")) {
        ("ENCRYPTED PRIVATE KEY", _) => check_decrypted(key_encryption::decrypt_pkcs8(&bytes, password()?)?)?,
        (_, Some(cipher)) => check_decrypted(key_encryption::decrypt_pem(cipher, &bytes, password()?)?)?,
        _ => bytes,
    };
    match section.tag() {
        "PRIVATE KEY" | "ENCRYPTED PRIVATE KEY" => Ok(PrivatePkcs8KeyDer::from(bytes).into()),
        "RSA PRIVATE KEY" => Ok(PrivatePkcs1KeyDer::from(bytes).into()),
        "EC PRIVATE KEY" => Ok(PrivateSec1KeyDer::from(bytes).into()),
        other => Err(TlsError::KeyKindUnknown(other.to_owned())),
    }
}

/// Detects a wrong password, which often yields garbage instead of an error. Every key format is exactly one DER
/// sequence.
fn check_decrypted(bytes: Vec<u8>) -> Result<Vec<u8>, TlsError> {
    let is_key = AnyRef::from_der(&bytes).is_ok_and(|any| any.tag() == Tag::Sequence);
    if is_key { Ok(bytes) } else { Err(TlsError::PasswordWrong) }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const PASSWORD: &str = "123456";

    fn file(name: &str) -> Vec<u8> {
        std::fs::read(format!("{}/src/tls/testdata/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    #[test]
    fn encrypted_keys_are_decrypted_only_by_their_password() {
        // Made with the commands of RocketMQ's documentation, and with OpenSSL 3's default; the others by `testdata/make`.
        let mut names =
            vec!["rc4.key".to_owned(), "pbes2.key".to_owned(), "rsa-PEM-aes-256-cbc.key".to_owned()];
        let pkcs8 = ["SHA1-RC4-128", "SHA1-RC4-40", "SHA1-3DES", "SHA1-2DES", "MD5-DES", "SHA1-DES"];
        names.extend(pkcs8.map(|scheme| format!("ec-PBE-{scheme}.key")));
        for cipher in ["aes-128-cbc", "aes-192-cbc", "aes-256-cbc", "des-ede3-cbc", "des-cbc"] {
            names.extend([format!("ec-PBES2-{cipher}.key"), format!("ec-PEM-{cipher}.key")]);
        }
        for name in &names {
            let key = file(name);
            let read_with = |password| read(&key, password).map(drop);
            let decrypted = read(&key, Some(PASSWORD)).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(rustls::crypto::ring::sign::any_supported_type(&decrypted).is_ok(), "{name}");
            assert_eq!(read_with(Some("12345")), Err(TlsError::PasswordWrong), "{name}");
            assert_eq!(read_with(None), Err(TlsError::PasswordMissing), "{name}");
            let half = read(&key[..key.len() / 2], Some(PASSWORD));
            assert_matches!(half, Err(TlsError::KeyUnusable(_)), "{name}");
        }
        assert_eq!(read(&file("rsa-PEM-aes-256-cbc.key"), Some(PASSWORD)), read(&file("rsa.key"), None));
        assert_eq!(read(&file("ec-PEM-des-cbc.key"), Some(PASSWORD)), read(&file("ec.key"), None));
    }

    #[test]
    fn the_error_for_an_unsupported_key_says_how_to_convert_it() {
        let error = read(&file("ec-PBE-SHA1-RC2-40.key"), Some(PASSWORD)).unwrap_err().to_string();
        assert!(
            error.contains("pbeWithSHA1And40BitRC2-CBC") && error.contains("openssl pkcs8 -topk8"),
            "{error}"
        );
        let camellia = "-----BEGIN RSA PRIVATE KEY-----\nDEK-Info: CAMELLIA-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----";
        let error = read(camellia.as_bytes(), Some(PASSWORD)).unwrap_err().to_string();
        assert!(error.contains("CAMELLIA-128-CBC") && error.contains("openssl pkcs8 -topk8"), "{error}");
        let openssh = "-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n-----END OPENSSH PRIVATE KEY-----";
        let error = read(openssh.as_bytes(), None).unwrap_err().to_string();
        assert!(error.contains("OPENSSH PRIVATE KEY") && error.contains("ssh-keygen -p -m PKCS8"), "{error}");
    }
}
