//! The broker's metadata: all state besides messages, as tables.
//!
//! Invariant: a table changes only through its `apply`, and changes carry their own time. So the same changes in the
//! same order give the same tables on every replica. The log orders and stores the changes. This module is independent
//! of their meaning: a table is a number in [`TableId`], and a change is bytes.

mod change;
mod chunking;
mod digest;
mod encoding;
mod journal;
mod pretty_json;
mod shadowed_tables;
mod table;
mod table_id;
mod tables;
#[cfg(test)]
pub(crate) mod test_table;
mod version;

pub use change::{Change, StateError};
pub(crate) use change::{VERSION_BYTES, decode_changes, encode_changes};
pub(crate) use chunking::group_into_entries;
pub use chunking::split_into_changes;
pub use digest::Digest;
pub use encoding::{as_text, decode, encode, read_file};
pub(crate) use journal::{Journal, JournalBase};
pub use pretty_json::pretty;
pub(crate) use shadowed_tables::{FrozenDigest, FrozenTables, SaveExtent, ShadowedTables};
pub use table::{DeletedObject, Effect, FrozenTable, Persistence, Table, TableFile};
pub use table_id::TableId;
pub use tables::Tables;
pub use version::{ChangeStamp, next_version};
