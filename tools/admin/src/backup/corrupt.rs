//! Retains backups whose log is corrupt. Each may be the only copy of its intact messages, so none overwrites another.
//!
//! The newest is `<broker name>.damaged`. An earlier one moves into a directory that is named after its start time.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use jiff::{SignedDuration, Timestamp};

use super::partial::{PartialBackup, rename_durably};
use super::series::run_path;
use super::{LISTED_MAX, description};

pub(super) fn corrupt_copy_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.damaged"))
}

/// Retains a copy whose log is corrupt at `corrupt_positions`. Returns the error to report.
pub(super) fn retain_corrupt_copy(
    partial: &PartialBackup,
    directory: &Path,
    name: &str,
    corrupt_positions: &[u64],
) -> anyhow::Error {
    let retained_path = corrupt_copy_path(directory, name);
    let outcome = match move_aside(directory, name).and_then(|()| partial.publish(&retained_path)) {
        Ok(()) => format!("The corrupt copy is {}", retained_path.display()),
        Err(error) => {
            format!("The copy cannot be kept as {}: {}", retained_path.display(), crate::error_line(&error))
        }
    };
    let (count, listed) =
        (corrupt_positions.len(), &corrupt_positions[..corrupt_positions.len().min(LISTED_MAX)]);
    anyhow!(
        "its commit log is corrupt at {count} positions {listed:?}, and was not repaired: check its disk, and back up another replica if \
         there is one. {outcome}"
    )
}

fn move_aside(directory: &Path, name: &str) -> anyhow::Result<()> {
    let earlier = corrupt_copy_path(directory, name);
    if !earlier.exists() {
        return Ok(());
    }
    let started_at = description::start_time(&earlier).and_then(|started_at| started_at.parse().ok());
    let mut time = started_at.unwrap_or_else(Timestamp::now);
    let path_at = |time| corrupt_copy_path(&run_path(directory, time), name);
    while path_at(time).exists() {
        time = time.checked_add(SignedDuration::from_secs(1))?;
    }
    rename_durably(&earlier, &path_at(time))
}
