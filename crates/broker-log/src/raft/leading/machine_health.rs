//! Whether this machine is healthy enough to lead: rules without I/O.
//!
//! Always true: a machine must be well for a while before it counts as well again, and it takes much more to lose the lead than
//! not to receive it. So the lead does not move back and forth between machines that are all busy.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use disk::SyncPace;

/// How often the machine is examined while it is in use, or shows a symptom.
pub(in crate::raft) const PERIOD: Duration = Duration::from_millis(100);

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

/// Why a leader gives the lead away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ailment {
    /// The disk has no room for messages, or is short of space while those of the majority are not.
    FullDisk,
    /// The disk cannot read a part of the log, and no other replica could repair it at once.
    UnreadableLog,
    /// The wall clock differs from those of the group.
    WrongClock,
    /// The process often gets no processor or no memory, as on a machine that swaps.
    Stalls,
    /// The disk hangs, or its syncs take a hundred times as long as usual.
    SlowDisk,
    /// The first segments of the group's log are missing.
    IncompleteLog,
    /// A name server knows the broker name as that of another group.
    Refused,
}

impl Ailment {
    /// All of them, in the order of their numbers.
    pub(crate) const ALL: [Self; 7] = [
        Self::FullDisk,
        Self::UnreadableLog,
        Self::WrongClock,
        Self::Stalls,
        Self::SlowDisk,
        Self::IncompleteLog,
        Self::Refused,
    ];

    /// The word for it in logs and metrics.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::FullDisk => "full_disk",
            Self::UnreadableLog => "unreadable_log",
            Self::WrongClock => "clock_jump",
            Self::Stalls => "stalls",
            Self::SlowDisk => "slow_disk",
            Self::IncompleteLog => "incomplete_log",
            Self::Refused => "refused",
        }
    }
}

/// What one examination sees.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct Sample {
    pub(in crate::raft) now: Instant,
    /// What the comparisons with the other members have found.
    pub(in crate::raft) in_group: Option<Ailment>,
    /// Whether a part of the log cannot be read.
    pub(in crate::raft) is_unreadable: bool,
    /// How the disk works. A write that hangs counts as a slow sync.
    pub(in crate::raft) disk: SyncPace,
}

/// The result of an examination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) struct Finding {
    /// Why this replica should not go on leading.
    pub(in crate::raft) ailment: Option<Ailment>,
    /// Why its followers may elect another leader before that.
    pub(in crate::raft) suspected: Option<Ailment>,
    /// Whether it may receive the lead.
    pub(in crate::raft) is_well: bool,
}

/// The health of this machine, from regular examinations.
#[derive(Debug)]
pub(in crate::raft) struct MachineHealth {
    unreadable_since: Option<Instant>,
    examined: Instant,
    /// The end of each stall, and its length.
    stalls: VecDeque<(Instant, Duration)>,
    /// How much later than the leader a follower may begin to sync the same entries.
    syncs_apart: Duration,
    disk_doubted_until: Instant,
}

impl MachineHealth {
    pub(in crate::raft) fn new(now: Instant, syncs_apart: Duration) -> Self {
        let stalls = VecDeque::new();
        Self { unreadable_since: None, examined: now, stalls, syncs_apart, disk_doubted_until: now }
    }

    pub(in crate::raft) fn examine(&mut self, sample: Sample) -> Finding {
        let Sample { now, in_group, is_unreadable, disk } = sample;
        let unreadable_since = is_unreadable.then(|| self.unreadable_since.unwrap_or(now));
        self.unreadable_since = unreadable_since;
        let stalled = self.stalled(now);
        // A sync seems slow when the whole process stood still meanwhile.
        let meanwhile =
            self.stalls.iter().filter(|(ended, _)| now < *ended + disk.slow_for + SYNC_REPORTED_FOR);
        let disk_slow_for = disk.slow_for.saturating_sub(meanwhile.map(|(_, late)| *late).sum());
        if disk.slow_for.max(disk.runs_for) >= DISK_SLOW_WELL {
            self.disk_doubted_until = now + DISK_DOUBTED_FOR;
        }
        let ailment = if unreadable_since.is_some_and(|since| now >= since + REPAIRED_WITHIN) {
            Some(Ailment::UnreadableLog)
        } else if in_group.is_some() {
            in_group
        } else if disk_slow_for >= DISK_SLOW_MAX + self.syncs_apart {
            Some(Ailment::SlowDisk)
        } else {
            (stalled >= STALLED_MAX).then_some(Ailment::Stalls)
        };
        let is_well = ailment.is_none() && stalled < STALLED_WELL && now >= self.disk_doubted_until;
        let suspected = (disk_slow_for >= DISK_SLOW_WELL).then_some(Ailment::SlowDisk);
        Finding { ailment, suspected, is_well }
    }

    /// The next examination was due at this time, so a longer pause before it was no stall.
    pub(in crate::raft) fn was_due(&mut self, due: Instant) {
        self.examined = self.examined.max(due.checked_sub(PERIOD).unwrap_or(due));
    }

    /// Whether the process was stalled lately. Only frequent examinations show for how long it is.
    pub(in crate::raft) fn has_stalled(&self) -> bool {
        !self.stalls.is_empty()
    }

    /// How long the process was stalled lately.
    fn stalled(&mut self, now: Instant) -> Duration {
        let late = now.saturating_duration_since(self.examined).saturating_sub(PERIOD);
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
        is_unreadable: bool,
        disk: SyncPace,
    }

    impl Machine {
        fn new() -> Self {
            let now = Instant::now();
            let health = MachineHealth::new(now, Duration::ZERO);
            Self { health, now, is_unreadable: false, disk: SyncPace::default() }
        }

        /// Examines the machine for so long, each time so late; returns the last finding.
        fn goes_on(&mut self, seconds: u64, late: Duration) -> Finding {
            let until = self.now + Duration::from_secs(seconds);
            loop {
                self.now += PERIOD + late;
                let Self { now, is_unreadable, disk, .. } = *self;
                let finding = self.health.examine(Sample { now, in_group: None, is_unreadable, disk });
                if self.now >= until {
                    return finding;
                }
            }
        }
    }

    const WELL: Finding = Finding { ailment: None, suspected: None, is_well: true };
    const PASSED_OVER: Finding = Finding { is_well: false, ..WELL };
    const IN_TIME: Duration = Duration::ZERO;

    fn ill(ailment: Ailment) -> Finding {
        Finding { ailment: Some(ailment), ..PASSED_OVER }
    }

    #[test]
    fn only_the_time_after_an_examination_was_due_is_a_stall() {
        let mut machine = Machine::new();
        let rest = Duration::from_secs(5);
        machine.health.was_due(machine.now + PERIOD + rest);
        assert_eq!((machine.goes_on(0, rest), machine.health.has_stalled()), (WELL, false));
        machine.health.was_due(machine.now + PERIOD + rest);
        assert_eq!(
            (machine.goes_on(0, rest + STALLED_WELL), machine.health.has_stalled()),
            (PASSED_OVER, true)
        );
    }

    #[test]
    fn a_part_of_the_log_may_be_unreadable_for_as_long_as_its_repair_takes() {
        let mut machine = Machine::new();
        machine.is_unreadable = true;
        assert_eq!(machine.goes_on(1, IN_TIME), WELL);
        assert_eq!(machine.goes_on(1, IN_TIME), ill(Ailment::UnreadableLog));
        machine.is_unreadable = false;
        assert_eq!(machine.goes_on(1, IN_TIME), WELL);
    }

    #[test]
    fn a_disk_that_is_slow_for_a_moment_gets_no_lead_and_one_that_stays_slow_gives_it_away() {
        let mut machine = Machine::new();
        machine.disk.runs_for = Duration::from_millis(300);
        assert_eq!(machine.goes_on(0, IN_TIME), PASSED_OVER);
        let suspected = Some(Ailment::SlowDisk);
        machine.disk.slow_for = Duration::from_millis(300);
        assert_eq!(machine.goes_on(0, IN_TIME), Finding { suspected, ..PASSED_OVER });
        machine.disk.slow_for = Duration::from_millis(600);
        assert_eq!(machine.goes_on(0, IN_TIME), Finding { suspected, ..ill(Ailment::SlowDisk) });
        machine.disk = SyncPace::default();
        assert_eq!(machine.goes_on(4, IN_TIME), PASSED_OVER);
        assert_eq!(machine.goes_on(1, IN_TIME), WELL);
    }

    #[test]
    fn a_pause_of_the_process_is_no_fault_of_its_disk() {
        let mut machine = Machine::new();
        machine.disk.slow_for = Duration::from_millis(900);
        assert_eq!(machine.goes_on(0, Duration::from_millis(800)), PASSED_OVER);
        for _ in 0..10 {
            assert_eq!(machine.goes_on(0, IN_TIME), PASSED_OVER);
        }
    }

    #[test]
    fn a_busy_machine_keeps_the_lead_and_gets_none_and_one_that_swaps_gives_it_away() {
        let mut machine = Machine::new();
        assert_eq!(machine.goes_on(20, Duration::from_millis(50)), WELL);
        assert_eq!(machine.goes_on(20, Duration::from_millis(65)), PASSED_OVER);
        assert_eq!(machine.goes_on(20, Duration::from_millis(400)), ill(Ailment::Stalls));
        assert_eq!(machine.goes_on(7, IN_TIME), PASSED_OVER);
        assert_eq!(machine.goes_on(4, IN_TIME), WELL);
    }
}
