//! Connections between members: frames over one connection for each purpose, so that many entries never hold up a
//! heartbeat or a vote. This folder knows the frames, but neither openraft nor which callers are trusted: see
//! `consensus` and `membership::handshake_policy`.

pub(crate) mod authenticator;
pub(crate) mod connection;
pub(crate) mod connection_pool;
pub(crate) mod facts;
pub(crate) mod frame;
pub(crate) mod handshake;
pub(crate) mod query;
pub(crate) mod snapshot;
