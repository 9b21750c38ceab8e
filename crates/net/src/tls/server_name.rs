//! Accepts a ClientHello whose SNI is not a host name, such as the Go client's `10.0.0.1:8081;10.0.0.2:8081`.
//!
//! The server does not use the name, but rustls 0.23 always rejects such a handshake. So the name is *hidden*: its
//! extension gets an unassigned type, which rustls ignores. Both sides must hash and sign the bytes that the client sent, so
//! the type is restored wherever rustls hashes or verifies the transcript. docs/adr/0044 has the alternatives.
//!
//! Invariant: the rewrite is its own inverse, so the transcript is exactly what arrived. A ClientHello with a valid
//! name, or none, is not changed.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};

use super::reader::HANDSHAKE_RECORD;
use super::server::provider;

/// Source of these numbers and of the layouts: RFC 8446, 4 and 5.1; RFC 6066, 3.
const CLIENT_HELLO: u8 = 1;
const CHANGE_CIPHER_SPEC_RECORD: u8 = 20;
const RECORD_HEADER_BYTES: usize = 5;
const RECORD_BYTES_MAX: usize = 1 << 14;
/// XORed into the type of the `server_name` extension, 0x0000, to give 0xff00, which is for private use.
const HIDDEN_TYPE_MASK: u8 = 0xff;

/// A ClientHello beyond these limits goes to rustls as it is.
const HELLO_BYTES_MAX: usize = 0xffff;
const HELLO_RECORDS_MAX: usize = 128;

/// The outcome of [`hide_invalid_sni`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HelloRewrite {
    /// More has to be read first.
    Incomplete,
    /// An invalid name was hidden.
    Changed,
    /// There is no invalid name, or no ClientHello.
    Unchanged,
}

/// Hides an invalid name in the ClientHello with which `records` begin. It may span several records.
pub(super) fn hide_invalid_sni(records: &mut [u8]) -> HelloRewrite {
    // The message, and for each of its fragments the offsets in the message and in the records.
    let (mut hello, mut fragments, mut at) = (Vec::new(), Vec::new(), 0);
    for _ in 0..HELLO_RECORDS_MAX {
        let [kind, major, _, high, low, ref rest @ ..] = records[at..] else {
            return HelloRewrite::Incomplete;
        };
        let length = usize::from(u16::from_be_bytes([high, low]));
        if ![HANDSHAKE_RECORD, CHANGE_CIPHER_SPEC_RECORD].contains(&kind)
            || major != 3
            || length > RECORD_BYTES_MAX
        {
            break;
        }
        let Some(fragment) = rest.get(..length) else { return HelloRewrite::Incomplete };
        if kind == HANDSHAKE_RECORD {
            fragments.push((hello.len(), at + RECORD_HEADER_BYTES));
            hello.extend_from_slice(fragment);
        }
        at += RECORD_HEADER_BYTES + length;
        let Some(header) = hello.first_chunk::<4>() else { continue };
        let hello_bytes = header.len() + number(&header[1..]);
        if header[0] != CLIENT_HELLO || hello_bytes > HELLO_BYTES_MAX {
            break;
        }
        if hello.len() >= hello_bytes {
            let Some(offset) = invalid_name_offset(&hello) else { break };
            let Some((in_hello, in_records)) = fragments.iter().rfind(|(start, _)| *start <= offset) else {
                break;
            };
            records[in_records + offset - in_hello] ^= HIDDEN_TYPE_MASK;
            return HelloRewrite::Changed;
        }
    }
    HelloRewrite::Unchanged
}

/// The handshake messages as the client sent them.
fn restore_original_hello(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut sent = Cow::Borrowed(messages);
    if let Some(offset) = invalid_name_offset(messages) {
        sent.to_mut()[offset] ^= HIDDEN_TYPE_MASK;
    }
    sent
}

/// The offset of the extension with an invalid name, hidden or not, if `messages` start with a ClientHello. The ClientHello
/// may be truncated: a resumed session hashes it without its last bytes.
fn invalid_name_offset(messages: &[u8]) -> Option<usize> {
    let (&[CLIENT_HELLO, ref length @ ..], body) = messages.split_first_chunk::<4>()? else { return None };
    let body = &body[..body.len().min(number(length))];
    // Skip the version (2 bytes) and random (32); the session id, cipher suites and compression methods; the extensions' length.
    let mut rest = body.get(2 + 32..)?;
    for length_bytes in [1, 2, 1] {
        take_vector(&mut rest, length_bytes)?;
    }
    rest.split_off(..2)?;
    loop {
        let offset = 4 + body.len() - rest.len();
        let (kind, data) = (rest.split_off(..2)?, take_vector(&mut rest, 2)?);
        // The length of the list, the type of its only name, and the name's length precede the name.
        if matches!(kind, [0 | HIDDEN_TYPE_MASK, 0]) && ServerName::try_from(data.get(2 + 1 + 2..)?).is_err()
        {
            return Some(offset);
        }
    }
}

fn take_vector<'a>(bytes: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = number(bytes.split_off(..length_bytes)?);
    bytes.split_off(..length)
}

fn number(big_endian: &[u8]) -> usize {
    big_endian.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// The server's crypto provider, which hashes the ClientHello as the client sent it.
pub(super) fn sni_restoring_provider() -> Arc<CryptoProvider> {
    // rustls needs `'static` cipher suites, so they are leaked once.
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| provider_with_rewrite(restore_original_hello));
    Arc::clone(&PROVIDER)
}

type Rewrite = fn(&[u8]) -> Cow<'_, [u8]>;

/// A crypto provider that passes each handshake message through `rewrite` before hashing it.
pub(super) fn provider_with_rewrite(rewrite: Rewrite) -> Arc<CryptoProvider> {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(RewritingHash { inner: common.hash_provider, rewrite })),
        ..*common
    };
    let mut provider = Arc::unwrap_or_clone(provider());
    for suite in &mut provider.cipher_suites {
        *suite = match *suite {
            SupportedCipherSuite::Tls12(old) => {
                SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
                    common: common(&old.common),
                    ..*old
                })))
            }
            SupportedCipherSuite::Tls13(old) => {
                SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
                    common: common(&old.common),
                    ..*old
                })))
            }
        };
    }
    Arc::new(provider)
}

/// A hash function, or a hash in progress. rustls passes it whole messages.
struct RewritingHash<T> {
    inner: T,
    rewrite: Rewrite,
}

impl Hash for RewritingHash<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RewritingHash { inner: self.inner.start(), rewrite: self.rewrite })
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.inner.hash(data)
    }

    fn output_len(&self) -> usize {
        self.inner.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.inner.algorithm()
    }
}

impl Context for RewritingHash<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.inner.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self { inner: self.inner.fork(), rewrite: self.rewrite })
    }

    fn finish(self: Box<Self>) -> Output {
        self.inner.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.inner.update(&(self.rewrite)(data));
    }
}

/// Restores the ClientHello for the inner verifier, because a TLS 1.2 client signs the messages themselves, not their
/// hash.
#[derive(Debug)]
pub(super) struct SniRestoringVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for SniRestoringVerifier {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(&restore_original_hello(message), cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
#[path = "server_name_tests.rs"]
mod tests;
