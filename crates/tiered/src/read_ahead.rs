//! Detects consumers that read a queue sequentially from the object store, and sizes their read-ahead windows.
//!
//! A consumer's window doubles whenever it had to wait. So a fast consumer soon stops waiting, and a slow one holds
//! little memory.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use crate::reader::SummaryKey;

/// The first window.
const WINDOW_BYTES_MIN: u64 = 512 << 10;
/// The most cursors. Consumers beyond them are served without read-ahead.
const CURSORS_MAX: usize = 1 << 16;

/// Where a consumer will read next.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadCursor {
    /// The log position of the segment with its last message.
    pub(crate) segment: u64,
    /// How many bytes are read ahead.
    pub(crate) window: u64,
    /// The bytes consumed since the last read-ahead.
    pub(crate) read_bytes: u64,
}

/// The cursors, by queue hash and offset, each with the time of its last use.
#[derive(Debug, Default)]
pub(crate) struct ReadCursors {
    cursors: HashMap<(u64, u64), (ReadCursor, Instant)>,
    hasher: RandomState,
    /// How many cursors have a window.
    with_window: u64,
}

impl ReadCursors {
    /// Takes the cursor of a read that continues an earlier one.
    pub(crate) fn take(&mut self, queue: &SummaryKey, offset: u64) -> Option<ReadCursor> {
        let (cursor, _) = self.cursors.remove(&(self.hasher.hash_one(queue), offset))?;
        self.with_window -= u64::from(cursor.window > 0);
        Some(cursor)
    }

    pub(crate) fn put(&mut self, queue: &SummaryKey, offset: u64, cursor: ReadCursor, now: Instant) {
        self.take(queue, offset);
        if self.cursors.len() < CURSORS_MAX {
            self.cursors.insert((self.hasher.hash_one(queue), offset), (cursor, now));
            self.with_window += u64::from(cursor.window > 0);
        }
    }

    /// The next window, in bytes, for a cursor that [`Self::take`] returned. All consumers share `budget`.
    pub(crate) fn window(&self, cursor: ReadCursor, has_waited: bool, window_max: u64, budget: u64) -> u64 {
        debug_assert!(
            self.with_window <= self.cursors.len() as u64,
            "`with_window` counts only stored cursors"
        );
        let desired = if has_waited { 2 * cursor.window } else { cursor.window };
        desired.max(WINDOW_BYTES_MIN).min(window_max).min(budget / (self.with_window + 1))
    }

    pub(crate) fn expire(&mut self, idle_timeout: Duration, now: Instant) {
        self.cursors.retain(|_, (_, used)| now < *used + idle_timeout);
        self.with_window = self.cursors.values().filter(|(cursor, _)| cursor.window > 0).count() as u64;
    }
}
