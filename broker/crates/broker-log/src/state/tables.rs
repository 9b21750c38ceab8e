//! All metadata tables of one broker: routes each change to its table, and makes one snapshot of all.
//!
//! Invariant: a table added after the first release is omitted from snapshots while empty, and a snapshot without it
//! empties it. So a release that does not know the table can read every snapshot until the table is used.

use std::sync::Arc;

use super::change::{Change, StateError, decode_changes, encode_changes};
use super::table::{Effect, Table, TableFile};
use super::table_id::TableId;

/// The tables, by number.
#[derive(Debug)]
pub struct Tables {
    tables: Vec<Arc<dyn Table>>,
    /// The encoding of each omittable table while it is empty.
    omitted: Vec<Change>,
}

impl Tables {
    /// Takes empty tables. Panics if two tables have the same number.
    pub fn new(mut tables: Vec<Arc<dyn Table>>) -> Self {
        tables.sort_by_key(|table| table.id());
        assert!(tables.windows(2).all(|pair| pair[0].id() != pair[1].id()), "table numbers are unique");
        let later = tables.iter().filter(|table| table.id().is_omitted_while_empty());
        let omitted = later.map(|table| Change { table: table.id(), bytes: table.snapshot() }).collect();
        Self { tables, omitted }
    }

    pub(super) fn subset(&self, ids: &[TableId]) -> Self {
        Self {
            tables: self.tables.iter().filter(|table| ids.contains(&table.id())).cloned().collect(),
            omitted: self.omitted.iter().filter(|empty| ids.contains(&empty.table)).cloned().collect(),
        }
    }

    /// Whether a full snapshot includes this table's snapshot, rather than omitting it as empty.
    pub(super) fn includes(&self, snapshot: &Change) -> bool {
        !self.omitted.contains(snapshot)
    }

    pub(super) fn all(&self) -> &[Arc<dyn Table>] {
        &self.tables
    }

    pub(crate) fn get(&self, id: TableId) -> Result<&Arc<dyn Table>, StateError> {
        let at = self.tables.binary_search_by_key(&id, |table| table.id());
        at.map(|at| &self.tables[at]).map_err(|_| StateError::Table(id.number()))
    }

    /// Applies changes, in their order. When a topic or group is deleted, every table removes its entries for it.
    pub(crate) fn apply(&self, changes: &[Change]) -> Result<Vec<Effect>, StateError> {
        let mut effects = Vec::new();
        for change in changes {
            let mut new_effects = self.get(change.table)?.apply(&change.bytes)?;
            for deleted in new_effects.iter().filter_map(Effect::deleted) {
                self.tables.iter().for_each(|table| table.remove_deleted(deleted));
            }
            effects.append(&mut new_effects);
        }
        Ok(effects)
    }

    /// The topics that the changes in an entry of the log delete, without applying them.
    pub(crate) fn deleted_topics(&self, entry: &[u8]) -> Option<Vec<String>> {
        Some(decode_changes(entry).ok()?.iter().filter_map(|change| self.deleted_topic(change)).collect())
    }

    pub(crate) fn deleted_topic(&self, change: &Change) -> Option<String> {
        self.get(change.table).ok()?.deleted_topic(&change.bytes)
    }

    /// Encodes all tables: the same tables give the same bytes.
    pub(crate) fn snapshot(&self) -> Vec<u8> {
        encode_changes(&self.snapshot_each())
    }

    pub(super) fn snapshot_each(&self) -> Vec<Change> {
        let each = self.tables.iter().map(|table| Change { table: table.id(), bytes: table.snapshot() });
        each.filter(|snapshot| self.includes(snapshot)).collect()
    }

    pub(crate) fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.restore_each(&decode_changes(snapshot)?)
    }

    pub(super) fn restore_each(&self, snapshots: &[Change]) -> Result<(), StateError> {
        let is_absent = |empty: &&Change| snapshots.iter().all(|snapshot| snapshot.table != empty.table);
        let mut all = snapshots.iter().chain(self.omitted.iter().filter(is_absent));
        all.try_for_each(|snapshot| self.get(snapshot.table)?.restore(&snapshot.bytes))
    }

    pub(crate) fn need_write_ahead(&self, changes: &[Change]) -> bool {
        let is_write_ahead = |change: &Change| {
            let file = self.get(change.table).ok().and_then(|table| table.file());
            file.is_some_and(|file| file.is_write_ahead(&change.bytes))
        };
        changes.iter().any(is_write_ahead)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (TableId, &dyn TableFile)> {
        self.tables.iter().filter_map(|table| Some((table.id(), table.file()?)))
    }
}
