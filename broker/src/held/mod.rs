//! Requests that found nothing and wait for a message: pulls by queue, and pops by group.

mod requests;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use runtime::{Activity, Runtime};

pub(crate) use requests::{HeldRequests, NewMessage};
pub(crate) use table::{HeldId, HeldTable, Wish};

/// The precision of long polling.
const EXPIRE_PERIOD: Duration = Duration::from_millis(50);
/// The longest pause between two checks: messages become visible to pops by the wall clock, which may be set.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// How often the requests of closed connections are dropped.
const CLOSED_PERIOD: Duration = Duration::from_secs(5);

/// Ends the waits of `held` at their deadlines, and drops the requests of closed connections, until `tasks` end. `expire` returns the
/// time until it has more to do, and `activity` gets a note when that time becomes shorter.
pub(crate) fn look_after<T: Send + Sync + 'static>(
    held: &Arc<T>,
    name: &str,
    (tasks, runtime): (&Tasks, &Runtime),
    activity: &Activity,
    expire: fn(&T, Instant) -> Option<Duration>,
    discard_closed: fn(&T),
) {
    let (there, runtime, activity) = (Arc::clone(held), runtime.clone(), activity.clone());
    tasks.until_stopped(format!("held {name}"), async move {
        loop {
            let now = runtime.now();
            let idle = runtime.grid().after(now, IDLE_PERIOD) - now;
            let rest = expire(&there, now).map_or(idle, |due_in| due_in.max(EXPIRE_PERIOD).min(idle));
            activity.pause(EXPIRE_PERIOD, now + rest).await;
        }
    });
    let there = Arc::clone(held);
    tasks.every(format!("closed {name}"), CLOSED_PERIOD, move || discard_closed(&there));
}
