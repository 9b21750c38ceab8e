//! Why a Raft group does not serve, the next step, and what that step would lose (docs/design/replication.md#a-group-that-waits).
//!
//! The log, `raftStatus`, the doctor, the console and `--beginNewGroup` gather a [`GroupView`], and print what [`diagnose`] makes of it.

mod advice;
mod facts;
mod group;
mod replica;
#[cfg(test)]
mod tests;

pub use advice::{Diagnosis, DiagnosisCause, LastResort, RecoveryStep, ShellCommand, shell_quote};
pub use facts::{
    GroupView, LogCorruption, MembershipStatus, PeerContact, PeerFacts, ReplicaActivity, ReplicaFacts,
    UnfitReason,
};
pub use group::{diagnose, voter_counts};
