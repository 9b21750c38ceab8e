//! File permissions (docs/design/membership.md#who-owns-a-store).
//!
//! Invariant: a new file is never accessible to accounts outside its group. The umask decides what the group may do.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};

use crate::disk::Disk;
use crate::real_disk::parent_of;

pub(crate) const OWNER_ONLY: u32 = 0o600;
/// The default mode of a new file, before the umask. Backup jobs and Kubernetes' `fsGroup` read through the group.
const OWNER_AND_GROUP: u32 = 0o660;
const OTHERS_MASK: u32 = 0o007;
/// The sticky bit, which marks a directory that all accounts share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Runs `chmod o=` on a path, if it exists. Logs a warning and returns false if that fails: a volume may belong to
/// another user, or have no modes.
pub fn revoke_world_access(disk: &dyn Disk, path: &Path) -> bool {
    match disk.deny_others(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "other accounts may read this path; run chmod o= as its owner");
            false
        }
        _ => true,
    }
}

/// Writes a tool's output to a file that only this account can read.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    // An existing file would keep its mode, and in `/tmp` may belong to another account. If the removal fails, so does
    // `create_new`.
    _ = fs::remove_file(path);
    OpenOptions::new().write(true).create_new(true).mode(OWNER_ONLY).open(path)?.write_all(content)
}

pub(crate) fn deny_others(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.mode();
    if mode & OTHERS_MASK == 0 {
        return Ok(());
    }
    if mode & STICKY != 0 {
        return Err(io::Error::other("the directory is shared by all accounts (sticky bit)"));
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS_MASK))
}

pub(crate) fn check_writable(path: &Path) -> io::Result<()> {
    match accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS) {
        // The seccomp filters of older container engines reject the system call with this error.
        Err(rustix::io::Errno::PERM) => Ok(()),
        checked => Ok(checked?),
    }
}

/// Opens a file with options that may create it. A file that root creates is given to the owner of its directory;
/// otherwise a command run as root would leave files that the broker cannot read.
pub(crate) fn create(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let is_created_by_root = rustix::process::geteuid().is_root() && path.symlink_metadata().is_err();
    if !is_created_by_root {
        return options.mode(OWNER_AND_GROUP).open(path);
    }
    let directory = fs::metadata(parent_of(path))?;
    let file = options.mode(OWNER_AND_GROUP).open(path)?;
    if directory.uid() != 0 {
        // A file system without owners refuses this.
        _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OpenMode, RealDisk};

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_new_file_has_no_world_access_and_belongs_to_the_owner_of_its_directory() {
        let temp_dir = tempfile::tempdir().unwrap();
        // Only root may do this; otherwise the directory stays as it is.
        _ = std::os::unix::fs::chown(temp_dir.path(), Some(12_345), Some(12_345));
        let usual = temp_dir.path().join("usual");
        fs::write(&usual, "").unwrap();
        for open_mode in [OpenMode::Create, OpenMode::CreateNew] {
            let path = temp_dir.path().join(format!("{open_mode:?}"));
            RealDisk.open(&path, open_mode).unwrap();
            assert_eq!(mode(&path), mode(&usual) & !OTHERS_MASK);
            assert_eq!(path.metadata().unwrap().uid(), temp_dir.path().metadata().unwrap().uid());
        }
        RealDisk.open(&usual, OpenMode::Create).unwrap();
        assert_eq!(usual.metadata().unwrap().uid(), rustix::process::geteuid().as_raw(), "it existed");
    }

    #[test]
    fn revoking_world_access_keeps_group_permissions_and_skips_a_shared_directory() {
        let temp_dir = tempfile::tempdir().unwrap();
        for (before, after) in [(0o755, 0o750), (0o2775, 0o2770), (0o700, 0o700), (0o1777, 0o1777)] {
            set_mode(temp_dir.path(), before);
            assert_eq!(revoke_world_access(&RealDisk, temp_dir.path()), after & OTHERS_MASK == 0);
            assert_eq!(mode(temp_dir.path()), after);
        }
        assert!(revoke_world_access(&RealDisk, &temp_dir.path().join("absent")));
    }

    #[test]
    fn an_output_replaces_a_file_that_others_could_read() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("export");
        fs::write(&path, "an earlier export").unwrap();
        set_mode(&path, 0o644);
        write_private(&path, b"secret").unwrap();
        assert_eq!(mode(&path), OWNER_ONLY);
        assert_eq!(fs::read(&path).unwrap(), b"secret");
    }
}
