//! Ticks whenever the Raft log's thread is awake anyway: for each heartbeat, and at least eight times a second. Periodic tasks
//! run on ticks, and need no timers of their own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::watch;
use tokio::sync::Notify;

use crate::storage::vote::Vote;

#[derive(Debug)]
pub(crate) struct Ticker {
    ticks: watch::Sender<Instant>,
    /// The term and node of the last heartbeat's sender, and when it came.
    last_heartbeat: Mutex<Option<(Vote, Instant)>>,
    heartbeat_received: Notify,
    /// Whether this node follows a leader whose heartbeat has just come.
    has_recent_heartbeat: AtomicBool,
    role_changes: watch::Sender<()>,
}

impl Ticker {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            ticks: watch::Sender::new(now),
            last_heartbeat: Mutex::default(),
            heartbeat_received: Notify::new(),
            has_recent_heartbeat: AtomicBool::new(false),
            role_changes: watch::Sender::new(()),
        }
    }

    pub(crate) fn record_heartbeat(&self, leader: Vote, now: Instant) {
        *self.last_heartbeat.lock() = Some((leader, now));
        self.heartbeat_received.notify_one();
    }

    pub(crate) fn last_heartbeat(&self) -> Option<(Vote, Instant)> {
        *self.last_heartbeat.lock()
    }

    /// Waits for a heartbeat; only for the task that calls `tick`.
    pub(crate) async fn wait_for_heartbeat(&self) {
        self.heartbeat_received.notified().await;
    }

    pub(crate) fn set_recent_heartbeat(&self, has_recent_heartbeat: bool) {
        self.has_recent_heartbeat.store(has_recent_heartbeat, Ordering::Relaxed);
    }

    pub(crate) fn has_recent_heartbeat(&self) -> bool {
        self.has_recent_heartbeat.load(Ordering::Relaxed)
    }

    /// Signals a change of this node's role, its vote or the membership.
    pub(crate) fn notify_role_change(&self) {
        let _ = self.role_changes.send(());
    }

    pub(crate) fn role_changes(&self) -> watch::Receiver<()> {
        self.role_changes.subscribe()
    }

    /// Wakes the tasks that are due.
    pub(crate) fn tick(&self, now: Instant) {
        let _ = self.ticks.send(now);
    }

    pub(crate) async fn tick_after(&self, now: Instant, pause: Duration) {
        // The sender lives as long as `self`.
        drop(self.ticks.subscribe().wait_for(|tick| *tick >= now + pause).await);
    }
}
