//! Merges newly generated files into the output directory of `initCluster`, and records their checksums for the next merge.
//!
//! Invariant: after a conflict, every run fails until the file has the new value, or the operator has deleted
//! `FILE.new`, the proposed resolution beside it.

use anyhow::{Context, Result};
use daemon::{Properties, decode_file};

use super::directory::{ClusterDirectory, GeneratedFile};
use super::merge::{MergeBase, merge, settings_checksum};

#[derive(Default)]
pub(super) struct DirectoryUpdate {
    /// The merge bases and conflicts, for the next run.
    pub records: Properties,
    /// The path of each file that has a `FILE.new` beside it, and what conflicts.
    pub unmerged: Vec<(String, String)>,
}

/// Merges the `desired` files into `directory`. `stored` is the last run's [`DirectoryUpdate::records`].
pub(super) fn update(
    directory: &mut ClusterDirectory,
    stored: &Properties,
    desired: Vec<GeneratedFile>,
) -> Result<DirectoryUpdate> {
    let mut update = DirectoryUpdate::default();
    for path in MergeBase::recorded_paths(stored).filter(|path| desired.iter().all(|file| file.path != *path))
    {
        let base = MergeBase::from_records(stored, path).unwrap_or_default();
        directory.remove(format!("{path}.new"));
        // Keep an edited file: it is merged again if a later plan generates it.
        match directory.read(path)? {
            Some(text) if !base.matches_text(&text) => base.record(&mut update.records, path),
            _ => directory.remove(path),
        }
    }
    for GeneratedFile { path, text, mode } in desired {
        let new_path = format!("{path}.new");
        let conflicts_key = format!("conflicts.{path}");
        let mut base = MergeBase::from_records(stored, &path).unwrap_or_default();
        MergeBase::from_text(&path, &text).record(&mut update.records, &path);
        if directory.read(&new_path)?.is_some() {
            match stored.get(&conflicts_key) {
                Some(keys) => base.mark_conflicting(keys.split(", ")),
                // Without a record of the conflicts, treat every difference as one.
                None => base = MergeBase::default(),
            }
        }
        let existing = directory.read_bytes(&path)?;
        let local = existing.as_ref().map_or_else(|| text.as_bytes(), Vec::as_slice);
        let merged = merge(&path, local, &base, text.as_bytes()).context(format!("cannot merge {path}"))?;
        if merged.bytes != text.as_bytes() {
            update.records.insert(format!("edited.{path}"), settings_checksum(&decode_file(&merged.bytes)));
        }
        if existing.as_ref() != Some(&merged.bytes) {
            directory.add(path.clone(), merged.bytes, mode);
        }
        if merged.conflicts.is_empty() {
            directory.remove(new_path);
        } else {
            directory.add(new_path, merged.proposed, mode);
            update.records.insert(conflicts_key, merged.conflicts.join(", "));
            update.unmerged.push((path, merged.conflicts.join(", ")));
        }
    }
    Ok(update)
}
