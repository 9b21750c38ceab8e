//! The directory of an unfinished backup. Its lock keeps two commands from writing the same backup.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};

pub(super) fn partial_of(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.partial"))
}

pub(super) fn create_partial(partial: &Path) -> std::io::Result<()> {
    partial.parent().map_or(Ok(()), fs::create_dir_all)?;
    // The tables hold passwords.
    DirBuilder::new().recursive(true).mode(0o700).create(partial)
}

/// Creates the directory of an unfinished backup, or empties the one that an interrupted command has left. Returns its lock.
pub(super) fn take_partial(partial: &Path) -> anyhow::Result<File> {
    ensure!(!partial.is_symlink(), "it is a symbolic link: remove it");
    create_partial(partial)?;
    let is_left = fs::read_dir(partial)?.next().is_some();
    let lock = File::open(partial)?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => bail!("another backup is writing to it"),
        Err(error) if is_left => {
            bail!("it exists, and cannot be locked ({error}): remove it if no other backup runs")
        }
        _ => {}
    }
    for entry in fs::read_dir(partial)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(lock)
}
