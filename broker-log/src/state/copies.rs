//! The tables of a replica, with copies of the large ones, from which snapshots are encoded.
//!
//! Encoding a million offsets takes seconds, and elections need the thread that applies changes. So each large table has a copy
//! that applies the same changes in the same order whenever a snapshot needs its bytes: then the copy is locked, and the table is
//! not. Always true: frozen tables have the bytes that the tables themselves had when they were frozen.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::change::{Change, StateError, decode_changes, put_changes};
use super::table::{Effect, Table};
use super::table_id::TableId;
use super::tables::Tables;

/// All tables of a replica, and the copies.
#[derive(Debug)]
pub(crate) struct CopiedTables {
    tables: Arc<Tables>,
    /// The tables that are always small, and have no copy.
    small: Vec<Arc<dyn Table>>,
    copies: Arc<Copies>,
}

#[derive(Debug)]
struct Copies {
    /// Locked while the copies catch up or are encoded, and never by the thread that applies changes.
    tables: Mutex<Copied>,
    /// The steps that the copies still have to do.
    behind: Mutex<VecDeque<Step>>,
}

#[derive(Debug)]
struct Copied {
    tables: Tables,
    /// The tables that have not changed since they were encoded last. Their bytes are kept from the second time on: a table that
    /// changes all the time would only take twice its memory.
    unchanged: BTreeMap<TableId, Option<Vec<u8>>>,
}

enum Step {
    Apply(Vec<Change>),
    Restore(Vec<Change>),
    /// Encodes the copies at this point, unless the snapshot that needs it was dropped.
    Encode(Weak<Encoded>),
}

impl Debug for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Apply(_) => "Apply",
            Self::Restore(_) => "Restore",
            Self::Encode(_) => "Encode",
        })
    }
}

/// Receives the encoded copies.
type Encoded = Mutex<Option<Vec<Change>>>;

/// All tables at one position of the log.
#[derive(Debug)]
pub(crate) struct FrozenTables {
    small: Vec<Change>,
    copies: Arc<Copies>,
    large: Arc<Encoded>,
}

impl CopiedTables {
    /// Copies the content of the tables, and follows them from now on.
    pub(crate) fn new(tables: Arc<Tables>) -> Self {
        let (mut small, mut copies, mut content) = (Vec::new(), Vec::new(), Vec::new());
        for table in tables.all() {
            match table.new_copy() {
                Some(copy) => {
                    copies.push(copy);
                    content.push(Change { table: table.id(), bytes: table.snapshot() });
                }
                None => small.push(Arc::clone(table)),
            }
        }
        let behind = Mutex::new(VecDeque::from([Step::Restore(content)]));
        let copied = Copied { tables: Tables::new(copies), unchanged: BTreeMap::new() };
        let copies = Copies { tables: Mutex::new(copied), behind };
        Self { tables, small, copies: Arc::new(copies) }
    }

    /// Applies changes, in their order.
    pub(crate) fn apply(&self, changes: Vec<Change>) -> Result<Vec<Effect>, StateError> {
        let effects = self.tables.apply(&changes)?;
        self.copies.behind.lock().push_back(Step::Apply(changes));
        Ok(effects)
    }

    /// The topics that the changes in an entry of the log delete, without applying them.
    pub(crate) fn deleted_topics(&self, entry: &[u8]) -> Vec<String> {
        self.tables.deleted_topics(entry)
    }

    /// Replaces all tables by a snapshot.
    pub(crate) fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let snapshots = decode_changes(snapshot)?;
        self.tables.restore_each(&snapshots)?;
        self.copies.behind.lock().push_back(Step::Restore(snapshots));
        Ok(())
    }

    /// Captures the current tables. The time does not depend on their size. No change may be applied meanwhile.
    pub(crate) fn freeze(&self) -> FrozenTables {
        let encode = |table: &Arc<dyn Table>| Change { table: table.id(), bytes: table.snapshot() };
        let small = self.small.iter().map(encode).collect();
        let large = Arc::<Encoded>::default();
        self.copies.behind.lock().push_back(Step::Encode(Arc::downgrade(&large)));
        FrozenTables { small, copies: Arc::clone(&self.copies), large }
    }

    /// Lets the copies catch up, so that their backlog does not grow. May take long.
    pub(crate) fn catch_up(&self) -> Result<(), StateError> {
        self.copies.move_on(|| false)
    }

    /// Notes these changes again: the log refused them, or their outcome is unknown.
    pub(crate) fn note_again(&self, changes: &[Change]) {
        for Change { table, bytes } in changes {
            if let Ok(table) = self.tables.get(*table) {
                table.note_again(bytes);
            }
        }
    }

    /// Changes the tables of this replica alone: a fault that only a test injects.
    pub(crate) fn apply_unreplicated(&self, changes: &[Change]) -> Result<(), StateError> {
        self.tables.apply(changes).map(drop)
    }
}

impl Copies {
    /// Repeats the steps of the tables in their order, until `is_enough` returns true.
    fn move_on(&self, is_enough: impl Fn() -> bool) -> Result<(), StateError> {
        let Copied { tables, unchanged } = &mut *self.tables.lock();
        while !is_enough() {
            let Some(step) = self.behind.lock().pop_front() else { break };
            match step {
                Step::Apply(mut changes) => {
                    changes.retain(|change| tables.get(change.table).is_ok());
                    unchanged.retain(|table, _| changes.iter().all(|change| change.table != *table));
                    if tables.apply(&changes)?.iter().any(|effect| effect.deleted().is_some()) {
                        unchanged.clear();
                    }
                }
                Step::Restore(mut snapshots) => {
                    snapshots.retain(|snapshot| tables.get(snapshot.table).is_ok());
                    unchanged.clear();
                    tables.restore_each(&snapshots)?;
                }
                Step::Encode(wanted) => {
                    if let Some(wanted) = wanted.upgrade() {
                        *wanted.lock() =
                            Some(tables.all().iter().map(|table| encode(&**table, unchanged)).collect());
                    }
                }
            }
        }
        Ok(())
    }
}

/// The bytes of a copy.
fn encode(table: &dyn Table, unchanged: &mut BTreeMap<TableId, Option<Vec<u8>>>) -> Change {
    let bytes = match unchanged.entry(table.id()) {
        Entry::Occupied(kept) => kept.into_mut().get_or_insert_with(|| table.snapshot()).clone(),
        Entry::Vacant(place) => {
            place.insert(None);
            table.snapshot()
        }
    };
    Change { table: table.id(), bytes }
}

impl FrozenTables {
    /// Appends all tables to `out`, like [`Tables::snapshot`]. May take long.
    pub(crate) fn encode_to(self, out: &mut Vec<u8>) -> Result<(), StateError> {
        self.copies.move_on(|| self.large.lock().is_some())?;
        let large = self.large.lock().take();
        let mut tables =
            large.expect("the copies do everything in its order, and were asked for their bytes");
        tables.extend(self.small);
        tables.sort_by_key(|table| table.table);
        put_changes(out, &tables);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::TableId;
    use crate::state::test_table::{TestTable, delete, put};

    fn tables() -> Arc<Tables> {
        let table = |id| Arc::new(TestTable::kept_before_seen(id, "")) as Arc<dyn Table>;
        Arc::new(Tables::new(vec![table(TableId::ConsumerOffsets), table(TableId::Topics)]))
    }

    fn change(number: i64) -> Vec<Change> {
        let offset = put(TableId::ConsumerOffsets, &format!("G{}", number % 7), number);
        vec![offset, put(TableId::Topics, &format!("T{number}"), 1)]
    }

    fn encoded(frozen: FrozenTables) -> Vec<u8> {
        let mut bytes = Vec::new();
        frozen.encode_to(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn frozen_tables_have_the_bytes_of_their_moment_in_whatever_order_they_are_asked_for() {
        let tables = tables();
        tables.apply(&change(100)).unwrap();
        let copies = CopiedTables::new(Arc::clone(&tables));
        let make = |number| drop(copies.apply(change(number)).unwrap());
        let mut frozen: Vec<_> = (0..9)
            .map(|number| {
                make(number);
                (tables.snapshot(), copies.freeze())
            })
            .collect();
        // One is never encoded, one is encoded first although it was frozen last, and some after the copies continued.
        drop(frozen.remove(3));
        let (bytes, last) = frozen.pop().unwrap();
        assert_eq!(encoded(last), bytes);
        make(9);
        copies.catch_up().unwrap();
        for (bytes, frozen) in frozen {
            assert_eq!(encoded(frozen), bytes);
        }
        copies.restore(&snapshot_of_another_broker()).unwrap();
        make(10);
        assert_eq!(encoded(copies.freeze()), tables.snapshot());
    }

    fn snapshot_of_another_broker() -> Vec<u8> {
        let tables = tables();
        (20..30).for_each(|number| drop(tables.apply(&change(number)).unwrap()));
        tables.snapshot()
    }

    /// The thread that applies changes also sends heartbeats.
    #[test]
    fn changes_are_applied_while_a_table_is_encoded() {
        let copies = CopiedTables::new(tables());
        let _encoding = copies.copies.tables.lock();
        copies.apply(change(1)).unwrap();
        drop(copies.freeze());
    }

    #[test]
    fn the_kept_bytes_of_a_table_end_with_each_change_of_it() {
        let tables = tables();
        let copies = CopiedTables::new(Arc::clone(&tables));
        let (topics, offsets) = (TableId::Topics, TableId::ConsumerOffsets);
        // The deletion of a topic changes the offsets too.
        for change in [put(topics, "T", 1), put(offsets, "T", 5), put(offsets, "T", 6), delete(topics, "T")] {
            copies.apply(vec![change]).unwrap();
            (0..3).for_each(|_| assert_eq!(encoded(copies.freeze()), tables.snapshot()));
        }
        copies.restore(&snapshot_of_another_broker()).unwrap();
        assert_eq!(encoded(copies.freeze()), tables.snapshot());
    }
}
