//! Caches which messages of a queue matched a filter, so that each message is evaluated once.
//!
//! Filters are cheap, but the properties lie far apart in the log and cost a CPU cache miss per message. So live
//! consumers' filters run on arrival, while the messages are still cached. Broadcast consumers, groups with the same
//! expression, and re-reads share the results.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::read_request::PropertiesFilter;

/// Messages per bitmap word. A call must stay within one aligned word.
pub(crate) const BITMAP_WORD_MESSAGES: u64 = u64::BITS as u64;
const PAGE_WORDS: usize = 16;
const PAGE_MESSAGES: u64 = BITMAP_WORD_MESSAGES * PAGE_WORDS as u64;
/// Pages per filter: 256 KiB, for a million messages.
const PAGES_MAX: usize = 1024;
/// Cached filters per queue.
const FILTERS_MAX: usize = 4;
/// How long a filter keeps running on new messages after its last read. The consumer may return with a backlog.
const FILTER_TTL: Duration = Duration::from_secs(60 * 60);
/// A filter with a longer name (its expression) may be slow. It does not run on arrival, where it would delay
/// producers.
const EAGER_NAME_BYTES_MAX: usize = 256;

/// The filter bitmaps of one queue.
#[derive(Debug, Default)]
pub(crate) struct FilterBitmaps {
    bitmaps: Vec<FilterBitmap>,
    /// Incremented whenever existing offsets get different messages.
    generation: u64,
}

#[derive(Debug)]
struct FilterBitmap {
    filter: Arc<dyn PropertiesFilter>,
    /// When a consumer last read with it.
    used_at: Instant,
    /// In the order of the queue. Some may be missing.
    pages: VecDeque<BitmapPage>,
}

#[derive(Debug)]
struct BitmapPage {
    number: u64,
    words: [BitmapWord; PAGE_WORDS],
}

#[derive(Debug, Clone, Copy, Default)]
struct BitmapWord {
    evaluated: u64,
    matched: u64,
}

impl FilterBitmaps {
    /// Identifies the queue's current contents. A reader takes it before reading the queue, and passes it to `lookup` and
    /// `record`.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Starts or keeps caching the results of this filter, if it has a name.
    pub(crate) fn register(&mut self, filter: &Arc<dyn PropertiesFilter>, now: Instant) {
        let Some(name) = filter.name() else { return };
        if let Some(existing) = self.bitmap(name) {
            existing.used_at = now;
            return;
        }
        if self.bitmaps.len() == FILTERS_MAX
            && let Some(at) = (0..FILTERS_MAX).min_by_key(|at| self.bitmaps[*at].used_at)
        {
            self.bitmaps.swap_remove(at);
        }
        self.bitmaps.push(FilterBitmap { filter: Arc::clone(filter), used_at: now, pages: VecDeque::new() });
    }

    /// A bitmask of which of `count` messages matched, first message lowest. `None` unless all were evaluated.
    pub(crate) fn lookup(&mut self, name: &str, generation: u64, offset: u64, count: usize) -> Option<u64> {
        if generation != self.generation {
            return None;
        }
        let (word, shift) = self.bitmap(name)?.word(offset)?;
        debug_assert!(shift + count as u64 <= BITMAP_WORD_MESSAGES, "a lookup stays within one word");
        let bits = low_bits(count);
        (word.evaluated >> shift & bits == bits).then_some(word.matched >> shift & bits)
    }

    /// Caches the filter's results for `count` messages.
    pub(crate) fn record(&mut self, name: &str, generation: u64, offset: u64, count: usize, matched: u64) {
        if generation != self.generation {
            return;
        }
        let Some(bitmap) = self.bitmap(name) else { return };
        let (word, shift) = word_and_bit(offset);
        debug_assert!(shift + count as u64 <= BITMAP_WORD_MESSAGES, "the results stay within one word");
        let word = &mut bitmap.page(offset).words[word];
        word.evaluated |= low_bits(count) << shift;
        word.matched |= (matched & low_bits(count)) << shift;
    }

    /// The filters to run on a word that just became full. A filter with partial results is left out: its consumer
    /// keeps up, and evaluates the rest when it reads.
    pub(crate) fn unevaluated(&self, offset: u64) -> Vec<Arc<dyn PropertiesFilter>> {
        let is_cheap = |filter: &Arc<dyn PropertiesFilter>| {
            filter.name().is_some_and(|name| name.len() <= EAGER_NAME_BYTES_MAX)
        };
        let is_unevaluated =
            |bitmap: &&FilterBitmap| bitmap.word(offset).is_none_or(|(word, _)| word.evaluated == 0);
        let unevaluated = self.bitmaps.iter().filter(is_unevaluated).map(|bitmap| &bitmap.filter);
        unevaluated.filter(|filter| is_cheap(filter)).cloned().collect()
    }

    /// Invalidates all results, because the queue's messages change.
    pub(crate) fn clear(&mut self) {
        self.generation += 1;
        self.bitmaps.iter_mut().for_each(|bitmap| bitmap.pages = VecDeque::new());
    }

    /// Evicts filters unused for `FILTER_TTL`.
    pub(crate) fn drop_unused(&mut self, now: Instant) {
        self.bitmaps.retain(|bitmap| now.saturating_duration_since(bitmap.used_at) < FILTER_TTL);
    }

    /// Whether no filter has to run on new messages.
    pub(crate) fn is_empty(&self) -> bool {
        self.bitmaps.is_empty()
    }

    fn bitmap(&mut self, name: &str) -> Option<&mut FilterBitmap> {
        self.bitmaps.iter_mut().find(|bitmap| bitmap.filter.name() == Some(name))
    }
}

impl FilterBitmap {
    /// Where the page of this message is, or would be.
    fn find_page(&self, offset: u64) -> Result<usize, usize> {
        self.pages.binary_search_by_key(&(offset / PAGE_MESSAGES), |page| page.number)
    }

    /// The word of this message, and its bit there.
    fn word(&self, offset: u64) -> Option<(BitmapWord, u64)> {
        let (word, shift) = word_and_bit(offset);
        Some((self.pages[self.find_page(offset).ok()?].words[word], shift))
    }

    /// Gets or creates the page for `offset`. At the limit, evicts the page at the far end.
    fn page(&mut self, offset: u64) -> &mut BitmapPage {
        let mut slot = self.find_page(offset);
        if slot.is_err() && self.pages.len() == PAGES_MAX {
            let is_in_first_half = slot.is_err_and(|at| at < PAGES_MAX / 2);
            if is_in_first_half {
                self.pages.pop_back()
            } else {
                self.pages.pop_front()
            };
            slot = self.find_page(offset);
        }
        let at = slot.unwrap_or_else(|at| {
            self.pages.insert(at, BitmapPage { number: offset / PAGE_MESSAGES, words: Default::default() });
            at
        });
        &mut self.pages[at]
    }
}

/// The word of a message in its page, and its bit there.
fn word_and_bit(offset: u64) -> (usize, u64) {
    ((offset % PAGE_MESSAGES / BITMAP_WORD_MESSAGES) as usize, offset % BITMAP_WORD_MESSAGES)
}

fn low_bits(count: usize) -> u64 {
    debug_assert!((1..=BITMAP_WORD_MESSAGES as usize).contains(&count));
    u64::MAX >> (BITMAP_WORD_MESSAGES as usize - count)
}

#[cfg(test)]
#[path = "filter_bitmaps_tests.rs"]
mod tests;
