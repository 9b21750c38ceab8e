//! Diagnoses a cluster, for `mqadmin doctor`, the console and its metrics.
//!
//! [`collect`] queries all servers for a [`ClusterSnapshot`], and [`evaluate`] applies the rules to it without any I/O.
//!
//! Invariant: collecting is read-only, and a failed query becomes a finding. A transient state of a healthy cluster,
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
