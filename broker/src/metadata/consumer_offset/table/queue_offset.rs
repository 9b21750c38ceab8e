//! A group's slot for one queue: the committed offset, and the last one that its consumers reported.
//!
//! Invariant: the offset reported last is committed last, even if the log rejects some proposals.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// Means "no offset".
pub(super) const NONE: i64 = i64::MIN;

#[derive(Debug)]
pub(super) struct QueueOffset {
    committed: AtomicI64,
    /// The offset last reported to this leader: buffered, in flight, or committed.
    reported: AtomicI64,
    /// Whether `reported` has yet to be proposed.
    is_buffered: AtomicBool,
    /// Whether `committed` has changed since the last save.
    is_unsaved: AtomicBool,
}

impl QueueOffset {
    pub(super) fn new() -> Self {
        Self {
            committed: AtomicI64::new(NONE),
            reported: AtomicI64::new(NONE),
            is_buffered: AtomicBool::new(false),
            is_unsaved: AtomicBool::new(false),
        }
    }

    /// Buffers an offset; returns whether the queue must be added to the flush list.
    pub(super) fn buffer(&self, offset: i64) -> bool {
        let reported = self.reported.load(Ordering::Acquire);
        // Skip repeats, unless the repeated offset must override a newer one in flight.
        let is_known = self.committed.load(Ordering::Relaxed) == offset
            && (reported == NONE || reported == offset)
            && !self.is_buffered.load(Ordering::Acquire);
        if is_known {
            return false;
        }
        // Store before setting the flag: a concurrent flush either takes this offset or finds the queue listed again.
        self.reported.store(offset, Ordering::Release);
        !self.is_buffered.swap(true, Ordering::AcqRel)
    }

    pub(super) fn buffer_if_absent(&self, offset: i64) -> bool {
        self.committed() == NONE
            && self.reported.compare_exchange(NONE, offset, Ordering::AcqRel, Ordering::Acquire).is_ok()
            && !self.is_buffered.swap(true, Ordering::AcqRel)
    }

    /// Takes the buffered offset; [`NONE`] if it was discarded.
    pub(super) fn take_buffered(&self) -> i64 {
        self.is_buffered.swap(false, Ordering::AcqRel);
        self.reported.load(Ordering::Acquire)
    }

    /// Buffers a rejected offset again; false if it has since been superseded or discarded.
    pub(super) fn rebuffer(&self, offset: i64) -> bool {
        self.reported.load(Ordering::Acquire) == offset && !self.is_buffered.swap(true, Ordering::AcqRel)
    }

    pub(super) fn clear_reported(&self) {
        self.reported.store(NONE, Ordering::Release);
    }

    /// Drops the reported offset and the flag, after the flush list was cleared.
    pub(super) fn clear_buffered(&self) {
        self.is_buffered.store(false, Ordering::Release);
        self.clear_reported();
    }

    pub(super) fn committed(&self) -> i64 {
        self.committed.load(Ordering::Relaxed)
    }

    pub(super) fn commit(&self, offset: i64) {
        self.committed.store(offset, Ordering::Relaxed);
        self.is_unsaved.store(true, Ordering::Release);
    }

    /// Takes the committed offset for saving, if it has changed since the last call.
    pub(super) fn take_unsaved(&self) -> Option<i64> {
        let is_unsaved =
            self.is_unsaved.load(Ordering::Relaxed) && self.is_unsaved.swap(false, Ordering::AcqRel);
        is_unsaved.then(|| self.committed())
    }

    pub(super) fn newest_offset(&self) -> i64 {
        self.committed().max(self.reported.load(Ordering::Relaxed))
    }
}
