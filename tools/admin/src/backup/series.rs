//! The backups of `--keep`: each run writes a directory that is named by its time, with a backup for each broker name.
//!
//! Always true: only a backup that `--keep` has made of the same broker is deleted, and it loses its name before its first file. A
//! damaged copy, or the backup of a run that has failed for another name, displaces no backup of a run that has succeeded.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use disk::DiskLock;
use jiff::Timestamp;

use super::damaged::damaged_of;
use super::description;
use super::partial::Partial;
use super::source::Source;
use super::sources::Sources;

/// These names sort by time, and have no colon, which `scp` and `rsync` would take for the end of a host.
const RUN_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// A backup has this empty file until its run has backed up every name. `SHA256SUMS` does not list it.
pub(super) const UNCOUNTED: &str = "run-incomplete";

pub(super) struct Series<'a> {
    directory: &'a Path,
    keep: NonZeroUsize,
    /// The directory of this run. It is created with its first complete backup.
    pub run: PathBuf,
}

/// The directory of a run that began at this time.
pub(super) fn run_at(directory: &Path, time: Timestamp) -> PathBuf {
    directory.join(time.strftime(RUN_FORMAT).to_string())
}

/// The directories of all runs, the newest last.
pub(super) fn runs(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut runs = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let is_run =
            jiff::civil::DateTime::strptime(RUN_FORMAT, entry.file_name().as_encoded_bytes()).is_ok();
        if is_run && !entry.path().is_symlink() {
            runs.push(entry.path());
        }
    }
    runs.sort_unstable();
    Ok(runs)
}

impl<'a> Series<'a> {
    pub async fn begin_run(directory: &'a Path, keep: NonZeroUsize) -> Self {
        let run = || run_at(directory, Timestamp::now());
        if run().exists() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Self { directory, keep, run: run() }
    }

    /// The backups and damaged copies of this broker from earlier runs, the newest last.
    pub fn earlier(&self, source: &Source<'_>) -> io::Result<Vec<PathBuf>> {
        let runs = runs(self.directory)?.into_iter().filter(|run| *run < self.run);
        let backups = runs.flat_map(|run| [damaged_of(&run, &source.name), run.join(&source.name)]);
        let is_own = |backup: &PathBuf| {
            !backup.is_symlink()
                && Sources::read(backup, &source.owner).is_some_and(|sources| sources.is_of_series)
        };
        Ok(backups.filter(is_own).collect())
    }

    /// Lets this run's backup of a broker count as one of those to keep.
    pub fn count(&self, source: &Source<'_>) -> anyhow::Result<()> {
        let backup = self.run.join(&source.name);
        let path = backup.join(UNCOUNTED);
        let removed = fs::remove_file(&path).and_then(|()| File::open(&backup)?.sync_all());
        removed.with_context(|| format!("cannot delete {}", path.display()))
    }

    /// Deletes what is older than the backups to keep of a broker that this run has backed up, and returns it.
    pub fn delete_surplus(
        &self,
        source: &Source<'_>,
        lock: &io::Result<DiskLock>,
    ) -> anyhow::Result<Vec<PathBuf>> {
        let new = self.run.join(&source.name);
        let new_end = description::log_end(&new).context("cannot read backup.json of the new backup")?;
        let mut surplus = self.earlier(source)?;
        surplus.push(new);
        let oldest_kept =
            (0..surplus.len()).rev().filter(|at| counts(&surplus[*at], source)).nth(self.keep.get() - 1);
        surplus.truncate(oldest_kept.unwrap_or(0));
        // A broker whose log has become shorter has lost messages, and these backups may have the only copy.
        surplus.retain(|backup| description::log_end(backup).is_some_and(|end| end <= new_end));
        for backup in &surplus {
            self.delete(backup, &source.name, lock)
                .with_context(|| format!("cannot delete {}", backup.display()))?;
        }
        Ok(surplus)
    }

    /// The copies that failed commands have left, and that newer ones replace. The oldest comes first.
    pub fn dispensable(&self, source: &Source<'_>) -> io::Result<Vec<PathBuf>> {
        let earlier = self.earlier(source)?;
        let copies = earlier.iter().map(|copy| {
            let is_damaged = !copy.ends_with(&source.name);
            let is_of_failed_run = is_damaged || copy.join(UNCOUNTED).exists();
            Earlier { is_damaged, is_of_failed_run, log_end: description::log_end(copy) }
        });
        Ok(dispensable(&Vec::from_iter(copies)).map(|at| earlier[at].clone()).collect())
    }

    /// Moves the backup into the unfinished directory first, which the next run empties if this one is killed.
    pub fn delete(&self, backup: &Path, name: &str, lock: &io::Result<DiskLock>) -> anyhow::Result<()> {
        let partial = Partial::take(self.directory, name, lock)?;
        fs::rename(backup, partial.path.join(name))?;
        let run = backup.parent().expect("a backup lies in the directory of its run");
        File::open(run)?.sync_all()?;
        // This fails while the directory holds the backup of another broker, or an operator's files.
        drop(fs::remove_dir(run));
        Ok(fs::remove_dir_all(&partial.path)?)
    }
}

/// Whether this copy is one of the backups to keep.
fn counts(backup: &Path, source: &Source<'_>) -> bool {
    backup.ends_with(&source.name) && backup.join(UNCOUNTED).try_exists().is_ok_and(|has| !has)
}

/// An earlier backup, or a damaged copy.
struct Earlier {
    is_damaged: bool,
    is_of_failed_run: bool,
    log_end: Option<u64>,
}

/// Each copy of a failed run whose log ends no later than that of a newer copy. The copies are oldest first. Only a sound backup
/// stands in for a sound one.
fn dispensable(copies: &[Earlier]) -> impl Iterator<Item = usize> {
    (0..copies.len()).filter(|&at| {
        let copy = &copies[at];
        let replaces = |newer: &Earlier| {
            (copy.is_damaged || !newer.is_damaged) && copy.log_end.is_some() && newer.log_end >= copy.log_end
        };
        copy.is_of_failed_run && copies[at + 1..].iter().any(replaces)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_costs_only_copies_of_failed_runs_that_newer_ones_replace() {
        let good = |end| Earlier { is_damaged: false, is_of_failed_run: false, log_end: Some(end) };
        let failed = |end| Earlier { is_of_failed_run: true, ..good(end) };
        let damaged = |end| Earlier { is_damaged: true, ..failed(end) };
        let of = |copies: &[Earlier]| Vec::from_iter(dispensable(copies));
        assert!(of(&[good(1), good(2), good(3), failed(4)]).is_empty());
        assert_eq!(of(&[good(1), failed(2), failed(3), failed(4)]), [1, 2]);
        assert_eq!(of(&[good(1), failed(2), damaged(3), damaged(4)]), [2]);
        assert!(of(&[failed(9), failed(2)]).is_empty(), "the broker has lost messages");
    }
}
