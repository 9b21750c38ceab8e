//! The waiting messages of all features, and the unread messages, as the store sees them.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use store::{LocalQueues, PinnedSegments, QueuePositions, UnreadMessages, WaitingMessages};
use tokio::sync::Notify;

use super::unread::Unread;
use crate::feature::Features;

/// The floor of one broker.
#[derive(Debug)]
pub(crate) struct Floor {
    features: Features,
    pub(crate) unread: Unread,
    /// Whether the features have their tables. Until then any message may be waiting or unread.
    is_loaded: AtomicBool,
    /// The most urgent, and then the furthest, segments that retention has found pinned since the mover last looked.
    pinned: Mutex<Option<PinnedSegments>>,
    asked: Notify,
}

impl Floor {
    pub(crate) fn new(features: Features, unread: Unread) -> Self {
        Self {
            features,
            unread,
            is_loaded: AtomicBool::new(false),
            pinned: Mutex::default(),
            asked: Notify::new(),
        }
    }

    pub(super) fn loaded(&self) {
        self.is_loaded.store(true, Ordering::Release);
    }

    /// Waits until retention finds pinned segments.
    pub(super) async fn until_pinned(&self) -> PinnedSegments {
        loop {
            if let Some(pinned) = self.pinned.lock().take() {
                return pinned;
            }
            self.asked.notified().await;
        }
    }
}

impl WaitingMessages for Floor {
    fn first_position(&self, queues: &dyn QueuePositions) -> u64 {
        if !self.is_loaded.load(Ordering::Acquire) {
            return 0;
        }
        self.features.iter().map(|feature| feature.waiting_from(queues)).min().unwrap_or(u64::MAX)
    }

    fn move_forward(&self, pinned: PinnedSegments) {
        let mut known = self.pinned.lock();
        *known = known
            .filter(|known| (known.is_short, known.before) > (pinned.is_short, pinned.before))
            .or(Some(pinned));
        self.asked.notify_one();
    }
}

impl UnreadMessages for Floor {
    fn first_position(&self, log: &dyn LocalQueues) -> u64 {
        if self.is_loaded.load(Ordering::Acquire) { self.unread.first_position(log) } else { 0 }
    }

    fn will_delete(&self, log: &dyn LocalQueues, before: u64) {
        self.unread.will_delete(log, before);
    }
}
