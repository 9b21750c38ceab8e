//! Keeps a removed member from being readmitted.

/// Held while a member's store is replaced, or the member is removed.
#[derive(Debug, Default)]
pub(in crate::raft) struct MembershipLock(pub(super) tokio::sync::Mutex<()>);
