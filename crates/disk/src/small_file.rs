//! Small files that are replaced atomically: after a crash a reader finds the old content or the new, never a mixture.
//!
//! As in RocketMQ's `config/`, the previous content is retained as `.bak`.
//!
//! Invariant: content that was read stays on the disk until newer content is there, and unparsable content never
//! replaces the backup.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode};
use crate::error::DiskError;
use crate::planted::{Bug, planted};
use crate::real_disk::parent_of;

/// A valid file has a non-zero byte in a prefix of this length.
const HEAD_BYTES: usize = 4096;
/// Larger content is written and synced in parts, because one huge sync stalls writes to other files.
const PART_BYTES: usize = 4 << 20;

/// The name of the backup from before the last replacement: `topics.json.bak`.
pub fn bak_path(path: &Path) -> PathBuf {
    with_suffix(path, ".bak")
}

/// Fails for a symbolic link whose target is missing.
pub fn reject_dangling_link(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    if disk.is_link(path) && !disk.exists(path) {
        return Err(DiskError::DanglingLink { path: path.to_owned() });
    }
    Ok(())
}

/// Creates a directory if it is missing, and syncs it. An earlier process may have been killed between a rename and its
/// sync, and whatever we read must survive a power cut.
pub fn create_and_sync_dir(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    disk.create_dir_all(path).map_err(|error| DiskError::io("create", path, error))?;
    disk.sync_dir(path).map_err(|error| DiskError::io("sync", path, error))
}

/// Durably replaces the file at `path`; the old file becomes its `.bak`. The new file has the old mode and owner from
/// the start, because it may hold passwords.
///
/// At every step the file has the old content or the new, and the old content exists under one of the two names. On a
/// full disk the `.bak` is removed first.
pub fn replace_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), DiskError> {
    let (temporary, bak) = (with_suffix(path, ".tmp"), bak_path(path));
    let needs_backup = has_content(disk, path);
    let template = [path, &bak].into_iter().find(|path| disk.exists(path));
    match write_new(disk, &temporary, template, content) {
        Err(error) if error.is_full() && needs_backup && disk.exists(&bak) => {
            remove_if_exists(disk, &temporary)?;
            remove_if_exists(disk, &bak)?;
            write_new(disk, &temporary, template, content)?;
        }
        written => written?,
    }
    if needs_backup {
        remove_if_exists(disk, &bak)?;
        // Without hard links, fall back to a rename, which leaves `path` briefly missing.
        let linked = if planted(Bug::StateFileGap) { disk.rename(path, &bak) } else { disk.link(path, &bak) };
        let backed_up = linked.or_else(|_| disk.rename(path, &bak));
        backed_up.map_err(|error| DiskError::io("rename", path, error))?;
    }
    disk.rename(&temporary, path).map_err(|error| DiskError::io("rename", &temporary, error))?;
    // Without this sync a crash can undo the rename, although the new content was reported as durable.
    let directory = parent_of(path);
    disk.sync_dir(&directory).map_err(|error| DiskError::io("sync", &directory, error))
}

/// Writes a new file with the mode and owner of `template`. Syncs the file, but not its directory.
fn write_new(disk: &dyn Disk, path: &Path, template: Option<&Path>, content: &[u8]) -> Result<(), DiskError> {
    remove_if_exists(disk, path)?;
    let open_mode = if template.is_some() { OpenMode::CreatePrivate } else { OpenMode::CreateNew };
    let file = disk.open(path, open_mode).map_err(|error| DiskError::io("create", path, error))?;
    if let Some(template) = template {
        disk.copy_access(template, path).map_err(|error| DiskError::io("set the mode of", path, error))?;
    }
    let sync = || file.sync_data().map_err(|error| DiskError::io("sync", path, error));
    for (number, part) in content.chunks(PART_BYTES).enumerate() {
        if number > 0 {
            sync()?;
        }
        let written = file.write_at((number * PART_BYTES) as u64, part);
        written.map_err(|error| DiskError::io("write", path, error))?;
    }
    sync()
}

fn remove_if_exists(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    if disk.exists(path) {
        disk.remove(path).map_err(|error| DiskError::io("remove", path, error))?;
    }
    Ok(())
}

/// Whether a file has any content that should replace the `.bak`. A file of another program may be empty, or all zeros, after a
/// power cut, and then the `.bak` is the only good copy.
fn has_content(disk: &dyn Disk, path: &Path) -> bool {
    let mut head = [0; HEAD_BYTES];
    let read = disk.open(path, OpenMode::Read).and_then(|file| file.read_at(0, &mut head));
    read.is_ok() && head.iter().any(|byte| *byte != 0)
}

/// Reads a whole file; `None` when it does not exist.
pub fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let read = || {
        let file = disk.open(path, OpenMode::Read)?;
        let mut content = vec![0; usize::try_from(file.len()?).unwrap_or(usize::MAX)];
        let count = file.read_at(0, &mut content)?;
        content.truncate(count);
        Ok(content)
    };
    read().map(Some).map_err(|error| DiskError::io("read", path, error))
}

/// Reads the file if `parse` accepts it, or else its `.bak`; `None` if neither exists.
///
/// If the `.bak` is used, the corrupt file is renamed to `.damaged`; otherwise the next replacement would overwrite the
/// only good copy with it. If a copy exists but none parses, that is an error, so that no content is lost silently.
pub fn read_or_bak<T>(
    disk: &dyn Disk,
    path: &Path,
    parse: impl Fn(&[u8]) -> Option<T>,
) -> Result<Option<T>, DiskError> {
    let current = read_file(disk, path)?;
    if planted(Bug::StateFileGap) && current.is_none() {
        return Ok(None);
    }
    if let Some(value) = current.as_deref().and_then(&parse) {
        return Ok(Some(value));
    }
    let bak = read_file(disk, &bak_path(path))?;
    if let Some(value) = bak.as_deref().and_then(&parse) {
        if current.is_some() {
            quarantine(disk, path)?;
        }
        return Ok(Some(value));
    }
    match (current, bak) {
        (None, None) => Ok(None),
        _ => Err(DiskError::BothCopiesCorrupt { path: path.to_path_buf() }),
    }
}

fn quarantine(disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
    let corrupt = with_suffix(path, ".damaged");
    disk.rename(path, &corrupt).map_err(|error| DiskError::io("rename", path, error))?;
    tracing::warn!(file = %path.display(), kept_as = %corrupt.display(), "this file is corrupt; using its backup");
    Ok(())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_os_string();
    name.push(suffix);
    PathBuf::from(name)
}
