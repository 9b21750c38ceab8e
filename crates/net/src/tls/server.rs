//! The TLS settings of a port: whether TLS is required, the server's identity, and which client certificates are checked.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};

use super::error::TlsError;
use super::identity::Identity;
use super::server_name::{SniRestoringVerifier, sni_restoring_provider};
use super::stream::TlsStream;
use super::trust::{Trust, TrustVerifier, TrustedCertificates};
use crate::peeked_stream::is_http1;
use crate::stream::Stream;

/// Which connections a port accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// Plaintext and TLS, distinguished by the first byte.
    Permissive,
    /// Only TLS.
    Enforcing,
}

/// Whether clients have to present a certificate.
#[derive(Debug, Clone)]
pub enum ClientCertificates {
    /// The server does not request one.
    NotRequested,
    /// A certificate is optional, but must be valid if presented.
    Optional(Trust),
    /// Clients without a certificate are refused.
    Required(Trust),
    /// Requires a certificate that is valid for server use. For ports that only other servers of the cluster use.
    ReplicationPeers(TrustedCertificates),
}

/// The server-side TLS configuration. Clones share the certificates.
#[derive(Debug, Clone)]
pub struct ServerTls {
    inner: Arc<Inner>,
    /// The ALPN protocol.
    protocol: Option<&'static str>,
}

#[derive(Debug)]
struct Inner {
    mode: TlsMode,
    config: RwLock<Arc<ServerConfig>>,
    plain_refusals: AtomicU64,
    handshake_failures: AtomicU64,
}

impl ServerTls {
    /// Creates a configuration that presents `identity`.
    pub fn new(mode: TlsMode, identity: &Identity, clients: &ClientCertificates) -> Result<Self, TlsError> {
        let config = RwLock::new(config(identity, clients)?);
        let inner =
            Inner { mode, config, plain_refusals: AtomicU64::new(0), handshake_failures: AtomicU64::new(0) };
        Ok(Self { inner: Arc::new(inner), protocol: None })
    }

    /// Offers `protocol` through ALPN. Clients that request only other protocols are refused.
    pub(crate) fn with_alpn(self, protocol: &'static str) -> Self {
        Self { protocol: Some(protocol), ..self }
    }

    /// Replaces the certificates for all later connections. On an error nothing changes.
    pub fn replace(&self, identity: &Identity, clients: &ClientCertificates) -> Result<(), TlsError> {
        *self.inner.config.write() = config(identity, clients)?;
        Ok(())
    }

    /// Wraps an accepted connection. Its first read detects whether it is plaintext, and otherwise runs the handshake.
    pub(crate) fn accept(&self, stream: Stream) -> Stream {
        Stream::Tls(Box::new(TlsStream::accepted(stream, self.clone())))
    }

    pub(super) fn mode(&self) -> TlsMode {
        self.inner.mode
    }

    /// A port with ALPN accepts plaintext HTTP/1 health checks even if it enforces TLS.
    pub(super) fn accepts_plain(&self, first: &[u8]) -> bool {
        self.mode() == TlsMode::Permissive || (self.protocol.is_some() && is_http1(first))
    }

    pub(super) fn new_connection(&self) -> io::Result<ServerConnection> {
        let mut config = Arc::clone(&self.inner.config.read());
        if let Some(protocol) = self.protocol {
            // The copy shares certificates and sessions with the original.
            Arc::make_mut(&mut config).alpn_protocols = vec![protocol.into()];
        }
        ServerConnection::new(config).map_err(io::Error::other)
    }

    /// Logs a plaintext connection to a TLS-only port, with exponential backoff.
    pub(super) fn log_plain_refused(&self, peer: SocketAddr) {
        let refused = self.inner.plain_refusals.fetch_add(1, Ordering::Relaxed) + 1;
        if refused.is_power_of_two() {
            tracing::warn!(%peer, refused, "refusing a plaintext connection: this port requires TLS");
        }
    }

    /// Logs a failed handshake, with exponential backoff.
    pub(super) fn log_handshake_failed(&self, peer: SocketAddr, error: &io::Error) {
        let failed = self.inner.handshake_failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failed.is_power_of_two() {
            tracing::warn!(%peer, %error, failed, "a TLS handshake failed");
        }
    }
}

fn config(identity: &Identity, clients: &ClientCertificates) -> Result<Arc<ServerConfig>, TlsError> {
    // An SNI that is no host name is hidden from rustls, so hashes and signatures must see the original ClientHello.
    let provider = sni_restoring_provider();
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3");
    let builder = match clients {
        ClientCertificates::NotRequested => builder.with_no_client_auth(),
        requested => {
            builder.with_client_cert_verifier(Arc::new(SniRestoringVerifier(verifier(requested, &provider)?)))
        }
    };
    let identity = SingleCertAndKey::from(Arc::clone(&identity.0));
    Ok(Arc::new(builder.with_cert_resolver(Arc::new(identity))))
}

fn verifier(
    clients: &ClientCertificates,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let (trust, is_cert_required) = match clients {
        ClientCertificates::NotRequested => return Ok(WebPkiClientVerifier::no_client_auth()),
        ClientCertificates::ReplicationPeers(trusted) => {
            return Ok(TrustVerifier::new(
                Trust::SignedBy(trusted.clone()),
                /* is_cert_required */ true,
                provider,
            ));
        }
        ClientCertificates::Optional(trust) => (trust, false),
        ClientCertificates::Required(trust) => (trust, true),
    };
    let Trust::SignedBy(trusted) = trust else {
        return Ok(TrustVerifier::new(Trust::Everybody, is_cert_required, provider));
    };
    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted.0.store), Arc::clone(provider));
    let builder = if is_cert_required { builder } else { builder.allow_unauthenticated() };
    builder.build().map_err(|error| TlsError::TrustUnusable(error.to_string()))
}

/// The crypto provider. It prefers AES-128, which costs a third less than AES-256 and is still secure.
pub(super) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the provider with post-quantum algorithms needs a large C library")]
    let mut provider = ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| !format!("{:?}", suite.suite()).contains("AES_128"));
    Arc::new(provider)
}
