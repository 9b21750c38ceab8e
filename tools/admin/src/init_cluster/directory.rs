//! The output directory of `initCluster`. Buffers the files of a run, and writes them at the end.
//!
//! Invariant: a file is replaced atomically, and a secret is never readable by other users, even while it is written.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::plan::RaftGroupPlan;

pub(super) const PUBLIC_MODE: u32 = 0o644;
pub(super) const SECRET_MODE: u32 = 0o600;
pub(super) const SCRIPT_MODE: u32 = 0o755;
type FileContents = (Vec<u8>, u32);

/// A directory with buffered writes. [`Self::read`] already returns what [`Self::write`] will put on disk.
pub(super) struct ClusterDirectory {
    root: PathBuf,
    /// Buffered writes: each path with its bytes and mode, or `None` to remove it.
    pending: Vec<(String, Option<FileContents>)>,
}

/// A file to write. Its path is relative to the directory.
pub(super) struct GeneratedFile {
    pub path: String,
    pub text: String,
    pub mode: u32,
}

impl ClusterDirectory {
    pub fn new(root: &str) -> Self {
        Self { root: root.into(), pending: Vec::new() }
    }

    pub fn ensure_empty(&self) -> anyhow::Result<()> {
        let root = self.root.display();
        let is_empty = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == ErrorKind::NotFound => !self.root.as_os_str().is_empty(),
            entries => entries.with_context(|| format!("cannot read {root}"))?.next().is_none(),
        };
        ensure!(
            is_empty,
            "{root} is not empty, and contains no complete cluster: choose a new or empty directory"
        );
        Ok(())
    }

    pub fn has(&self, path: &str) -> bool {
        self.root.join(path).exists()
    }

    pub fn list_files(&self, directory: &str) -> anyhow::Result<BTreeSet<String>> {
        let prefix = format!("{directory}/");
        let mut paths = BTreeSet::from_iter(self.pending.iter().map(|(path, _)| path.clone()));
        let full = self.root.join(directory);
        if full.exists() {
            for entry in fs::read_dir(&full).with_context(|| format!("cannot read {}", full.display()))? {
                let entry = entry?;
                let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
                if entry.file_type()?.is_dir() {
                    paths.extend(self.list_files(&path)?);
                } else if entry.path().is_file() {
                    paths.insert(path);
                }
            }
        }
        paths.retain(|path| path.starts_with(&prefix) && !self.pending.contains(&(path.clone(), None)));
        Ok(paths)
    }

    /// Relative to `directory`. Omits top-level and hidden files, and merge proposals (`.new`).
    pub fn installable_files(&self, directory: &str) -> anyhow::Result<Vec<String>> {
        let paths =
            self.list_files(directory)?.into_iter().map(|path| path[directory.len() + 1..].to_owned());
        let is_hidden = |path: &str| path.starts_with('.') || path.ends_with(".new");
        Ok(paths.filter(|path| path.contains('/') && !is_hidden(path)).collect())
    }

    pub fn read(&self, path: &str) -> anyhow::Result<Option<String>> {
        Ok(self.read_bytes(path)?.map(|bytes| daemon::decode_file(&bytes).into_owned()))
    }

    pub fn read_bytes(&self, path: &str) -> anyhow::Result<Option<Vec<u8>>> {
        if let Some((_, next)) = self.pending.iter().rfind(|(pending_path, _)| pending_path == path) {
            return Ok(next.clone().map(|(bytes, _)| bytes));
        }
        let path = self.root.join(path);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// A value from a replica's configuration file, which the operator may have edited. If a merge conflict has left a
    /// proposed `FILE.new` beside that file, it takes precedence.
    pub fn setting(&self, host: &str, group: &RaftGroupPlan, key: &str) -> Option<String> {
        let path = format!("{host}/etc/trireme/{}.conf", group.file_name());
        let text = [format!("{path}.new"), path].iter().find_map(|path| self.read(path).ok()?)?;
        Some(daemon::Properties::parse(&text).ok()?.get(key)?.trim().to_owned())
    }

    /// Reads a file that cannot be regenerated.
    pub fn require(&self, path: &str) -> anyhow::Result<String> {
        let advice = "is missing, and a regenerated one would not match the cluster: restore it";
        self.read(path)?.with_context(|| format!("{} {advice}", self.root.join(path).display()))
    }

    pub fn add(&mut self, path: impl Into<String>, bytes: impl Into<Vec<u8>>, mode: u32) {
        self.pending.push((path.into(), Some((bytes.into(), mode))));
    }

    pub fn remove(&mut self, path: impl Into<String>) {
        self.pending.push((path.into(), None));
    }

    /// Writes the files in the order in which they were added.
    pub fn write(self) -> anyhow::Result<()> {
        for (path, next) in &self.pending {
            let path = self.root.join(path);
            replace_file(&path, next.as_ref()).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

impl GeneratedFile {
    pub fn new(path: impl Into<String>, text: impl Into<String>, mode: u32) -> Self {
        Self { path: path.into(), text: text.into(), mode }
    }
}

fn replace_file(path: &Path, next: Option<&FileContents>) -> io::Result<()> {
    let Some((bytes, mode)) = next else {
        path.exists().then(|| fs::remove_file(path)).transpose()?;
        // Remove the empty parent directories, up to the first one that is not empty.
        let _ = path.ancestors().skip(1).try_for_each(fs::remove_dir);
        return Ok(());
    };
    let parent = path.parent().expect("the file is within the directory");
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    let partial = parent.join(".partial");
    // An interrupted run may have left this file, with another mode.
    let _ = fs::remove_file(&partial);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(*mode).open(&partial)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(partial, path)
}
