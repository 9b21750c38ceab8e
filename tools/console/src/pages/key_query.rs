//! Pages through the messages with a given key at one broker, because a single response has only the latest few.
//!
//! Invariant: a query that may have omitted messages reports that.

use std::collections::BTreeSet;
use std::time::Duration;

use admin::AdminError;
use admin::message_history::for_each_pending;
use admin::messages::query_each_returning_remark;
use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;
use tokio::time::Instant;

use crate::console::Console;

/// The messages in one response. Source: RocketMQ `MessageStoreConfig.maxMsgsNumBatch`.
const BATCH_MAX: usize = 64;
/// A query stops after it has selected this many messages.
const SELECTED_MAX: usize = 256;
/// A query stops after this time, even if the filter has selected nothing.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The request header for the latest messages of a topic with a key.
pub(super) fn header(topic: &str, key: &str) -> QueryMessageRequestHeader {
    QueryMessageRequestHeader {
        topic: topic.into(),
        key: key.into(),
        // A broker reports a truncated result only if more than a batch was requested.
        max_num: i32::try_from(BATCH_MAX + 1).unwrap_or(i32::MAX),
        begin_timestamp: 0,
        end_timestamp: i64::MAX,
    }
}

/// Calls `select` once for each message, including pending delayed and half messages. Returns whether the broker may
/// have more.
pub(super) async fn for_each(
    console: &Console,
    address: &str,
    header: QueryMessageRequestHeader,
    mut select: impl FnMut(MessageExt) -> bool,
) -> Result<bool, AdminError> {
    let (mut seen_ids, mut pending) = (BTreeSet::new(), 0);
    let stored = |message: MessageExt| {
        seen_ids.insert(message.message_id());
        select(message)
    };
    if for_each_stored(console, address, header.clone(), stored).await? {
        return Ok(true);
    }
    let _permit = console.message_read_permits.acquire().await;
    let add = |message| {
        pending += 1;
        select(message);
    };
    for_each_pending(&console.session, address, &header, false, &mut seen_ids, add).await?;
    Ok(pending >= BATCH_MAX)
}

/// Pages backwards in time through the messages stored in the topic itself. Returns whether there may be more.
async fn for_each_stored(
    console: &Console,
    address: &str,
    mut header: QueryMessageRequestHeader,
    mut select: impl FnMut(MessageExt) -> bool,
) -> Result<bool, AdminError> {
    let (deadline, mut seen, mut selected) = (Instant::now() + QUERY_TIMEOUT, BTreeSet::new(), 0);
    loop {
        let (seen_before, mut count, mut oldest) = (seen.len(), 0, header.end_timestamp);
        let add = |message: MessageExt| {
            count += 1;
            oldest = oldest.min(message.store_timestamp);
            if seen.insert(message.physical_offset) {
                selected += usize::from(select(message));
            }
        };
        let _permit = console.message_read_permits.acquire().await;
        let remark = query_each_returning_remark(&console.session, address, &header, false, add).await?;
        // RocketMQ truncates its response without a remark, so check the count too.
        if remark.is_none() && count < BATCH_MAX {
            return Ok(false);
        }
        if seen.len() == seen_before || selected >= SELECTED_MAX || Instant::now() >= deadline {
            return Ok(true);
        }
        // Query the oldest millisecond again: the response may have ended within it.
        header.end_timestamp = oldest;
    }
}
