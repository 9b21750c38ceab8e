//! The version and the commit of this program, for the first line of its log.

use std::sync::OnceLock;

pub use commit_id::commit_id;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the result of [`commit_id!`]. Only a program's `main` expands that macro, so that a commit rebuilds no library.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit {
        COMMIT.get_or_init(|| commit);
    }
}

/// Such as `Trireme 0.12.0 (commit 0307b92c1f4e)`.
pub(crate) fn describe() -> String {
    format!("Trireme {} (commit {})", env!("CARGO_PKG_VERSION"), COMMIT.get().unwrap_or(&"unknown"))
}
