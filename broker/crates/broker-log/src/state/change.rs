//! Changes of metadata tables, in the log's format.
//!
//! ```text
//! u8 version, then for each change: u8 table, u32 length, the change
//! ```

use serde::Serialize;

use super::encoding::encode;
use super::table_id::TableId;
use crate::GroupVersion;

/// The version of this format. A reader refuses every other one, because it could not apply it.
const FORMAT_VERSION: u8 = 1;
/// The version prefix, which is dropped when encoded changes are concatenated.
pub(crate) const VERSION_BYTES: usize = size_of_val(&FORMAT_VERSION);
const HEADER_BYTES: usize = 1 + 4;

/// One change of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The table.
    pub table: TableId,
    /// The change, as the table encoded it.
    pub bytes: Vec<u8>,
}

impl Change {
    /// A change of this table.
    pub fn new(table: TableId, change: &impl Serialize) -> Self {
        Self { table, bytes: encode(change) }
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + self.bytes.len()
    }
}

/// Invalid bytes from the log, a snapshot or a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// Another release wrote the bytes.
    #[error("this metadata has format version {found}, and this release reads {FORMAT_VERSION}")]
    Version {
        /// The format version found.
        found: u8,
    },
    /// The bytes are truncated.
    #[error("the metadata is truncated at byte {at}")]
    Torn {
        /// The position of the incomplete change.
        at: usize,
    },
    /// No table has this number.
    #[error("unknown metadata table {0}: a newer release wrote it")]
    Table(u8),
    /// The group uses formats of a later release.
    #[error(
        "the group has version {found}, and this release reads versions up to {}: install a later release",
        GroupVersion::LATEST
    )]
    GroupVersion {
        /// The version of the group.
        found: GroupVersion,
    },
    /// The table cannot decode the bytes.
    #[error("unreadable change of metadata table {table}: {reason}")]
    Malformed {
        /// The table's number, 0 when it is not known.
        table: u8,
        /// The decoder's error.
        reason: String,
    },
}

/// Encodes changes as the body of one entry of the log.
pub(crate) fn encode_changes(changes: &[Change]) -> Vec<u8> {
    let mut out = Vec::new();
    put_changes(&mut out, changes);
    out
}

pub(super) fn put_changes(out: &mut Vec<u8>, changes: &[Change]) {
    out.reserve_exact(1 + changes.iter().map(Change::encoded_bytes).sum::<usize>());
    out.push(FORMAT_VERSION);
    for change in changes {
        out.push(change.table.number());
        out.extend_from_slice(&(change.bytes.len() as u32).to_be_bytes());
        out.extend_from_slice(&change.bytes);
    }
}

pub(crate) fn decode_changes(bytes: &[u8]) -> Result<Vec<Change>, StateError> {
    match bytes.first() {
        Some(&FORMAT_VERSION) => {}
        Some(&found) => return Err(StateError::Version { found }),
        None => return Err(StateError::Torn { at: 0 }),
    }
    let mut changes = Vec::new();
    let mut at = 1;
    while at < bytes.len() {
        let torn = StateError::Torn { at };
        let Some(&[table, ref length @ ..]) = bytes[at..].first_chunk::<HEADER_BYTES>() else {
            return Err(torn);
        };
        let start = at + HEADER_BYTES;
        let Some(change) = bytes.get(start..start + u32::from_be_bytes(*length) as usize) else {
            return Err(torn);
        };
        changes.push(Change { table: table.try_into()?, bytes: change.to_vec() });
        at = start + change.len();
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn changes_come_back_as_they_were_and_a_torn_entry_is_refused() {
        let changes =
            [Change::new(TableId::Topics, &"one"), Change::new(TableId::Transactions, &vec![1, 2, 3])];
        let bytes = encode_changes(&changes);
        assert_eq!(decode_changes(&bytes).unwrap(), changes);
        assert_eq!(decode_changes(&encode_changes(&[])).unwrap(), []);
        for cut in [0, 3, bytes.len() - 1] {
            assert_matches!(decode_changes(&bytes[..cut]), Err(StateError::Torn { .. }), "{cut}");
        }
        let newer = [&[FORMAT_VERSION + 1], &bytes[1..]].concat();
        assert_eq!(decode_changes(&newer), Err(StateError::Version { found: 2 }));
        let unknown = [&bytes[..1], &[200], &bytes[2..]].concat();
        assert_eq!(decode_changes(&unknown), Err(StateError::Table(200)));
    }
}
