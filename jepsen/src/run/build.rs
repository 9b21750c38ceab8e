//! Builds the binaries under test, so that a run never tests a stale build.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};

/// The source tree of this binary.
fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The target directory for servers with planted bugs, separate from that of the real ones.
pub fn planted_directory() -> PathBuf {
    target().join("planted")
}

/// Cargo's target directory: two levels above this binary.
fn target() -> PathBuf {
    let own = std::env::current_exe().ok();
    let target_dir = own.as_deref().and_then(Path::parent).and_then(Path::parent);
    target_dir.map_or_else(|| workspace().join("target"), Path::to_owned)
}

/// The release binaries of the servers.
pub fn binaries() -> PathBuf {
    target().join("release")
}

/// Where `jepsen/build-previous` puts the servers of the previous release.
pub fn previous_binaries() -> PathBuf {
    target().join("previous/release")
}

/// Builds the servers. Those with planted bugs go to another directory, and are optimised only as for tests, which saves minutes.
pub fn build(planted: bool) -> Result<PathBuf> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let mut command = Command::new(&cargo);
    command.current_dir(workspace());
    command.args(["build", "--quiet", "-p", "broker", "-p", "namesrv", "--bins"]);
    let output_dir = if planted {
        command.args(["--profile", "test"]);
        command.args(["--features", "broker/planted-bugs", "--target-dir"]).arg(planted_directory());
        planted_directory().join("debug")
    } else {
        command.arg("--release");
        binaries()
    };
    let status = command.status().map_err(|source| Error::ToolMissing { tool: cargo, source })?;
    if status.success() {
        return Ok(output_dir);
    }
    Err(Error::ToolFailed { command: "building the servers".to_owned(), output: status.to_string() })
}

/// The variable that chooses a planted bug. Only binaries with planted bugs contain its name.
const PLANT_MARKER: &[u8] = b"TRIREME_PLANT";

/// Checks that a run with a planted bug uses servers with planted bugs, and that no other run does.
pub fn check_planted_bugs(binaries: &Path, planted: bool) -> Result<()> {
    let path = binaries.join("mqbroker");
    let Ok(bytes) = std::fs::read(&path) else { return Err(Error::BinaryMissing { path }) };
    let has_planted_bugs = bytes.windows(PLANT_MARKER.len()).any(|window| window == PLANT_MARKER);
    if has_planted_bugs == planted {
        return Ok(());
    }
    let problem = if has_planted_bugs { "holds planted bugs" } else { "holds no planted bugs" };
    Err(Error::Usage(format!("{} {problem}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn servers_with_planted_bugs_are_distinguished_from_real_ones() {
        let binaries = tempfile::tempdir().unwrap();
        assert_matches!(check_planted_bugs(binaries.path(), false), Err(Error::BinaryMissing { .. }));
        std::fs::write(binaries.path().join("mqbroker"), b"a real server").unwrap();
        assert!(check_planted_bugs(binaries.path(), false).is_ok());
        assert!(check_planted_bugs(binaries.path(), true).is_err());
        std::fs::write(binaries.path().join("mqbroker"), b"..TRIREME_PLANT..").unwrap();
        assert!(check_planted_bugs(binaries.path(), true).is_ok());
        assert!(check_planted_bugs(binaries.path(), false).is_err());
    }
}
