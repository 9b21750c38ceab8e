//! Why a Raft group does not serve, the next step, and what that step would lose (docs/adr/0079).
//!
//! The log, `raftStatus`, the doctor, the console and `--beginNewGroup` gather a [`GroupView`], and print what [`diagnose`] makes of it.

mod advice;
mod facts;
mod of_group;
mod of_replica;
#[cfg(test)]
mod tests;

pub use advice::{Cause, Command, Diagnosis, LastResort, Step, quoted};
pub use facts::{Activity, Contact, Damage, GroupView, Peer, Place, ReplicaFacts, Unfit};
pub use of_group::diagnose;
