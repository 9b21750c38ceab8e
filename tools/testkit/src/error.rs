//! Why a broker did not start, or did not execute a command.

use std::io;
use std::path::PathBuf;

/// A failure of the test broker.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The program cannot be started.
    #[error(
        "cannot start {}: {source}. Install mqlocal from a release's archive or with `cargo install`, and put it on PATH \
         or name it in TRIREME_MQLOCAL",
        program.display()
    )]
    Program {
        /// The path or name that was tried.
        program: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The program has exited, or its release has no `testkit` mode.
    #[error("mqlocal does not respond: {0}")]
    Unresponsive(#[from] io::Error),
    /// The broker has refused the command, or failed to carry it out.
    #[error("{reason}")]
    Refused {
        /// The broker's explanation.
        reason: String,
    },
}
