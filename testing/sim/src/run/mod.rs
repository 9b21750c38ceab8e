//! One run from its seed: a cluster, its load, its faults, and the verdict.

mod added_topic;
mod aging;
mod backlog;
mod deletion_bound;
mod deployment;
mod digests;
mod episode;
mod first_start;
mod hash_keys;
mod integrity_client;
mod key_reuse;
mod leader_monitor;
mod library_clients;
mod liveness;
mod logs;
mod outages;
mod panics;
mod runner;
mod scenario;
mod shorten;
mod stored_logs;
mod tiered;
mod tiered_restore;

pub use episode::Episode;
pub use library_clients::{LibraryHistory, MessagePosition};
pub use liveness::{Liveness, MinorityFault, NameServerFault, RejoinDisk};
pub use logs::ServerLogs;
pub use runner::{RunOutcome, run, simulate};
pub use scenario::Scenario;
pub use shorten::shorten;
pub(crate) use stored_logs::read_commit_log;
