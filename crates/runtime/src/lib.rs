//! Time, threads and random numbers: from the operating system in production, and from a seed in a simulation.
//!
//! Background code implements [`Work`]: a step does what is due and returns when to run again. In production each
//! worker has a thread. In a simulation all share one thread, on simulated time, so that a run is deterministic. No
//! crate that depends on this one may read the system time, start a thread or draw a random number itself.

pub mod account;
mod activity;
mod aligned_timer;
mod clock;
mod critical;
mod histogram;
pub mod memory;
mod pool;
mod process;
mod runtime;
mod time_zone;
mod wake;
pub mod watch;
mod work;

pub use activity::Activity;
pub use aligned_timer::AlignedTimer;
pub use clock::{Clock, SystemClock};
pub use critical::{abort_on_panic, critical};
pub use histogram::{Histogram, HistogramSnapshot};
pub use pool::{BlockingPool, PoolFull, PoolLimits};
pub use process::{ProcessTask, SimulatedProcess, inherit_simulated_process};
pub use runtime::{Runtime, hash_u64};
pub use time_zone::time_zone;
pub use wake::Wake;
pub use work::{NextStep, Work, Worker};
