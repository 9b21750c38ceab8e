//! The network between servers: a fault proxy for every directed link and, when run as root, a network namespace for
//! every server.
//!
//! Each server is configured to reach the others through the proxies, so delays, cuts and resets need no kernel
//! support. With namespaces, nftables applies the same cuts to direct connections.

mod link_state;
mod links;
mod namespaces;
mod proxy;

pub use link_state::{LinkImpairment, LinkState};
pub use links::{LinkEffect, Links};
pub use namespaces::Namespaces;
pub use proxy::Proxy;
