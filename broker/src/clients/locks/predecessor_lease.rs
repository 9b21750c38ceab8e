//! Bounds when a deposed leader may have renewed locks from its memory (docs/design/replication.md#reads-at-the-leader).

use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use parking_lot::Mutex;
use runtime::{Runtime, watch};

use crate::log::Leadership;

/// The lease of the previous leader, which ends at most one lease duration after this replica's election.
#[derive(Debug)]
pub(super) struct PredecessorLease {
    duration: Duration,
    runtime: Runtime,
    /// This replica's role, and when it was first seen.
    role: Mutex<Option<(Leadership, RoleStart)>>,
}

#[derive(Debug, Clone, Copy)]
struct RoleStart {
    at: Instant,
    /// By the clock of the locks.
    unix_ms: i64,
}

impl PredecessorLease {
    /// Starts the task that records when the role changes.
    pub(super) fn start(
        duration: Duration,
        mut leadership: watch::Receiver<Leadership>,
        runtime: Runtime,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let lease = Arc::new(Self { duration, runtime, role: Mutex::default() });
        let watcher = Arc::clone(&lease);
        tasks.spawn_until_stopped("previous leader's lease", async move {
            loop {
                watcher.role_since(&leadership.borrow_and_update());
                if leadership.changed().await.is_err() {
                    return;
                }
            }
        });
        lease
    }

    /// How long the lease may still last, given this replica's current role.
    pub(super) fn remaining(&self, role: &Leadership) -> Duration {
        (self.role_since(role).at + self.duration).saturating_duration_since(self.runtime.now())
    }

    /// When the lease ends at the latest, by the clock of the locks.
    pub(super) fn end_ms(&self, role: &Leadership) -> i64 {
        self.role_since(role).unix_ms.saturating_add(self.duration.as_millis() as i64)
    }

    fn role_since(&self, role: &Leadership) -> RoleStart {
        let mut seen = self.role.lock();
        seen.take_if(|(seen, _)| seen != role);
        let now = || RoleStart { at: self.runtime.now(), unix_ms: self.runtime.unix_ms() };
        seen.get_or_insert_with(|| (role.clone(), now())).1
    }
}
