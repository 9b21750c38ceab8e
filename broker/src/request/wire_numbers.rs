//! Converts offsets and queue ids: signed on the wire, unsigned here.

use crate::error::BrokerError;

/// An offset for the wire.
pub(crate) fn signed(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

/// An offset from the wire; a negative one becomes 0.
pub(crate) fn unsigned(offset: i64) -> u64 {
    u64::try_from(offset).unwrap_or(0)
}

/// A queue id for the wire.
pub(crate) fn signed_id(queue: u32) -> i32 {
    i32::try_from(queue).unwrap_or(i32::MAX)
}

/// A queue id from the wire.
pub(crate) fn queue_id(raw_id: i32) -> Result<u32, BrokerError> {
    u32::try_from(raw_id).map_err(|_| BrokerError::Parameter {
        name: "queueId",
        value: raw_id.to_string(),
        allowed: "0 or more",
    })
}
