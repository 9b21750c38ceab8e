//! The thread that applies waiting changes, and saves each table when its period is over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runtime::{Grid, Next, Work};

use super::{Effects, Shared};

/// The delay before a failed write of a file is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// The thread that writes.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) effects: Effects,
    pub(super) due: Vec<Due>,
    pub(super) grid: Grid,
}

/// A file, and when to check it next.
pub(super) struct Due {
    pub(super) name: &'static str,
    pub(super) period: Duration,
    pub(super) at: Instant,
}

impl Work for Writer {
    fn step(&mut self, now: Instant) -> Next {
        self.shared.make_waiting(&self.effects);
        for due in self.due.iter_mut().filter(|due| due.at <= now) {
            due.at = self.grid.after(now, due.period);
            if let Err(error) = self.shared.save(due.name) {
                tracing::error!(file = due.name, %error, "failed to write a table; will retry");
                due.at = now + due.period.min(RETRY);
            }
        }
        self.due.iter().map(|due| due.at).min().map_or(Next::Woken, Next::At)
    }
}
