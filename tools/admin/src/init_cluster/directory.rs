//! The directory of a cluster's files. It collects the files of a run, and writes them at the end.
//!
//! Always true: a file is replaced whole, and a secret is never readable by other users, not even while it is written.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// The directory, as it will be after [`Self::write`].
pub(super) struct Directory {
    root: PathBuf,
    /// The path, the bytes and the mode of each file.
    pending: Vec<(String, Vec<u8>, u32)>,
    obsolete: Vec<String>,
}

/// A file, by its path within the directory.
pub(super) struct File {
    pub path: String,
    pub text: String,
    pub mode: u32,
}

impl Directory {
    pub fn new(root: &str) -> anyhow::Result<Self> {
        ensure!(!root.is_empty(), "--out is empty: name a directory");
        Ok(Self { root: root.into(), pending: Vec::new(), obsolete: Vec::new() })
    }

    pub fn ensure_empty(&self) -> anyhow::Result<()> {
        let root = self.root.display();
        let is_empty = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            entries => entries.with_context(|| format!("cannot read {root}"))?.next().is_none(),
        };
        ensure!(is_empty, "{root} has files, but no complete cluster: choose a new or empty directory");
        Ok(())
    }

    pub fn has(&self, path: &str) -> bool {
        self.root.join(path).exists()
    }

    /// The paths of all files under this directory.
    pub fn paths_in(&self, directory: &str) -> anyhow::Result<BTreeSet<String>> {
        let prefix = format!("{directory}/");
        let pending = self.pending.iter().map(|(path, ..)| path);
        let mut paths = BTreeSet::from_iter(pending.filter(|path| path.starts_with(&prefix)).cloned());
        let full = self.root.join(directory);
        if full.exists() {
            for entry in fs::read_dir(&full).with_context(|| format!("cannot read {}", full.display()))? {
                let entry = entry?;
                let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
                if entry.file_type()?.is_dir() {
                    paths.extend(self.paths_in(&path)?);
                } else if entry.path().is_file() && !self.obsolete.contains(&path) {
                    paths.insert(path);
                }
            }
        }
        Ok(paths)
    }

    /// The files that a machine installs from this directory, relative to it.
    pub fn machine_files(&self, directory: &str) -> anyhow::Result<Vec<String>> {
        let paths = self.paths_in(directory)?.into_iter().map(|path| path[directory.len() + 1..].to_owned());
        Ok(paths
            .filter(|path| path.contains('/') && !path.starts_with('.') && !path.ends_with(".new"))
            .collect())
    }

    pub fn read(&self, path: &str) -> anyhow::Result<Option<String>> {
        Ok(self.read_bytes(path)?.map(|bytes| daemon::text_of_file(&bytes).into_owned()))
    }

    pub fn read_bytes(&self, path: &str) -> anyhow::Result<Option<Vec<u8>>> {
        if let Some((_, bytes, _)) = self.pending.iter().find(|(known, ..)| known == path) {
            return Ok(Some(bytes.clone()));
        }
        if self.obsolete.iter().any(|known| known == path) {
            return Ok(None);
        }
        let path = self.root.join(path);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Reads a file that cannot be made again.
    pub fn require(&self, path: &str) -> anyhow::Result<String> {
        self.read(path)?.with_context(|| {
            let path = self.root.join(path);
            format!("{} is missing, and a new one would not fit the cluster: put it back", path.display())
        })
    }

    pub fn add(&mut self, file: File) {
        self.add_bytes(file.path, file.text.into_bytes(), file.mode);
    }

    pub fn add_bytes(&mut self, path: String, bytes: Vec<u8>, mode: u32) {
        self.pending.push((path, bytes, mode));
    }

    /// Removes a file if it exists.
    pub fn remove(&mut self, path: String) {
        self.obsolete.push(path);
    }

    /// Writes the files in the order in which they were added.
    pub fn write(self) -> anyhow::Result<()> {
        for path in self.obsolete.iter().map(|path| self.root.join(path)).filter(|path| path.exists()) {
            fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
        for (path, bytes, mode) in &self.pending {
            let path = self.root.join(path);
            replace(&path, bytes, *mode).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

impl File {
    pub fn public(path: impl Into<String>, text: impl Into<String>) -> Self {
        Self { path: path.into(), text: text.into(), mode: 0o644 }
    }

    pub fn secret(path: impl Into<String>, text: impl Into<String>) -> Self {
        Self { mode: 0o600, ..Self::public(path, text) }
    }

    pub fn script(path: impl Into<String>, text: impl Into<String>) -> Self {
        Self { mode: 0o755, ..Self::public(path, text) }
    }

    pub fn within(self, directory: &str) -> Self {
        Self { path: format!("{directory}/{}", self.path), ..self }
    }
}

fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let parent = path.parent().expect("the file is within the directory");
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    let partial = parent.join(".partial");
    // An interrupted run may have left this file, with another mode.
    let _ = fs::remove_file(&partial);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&partial)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(partial, path)
}
