//! Estimates the memory that a request needs to be decoded and served, before decoding it.
//!
//! An empty entry of a repeated field takes two bytes on the wire and hundreds in memory. The tables here give the path
//! to each repeated field of each request. Every other field is copied at most once.
//!
//! Invariant: a request is rejected if a nested message on such a path is longer than its parent. prost would notice
//! only after decoding it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::error::GrpcError;
use crate::messages::{AckMessageEntry, Address, Duration, Message, Resource, SubscriptionEntry};

/// The limit for a send or an ack, excluding bodies: some 10,000 messages, or 25,000 receipt handles.
const BATCH_BYTES_MAX: usize = 32 << 20;
/// The limit for a route query, whose response repeats the request for each queue: some 100 addresses.
const ROUTE_BYTES_MAX: usize = 16 << 10;
/// The limit for any other request.
const OTHER_BYTES_MAX: usize = 8 << 20;
/// What the broker needs to serve one entry of a batch: a request of its own, and an entry in the response.
const ENTRY_OVERHEAD_BYTES: usize = 1024;

/// The fields of a protobuf message that affect the estimate, by their number in the `.proto` file.
type FieldLayout = &'static [(u32, FieldKind)];

#[derive(Debug, Clone, Copy)]
enum FieldKind {
    /// A message or string that takes this many bytes per occurrence.
    Nested(usize, FieldLayout),
    /// A repeated enum: each byte may be one entry.
    RepeatedEnum,
    /// Bytes that are not copied.
    Body,
}

const fn single(fields: FieldLayout) -> FieldKind {
    FieldKind::Nested(0, fields)
}

/// A repeated `T`, with `more` extra bytes per entry. While a `Vec` doubles, it takes three times its entries' size.
const fn repeated<T>(more: usize, fields: FieldLayout) -> FieldKind {
    FieldKind::Nested(3 * size_of::<T>() + more, fields)
}

const STRINGS: FieldKind = repeated::<String>(0, &[]);
/// Allows for a hash table's empty buckets.
const MAP: FieldKind = repeated::<(String, String)>(size_of::<(String, String)>(), &[]);
const ENDPOINTS: FieldKind = single(&[(2, repeated::<Address>(0, &[]))]);
const QUEUE: FieldKind = single(&[(4, single(&[(3, ENDPOINTS)])), (5, FieldKind::RepeatedEnum)]);
const MESSAGE: FieldLayout = &[(2, MAP), (3, single(&[(2, STRINGS)])), (4, FieldKind::Body)];
const SETTINGS: FieldKind = single(&[
    (2, ENDPOINTS),
    (3, single(&[(3, single(&[(1, repeated::<Duration>(0, &[]))]))])),
    (5, single(&[(1, repeated::<Resource>(0, &[]))])),
    (6, single(&[(2, repeated::<SubscriptionEntry>(0, &[]))])),
    (8, single(&[(2, ENDPOINTS)])),
    (9, MAP),
]);
const SEND: FieldLayout = &[(1, repeated::<Message>(ENTRY_OVERHEAD_BYTES, MESSAGE))];
const ACKNOWLEDGE: FieldLayout = &[(3, repeated::<AckMessageEntry>(ENTRY_OVERHEAD_BYTES, &[]))];
const COMMAND: FieldLayout =
    &[(2, SETTINGS), (5, single(&[(1, single(MESSAGE))])), (7, single(&[(2, single(MESSAGE))]))];

/// The memory that a request needs in addition to its encoded bytes.
pub(crate) fn estimate(method: &str, request: &[u8]) -> Result<usize, GrpcError> {
    let (fields, max): (FieldLayout, _) = match method {
        "SendMessage" => (SEND, BATCH_BYTES_MAX),
        "AckMessage" => (ACKNOWLEDGE, BATCH_BYTES_MAX),
        "QueryRoute" => (&[(2, ENDPOINTS)], ROUTE_BYTES_MAX),
        "QueryAssignment" => (&[(3, ENDPOINTS)], ROUTE_BYTES_MAX),
        "ReceiveMessage" | "PullMessage" | "UpdateOffset" | "GetOffset" => (&[(2, QUEUE)], OTHER_BYTES_MAX),
        "QueryOffset" => (&[(1, QUEUE)], OTHER_BYTES_MAX),
        "SyncLiteSubscription" => (&[(4, STRINGS)], OTHER_BYTES_MAX),
        "Telemetry" => (COMMAND, OTHER_BYTES_MAX),
        _ => (&[], OTHER_BYTES_MAX),
    };
    let mut estimator = SizeEstimator { entries: 0, bodies: 0, max };
    estimator.add_message(fields, request)?;
    let bytes = estimator.entries + request.len() - estimator.bodies;
    if bytes > max { Err(GrpcError::DecodesTooLarge { max }) } else { Ok(bytes) }
}

/// Sums the decoded size of repeated entries, and the size of message bodies.
struct SizeEstimator {
    entries: usize,
    bodies: usize,
    max: usize,
}

impl SizeEstimator {
    fn add_message(&mut self, fields: FieldLayout, mut rest: &[u8]) -> Result<(), GrpcError> {
        while !rest.is_empty() && !fields.is_empty() {
            let (number, wire_type) = decode_key(&mut rest)?;
            let field = fields.iter().find(|(known, _)| *known == number).map(|(_, field)| *field);
            let value = if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX);
                let truncated = || GrpcError::Malformed("a field is longer than its message".into());
                rest.split_off(..length).ok_or_else(truncated)?
            } else {
                skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
                &[]
            };
            match field {
                Some(FieldKind::Nested(bytes, fields)) => {
                    self.entries += bytes;
                    self.add_message(fields, value)?;
                }
                Some(FieldKind::RepeatedEnum) => self.entries += 3 * size_of::<i32>() * value.len().max(1),
                Some(FieldKind::Body) => self.bodies += value.len(),
                None => {}
            }
            if self.entries > self.max {
                return Err(GrpcError::DecodesTooLarge { max: self.max });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use prost::Message as _;

    use super::*;
    use crate::messages::SendMessageRequest;

    #[test]
    fn a_body_costs_only_its_bytes_whatever_is_in_it() {
        let size = |body: Vec<u8>| {
            let messages = vec![Message { body: body.into(), ..Message::default() }];
            estimate("SendMessage", &SendMessageRequest { messages }.encode_to_vec()).unwrap()
        };
        assert!(size(b"\x0a\0".repeat(1 << 20)) < size(vec![1]) + 8);
    }

    #[test]
    fn entries_cannot_extend_past_the_end_of_their_parent() {
        // Endpoints of two bytes, whose first address claims the four that follow.
        assert_matches!(estimate("QueryRoute", b"\x12\x02\x12\x04\x0a\x02ab"), Err(GrpcError::Malformed(_)));
    }
}
