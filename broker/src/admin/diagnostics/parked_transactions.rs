//! Reports parked transactions, which are still undecided after their last check: a count for the doctor, and a list
//! for `mqadmin resumeCheckHalfMessage`.

use diagnostics::{ParkedMessages, ParkedTransaction, ParkedTransactions};
use protocol::message::MessageView;
use protocol::properties;
use protocol::topic::{TRANSACTION_CHECK_MAX_TIME, TRANSACTION_HALF};

use super::budgeted_reader::{BudgetedReader, describe};
use super::retries;
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::request::signed;
use crate::transaction::{is_rocketmq_check_copy, start_time_ms};

/// The most half messages, and the most bytes, that are read for one response.
const LISTED_MAX: usize = 256;
const LISTED_BYTES_MAX: usize = 32 << 20;

/// The number of parked transactions and the latest one, if any.
pub(super) fn summary(
    parts: &BrokerParts,
    reader: &mut BudgetedReader<'_>,
    now_ms: i64,
) -> Option<ParkedMessages> {
    let Some((count, latest)) = parts.transaction.table.parked() else {
        return rocketmq_summary(parts, reader, now_ms);
    };
    let latest = reader.read(TRANSACTION_HALF, 0, signed(latest), |half| ParkedMessages {
        latest_ago_ms: now_ms - start_time_ms(half),
        ..retries::describe_latest(half, now_ms)
    });
    Some(ParkedMessages { count: signed(count), is_undecided: true, ..latest.unwrap_or_default() })
}

/// Summarizes the transactions that RocketMQ parked. It ends them, and leaves only a copy in TRANS_CHECK_MAX_TIME_TOPIC.
fn rocketmq_summary(
    parts: &BrokerParts,
    reader: &mut BudgetedReader<'_>,
    now_ms: i64,
) -> Option<ParkedMessages> {
    let last = parts.store.max_offset(TRANSACTION_CHECK_MAX_TIME, 0).checked_sub(1)?;
    let is_from_rocketmq =
        reader.read(TRANSACTION_CHECK_MAX_TIME, 0, signed(last), is_rocketmq_check_copy)?;
    is_from_rocketmq.then(|| retries::parked_summary(parts, reader, TRANSACTION_CHECK_MAX_TIME, now_ms))?
}

/// Lists parked transactions, starting at offset `from` of the half queue.
pub(in crate::admin) fn list(parts: &BrokerParts, from: u64) -> Result<ParkedTransactions, BrokerError> {
    let (mut list, mut bytes) = (ParkedTransactions::default(), 0);
    let now_ms = parts.runtime.unix_ms();
    for queue_offset in parts.transaction.table.parked_from(from, LISTED_MAX) {
        list.next = Some(queue_offset + 1);
        let Some(record) = parts.store.message_in_queue(TRANSACTION_HALF, 0, queue_offset)? else { continue };
        let half = MessageView::parse(&record)?;
        let message = describe(&half);
        list.transactions.push(ParkedTransaction {
            id: message.id,
            topic: message.topic,
            producer_group: half.property(properties::PRODUCER_GROUP).unwrap_or_default().to_owned(),
            offset_id: half.offset_message_id().text(),
            queue_offset,
            age_ms: now_ms - start_time_ms(&half),
        });
        bytes += record.len();
        if bytes >= LISTED_BYTES_MAX {
            break;
        }
    }
    Ok(list)
}
