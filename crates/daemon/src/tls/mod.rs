//! TLS as RocketMQ's keys configure it, for servers and for tools.
//!
//! [`TlsKeys`] is the section of a server's configuration, [`add_external_settings`] adds the keys that RocketMQ's users have in
//! `tls.properties` and in Java's options, [`TlsFiles`] reads the certificates, puts them under a [`net::Network`], and watches for
//! new ones.

mod files;
mod keys;
mod sources;

pub use files::{TlsFiles, TlsStatus};
pub use keys::{NeedClientAuth, TlsEnable, TlsKeys, TlsServerMode};
pub use sources::{add_external_settings, client_from_environment};
