//! The transactions that have had all their checks and are still undecided: their number for the doctor, and their list for
//! `mqadmin resumeCheckHalfMessage`.

use diagnostics::{Parked, ParkedTransaction, ParkedTransactions};
use protocol::message::MessageView;
use protocol::properties;
use protocol::topic::{TRANSACTION_CHECK_MAX_TIME, TRANSACTION_HALF};

use super::reader::{Reader, described};
use super::retries;
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::request::signed;
use crate::transaction::{began_ms, is_copy};

/// The most half messages that are read for one response, and their bytes.
const LISTED_MAX: usize = 256;
const LISTED_BYTES_MAX: usize = 32 << 20;

/// Their number and the latest one, if there are any.
pub(super) fn summary(parts: &BrokerParts, reader: &mut Reader<'_>, now_ms: i64) -> Option<Parked> {
    let Some((count, latest)) = parts.transaction_table.parked() else {
        return of_rocketmq(parts, reader, now_ms);
    };
    let latest = reader.read((TRANSACTION_HALF, 0, signed(latest)), |half| Parked {
        latest_ago_ms: now_ms - began_ms(half),
        ..retries::latest(half, now_ms)
    });
    Some(Parked { count: signed(count), is_undecided: true, ..latest.unwrap_or_default() })
}

/// RocketMQ ends a transaction when it parks it, so only the copy is left.
fn of_rocketmq(parts: &BrokerParts, reader: &mut Reader<'_>, now_ms: i64) -> Option<Parked> {
    let last = parts.store.max_offset(TRANSACTION_CHECK_MAX_TIME, 0).checked_sub(1)?;
    let is_of_rocketmq = reader.read((TRANSACTION_CHECK_MAX_TIME, 0, signed(last)), is_copy)?;
    is_of_rocketmq.then(|| retries::parked(parts, reader, TRANSACTION_CHECK_MAX_TIME, now_ms))?
}

/// The first ones from this offset of the half queue on.
pub(in crate::admin) fn list(parts: &BrokerParts, from: u64) -> Result<ParkedTransactions, BrokerError> {
    let (mut list, mut bytes) = (ParkedTransactions::default(), 0);
    let now_ms = parts.runtime.unix_ms();
    for queue_offset in parts.transaction_table.parked_from(from, LISTED_MAX) {
        list.next = Some(queue_offset + 1);
        let Some(record) = parts.store.message_in_queue(TRANSACTION_HALF, 0, queue_offset)? else { continue };
        let half = MessageView::parse(&record)?;
        let message = described(&half);
        list.transactions.push(ParkedTransaction {
            id: message.id,
            topic: message.topic,
            producer_group: half.property(properties::PRODUCER_GROUP).unwrap_or_default().to_owned(),
            offset_id: half.offset_message_id().text(),
            queue_offset,
            age_ms: now_ms - began_ms(&half),
        });
        bytes += record.len();
        if bytes >= LISTED_BYTES_MAX {
            break;
        }
    }
    Ok(list)
}
