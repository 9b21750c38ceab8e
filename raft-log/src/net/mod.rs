//! The transport between members: one connection per purpose, so that entries never delay a heartbeat or a vote. For
//! openraft see `consensus`; for which callers are trusted, `membership::handshake_policy`.

pub(crate) mod authenticator;
pub(crate) mod connection;
pub(crate) mod connection_pool;
pub(crate) mod facts;
pub(crate) mod frame;
pub(crate) mod handshake;
pub(crate) mod query;
pub(crate) mod snapshot;
