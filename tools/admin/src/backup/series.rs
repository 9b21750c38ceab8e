//! The backups of `--keep`: each run writes a directory that is named by its time, with a backup for each broker name.
//!
//! Always true: only a backup that `--keep` has made of the same broker is deleted, and it loses its name before its first file.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use super::partial::{partial_of, take_partial};
use super::source::Source;
use super::sources::Sources;

/// These names sort by time, and have no colon, which `scp` and `rsync` would take for the end of a host.
const RUN_FORMAT: &str = "%Y%m%dT%H%M%SZ";

pub(super) struct Series<'a> {
    directory: &'a Path,
    keep: NonZeroUsize,
    /// The directory of this run. It is created with its first complete backup.
    pub run: PathBuf,
}

impl<'a> Series<'a> {
    pub async fn begin_run(directory: &'a Path, keep: NonZeroUsize) -> Self {
        let run = || directory.join(jiff::Timestamp::now().strftime(RUN_FORMAT).to_string());
        if run().exists() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Self { directory, keep, run: run() }
    }

    /// The backups of this broker from earlier runs, the newest last.
    pub fn earlier(&self, source: &Source<'_>) -> io::Result<Vec<PathBuf>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(self.directory)? {
            let entry = entry?;
            let is_run =
                jiff::civil::DateTime::strptime(RUN_FORMAT, entry.file_name().as_encoded_bytes()).is_ok();
            let backup = entry.path().join(&source.name);
            if is_run
                && entry.path() < self.run
                && !entry.path().is_symlink()
                && !backup.is_symlink()
                && Sources::read(&backup, &source.owner).is_some_and(|sources| sources.is_of_series)
            {
                backups.push(backup);
            }
        }
        backups.sort_unstable();
        Ok(backups)
    }

    /// Deletes the oldest backups of a broker that this run has backed up, and returns them.
    pub fn delete_surplus(&self, source: &Source<'_>) -> anyhow::Result<Vec<PathBuf>> {
        let new_end =
            log_end(&self.run.join(&source.name)).context("cannot read backup.json of the new backup")?;
        let mut surplus = self.earlier(source)?;
        surplus.truncate(surplus.len().saturating_sub(self.keep.get() - 1));
        // A broker whose log has become shorter has lost messages, and these backups may have the only copy.
        surplus.retain(|backup| log_end(backup).is_some_and(|end| end <= new_end));
        for backup in &surplus {
            self.delete(backup, &source.name)
                .with_context(|| format!("cannot delete {}", backup.display()))?;
        }
        Ok(surplus)
    }

    /// Moves the backup into the unfinished directory first, which the next run empties if this one is killed.
    fn delete(&self, backup: &Path, name: &str) -> anyhow::Result<()> {
        let partial = partial_of(self.directory, name);
        let _lock = take_partial(&partial)?;
        fs::rename(backup, partial.join(name))?;
        let run = backup.parent().expect("a backup lies in the directory of its run");
        File::open(run)?.sync_all()?;
        // This fails while the directory holds the backup of another broker, or an operator's files.
        drop(fs::remove_dir(run));
        Ok(fs::remove_dir_all(&partial)?)
    }
}

fn log_end(backup: &Path) -> Option<u64> {
    let description: serde_json::Value =
        serde_json::from_slice(&fs::read(backup.join("backup.json")).ok()?).ok()?;
    description["commitLogMaxOffset"].as_u64()
}
