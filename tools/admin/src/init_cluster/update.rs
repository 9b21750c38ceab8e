//! Brings the configuration files of a directory up to date, and records what was generated for the next merge.
//!
//! Always true: after a conflict, every run fails until the file has the new value, or the operator has deleted `FILE.new`.

use anyhow::Context;
use daemon::{Properties, text_of_file};

use super::directory::{Directory, File};
use super::merge::{Base, merge};

/// The result of [`update`].
#[derive(Default)]
pub(super) struct Update {
    /// What the next run needs.
    pub records: Properties,
    /// The paths of the files that are new, or have new settings.
    pub changed: Vec<String>,
    /// The path of each file that has a `FILE.new` beside it, and what conflicts.
    pub unmerged: Vec<(String, String)>,
}

/// `former` has the files of the last run's plan.
pub(super) fn update(
    directory: &mut Directory,
    stored: &Properties,
    former: &[File],
    wanted: Vec<File>,
) -> anyhow::Result<Update> {
    let mut update = Update::default();
    for File { path, text, mode } in wanted {
        let beside = format!("{path}.new");
        let conflicts_key = format!("conflicts.{path}");
        let mut base = Base::recorded(stored, &path).unwrap_or_default();
        update.changed.extend((!base.has_settings(&text)).then(|| path.clone()));
        Base::of(&path, &text).record(&mut update.records, &path);
        if directory.read(&beside)?.is_some() {
            match stored.get(&conflicts_key) {
                Some(keys) => base.dispute(keys.split(", ")),
                // Release 0.7.0 did not record what conflicts.
                None => base = Base::default(),
            }
        }
        let found = directory.read_bytes(&path)?;
        let own = found.as_ref().map_or_else(|| text.as_bytes(), Vec::as_slice);
        let merged =
            merge(&path, own, &base, text.as_bytes()).with_context(|| format!("cannot merge {path}"))?;
        if found.as_ref() != Some(&merged.bytes) {
            directory.add_bytes(path.clone(), merged.bytes, mode);
        }
        if merged.conflicts.is_empty() {
            directory.remove(beside);
        } else {
            directory.add_bytes(beside, merged.offer, mode);
            update.records.insert(conflicts_key, merged.conflicts.join(", "));
            update.unmerged.push((path, merged.conflicts.join(", ")));
        }
    }
    for File { path, .. } in former.iter().filter(|old| Base::recorded(&update.records, &old.path).is_none())
    {
        let found = directory.read_bytes(path)?.unwrap_or_default();
        if Base::recorded(stored, path).is_some_and(|base| base.has_text(&text_of_file(&found))) {
            directory.remove(path.clone());
        }
    }
    Ok(update)
}
