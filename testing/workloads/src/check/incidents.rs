//! What happened to the brokers of a run: the facts on which excuses rest. Times are microseconds since the run began.
//!
//! Always true: a broker forgets something only in an outage that was observed. A fault that left the leader in place is no excuse for
//! that, and an election without a fault is one.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::Excuse;
use super::spans::{Effect, Span, spans};
use crate::history::FaultNote;
use crate::view::{Member, Mode};

/// A second, in the unit of a history.
pub(super) const SECOND: u64 = 1_000_000;
/// A leader logs what consumers hold and acknowledge within this time.
const LOGGED_WITHIN: u64 = 2 * SECOND;
/// A classic broker saves offsets and pops within this time.
pub(super) const SAVED_WITHIN: u64 = 5 * SECOND;
/// What a write or a response takes at most while no fault holds it up.
const LATENCY: u64 = SECOND;
/// So long after a fault, a replica may still catch up, stand for election, or lack the clock of another.
const RECOVERS_WITHIN: u64 = 10 * SECOND;
/// A group that has followed the wrong clocks of its majority keeps their time until it has compared them again: a second until the
/// comparison, and a second for the answers.
const CLOCKS_COMPARED_WITHIN: u64 = 2 * SECOND;
/// So long after the last fault, a broker has started, repaired the log of a run, and read it into its index.
const INDEXED_WITHIN: u64 = 20 * SECOND;
/// The largest jump of a clock that a fault makes. A drift reaches a fifth of its duration.
const JUMP_MAX: u64 = 10 * SECOND;
/// A replica uses its own clock while that is less than a second ahead or behind.
const UNNOTICED: u64 = 2 * SECOND;

/// The faults during which a running broker may be unable to save anything.
pub(super) const STALLS: &[Effect] = &[Effect::Lag, Effect::SlowDisk, Effect::FullDisk];
/// The faults that can keep replicas from reaching each other.
const SEPARATIONS: &[Effect] = &[Effect::Crash, Effect::PowerCut, Effect::Cut, Effect::Lag, Effect::SlowDisk];
/// The faults after which a broker starts.
const RESTARTS: &[Effect] = &[Effect::Crash, Effect::PowerCut, Effect::Stop];

/// A time in which a broker name lost its leader or master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The number of the broker name.
    pub name: u32,
    /// How it began.
    pub kind: OutageKind,
    /// When the old one was last known to work.
    pub from: u64,
    /// When the next one served; the largest number if none did.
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
    /// Another replica led sooner than an election takes.
    Transfer,
}

/// The faults and outages of a run.
#[derive(Clone, Debug)]
pub struct Incidents {
    pub(super) mode: Mode,
    pub(super) spans: Vec<Span>,
    outages: Vec<Outage>,
}

impl Incidents {
    /// From the faults of a history, and the outages that its harness has observed.
    pub fn new(mode: Mode, faults: &[(u64, FaultNote)], outages: Vec<Outage>) -> Self {
        Self { mode, spans: spans(faults), outages }
    }

    /// The faults with one of these effects that lasted at some time between these two.
    pub(super) fn faults(&self, effects: &[Effect], from: u64, to: u64) -> impl Iterator<Item = &Span> {
        let has_effect = move |span: &&Span| span.effect.is_some_and(|effect| effects.contains(&effect));
        self.spans.iter().filter(has_effect).filter(move |span| span.overlaps(from, to))
    }

    /// Whether there is such a fault.
    pub(super) fn has(&self, effects: &[Effect], from: u64, to: u64) -> bool {
        self.faults(effects, from, to).next().is_some()
    }

    /// Since when the slave of an ASYNC_MASTER that died at this time may lack messages. It catches up only between faults, and stops
    /// following a master that has lost messages in a power cut.
    pub(super) fn slave_behind_since(&self, death: u64) -> u64 {
        let cuts = self.faults(&[Effect::PowerCut], 0, death);
        let followed_until = cuts.map(|cut| cut.from).min().unwrap_or(death);
        self.before(&[SEPARATIONS, RESTARTS, STALLS].concat(), followed_until, RECOVERS_WITHIN)
    }

    /// Whether a broker name had an outage between these two times, with or without a fault.
    pub(super) fn has_outage(&self, name: u32, from: u64, to: u64) -> bool {
        self.outages.iter().any(|outage| outage.name == name && outage.from <= to && from <= outage.to)
    }

    /// The outages of a classic master, with or without a shutdown.
    pub(super) fn restarts(&self) -> impl Iterator<Item = &Outage> {
        self.outages.iter().filter(|outage| matches!(outage.kind, OutageKind::Crash | OutageKind::Restart))
    }

    /// The outages of a broker name, up to `noticed`, that may have taken what a client saw happen within `seen`. A classic broker saves
    /// it within `saved_within`.
    pub(super) fn losses(
        &self,
        name: u32,
        seen: RangeInclusive<u64>,
        noticed: u64,
        saved_within: u64,
    ) -> impl Iterator<Item = &Outage> {
        let unsaved = LATENCY + if self.mode.is_raft() { LOGGED_WITHIN } else { saved_within };
        let happened = self.before(&[Effect::Cut, Effect::Lag], *seen.start(), LATENCY);
        self.outages.iter().filter(move |outage| {
            outage.name == name
                && outage.from <= noticed
                && happened <= outage.to
                && self.before(STALLS, outage.from, unsaved) <= *seen.end()
                && self.is_failure(outage)
        })
    }

    /// Whether a classic broker may have forgotten, by `noticed`, a consumer's request that it answered at this time.
    pub(super) fn classic_may_forget(&self, at: u64, noticed: u64) -> bool {
        !self.mode.is_raft() && self.losses(0, at..=at, noticed, SAVED_WITHIN).next().is_some()
    }

    /// The excuse for a time that a broker measured from `from` on, and that ended at `to`, by `early` too soon.
    pub(super) fn clock_excuse(&self, from: u64, to: u64, early: u64) -> Option<Excuse> {
        if !self.mode.is_raft() {
            let mut jumps = self.faults(&[Effect::Clock], from.saturating_sub(LATENCY), to);
            return Excuse::ClockFollowed.when(jumps.any(|jump| jump.nodes.contains(&0)));
        }
        let compared = self.before(&[SEPARATIONS, RESTARTS].concat(), from, CLOCKS_COMPARED_WITHIN);
        let jumps = || self.faults(&[Effect::Clock], compared, to);
        let followed = Excuse::ClockFollowed.when(jumps().any(|jump| self.may_follow(jump)));
        followed.or_else(|| Excuse::ClockUnnoticed.when(early < UNNOTICED && jumps().next().is_some()))
    }

    /// Whether a lost key index may be incomplete at this time. A rebuild that meets a full disk waits for the next start.
    pub(crate) fn may_rebuild_index(&self, at: u64) -> bool {
        let since = self.before(&[SEPARATIONS, RESTARTS, STALLS].concat(), at, INDEXED_WITHIN);
        let mut losses =
            self.spans.iter().filter(|span| span.nemesis.starts_with(FaultNote::QUEUE_FILES_LOST));
        losses
            .any(|loss| loss.from <= at && (since <= loss.to || self.has(&[Effect::FullDisk], loss.from, at)))
    }

    /// Whether store times may be out of order around a message that was sent between these times. A wrong time misleads a search
    /// only as far as it is wrong, and the errors of a clock add up.
    pub(crate) fn may_disorder_times(&self, from: u64, to: u64, noticed: u64) -> bool {
        let jumps = || self.faults(&[Effect::Clock], 0, noticed);
        let error: u64 = jumps().map(|jump| JUMP_MAX.max((jump.to.min(noticed) - jump.from) / 5)).sum();
        let since = self.before(
            &[SEPARATIONS, RESTARTS].concat(),
            from.saturating_sub(error),
            RECOVERS_WITHIN + CLOCKS_COMPARED_WITHIN,
        );
        jumps().any(|jump| jump.overlaps(since, to + error + LATENCY))
    }

    /// Whether a group may take its time from this clock: a majority is wrong, or a replica that starts knows only two clocks.
    fn may_follow(&self, jump: &Span) -> bool {
        let since = jump.from.saturating_sub(RECOVERS_WITHIN);
        let wrong: BTreeSet<&Member> =
            self.faults(&[Effect::Clock], since, jump.to).flat_map(|jump| &jump.nodes).collect();
        let started: BTreeSet<&Member> =
            self.faults(RESTARTS, since, jump.to).flat_map(|restart| &restart.nodes).collect();
        let lacks_clock =
            started.len() > 1 || self.has(&[Effect::Cut, Effect::Lag, Effect::SlowDisk], since, jump.to);
        2 * wrong.len() > self.mode.replicas() as usize || (!started.is_empty() && lacks_clock)
    }

    /// Whether this crash of one machine is known to have hit the master or leader of the first broker name. In a group it is if a
    /// failover began with it and ended before it, and no other fault was near.
    pub(super) fn has_hit_leader(&self, crash: &Span) -> bool {
        if self.mode.replicas() == 1 {
            return true;
        }
        if !self.mode.is_raft() {
            return crash.nodes == [0];
        }
        self.outages.iter().any(|outage| {
            let since = outage.from.saturating_sub(RECOVERS_WITHIN);
            (outage.name, outage.kind) == (0, OutageKind::Failover)
                && (crash.from.saturating_sub(LATENCY)..=crash.from).contains(&outage.from)
                && (crash.from..crash.to).contains(&outage.to)
                && self.spans.iter().all(|span| span == crash || !span.overlaps(since, outage.to))
        })
    }

    /// A shutdown and a transfer save everything, unless a fault disturbs them.
    fn is_failure(&self, outage: &Outage) -> bool {
        let has = |effects, before| self.has(effects, outage.from.saturating_sub(before), outage.to);
        match outage.kind {
            OutageKind::Crash | OutageKind::Failover => true,
            OutageKind::Restart => has(STALLS, LATENCY),
            OutageKind::Transfer => has(STALLS, RECOVERS_WITHIN) || has(SEPARATIONS, RECOVERS_WITHIN),
        }
    }

    /// The beginning of the last stretch of this length before `at` that had none of these faults.
    fn before(&self, effects: &[Effect], at: u64, length: u64) -> u64 {
        let from = at.saturating_sub(length);
        let began = self.faults(effects, from, at).map(|span| span.from).filter(|began| *began < at).min();
        began.map_or(from, |began| self.before(effects, began, length))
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
        let note = |phase| FaultNote {
            id: 0,
            nemesis: nemesis.into(),
            phase,
            nodes: nodes.into(),
            what: String::new(),
        };
        self.spans.extend(spans(&[(from, note(Installed)), (to, note(Healed))]));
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

    /// The first and the last second whose requests may be forgotten.
    fn forgotten(incidents: &Incidents) -> Option<(u64, u64)> {
        let is_lost =
            |at: &u64| incidents.losses(0, at * SECOND..=at * SECOND, u64::MAX, SAVED_WITHIN).count() > 0;
        (0..100).find(is_lost).zip((0..100).rfind(is_lost))
    }

    #[test]
    fn only_a_failure_takes_the_last_seconds_and_only_those_of_its_broker_name() {
        assert_eq!(forgotten(&outage(Mode::Raft, Failover)), Some((47, 53)));
        assert_eq!(forgotten(&outage(Mode::SingleSync, Crash)), Some((44, 53)));
        assert_eq!(forgotten(&outage(Mode::Raft, Transfer)), None);
        assert_eq!(forgotten(&outage(Mode::SingleSync, Restart)), None);
        let losses = |name, noticed| {
            outage(Mode::Raft, Failover).losses(name, 0..=u64::MAX, noticed * SECOND, 0).count()
        };
        assert_eq!([losses(0, 50), losses(0, 49), losses(1, 50)], [1, 0, 0]);
    }

    #[test]
    fn a_stall_before_an_outage_lengthens_what_it_takes() {
        let after = |kind, nemesis, to| {
            forgotten(&outage(Mode::Raft, kind).with_fault(nemesis, &[0], 30 * SECOND, to * SECOND))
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
            Incidents::none(mode).with_fault(FaultNote::CLOCK_JUMP, nodes, 0, SECOND)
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
