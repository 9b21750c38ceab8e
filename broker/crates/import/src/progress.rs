//! Shifts consumer offsets, and the progress of delay levels and timers, in queues whose offsets RocketMQ assigned
//! twice. The import moves such messages to later offsets, so without the shift some would be redelivered.

use protocol::body::{Body, ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper};
use protocol::topic;
use store::MessageStore;

use crate::dledger::u64_at;
use crate::error::ImportError;
use crate::tables::{ConfigFiles, DELAYS_FILE, OFFSETS, table};
use crate::tally::{ByQueue, QueueTally};

/// The file of the timers' progress, and the byte offset of the queue offset in it. Source: RocketMQ 5.3.3 `TimerCheckpoint`.
pub(crate) const TIMERS_FILE: &str = "timercheck";
pub(crate) const TIMER_OFFSET_AT: usize = 16;

pub(crate) fn shift(
    files: &mut ConfigFiles,
    store: &MessageStore,
    totals: &ByQueue<QueueTally>,
) -> Result<(), ImportError> {
    // Maps one of RocketMQ's queue offsets to the new store's. Returns whether it has changed.
    let shift = |topic: &str, queue_id: i32, offset: &mut i64| -> Result<bool, ImportError> {
        let id = queue_id.cast_unsigned();
        let has_moved =
            totals.get(topic).and_then(|queues| queues.get(&id)).is_some_and(|tally| tally.moved > 0);
        let (Some(queue), Ok(old)) =
            (store.find_queue(topic, id).filter(|_| has_moved), u64::try_from(*offset))
        else {
            return Ok(false);
        };
        let new = store
            .offset_shifts_near(&queue, queue.max_offset())?
            .resume_offset(old)
            .min(queue.max_offset().max(old));
        *offset = new.cast_signed();
        Ok(new != old)
    };
    if let Some(mut offsets) = table::<ConsumerOffsetSerializeWrapper>(files, OFFSETS.1) {
        let mut is_changed = false;
        for (key, queues) in &mut offsets.offset_table {
            // Leave the half topic's offset: the broker finds the first open transaction itself.
            let name =
                key.split('@').next().filter(|name| *name != topic::TRANSACTION_HALF).unwrap_or_default();
            for (queue_id, offset) in queues {
                is_changed |= shift(name, *queue_id, offset)?;
            }
        }
        files.extend(is_changed.then(|| (OFFSETS.1.to_owned(), offsets.encode().to_vec())));
    }
    if let Some(mut delays) = table::<DelayOffsetSerializeWrapper>(files, DELAYS_FILE) {
        let mut is_changed = false;
        for (level, offset) in &mut delays.offset_table {
            is_changed |= shift(topic::SCHEDULE, level.saturating_sub(1), offset)?;
        }
        files.extend(is_changed.then(|| (DELAYS_FILE.to_owned(), delays.encode().to_vec())));
    }
    if let Some(timers) = files.get_mut(TIMERS_FILE)
        && let Some(mut offset) = u64_at(timers, TIMER_OFFSET_AT).map(u64::cast_signed)
        && shift(topic::TIMER, 0, &mut offset)?
    {
        timers[TIMER_OFFSET_AT..][..8].copy_from_slice(&offset.to_be_bytes());
    }
    Ok(())
}
