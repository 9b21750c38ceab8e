//! One queue of a group: the offset that the log has committed, and the last one that the group's consumers reported.
//!
//! Always true: the offset that consumers reported last gets into the log last, even if the log refuses some of them.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// Stands for "no offset".
pub(super) const NONE: i64 = i64::MIN;

/// One queue of a group.
#[derive(Debug)]
pub(super) struct QueueOffset {
    committed: AtomicI64,
    /// The offset that consumers reported last to this leader: noted, on its way to the log, or committed.
    reported: AtomicI64,
    /// Whether `reported` is noted, and not on its way to the log yet.
    is_buffered: AtomicBool,
    /// Whether `committed` has changed since it was taken for the disk.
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

    /// Notes an offset; returns whether the queue must be added to the list of queues with a note.
    pub(super) fn buffer(&self, offset: i64) -> bool {
        let reported = self.reported.load(Ordering::Acquire);
        // Consumers repeat offsets. But a repeated older offset may replace a newer one that is on its way to the log.
        let is_known = self.committed.load(Ordering::Relaxed) == offset
            && (reported == NONE || reported == offset)
            && !self.is_buffered.load(Ordering::Acquire);
        if is_known {
            return false;
        }
        // The order matters: a thread that takes the note in between either takes this offset, or finds the queue in the list
        // again.
        self.reported.store(offset, Ordering::Release);
        !self.is_buffered.swap(true, Ordering::AcqRel)
    }

    /// The same only if there is no other offset.
    pub(super) fn buffer_if_absent(&self, offset: i64) -> bool {
        self.committed() == NONE
            && self.reported.compare_exchange(NONE, offset, Ordering::AcqRel, Ordering::Acquire).is_ok()
            && !self.is_buffered.swap(true, Ordering::AcqRel)
    }

    /// Takes the note for the log; [`NONE`] if it was dropped.
    pub(super) fn take_buffered(&self) -> i64 {
        self.is_buffered.swap(false, Ordering::AcqRel);
        self.reported.load(Ordering::Acquire)
    }

    /// Notes a refused offset again; false when consumers reported another offset since, or the note was dropped.
    pub(super) fn rebuffer(&self, offset: i64) -> bool {
        self.reported.load(Ordering::Acquire) == offset && !self.is_buffered.swap(true, Ordering::AcqRel)
    }

    /// Drops the reported offset.
    pub(super) fn clear_reported(&self) {
        self.reported.store(NONE, Ordering::Release);
    }

    /// The same including the note, because the list of queues with a note was cleared.
    pub(super) fn clear_buffered(&self) {
        self.is_buffered.store(false, Ordering::Release);
        self.clear_reported();
    }

    /// The committed offset, or [`NONE`].
    pub(super) fn committed(&self) -> i64 {
        self.committed.load(Ordering::Relaxed)
    }

    pub(super) fn commit(&self, offset: i64) {
        self.committed.store(offset, Ordering::Relaxed);
        self.is_unsaved.store(true, Ordering::Release);
    }

    /// Takes the committed offset for the disk, if it has changed since the last call.
    pub(super) fn take_unsaved(&self) -> Option<i64> {
        let is_unsaved =
            self.is_unsaved.load(Ordering::Relaxed) && self.is_unsaved.swap(false, Ordering::AcqRel);
        is_unsaved.then(|| self.committed())
    }

    /// The larger one of the committed and the reported offset, or [`NONE`].
    pub(super) fn newest(&self) -> i64 {
        self.committed().max(self.reported.load(Ordering::Relaxed))
    }
}
