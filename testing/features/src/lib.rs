//! Enables, for every cargo command, the dependency features of `cargo test --workspace`, so that no library is
//! compiled twice.
//!
//! Cargo unifies the features of the packages that a command selects. This crate is a default member, for `cargo run`,
//! and a dev-dependency of every member, for `-p`. No shipped code depends on it, so packages and `cargo install` do
//! not get these features.
