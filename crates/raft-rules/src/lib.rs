//! The rules that Trireme adds to Raft, as functions without I/O: who may vote after entries were lost, who may bootstrap or take
//! over a Raft group (restart it from one store), which replica should lead, and which group owns a broker name
//! (docs/design/membership.md#who-owns-a-broker-name).
//!
//! Raft's proof does not cover these rules, so `testing/model` checks them in every state of a small group.

mod bootstrap;
mod concurrent_bootstrap;
mod diagnosis;
mod identity;
mod known_group;
mod leader_preference;
mod machine_health;
mod quorum;
mod rank;
mod rejoining;
mod successors;
mod take_over;
mod voting_right;

pub use bootstrap::{
    BootstrapPeer, BootstrapQuorum, BootstrapRefused, Standbys, accepts_bootstrapper, may_bootstrap,
};
pub use concurrent_bootstrap::LogContent;
pub use diagnosis::{
    Diagnosis, DiagnosisCause, GroupView, LastResort, LogCorruption, MembershipStatus, PeerContact,
    PeerFacts, RecoveryStep, ReplicaActivity, ReplicaFacts, ShellCommand, UnfitReason, diagnose, shell_quote,
    voter_counts,
};
pub use identity::{CommitPoint, GroupIdentity, LogEnd, generation_start_secs};
pub use known_group::{ClaimDecision, ClaimObjection, GroupClaim, KnownGroup, NameServerReport};
pub use leader_preference::LeaderPreference;
pub use machine_health::{HEALTH_CHECK_INTERVAL, HealthAssessment, HealthSample, MachineHealth};
pub use quorum::Quorum;
pub use rank::{LeaderObstacle, LeaderRank, rank};
pub use rejoining::{RecordedMember, RejoinStep};
pub use successors::{LeaderFitness, TransferCandidate, TransferReason, successors};
pub use take_over::{SurvivingMember, TakeOverFacts, TakeOverRefusalReason};
pub use voting_right::{PreviousRun, VotingRight};
