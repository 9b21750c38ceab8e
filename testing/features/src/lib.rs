//! Gives `cargo run` the features that dependencies have in `cargo test --workspace`, so that no crate is compiled twice.
//!
//! Cargo unites the features of the packages that a command selects, and this one is a default member. No crate depends on it, so
//! packages and `cargo install` do not get these features.
