//! Whether a backup fits on its disk. On the disk of its store it must stay below the usage at which the broker deletes messages that have
//! not expired, or refuses sends.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use disk::{Disk, RealDisk, Space};

use super::log_copy::segments;
use super::source::{DiskLimit, Source};
use super::{NAMED_MAX, series};

/// Why a backup does not fit.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
struct Lack {
    missing_bytes: u64,
    reason: String,
}

/// Fails unless `bytes` more can be written to a directory, which need not exist yet.
pub(super) fn check(source: &Source<'_>, directory: &Path, bytes: u64) -> anyhow::Result<()> {
    let directory = std::path::absolute(directory)?;
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(&directory);
    let space = RealDisk.space(existing);
    let space = space.with_context(|| format!("cannot read the free space of {}", existing.display()))?;
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev());
    let is_shared = [device(&source.root)?, device(&source.log_directory)?].contains(&device(existing)?);
    let fits = if is_shared {
        // The broker may create its next segment meanwhile.
        fits_beside_store(space, bytes + segment_bytes(&source.log_directory), source.disk_limit)
    } else {
        fits(space, bytes)
    };
    let Err(mut lack) = fits else { return Ok(()) };
    lack.reason = format!("{} has no room for {bytes} bytes: {}", directory.display(), lack.reason);
    Err(io::Error::new(ErrorKind::StorageFull, lack).into())
}

/// Whether an error is about space.
pub(super) fn is_lacking(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| matches!(cause.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

/// How many bytes such an error is known to lack. A write that has failed does not tell.
pub(super) fn missing_bytes(error: &anyhow::Error) -> u64 {
    let lack = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref());
    lack.map_or(0, |lack: &Lack| lack.missing_bytes)
}

/// The space that the deletion of these directories would free. A file that has a link elsewhere frees none.
pub(super) fn freed_by(directories: impl Iterator<Item = PathBuf>) -> u64 {
    let (mut paths, mut links, mut freed) = (Vec::from_iter(directories), BTreeMap::new(), 0);
    while let Some(path) = paths.pop() {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        let found = links.entry(metadata.ino()).or_insert(0);
        *found += 1;
        if metadata.is_dir() {
            paths.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        } else if *found == metadata.nlink() {
            freed += metadata.blocks() * 512;
        }
    }
    freed
}

/// Adds the older backups to such an error: all runs in `directory`, and those of `earlier` that are on its disk.
pub(super) fn name_holders(error: anyhow::Error, directory: &Path, earlier: &[PathBuf]) -> anyhow::Error {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let mut holders = series::runs(directory).unwrap_or_default();
    for backup in earlier.iter().filter(|backup| device(backup) == device(directory)) {
        if !holders.iter().any(|run| backup.starts_with(run)) {
            holders.push(backup.clone());
        }
    }
    if holders.is_empty() {
        return error;
    }
    let mut named = Vec::from_iter(holders.iter().take(NAMED_MAX).map(|path| path.display().to_string()));
    if holders.len() > NAMED_MAX {
        named.push(format!("and {} more", holders.len() - NAMED_MAX));
    }
    anyhow!(
        "{}. Or move the older backups that hold space there, which this command keeps: {}. After a restore or a move \
         of the store, they share no segment with a new backup",
        crate::sentence(&error),
        named.join(", ")
    )
}

fn segment_bytes(log_directory: &Path) -> u64 {
    let last = segments(log_directory).ok().and_then(|starts| starts.last().copied());
    let last = last.and_then(|start| fs::metadata(log_directory.join(format!("{start:020}"))).ok());
    last.map_or(0, |metadata| metadata.len())
}

fn fits(space: Space, bytes: u64) -> Result<(), Lack> {
    // Some file systems do not report their size.
    if space.total == 0 || bytes <= space.available {
        return Ok(());
    }
    let reason = format!("{} are free; choose another disk", space.available);
    Err(Lack { missing_bytes: bytes - space.available, reason })
}

fn fits_beside_store(space: Space, bytes: u64, DiskLimit { key, percent }: DiskLimit) -> Result<(), Lack> {
    let one_percent = (space.used + space.available) as f64 / 100.0;
    let used = (space.used + bytes) as f64 / one_percent;
    if space.total == 0 || used <= f64::from(percent) {
        return Ok(());
    }
    let reason = format!(
        "the store is on the same disk, which would be {used:.0} % full. Above {key}={percent} the broker deletes or refuses \
         messages; choose another disk"
    );
    Err(Lack { missing_bytes: ((used - f64::from(percent)) * one_percent) as u64, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_beside_its_store_stays_below_the_brokers_limit() {
        let space = Space { total: 100, used: 48, available: 52 };
        let limit = DiskLimit { key: "diskSpaceCleanForciblyRatio", percent: 85 };
        assert!(fits_beside_store(space, 37, limit).is_ok());
        let lack = fits_beside_store(space, 48, limit).unwrap_err();
        assert!(lack.reason.contains("96 % full") && lack.missing_bytes == 11, "{lack:?}");
        assert!(fits(space, 48).is_ok());
        let error = anyhow!(io::Error::new(ErrorKind::StorageFull, fits(space, 53).unwrap_err()));
        assert_eq!(missing_bytes(&error.context("a backup failed")), 1);
    }

    #[test]
    fn a_deletion_frees_a_linked_segment_only_with_its_last_link() {
        let directory = tempfile::TempDir::new().unwrap();
        let nights = ["first", "second"].map(|night| directory.path().join(night));
        let segments = nights.each_ref().map(|night| night.join("commitlog/0"));
        segments.iter().for_each(|segment| fs::create_dir_all(segment.parent().unwrap()).unwrap());
        fs::write(&segments[0], Vec::from_iter((0..1 << 16).map(|byte: u32| byte as u8))).unwrap();
        fs::hard_link(&segments[0], &segments[1]).unwrap();
        assert_eq!(freed_by(nights[..1].iter().cloned()), 0);
        assert_eq!(freed_by(nights.into_iter()), fs::metadata(&segments[0]).unwrap().blocks() * 512);
    }

    #[test]
    fn a_lack_of_space_names_the_older_backups() {
        let directory = tempfile::TempDir::new().unwrap();
        let text =
            |kind: ErrorKind| name_holders(io::Error::from(kind).into(), directory.path(), &[]).to_string();
        assert!(!text(ErrorKind::StorageFull).contains("older"));
        fs::create_dir(directory.path().join("20270103T023000Z")).unwrap();
        assert!(text(ErrorKind::StorageFull).contains("20270103T023000Z"));
        let kinds = [ErrorKind::StorageFull, ErrorKind::NotFound];
        assert_eq!(kinds.map(|kind| is_lacking(&io::Error::from(kind).into())), [true, false]);
    }
}
