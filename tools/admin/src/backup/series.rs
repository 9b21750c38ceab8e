//! Rotating backups (`--keep`): each *run* of the command writes a timestamped directory with one backup per broker name.
//!
//! Invariant: only backups that `--keep` made of the same broker are deleted, and each is renamed before its files are
//! deleted. A corrupt copy, or a backup whose run failed for another broker name, never displaces a successful run's backup.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use disk::DiskLock;
use jiff::Timestamp;

use super::corrupt::corrupt_copy_path;
use super::description;
use super::partial::PartialBackup;
use super::segment_sources::SegmentSources;
use super::source::BackupSource;

/// The name of a run's directory. It sorts by time, and has no colon, which `scp` and `rsync` read as the end of a host.
const RUN_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// An empty file that stays in a backup until its run has backed up every broker name. Not in `SHA256SUMS`.
pub(super) const RUN_INCOMPLETE_MARKER: &str = "run-incomplete";

pub(super) struct BackupSeries<'a> {
    directory: &'a Path,
    keep: NonZeroUsize,
    /// The directory of this run. It is created with its first complete backup.
    pub run: PathBuf,
}

pub(super) fn run_path(directory: &Path, time: Timestamp) -> PathBuf {
    directory.join(time.strftime(RUN_FORMAT).to_string())
}

/// The directories of all runs, the newest last.
pub(super) fn list_runs(directory: &Path) -> io::Result<Vec<PathBuf>> {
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

impl<'a> BackupSeries<'a> {
    pub async fn start_run(directory: &'a Path, keep: NonZeroUsize) -> Self {
        let run = || run_path(directory, Timestamp::now());
        if run().exists() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Self { directory, keep, run: run() }
    }

    /// This broker's backups and corrupt copies from earlier runs, the newest last.
    pub fn earlier_backups(&self, source: &BackupSource<'_>) -> io::Result<Vec<PathBuf>> {
        let runs = list_runs(self.directory)?.into_iter().filter(|run| *run < self.run);
        let backups = runs.flat_map(|run| [corrupt_copy_path(&run, &source.name), run.join(&source.name)]);
        let is_own = |backup: &PathBuf| {
            !backup.is_symlink()
                && SegmentSources::read(backup, &source.owner).is_some_and(|sources| sources.in_series)
        };
        Ok(backups.filter(is_own).collect())
    }

    /// Makes this run's backup of a broker count toward `--keep`.
    pub fn mark_run_complete(&self, source: &BackupSource<'_>) -> anyhow::Result<()> {
        let backup = self.run.join(&source.name);
        let path = backup.join(RUN_INCOMPLETE_MARKER);
        let removed = fs::remove_file(&path).and_then(|()| File::open(&backup)?.sync_all());
        removed.with_context(|| format!("cannot delete {}", path.display()))
    }

    /// Deletes a broker's copies that are older than its newest `keep` backups, this run's included. Returns their paths.
    pub fn prune(
        &self,
        source: &BackupSource<'_>,
        lock: &io::Result<DiskLock>,
    ) -> anyhow::Result<Vec<PathBuf>> {
        let new = self.run.join(&source.name);
        let new_end = description::log_end(&new).context("cannot read backup.json of the new backup")?;
        let mut surplus = self.earlier_backups(source)?;
        surplus.push(new);
        let oldest_retained = (0..surplus.len())
            .rev()
            .filter(|at| counts_toward_retention(&surplus[*at], source))
            .nth(self.keep.get() - 1);
        surplus.truncate(oldest_retained.unwrap_or(0));
        // A broker whose log has become shorter has lost messages, and these backups may have the only copy.
        surplus.retain(|backup| description::log_end(backup).is_some_and(|end| end <= new_end));
        for backup in &surplus {
            self.delete(backup, &source.name, lock)
                .with_context(|| format!("cannot delete {}", backup.display()))?;
        }
        Ok(surplus)
    }

    /// The copies from failed runs that a newer copy supersedes, oldest first.
    pub fn reclaimable_copies(&self, source: &BackupSource<'_>) -> io::Result<Vec<PathBuf>> {
        let earlier_backups = self.earlier_backups(source)?;
        let copies = earlier_backups.iter().map(|copy| {
            let is_corrupt = !copy.ends_with(&source.name);
            let is_from_failed_run = is_corrupt || copy.join(RUN_INCOMPLETE_MARKER).exists();
            EarlierBackup { is_corrupt, is_from_failed_run, log_end: description::log_end(copy) }
        });
        Ok(reclaimable_indexes(&Vec::from_iter(copies)).map(|at| earlier_backups[at].clone()).collect())
    }

    /// Deletes a backup. It moves into `<name>.partial` first, which the next run empties if this one is killed.
    pub fn delete(&self, backup: &Path, name: &str, lock: &io::Result<DiskLock>) -> anyhow::Result<()> {
        let partial = PartialBackup::acquire(self.directory, name, lock)?;
        fs::rename(backup, partial.path.join(name))?;
        let run = backup.parent().expect("a backup is in the directory of its run");
        File::open(run)?.sync_all()?;
        // This fails while the directory holds the backup of another broker, or an operator's files.
        drop(fs::remove_dir(run));
        Ok(fs::remove_dir_all(&partial.path)?)
    }
}

/// Whether this copy is intact and from a successful run.
fn counts_toward_retention(backup: &Path, source: &BackupSource<'_>) -> bool {
    backup.ends_with(&source.name) && backup.join(RUN_INCOMPLETE_MARKER).try_exists().is_ok_and(|has| !has)
}

struct EarlierBackup {
    is_corrupt: bool,
    is_from_failed_run: bool,
    log_end: Option<u64>,
}

/// The copies of failed runs whose log ends no later than a newer copy's. `copies` is oldest first. A corrupt copy
/// never supersedes an intact one.
fn reclaimable_indexes(copies: &[EarlierBackup]) -> impl Iterator<Item = usize> {
    (0..copies.len()).filter(|&at| {
        let copy = &copies[at];
        let replaces = |newer: &EarlierBackup| {
            (copy.is_corrupt || !newer.is_corrupt) && copy.log_end.is_some() && newer.log_end >= copy.log_end
        };
        copy.is_from_failed_run && copies[at + 1..].iter().any(replaces)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_reclaims_only_superseded_copies_of_failed_runs() {
        let good = |end| EarlierBackup { is_corrupt: false, is_from_failed_run: false, log_end: Some(end) };
        let failed = |end| EarlierBackup { is_from_failed_run: true, ..good(end) };
        let corrupt = |end| EarlierBackup { is_corrupt: true, ..failed(end) };
        let reclaimable = |copies: &[EarlierBackup]| Vec::from_iter(reclaimable_indexes(copies));
        assert!(reclaimable(&[good(1), good(2), good(3), failed(4)]).is_empty());
        assert_eq!(reclaimable(&[good(1), failed(2), failed(3), failed(4)]), [1, 2]);
        assert_eq!(reclaimable(&[good(1), failed(2), corrupt(3), corrupt(4)]), [2]);
        assert!(reclaimable(&[failed(9), failed(2)]).is_empty(), "the broker has lost messages");
    }
}
