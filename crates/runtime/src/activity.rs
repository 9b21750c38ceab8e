//! Lets a periodic loop poll frequently (at its *short period*) only while it may have work, and sleep otherwise.
//!
//! Invariant: after a [`signal`](Activity::signal) the loop runs at its short period for at least half a second. A
//! signal wakes the loop only if it is idle. Otherwise it costs one atomic load, plus one swap per period.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::wake::Wake;

/// How long the loop keeps its short period after the last signal.
const ACTIVITY_TTL: Duration = Duration::from_millis(500);

/// The loop has not yet seen the last signal. This is the initial state.
const SIGNALED: u8 = 0;
/// The loop runs at its short period, and has seen every signal.
const ACTIVE: u8 = 1;
/// The loop is idle, and the next signal wakes it.
const IDLE: u8 = 2;

/// Connects the sources of work with the one loop that does it: a [`Work`](crate::Work), or a task. Clones share their
/// state.
#[derive(Debug, Clone, Default)]
pub struct Activity(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    state: AtomicU8,
    recent_until: Mutex<Option<Instant>>,
    /// Wakes the loop if it is a `Work`; `task` does if it is an async task.
    work: Wake,
    task: Notify,
}

impl Activity {
    /// Signals that the loop may have work.
    pub fn signal(&self) {
        let Inner { state, work, task, .. } = &*self.0;
        if state.load(SeqCst) != SIGNALED && state.swap(SIGNALED, SeqCst) == IDLE {
            work.wake();
            task.notify_one();
        }
    }

    /// The [`Wake`] to spawn the loop with, if it is a [`Work`](crate::Work).
    pub fn wake(&self) -> &Wake {
        &self.0.work
    }

    /// Whether the loop must keep its short period. If not, it may idle until the next signal wakes it.
    pub fn is_recent(&self, now: Instant) -> bool {
        let mut until = self.0.recent_until.lock();
        let is_recent = until.is_some_and(|until| now < until);
        if self.0.state.swap(if is_recent { ACTIVE } else { IDLE }, SeqCst) != SIGNALED {
            return is_recent;
        }
        *until = Some(now + ACTIVITY_TTL);
        // Do not overwrite a signal that arrived since the swap.
        let _ = self.0.state.compare_exchange(IDLE, ACTIVE, SeqCst, SeqCst);
        true
    }

    /// Sleeps between the iterations of a task, and returns the deadline that it slept until. After recent activity, sleeps
    /// for `period`. Otherwise sleeps until `idle_until`; if a signal arrives first, until `period` after that signal.
    pub async fn pause(&self, period: Duration, idle_until: Instant) -> Instant {
        if !self.is_recent(tokio::time::Instant::now().into_std()) {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(idle_until.into()) => return idle_until,
                () = self.0.task.notified() => {}
            }
        }
        let due = tokio::time::Instant::now() + period;
        tokio::time::sleep_until(due).await;
        due.into_std()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_wakes_only_idle_work() {
        let (activity, started) = (Activity::default(), Instant::now());
        let is_recent = |ms| activity.is_recent(started + Duration::from_millis(ms));
        assert!(is_recent(0));
        activity.signal();
        assert!(is_recent(9_000) && is_recent(9_499), "a note counts from the step that sees it");
        assert!(!is_recent(9_500) && !activity.wake().is_woken());
        activity.signal();
        assert!(activity.wake().is_woken() && is_recent(20_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_idles_until_its_deadline_or_until_one_period_after_a_signal() {
        let (activity, started) = (Activity::default(), tokio::time::Instant::now().into_std());
        let ms = Duration::from_millis;
        let pause = async |until| (activity.pause(ms(250), started + ms(until)).await - started).as_millis();
        assert_eq!([pause(5_000).await, pause(5_000).await, pause(5_000).await], [250, 500, 5_000]);
        let signal = async {
            tokio::time::sleep(ms(1_000)).await;
            activity.signal();
        };
        assert_eq!(tokio::join!(pause(60_000), signal).0, 6_250);
        assert_eq!(pause(60_000).await, 6_500);
    }
}
