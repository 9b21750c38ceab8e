//! Time, threads and random numbers: a process takes them from its machine, a simulation from its seed.
//!
//! Background code is [`Work`]: a step that does what is due and returns when it wants to be called again. In production each
//! piece of work has a thread; in a simulation all of them take turns on one thread, on simulated time, so that a run can be
//! repeated. No crate above this one may ask the system for the time, start a thread or draw a random number.

pub mod account;
mod activity;
mod clock;
mod critical;
mod histogram;
pub mod memory;
mod pool;
mod process;
mod runtime;
mod tick_grid;
mod time_zone;
mod wake;
pub mod watch;
mod work;

pub use activity::Activity;
pub use clock::{Clock, SystemClock};
pub use critical::{critical, supervised};
pub use histogram::{Histogram, HistogramSnapshot};
pub use pool::{BlockingPool, PoolFull, PoolLimits};
pub use process::{ProcessTask, SimulatedProcess, in_current_process};
pub use runtime::{Runtime, mix};
pub use tick_grid::TickGrid;
pub use time_zone::time_zone;
pub use wake::Wake;
pub use work::{NextStep, Work, Worker};
