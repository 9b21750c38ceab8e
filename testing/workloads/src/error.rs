//! Errors in reading or writing a history. They say nothing about the cluster.

use std::path::PathBuf;

/// Every way in which a history can fail.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The history file could not be read or written.
    #[error("{action} {path}: {source}")]
    File {
        /// What was being done, as a verb: `reading`, `writing`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A line of a history is not an event.
    #[error("history line {line} is not an event: {source}")]
    HistoryLine {
        /// Line number, from 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
    /// A history contradicts itself: a completion without an invocation, or two of them.
    #[error("operation {op} in the history {problem}")]
    InconsistentHistory {
        /// The operation.
        op: u64,
        /// What is wrong with it.
        problem: &'static str,
    },
}

/// Short for a result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;
