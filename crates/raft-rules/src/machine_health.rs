//! Decides whether this machine is healthy enough to lead. No I/O.
//!
//! The rules have hysteresis: a machine must stay healthy for a while to count as recovered, and the threshold for
//! giving up leadership is well above that for declining it. So leadership does not flap between machines that are all
//! busy.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::LeaderObstacle;

/// The interval of health checks while the broker is busy, stalls (its process gets no CPU), or its fsyncs are slow.
pub const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a part of the log may be unreadable: a repair from another replica usually takes less.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(1);

/// A check that is late by less than this is scheduling noise, not a stall.
const STALL_MIN: Duration = Duration::from_millis(60);
/// The window over which stalls are summed.
const STALL_WINDOW: Duration = Duration::from_secs(10);
/// A leader stalled for this long within the window transfers leadership.
const STALLED_STEP_DOWN_THRESHOLD: Duration = Duration::from_secs(4);
/// A machine stalled for this long within the window declines leadership.
const STALLED_SUSPECT_THRESHOLD: Duration = Duration::from_secs(1);

/// A leader whose disk has hung or been slow for this long transfers leadership.
const SLOW_DISK_STEP_DOWN_THRESHOLD: Duration = Duration::from_millis(600);
/// A machine declines leadership if one sync, or a run of slow ones, took this long. So followers that share the leader's disk
/// decline before the leader tries a transfer, whatever their usual latency.
const SLOW_DISK_SUSPECT_THRESHOLD: Duration = Duration::from_millis(300);
/// How long a machine declines leadership after its disk was slow.
const SLOW_DISK_COOLDOWN: Duration = Duration::from_secs(5);
/// How long `HealthSample::slow_sync_time` includes a sync after it has ended.
const SLOW_SYNC_REPORT_TTL: Duration = Duration::from_secs(1);

/// The measurements of one health check.
#[derive(Clone, Copy, Debug, Default)]
pub struct HealthSample {
    /// Whether a part of the log cannot be read.
    pub is_unreadable: bool,
    /// How long the sync in progress has taken so far.
    pub current_sync_time: Duration,
    /// How long the latest slow syncs took together. A write that hangs counts as one.
    pub slow_sync_time: Duration,
}

/// The result of a health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthAssessment {
    /// Why this replica should stop leading.
    pub obstacle: Option<LeaderObstacle>,
    /// Why this replica should not receive the leadership.
    pub successor_obstacle: Option<LeaderObstacle>,
    /// Whether the disk is slow enough for the followers to elect another leader, even before `obstacle` is set.
    pub is_disk_suspect: bool,
}

/// The health of this machine, from periodic checks.
#[derive(Debug)]
pub struct MachineHealth {
    unreadable_since: Option<Instant>,
    last_check: Instant,
    /// The end of each stall, and its length.
    stalls: VecDeque<(Instant, Duration)>,
    /// How much later than the leader a follower may start to sync the same entries.
    sync_skew: Duration,
    disk_cooldown_until: Instant,
}

impl MachineHealth {
    /// `sync_skew` is the flush interval with ASYNC_FLUSH, and otherwise zero.
    pub fn new(now: Instant, sync_skew: Duration) -> Self {
        let stalls = VecDeque::new();
        Self { unreadable_since: None, last_check: now, stalls, sync_skew, disk_cooldown_until: now }
    }

    /// Assesses the machine's health from `sample` and recent history.
    pub fn check(&mut self, sample: HealthSample, now: Instant) -> HealthAssessment {
        let HealthSample { is_unreadable, current_sync_time, slow_sync_time } = sample;
        let unreadable_since = is_unreadable.then(|| self.unreadable_since.unwrap_or(now));
        self.unreadable_since = unreadable_since;
        let stalled = self.update_stalls(now);
        // Discount stalls: a sync looks slow if the whole process was paused meanwhile.
        let overlapping =
            self.stalls.iter().filter(|(ended, _)| now < *ended + slow_sync_time + SLOW_SYNC_REPORT_TTL);
        let slow_disk_time = slow_sync_time.saturating_sub(overlapping.map(|(_, late)| *late).sum());
        if slow_sync_time.max(current_sync_time) >= SLOW_DISK_SUSPECT_THRESHOLD {
            self.disk_cooldown_until = now + SLOW_DISK_COOLDOWN;
        }
        let obstacle = if unreadable_since.is_some_and(|since| now >= since + REPAIR_TIMEOUT) {
            Some(LeaderObstacle::UnreadableLog)
        } else if slow_disk_time >= SLOW_DISK_STEP_DOWN_THRESHOLD + self.sync_skew {
            Some(LeaderObstacle::SlowDisk)
        } else {
            (stalled >= STALLED_STEP_DOWN_THRESHOLD).then_some(LeaderObstacle::Stalls)
        };
        let successor_obstacle = obstacle
            .or_else(|| (stalled >= STALLED_SUSPECT_THRESHOLD).then_some(LeaderObstacle::Stalls))
            .or_else(|| (now < self.disk_cooldown_until).then_some(LeaderObstacle::SlowDisk));
        HealthAssessment {
            obstacle,
            successor_obstacle,
            is_disk_suspect: slow_disk_time >= SLOW_DISK_SUSPECT_THRESHOLD,
        }
    }

    /// Sets when the next check is due, so that a planned pause does not count as a stall.
    pub fn set_next_check(&mut self, due: Instant) {
        self.last_check = self.last_check.max(due.checked_sub(HEALTH_CHECK_INTERVAL).unwrap_or(due));
    }

    /// Whether the process stalled recently. Measuring stalls requires frequent checks.
    pub fn has_stalled(&self) -> bool {
        !self.stalls.is_empty()
    }

    /// Records a stall if this check is late, and returns the total stall time in the window.
    fn update_stalls(&mut self, now: Instant) -> Duration {
        let late = now.saturating_duration_since(self.last_check).saturating_sub(HEALTH_CHECK_INTERVAL);
        self.last_check = now;
        if late >= STALL_MIN {
            self.stalls.push_back((now, late));
        }
        while self.stalls.front().is_some_and(|(ended, _)| *ended + STALL_WINDOW <= now) {
            self.stalls.pop_front();
        }
        self.stalls.iter().map(|(_, late)| *late).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixture {
        health: MachineHealth,
        now: Instant,
        sample: HealthSample,
    }

    impl Fixture {
        fn new() -> Self {
            let now = Instant::now();
            Self { health: MachineHealth::new(now, Duration::ZERO), now, sample: HealthSample::default() }
        }

        /// Runs checks for `seconds`, each delayed by `late`; returns the last assessment.
        fn run_for(&mut self, seconds: u64, late: Duration) -> HealthAssessment {
            let until = self.now + Duration::from_secs(seconds);
            loop {
                self.now += HEALTH_CHECK_INTERVAL + late;
                let assessment = self.health.check(self.sample, self.now);
                if self.now >= until {
                    return assessment;
                }
            }
        }
    }

    const HEALTHY: HealthAssessment =
        HealthAssessment { obstacle: None, successor_obstacle: None, is_disk_suspect: false };
    const STALLED: HealthAssessment =
        HealthAssessment { successor_obstacle: Some(LeaderObstacle::Stalls), ..HEALTHY };
    const WAS_SLOW: HealthAssessment =
        HealthAssessment { successor_obstacle: Some(LeaderObstacle::SlowDisk), ..HEALTHY };
    const ON_TIME: Duration = Duration::ZERO;

    fn unhealthy(obstacle: LeaderObstacle) -> HealthAssessment {
        HealthAssessment { obstacle: Some(obstacle), successor_obstacle: Some(obstacle), ..HEALTHY }
    }

    #[test]
    fn only_the_time_after_a_check_was_due_is_a_stall() {
        let mut fixture = Fixture::new();
        let idle = Duration::from_secs(5);
        fixture.health.set_next_check(fixture.now + HEALTH_CHECK_INTERVAL + idle);
        assert_eq!((fixture.run_for(0, idle), fixture.health.has_stalled()), (HEALTHY, false));
        fixture.health.set_next_check(fixture.now + HEALTH_CHECK_INTERVAL + idle);
        assert_eq!(
            (fixture.run_for(0, idle + STALLED_SUSPECT_THRESHOLD), fixture.health.has_stalled()),
            (STALLED, true)
        );
    }

    #[test]
    fn a_part_of_the_log_may_be_unreadable_for_as_long_as_its_repair_takes() {
        let mut fixture = Fixture::new();
        fixture.sample.is_unreadable = true;
        assert_eq!(fixture.run_for(1, ON_TIME), HEALTHY);
        assert_eq!(fixture.run_for(1, ON_TIME), unhealthy(LeaderObstacle::UnreadableLog));
        fixture.sample.is_unreadable = false;
        assert_eq!(fixture.run_for(1, ON_TIME), HEALTHY);
    }

    #[test]
    fn a_briefly_slow_disk_refuses_leadership_and_one_that_stays_slow_transfers_it() {
        let mut fixture = Fixture::new();
        fixture.sample.current_sync_time = Duration::from_millis(300);
        assert_eq!(fixture.run_for(0, ON_TIME), WAS_SLOW);
        fixture.sample.slow_sync_time = Duration::from_millis(300);
        assert_eq!(fixture.run_for(0, ON_TIME), HealthAssessment { is_disk_suspect: true, ..WAS_SLOW });
        fixture.sample.slow_sync_time = Duration::from_millis(600);
        assert_eq!(
            fixture.run_for(0, ON_TIME),
            HealthAssessment { is_disk_suspect: true, ..unhealthy(LeaderObstacle::SlowDisk) }
        );
        fixture.sample = HealthSample::default();
        assert_eq!(fixture.run_for(4, ON_TIME), WAS_SLOW);
        assert_eq!(fixture.run_for(1, ON_TIME), HEALTHY);
    }

    #[test]
    fn a_pause_of_the_process_is_no_fault_of_its_disk() {
        let mut fixture = Fixture::new();
        fixture.sample.slow_sync_time = Duration::from_millis(900);
        assert_eq!(fixture.run_for(0, Duration::from_millis(800)), WAS_SLOW);
        for _ in 0..10 {
            assert_eq!(fixture.run_for(0, ON_TIME), WAS_SLOW);
        }
    }

    #[test]
    fn a_busy_machine_keeps_but_does_not_accept_leadership_and_one_that_swaps_transfers_it() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.run_for(20, Duration::from_millis(50)), HEALTHY);
        assert_eq!(fixture.run_for(20, Duration::from_millis(65)), STALLED);
        assert_eq!(fixture.run_for(20, Duration::from_millis(400)), unhealthy(LeaderObstacle::Stalls));
        assert_eq!(fixture.run_for(7, ON_TIME), STALLED);
        assert_eq!(fixture.run_for(4, ON_TIME), HEALTHY);
    }
}
