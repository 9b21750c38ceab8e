//! Aligns slow periodic work to whole seconds, so that one wake-up of a thread serves all of it.

use std::time::{Duration, Instant};

use tokio::time::Sleep;

/// A timer whose deadlines fall on whole seconds since `origin`.
#[derive(Debug, Clone, Copy)]
pub struct AlignedTimer {
    origin: Instant,
}

impl AlignedTimer {
    /// A timer aligned to `origin`. A server's work shares `Runtime::aligned_timer`.
    pub fn new(origin: Instant) -> Self {
        Self { origin }
    }

    /// Returns `now + period`. For a period of whole seconds, that is rounded to the nearest aligned second.
    pub fn deadline_after(self, now: Instant, period: Duration) -> Instant {
        let end = now + period;
        if period.is_zero() || period.subsec_nanos() != 0 || now < self.origin {
            return end;
        }
        self.origin + Duration::from_secs((end - self.origin + Duration::from_millis(500)).as_secs())
    }

    /// Sleeps until [`Self::deadline_after`].
    pub fn sleep(self, period: Duration) -> Sleep {
        tokio::time::sleep_until(self.deadline_after(tokio::time::Instant::now().into_std(), period).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_seconds_end_on_the_grid_and_other_periods_keep_their_length() {
        let origin = Instant::now();
        let ms = Duration::from_millis;
        for (now, period, end) in [
            (3, 1_000, 1_000),
            (499, 1_000, 1_000),
            (500, 1_000, 2_000),
            (2_001, 5_000, 7_000),
            (3, 200, 203),
            (3, 0, 3),
        ] {
            assert_eq!(
                AlignedTimer::new(origin).deadline_after(origin + ms(now), ms(period)),
                origin + ms(end)
            );
        }
    }
}
