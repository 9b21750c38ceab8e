//! Detects whether a store is a copy, such as a restored backup (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Invariant: in an original, the markers `origin` and `tiered-origin` each contain their own file identity (see
//! [`Disk::file_identity`]), which a copy does not preserve. There are two, each renewed once its user has handled the copy:
//! consumers are rewound at startup, and tiered storage reacts later.

use std::io;
use std::path::Path;

use disk::{Disk, OpenMode, read_file};

use crate::marker;

/// What `mqadmin backup` and operators write into `origin`.
const RESTORED: &[u8] = b"restored";

/// How a store relates to the one on which its broker last ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreProvenance {
    /// The store on which the broker last ran.
    Original,
    /// No master has written the `origin` marker: the store is new, imported, RocketMQ's or a replica's.
    Unmarked,
    /// A copy, or a slave's store.
    Copy,
    /// A master's store that an operator has declared to replace a more recent one.
    Restored,
    /// The backup of a replica.
    Backup,
}

/// How a store relates to the one that last used the object store.
#[derive(Debug, Clone, Default)]
pub struct TieredOrigin {
    /// Whether the store is a copy. False without the marker, which earlier releases did not write.
    pub is_copy: bool,
    /// The machine, address and directory where the original last ran; empty if that is not known.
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
            // The marker is only written on a disk that has file identities.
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

/// Atomically replaces a marker with a text that depends on the new file's identity.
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
