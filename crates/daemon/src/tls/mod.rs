//! TLS configured by RocketMQ's keys, for servers and tools.
//!
//! [`TlsKeys`] is the configuration section. [`add_file_and_java_settings`] adds keys from `tls.properties` and Java
//! options. [`TlsFiles`] loads the certificates, applies them to a [`net::Network`], and watches for changes.

mod files;
mod keys;
mod sources;

pub use files::{TlsFiles, TlsStatus};
pub use keys::{NeedClientAuth, TlsEnable, TlsKeys, TlsServerMode};
pub use sources::{add_file_and_java_settings, client_from_environment};
