//! Errors of the harness itself. They say nothing about the cluster, but a run that ends with one never passes.

use std::path::PathBuf;

/// Every way in which the harness can fail.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file of the harness or of a node could not be read or written.
    #[error("{action} {path}: {source}")]
    File {
        /// What was being done, as a verb: `reading`, `writing`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A history could not be written or read.
    #[error(transparent)]
    History(#[from] workloads::Error),
    /// A server could not be configured, started or signalled.
    #[error(transparent)]
    Server(#[from] launcher::Error),
    /// Something could not be written as JSON.
    #[error("writing json: {0}")]
    Json(#[from] serde_json::Error),
    /// A system tool could not be started.
    #[error("starting {tool}: {source}")]
    ToolMissing {
        /// The program.
        tool: String,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A system tool failed.
    #[error("{command} failed: {output}")]
    ToolFailed {
        /// The whole command line.
        command: String,
        /// What it printed.
        output: String,
    },
    /// A socket of the fault proxy or the harness could not be opened.
    #[error("socket {address}: {source}")]
    Socket {
        /// The socket's address.
        address: String,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A server did not reach a state in time.
    #[error("{member} was not {state} within {seconds} s")]
    TimedOut {
        /// Which server.
        member: String,
        /// The state that it did not reach.
        state: &'static str,
        /// The timeout.
        seconds: u64,
    },
    /// A server exited during startup.
    #[error("a server ended while it was starting; see {}", log.display())]
    ExitedAtStartup {
        /// The server's log.
        log: PathBuf,
    },
    /// A binary under test is not where it should be.
    #[error("{path} is missing: build it with `cargo build --release -p broker -p namesrv`")]
    BinaryMissing {
        /// Where it was looked for.
        path: PathBuf,
    },
    /// Every address range that the harness may use is taken.
    #[error("no free address range after {attempts} tries")]
    NoAddresses {
        /// How many were tried.
        attempts: u32,
    },
    /// The command line asks for something that does not exist or cannot be combined.
    #[error("{0}")]
    Usage(String),
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
}

/// Short for a result of the harness.
pub type Result<T, E = Error> = std::result::Result<T, E>;
