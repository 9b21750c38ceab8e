//! How far a unit test has advanced the clock of a [`TestBroker`](crate::TestBroker).
//!
//! Invariant: only `TestBroker` creates an adjustable advance. In every other broker it is zero.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::{RwLock, RwLockReadGuard};
use runtime::{Clock, Runtime, SystemClock};

/// The offset of the message clock (for store times, delays and timers) from the machine's clock. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClockAdvance(Option<Arc<AdvancedClock>>);

/// The machine's clocks, with the wall clock ahead. Leases and timeouts use the monotonic one, which never jumps.
#[derive(Debug)]
struct AdvancedClock {
    ms: AtomicI64,
    jump_lock: RwLock<()>,
}

impl ClockAdvance {
    pub(crate) fn starting_at(ms: i64) -> Self {
        Self(Some(Arc::new(AdvancedClock { ms: AtomicI64::new(ms), jump_lock: RwLock::new(()) })))
    }

    pub(crate) fn wrap_runtime(&self, machine: &Runtime) -> Runtime {
        self.0.clone().map_or_else(|| machine.clone(), |clock| Runtime::with_clock(clock))
    }

    pub(crate) fn is_test_clock(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn ms(&self) -> i64 {
        self.0.as_ref().map_or(0, |clock| clock.ms.load(SeqCst))
    }

    pub(crate) fn duration(&self) -> Duration {
        Duration::from_millis(self.ms().unsigned_abs())
    }

    /// The clock cannot jump while the returned guard is held.
    pub(crate) fn block_jumps(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.0.as_ref().map(|clock| clock.jump_lock.read())
    }

    /// Advances to `ms`. `prepare` gets the size of the jump; both run atomically with respect to
    /// [`Self::block_jumps`].
    pub(crate) fn advance_to(&self, ms: i64, prepare: impl FnOnce(i64)) {
        let Some(clock) = &self.0 else { return };
        let _jump_guard = clock.jump_lock.write();
        if ms > self.ms() {
            prepare(ms - self.ms());
            clock.ms.store(ms, SeqCst);
        }
    }
}

impl Clock for AdvancedClock {
    fn now(&self) -> Instant {
        SystemClock.now()
    }

    fn unix_ms(&self) -> i64 {
        SystemClock.unix_ms().saturating_add(self.ms.load(SeqCst))
    }

    fn hour(&self) -> u8 {
        SystemClock.hour()
    }
}
