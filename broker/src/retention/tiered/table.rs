//! Replicates and persists the *catalog*: the list of objects that tiered storage has uploaded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use protocol::RequestCode;
use runtime::Runtime;
use tiered::{Catalog, CatalogChange, TieredMode, TieredReader, TieredReaderConfig};

use crate::state::{
    Change, DeletedObject, Effect, Persistence, StateError, Table, TableFile, TableId, decode, encode,
};

pub(super) const TABLE: TableId = TableId::Tiered;

/// The catalog lives in `reader`, through which the store reads.
#[derive(Debug)]
pub(super) struct TieredTable {
    pub(super) reader: Arc<TieredReader>,
    /// Counts the changes applied since the start. It is not the catalog's own revision.
    revision: AtomicU64,
    deletions: AtomicU64,
}

impl TieredTable {
    pub(super) fn new(reader: TieredReader) -> Self {
        Self { reader: Arc::new(reader), revision: AtomicU64::new(0), deletions: AtomicU64::new(0) }
    }

    /// How many topics with uploaded messages were deleted since the start.
    pub(super) fn deletions(&self) -> u64 {
        self.deletions.load(Relaxed)
    }
}

pub(super) fn change(change: &CatalogChange) -> Change {
    Change::new(TABLE, change)
}

impl Table for TieredTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change = decode(TABLE, change)?;
        self.reader.change(|catalog| catalog.apply(change));
        self.revision.fetch_add(1, Relaxed);
        Ok(Vec::new())
    }

    fn remove_deleted(&self, deleted: DeletedObject<'_>) {
        if let DeletedObject::Topic(topic) = deleted
            && self.reader.change(|catalog| catalog.remove_topic(topic))
        {
            self.deletions.fetch_add(1, Relaxed);
            self.revision.fetch_add(1, Relaxed);
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        let catalog = self.reader.catalog().clone();
        encode(&catalog)
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.load(snapshot).map(drop)
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::new(TieredReader::new(
            None,
            TieredReaderConfig::default(),
            || TieredMode::Disabled,
            Runtime::system(),
        ))))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for TieredTable {
    fn name(&self) -> &'static str {
        tiered::restore::CATALOG_FILE
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetTieredCatalog)
    }

    fn is_optional(&self) -> bool {
        true
    }

    fn is_used(&self) -> bool {
        self.revision() > 0
    }

    /// Periodic, because the catalog refers to messages. Deleting a segment and publishing the catalog wait for the file.
    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    fn text(&self) -> Vec<u8> {
        self.snapshot()
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        let new: Catalog = decode(TABLE, text)?;
        let differs = self.reader.change(|catalog| std::mem::replace(catalog, new) != *catalog);
        self.revision.fetch_add(u64::from(differs), Relaxed);
        Ok(differs)
    }
}
