//! The passwords that `mqlocal` generates, and the files that hold passwords.
//!
//! Invariant: a generated password stays the same across restarts, so that an application's settings stay valid.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use admin::random::random_hex;
use anyhow::Context;
use daemon::Properties;
use protocol::Secret;

const PASSWORDS_FILE: &str = "passwords.properties";

/// The generated passwords of one cluster, by user.
pub(crate) struct GeneratedPasswords {
    path: PathBuf,
    by_user: Properties,
}

impl GeneratedPasswords {
    /// The passwords of earlier runs in this directory.
    pub(crate) fn read(directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join(PASSWORDS_FILE);
        let by_user = if path.exists() { daemon::config::read_file(&path)? } else { Properties::new() };
        Ok(Self { path, by_user })
    }

    pub(crate) fn get_or_generate(&mut self, user: &str) -> anyhow::Result<Secret> {
        if let Some(password) = self.by_user.get(user) {
            return Ok(Secret::new(password));
        }
        let password = random_hex::<16>()?;
        self.by_user.insert(user, &password);
        Ok(Secret::new(password))
    }

    pub(crate) fn persist(&self) -> anyhow::Result<()> {
        write_private(&self.path, &self.by_user.to_text())
    }
}

/// Writes a file that no other account can read, and creates its directory.
pub(crate) fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())
    };
    write().with_context(|| format!("writing {}", path.display()))
}
