//! Evaluates property filters, for a consumer's read and on newly arrived messages.
//!
//! Invariant: a filter sees only verified messages, so no result for corrupt properties is cached.

use std::sync::Arc;

use super::verified::VerifiedRead;
use super::verified_queue::{QueueSlot, VerifiedQueue};
use crate::commit_log::properties_of;
use crate::consume_queue::{BITMAP_WORD_MESSAGES, ConsumeQueue, ConsumeQueueUnit};
use crate::error::StoreError;
use crate::read_request::PropertiesFilter;
use crate::state::StoreState;
use crate::state::group_commit::QueuedUnit;

/// The filter's result bitmask (first message lowest) for messages within one 64-bit word of the queue's filter bitmap,
/// cached if possible. `None` unless all are readable. `generation` must be taken from the bitmaps before reading
/// `units`, the queue's entries.
pub(super) fn evaluate_filter(
    filter: &Arc<dyn PropertiesFilter>,
    generation: u64,
    read: &mut VerifiedQueue<'_>,
    offset: u64,
    units: &[ConsumeQueueUnit],
) -> Option<u64> {
    let (queue, count, name) = (read.queue, units.len(), filter.name()?);
    let cached = queue.filter_bitmaps().lookup(name, generation, offset, count);
    if cached.is_some() || !units.iter().all(ConsumeQueueUnit::is_message) {
        return cached;
    }
    let mut matched = 0;
    for nth in 0..count {
        let Ok(QueueSlot::Message(message)) = read.message(offset + nth as u64, &units[nth..]) else {
            return None;
        };
        matched |= u64::from(filter.matches(properties_of(&message)?)) << nth;
    }
    queue.filter_bitmaps().record(name, generation, offset, count, matched);
    Some(matched)
}

impl StoreState {
    /// Runs the filters of live consumers on messages that have just arrived, as soon as these fill a word.
    pub(crate) fn evaluate_live_filters(&self, queue: &ConsumeQueue, arrived: &[QueuedUnit]) {
        let (Some(first), Some(last)) = (arrived.first(), arrived.last()) else { return };
        let words = first.offset / BITMAP_WORD_MESSAGES..(last.offset + 1) / BITMAP_WORD_MESSAGES;
        if words.is_empty() || !queue.has_filters() {
            return;
        }
        let mut read = VerifiedQueue::new(self, queue, VerifiedRead::for_consumer(self, self.now()));
        for offset in words.map(|word| word * BITMAP_WORD_MESSAGES) {
            if let Err(error) = evaluate_word(&mut read, offset) {
                // A consumer that reads these messages runs the filter again, and gets the error.
                tracing::debug!(%error, topic = %queue.topic(), offset, "failed to evaluate filters on new messages");
            }
        }
    }
}

fn evaluate_word(read: &mut VerifiedQueue<'_>, offset: u64) -> Result<(), StoreError> {
    let (filters, generation) = {
        let filter_bitmaps = read.queue.filter_bitmaps();
        (filter_bitmaps.unevaluated(offset), filter_bitmaps.generation())
    };
    if filters.is_empty() {
        return Ok(());
    }
    let mut units = Vec::new();
    read.units(offset, BITMAP_WORD_MESSAGES as usize, &mut units)?;
    if units.is_empty() {
        // The topic was deleted meanwhile.
        return Ok(());
    }
    for filter in &filters {
        evaluate_filter(filter, generation, read, offset, &units);
    }
    Ok(())
}
