//! The rules that Trireme adds to Raft, as functions without I/O: who may vote after entries were lost, who may found a group or take it
//! over, which replica should lead, and which group has a broker name (docs/adr/0071).
//!
//! Raft's proof does not cover them. `testing/model` calls these functions in every state of a small group.

mod diagnosis;
mod founding;
mod identity;
mod known_group;
mod machine_health;
mod preference;
mod quorum;
mod rank;
mod rejoining;
mod rival_founders;
mod successors;
mod take_over;
mod voting_right;

pub use diagnosis::{
    Activity, Cause, Command, Contact, Damage, Diagnosis, GroupView, LastResort, Peer, Place, ReplicaFacts,
    Step, Unfit, diagnose, quoted,
};
pub use founding::{Bootstrap, Founder, NotFounded, Standbys, may_found, welcomes_founder};
pub use identity::{GroupIdentity, LogEnd, Mark, second_of};
pub use known_group::{Claim, KnownGroup, Objection, Verdict, Witness};
pub use machine_health::{EXAMINATION_PERIOD, Finding, MachineHealth, Symptoms};
pub use preference::Preference;
pub use quorum::Quorum;
pub use rank::{Obstacle, Rank, rank};
pub use rejoining::{RejoinStep, Seat};
pub use rival_founders::LogContent;
pub use successors::{Candidate, Fitness, Reason, successors};
pub use take_over::{Survey, Survivor, TakeOverRefused};
pub use voting_right::{Past, VotingRight};
