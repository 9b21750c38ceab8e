//! How far a group deletes, from the reports of its members: rules without I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use disk::{Bug, planted};
use serde::{Deserialize, Serialize};
use store::HeldBack;

/// A silent voter counts as having free space for so long, so that its restart deletes nothing.
const ABSENCE_MAX: Duration = Duration::from_secs(60);
/// The same once a full disk is about to stop the group: until the next check, at the default interval.
const ABSENCE_MAX_WHEN_FULL: Duration = Duration::from_millis(9_500);

/// What one member says about its log and its disk. The limits for a deletion are starts of segments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::raft) struct Report {
    /// The member that has answered.
    #[serde(skip)]
    pub(super) node: u64,
    /// Whether the leader is among its `absences`.
    #[serde(skip)]
    pub(super) misses_leader: bool,
    /// The start of the group's log, as far as it knows.
    pub(super) start: u64,
    /// The part of the log that it has.
    pub(super) held: Range<u64>,
    /// The end of its log, with the entries that are not committed. Release 0.4.0 does not say.
    pub(super) written: Option<u64>,
    /// If it leads: the members that have not confirmed its last entry. A hanging disk does not show in their own reports.
    pub(super) unconfirmed: Vec<u64>,
    /// The end of its last segment, if its disk has no space for another.
    pub(super) room_until: Option<u64>,
    /// Whether it leads, and so has the group's newest settings.
    pub(super) leads: bool,
    /// Whether its hour or the usage of its disk calls for the deletion of expired segments.
    pub(super) is_due: bool,
    /// Whether its disk is so full that a single broker would delete early, or refuse messages.
    pub(super) is_short: bool,
    /// Whether its disk has no space for another segment beside the group's log.
    pub(super) is_full: bool,
    /// The voters that do not answer it or copy nothing, and for how long. Release 0.4.0 does not say.
    pub(super) absences: Option<BTreeMap<u64, Duration>>,
    /// Everything before this has expired, by its settings.
    pub(super) expired_before: u64,
    /// Everything before this has to go for its disk to have room again.
    pub(super) needed_before: u64,
    /// From here on the log has messages that wait, or is not uploaded.
    pub(super) keep_from: u64,
}

impl Report {
    /// Stands for a member that runs a release in which each replica decides alone. It agrees to what it has deleted already.
    pub(super) fn of_earlier_release(first_position: u64) -> Self {
        let (held, keep_from) = (first_position..u64::MAX, u64::MAX);
        Self {
            held,
            keep_from,
            expired_before: first_position,
            needed_before: first_position,
            ..Self::default()
        }
    }

    /// Whether it lacks the end of the group's log, and no deletion in that log would help it.
    pub(super) fn lags_despite_deletions(&self, applied: &Range<u64>, unconfirmed: &[u64]) -> bool {
        // While nothing commits, only the leader's uncommitted entries show who copies. They prove nothing about an earlier release,
        // whose report may not show its progress.
        let lags =
            self.held.end < applied.end || (self.written.is_some() && unconfirmed.contains(&self.node));
        lags && (!self.is_short || self.misses_leader || self.held.end <= applied.start)
    }

    /// Takes away its say in early deletions: the space of a voter that copies nothing keeps no group running.
    pub(super) fn count_as_silent(&mut self) {
        (self.is_short, self.needed_before, self.absences, self.room_until) = (false, 0, None, None);
    }

    /// Whether its disk is too full for the log up to this position.
    fn lacks_room_for(&self, position: u64) -> bool {
        self.room_until.is_some_and(|end| end < position)
    }
}

/// The reports that one replica has collected.
#[derive(Debug)]
pub(super) struct Reports {
    pub(super) own: Report,
    /// Those of the voters that have answered, its own among them if it votes.
    pub(super) of_voters: Vec<Report>,
    pub(super) of_learners: Vec<Report>,
    /// The number of voters, and of all members.
    pub(super) voters: usize,
    pub(super) members: usize,
    /// Whether the group has two members beside its standbys. One whose third replica is rejoining, or was removed and is
    /// still in `dLegerPeers`, has three.
    pub(super) is_pair: bool,
    /// The end of the leader's log; 0 if that is not known.
    pub(super) leader_end: u64,
}

impl Reports {
    fn all(&self) -> impl Iterator<Item = &Report> {
        self.of_voters.iter().chain(&self.of_learners)
    }

    pub(super) fn are_of_majority(&self) -> bool {
        self.of_voters.len() > self.voters / 2
    }

    pub(super) fn are_of_all(&self) -> bool {
        self.all().count() == self.members
    }

    /// The highest position that a majority of the voters reaches; 0 if no majority has answered.
    fn of_majority(&self, position: impl Fn(&Report) -> u64) -> u64 {
        let mut positions: Vec<u64> = self.of_voters.iter().map(position).collect();
        positions.sort_unstable_by(|a, b| b.cmp(a));
        positions.get(self.voters / 2).copied().unwrap_or(0)
    }

    /// Whether a voter is about to stop appending.
    fn is_any_full(&self) -> bool {
        self.of_voters.iter().any(|report| report.is_short && report.is_full)
    }

    /// The number of voters that have long been silent towards all who answer. One broken link makes no voter absent.
    fn long_absent(&self) -> usize {
        if planted(Bug::AbsentVoterHasRoom) {
            return 0;
        }
        let max = if self.is_any_full() { ABSENCE_MAX_WHEN_FULL } else { ABSENCE_MAX };
        let views = || self.of_voters.iter().chain([&self.own]).filter_map(|report| report.absences.as_ref());
        let is_absent = |node: &&u64| views().all(|view| view.get(node).is_some_and(|length| *length >= max));
        self.own.absences.iter().flat_map(BTreeMap::keys).filter(is_absent).count()
    }

    /// The least that satisfies the needs of a majority of the voters; 0 if no majority has answered. A silent voter needs nothing
    /// at first, and later belongs to no majority.
    fn need_of_majority(&self, need: impl Fn(&Report) -> u64) -> u64 {
        let mut needs: Vec<u64> = self.of_voters.iter().map(need).collect();
        needs.resize(self.voters, 0);
        needs.sort_unstable();
        // Half of the voters decide only when the group would stop otherwise, and one of a pair never does.
        let half_decides = self.is_any_full() && !self.is_pair;
        let satisfied = if half_decides { self.voters / 2 + 1 } else { self.voters.div_ceil(2) };
        if self.are_of_majority() {
            needs.get(self.long_absent() + satisfied - 1).copied().unwrap_or(0)
        } else {
            0
        }
    }

    /// Whether too few voters have space, so that the group deletes early.
    fn is_short(&self) -> bool {
        self.need_of_majority(|report| report.is_short.into()) > 0
    }

    /// The latest start that a member knows of.
    pub(super) fn start(&self) -> u64 {
        self.all().map(|report| report.start).max().unwrap_or(0)
    }

    /// Where the log would start if nothing had to be kept. `asked` says that an operator wants a deletion, at any hour.
    pub(super) fn wanted(&self, asked: bool) -> u64 {
        // A majority may not have applied a longer `fileReservedTime` yet.
        let current = self.of_voters.iter().filter(|report| report.leads).chain([&self.own]);
        let expired = current
            .map(|report| report.expired_before)
            .fold(self.of_majority(|report| report.expired_before), u64::min);
        let is_due = asked || self.all().any(|report| report.is_due);
        self.need_of_majority(|report| report.needed_before).max(if is_due { expired } else { 0 })
    }

    /// Where the log starts from now on, unless it starts later already.
    pub(super) fn decided(&self, asked: bool) -> u64 {
        self.wanted(asked).min(self.of_majority(|report| report.keep_from)).min(self.own.keep_from)
    }

    /// Whether this replica is short of space while the majority is not, so that nothing is deleted for it.
    pub(super) fn is_short_alone(&self) -> bool {
        self.own.is_short && self.are_of_majority() && !self.is_short()
    }

    /// The request to move the waiting messages before this position. The leader's own disk may be the largest.
    pub(super) fn held_back(&self, before: u64) -> HeldBack {
        let is_forced = self.of_voters.iter().any(|report| report.needed_before >= before);
        let is_short = self.is_short();
        HeldBack { before, reach: if is_forced && is_short { u64::MAX } else { before }, is_short }
    }

    fn of_other_voters(&self) -> impl Iterator<Item = &Report> {
        self.of_voters.iter().filter(|report| report.node != self.own.node)
    }

    /// How much of this replica's log a majority has stored without it. `known` is the last result: a silent voter keeps its log.
    pub(super) fn stored_by_others(&self, known: u64) -> u64 {
        if self.voters < 3 || self.of_other_voters().any(|report| report.held.start > self.start()) {
            return 0;
        }
        // An entry for which this disk has no room was committed by others, and they have the entries before it.
        if self.of_other_voters().any(|report| self.own.lacks_room_for(report.held.end)) {
            return known.max(self.own.held.end);
        }
        let seen = self.of_majority(|report| if report.node == self.own.node { 0 } else { report.held.end });
        known.max(seen.min(self.own.held.end))
    }

    /// The voters whose disks are too full for the leader's entries.
    fn blocked(&self) -> impl Iterator<Item = &Report> {
        self.of_voters.iter().filter(|report| report.lacks_room_for(self.leader_end))
    }

    /// Whether nothing commits until one of those has room.
    pub(super) fn is_stopped_by_disks(&self) -> bool {
        let (absent, blocked) = (self.own.absences.as_ref().map_or(0, BTreeMap::len), self.blocked().count());
        blocked > 0 && self.voters.saturating_sub(absent + blocked) <= self.voters / 2
    }

    /// Before which position this replica would have to evict its segments, because nothing commits until it has room; else 0.
    pub(super) fn eviction(&self) -> u64 {
        // Only one evicts, or each would count on the other's copy.
        let first =
            self.blocked().min_by_key(|report| (Reverse(report.held.start), report.room_until, report.node));
        if !self.is_stopped_by_disks() || first.is_none_or(|report| report.node != self.own.node) {
            return 0;
        }
        self.wanted(false).min(self.of_other_voters().map(|report| report.held.end).max().unwrap_or(0))
    }

    /// Whether a member has some of this part of the log.
    pub(super) fn hold_any_of(&self, part: Range<u64>) -> bool {
        self.all().any(|report| report.held.start.max(part.start) < report.held.end.min(part.end))
    }

    /// Whether a majority of the voters has the log from this position on.
    pub(super) fn majority_holds(&self, start: u64) -> bool {
        self.of_voters.iter().filter(|report| report.held.start <= start).count() > self.voters / 2
    }

    /// Before this position a majority has nothing left, and nothing can be fetched.
    pub(super) fn deleted_by_majority(&self) -> u64 {
        self.of_majority(|report| report.held.start).min(self.first_held())
    }

    /// The first position from which the members that have answered hold the log without a gap, up to this replica's own part.
    pub(super) fn first_held(&self) -> u64 {
        let mut parts: Vec<&Range<u64>> = self.all().map(|report| &report.held).collect();
        parts.sort_unstable_by_key(|part| Reverse(part.start));
        parts.iter().fold(
            self.own.held.start,
            |first, part| if part.end >= first { first.min(part.start) } else { first },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: Report = Report {
        node: 0,
        misses_leader: false,
        start: 0,
        held: 0..1_000,
        written: Some(1_000),
        unconfirmed: Vec::new(),
        room_until: None,
        leads: false,
        is_due: false,
        is_short: false,
        is_full: false,
        absences: None,
        expired_before: 0,
        needed_before: 0,
        keep_from: u64::MAX,
    };

    /// The first one is the replica's own.
    fn of_three(reports: &[Report]) -> Reports {
        let of_voters =
            Vec::from_iter((0..).zip(reports).map(|(node, report)| Report { node, ..report.clone() }));
        let own = reports[0].clone();
        Reports {
            own,
            of_voters,
            of_learners: Vec::new(),
            voters: 3,
            members: 3,
            is_pair: false,
            leader_end: 1_001,
        }
    }

    fn short(needed_before: u64) -> Report {
        Report { is_due: true, is_short: true, needed_before, ..HEALTHY }
    }

    fn expired(expired_before: u64) -> Report {
        Report { expired_before, ..HEALTHY }
    }

    #[test]
    fn unexpired_segments_go_only_as_far_as_a_majority_needs() {
        assert_eq!(of_three(&[short(900), HEALTHY, HEALTHY]).decided(true), 0);
        assert_eq!(of_three(&[short(900), HEALTHY]).decided(true), 0);
        assert_eq!(of_three(&[short(900)]).decided(true), 0);
        assert_eq!(of_three(&[HEALTHY, short(900), short(200)]).decided(false), 200);
        assert!(of_three(&[short(900), HEALTHY, HEALTHY]).is_short_alone());
        assert!(!of_three(&[short(900), HEALTHY, short(0)]).is_short_alone());
    }

    #[test]
    fn a_voter_that_no_other_has_heard_for_long_does_not_count_as_having_space() {
        let missing =
            |seconds, report| Report { absences: Some([(2, Duration::from_secs(seconds))].into()), ..report };
        let (full, hearing) =
            (Report { is_full: true, ..short(900) }, Report { absences: Some([].into()), ..HEALTHY });
        for (reports, decided) in [
            (vec![missing(59, HEALTHY), missing(70, short(900))], 0),
            (vec![missing(60, HEALTHY), missing(70, short(900))], 900),
            (vec![missing(60, short(200)), short(900)], 900),
            (vec![missing(5, HEALTHY), missing(5, full.clone())], 0),
            (vec![missing(10, HEALTHY), missing(10, full.clone())], 900),
            (vec![missing(600, full.clone()), hearing], 0),
            (vec![missing(600, full)], 0),
        ] {
            assert_eq!(of_three(&reports).decided(false), decided, "{reports:?}");
        }
    }

    #[test]
    fn a_voter_that_answers_and_copies_nothing_counts_as_silent() {
        assert!(
            HEALTHY.lags_despite_deletions(&(0..1_001), &[])
                && HEALTHY.lags_despite_deletions(&(0..500), &[0])
        );
        assert!(!HEALTHY.lags_despite_deletions(&(0..1_000), &[1]));
        assert!(
            !Report::of_earlier_release(0).lags_despite_deletions(&(0..1_000), &[0]),
            "an entry is in flight"
        );
        assert!(!short(900).lags_despite_deletions(&(0..2_000), &[0]), "a deletion lets it continue");
        let mut stalled = Report { absences: Some([].into()), ..short(950) };
        assert!(stalled.lags_despite_deletions(&(1_000..2_000), &[0]));
        stalled.count_as_silent();
        for (seconds, other, decided) in [(59, short(900), 0), (60, short(900), 900), (60, HEALTHY, 0)] {
            let own = Report { absences: Some([(2, Duration::from_secs(seconds))].into()), ..HEALTHY };
            assert_eq!(of_three(&[own, other, stalled.clone()]).decided(false), decided);
        }
    }

    #[test]
    fn a_short_absence_moves_and_dead_letters_no_retry() {
        for (seconds, is_short) in [(1, false), (60, true)] {
            let own = Report { absences: Some([(2, Duration::from_secs(seconds))].into()), ..HEALTHY };
            assert_eq!(of_three(&[own, short(900)]).held_back(300).is_short, is_short);
        }
        assert!(of_three(&[short(900), short(900)]).held_back(300).is_short);
    }

    #[test]
    fn one_of_two_voters_decides_only_when_its_full_disk_would_keep_a_third_from_rejoining() {
        let of_two =
            |reports: [Report; 2]| Reports { voters: 2, members: 2, is_pair: true, ..of_three(&reports) };
        assert_eq!(of_two([short(900), HEALTHY]).decided(false), 0);
        assert!(of_two([short(900), HEALTHY]).is_short_alone());
        assert_eq!(of_two([short(900), short(200)]).decided(false), 200);
        let one_is_full = of_two([HEALTHY, Report { is_full: true, ..short(900) }]);
        assert_eq!(one_is_full.decided(false), 0);
        assert_eq!(Reports { members: 3, is_pair: false, ..one_is_full }.decided(false), 900);
    }

    fn blocked() -> Report {
        Report { is_full: true, room_until: Some(1_000), ..short(200) }
    }

    #[test]
    fn a_replica_counts_only_on_copies_that_a_majority_of_others_has_stored() {
        let held = |held| Report { held, ..HEALTHY };
        for (others, stored) in [
            (vec![HEALTHY, held(0..700)], 700),
            (vec![HEALTHY], 300),
            (vec![held(0..1_001)], 1_000),
            (vec![held(0..1_001), held(100..1_001)], 0),
        ] {
            assert_eq!(of_three(&[vec![blocked()], others].concat()).stored_by_others(300), stored);
        }
        assert_eq!(Reports { voters: 2, ..of_three(&[blocked(), HEALTHY]) }.stored_by_others(300), 0);
    }

    #[test]
    fn one_full_replica_evicts_and_only_when_nothing_commits_without_it() {
        let missing =
            |seconds| Report { absences: Some([(2, Duration::from_secs(seconds))].into()), ..blocked() };
        for (reports, before) in [
            (vec![missing(10), HEALTHY], 200),
            (vec![missing(5), HEALTHY], 0),
            (vec![missing(10)], 0),
            (vec![Report { room_until: Some(1_100), ..missing(10) }, HEALTHY], 0),
            (vec![blocked(), short(200), short(200)], 0),
            (vec![blocked(), blocked(), HEALTHY], 200),
            (vec![blocked(), Report { room_until: Some(900), ..blocked() }, HEALTHY], 0),
        ] {
            assert_eq!(of_three(&reports).eviction(), before, "{reports:?}");
        }
        let both = of_three(&[blocked(), blocked(), HEALTHY]);
        assert_eq!(Reports { own: both.of_voters[1].clone(), ..both }.eviction(), 0);
    }

    #[test]
    fn a_learner_decides_nothing() {
        let reports = Reports {
            of_learners: vec![short(900)],
            members: 4,
            ..of_three(&[short(900), HEALTHY, HEALTHY])
        };
        assert_eq!(reports.decided(true), 0);
    }

    #[test]
    fn a_segment_has_expired_when_the_leader_and_a_majority_say_so() {
        assert_eq!(of_three(&[expired(900), expired(300), expired(100)]).decided(true), 300);
        assert_eq!(
            of_three(&[expired(900), expired(900), Report { leads: true, ..expired(100) }]).decided(true),
            100
        );
        assert_eq!(of_three(&[expired(300), expired(300), HEALTHY]).decided(false), 0);
        assert_eq!(of_three(&[expired(300), expired(300), short(900)]).decided(false), 300);
    }

    #[test]
    fn waiting_messages_hold_back_even_a_majority_that_is_short() {
        let waiting = Report { keep_from: 100, ..short(900) };
        let reports = of_three(&[short(900), waiting.clone(), waiting]);
        assert_eq!((reports.wanted(false), reports.decided(false)), (900, 100));
    }

    #[test]
    fn a_replica_beside_two_of_an_earlier_release_deletes_what_both_have_deleted() {
        let [first, second] = [700, 400].map(Report::of_earlier_release);
        assert_eq!(of_three(&[HEALTHY, first, second]).decided(false), 400);
    }

    #[test]
    fn one_replica_beside_a_lagging_one_does_not_say_what_was_deleted() {
        let held = |held| Report { held, ..HEALTHY };
        assert_eq!(of_three(&[held(500..900), held(100..200)]).deleted_by_majority(), 100);
        assert_eq!(of_three(&[held(500..900), held(100..200), held(500..900)]).deleted_by_majority(), 500);
        assert_eq!(of_three(&[held(500..900), held(500..900), held(300..900)]).deleted_by_majority(), 300);
    }

    #[test]
    fn only_a_part_that_reaches_the_own_log_can_be_fetched() {
        let held = |held| Report { held, ..HEALTHY };
        assert_eq!(of_three(&[held(500..900), held(300..900), held(100..300)]).first_held(), 100);
        assert_eq!(of_three(&[held(500..900), held(300..900), held(0..200)]).first_held(), 300);
    }
}
