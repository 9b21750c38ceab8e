//! Lets a loop run at its short period only while it may have something to do.
//!
//! Always true: after a [`note`](Activity::note) the loop runs at its short period for at least half a second. A note wakes the loop only
//! if it rests. Otherwise it costs one atomic load, and one exchange for each period.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::wake::Wake;

/// How long the loop keeps its short period after the last note.
const RECENT_FOR: Duration = Duration::from_millis(500);

/// There is a note that the loop has not seen. A loop begins like this.
const NOTED: u8 = 0;
/// The loop runs at its short period, and has seen every note.
const SEEN: u8 = 1;
/// The loop rests, and the next note wakes it.
const RESTING: u8 = 2;

/// Connects the sources of work with the one loop that does it: a [`Work`](crate::Work), or a task. Clones are the same one.
#[derive(Debug, Clone, Default)]
pub struct Activity(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: AtomicU8,
    recent_until: Mutex<Option<Instant>>,
    work: Wake,
    task: Notify,
}

impl Activity {
    /// Notes that the loop may have something to do.
    pub fn note(&self) {
        let Shared { state, work, task, .. } = &*self.0;
        if state.load(SeqCst) != NOTED && state.swap(NOTED, SeqCst) == RESTING {
            work.wake();
            task.notify_one();
        }
    }

    /// What a loop that is a [`Work`](crate::Work) must be spawned with.
    pub fn wake(&self) -> &Wake {
        &self.0.work
    }

    /// Whether the loop has to keep its short period. If not, it may rest: the next note wakes it.
    pub fn is_recent(&self, now: Instant) -> bool {
        let mut until = self.0.recent_until.lock();
        let is_recent = until.is_some_and(|until| now < until);
        if self.0.state.swap(if is_recent { SEEN } else { RESTING }, SeqCst) != NOTED {
            return is_recent;
        }
        *until = Some(now + RECENT_FOR);
        // A note since the exchange stays.
        let _ = self.0.state.compare_exchange(RESTING, SEEN, SeqCst, SeqCst);
        true
    }

    /// The pause of a loop that is a task: one period after recent activity. Otherwise it ends at `rest_until`, or one period after a
    /// note that comes first. Returns when it was due to end.
    pub async fn pause(&self, period: Duration, rest_until: Instant) -> Instant {
        if !self.is_recent(tokio::time::Instant::now().into_std()) {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(rest_until.into()) => return rest_until,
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
    fn a_note_wakes_work_that_rests_and_no_other() {
        let (activity, began) = (Activity::default(), Instant::now());
        let is_recent = |ms| activity.is_recent(began + Duration::from_millis(ms));
        assert!(is_recent(0));
        activity.note();
        assert!(is_recent(9_000) && is_recent(9_499), "a note counts from the step that sees it");
        assert!(!is_recent(9_500) && !activity.wake().is_woken());
        activity.note();
        assert!(activity.wake().is_woken() && is_recent(20_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_rests_until_its_time_or_until_one_period_after_a_note() {
        let (activity, began) = (Activity::default(), tokio::time::Instant::now().into_std());
        let ms = Duration::from_millis;
        let pause = async |until| (activity.pause(ms(250), began + ms(until)).await - began).as_millis();
        assert_eq!([pause(5_000).await, pause(5_000).await, pause(5_000).await], [250, 500, 5_000]);
        let note = async {
            tokio::time::sleep(ms(1_000)).await;
            activity.note();
        };
        assert_eq!(tokio::join!(pause(60_000), note).0, 6_250);
        assert_eq!(pause(60_000).await, 6_500);
    }
}
