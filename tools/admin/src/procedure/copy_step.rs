//! One step of `addBroker`: the entries of one kind of metadata, such as topics or users, that a broker is missing, and the
//! requests that create them.

use std::collections::BTreeMap;

use protocol::RemotingCommand;

use crate::doctor::formatting::{format_list, pluralize};

pub(super) struct CopyStep {
    /// What the output calls one entry, such as `topic`.
    pub noun: &'static str,
    pub names: Vec<String>,
    pub requests: Vec<RemotingCommand>,
}

impl CopyStep {
    pub fn new(noun: &'static str, entries: impl Iterator<Item = (String, RemotingCommand)>) -> Self {
        let (names, requests) = entries.unzip();
        Self { noun, names, requests }
    }

    pub fn count_text(&self) -> String {
        pluralize(self.names.len(), self.noun)
    }

    /// Returns the step unless it is empty. If the broker cannot store this kind of metadata (`is_supported` is false), adds a
    /// note instead.
    pub fn unless_empty_or_unsupported(self, is_supported: bool, notes: &mut Vec<String>) -> Option<Self> {
        if !is_supported && !self.names.is_empty() {
            notes.push(format!(
                "it stores no {}s, so these are left out: {}",
                self.noun,
                format_list(&self.names)
            ));
        }
        (is_supported && !self.names.is_empty()).then_some(self)
    }
}

/// The entries to copy, by name. If `own` has no entry of a name, or one that equals none of `others`, picks the first of those.
pub(super) fn differing_entries<'t, T: 't>(
    own: impl IntoIterator<Item = &'t T>,
    others: impl Iterator<Item = &'t T>,
    name_of: impl Fn(&T) -> String,
    is_same: impl Fn(&T, &T) -> bool,
) -> BTreeMap<String, &'t T> {
    let own: BTreeMap<String, &T> = own.into_iter().map(|entry| (name_of(entry), entry)).collect();
    let mut all = BTreeMap::<String, Vec<&T>>::new();
    others.for_each(|entry| all.entry(name_of(entry)).or_default().push(entry));
    all.retain(|name, entries| {
        own.get(name).is_none_or(|own| !entries.iter().any(|entry| is_same(own, entry)))
    });
    all.into_iter().map(|(name, entries)| (name, entries[0])).collect()
}
