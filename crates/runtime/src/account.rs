//! What an error about a file says of the account that the process runs as.
//!
//! The account is named by its number. The host of a container knows no other name for it.

use std::io::{Error, ErrorKind};

/// Whether the owner, the mode or the mount of a path has caused the error.
pub fn is_denied(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

/// The sentence that follows an error about the path in `setting`, which the process has to write. Empty for other causes.
pub fn write_permission_hint(error: &Error, setting: &str) -> String {
    if !is_denied(error) {
        return String::new();
    }
    let user = user();
    format!(
        ". User {user} must be able to write to {setting}: give the directory or its volume to that user (chown -R {user}), \
         mount the volume read-write, or set another path"
    )
}

/// The sentence that follows an error about a file that the process has to read. Empty for other causes.
pub fn read_permission_hint(error: &Error) -> String {
    if is_denied(error) { format!(". User {} must be able to read it", user()) } else { String::new() }
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}
