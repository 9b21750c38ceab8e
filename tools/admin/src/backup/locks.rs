//! The locks that keep two commands from backing up one broker name into one directory.
//!
//! They are locks of files, because the clients of NFS and SMB keep the lock of a directory to themselves. The files are never
//! deleted: a command that had opened one just before would lock a file that no other command finds.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use disk::{Disk, DiskLock, RealDisk};
use tokio::time::{Instant, sleep};

/// How long a command waits for another one to take its locks.
const DIRECTORY_LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Tries to lock each of these names. `WouldBlock` means that another command has the name.
///
/// Commands take turns at this. Otherwise two that begin together could each get some of the names, and both would fail.
pub(super) async fn lock_names(directory: &Path, names: &[&str]) -> Vec<io::Result<DiskLock>> {
    if !names.is_empty() {
        // The backup of each name reports the error.
        drop(fs::create_dir_all(directory));
    }
    let deadline = Instant::now() + DIRECTORY_LOCK_TIMEOUT;
    let _directory_lock = loop {
        match RealDisk.lock(&directory.join(".backup.lock")) {
            Err(error) if error.kind() == ErrorKind::WouldBlock && Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await;
            }
            result => break result,
        }
    };
    names.iter().map(|name| RealDisk.lock(&directory.join(format!(".backup-{name}.lock")))).collect()
}
