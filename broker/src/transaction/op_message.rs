//! RocketMQ's op messages, which list the offsets of ended half messages as text.

use std::fmt::Write;

use protocol::message::{MessageFields, MessageView};
use protocol::topic;
use store::MessageStore;

use crate::produce::MessageWriter;

/// The tag for half messages to remove. Source: RocketMQ `TransactionalMessageUtil.REMOVE_TAG`.
const PROPERTIES: &str = "TAGS\u{1}d\u{2}";
/// Source: RocketMQ `TransactionalMessageUtil.OFFSET_SEPARATOR`.
const SEPARATOR: char = ',';

/// The `flag` of a rollback that was the response to a check. RocketMQ ignores it, and treats the rollback as final.
pub(super) const ROLLBACK_AFTER_CHECK_FLAG: i32 = 1;

/// The logical offsets of the half messages that a record ends.
///
/// Trireme's records list *logical* offsets: indexes in the queue. RocketMQ's, recognised by their extra properties, list
/// the offsets *stored* in the messages, which can differ. A stored offset shared by two half messages ends neither: a commit
/// is found by its own message, and the rest get transaction checks.
pub(super) fn ended_offsets(store: &MessageStore, record: &MessageView<'_>) -> Vec<u64> {
    if record.properties == PROPERTIES {
        return listed_offsets(record.body).collect();
    }
    let Some(queue) = store.find_queue(topic::TRANSACTION_HALF, 0) else { return Vec::new() };
    store.unique_logical_offsets(&queue, record.physical_offset, listed_offsets(record.body)).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to find the transactions that RocketMQ has ended; their producers will get checks");
        Vec::new()
    })
}

pub(crate) fn listed_offsets(body: &[u8]) -> impl Iterator<Item = u64> {
    let text = std::str::from_utf8(body).unwrap_or_default();
    text.split(SEPARATOR).filter_map(|offset| offset.trim().parse().ok())
}

/// Adds an offset to the list. A single offset has no separator after it: RocketMQ 4.9 reads nothing else.
pub(super) fn append_offset(body: &mut String, offset: u64) {
    if !body.is_empty() {
        body.push(SEPARATOR);
    }
    write!(body, "{offset}").expect("writing to a String cannot fail");
}

pub(super) fn fields<'a>(writer: &MessageWriter, body: &'a str) -> MessageFields<'a> {
    let born_timestamp = writer.runtime.unix_ms();
    let fields = writer.fields(topic::TRANSACTION_OP_HALF, 0, body.as_bytes(), writer.store_host());
    MessageFields { properties: PROPERTIES, born_timestamp, ..fields }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_read_as_both_releases_of_rocketmq_write_them() {
        let read = |body: &str| listed_offsets(body.as_bytes()).collect::<Vec<_>>();
        assert_eq!(read("17"), [17]);
        assert_eq!(read("17,18,20,"), [17, 18, 20]);
        assert_eq!(read("x,,3"), [3]);
        let mut body = String::new();
        [4, 5].into_iter().for_each(|offset| append_offset(&mut body, offset));
        assert_eq!((body.as_str(), read(&body)), ("4,5", vec![4, 5]));
        assert_eq!(listed_offsets(&[0xFF]).count(), 0);
    }
}
