//! Finds out what is wrong with a cluster, for `mqadmin doctor`, the console and its metrics.
//!
//! [`collect`] asks all servers for a [`ClusterSnapshot`], and [`evaluate`] applies the rules to it without any I/O.
//!
//! Always true: collecting changes nothing, and what could not be asked is a finding. A state that a healthy cluster passes through,
//! such as a restart, is at most a note until it has lasted for [`DoctorOptions::patience`].

mod collect;
mod fallback;
mod finding;
pub(crate) mod formatting;
mod group_address;
mod rules;
mod snapshot;

pub use collect::collect;
pub use finding::{Finding, Severity, headline};
pub use rules::{DoctorOptions, FindingScope, evaluate};
pub use snapshot::ClusterSnapshot;
