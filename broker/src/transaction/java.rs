//! Writes what a Java broker (RocketMQ) needs to take over the store: *op messages* that list the committed half messages, and
//! its system consumer group's offsets in the half and op topics. Java never reads a Raft log, so a Raft group writes neither.

use std::sync::Arc;

use protocol::message::MessageView;
use protocol::{properties as names, topic};

use super::op_message;
use super::service::TransactionService;
use crate::log::on_appended;
use crate::metadata::consumer_offset::OffsetTable;
use crate::request::{signed, unsigned};

/// Source: RocketMQ `TransactionalMessageUtil.buildConsumerGroup`.
pub(crate) const ROCKETMQ_CHECK_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// Twice the time after which Java abandons a transaction by default: 15 checks, 30 s apart.
pub(crate) const ROCKETMQ_CHECK_WINDOW_MS: i64 = 900_000;
/// The most op messages skipped per update.
const OP_RECORDS_MAX: usize = 1_000;

/// Whether a Java broker wrote this half message as a copy of the producer's. A half message sent twice is two
/// transactions, and neither has these properties.
pub(crate) fn is_rocketmq_check_copy(half: &MessageView<'_>) -> bool {
    let markers = [names::TRANSACTION_CHECK_TIMES, names::TRANSACTION_PREPARED_QUEUE_OFFSET];
    // A half message that Trireme has moved may have inherited the markers, but has a nonzero `prepared_transaction_offset`.
    half.prepared_transaction_offset == 0 && markers.iter().any(|marker| half.property(marker).is_some())
}

/// The unique key and born time, which a half message shares with its copies. The key alone may be reused by a resend.
pub(crate) fn identity(half: &MessageView<'_>) -> Option<(String, i64)> {
    Some((half.property(names::UNIQ_KEY)?.to_owned(), half.born_timestamp))
}

/// Advances the offsets of [`ROCKETMQ_CHECK_GROUP`] past what is decided in the flushed log: a power cut must not lose a commit that an
/// offset already covers.
pub(super) fn update_offsets(transactions: &TransactionService, offsets: &OffsetTable) {
    let store = &transactions.writer.store;
    let half = transactions.table.first_open_on_disk();
    if half == 0 {
        return;
    }
    offsets.buffer(ROCKETMQ_CHECK_GROUP, topic::TRANSACTION_HALF, 0, signed(half));
    let known = offsets.get(ROCKETMQ_CHECK_GROUP, topic::TRANSACTION_OP_HALF, 0).map_or(0, unsigned);
    let mut next = known.max(store.min_offset(topic::TRANSACTION_OP_HALF, 0));
    for _ in 0..OP_RECORDS_MAX {
        let Ok(Some(record)) = store.message_in_queue(topic::TRANSACTION_OP_HALF, 0, next) else { break };
        let is_needed = MessageView::parse(&record)
            .is_ok_and(|message| op_message::listed_offsets(message.body).any(|listed| listed >= half));
        if is_needed {
            break;
        }
        next += 1;
    }
    if next != known {
        offsets.buffer(ROCKETMQ_CHECK_GROUP, topic::TRANSACTION_OP_HALF, 0, signed(next));
    }
}

/// Appends op messages that list the half messages committed since the last call.
pub(super) fn append_committed_lists(transactions: &Arc<TransactionService>, bytes_max: usize) {
    let mut committed = std::mem::take(&mut transactions.table.lock_states().commits_without_op_message)
        .into_iter()
        .peekable();
    while committed.peek().is_some() {
        let (mut body, mut listed) = (String::new(), Vec::new());
        // An offset takes at most 20 digits and a separator.
        while body.len() + 21 <= bytes_max.max(21)
            && let Some(offset) = committed.next()
        {
            op_message::append_offset(&mut body, offset);
            listed.push(offset);
        }
        let task_transactions = Arc::clone(transactions);
        let done = on_appended(move |outcome| {
            if outcome.is_err() {
                task_transactions.table.lock_states().commits_without_op_message.append(&mut listed);
            }
        });
        let fields = op_message::fields(&transactions.writer, &body);
        if let Err(error) = transactions.writer.append_message(&fields, false, done) {
            tracing::warn!(%error, "failed to record ended transactions for RocketMQ; a Java broker would check them again");
        }
    }
}
