//! The handle through which all code gets its time, its threads and its random numbers.

use std::any::Any;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use crate::aligned_timer::AlignedTimer;
use crate::clock::{Clock, SimulatedClock, SystemClock};
use crate::wake::Wake;
use crate::work::{Work, Worker, wait_for_delay};

/// The whole seconds to which all servers in this process align their periodic work.
static ALIGNED_TIMER: LazyLock<AlignedTimer> = LazyLock::new(|| AlignedTimer::new(SystemClock.now()));

/// Time, threads and random numbers of one server. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Runtime {
    clock: Arc<dyn Clock>,
    simulation: Option<Arc<Simulation>>,
}

#[derive(Debug)]
struct Simulation {
    clock: Arc<SimulatedClock>,
    aligned_timer: AlignedTimer,
    random: AtomicU64,
    /// Milliseconds that each background worker waits before a call of `Work::step`.
    step_delay_ms: Arc<AtomicU64>,
}

impl Default for Runtime {
    fn default() -> Self {
        Self::system()
    }
}

impl Runtime {
    /// The system's clocks and random numbers, and a thread for each worker.
    pub fn system() -> Self {
        Self { clock: Arc::new(SystemClock), simulation: None }
    }

    /// The machine's threads with another clock, for tests that set the time.
    pub fn with_clock(clock: Arc<dyn Clock>) -> Self {
        Self { clock, simulation: None }
    }

    /// A simulation on the calling thread, which must run a single-threaded tokio runtime with paused time. The same
    /// `seed` gives the same random numbers; the wall clock starts at `unix_ms`.
    pub fn simulated(seed: u64, unix_ms: i64) -> Self {
        let clock = Arc::new(SimulatedClock::new(unix_ms));
        let (random, step_delay_ms) = (AtomicU64::new(seed), Arc::default());
        let simulation = Simulation {
            clock: clock.clone(),
            aligned_timer: AlignedTimer::new(clock.now()),
            random,
            step_delay_ms,
        };
        Self { clock, simulation: Some(Arc::new(simulation)) }
    }

    /// A copy of this runtime that reads `clock`, which should be based on [`Self::clock()`].
    pub fn with_derived_clock(&self, clock: Arc<dyn Clock>) -> Self {
        Self { clock, simulation: self.simulation.clone() }
    }

    /// Whether this is a simulation, where code must not start threads of its own.
    pub fn is_simulated(&self) -> bool {
        self.simulation.is_some()
    }

    /// The clocks.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// The monotonic time.
    pub fn now(&self) -> Instant {
        self.clock.now()
    }

    /// The timer for slow periodic work, whose deadlines fall on common whole seconds.
    pub fn aligned_timer(&self) -> AlignedTimer {
        self.simulation.as_ref().map_or_else(|| *ALIGNED_TIMER, |simulation| simulation.aligned_timer)
    }

    /// Milliseconds since 1970.
    pub fn unix_ms(&self) -> i64 {
        self.clock.unix_ms()
    }

    /// Sets the wall clock of a simulation forwards, or back with a negative number.
    pub fn set_wall_clock_forward(&self, ms: i64) {
        let simulation = self.simulation.as_ref().expect("only a simulation's clock can be set");
        simulation.clock.set_forward(ms);
    }

    /// Delays every step of a simulation's workers, to simulate a slow disk. The rest of the server continues, as in
    /// production, where workers have threads.
    pub fn delay_steps(&self, delay: Duration) {
        let simulation = self.simulation.as_ref().expect("only a simulation can be slowed down");
        let ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        simulation.step_delay_ms.store(ms, Ordering::SeqCst);
    }

    /// Whether [`Self::delay_steps`] is in effect. Disk I/O must then be left to a worker, where the delay applies.
    pub fn simulates_slow_workers(&self) -> bool {
        self.simulation.as_ref().is_some_and(|simulation| simulation.step_delay_ms.load(Ordering::SeqCst) > 0)
    }

    /// A random number. In a simulation it follows from the seed.
    pub fn random(&self) -> u64 {
        match &self.simulation {
            None => RandomState::new().build_hasher().finish(),
            Some(simulation) => split_mix(&simulation.random),
        }
    }

    /// Starts a [`Worker`] that runs the steps of `work`: on its own thread, or as a task in a simulation. `wake` wakes it.
    pub fn spawn(&self, name: &str, wake: &Wake, work: impl Work) -> io::Result<Worker> {
        let clock = self.clock.clone();
        match &self.simulation {
            None => Worker::spawn_thread(name, wake.clone(), clock, work),
            Some(simulation) => {
                let delay_ms = Arc::clone(&simulation.step_delay_ms);
                Ok(Worker::spawn_task(name, wake.clone(), clock, delay_ms, work))
            }
        }
    }
}

impl Runtime {
    /// Runs blocking work off the network threads; a simulation runs it inline. For rare work only: frequent work uses
    /// a [`BlockingPool`](crate::BlockingPool), which has limits.
    pub async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if self.is_simulated() {
            return work();
        }
        let result = spawn_blocking_erased(Box::new(|| Box::new(work()))).await;
        *result.downcast().expect("the work returns a T")
    }

    /// Like [`Self::run_blocking`], for work that syncs a file. A simulation first waits for the delay of [`Self::delay_steps`].
    pub async fn run_blocking_fsync<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if let Some(simulation) = &self.simulation {
            wait_for_delay(&simulation.step_delay_ms).await;
        }
        self.run_blocking(work).await
    }
}

/// Runs `work` in tokio's blocking pool. Without type parameters, tokio's task harness is compiled once, and not per caller.
async fn spawn_blocking_erased(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> Box<dyn Any + Send> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The tokio runtime is shutting down, and will drop this task.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Source: SplitMix64, Steele and others, "Fast splittable pseudorandom number generators", 2014.
fn split_mix(state: &AtomicU64) -> u64 {
    const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
    hash_u64(state.fetch_add(STEP, Ordering::SeqCst).wrapping_add(STEP))
}

/// Hashes 64 bits with the finalizer of SplitMix64. It must not change, because replicas compare digests that are built with it.
pub fn hash_u64(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
