//! Long polling: requests that found no message and are *held* until one arrives. Pulls wait by queue, pops by group.

mod requests;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use runtime::{Activity, Runtime};

pub(crate) use requests::{HeldRequests, NewMessage};
pub(crate) use table::{HeldId, HeldTable, WakeInterest};

/// The shortest pause between expiry checks.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
/// The longest pause between checks. Invisible times follow the wall clock, which can jump.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the requests of closed connections are dropped.
const DISCARD_CLOSED_INTERVAL: Duration = Duration::from_secs(5);

/// Spawns tasks that time out the requests in `held` and drop those of closed connections. `expire` returns the time
/// until its next deadline, and `activity` is signalled when that deadline moves earlier.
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
            let idle = runtime.aligned_timer().deadline_after(now, IDLE_INTERVAL) - now;
            let pause = expire(&task_held, now).map_or(idle, |due_in| due_in.max(EXPIRY_INTERVAL).min(idle));
            activity.pause(EXPIRY_INTERVAL, now + pause).await;
        }
    });
    let task_held = Arc::clone(held);
    tasks.spawn_periodic(format!("closed {name}"), DISCARD_CLOSED_INTERVAL, move || {
        discard_closed(&task_held)
    });
}
