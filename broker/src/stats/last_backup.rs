//! Records when `mqadmin backup` last completed a backup of this broker name. The time is in a file of the store, so it outlasts
//! a restart, and an operator who makes no more backups can remove it.

use std::path::Path;
use std::time::Duration;

use disk::{Disk, DiskError, read_file, replace_file};
use store_dir::marker::LAST_BACKUP;

pub(crate) fn record(disk: &dyn Disk, root: &Path, now_ms: i64) -> Result<(), DiskError> {
    replace_file(disk, &root.join(LAST_BACKUP), format!("{now_ms}\n").as_bytes())
}

/// The time since the last backup; `None` if none is recorded.
pub(crate) fn age(disk: &dyn Disk, root: &Path, now_ms: i64) -> Option<Duration> {
    let content = read_file(disk, &root.join(LAST_BACKUP)).ok()??;
    let at_ms: i64 = str::from_utf8(&content).ok()?.trim().parse().ok()?;
    Some(Duration::from_millis(now_ms.saturating_sub(at_ms).max(0).unsigned_abs()))
}
