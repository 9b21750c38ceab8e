//! Strips the half message's queue offset from a transaction's commit record where it is not needed
//! (docs/design/storage.md#a-replica).
//!
//! A replica needs that property if retention has deleted the half message's segment. Whether the commit lands in
//! another segment is known only at the append, so every commit is proposed with the property. Consumers would see it, so
//! the leader removes it where it can.

use std::ops::Range;

use bytes::BytesMut;
use protocol::message::MessageView;
use protocol::properties::{NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR, TRANSACTION_PREPARED_QUEUE_OFFSET};

/// Removes the property from the first record, if that record commits a half message within `positions`.
pub(in crate::raft) fn strip_half_offset_if_within(records: &mut BytesMut, positions: &Range<u64>) {
    let Ok(message) = MessageView::parse(&records[..]) else { return };
    if !message.committed_half_offset().is_some_and(|half| positions.contains(&half)) {
        return;
    }
    let Some(property) = find_property(message.properties) else { return };
    let record_bytes = message.bytes.len();
    let properties_bytes = message.checksum_bytes + message.property_bytes.len();
    // A record starts with its 4-byte size. It ends with the properties, after their 2-byte size.
    let size_at = record_bytes - properties_bytes - 2;
    let at = record_bytes - message.property_bytes.len();
    records[..4].copy_from_slice(&((record_bytes - property.len()) as u32).to_be_bytes());
    records[size_at..size_at + 2]
        .copy_from_slice(&((properties_bytes - property.len()) as u16).to_be_bytes());
    records.copy_within(at + property.end.., at + property.start);
    let new_len = records.len() - property.len();
    records.truncate(new_len);
}

/// The byte range of the property's last occurrence. An earlier one came with the half message.
fn find_property(properties: &str) -> Option<Range<usize>> {
    let mut end = properties.len();
    for property in properties.split_inclusive(PROPERTY_SEPARATOR).rev() {
        let start = end - property.len();
        let rest = property.strip_prefix(TRANSACTION_PREPARED_QUEUE_OFFSET);
        if rest.is_some_and(|rest| rest.starts_with(NAME_VALUE_SEPARATOR)) {
            return Some(start..end);
        }
        end = start;
    }
    None
}
