//! The faults and observed outages of a run, from which checkers derive excuses. Times are microseconds since the start
//! of the run.
//!
//! Invariant: a broker may lose state only in an observed outage. A fault that left the leader in place does not excuse
//! a loss; an election without a fault does.

mod lite;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::Excuse;
use super::spans::{FaultEffect, FaultSpan, spans};
use crate::history::FaultRecord;
use crate::view::{Member, Mode};

/// A second, in the unit of a history.
pub(super) const SECOND: u64 = 1_000_000;
/// A leader logs pop deliveries and acks within this time.
const POP_LOG_INTERVAL: u64 = 2 * SECOND;
/// A classic broker persists consumer offsets and pop state within this time.
pub(super) const CLASSIC_SAVE_INTERVAL: u64 = 5 * SECOND;
/// The longest that a write or a response takes without a fault.
const LATENCY_MAX: u64 = SECOND;
/// How long after a fault a replica may still be catching up, campaigning, or missing a peer's clock reading.
const RECOVERY_TIME: u64 = 10 * SECOND;
/// How long a group keeps a wrong time adopted from its majority: a second until the next clock comparison, and a
/// second for the responses.
const CLOCK_SYNC_TIME: u64 = 2 * SECOND;
/// How long after the last fault a broker needs to start, repair its log and rebuild its index.
const REINDEX_TIME: u64 = 20 * SECOND;
/// The largest clock jump that a fault causes. A drift reaches a fifth of its duration.
const JUMP_MAX: u64 = 10 * SECOND;
/// The largest undetected skew: a replica trusts its own clock within a second in either direction.
const UNDETECTED_SKEW_MAX: u64 = 2 * SECOND;

/// The faults during which a running broker may be unable to persist anything.
pub(super) const STALLS: &[FaultEffect] = &[FaultEffect::Lag, FaultEffect::SlowDisk, FaultEffect::FullDisk];
/// The faults that can keep replicas from reaching each other.
const DISCONNECTS: &[FaultEffect] =
    &[FaultEffect::Crash, FaultEffect::PowerCut, FaultEffect::Cut, FaultEffect::Lag, FaultEffect::SlowDisk];
/// The faults that restart a broker.
const RESTARTS: &[FaultEffect] = &[FaultEffect::Crash, FaultEffect::PowerCut, FaultEffect::Stop];

/// A period in which a broker name had no leader or master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The index of the broker name.
    pub name: u32,
    /// How the leader or master was lost.
    pub kind: OutageKind,
    /// When the old leader was last known to work.
    pub from: u64,
    /// When the next leader served; `u64::MAX` if none did.
    pub to: u64,
}

/// How a leader or master was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutageKind {
    /// A classic master ended without a shutdown.
    Crash,
    /// A classic master shut down.
    Restart,
    /// A leader died, or lost its majority.
    Failover,
    /// Another replica became leader faster than an election allows.
    Transfer,
}

/// The faults and outages of a run.
#[derive(Clone, Debug)]
pub struct Incidents {
    pub(super) mode: Mode,
    pub(super) spans: Vec<FaultSpan>,
    outages: Vec<Outage>,
}

impl Incidents {
    /// From the faults of a history, and the outages that its harness has observed.
    pub fn new(mode: Mode, faults: &[(u64, FaultRecord)], outages: Vec<Outage>) -> Self {
        Self { mode, spans: spans(faults), outages }
    }

    /// The faults with one of `effects` that overlap `from..=to`.
    pub(super) fn faults(
        &self,
        effects: &[FaultEffect],
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = &FaultSpan> {
        let has_effect = move |span: &&FaultSpan| span.effect.is_some_and(|effect| effects.contains(&effect));
        self.spans.iter().filter(has_effect).filter(move |span| span.overlaps(from, to))
    }

    /// Whether a fault with one of `effects` overlaps `from..=to`.
    pub(super) fn has_fault(&self, effects: &[FaultEffect], from: u64, to: u64) -> bool {
        self.faults(effects, from, to).next().is_some()
    }

    /// The time from which a slave may be missing messages of an ASYNC_MASTER that died at `crashed_at`. The slave
    /// catches up only between faults, and stops following a master that lost messages in a power cut.
    pub(super) fn slave_behind_since(&self, crashed_at: u64) -> u64 {
        let cuts = self.faults(&[FaultEffect::PowerCut], 0, crashed_at);
        let followed_until = cuts.map(|cut| cut.from).min().unwrap_or(crashed_at);
        self.quiet_period_start(&[DISCONNECTS, RESTARTS, STALLS].concat(), followed_until, RECOVERY_TIME)
    }

    /// Whether a broker name had an outage between these two times, with or without a fault.
    pub(super) fn has_outage(&self, name_index: u32, from: u64, to: u64) -> bool {
        self.outages.iter().any(|outage| outage.name == name_index && outage.from <= to && from <= outage.to)
    }

    /// The outages of a classic master, with or without a shutdown.
    pub(super) fn restarts(&self) -> impl Iterator<Item = &Outage> {
        self.outages.iter().filter(|outage| matches!(outage.kind, OutageKind::Crash | OutageKind::Restart))
    }

    /// The outages of a broker name, up to `detected_at`, that may have lost a state change that a client observed
    /// during `seen`. A classic broker persists the change within `save_interval`.
    pub(super) fn lossy_outages(
        &self,
        name_index: u32,
        seen: RangeInclusive<u64>,
        detected_at: u64,
        save_interval: u64,
    ) -> impl Iterator<Item = &Outage> {
        let unsaved = LATENCY_MAX + if self.mode.is_raft() { POP_LOG_INTERVAL } else { save_interval };
        let happened =
            self.quiet_period_start(&[FaultEffect::Cut, FaultEffect::Lag], *seen.start(), LATENCY_MAX);
        self.outages.iter().filter(move |outage| {
            outage.name == name_index
                && outage.from <= detected_at
                && happened <= outage.to
                && self.quiet_period_start(STALLS, outage.from, unsaved) <= *seen.end()
                && self.is_failure(outage)
        })
    }

    /// Whether a classic broker may have lost, by `detected_at`, the effect of a consumer request that it acknowledged
    /// at `at`.
    pub(super) fn classic_may_lose(&self, at: u64, detected_at: u64) -> bool {
        !self.mode.is_raft()
            && self.lossy_outages(0, at..=at, detected_at, CLASSIC_SAVE_INTERVAL).next().is_some()
    }

    /// The excuse, if any, for a broker's timer that started at `from` and expired at `to`, too soon by `early`.
    pub(super) fn clock_excuse(&self, from: u64, to: u64, early: u64) -> Option<Excuse> {
        if !self.mode.is_raft() {
            let mut jumps = self.faults(&[FaultEffect::Clock], from.saturating_sub(LATENCY_MAX), to);
            return Excuse::ClockFollowed.when(jumps.any(|jump| jump.nodes.contains(&0)));
        }
        let compared = self.quiet_period_start(&[DISCONNECTS, RESTARTS].concat(), from, CLOCK_SYNC_TIME);
        let jumps = || self.faults(&[FaultEffect::Clock], compared, to);
        let followed = Excuse::ClockFollowed.when(jumps().any(|jump| self.may_adopt_clock(jump)));
        followed
            .or_else(|| Excuse::ClockUnnoticed.when(early < UNDETECTED_SKEW_MAX && jumps().next().is_some()))
    }

    /// Whether a lost key index may still be incomplete at `at`. A rebuild that hits a full disk waits for the next
    /// start.
    pub(crate) fn may_rebuild_index(&self, at: u64) -> bool {
        let since = self.quiet_period_start(&[DISCONNECTS, RESTARTS, STALLS].concat(), at, REINDEX_TIME);
        let mut lossy_outages =
            self.spans.iter().filter(|span| span.nemesis.starts_with(FaultRecord::QUEUE_FILES_LOST));
        lossy_outages.any(|loss| {
            loss.from <= at && (since <= loss.to || self.has_fault(&[FaultEffect::FullDisk], loss.from, at))
        })
    }

    /// Whether store times may be out of order around a message sent in `from..=to`. A search by time is off by at most
    /// the clock error, and the errors of successive jumps add up.
    pub(crate) fn may_disorder_times(&self, from: u64, to: u64, detected_at: u64) -> bool {
        let jumps = || self.faults(&[FaultEffect::Clock], 0, detected_at);
        let error: u64 = jumps().map(|jump| JUMP_MAX.max((jump.to.min(detected_at) - jump.from) / 5)).sum();
        let since = self.quiet_period_start(
            &[DISCONNECTS, RESTARTS].concat(),
            from.saturating_sub(error),
            RECOVERY_TIME + CLOCK_SYNC_TIME,
        );
        jumps().any(|jump| jump.overlaps(since, to + error + LATENCY_MAX))
    }

    /// Whether a group may adopt the wrong clock of `jump`: either a majority is wrong, or a restarting replica sees
    /// only two clocks.
    fn may_adopt_clock(&self, jump: &FaultSpan) -> bool {
        let since = jump.from.saturating_sub(RECOVERY_TIME);
        let wrong: BTreeSet<&Member> =
            self.faults(&[FaultEffect::Clock], since, jump.to).flat_map(|jump| &jump.nodes).collect();
        let started: BTreeSet<&Member> =
            self.faults(RESTARTS, since, jump.to).flat_map(|restart| &restart.nodes).collect();
        let is_clock_missing = started.len() > 1
            || self.has_fault(&[FaultEffect::Cut, FaultEffect::Lag, FaultEffect::SlowDisk], since, jump.to);
        2 * wrong.len() > self.mode.replicas() as usize || (!started.is_empty() && is_clock_missing)
    }

    /// Whether a single-machine crash is known to have hit the master or leader of the first broker name. In a Raft
    /// group, a failover must start with the crash and end before it heals, with no other fault nearby.
    pub(super) fn has_hit_leader(&self, crash: &FaultSpan) -> bool {
        if self.mode.replicas() == 1 {
            return true;
        }
        if !self.mode.is_raft() {
            return crash.nodes == [0];
        }
        self.outages.iter().any(|outage| {
            let since = outage.from.saturating_sub(RECOVERY_TIME);
            (outage.name, outage.kind) == (0, OutageKind::Failover)
                && (crash.from.saturating_sub(LATENCY_MAX)..=crash.from).contains(&outage.from)
                && (crash.from..crash.to).contains(&outage.to)
                && self.spans.iter().all(|span| span == crash || !span.overlaps(since, outage.to))
        })
    }

    /// Whether an outage may lose state. A shutdown or a transfer persists everything, unless a fault disturbs it.
    fn is_failure(&self, outage: &Outage) -> bool {
        let has_fault = |effects, quiet_period_start| {
            self.has_fault(effects, outage.from.saturating_sub(quiet_period_start), outage.to)
        };
        match outage.kind {
            OutageKind::Crash | OutageKind::Failover => true,
            OutageKind::Restart => has_fault(STALLS, LATENCY_MAX),
            OutageKind::Transfer => has_fault(STALLS, RECOVERY_TIME) || has_fault(DISCONNECTS, RECOVERY_TIME),
        }
    }

    /// The start of the last period of `length` before `at` that had no fault with these effects.
    fn quiet_period_start(&self, effects: &[FaultEffect], at: u64, length: u64) -> u64 {
        let from = at.saturating_sub(length);
        let started =
            self.faults(effects, from, at).map(|span| span.from).filter(|started| *started < at).min();
        started.map_or(from, |started| self.quiet_period_start(effects, started, length))
    }
}

#[cfg(test)]
impl Incidents {
    pub(crate) fn none(mode: Mode) -> Self {
        Self::new(mode, &[], Vec::new())
    }

    pub(super) fn with_outage(mut self, kind: OutageKind, from: u64, to: u64) -> Self {
        self.outages.push(Outage { name: 0, kind, from, to });
        self
    }

    pub(crate) fn with_fault(mut self, nemesis: &str, nodes: &[Member], from: u64, to: u64) -> Self {
        use crate::history::FaultPhase::{Healed, Installed};
        let record = |phase| FaultRecord {
            id: 0,
            nemesis: nemesis.into(),
            phase,
            nodes: nodes.into(),
            what: String::new(),
        };
        self.spans.extend(spans(&[(from, record(Installed)), (to, record(Healed))]));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::OutageKind::{Crash, Failover, Restart, Transfer};
    use super::*;

    /// An outage from second 50 to second 52.
    fn outage(mode: Mode, kind: OutageKind) -> Incidents {
        Incidents::none(mode).with_outage(kind, 50 * SECOND, 52 * SECOND)
    }

    /// The first and the last second whose requests may be lost.
    fn lost_range(incidents: &Incidents) -> Option<(u64, u64)> {
        let is_lost = |at: &u64| {
            incidents.lossy_outages(0, at * SECOND..=at * SECOND, u64::MAX, CLASSIC_SAVE_INTERVAL).count() > 0
        };
        (0..100).find(is_lost).zip((0..100).rfind(is_lost))
    }

    #[test]
    fn only_a_failure_loses_the_last_seconds_and_only_those_of_its_broker_name() {
        assert_eq!(lost_range(&outage(Mode::Raft, Failover)), Some((47, 53)));
        assert_eq!(lost_range(&outage(Mode::SingleSync, Crash)), Some((44, 53)));
        assert_eq!(lost_range(&outage(Mode::Raft, Transfer)), None);
        assert_eq!(lost_range(&outage(Mode::SingleSync, Restart)), None);
        let losses = |name_index, detected_at| {
            outage(Mode::Raft, Failover)
                .lossy_outages(name_index, 0..=u64::MAX, detected_at * SECOND, 0)
                .count()
        };
        assert_eq!([losses(0, 50), losses(0, 49), losses(1, 50)], [1, 0, 0]);
    }

    #[test]
    fn a_stall_before_an_outage_widens_the_loss_window() {
        let after = |kind, nemesis, to| {
            lost_range(&outage(Mode::Raft, kind).with_fault(nemesis, &[0], 30 * SECOND, to * SECOND))
        };
        assert_eq!(after(Failover, "HangingDisk(Leader)", 47), Some((27, 53)));
        assert_eq!(after(Failover, "HangingDisk(Leader)", 46), Some((47, 53)));
        assert_eq!(after(Failover, "Kill(Any)", 60), Some((47, 53)));
        assert_eq!(after(Failover, "Pause(Leader)", 60), Some((27, 61)));
        assert_eq!(after(Transfer, "Partition", 40), Some((47, 53)));
        assert_eq!([after(Transfer, "Partition", 39), after(Transfer, "Kill(NameServer)", 60)], [None; 2]);
    }

    #[test]
    fn a_group_does_not_follow_the_jump_of_one_clock() {
        let jump = |mode, nodes: &[Member]| {
            Incidents::none(mode).with_fault(FaultRecord::CLOCK_JUMP, nodes, 0, SECOND)
        };
        let excuse = |incidents: Incidents, early| incidents.clock_excuse(0, SECOND, early);
        assert_eq!(excuse(jump(Mode::Raft, &[0]), 2 * SECOND - 1), Some(Excuse::ClockUnnoticed));
        assert_eq!(excuse(jump(Mode::Raft, &[0]), 2 * SECOND), None);
        assert_eq!(excuse(jump(Mode::SyncMaster, &[1]), 1), None);
        assert_eq!(excuse(jump(Mode::Raft, &[0]).with_fault("Kill(Any)", &[1], 0, 1), 2 * SECOND), None);
        let restart = jump(Mode::Raft, &[0]).with_fault("Kill(All)", &[0, 1, 2], 0, 1);
        for followed in [jump(Mode::Raft, &[0, 2]), jump(Mode::SyncMaster, &[0]), restart] {
            assert_eq!(excuse(followed, 9 * SECOND), Some(Excuse::ClockFollowed));
        }
    }
}
