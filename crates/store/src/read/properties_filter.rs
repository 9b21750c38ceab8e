//! Runs filters that read messages' properties: for a consumer, and on messages that have just arrived.

use std::sync::Arc;

use super::property_scan::PropertyScan;
use super::request::PropertiesFilter;
use crate::commit_log::QueuedUnit;
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit, WORD_MESSAGES};
use crate::error::StoreError;
use crate::state::StoreState;

/// A filter's results for messages that were checked together: a bit for each, the first one's is the lowest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answers {
    passed: u64,
    /// Retention has removed these messages.
    gone: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Answer {
    Passed,
    Refused,
    Gone,
}

impl Answers {
    pub(crate) fn of(self, nth: usize) -> Answer {
        if self.gone >> nth & 1 == 1 {
            Answer::Gone
        } else if self.passed >> nth & 1 == 1 {
            Answer::Passed
        } else {
            Answer::Refused
        }
    }
}

impl StoreState {
    /// Runs the filter on messages that share a word of its bitmap, unless the bitmap has the results. `era` was taken before
    /// the units were read.
    pub(crate) fn ask(
        &self,
        (filter, era): (&Arc<dyn PropertiesFilter>, u64),
        queue: &ConsumeQueue,
        offset: u64,
        units: &[ConsumeQueueUnit],
        scan: &mut PropertyScan,
    ) -> Result<Answers, StoreError> {
        let count = units.len();
        let known = filter.name().and_then(|name| queue.filter_bitmaps().passed(name, era, offset, count));
        if let Some(passed) = known {
            return Ok(Answers { passed, gone: 0 });
        }
        scan.read(self, units)?;
        let mut answers = Answers { passed: 0, gone: 0 };
        for nth in 0..count {
            match scan.properties(nth) {
                Some(properties) => answers.passed |= u64::from(filter.is_wanted(properties)) << nth,
                None => answers.gone |= 1 << nth,
            }
        }
        if let Some(name) = filter.name().filter(|_| answers.gone == 0) {
            queue.filter_bitmaps().note(name, era, offset, count, answers.passed);
        }
        Ok(answers)
    }

    /// Runs the filters of live consumers on messages that have just arrived, as soon as these fill a word.
    pub(crate) fn ask_live_filters(&self, queue: &ConsumeQueue, arrived: &[QueuedUnit]) {
        let (Some(first), Some(last)) = (arrived.first(), arrived.last()) else { return };
        let words = first.offset / WORD_MESSAGES..(last.offset + 1) / WORD_MESSAGES;
        if words.is_empty() || !queue.has_filters() {
            return;
        }
        let mut scan = PropertyScan::default();
        for offset in words.map(|word| word * WORD_MESSAGES) {
            if let Err(error) = self.ask_about_word(queue, offset, &mut scan) {
                // A consumer that reads these messages runs the filter again, and gets the error.
                tracing::debug!(%error, topic = %queue.topic(), offset, "failed to evaluate filters on new messages");
            }
        }
    }

    fn ask_about_word(
        &self,
        queue: &ConsumeQueue,
        offset: u64,
        scan: &mut PropertyScan,
    ) -> Result<(), StoreError> {
        let (filters, era) = {
            let filter_bitmaps = queue.filter_bitmaps();
            (filter_bitmaps.unasked(offset), filter_bitmaps.era())
        };
        if filters.is_empty() {
            return Ok(());
        }
        let mut units = Vec::new();
        queue.units(offset, WORD_MESSAGES as usize, &mut units)?;
        if units.is_empty() {
            // The topic was deleted meanwhile.
            return Ok(());
        }
        for filter in &filters {
            self.ask((filter, era), queue, offset, &units, scan)?;
        }
        Ok(())
    }
}
