//! Whether this machine is healthy enough to lead: rules without I/O.
//!
//! Always true: a machine must be well for a while before it counts as well again, and it takes much more to lose the lead than
//! not to receive it. So the lead does not move back and forth between machines that are all busy.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::Obstacle;

/// How often the machine is examined while it is in use, or shows a symptom.
pub const EXAMINATION_PERIOD: Duration = Duration::from_millis(100);

/// How long a part of the log may be unreadable: the repair from another replica usually takes less.
const REPAIRED_WITHIN: Duration = Duration::from_secs(1);

/// An examination that is late by less is due to other work on the machine.
const STALL_MIN: Duration = Duration::from_millis(60);
/// The time over which stalls are added up.
const STALLS_WITHIN: Duration = Duration::from_secs(10);
/// A leader that was stalled for so long in that time gives the lead away.
const STALLED_MAX: Duration = Duration::from_secs(4);
/// A machine that was stalled for so long does not receive it.
const STALLED_WELL: Duration = Duration::from_secs(1);

/// A leader whose disk has hung or been slow for so long gives the lead away.
const DISK_SLOW_MAX: Duration = Duration::from_millis(600);
/// A machine does not receive the lead when its disk was slow for so long, or any of its syncs has taken so long. So followers that share
/// the leader's disk refuse before the leader asks, whatever is usual for them.
const DISK_SLOW_WELL: Duration = Duration::from_millis(300);
/// How long it does not receive the lead after that.
const DISK_DOUBTED_FOR: Duration = Duration::from_secs(5);
/// The log reports a slow sync for so long after its end.
const SYNC_REPORTED_FOR: Duration = Duration::from_secs(1);

/// What one examination sees.
#[derive(Clone, Copy, Debug, Default)]
pub struct Symptoms {
    /// Whether a part of the log cannot be read.
    pub is_unreadable: bool,
    /// How long the present sync has taken so far.
    pub sync_runs_for: Duration,
    /// How long the latest slow syncs took together. A write that hangs counts as one.
    pub slow_for: Duration,
}

/// The result of an examination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Finding {
    /// Why this replica should not go on leading.
    pub obstacle: Option<Obstacle>,
    /// Why it should not receive the leadership.
    pub doubt: Option<Obstacle>,
    /// Whether its followers may elect another leader because of its disk, before that is an obstacle.
    pub is_disk_suspect: bool,
}

/// The health of this machine, from regular examinations.
#[derive(Debug)]
pub struct MachineHealth {
    unreadable_since: Option<Instant>,
    examined: Instant,
    /// The end of each stall, and its length.
    stalls: VecDeque<(Instant, Duration)>,
    /// How much later than the leader a follower may begin to sync the same entries.
    syncs_apart: Duration,
    disk_doubted_until: Instant,
}

impl MachineHealth {
    /// `syncs_apart` is the flush interval with ASYNC_FLUSH, and otherwise zero.
    pub fn new(now: Instant, syncs_apart: Duration) -> Self {
        let stalls = VecDeque::new();
        Self { unreadable_since: None, examined: now, stalls, syncs_apart, disk_doubted_until: now }
    }

    /// Judges the machine.
    pub fn examine(&mut self, symptoms: Symptoms, now: Instant) -> Finding {
        let Symptoms { is_unreadable, sync_runs_for, slow_for } = symptoms;
        let unreadable_since = is_unreadable.then(|| self.unreadable_since.unwrap_or(now));
        self.unreadable_since = unreadable_since;
        let stalled = self.stalled(now);
        // A sync seems slow when the whole process stood still meanwhile.
        let meanwhile = self.stalls.iter().filter(|(ended, _)| now < *ended + slow_for + SYNC_REPORTED_FOR);
        let disk_slow_for = slow_for.saturating_sub(meanwhile.map(|(_, late)| *late).sum());
        if slow_for.max(sync_runs_for) >= DISK_SLOW_WELL {
            self.disk_doubted_until = now + DISK_DOUBTED_FOR;
        }
        let obstacle = if unreadable_since.is_some_and(|since| now >= since + REPAIRED_WITHIN) {
            Some(Obstacle::UnreadableLog)
        } else if disk_slow_for >= DISK_SLOW_MAX + self.syncs_apart {
            Some(Obstacle::SlowDisk)
        } else {
            (stalled >= STALLED_MAX).then_some(Obstacle::Stalls)
        };
        let doubt = obstacle
            .or_else(|| (stalled >= STALLED_WELL).then_some(Obstacle::Stalls))
            .or_else(|| (now < self.disk_doubted_until).then_some(Obstacle::SlowDisk));
        Finding { obstacle, doubt, is_disk_suspect: disk_slow_for >= DISK_SLOW_WELL }
    }

    /// The next examination was due at this time, so a longer pause before it was no stall.
    pub fn was_due(&mut self, due: Instant) {
        self.examined = self.examined.max(due.checked_sub(EXAMINATION_PERIOD).unwrap_or(due));
    }

    /// Whether the process was stalled lately. Only frequent examinations show for how long it is.
    pub fn has_stalled(&self) -> bool {
        !self.stalls.is_empty()
    }

    /// How long the process was stalled lately.
    fn stalled(&mut self, now: Instant) -> Duration {
        let late = now.saturating_duration_since(self.examined).saturating_sub(EXAMINATION_PERIOD);
        self.examined = now;
        if late >= STALL_MIN {
            self.stalls.push_back((now, late));
        }
        while self.stalls.front().is_some_and(|(ended, _)| *ended + STALLS_WITHIN <= now) {
            self.stalls.pop_front();
        }
        self.stalls.iter().map(|(_, late)| *late).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Machine {
        health: MachineHealth,
        now: Instant,
        symptoms: Symptoms,
    }

    impl Machine {
        fn new() -> Self {
            let now = Instant::now();
            Self { health: MachineHealth::new(now, Duration::ZERO), now, symptoms: Symptoms::default() }
        }

        /// Examines the machine for so long, each time so late; returns the last finding.
        fn goes_on(&mut self, seconds: u64, late: Duration) -> Finding {
            let until = self.now + Duration::from_secs(seconds);
            loop {
                self.now += EXAMINATION_PERIOD + late;
                let finding = self.health.examine(self.symptoms, self.now);
                if self.now >= until {
                    return finding;
                }
            }
        }
    }

    const WELL: Finding = Finding { obstacle: None, doubt: None, is_disk_suspect: false };
    const STALLED: Finding = Finding { doubt: Some(Obstacle::Stalls), ..WELL };
    const WAS_SLOW: Finding = Finding { doubt: Some(Obstacle::SlowDisk), ..WELL };
    const IN_TIME: Duration = Duration::ZERO;

    fn ill(obstacle: Obstacle) -> Finding {
        Finding { obstacle: Some(obstacle), doubt: Some(obstacle), ..WELL }
    }

    #[test]
    fn only_the_time_after_an_examination_was_due_is_a_stall() {
        let mut machine = Machine::new();
        let rest = Duration::from_secs(5);
        machine.health.was_due(machine.now + EXAMINATION_PERIOD + rest);
        assert_eq!((machine.goes_on(0, rest), machine.health.has_stalled()), (WELL, false));
        machine.health.was_due(machine.now + EXAMINATION_PERIOD + rest);
        assert_eq!((machine.goes_on(0, rest + STALLED_WELL), machine.health.has_stalled()), (STALLED, true));
    }

    #[test]
    fn a_part_of_the_log_may_be_unreadable_for_as_long_as_its_repair_takes() {
        let mut machine = Machine::new();
        machine.symptoms.is_unreadable = true;
        assert_eq!(machine.goes_on(1, IN_TIME), WELL);
        assert_eq!(machine.goes_on(1, IN_TIME), ill(Obstacle::UnreadableLog));
        machine.symptoms.is_unreadable = false;
        assert_eq!(machine.goes_on(1, IN_TIME), WELL);
    }

    #[test]
    fn a_disk_that_is_slow_for_a_moment_gets_no_lead_and_one_that_stays_slow_gives_it_away() {
        let mut machine = Machine::new();
        machine.symptoms.sync_runs_for = Duration::from_millis(300);
        assert_eq!(machine.goes_on(0, IN_TIME), WAS_SLOW);
        machine.symptoms.slow_for = Duration::from_millis(300);
        assert_eq!(machine.goes_on(0, IN_TIME), Finding { is_disk_suspect: true, ..WAS_SLOW });
        machine.symptoms.slow_for = Duration::from_millis(600);
        assert_eq!(machine.goes_on(0, IN_TIME), Finding { is_disk_suspect: true, ..ill(Obstacle::SlowDisk) });
        machine.symptoms = Symptoms::default();
        assert_eq!(machine.goes_on(4, IN_TIME), WAS_SLOW);
        assert_eq!(machine.goes_on(1, IN_TIME), WELL);
    }

    #[test]
    fn a_pause_of_the_process_is_no_fault_of_its_disk() {
        let mut machine = Machine::new();
        machine.symptoms.slow_for = Duration::from_millis(900);
        assert_eq!(machine.goes_on(0, Duration::from_millis(800)), WAS_SLOW);
        for _ in 0..10 {
            assert_eq!(machine.goes_on(0, IN_TIME), WAS_SLOW);
        }
    }

    #[test]
    fn a_busy_machine_keeps_the_lead_and_gets_none_and_one_that_swaps_gives_it_away() {
        let mut machine = Machine::new();
        assert_eq!(machine.goes_on(20, Duration::from_millis(50)), WELL);
        assert_eq!(machine.goes_on(20, Duration::from_millis(65)), STALLED);
        assert_eq!(machine.goes_on(20, Duration::from_millis(400)), ill(Obstacle::Stalls));
        assert_eq!(machine.goes_on(7, IN_TIME), STALLED);
        assert_eq!(machine.goes_on(4, IN_TIME), WELL);
    }
}
