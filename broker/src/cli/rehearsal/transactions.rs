//! Compares the open transactions before and after an import. Each half message from RocketMQ's check offset on must be open
//! here, itself or as a copy, unless the log shows how its transaction ended. RocketMQ writes such a copy at each check.

use std::collections::{HashMap, HashSet};

use import::RehearsalResult;
use protocol::message::MessageView;
use protocol::topic::{TRANSACTION_HALF, TRANSACTION_OP_HALF};
use store::TimeBoundary;

use super::compared_brokers::ComparedBrokers;
use crate::error::BrokerError;
use crate::request::unsigned;
use crate::transaction::{
    ROCKETMQ_CHECK_GROUP, ROCKETMQ_CHECK_WINDOW_MS, identity, is_rocketmq_check_copy, listed_offsets,
};

/// Half messages that this broker considers ended, until the log confirms it. A half message and RocketMQ's copies of
/// it share a key.
#[derive(Default)]
struct UnconfirmedEnds {
    keys: HashSet<String>,
    by_offset: HashMap<u64, Vec<String>>,
    by_position: HashMap<u64, String>,
}

impl UnconfirmedEnds {
    fn add(&mut self, half: &MessageView<'_>) {
        self.by_offset.entry(half.queue_offset).or_default().push(key_of(half));
        self.by_position.insert(half.physical_offset, key_of(half));
    }

    /// Removes the transactions that this record ends. RocketMQ's op messages list the stored offsets of half messages.
    fn confirm(&mut self, record: &MessageView<'_>) {
        let listed = listed_offsets(if record.topic == TRANSACTION_OP_HALF { record.body } else { &[] });
        let committed = record.committed_half_offset().and_then(|position| self.by_position.get(&position));
        for key in listed.filter_map(|offset| self.by_offset.get(&offset)).flatten().chain(committed) {
            self.keys.remove(key);
        }
    }
}

fn key_of(half: &MessageView<'_>) -> String {
    identity(half).map_or_else(
        || half.physical_offset.to_string(),
        |(key, born_ms)| format!("{key}, born at {born_ms}"),
    )
}

pub(super) fn compare(
    brokers: &ComparedBrokers<'_>,
    result: &mut RehearsalResult,
) -> Result<(), BrokerError> {
    let (store, table) = (&brokers.trireme.store, &brokers.trireme.transaction.table);
    let offset = brokers
        .rocketmq
        .offsets
        .get(&format!("{TRANSACTION_HALF}@{ROCKETMQ_CHECK_GROUP}"))
        .and_then(|queues| queues.get(&0));
    let first = brokers.first_logical_offset(TRANSACTION_HALF, 0, offset.copied().map_or(0, unsigned))?;
    let first = first.unwrap_or_else(|| store.min_offset(TRANSACTION_HALF, 0));
    let (mut unconfirmed, mut open) = (UnconfirmedEnds::default(), HashSet::new());
    // Per key: the logical offset of its first half message and, for a copy, a time before the original was stored. The
    // born time alone is not enough, because it comes from the producer's clock.
    let (mut since, mut start) = (HashMap::new(), None);
    for queue_offset in first..store.max_offset(TRANSACTION_HALF, 0) {
        let Some(record) = brokers.record(TRANSACTION_HALF, 0, queue_offset)? else { continue };
        let half = MessageView::parse(&record)?;
        start.get_or_insert(half.physical_offset);
        if table.is_undecided(queue_offset) {
            open.insert(key_of(&half));
        } else {
            unconfirmed.keys.insert(key_of(&half));
            unconfirmed.add(&half);
            since.entry(key_of(&half)).or_insert_with(|| {
                (
                    queue_offset,
                    is_rocketmq_check_copy(&half)
                        .then_some(half.born_timestamp.min(half.store_timestamp - ROCKETMQ_CHECK_WINDOW_MS)),
                )
            });
        }
    }
    unconfirmed.keys.retain(|key| !open.contains(key));
    // RocketMQ's op messages confirm everything except the latest commits and the copies of ended transactions.
    let first_op_offset = store.queue_end_at(TRANSACTION_OP_HALF, 0, start.unwrap_or(u64::MAX))?;
    for queue_offset in first_op_offset..store.max_offset(TRANSACTION_OP_HALF, 0) {
        if let Some(record) = brokers.record(TRANSACTION_OP_HALF, 0, queue_offset)? {
            unconfirmed.confirm(&MessageView::parse(&record)?);
        }
    }
    let mut from = u64::MAX;
    for (queue_offset, born_ms) in unconfirmed.keys.iter().filter_map(|key| since.get(key)) {
        let by_time = |ms: i64| store.offset_by_time(TRANSACTION_HALF, 0, ms, TimeBoundary::Lower);
        from = from.min(*queue_offset).min(born_ms.map(by_time).transpose()?.unwrap_or(u64::MAX));
    }
    // Scan the log for the remaining ones, from the position of the earliest half message that may belong to them.
    if from < u64::MAX {
        store.messages_since(
            store.queue_positions().needed_from(TRANSACTION_HALF, 0, from),
            &mut |record| {
                let Ok(message) = MessageView::parse(record) else { return };
                if message.topic == TRANSACTION_HALF && unconfirmed.keys.contains(&key_of(&message)) {
                    unconfirmed.add(&message);
                }
                unconfirmed.confirm(&message);
            },
        )?;
    }
    result.preserved.push(format!("{} open transactions", table.open_count()));
    if let Some(key) = unconfirmed.keys.iter().min() {
        result.lost.push(format!(
            "{} transactions that are open at RocketMQ would count as ended, such as that of message {key}. Let their producers \
             end them at RocketMQ",
            unconfirmed.keys.len()
        ));
    }
    Ok(())
}
