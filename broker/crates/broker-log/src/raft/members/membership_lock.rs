//! Keeps a removed member from being readmitted.

/// Held while a member is readmitted with a new store, or removed.
#[derive(Debug, Default)]
pub(in crate::raft) struct MembershipLock(pub(super) tokio::sync::Mutex<()>);
