//! TLS over any stream, as RocketMQ uses it: on the same port as plain connections, without a check of the names in certificates.
//!
//! [`Network::with_tls`](crate::Network::with_tls) puts it under all listeners and connections. The crates above see no
//! difference: a connection has the same two halves. [`ServerTls`] and [`ClientTls`] hold the certificates, and take new ones
//! while connections are open. rustls does the cryptography and no I/O; this folder moves its bytes.

mod algorithm_names;
mod client;
mod error;
mod expiry;
mod identity;
mod key_encryption;
mod pem;
mod private_key;
mod reader;
mod server;
mod server_name;
mod session;
mod stream;
mod trust;
mod writer;

pub use algorithm_names::name_signature_algorithm;
pub use client::ClientTls;
pub use error::TlsError;
pub use expiry::Expiry;
pub use identity::Identity;
pub use reader::TlsReader;
pub use server::{ClientCertificates, ServerTls, TlsMode};
pub use stream::TlsStream;
pub use trust::{Trust, TrustedCertificates};
pub use writer::TlsWriter;

/// The TLS of a network: for its ports, and for its outgoing connections. `None` is plain.
#[derive(Debug, Clone, Default)]
pub struct Tls {
    /// For ports.
    pub server: Option<ServerTls>,
    /// For outgoing connections.
    pub client: Option<ClientTls>,
}

#[cfg(test)]
#[path = "tls_tests.rs"]
mod tests;
