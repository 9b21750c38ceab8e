//! A replica's metadata tables, with shadow copies of the large ones, from which snapshots are encoded.
//!
//! Encoding a million offsets takes seconds, and must not block the apply thread, which also runs elections. So each
//! large table has a shadow copy that lazily replays the same changes, and a snapshot locks only the copy. Invariant:
//! *frozen* (captured) tables encode to the bytes that the live tables had at that moment.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug, Formatter};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use super::change::{Change, StateError, decode_changes, put_changes};
use super::digest::Digest;
use super::table::{Effect, FrozenTable, Table};
use super::table_id::TableId;
use super::tables::Tables;

/// The most bytes of changes that are kept for an incremental save (the *journal*). Beyond that the tables are saved whole.
const UNSAVED_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SaveExtent {
    /// Every table.
    Full,
    /// The small tables, and the changes of the large ones since they were frozen for the last save.
    Changes,
}

#[derive(Debug)]
pub(crate) struct ShadowedTables {
    tables: Arc<Tables>,
    /// The tables that are always small, and have no copy.
    small: Tables,
    /// The large tables that can capture themselves cheaply ([`Table::freeze`]), and need no copy.
    self_freezing: Tables,
    copies: Arc<ShadowCopies>,
}

#[derive(Debug)]
struct ShadowCopies {
    /// Locked while the copies catch up or are encoded, and never by the thread that applies changes.
    tables: Mutex<ShadowState>,
    /// The operations that the copies have yet to replay.
    backlog: Mutex<VecDeque<ShadowOp>>,
}

#[derive(Debug)]
struct ShadowState {
    tables: Tables,
    /// The tables unchanged since they were last encoded. Their bytes are cached from the second time on, so that a
    /// busy table does not double its memory.
    unchanged: BTreeMap<TableId, Option<Vec<u8>>>,
    /// The digests of the tables that have not changed since theirs was taken.
    digests: BTreeMap<TableId, Digest>,
    /// The changes since the last save; `None` if some were not recorded.
    unsaved: Option<UnsavedChanges>,
    /// Identifies the self-freezing tables, whose changes also go into `unsaved`.
    self_freezing: Tables,
}

#[derive(Debug, Default)]
struct UnsavedChanges {
    changes: Vec<Change>,
    bytes: usize,
}

impl UnsavedChanges {
    fn with(mut self, changes: Vec<Change>) -> Option<Self> {
        self.bytes += bytes_of(&changes);
        self.changes.extend(changes);
        (self.bytes <= UNSAVED_BYTES_MAX).then_some(self)
    }
}

fn bytes_of(changes: &[Change]) -> usize {
    changes.iter().map(Change::encoded_bytes).sum()
}

enum ShadowOp {
    Apply(Vec<Change>),
    Restore(Vec<Change>),
    /// Encodes the copies at this point, unless `target` was dropped. A save takes only the changes, if they are
    /// smaller than `capacity`.
    Encode {
        target: Weak<EncodedSlot>,
        capacity: Option<usize>,
        frozen: Vec<(TableId, FrozenTable)>,
    },
    /// Takes the digests of the copies at this point, unless the slot was dropped.
    Digest(Weak<DigestSlot>),
}

impl Debug for ShadowOp {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Apply(_) => "Apply",
            Self::Restore(_) => "Restore",
            Self::Encode { .. } => "Encode",
            Self::Digest(_) => "Digest",
        })
    }
}

type EncodedSlot = Mutex<Option<(SaveExtent, Vec<Change>)>>;

type DigestSlot = OnceLock<BTreeMap<TableId, Digest>>;

/// The digests of all tables at one position of the log.
#[derive(Debug)]
pub(crate) struct FrozenDigest {
    small: Vec<(TableId, Digest)>,
    copies: Arc<ShadowCopies>,
    large: Arc<DigestSlot>,
}

impl FrozenDigest {
    /// The non-empty digests by table number. May be slow.
    pub(crate) fn get(&self) -> Result<BTreeMap<u8, Digest>, StateError> {
        if self.large.get().is_none() {
            self.copies.replay_until(|| self.large.get().is_some())?;
        }
        let large = self.large.get().into_iter().flatten().map(|(table, digest)| (*table, *digest));
        let all = self.small.iter().copied().chain(large).filter(|(_, digest)| *digest != Digest::default());
        Ok(all.map(|(table, digest)| (table.number(), digest)).collect())
    }
}

/// All tables at one position of the log.
#[derive(Debug)]
pub(crate) struct FrozenTables {
    small: Vec<Change>,
    copies: Arc<ShadowCopies>,
    large: Arc<EncodedSlot>,
}

impl ShadowedTables {
    pub(crate) fn new(tables: Arc<Tables>) -> Self {
        let (mut small, mut copies, mut content) = (Vec::new(), Vec::new(), Vec::new());
        let mut self_freezing = Vec::new();
        for table in tables.all() {
            match table.new_shadow_for_snapshots() {
                Some(copy) => {
                    copies.push(copy);
                    content.push(Change { table: table.id(), bytes: table.snapshot() });
                }
                None if table.freeze().is_some() => self_freezing.push(table.id()),
                None => small.push(table.id()),
            }
        }
        let backlog = Mutex::new(VecDeque::from([ShadowOp::Restore(content)]));
        let shadow = ShadowState {
            tables: Tables::new(copies),
            unchanged: BTreeMap::new(),
            digests: BTreeMap::new(),
            unsaved: None,
            self_freezing: tables.subset(&self_freezing),
        };
        let copies = ShadowCopies { tables: Mutex::new(shadow), backlog };
        Self {
            small: tables.subset(&small),
            self_freezing: tables.subset(&self_freezing),
            tables,
            copies: Arc::new(copies),
        }
    }

    /// Applies changes in order. Skips unreadable ones, and returns the first error.
    pub(crate) fn apply_readable(&self, mut changes: Vec<Change>) -> (Vec<Effect>, Option<StateError>) {
        let (mut effects, mut failed) = (Vec::new(), None);
        changes.retain(|change| {
            let applied = self.tables.apply(std::slice::from_ref(change));
            applied.map(|more| effects.extend(more)).map_err(|error| failed.get_or_insert(error)).is_ok()
        });
        self.copies.backlog.lock().push_back(ShadowOp::Apply(changes));
        (effects, failed)
    }

    pub(crate) fn apply(&self, changes: Vec<Change>) -> Result<Vec<Effect>, StateError> {
        let (effects, failed) = self.apply_readable(changes);
        failed.map_or(Ok(effects), Err)
    }

    pub(crate) fn deleted_topics(&self, entry: &[u8]) -> Option<Vec<String>> {
        self.tables.deleted_topics(entry)
    }

    pub(crate) fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let snapshots = decode_changes(snapshot)?;
        self.tables.restore_each(&snapshots)?;
        self.copies.backlog.lock().push_back(ShadowOp::Restore(snapshots));
        Ok(())
    }

    /// Applies consecutive incremental saves (`SaveExtent::Changes`) to tables that were restored from a full one.
    pub(crate) fn apply_journal(&self, encoded: &[&[u8]]) -> Result<(), StateError> {
        if encoded.is_empty() {
            return Ok(());
        }
        let mut small = Vec::new();
        for bytes in encoded {
            let torn = StateError::Torn { at: bytes.len() };
            let Some((&count, rest)) = bytes.split_first() else { return Err(torn) };
            small = decode_changes(rest)?;
            if small.len() < usize::from(count) {
                return Err(torn);
            }
            // Drop the effects: the store has already seen them.
            self.apply(small.split_off(count.into()))?;
        }
        let (small, shadow): (Vec<_>, Vec<_>) =
            small.into_iter().partition(|full| self.small.get(full.table).is_ok());
        self.small.restore_each(&small)?;
        // An earlier release saved these tables whole, as small ones: users, policies and request modes in 0.6.0.
        if !shadow.is_empty() {
            shadow.iter().try_for_each(|full| self.tables.get(full.table)?.restore(&full.bytes))?;
            self.copies.backlog.lock().push_back(ShadowOp::Restore(self.tables.snapshot_each()));
        }
        Ok(())
    }

    /// Captures the current tables, whole. Takes constant time for the large ones. No change may be applied meanwhile.
    pub(crate) fn freeze(&self) -> FrozenTables {
        self.freeze_with(None)
    }

    /// Like `freeze`, for a save. Yields only the changes since the last call, if they are known and fit into
    /// `capacity` bytes.
    pub(crate) fn freeze_to_save(&self, capacity: usize) -> FrozenTables {
        self.freeze_with(Some(capacity))
    }

    fn freeze_with(&self, capacity: Option<usize>) -> FrozenTables {
        let small = self.small.snapshot_each();
        let capacity = capacity.map(|capacity| capacity.saturating_sub(bytes_of(&small)));
        let large = Arc::<EncodedSlot>::default();
        let frozen =
            self.self_freezing.all().iter().filter_map(|table| Some((table.id(), table.freeze()?))).collect();
        self.copies.backlog.lock().push_back(ShadowOp::Encode {
            target: Arc::downgrade(&large),
            capacity,
            frozen,
        });
        FrozenTables { small, copies: Arc::clone(&self.copies), large }
    }

    /// Captures the current tables for their digests, as `freeze` does for their bytes.
    pub(crate) fn freeze_digest(&self) -> FrozenDigest {
        let uncopied = self.small.all().iter().chain(self.self_freezing.all());
        let small = uncopied.map(|table| (table.id(), table.digest())).collect();
        let large = Arc::<DigestSlot>::default();
        self.copies.backlog.lock().push_back(ShadowOp::Digest(Arc::downgrade(&large)));
        FrozenDigest { small, copies: Arc::clone(&self.copies), large }
    }

    /// Lets the copies catch up, so that their backlog does not grow. May take long.
    pub(crate) fn catch_up(&self) -> Result<(), StateError> {
        self.copies.replay_until(|| false)
    }

    pub(crate) fn rebuffer(&self, changes: &[Change]) {
        for Change { table, bytes } in changes {
            if let Ok(table) = self.tables.get(*table) {
                table.rebuffer(bytes);
            }
        }
    }

    /// Fault injection for tests: changes the tables of this replica alone.
    pub(crate) fn apply_unreplicated(&self, changes: &[Change]) -> Result<(), StateError> {
        self.tables.apply(changes).map(drop)
    }
}

impl ShadowCopies {
    fn replay_until(&self, is_done: impl Fn() -> bool) -> Result<(), StateError> {
        let ShadowState { tables, unchanged, digests, unsaved, self_freezing } = &mut *self.tables.lock();
        while !is_done() {
            let Some(op) = self.backlog.lock().pop_front() else { break };
            match op {
                ShadowOp::Apply(mut changes) => {
                    changes.retain(|change| {
                        tables.get(change.table).is_ok() || self_freezing.get(change.table).is_ok()
                    });
                    for change in changes.iter().filter(|change| tables.get(change.table).is_ok()) {
                        unchanged.remove(&change.table);
                        digests.remove(&change.table);
                        if tables
                            .apply(std::slice::from_ref(change))?
                            .iter()
                            .any(|effect| effect.deleted().is_some())
                        {
                            unchanged.clear();
                            digests.clear();
                        }
                    }
                    *unsaved = unsaved.take().and_then(|unsaved| unsaved.with(changes));
                }
                ShadowOp::Restore(mut snapshots) => {
                    snapshots.retain(|snapshot| tables.get(snapshot.table).is_ok());
                    unchanged.clear();
                    digests.clear();
                    *unsaved = None;
                    tables.restore_each(&snapshots)?;
                }
                ShadowOp::Digest(target) => {
                    let Some(target) = target.upgrade() else { continue };
                    for table in tables.all() {
                        digests.entry(table.id()).or_insert_with(|| table.digest());
                    }
                    target.get_or_init(|| digests.clone());
                }
                ShadowOp::Encode { target, capacity, frozen } => {
                    let fitting = capacity.and_then(|capacity| {
                        unsaved.replace(UnsavedChanges::default()).filter(|unsaved| unsaved.bytes < capacity)
                    });
                    let Some(target) = target.upgrade() else { continue };
                    let full = tables.all().iter().map(|table| encode(&**table, unchanged));
                    let frozen = frozen.into_iter().map(|(table, encode)| Change { table, bytes: encode() });
                    let full = full.filter(|snapshot| tables.includes(snapshot));
                    let full = full.chain(frozen.filter(|snapshot| self_freezing.includes(snapshot)));
                    *target.lock() = Some(match fitting {
                        Some(unsaved) => (SaveExtent::Changes, unsaved.changes),
                        None => (SaveExtent::Full, full.collect()),
                    });
                }
            }
        }
        Ok(())
    }
}

fn encode(table: &dyn Table, unchanged: &mut BTreeMap<TableId, Option<Vec<u8>>>) -> Change {
    let bytes = match unchanged.entry(table.id()) {
        Entry::Occupied(cached) => cached.into_mut().get_or_insert_with(|| table.snapshot()).clone(),
        Entry::Vacant(slot) => {
            slot.insert(None);
            table.snapshot()
        }
    };
    Change { table: table.id(), bytes }
}

impl FrozenTables {
    /// Appends the tables to `out`. May be slow. A full save has the form of [`Tables::snapshot`]. Otherwise: one byte
    /// for the number of small tables, then a list of those tables followed by the changes.
    pub(crate) fn encode_to(self, out: &mut Vec<u8>) -> Result<SaveExtent, StateError> {
        self.copies.replay_until(|| self.large.lock().is_some())?;
        let large = self.large.lock().take();
        let (extent, large) = large.expect("the backlog is replayed in order, and contained this `Encode`");
        let mut parts = self.small;
        let small = u8::try_from(parts.len()).expect("table numbers fit into one byte");
        parts.extend(large);
        match extent {
            SaveExtent::Full => parts.sort_by_key(|table| table.table),
            SaveExtent::Changes => out.push(small),
        }
        put_changes(out, &parts);
        Ok(extent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::TableId;
    use crate::state::test_table::{TestTable, delete, put};

    fn tables() -> Arc<Tables> {
        let table = |id| Arc::new(TestTable::write_ahead(id, "")) as Arc<dyn Table>;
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
    fn frozen_tables_keep_their_bytes_in_whatever_order_they_are_encoded() {
        let tables = tables();
        tables.apply(&change(100)).unwrap();
        let copies = ShadowedTables::new(Arc::clone(&tables));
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

    fn saved(copies: &ShadowedTables, capacity: usize) -> (SaveExtent, Vec<u8>) {
        let mut bytes = Vec::new();
        (copies.freeze_to_save(capacity).encode_to(&mut bytes).unwrap(), bytes)
    }

    #[test]
    fn a_full_save_and_the_changes_after_it_give_the_tables_of_the_last_one() {
        let with_small = || {
            let mut all = tables().all().to_vec();
            all.push(Arc::new(TestTable::small(TableId::Transactions)));
            Arc::new(Tables::new(all))
        };
        let tables = with_small();
        let copies = ShadowedTables::new(Arc::clone(&tables));
        (0..1_000).for_each(|number| drop(copies.apply(change(number)).unwrap()));
        let (extent, full) = saved(&copies, usize::MAX);
        assert_eq!(extent, SaveExtent::Full, "there was no save before");
        let mut later = Vec::new();
        for number in 0..3 {
            copies.apply(vec![delete(TableId::Topics, "T1"), put(TableId::Topics, "U", number)]).unwrap();
            // A small table may follow the messages, without any change in the log.
            tables.apply(&[put(TableId::Transactions, "T1", number)]).unwrap();
            assert_eq!(encoded(copies.freeze()), tables.snapshot(), "a snapshot takes no change from a save");
            let (extent, bytes) = saved(&copies, full.len());
            assert!(extent == SaveExtent::Changes && bytes.len() < 100, "{extent:?}, {}", bytes.len());
            later.push(bytes);
            let loaded = with_small();
            let loaded_copies = ShadowedTables::new(Arc::clone(&loaded));
            loaded_copies.restore(&full).unwrap();
            loaded_copies.apply_journal(&later.iter().map(Vec::as_slice).collect::<Vec<_>>()).unwrap();
            assert_eq!(loaded.snapshot(), tables.snapshot());
            assert_eq!(encoded(loaded_copies.freeze()), tables.snapshot());
        }
    }

    #[test]
    fn a_journal_is_read_by_a_release_that_copies_more_or_fewer_tables() {
        let release = |copies_users: bool| {
            let shadow = |id| TestTable::write_ahead(id, "");
            let users = if copies_users { shadow(TableId::Users) } else { TestTable::small(TableId::Users) };
            ShadowedTables::new(Arc::new(Tables::new(vec![
                Arc::new(users),
                Arc::new(shadow(TableId::Tiered)),
            ])))
        };
        for is_upgrade in [true, false] {
            let writer = release(!is_upgrade);
            writer.apply(vec![put(TableId::Users, "a", 1)]).unwrap();
            let (_, full) = saved(&writer, 0);
            writer.apply(vec![put(TableId::Users, "b", 2), put(TableId::Tiered, "c", 3)]).unwrap();
            let (extent, later) = saved(&writer, usize::MAX);
            assert_eq!(extent, SaveExtent::Changes);
            let reader = release(is_upgrade);
            reader.restore(&full).unwrap();
            reader.apply_journal(&[&later]).unwrap();
            assert_eq!(reader.tables.snapshot(), writer.tables.snapshot());
            assert_eq!(encoded(reader.freeze()), writer.tables.snapshot());
        }
    }

    #[test]
    fn a_save_is_full_when_the_changes_do_not_fit_and_after_a_snapshot() {
        let copies = ShadowedTables::new(tables());
        saved(&copies, 0);
        assert_eq!(saved(&copies, 0).0, SaveExtent::Full);
        copies.apply(change(1)).unwrap();
        assert_eq!(saved(&copies, 20).0, SaveExtent::Full);
        assert_eq!(saved(&copies, 20).0, SaveExtent::Changes);
        copies.restore(&snapshot_of_another_broker()).unwrap();
        assert_eq!(saved(&copies, usize::MAX).0, SaveExtent::Full);
    }

    #[test]
    fn a_later_table_is_in_no_snapshot_while_it_is_empty_and_a_snapshot_without_it_empties_it() {
        const LATER: TableId = TableId::GroupVersion;
        let version_1_snapshot = tables().snapshot();
        for later in [TestTable::small(LATER), TestTable::write_ahead(LATER, "")].map(Arc::new) {
            let all = Arc::new(Tables::new([tables().all(), &[Arc::clone(&later) as _]].concat()));
            let copies = ShadowedTables::new(Arc::clone(&all));
            assert_eq!(
                (all.snapshot(), saved(&copies, 0).1),
                (version_1_snapshot.clone(), version_1_snapshot.clone())
            );
            let (_, changes) = saved(&copies, usize::MAX);
            ShadowedTables::new(tables()).apply_journal(&[&changes]).expect("an earlier release reads it");
            copies.apply(vec![put(LATER, "a", 1)]).unwrap();
            let used = encoded(copies.freeze());
            assert_eq!(tables().restore(&used), Err(StateError::Table(LATER.number())));
            copies.restore(&version_1_snapshot).unwrap();
            assert_eq!((later.len(), encoded(copies.freeze())), (0, version_1_snapshot.clone()));
            copies.restore(&used).unwrap();
            copies.apply_journal(&[]).unwrap();
            assert_eq!(later.get("a"), Some(1));
        }
    }

    /// The thread that applies changes also sends heartbeats.
    #[test]
    fn changes_are_applied_while_a_table_is_encoded() {
        let copies = ShadowedTables::new(tables());
        let _encoding = copies.copies.tables.lock();
        copies.apply(change(1)).unwrap();
        drop(copies.freeze());
    }

    #[test]
    fn each_change_of_a_table_invalidates_its_cached_bytes() {
        let tables = tables();
        let copies = ShadowedTables::new(Arc::clone(&tables));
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
