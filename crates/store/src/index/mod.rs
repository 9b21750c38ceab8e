//! Messages by key: hashes of topic and key, and where the messages lie that may have them.

mod file;
mod in_memory;
mod key_hash;
mod key_index;

pub(crate) use file::{IndexEntry, TimeSpan};
pub(crate) use key_hash::KeyHash;
pub use key_index::KeyWindow;
pub(crate) use key_index::{IndexCheckpoint, IndexQuery, KeyIndex};
