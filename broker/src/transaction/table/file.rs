//! Persists the transaction table on a master or slave, so that startup need not replay the whole log.
//!
//! Invariant: the file never gets ahead of the flushed log. Otherwise a transaction whose commit a power cut loses
//! would count as committed, and its message would never be delivered.

use protocol::RequestCode;

use super::TransactionTable;
use crate::state::{Persistence, StateError, TableFile};
use crate::transaction::half_message_set::HalfMessageSet;

/// The file is rewritten when the log has grown by this much, because startup replays the log from the file's position.
const REWRITE_INTERVAL_BYTES: u64 = 64 << 20;

/// The current content of the file, and the next one.
#[derive(Debug, Default)]
pub(super) struct PersistedVersions {
    current: EncodedTable,
    /// A newer version, whose part of the log may not be flushed yet.
    next: Option<EncodedTable>,
}

#[derive(Debug, Default)]
pub(super) struct EncodedTable {
    pub(super) text: Vec<u8>,
    /// The offset of the first open half message in `text`.
    pub(super) first_open: u64,
    /// The log must be flushed up to here before `text` is written.
    pub(super) until: u64,
}

impl TransactionTable {
    /// The first open half message according to the flushed log. A RocketMQ broker may rely on this offset.
    pub(in crate::transaction) fn first_open_on_disk(&self) -> u64 {
        self.persisted.lock().current.first_open
    }
}

impl TableFile for TransactionTable {
    fn name(&self) -> &'static str {
        "transactions"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        None
    }

    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    fn text(&self) -> Vec<u8> {
        let mut persisted = self.persisted.lock();
        let newest = self.encode();
        // Under steady load the newest state is never flushed, but that of the previous call usually is.
        if self.is_flushed(newest.until) {
            *persisted = PersistedVersions { current: newest, next: None };
        } else {
            if let Some(older) = persisted.next.take_if(|older| self.is_flushed(older.until)) {
                persisted.current = older;
            }
            persisted.next.get_or_insert(newest);
        }
        let text = &persisted.current.text;
        if text.is_empty() { HalfMessageSet::default().encode(0) } else { text.clone() }
    }

    fn revision(&self) -> u64 {
        self.change_count() + self.applied_position() / REWRITE_INTERVAL_BYTES
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        self.decode(text)?;
        *self.persisted.lock() = PersistedVersions { current: self.encode(), next: None };
        Ok(true)
    }
}
