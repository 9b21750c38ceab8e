//! Connections: over TCP, or over a network in memory that a test can cut.
//!
//! Servers listen through an [`Acceptor`], which has a limit; clients connect through a [`Network`]. This crate does not
//! interpret the bytes. A connection has two halves: one task reads, and any thread may write as much as the transport takes
//! at once.

mod acceptor;
mod audience;
mod begun;
mod environment;
mod memory;
mod names;
mod network;
mod proxy;
mod stream;
mod tls;

pub use acceptor::{Accepted, Acceptor, Place, descriptor_budget};
pub use audience::{Audience, Ends, OtherMachine};
pub use begun::{Begun, is_http1, is_http2};
pub use environment::{Environment, OPEN_VARIABLE, advice_to_open};
pub use memory::{Link, MemoryNetwork};
pub use names::{DnsFault, Resolver, connect_tcp};
pub use network::{Listener, Network};
pub use proxy::{Peer, ProxiedReader, ProxiedStream, ProxyRules, TrustedProxies};
pub use stream::{ReadHalf, Stream, WriteHalf};
pub use tls::{
    ClientCertificates, ClientTls, Expiry, Identity, ServerTls, Tls, TlsError, TlsMode, TlsReader, TlsStream,
    TlsWriter, Trust, TrustedCertificates, name_signature_algorithm,
};
