//! TLS for outgoing connections.

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

use super::error::TlsError;
use super::identity::Identity;
use super::server::provider;
use super::stream::TlsStream;
use super::trust::{Trust, TrustVerifier};
use crate::stream::Stream;

/// The TLS configuration for outgoing connections. Clones share its certificates.
#[derive(Debug, Clone)]
pub struct ClientTls(ClientState);

#[derive(Debug, Clone)]
struct ClientState {
    config: Arc<RwLock<Arc<ClientConfig>>>,
    /// The ALPN protocol.
    alpn: Option<&'static str>,
}

impl ClientTls {
    /// Verifies servers against `trust`, and presents `identity` when they request a client certificate.
    pub fn new(trust: Trust, identity: Option<&Identity>) -> Self {
        Self(ClientState { config: Arc::new(RwLock::new(config(trust, identity))), alpn: None })
    }

    /// Accepts every server and presents no certificate, as RocketMQ's clients do by default.
    pub fn trusting_everybody() -> Self {
        Self::new(Trust::Everybody, None)
    }

    /// Replaces the certificates for all later connections.
    pub fn replace(&self, trust: Trust, identity: Option<&Identity>) {
        *self.0.config.write() = config(trust, identity);
    }

    /// Requests `protocol` through ALPN.
    pub(crate) fn with_alpn(self, protocol: &'static str) -> Self {
        Self(ClientState { alpn: Some(protocol), ..self.0 })
    }

    /// Completes the TLS handshake on a new connection.
    pub(crate) async fn connect(&self, stream: Stream) -> io::Result<Stream> {
        let mut config = Arc::clone(&self.0.config.read());
        if let Some(protocol) = self.0.alpn {
            Arc::make_mut(&mut config).alpn_protocols = vec![protocol.into()];
        }
        // An IP address is not sent as SNI, which neither Trireme's servers nor Java's require.
        let name = ServerName::IpAddress(stream.peer().ip().into());
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
        let mut stream = TlsStream::dialed(stream, connection);
        stream.finish_handshake().await?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

fn config(trust: Trust, identity: Option<&Identity>) -> Arc<ClientConfig> {
    let provider = provider();
    let verifier = TrustVerifier::new(trust, /* is_cert_required */ false, &provider);
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3");
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.0))))
        }
    };
    // Sessions are cached by server name, and many servers share one IP address. Connections are long-lived anyway.
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}
