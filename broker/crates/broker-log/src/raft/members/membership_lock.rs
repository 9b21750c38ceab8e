//! Keeps a removed member from being readmitted.

/// Held while a member that has lost its store rejoins, and while a member is removed, so that the two cannot race.
#[derive(Debug, Default)]
pub(in crate::raft) struct MembershipLock(pub(super) tokio::sync::Mutex<()>);
