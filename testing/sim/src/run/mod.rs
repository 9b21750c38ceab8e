//! One run from its seed: a cluster, its load, its faults, and the verdict.

mod added_topic;
mod aging;
mod archive;
mod backlog;
mod deletions;
mod deployment;
mod digests;
mod episode;
mod first_start;
mod hash_keys;
mod leaders;
mod library;
mod live;
mod liveness;
mod logs;
mod outages;
mod panics;
mod reuse;
mod scenario;
mod shorten;
mod stored;
mod tiered;
mod witness;

pub use episode::Episode;
pub use library::{Position, Seen};
pub use live::{Outcome, run, simulate};
pub use liveness::{Comeback, Liveness, Names, Outsider};
pub use logs::Logs;
pub use scenario::Scenario;
pub use shorten::shorten;
pub(crate) use stored::read;
