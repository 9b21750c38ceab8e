//! The network between servers: a fault proxy for every directed link, and, as root, a network
//! namespace for every server.
//!
//! In a server's configuration, the address of every other server is a port of the proxy, so that delays, cuts and resets need nothing from
//! the kernel. With namespaces, nftables has the same cuts, for connections that servers open directly.

mod link_state;
mod links;
mod namespaces;
mod proxy;

pub use link_state::{LinkImpairment, LinkState};
pub use links::{LinkEffect, Links};
pub use namespaces::Namespaces;
pub use proxy::Proxy;
