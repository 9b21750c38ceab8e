//! Whether a store is a copy, such as a restored backup (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Always true: the files `origin` and `tiered-origin` of an original have their own identity on the disk as their content. No copy of a
//! file keeps that true. They are two, because consumers and the object store are told of a copy at different times.

use std::io;
use std::path::Path;

use disk::{Disk, OpenMode, read_file};

use crate::marker;

/// What `mqadmin backup` and operators write into `origin`.
const RESTORED: &[u8] = b"restored";

/// What a store is to the one on which its broker last ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreProvenance {
    /// The same.
    Original,
    /// No master has marked it: it is new, imported, RocketMQ's or a replica's.
    Unmarked,
    /// A copy, or a slave's store.
    Copy,
    /// A classic store that replaces a later one, as an operator has declared.
    Restored,
    /// The backup of a replica.
    Backup,
}

/// What the store is to the one that has used the object store.
#[derive(Debug, Clone, Default)]
pub struct TieredOrigin {
    /// A store without the file, as earlier releases leave it, is no copy.
    pub is_copy: bool,
    /// Where the original has last run; empty if that is not known.
    pub site: String,
}

impl StoreProvenance {
    pub(crate) fn read(disk: &dyn Disk, root: &Path, is_import: bool) -> Self {
        let path = root.join(marker::ORIGIN);
        match read_file(disk, &path) {
            _ if disk.exists(&root.join(marker::BACKUP)) => Self::Backup,
            _ if disk.exists(&root.join(marker::RESTORED)) => Self::Restored,
            Ok(Some(content)) if content.starts_with(RESTORED) => Self::Restored,
            Ok(Some(content))
                if Self::text(disk.file_identity(&path)).is_some_and(|own| content == own.as_bytes()) =>
            {
                Self::Original
            }
            Ok(None) if disk.file_identity(root).is_some() || is_import => Self::Unmarked,
            // The file is only written on a disk that tells files from their copies.
            Ok(None) => Self::Original,
            Ok(Some(_)) | Err(_) => Self::Copy,
        }
    }

    pub(crate) fn text(identity: Option<u128>) -> Option<String> {
        identity.map(|identity| format!("{identity}\n"))
    }
}

impl TieredOrigin {
    pub(crate) fn read(disk: &dyn Disk, root: &Path) -> Self {
        let path = root.join(marker::TIERED_ORIGIN);
        let Some(content) = read_file(disk, &path).transpose() else { return Self::default() };
        let text = String::from_utf8_lossy(content.as_deref().unwrap_or_default());
        let (_, site) = text.split_once('\n').unwrap_or_default();
        Self { is_copy: text != Self::text(disk.file_identity(&path), site), site: site.to_owned() }
    }

    pub(crate) fn text(identity: Option<u128>, site: &str) -> String {
        format!("{identity:?}\n{site}")
    }
}

/// Creates a mark anew, with a text that depends on the new file's identity.
pub(crate) fn write(
    disk: &dyn Disk,
    root: &Path,
    name: &str,
    text: impl FnOnce(Option<u128>) -> Option<String>,
) -> io::Result<()> {
    let temporary = root.join(name).with_extension("tmp");
    if disk.exists(&temporary) {
        disk.remove(&temporary)?;
    }
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    file.write_at(0, text(disk.file_identity(&temporary)).ok_or(io::ErrorKind::NotFound)?.as_bytes())?;
    file.sync_data()?;
    disk.rename(&temporary, &root.join(name))?;
    disk.sync_dir(root)
}
