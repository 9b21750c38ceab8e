//! The PROXY protocol, versions 1 and 2: a load balancer names its client in a header before the client's first byte.
//!
//! [`Listener::behind_proxies`](crate::Listener::behind_proxies) puts it on a port, below TLS. The header is optional, and is
//! removed from every connection that has one. Its address becomes the connection's [`PeerAddress`] only if the balancer is one of the
//! [`TrustedProxies`]. The header of any other peer can only get the connection refused.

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
