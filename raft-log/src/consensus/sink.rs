//! [`ApplySink`], the broker's state machine, which receives the committed entries.

use std::error::Error;

use bytes::Bytes;

use crate::storage::batch::Completions;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind};
use crate::storage::snapshots::SystemState;

/// An error of a sink.
pub type SinkError = Box<dyn Error + Send + Sync>;

/// A committed entry.
#[derive(Debug, Clone)]
pub struct AppliedEntry {
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The entry's term, leader and index; indexes are consecutive.
    pub id: EntryId,
    /// The position of the entry's header.
    pub position: u64,
    /// The position of the body: the first record, for `EntryKind::Records`.
    pub body_position: u64,
    /// Where the entry ends.
    pub end: u64,
    /// The body, a slice of the log.
    pub body: Bytes,
    /// How many records the body holds.
    pub count: u32,
    /// The leader's clock when it appended, in milliseconds.
    pub timestamp: u64,
}

impl AppliedEntry {
    /// The entry with this header and these bytes, which include the header.
    pub(crate) fn new(header: &EntryHeader, bytes: &Bytes) -> Self {
        Self {
            kind: header.kind,
            id: header.id,
            position: header.position,
            body_position: header.position + ENTRY_HEADER_BYTES as u64,
            end: header.position + u64::from(header.total_bytes),
            body: bytes.slice(ENTRY_HEADER_BYTES..),
            count: header.count,
            timestamp: header.timestamp,
        }
    }
}

/// A snapshot that replaces everything that the sink has.
#[derive(Debug)]
pub struct SnapshotRestore<'a> {
    /// The broker's encoded metadata ([`ApplySink::system_state`]) after the last entry that the snapshot covers.
    pub state: &'a [u8],
    /// The id of the last entry in the snapshot.
    pub last: EntryId,
    /// The first byte in the segments. The range from here to `next_position` is committed, but not applied entry by entry: the
    /// sink reads its records from the segments.
    pub first_position: u64,
    /// The position of the next entry, which is applied as usual.
    pub next_position: u64,
}

/// Applies committed entries. Calls come one at a time, in the order of the log. Records may be applied on another thread,
/// while the [`OffsetStamper`](crate::OffsetStamper) stamps later ones.
pub trait ApplySink: Send + 'static {
    /// Applies the next entry. On the leader, `completions` holds the proposals that wait for it; the sink completes them
    /// once consumers can see the records. This must be quick, since elections may run on the same thread.
    fn apply(&mut self, entry: AppliedEntry, completions: Completions) -> Result<(), SinkError>;
    /// The index of the last entry whose effects are durable; later entries are replayed after a restart.
    fn checkpoint(&self) -> Option<u64>;
    /// Captures the system state (topics, offsets and other metadata) after the last applied entry, for a snapshot. Must be
    /// quick, like `apply`. Another thread encodes the state later, while the sink continues.
    fn system_state(&mut self) -> Result<SystemState, SinkError>;
    /// Replaces everything by a snapshot.
    fn restore(&mut self, restore: SnapshotRestore<'_>) -> Result<(), SinkError>;
}
