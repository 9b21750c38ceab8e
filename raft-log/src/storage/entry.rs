//! Entries as they are appended to the log and read from it.

use bytes::Bytes;

use crate::error::LogError;
use crate::storage::batch::SharedBatch;
use crate::storage::codec;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind};
use crate::storage::members::Members;

#[derive(Debug)]
pub(crate) struct NewEntry {
    pub(crate) id: EntryId,
    pub(crate) content: EntryContent,
}

#[derive(Debug)]
pub(crate) enum EntryContent {
    /// Nothing: a new leader's first entry.
    Blank,
    /// Proposals made on this node, which leads.
    Proposed(SharedBatch),
    /// A change of members, decided on this node.
    Members(Members),
    /// A whole entry, header included, as the leader sent it.
    Stored(Bytes),
}

/// An entry that was read from a log, this one or the leader's.
#[derive(Debug, Clone)]
pub(crate) struct StoredEntry {
    pub(crate) header: EntryHeader,
    /// Header and body.
    pub(crate) bytes: Bytes,
    /// The decoded body of an entry that changes the members.
    pub(crate) members: Option<Members>,
}

impl StoredEntry {
    /// `header` is the decoded start of `bytes`.
    pub(crate) fn new(header: EntryHeader, bytes: Bytes) -> Result<Self, LogError> {
        let members = match header.kind {
            EntryKind::Membership => Some(codec::decode("members", &bytes[ENTRY_HEADER_BYTES..])?),
            EntryKind::Blank | EntryKind::Records | EntryKind::System => None,
        };
        Ok(Self { header, bytes, members })
    }
}
