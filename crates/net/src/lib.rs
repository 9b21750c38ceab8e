//! Connections: over TCP, or over a network in memory that a test can cut.
//!
//! Servers listen through an [`Acceptor`], which has a limit; clients connect through a [`Network`]. This crate does not
//! interpret the bytes. A connection has two halves: one task reads, and any thread may write as much as the transport takes
//! at once.

mod acceptor;
mod allowed_hosts;
mod dns;
mod environment;
mod memory;
mod network;
mod peeked_stream;
mod proxy;
mod stream;
mod tls;

pub use acceptor::{AcceptedConnection, Acceptor, ConnectionPermit, descriptor_budget};
pub use allowed_hosts::{AllowedHosts, ConnectionAddrs, RemoteHostRefused};
pub use dns::{DnsFault, Resolver, connect_tcp};
pub use environment::{HostEnvironment, OPEN_TO_ALL_VARIABLE, open_to_all_advice};
pub use memory::{LinkDelay, MemoryNetwork};
pub use network::{Listener, Network};
pub use peeked_stream::{PeekedStream, is_http1, is_http2};
pub use proxy::{PeerAddress, ProxiedReader, ProxiedStream, ProxyRules, TrustedProxies};
pub use stream::{ReadHalf, Stream, WriteHalf};
pub use tls::{
    ClientCertificates, ClientTls, Expiry, Identity, ServerTls, Tls, TlsError, TlsMode, TlsReader, TlsStream,
    TlsWriter, Trust, TrustedCertificates, name_signature_algorithm,
};
