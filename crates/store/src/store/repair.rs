//! Replaces the damaged records of a classic store by the copies of another broker (docs/design/storage.md#corruption-and-its-repair).
//!
//! Always true: a copy is written only where the log is damaged, and only if it is sound and bears that position.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use protocol::message::physical_offset;

use super::MessageStore;
use crate::commit_log::{HEAD_BYTES, StoredRecord, body_crc_of, next_record_after, store_timestamp};
use crate::error::StoreError;

impl MessageStore {
    /// Sets whether another broker may have copies. While one may, a read of a damaged record fails with
    /// [`StoreError::RepairPending`], and requests its repair.
    pub fn offer_repair(&self, is_offered: bool) {
        self.state.segments.offer_repair(is_offered.then_some(0));
    }

    /// Takes the positions of the damaged records that readers have met. A reader that still waits requests its record again.
    pub fn take_repair_requests(&self) -> BTreeSet<u64> {
        self.state.segments.take_repair_requests()
    }

    /// Lets readers skip the damaged record at a position, because it has no intact copy.
    pub fn refuse_repair(&self, position: u64) {
        self.state.segments.refuse_repair(position);
    }

    /// The part of a segment from a damaged record to the next sound one. It reads the disk.
    pub fn corrupt_range_at(&self, position: u64) -> Result<Range<u64>, StoreError> {
        let segments = &self.state.segments;
        let limit = self.applied().min(segments.segment_start(position) + segments.segment_bytes());
        Ok(position..next_record_after(segments, position, limit)?.unwrap_or(limit))
    }

    /// Whether these bytes can replace the first record of a damaged part. It reads the disk.
    pub fn is_intact_copy(&self, corruption: &Range<u64>, copy: &[u8]) -> Result<bool, StoreError> {
        let position = corruption.start;
        let is_intact = StoredRecord::parse(copy).is_some_and(|record| {
            record.bytes.len() == copy.len() && record.physical_offset == position && record.is_intact()
        });
        if !is_intact || position + copy.len() as u64 > corruption.end {
            return Ok(false);
        }
        let own = self.state.segments.salvage(position, copy.len())?;
        let head = &own[..HEAD_BYTES];
        // A log that has diverged from this one has another message there, with another time and another body.
        let is_other_message = physical_offset(head) == Some(position)
            && store_timestamp(head).is_some_and(|time| time > 0 && Some(time) != store_timestamp(copy))
            && body_crc_of(head) != body_crc_of(copy);
        Ok(!is_other_message && own != copy)
    }

    /// Writes intact copies into one segment, durably. What else the disk cannot read there is damaged from then on, until a reader
    /// requests its repair too.
    pub fn repair(&self, copies: &[(u64, Bytes)]) -> Result<(), StoreError> {
        let segments = &self.state.segments;
        let Some((first, _)) = copies.first() else { return Ok(()) };
        let mut unreadable = Vec::new();
        for part in segments.unreadable_ranges(*first)? {
            unreadable.push((part.start, segments.salvage(part.start, (part.end - part.start) as usize)?));
        }
        let parts: Vec<_> = unreadable.iter().chain(copies).map(|(at, bytes)| (*at, &bytes[..])).collect();
        Ok(segments.repair_parts(&parts)?)
    }
}
