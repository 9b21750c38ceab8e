//! Paces each worker's operations.
//!
//! A worker is a closed loop with one operation at a time. After a fault delays it, it does not catch up, because a
//! burst after every fault would hide how the cluster behaves at the configured rate.

use std::time::Duration;

use crate::Rng;

/// The schedule of one worker's operations.
#[derive(Clone, Debug)]
pub struct Pacer {
    interval_micros: f64,
    next_micros: f64,
    rng: Rng,
}

impl Pacer {
    /// The pacer for one of `worker_count` workers that together run `rate` operations per second.
    pub fn new(rate: u32, worker_count: u32, worker: u32, mut rng: Rng) -> Self {
        let interval_micros = 1e6 * f64::from(worker_count.max(1)) / f64::from(rate.max(1));
        let _ = rng.next_u64();
        let next_micros = interval_micros * f64::from(worker) / f64::from(worker_count.max(1));
        Self { interval_micros, next_micros, rng }
    }

    /// How long to wait for the next operation. `now` is the time since the start of the run.
    pub fn next_delay(&mut self, now: Duration) -> Duration {
        let now_micros = now.as_secs_f64() * 1e6;
        let due = self.next_micros;
        let jitter = 0.75 + f64::from(u32::try_from(self.rng.below(1_000)).unwrap_or(0)) / 2_000.0;
        self.next_micros = due.max(now_micros) + self.interval_micros * jitter;
        Duration::from_secs_f64((due - now_micros).max(0.0) / 1e6)
    }

    /// The number of workers for a rate: enough for round trips of a few milliseconds.
    pub fn worker_count(rate: u32) -> u32 {
        (rate / 100).clamp(6, 160)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_together_keep_the_rate() {
        for rate in [10, 500, 10_000] {
            let workers = Pacer::worker_count(rate);
            let mut done = 0_u32;
            for worker in 0..workers {
                let mut pacer = Pacer::new(rate, workers, worker, Rng::new(u64::from(worker)));
                let mut now = Duration::ZERO;
                loop {
                    now += pacer.next_delay(now);
                    if now >= Duration::from_secs(60) {
                        break;
                    }
                    done += 1;
                }
            }
            let expected = rate * 60;
            assert!(
                done.abs_diff(expected) <= expected / 20 + workers,
                "{done} operations instead of {expected}"
            );
        }
    }

    #[test]
    fn a_stalled_worker_does_not_burst() {
        let mut pacer = Pacer::new(100, 1, 0, Rng::new(1));
        pacer.next_delay(Duration::ZERO);
        let stalled = Duration::from_secs(30);
        assert_eq!(pacer.next_delay(stalled), Duration::ZERO);
        assert!(pacer.next_delay(stalled) >= Duration::from_millis(7));
    }
}
