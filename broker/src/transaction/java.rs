//! Records for a Java broker that takes over our store: lists of the committed half messages, and the offsets up to which its
//! system consumer group has read the two topics. Java never reads a Raft group's log, so a group writes none of this.

use std::sync::Arc;

use protocol::message::MessageView;
use protocol::{properties as names, topic};

use super::op_message;
use super::service::TransactionService;
use crate::log::on_appended;
use crate::metadata::consumer_offset::OffsetTable;
use crate::request::{signed, unsigned};

/// Source: RocketMQ `TransactionalMessageUtil.buildConsumerGroup`.
pub(crate) const GROUP: &str = "CID_RMQ_SYS_TRANS";
/// Twice the time after which Java abandons a transaction by default: 15 checks, 30 s apart.
pub(crate) const JAVA_CHECK_WINDOW_MS: i64 = 900_000;
/// The most op messages skipped per update.
const OP_RECORDS_MAX: usize = 1_000;

/// Whether a Java broker wrote this half message as a copy of the producer's. A half message sent twice is two
/// transactions, and neither has these properties.
pub(crate) fn is_copy(half: &MessageView<'_>) -> bool {
    let markers = [names::TRANSACTION_CHECK_TIMES, names::TRANSACTION_PREPARED_QUEUE_OFFSET];
    // A copy that `moves` wrote may have inherited them.
    half.prepared_transaction_offset == 0 && markers.iter().any(|marker| half.property(marker).is_some())
}

/// What a half message has in common with its copies. A producer may send a message again, with its key, for another transaction.
pub(crate) fn identity(half: &MessageView<'_>) -> Option<(String, i64)> {
    Some((half.property(names::UNIQ_KEY)?.to_owned(), half.born_timestamp))
}

/// Buffers the offsets before which everything is decided in the flushed log: a power cut must not lose a commit that
/// an offset already covers.
pub(super) fn update_offsets(transactions: &TransactionService, offsets: &OffsetTable) {
    let store = &transactions.writer.store;
    let half = transactions.table.first_open_on_disk();
    if half == 0 {
        return;
    }
    offsets.buffer(GROUP, topic::TRANSACTION_HALF, 0, signed(half));
    let known = offsets.get(GROUP, topic::TRANSACTION_OP_HALF, 0).map_or(0, unsigned);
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
        offsets.buffer(GROUP, topic::TRANSACTION_OP_HALF, 0, signed(next));
    }
}

/// Lists the half messages that were committed since the last list.
pub(super) fn append_committed_lists(transactions: &Arc<TransactionService>, bytes_max: usize) {
    let mut committed = std::mem::take(&mut transactions.table.lock_states().unlisted).into_iter().peekable();
    while committed.peek().is_some() {
        let (mut body, mut listed) = (String::new(), Vec::new());
        while body.len() + 21 <= bytes_max.max(21)
            && let Some(offset) = committed.next()
        {
            op_message::append_offset(&mut body, offset);
            listed.push(offset);
        }
        let task_transactions = Arc::clone(transactions);
        let done = on_appended(move |outcome| {
            if outcome.is_err() {
                task_transactions.table.lock_states().unlisted.append(&mut listed);
            }
        });
        let fields = op_message::fields(&transactions.writer, &body);
        if let Err(error) = transactions.writer.append_message(&fields, false, done) {
            tracing::warn!(%error, "failed to record ended transactions for RocketMQ; a Java broker would check them again");
        }
    }
}
