//! One budget for the bulk reads of a process: consumers' backlogs, replicas that catch up, and backups (docs/adr/0009).

mod budget;
mod rate;

pub(crate) use budget::COPY_BYTES_MAX;
pub use budget::{BulkBudget, BulkLimit};
pub(crate) use rate::CommitSample;
