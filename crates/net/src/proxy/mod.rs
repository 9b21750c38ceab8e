//! The PROXY protocol, versions 1 and 2: a load balancer sends the client's address in a header before the client's first byte.
//!
//! `Listener::with_trusted_proxies` enables it on a port, below TLS. The header is
//! optional, and is always stripped. Its address becomes the connection's [`PeerAddress`] only if the balancer is one of the
//! [`TrustedProxies`]. From any other peer, the address is used only to deny access.

mod header;
mod peer;
mod reader;
mod trusted;

pub use peer::PeerAddress;
pub use reader::{ProxiedReader, ProxiedStream, ProxyRules};
pub use trusted::TrustedProxies;

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
