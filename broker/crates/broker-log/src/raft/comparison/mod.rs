//! Replicas compare digests of their queue ends and tables, and one that differs rebuilds itself (docs/design/storage.md#replicas-compare-derived-state).
//!
//! Always true: a replica begins to serve as the leader only after a comparison since its start, and one that differs serves nothing.
//! It continues to store the log and to vote, so that the group keeps its majority.

mod compare;
mod rebuild;
mod rpc;

pub(super) use compare::{handler, start};
