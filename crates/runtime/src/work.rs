//! Background work as a step function, and its drivers: a thread, or a task in a simulation.
//!
//! Invariant: the steps of one worker never overlap, and none starts after [`Worker::stop`] has returned. A panic in a
//! step aborts the process (see `critical`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock::Clock;
use crate::critical::critical;
use crate::process::{SimulatedProcess, inherit_simulated_process};
use crate::wake::{Sleeper, Wake};

/// Background work, done in steps.
pub trait Work: Send + 'static {
    /// Does what is due at `now`, and returns when to run again; it may also be called early. It must not block on
    /// another worker, because a simulation runs all of them on one thread.
    fn step(&mut self, now: Instant) -> NextStep;
}

/// When a worker takes its next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// At once: there is more to do.
    Now,
    /// At this time, or when it is woken.
    At(Instant),
    /// When it is woken.
    OnWake,
    /// Never: the work is finished.
    Done,
}

/// A handle to the thread or task that runs a [`Work`]. Dropping it stops the work.
#[derive(Debug)]
pub struct Worker {
    wake: Wake,
    driver: Driver,
}

#[derive(Debug)]
enum Driver {
    Thread { is_stopping: Arc<AtomicBool>, handle: Mutex<Option<JoinHandle<()>>> },
    Task(Arc<SimulatedWork>),
}

impl Worker {
    /// Requests a step soon.
    pub fn wake(&self) {
        self.wake.wake();
    }

    /// Stops the work: waits for a running step, unless called from inside it, and drops the work.
    pub fn stop(&self) {
        match &self.driver {
            Driver::Thread { is_stopping, handle } => {
                is_stopping.store(true, Ordering::SeqCst);
                self.wake.wake();
                let handle = handle.lock().take();
                if let Some(handle) = handle
                    && handle.thread().id() != std::thread::current().id()
                {
                    // A step that panics ends the process, so the result carries no information.
                    let _ = handle.join();
                }
            }
            Driver::Task(work) => work.stop(),
        }
    }

    pub(crate) fn spawn_thread(
        name: &str,
        wake: Wake,
        clock: Arc<dyn Clock>,
        work: impl Work,
    ) -> io::Result<Self> {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let (woken, stopping, label) = (wake.clone(), is_stopping.clone(), name.to_owned());
        let run = move || {
            woken.attach(Sleeper::Thread(std::thread::current()));
            critical(&label, || drive(work, &woken, &stopping, &*clock));
        };
        let handle = std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
        Ok(Self { wake, driver: Driver::Thread { is_stopping, handle: Mutex::new(Some(handle)) } })
    }

    pub(crate) fn spawn_task(
        name: &str,
        wake: Wake,
        clock: Arc<dyn Clock>,
        delay_ms: Arc<AtomicU64>,
        work: impl Work,
    ) -> Self {
        let notify = Arc::new(Notify::new());
        wake.attach(Sleeper::Task(notify.clone()));
        let work = Arc::new(SimulatedWork {
            name: name.to_owned(),
            work: Mutex::new(Some(Box::new(work))),
            is_stopping: AtomicBool::new(false),
            delay_ms,
            notify,
        });
        // The task ends with the work, which the Worker owns.
        drop(tokio::spawn(inherit_simulated_process(work.clone().drive(wake.clone(), clock))));
        Self { wake, driver: Driver::Task(work) }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop();
    }
}

fn drive(mut work: impl Work, wake: &Wake, is_stopping: &AtomicBool, clock: &dyn Clock) {
    while !is_stopping.load(Ordering::SeqCst) {
        wake.start_step();
        // Check again: `start_step` may have cleared the wake-up from `stop`.
        if is_stopping.load(Ordering::SeqCst) {
            return;
        }
        match work.step(clock.now()) {
            NextStep::Now => {}
            NextStep::Done => return,
            NextStep::OnWake => {
                while !wake.is_woken() {
                    std::thread::park();
                }
            }
            NextStep::At(at) => {
                while !wake.is_woken()
                    && let Some(left) = at.checked_duration_since(clock.now()).filter(|left| !left.is_zero())
                {
                    std::thread::park_timeout(left);
                }
            }
        }
    }
}

/// How often a delayed step checks whether its delay is over.
const DELAY_POLL_MS: u64 = 100;

/// Waits for the step delay that a test has set, and polls for changes of that delay.
pub(crate) async fn wait_for_delay(delay_ms: &AtomicU64) {
    let mut waited_ms = 0;
    loop {
        let delay_ms = delay_ms.load(Ordering::SeqCst);
        if waited_ms >= delay_ms {
            return;
        }
        let part_ms = (delay_ms - waited_ms).min(DELAY_POLL_MS);
        tokio::time::sleep(Duration::from_millis(part_ms)).await;
        waited_ms += part_ms;
    }
}

/// Work that shares one thread with everything else in a simulation.
struct SimulatedWork {
    name: String,
    work: Mutex<Option<Box<dyn Work>>>,
    is_stopping: AtomicBool,
    /// The delay before each step; a test sets it.
    delay_ms: Arc<AtomicU64>,
    notify: Arc<Notify>,
}

impl std::fmt::Debug for SimulatedWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimulatedWork").field("name", &self.name).finish_non_exhaustive()
    }
}

impl SimulatedWork {
    async fn drive(self: Arc<Self>, wake: Wake, clock: Arc<dyn Clock>) {
        loop {
            wait_for_delay(&self.delay_ms).await;
            wake.start_step();
            match self.step(clock.now()) {
                NextStep::Now => tokio::task::yield_now().await,
                NextStep::Done => return,
                NextStep::OnWake => self.notify.notified().await,
                NextStep::At(at) => {
                    tokio::select! {
                        biased;
                        () = self.notify.notified() => {}
                        () = tokio::time::sleep_until(at.into()) => {}
                    }
                }
            }
        }
    }

    fn step(&self, now: Instant) -> NextStep {
        let mut work = self.work.lock();
        let mut step = || work.as_mut().map_or(NextStep::Done, |work| work.step(now));
        let next = if SimulatedProcess::current().is_some() { critical(&self.name, step) } else { step() };
        let is_over = next == NextStep::Done || self.is_stopping.load(Ordering::SeqCst);
        if is_over {
            *work = None;
            return NextStep::Done;
        }
        next
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        // `try_lock` fails only if `stop` is called from inside a step. Then `step` drops the work.
        let stopped = self.work.try_lock().and_then(|mut work| work.take());
        drop(stopped);
        self.notify.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::Runtime;

    /// Counts its steps and asks to be called every second.
    struct TickWork(Arc<AtomicUsize>);

    impl Work for TickWork {
        fn step(&mut self, now: Instant) -> NextStep {
            self.0.fetch_add(1, Ordering::SeqCst);
            NextStep::At(now + Duration::from_secs(1))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn simulated_work_runs_on_simulated_time_and_not_after_its_stop() {
        let runtime = Runtime::simulated(7, 0);
        let steps = Arc::new(AtomicUsize::new(0));
        let worker = runtime.spawn("ticks", &Wake::default(), TickWork(steps.clone())).unwrap();
        tokio::time::sleep(Duration::from_millis(10_500)).await;
        assert_eq!(steps.load(Ordering::SeqCst), 11);
        worker.wake();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(steps.load(Ordering::SeqCst), 12);
        worker.stop();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(steps.load(Ordering::SeqCst), 12);
    }

    #[test]
    fn a_thread_notices_every_wake() {
        struct DrainWork {
            left: Arc<AtomicUsize>,
            sender: std::sync::mpsc::Sender<()>,
        }
        impl Work for DrainWork {
            fn step(&mut self, _now: Instant) -> NextStep {
                if self.left.swap(0, Ordering::SeqCst) > 0 {
                    self.sender.send(()).unwrap();
                }
                NextStep::OnWake
            }
        }
        let (sender, receiver) = std::sync::mpsc::channel();
        let left = Arc::new(AtomicUsize::new(0));
        let wake = Wake::default();
        let worker =
            Runtime::system().spawn("adds", &wake, DrainWork { left: left.clone(), sender }).unwrap();
        for _ in 0..10_000 {
            left.fetch_add(1, Ordering::SeqCst);
            wake.wake();
            // Blocks forever if one wake is lost.
            receiver.recv().unwrap();
        }
        worker.stop();
        assert!(receiver.recv().is_err(), "the work is dropped");
    }
}
