//! Three-way merge of newly generated text into a file that the operator may have edited. `initCluster` uses it in its
//! output directory, and `stageFiles` for the files installed on a machine.
//!
//! Invariant: no edit is lost, and no changed setting is silently dropped. A properties file conflicts only on keys
//! that both sides changed to different values. Any other file conflicts if both sides changed it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use daemon::{Properties, decode_file};
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};

use super::plan::join_with;

/// Reported in place of a conflicting key for a file that is no properties file.
const WHOLE_TEXT: &str = "its text";

/// The settings that releases up to 0.9.0 have generated, and that are now left to the defaults.
pub(super) const FORMERLY_GENERATED: [(&str, &str); 4] = [
    ("flushDiskType", "SYNC_FLUSH"),
    ("fileReservedTime", "72"),
    ("cleanFileForciblyEnable", "false"),
    ("filterChangeWaitSeconds", "600"),
];

/// The common ancestor of both sides: the text that was last generated. A merge only compares with it, so checksums suffice.
#[derive(Default)]
pub(super) struct MergeBase {
    text_checksum: String,
    /// Of the text without its comments.
    pub settings_checksum: String,
    value_checksums: BTreeMap<String, String>,
}

pub(super) struct MergeResult {
    /// The file with all changes that do not conflict.
    pub bytes: Vec<u8>,
    pub conflicts: Vec<String>,
    /// The proposed resolution, written beside the file as `FILE.new`: conflicting keys have their generated values.
    pub proposed: Vec<u8>,
}

impl MergeBase {
    pub fn from_text(path: &str, text: &str) -> Self {
        let settings =
            if is_properties_file(path) { Properties::parse(text).ok() } else { None }.unwrap_or_default();
        let values = settings.iter().map(|(key, value)| (key.to_owned(), checksum(value.trim()))).collect();
        Self {
            text_checksum: checksum(text),
            settings_checksum: settings_checksum(text),
            value_checksums: values,
        }
    }

    pub fn from_records(records: &Properties, path: &str) -> Option<Self> {
        let (text, settings) = records.get(&format!("checksum.{path}"))?.split_once(',')?;
        let pairs = records.get(&format!("values.{path}")).unwrap_or_default().split(',');
        let values = pairs.filter_map(|pair| pair.split_once(':')).map(|(key, sum)| (key.into(), sum.into()));
        Some(Self {
            text_checksum: text.to_owned(),
            settings_checksum: settings.to_owned(),
            value_checksums: values.collect(),
        })
    }

    /// Like [`Self::from_records`], but also removes the file's entries from `records`.
    pub fn remove_record(records: &mut Properties, path: &str) -> Option<Self> {
        let base = Self::from_records(records, path);
        for kind in ["checksum", "values"] {
            records.remove(&format!("{kind}.{path}"));
        }
        base
    }

    pub fn recorded_paths(records: &Properties) -> impl Iterator<Item = &str> {
        records.iter().filter_map(|(key, _)| key.strip_prefix("checksum."))
    }

    /// Stores the checksums in `records` under the file's path, for the next run.
    pub fn record(&self, records: &mut Properties, path: &str) {
        records
            .insert(format!("checksum.{path}"), format!("{},{}", self.text_checksum, self.settings_checksum));
        self.record_values(records, path);
    }

    pub fn record_values(&self, records: &mut Properties, path: &str) {
        if !self.value_checksums.is_empty() {
            let pairs = self.value_checksums.iter().map(|(key, sum)| format!("{key}:{sum}"));
            records.insert(format!("values.{path}"), join_with(pairs, ","));
        }
    }

    /// Makes these keys conflict until both sides agree.
    pub fn mark_conflicting<'a>(&mut self, keys: impl Iterator<Item = &'a str>) {
        self.settings_checksum.clear();
        self.value_checksums.extend(keys.map(|key| (key.to_owned(), String::new())));
    }

    pub fn matches_text(&self, text: &str) -> bool {
        self.text_checksum == checksum(text) || self.text_checksum == checksum(&text.replace("\r\n", "\n"))
    }

    pub fn matches_value(&self, key: &str, value: Option<&str>) -> bool {
        self.value_checksums.get(key) == value.map(checksum).as_ref()
    }
}

/// Applies to `local` the changes from `base` to `desired`.
pub(super) fn merge(
    path: &str,
    local: &[u8],
    base: &MergeBase,
    desired: &[u8],
) -> anyhow::Result<MergeResult> {
    let whole_file = |bytes: &[u8], conflicts| MergeResult {
        bytes: bytes.to_vec(),
        conflicts,
        proposed: desired.to_vec(),
    };
    let local_text = decode_file(local);
    if base.matches_text(&local_text) {
        return Ok(whole_file(desired, Vec::new()));
    }
    if !is_properties_file(path) {
        let settings = settings_checksum(&decode_file(desired));
        let agrees = settings == base.settings_checksum || settings == settings_checksum(&local_text);
        return Ok(whole_file(local, Vec::from_iter((!agrees).then(|| WHOLE_TEXT.to_owned()))));
    }
    let current = Properties::parse_bytes(local)?;
    let desired = Properties::parse_bytes(desired)?;
    let keys = BTreeSet::from_iter(current.iter().chain(desired.iter()).map(|(key, _)| key));
    let is_new = |key: &&str| !base.matches_value(key, trimmed_value(&desired, key));
    let differing = keys
        .into_iter()
        .filter(|key| trimmed_value(&desired, key) != trimmed_value(&current, key))
        .filter(is_new);
    let (changes, mut conflicts): (Vec<&str>, Vec<&str>) =
        differing.partition(|key| base.matches_value(key, trimmed_value(&current, key)));
    // Keep the operator's value of a setting that is no longer generated.
    for (key, generated) in FORMERLY_GENERATED {
        if base.matches_value(key, Some(generated)) && desired.get(key).is_none() {
            conflicts.retain(|conflict| *conflict != key);
        }
    }
    let bytes = with_values_from(local, &changes, &desired)?;
    let proposed = with_values_from(&bytes, &conflicts, &desired)?;
    Ok(MergeResult { bytes, conflicts: conflicts.into_iter().map(str::to_owned).collect(), proposed })
}

/// The file with `source`'s values for these keys. A key missing from `source` is removed.
pub(super) fn with_values_from(file: &[u8], keys: &[&str], source: &Properties) -> anyhow::Result<Vec<u8>> {
    let current = Properties::parse_bytes(file)?;
    let mut differing = keys.to_vec();
    differing.retain(|key| trimmed_value(&current, key) != trimmed_value(source, key));
    if differing.is_empty() {
        return Ok(file.to_vec());
    }
    let changes =
        Properties::from_iter(differing.iter().filter_map(|key| Some((*key, trimmed_value(source, key)?))));
    let bytes = Properties::edit_bytes_removing(file, &changes, &differing)?;
    let result = Properties::parse_bytes(&bytes)?;
    ensure!(
        keys.iter().all(|key| trimmed_value(&result, key) == trimmed_value(source, key)),
        "its last line ends in a backslash, which would join the next setting to it: remove the backslash"
    );
    Ok(bytes)
}

/// A value as the servers read it.
pub(super) fn trimmed_value<'a>(settings: &'a Properties, key: &str) -> Option<&'a str> {
    settings.get(key).map(str::trim)
}

pub(super) fn is_properties_file(path: &str) -> bool {
    match path.rsplit('/').nth(1) {
        Some("default") => true,
        Some("trireme" | "console") if path.ends_with(".conf") => true,
        _ => path.ends_with(".properties"),
    }
}

pub(super) fn checksum(text: &str) -> String {
    HEXLOWER.encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
}

/// Checksums the text without comments, so that a changed comment forces no manual merge.
pub(super) fn settings_checksum(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with('#'));
    checksum(&join_with(lines, "\n"))
}
