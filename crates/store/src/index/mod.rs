//! The key index: maps a hash of topic and key to the positions of candidate messages.

mod file;
mod in_memory;
mod key_hash;
mod key_index;

pub(crate) use file::{IndexEntry, TimeSpan};
pub(crate) use key_hash::KeyHash;
pub use key_index::DeduplicationWindow;
pub(crate) use key_index::{IndexCheckpoint, IndexQuery, KeyIndex};
