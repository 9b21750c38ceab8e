//! Byte-stream connections over TCP, or over an in-memory network that tests can partition.
//!
//! Servers listen through an [`Acceptor`], which limits connections; clients connect through a [`Network`]. A
//! connection splits into two halves: one task reads, and any thread may write without blocking.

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
