//! The waiting messages of all features, and the unread messages, as the store sees them.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use store::{HeldBack, LocalQueues, QueuePositions, UnreadMessages, WaitingMessages};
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
    /// The furthest deletion that was held back since the mover last looked.
    held: Mutex<Option<HeldBack>>,
    asked: Notify,
}

impl Floor {
    pub(crate) fn new(features: Features, unread: Unread) -> Self {
        Self {
            features,
            unread,
            is_loaded: AtomicBool::new(false),
            held: Mutex::default(),
            asked: Notify::new(),
        }
    }

    pub(super) fn loaded(&self) {
        self.is_loaded.store(true, Ordering::Release);
    }

    /// Waits until retention is held back.
    pub(super) async fn held_back(&self) -> HeldBack {
        loop {
            if let Some(held) = self.held.lock().take() {
                return held;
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

    fn move_forward(&self, held: HeldBack) {
        let mut known = self.held.lock();
        *known = known.filter(|known| known.before > held.before).or(Some(held));
        self.asked.notify_one();
    }
}

impl UnreadMessages for Floor {
    fn first_position(&self, log: &dyn LocalQueues) -> u64 {
        if self.is_loaded.load(Ordering::Acquire) { self.unread.first_position(log) } else { 0 }
    }

    fn first_local_only(&self, log: &dyn LocalQueues) -> u64 {
        if self.is_loaded.load(Ordering::Acquire) { self.unread.first_local_only(log) } else { 0 }
    }

    fn will_delete(&self, log: &dyn LocalQueues, before: u64) {
        self.unread.will_delete(log, before);
    }
}
