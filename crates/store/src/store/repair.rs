//! Repairs a master's corrupt records with another broker's copies
//! (docs/design/storage.md#corruption-and-its-repair).
//!
//! Invariant: a copy is written only over corruption, and only if it is intact and has that stored position.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use protocol::message::physical_offset;

use super::MessageStore;
use crate::commit_log::{RECORD_HEAD_BYTES, StoredRecord, body_crc_of, next_record_after, store_timestamp};
use crate::error::StoreError;

impl MessageStore {
    /// Sets whether another broker may have copies. If so, reading a corrupt record requests its repair and fails with
    /// [`StoreError::RepairPending`].
    pub fn set_repairable(&self, is_repairable: bool) {
        self.state.segments.set_repairable(is_repairable.then_some(0));
    }

    /// Takes the positions of the corrupt records that readers have found. A waiting reader repeats its request.
    pub fn take_repair_requests(&self) -> BTreeSet<u64> {
        self.state.segments.take_repair_requests()
    }

    /// Lets readers skip the corrupt record at `position`, because no intact copy exists.
    pub fn mark_unrepairable(&self, position: u64) {
        self.state.segments.mark_unrepairable(position);
    }

    /// The range from a corrupt record to the next intact one, within its segment. Reads the disk.
    pub fn corrupt_range_at(&self, position: u64) -> Result<Range<u64>, StoreError> {
        let segments = &self.state.segments;
        let limit = self.applied().min(segments.segment_start(position) + segments.segment_bytes());
        Ok(position..next_record_after(segments, position, limit)?.unwrap_or(limit))
    }

    /// Whether `copy` can replace the first record of a corrupt range. Reads the disk.
    pub fn is_intact_copy(&self, corruption: &Range<u64>, copy: &[u8]) -> Result<bool, StoreError> {
        let position = corruption.start;
        let is_intact = StoredRecord::parse(copy).is_some_and(|record| {
            record.bytes.len() == copy.len() && record.physical_offset == position && record.is_intact()
        });
        if !is_intact || position + copy.len() as u64 > corruption.end {
            return Ok(false);
        }
        let own = self.state.segments.read_best_effort(position, copy.len())?;
        let head = &own[..RECORD_HEAD_BYTES];
        // A log that has diverged from this one has another message there, with another time and another body.
        let is_other_message = physical_offset(head) == Some(position)
            && store_timestamp(head).is_some_and(|time| time > 0 && Some(time) != store_timestamp(copy))
            && body_crc_of(head) != body_crc_of(copy);
        Ok(!is_other_message && own != copy)
    }

    /// Durably writes intact copies into one segment. Its other unreadable ranges become ordinary corruption, repaired
    /// when a reader meets them.
    pub fn repair(&self, copies: &[(u64, Bytes)]) -> Result<(), StoreError> {
        let segments = &self.state.segments;
        let Some((first, _)) = copies.first() else { return Ok(()) };
        let mut unreadable = Vec::new();
        for part in segments.unreadable_ranges(*first)? {
            unreadable
                .push((part.start, segments.read_best_effort(part.start, (part.end - part.start) as usize)?));
        }
        let parts: Vec<_> = unreadable.iter().chain(copies).map(|(at, bytes)| (*at, &bytes[..])).collect();
        Ok(segments.repair_ranges(&parts)?)
    }
}
