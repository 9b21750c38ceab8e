//! The thread that applies pending metadata changes, and saves each table at its flush interval.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runtime::{AlignedTimer, NextStep, Work};

use super::{EffectTargets, StateFilesInner};

const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct StateFileWriter {
    pub(super) inner: Arc<StateFilesInner>,
    pub(super) effects: EffectTargets,
    pub(super) due: Vec<SaveSchedule>,
    pub(super) aligned_timer: AlignedTimer,
}

pub(super) struct SaveSchedule {
    pub(super) name: &'static str,
    pub(super) interval: Duration,
    pub(super) at: Instant,
}

impl Work for StateFileWriter {
    fn step(&mut self, now: Instant) -> NextStep {
        self.inner.apply_pending(&self.effects);
        for due in self.due.iter_mut().filter(|due| due.at <= now) {
            due.at = self.aligned_timer.deadline_after(now, due.interval);
            if let Err(error) = self.inner.save(due.name) {
                tracing::error!(file = due.name, %error, "failed to write a metadata file; will retry");
                due.at = now + due.interval.min(RETRY_DELAY);
            }
        }
        self.due.iter().map(|due| due.at).min().map_or(NextStep::OnWake, NextStep::At)
    }
}
