//! Requests that found nothing and wait for a message: pulls by queue, and pops by group.

mod requests;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use runtime::{Activity, Runtime};

pub(crate) use requests::{HeldRequests, NewMessage};
pub(crate) use table::{HeldId, HeldTable, WakeInterest};

/// The precision of long polling.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
/// The longest pause between two checks: messages become visible to pops by the wall clock, which may be set.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the requests of closed connections are dropped.
const DISCARD_CLOSED_INTERVAL: Duration = Duration::from_secs(5);

/// Ends the waits of `held` at their deadlines, and drops the requests of closed connections, until `tasks` end. `expire` returns the
/// time until it has more to do, and `activity` gets a note when that time becomes shorter.
pub(crate) fn spawn_expiry_tasks<T: Send + Sync + 'static>(
    held: &Arc<T>,
    name: &str,
    tasks: &Tasks,
    runtime: &Runtime,
    activity: &Activity,
    expire: fn(&T, Instant) -> Option<Duration>,
    discard_closed: fn(&T),
) {
    let (task_held, runtime, activity) = (Arc::clone(held), runtime.clone(), activity.clone());
    tasks.spawn_until_stopped(format!("held {name}"), async move {
        loop {
            let now = runtime.now();
            let idle = runtime.grid().deadline_after(now, IDLE_INTERVAL) - now;
            let pause = expire(&task_held, now).map_or(idle, |due_in| due_in.max(EXPIRY_INTERVAL).min(idle));
            activity.pause(EXPIRY_INTERVAL, now + pause).await;
        }
    });
    let task_held = Arc::clone(held);
    tasks.spawn_periodic(format!("closed {name}"), DISCARD_CLOSED_INTERVAL, move || {
        discard_closed(&task_held)
    });
}
