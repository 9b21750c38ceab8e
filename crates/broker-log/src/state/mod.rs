//! The broker's state besides messages, as tables by subject.
//!
//! Always true: only its `apply` changes a table, and changes contain their time. So the same changes in the same
//! order lead to the same tables on every replica. The log orders and stores the changes. This folder does not depend on their
//! meaning: a table has a number in [`TableId`], and a change is bytes.

mod change;
mod copies;
mod cut;
mod digest;
mod encoding;
mod journal;
mod table;
mod table_id;
mod tables;
#[cfg(test)]
pub(crate) mod test_table;
mod text;
mod version;

pub use change::{Change, StateError};
pub(crate) use change::{VERSION_BYTES, decode_changes, encode_changes};
pub(crate) use copies::{CopiedTables, Extent, FrozenDigest, FrozenTables};
pub use cut::cut;
pub(crate) use cut::entries;
pub use digest::Digest;
pub use encoding::{as_text, decode, encode, read_file};
pub(crate) use journal::{Base, Journal};
pub use table::{Deleted, Effect, FrozenTable, Keep, Table, TableFile};
pub use table_id::TableId;
pub use tables::Tables;
pub use text::pretty;
pub use version::{Stamp, next_version};
