//! A small table for tests: names with numbers, in memory and in a file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use protocol::RequestCode;
use serde::{Deserialize, Serialize};

use super::{
    Change, DeletedObject, Effect, Persistence, StateError, Table, TableFile, TableId, decode, encode,
};

type Entries = BTreeMap<String, i64>;

#[derive(Debug, Serialize, Deserialize)]
enum EntryChange {
    Put(String, i64),
    Delete(String),
}

/// Gives a name this number.
pub(crate) fn put(table: TableId, name: &str, number: i64) -> Change {
    Change::new(table, &EntryChange::Put(name.to_owned(), number))
}

/// Deletes a name like a topic: from every table.
pub(crate) fn delete(table: TableId, name: &str) -> Change {
    Change::new(table, &EntryChange::Delete(name.to_owned()))
}

/// The default configuration of a broker with this store.
pub(crate) fn config_at(root: &str) -> config::Config {
    let mut keys = daemon::Properties::new();
    keys.insert("storePathRootDir", root);
    config::Config::parse(&keys).expect("a configuration").0
}

#[derive(Debug)]
pub(crate) struct TestTable {
    id: TableId,
    file: &'static str,
    persistence: Persistence,
    entries: Mutex<Entries>,
    revision: AtomicU64,
    /// The entries at the last `take_unsaved`.
    last_saved: Mutex<Entries>,
    is_small: bool,
}

impl TestTable {
    /// A table whose changes are in this file before a client sees them.
    pub(crate) fn write_ahead(id: TableId, file: &'static str) -> Self {
        let (entries, changes, last_saved) = Default::default();
        Self {
            id,
            file,
            persistence: Persistence::WriteAhead,
            entries,
            revision: changes,
            last_saved,
            is_small: false,
        }
    }

    /// A table without a shadow copy.
    pub(crate) fn small(id: TableId) -> Self {
        Self { is_small: true, ..Self::write_ahead(id, "") }
    }

    /// A table that refers to messages, and is written to this file periodically.
    pub(crate) fn periodic(id: TableId, file: &'static str) -> Self {
        Self { persistence: Persistence::Periodic, ..Self::write_ahead(id, file) }
    }

    pub(crate) fn get(&self, name: &str) -> Option<i64> {
        self.entries.lock().get(name).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.lock().len()
    }

    fn replace(&self, entries: Entries) -> bool {
        let differs = std::mem::replace(&mut *self.entries.lock(), entries.clone()) != entries;
        self.revision.fetch_add(u64::from(differs), Relaxed);
        differs
    }
}

/// Returns the name that the change deletes.
fn change(entries: &mut Entries, change: EntryChange) -> Option<String> {
    match change {
        EntryChange::Put(name, number) => {
            entries.insert(name, number);
            None
        }
        EntryChange::Delete(name) => {
            entries.remove(&name);
            Some(name)
        }
    }
}

impl Table for TestTable {
    fn id(&self) -> TableId {
        self.id
    }

    fn apply(&self, bytes: &[u8]) -> Result<Vec<Effect>, StateError> {
        let deleted = change(&mut self.entries.lock(), decode(self.id, bytes)?);
        self.revision.fetch_add(1, Relaxed);
        Ok(deleted.map(|topic| Effect::QueuesDeleted { topic }).into_iter().collect())
    }

    fn remove_deleted(&self, deleted: DeletedObject<'_>) {
        if let DeletedObject::Topic(name) = deleted {
            self.entries.lock().remove(name);
            self.revision.fetch_add(1, Relaxed);
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&*self.entries.lock())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.replace(decode(self.id, snapshot)?);
        Ok(())
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        let Self { id, file, persistence, .. } = *self;
        (!self.is_small).then(|| Arc::new(Self { persistence, ..Self::write_ahead(id, file) }) as _)
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for TestTable {
    fn name(&self) -> &'static str {
        self.file
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        None
    }

    fn persistence(&self) -> Persistence {
        self.persistence
    }

    fn text_after_changes(&self, changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        let mut entries = self.entries.lock().clone();
        for bytes in changes {
            change(&mut entries, decode(self.id, bytes)?);
        }
        Ok(Some(encode(&entries)))
    }

    fn text(&self) -> Vec<u8> {
        self.snapshot()
    }

    fn take_unsaved(&self, bytes_max: usize) -> Option<Vec<Change>> {
        let now = self.entries.lock().clone();
        let before = std::mem::replace(&mut *self.last_saved.lock(), now.clone());
        let changed = now.iter().filter(|(name, number)| before.get(*name) != Some(number));
        let changes: Vec<Change> = changed.map(|(name, number)| put(self.id, name, *number)).collect();
        let fits = changes.iter().map(Change::encoded_bytes).sum::<usize>() <= bytes_max;
        (fits && before.keys().all(|name| now.contains_key(name))).then_some(changes)
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        Ok(self.replace(decode(self.id, text)?))
    }
}
