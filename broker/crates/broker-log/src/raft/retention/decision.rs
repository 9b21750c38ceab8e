//! Pure rules that decide from the members' reports up to which log position a Raft group deletes.

use std::cmp::Reverse;
use std::ops::Range;

use disk::{Bug, planted};
use raft_rules::Quorum;
use serde::{Deserialize, Serialize};
use store::{ExpiryBounds, PinnedSegments};

use crate::raft::retention::group_space::EvictionPermit;

/// One member's report on its log and disk. Deletion limits are segment starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::raft) struct RetentionReport {
    /// The reporting member.
    #[serde(skip)]
    pub(super) node: u64,
    pub(super) term: u64,
    /// The group's log start, as the member knows it.
    pub(super) start: u64,
    /// The part of the log that the member retains.
    #[serde(rename = "held")]
    pub(super) retained: Range<u64>,
    /// The member's log end, including uncommitted entries.
    pub(super) written: u64,
    /// The log position at which the member's disk will be full.
    #[serde(rename = "room_until")]
    pub(super) writable_until: u64,
    #[serde(rename = "leads")]
    pub(super) is_leader: bool,
    /// Whether the replica wants to delete expired segments now, because of `deleteWhen` or the usage of its disk.
    pub(super) is_due: bool,
    /// Whether the disk is so full that a master would delete unexpired segments, or reject messages.
    #[serde(rename = "is_short")]
    pub(super) is_low_on_space: bool,
    /// Whether the disk needs the space of expired segments, even those with unread messages.
    #[serde(rename = "is_filling")]
    pub(super) is_under_pressure: bool,
    /// Everything before this must be deleted for the next segment to fit.
    #[serde(rename = "crowded_before")]
    pub(super) pressure_before: u64,
    /// Whether the member retains expired segments with unread messages, as it does without a fixed `fileReservedTime`.
    pub(super) keeps_unread: bool,
    /// Everything before this has expired, by its settings.
    pub(super) expired_before: u64,
    /// Everything before this must be deleted, expired or not, to free enough space.
    pub(super) needed_before: u64,
    /// Tiered storage has all that is still needed before this; 0 without it. Only a leader's own report counts.
    #[serde(skip)]
    pub(super) uploaded_before: u64,
    /// The retention pin: from here on the log has undelivered delayed or half messages, or is not uploaded.
    pub(super) keep_from: u64,
    /// Lets a full follower delete its oldest segments. Only in a leader's report.
    pub(super) eviction: Option<EvictionPermit>,
}

#[derive(Debug)]
pub(in crate::raft) struct RetentionReports {
    pub(super) own: RetentionReport,
    /// The reports of the responding voters, including this replica if it votes.
    pub(in crate::raft) voter_reports: Vec<RetentionReport>,
    pub(super) learner_reports: Vec<RetentionReport>,
    /// The number of voters in the committed membership, and of all members.
    pub(in crate::raft) voters: usize,
    pub(super) members: usize,
    pub(super) leader: Option<u64>,
    /// Whether this replica was elected for the term of its report.
    pub(super) is_elected: bool,
    /// This replica's `cleanFileForciblyEnable`.
    pub(super) deletes_early: bool,
    /// Expired segments stay from here on, because they have unread messages. The leader fills this in.
    pub(super) first_unread_segment: u64,
}

impl RetentionReports {
    fn all(&self) -> impl Iterator<Item = &RetentionReport> {
        self.voter_reports.iter().chain(&self.learner_reports)
    }

    pub(in crate::raft) fn has_quorum(&self) -> bool {
        Quorum::for_voters(self.voters).is_met_by(self.voter_reports.len())
    }

    pub(in crate::raft) fn all_members_reported(&self) -> bool {
        self.all().count() == self.members
    }

    pub(super) fn leader_report(&self) -> Option<&RetentionReport> {
        self.all().find(|report| Some(report.node) == self.leader)
    }

    /// Returns the highest position that a majority of all voters reaches. A voter that did not respond counts as 0.
    fn quorum_position(&self, position: impl Fn(&RetentionReport) -> u64) -> u64 {
        debug_assert!(self.voter_reports.len() <= self.voters, "each voter reports at most once");
        reached_by_majority(self.voter_reports.iter().map(position), self.voters)
    }

    fn is_majority_low_on_space(&self) -> bool {
        self.quorum_position(|report| report.is_low_on_space.into()) > 0
    }

    /// Whether this replica moves the start of the log: it is the leader, and no member knows a later term.
    pub(super) fn may_advance_log_start(&self) -> bool {
        self.is_elected && self.all().all(|report| report.term <= self.own.term)
    }

    /// The log start that the leader or a majority reports. A single follower's report deletes nothing.
    pub(super) fn decided_log_start(&self) -> u64 {
        self.quorum_position(|report| report.start).max(self.leader_report().map_or(0, |leader| leader.start))
    }

    /// Whether a majority would delete everything that this replica would, by their settings and clocks.
    pub(super) fn agree_on_expiry(&self) -> bool {
        self.quorum_position(|report| report.expired_before) >= self.own.expired_before
            && self.keeps_unread() == self.own.keeps_unread
    }

    /// Whether unread messages are retained: they are, unless both the leader and a majority have a fixed retention.
    pub(super) fn keeps_unread(&self) -> bool {
        self.own.keeps_unread || self.quorum_position(|report| (!report.keeps_unread).into()) == 0
    }

    /// The input of the expiry rule shared with masters. `is_manual` overrides `deleteWhen`.
    fn expiry(&self, is_manual: bool) -> ExpiryBounds {
        // A majority may not have applied a longer `fileReservedTime` yet.
        let expired_before =
            self.quorum_position(|report| report.expired_before).min(self.own.expired_before);
        // One member's need is enough, or an abandoned consumer group would fill the smallest disk.
        let needs = self.all().filter(|report| report.is_under_pressure).map(|report| report.pressure_before);
        ExpiryBounds {
            expired_before,
            is_due: is_manual || self.all().any(|report| report.is_due),
            unread_from: self.first_unread_segment,
            uploaded_before: self.own.uploaded_before,
            reclaim_before: needs.max().unwrap_or(0),
        }
    }

    /// Where the log would start without retention pins.
    pub(super) fn desired_log_start(&self, is_manual: bool) -> u64 {
        let needed = if planted(Bug::UnreachableVoterIsFull) && self.voter_reports.len() < self.voters {
            self.voter_reports.iter().map(|report| self.required_start(report)).max().unwrap_or(0)
        } else {
            self.quorum_position(|report| self.required_start(report))
        };
        needed.max(self.expiry(is_manual).delete_before())
    }

    /// The log start that a member's disk needs. The local `cleanFileForciblyEnable` decides: a full follower's may be stale.
    fn required_start(&self, report: &RetentionReport) -> u64 {
        if self.deletes_early { report.needed_before } else { 0 }
    }

    /// The new log start: `desired_log_start`, limited by the retention pins.
    pub(super) fn new_log_start(&self, is_manual: bool) -> u64 {
        self.desired_log_start(is_manual)
            .min(self.quorum_position(|report| report.keep_from))
            .min(self.own.keep_from)
    }

    /// Whether this replica is short of space while the majority is not, so that nothing is deleted for it.
    pub(super) fn is_low_on_space_alone(&self) -> bool {
        self.own.is_low_on_space && self.has_quorum() && !self.is_majority_low_on_space()
    }

    /// The request to re-append the undelivered messages before `before`. Uses all reports: the leader's disk may be the largest.
    pub(super) fn pinned_segments(&self, before: u64) -> PinnedSegments {
        let is_forced = self.voter_reports.iter().any(|report| report.needed_before >= before);
        let is_low_on_space = self.is_majority_low_on_space();
        let expiry = self.expiry(false);
        let reach =
            if expiry.reclaim_before >= before { expiry.reclaimable_before().max(before) } else { before };
        PinnedSegments {
            before,
            // How far later checks may delete.
            horizon: if is_forced && is_low_on_space { u64::MAX } else { reach },
            is_low_on_space,
        }
    }

    fn other_voter_reports(&self) -> impl Iterator<Item = &RetentionReport> {
        self.voter_reports.iter().filter(|report| report.node != self.own.node)
    }

    /// How much of this replica's log a majority has stored without it. `known` is the previous result, which still
    /// holds for unreachable voters.
    pub(super) fn stored_by_others(&self, known: u64) -> u64 {
        if self.voters < 3 || self.other_voter_reports().any(|report| self.is_incomplete(report)) {
            return 0;
        }
        // An entry that does not fit on this disk was committed by the others, so they also have all earlier ones.
        if self.other_voter_reports().any(|report| self.own.writable_until < report.retained.end) {
            return known.max(self.own.retained.end);
        }
        let seen =
            self.quorum_position(|report| if report.node == self.own.node { 0 } else { report.retained.end });
        known.max(seen.min(self.own.retained.end))
    }

    fn is_incomplete(&self, report: &RetentionReport) -> bool {
        report.retained.start > report.start.max(self.decided_log_start())
    }

    /// The position before which the full follower `node` may delete its segments: as far as its disk needs, but only what
    /// the leader and a majority of `voters` have. An unreachable voter sets no limit here; the follower checks that itself.
    pub(super) fn eviction_limit(&self, node: u64, voters: &[u64]) -> u64 {
        let report_of = |node: u64| self.all().find(|report| report.node == node);
        let stored =
            |report: &RetentionReport| if self.is_incomplete(report) { 0 } else { report.retained.end };
        let others = voters.iter().filter(|voter| **voter != node);
        let others = others.map(|voter| report_of(*voter).map_or(u64::MAX, stored));
        let needed = report_of(node)
            .map_or(0, |report| self.required_start(report))
            .max(self.desired_log_start(false));
        needed.min(stored(&self.own)).min(reached_by_majority(others, voters.len()))
    }

    pub(super) fn any_retains(&self, part: Range<u64>) -> bool {
        self.all().any(|report| report.retained.start.max(part.start) < report.retained.end.min(part.end))
    }

    pub(super) fn majority_retains(&self, start: u64) -> bool {
        let retaining = self.voter_reports.iter().filter(|report| report.retained.start <= start);
        Quorum::for_voters(self.voters).is_met_by(retaining.count())
    }

    /// The first position from which the responding members retain the log without a gap, up to this replica's own
    /// part.
    pub(super) fn first_retained(&self) -> u64 {
        self.first_without_gap(|report| report.retained.end)
    }

    pub(in crate::raft) fn drop_lagging_reports(&mut self, position: u64) {
        self.voter_reports.retain(|report| report.retained.end >= position);
        self.learner_reports.retain(|report| report.retained.end >= position);
    }

    /// Like [`Self::first_retained`], but includes entries that the members have not applied yet.
    pub(in crate::raft) fn first_written_position(&self) -> u64 {
        self.first_without_gap(|report| report.retained.end.max(report.written))
    }

    fn first_without_gap(&self, end_of: impl Fn(&RetentionReport) -> u64) -> u64 {
        let mut parts: Vec<Range<u64>> =
            self.all().map(|report| report.retained.start..end_of(report)).collect();
        parts.sort_unstable_by_key(|part| Reverse(part.start));
        parts.iter().fold(self.own.retained.start, |first, part| {
            if part.end >= first { first.min(part.start) } else { first }
        })
    }
}

/// The highest of these positions that a majority of `voters` reaches; 0 if there are too few.
fn reached_by_majority(positions: impl Iterator<Item = u64>, voters: usize) -> u64 {
    Quorum::for_voters(voters).majority_value(positions).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: RetentionReport = RetentionReport {
        node: 0,
        term: 3,
        start: 0,
        retained: 0..1_000,
        written: 1_000,
        writable_until: u64::MAX,
        is_leader: false,
        is_due: false,
        is_low_on_space: false,
        is_under_pressure: false,
        pressure_before: 0,
        keeps_unread: false,
        eviction: None,
        expired_before: 0,
        needed_before: 0,
        uploaded_before: 0,
        keep_from: u64::MAX,
    };

    /// The first one is the leader's own.
    fn three_reports(reports: &[RetentionReport]) -> RetentionReports {
        let voter_reports = Vec::from_iter(
            (0..).zip(reports).map(|(node, report)| RetentionReport { node, ..report.clone() }),
        );
        let own = reports[0].clone();
        RetentionReports {
            own,
            voter_reports,
            learner_reports: Vec::new(),
            voters: 3,
            members: 3,
            leader: Some(0),
            is_elected: true,
            deletes_early: true,
            first_unread_segment: u64::MAX,
        }
    }

    fn low_on_space(needed_before: u64) -> RetentionReport {
        RetentionReport { is_due: true, is_low_on_space: true, needed_before, ..HEALTHY }
    }

    fn expired(expired_before: u64) -> RetentionReport {
        RetentionReport { expired_before, ..HEALTHY }
    }

    #[test]
    fn unexpired_segments_are_deleted_only_as_far_as_a_majority_needs() {
        assert_eq!(three_reports(&[low_on_space(900), HEALTHY, HEALTHY]).new_log_start(true), 0);
        assert_eq!(three_reports(&[low_on_space(900), HEALTHY]).new_log_start(true), 0);
        assert_eq!(three_reports(&[low_on_space(900)]).new_log_start(true), 0);
        assert_eq!(three_reports(&[HEALTHY, low_on_space(900), low_on_space(200)]).new_log_start(false), 200);
        assert!(three_reports(&[low_on_space(900), HEALTHY, HEALTHY]).is_low_on_space_alone());
        assert!(!three_reports(&[low_on_space(900), HEALTHY, low_on_space(0)]).is_low_on_space_alone());
    }

    #[test]
    fn half_of_the_voters_are_no_majority() {
        assert_eq!(
            RetentionReports { voters: 2, ..three_reports(&[low_on_space(900), HEALTHY]) }
                .new_log_start(false),
            0
        );
        assert_eq!(
            RetentionReports { voters: 2, ..three_reports(&[low_on_space(900), low_on_space(200)]) }
                .new_log_start(false),
            200
        );
        assert_eq!(
            RetentionReports { voters: 4, ..three_reports(&[low_on_space(900), low_on_space(900), HEALTHY]) }
                .new_log_start(false),
            0
        );
    }

    #[test]
    fn only_the_leader_of_the_latest_term_decides_and_by_its_own_setting() {
        let full = || three_reports(&[HEALTHY, low_on_space(900), low_on_space(900)]);
        assert!(full().may_advance_log_start());
        assert!(!RetentionReports { leader: Some(1), is_elected: false, ..full() }.may_advance_log_start());
        assert!(
            !three_reports(&[low_on_space(900), RetentionReport { term: 4, ..low_on_space(900) }])
                .may_advance_log_start()
        );
        assert_eq!(RetentionReports { deletes_early: false, ..full() }.new_log_start(true), 0);
    }

    #[test]
    fn a_start_counts_when_the_leader_or_a_majority_reports_it() {
        let at = |start| RetentionReport { start, ..HEALTHY };
        assert_eq!(three_reports(&[at(100), at(100), at(900)]).decided_log_start(), 100);
        assert_eq!(three_reports(&[at(900), at(100), at(100)]).decided_log_start(), 900);
        assert_eq!(three_reports(&[at(100), at(500), at(900)]).decided_log_start(), 500);
    }

    #[test]
    fn one_full_disk_and_an_unreachable_voter_move_and_dead_letter_no_retry() {
        assert!(!three_reports(&[HEALTHY, low_on_space(900)]).pinned_segments(300).is_low_on_space);
        assert!(three_reports(&[low_on_space(900), low_on_space(900)]).pinned_segments(300).is_low_on_space);
    }

    fn blocked() -> RetentionReport {
        RetentionReport { writable_until: 1_000, ..low_on_space(200) }
    }

    #[test]
    fn a_replica_counts_only_on_copies_that_a_majority_of_others_has_stored() {
        let retaining = |retained| RetentionReport { retained, ..HEALTHY };
        for (others, stored) in [
            (vec![HEALTHY, retaining(0..700)], 700),
            (vec![HEALTHY], 300),
            (vec![retaining(0..1_001)], 1_000),
            (vec![retaining(0..1_001), retaining(100..1_001)], 0),
        ] {
            assert_eq!(three_reports(&[vec![blocked()], others].concat()).stored_by_others(300), stored);
        }
        assert_eq!(
            RetentionReports { voters: 2, ..three_reports(&[blocked(), HEALTHY]) }.stored_by_others(300),
            0
        );
    }

    #[test]
    fn a_follower_may_evict_only_what_its_disk_needs_and_the_other_voters_may_have() {
        let retaining = |retained| RetentionReport { retained, ..HEALTHY };
        for (reports, before) in [
            (vec![HEALTHY, blocked()], 200),
            (vec![HEALTHY, blocked(), retaining(0..100)], 100),
            (vec![HEALTHY, blocked(), retaining(100..1_000)], 0),
            (vec![retaining(100..1_000), blocked()], 0),
        ] {
            assert_eq!(three_reports(&reports).eviction_limit(1, &[0, 1, 2]), before, "{reports:?}");
        }
        let reports = three_reports(&[HEALTHY, blocked()]);
        assert_eq!(reports.eviction_limit(1, &[0, 1]), 0);
        assert_eq!(RetentionReports { deletes_early: false, ..reports }.eviction_limit(1, &[0, 1, 2]), 0);
    }

    #[test]
    fn a_learner_decides_nothing() {
        let reports = RetentionReports {
            learner_reports: vec![low_on_space(900)],
            members: 4,
            ..three_reports(&[low_on_space(900), HEALTHY, HEALTHY])
        };
        assert_eq!(reports.new_log_start(true), 0);
    }

    #[test]
    fn a_segment_has_expired_when_the_leader_and_a_majority_say_so() {
        assert_eq!(three_reports(&[expired(900), expired(300), expired(100)]).new_log_start(true), 300);
        assert_eq!(three_reports(&[expired(100), expired(900), expired(900)]).new_log_start(true), 100);
        assert_eq!(three_reports(&[expired(300), expired(300), HEALTHY]).new_log_start(false), 0);
        assert_eq!(three_reports(&[expired(300), expired(300), low_on_space(900)]).new_log_start(false), 300);
    }

    #[test]
    fn unread_messages_expire_only_if_the_leader_and_a_majority_have_a_fixed_retention() {
        let unset = || RetentionReport { keeps_unread: true, ..HEALTHY };
        assert!(three_reports(&[unset(), HEALTHY, HEALTHY]).keeps_unread());
        assert!(three_reports(&[HEALTHY, unset(), unset()]).keeps_unread());
        assert!(!three_reports(&[HEALTHY, unset(), unset()]).agree_on_expiry());
        assert!(!three_reports(&[HEALTHY, HEALTHY, unset()]).keeps_unread());
    }

    fn under_pressure(pressure_before: u64) -> RetentionReport {
        RetentionReport { is_under_pressure: true, pressure_before, ..expired(900) }
    }

    #[test]
    fn unread_messages_are_deleted_as_far_as_the_fullest_disk_needs_and_not_at_the_deletion_hour() {
        for (others, position) in [
            ([RetentionReport { is_due: true, ..expired(900) }, expired(900)], 100),
            ([under_pressure(300), expired(900)], 300),
            ([under_pressure(300), under_pressure(500)], 500),
            ([under_pressure(5_000), expired(900)], 900),
        ] {
            let reports = three_reports(&[&[expired(900)][..], &others].concat());
            assert_eq!(
                RetentionReports { first_unread_segment: 100, ..reports }.new_log_start(false),
                position,
                "{others:?}"
            );
        }
    }

    #[test]
    fn one_disk_under_pressure_deletes_unexpired_segments_only_if_they_are_uploaded() {
        for (uploaded_before, need, position) in [(0, 300, 0), (200, 300, 200), (900, 300, 300)] {
            let reports = three_reports(&[
                RetentionReport { uploaded_before, ..HEALTHY },
                HEALTHY,
                under_pressure(need),
            ]);
            assert_eq!(reports.new_log_start(false), position, "{uploaded_before}, {need}");
        }
    }

    #[test]
    fn pending_messages_pin_the_log_even_if_a_majority_is_low_on_space() {
        let pending = RetentionReport { keep_from: 100, ..low_on_space(900) };
        let reports = three_reports(&[low_on_space(900), pending.clone(), pending]);
        assert_eq!((reports.desired_log_start(false), reports.new_log_start(false)), (900, 100));
    }

    #[test]
    fn a_restarted_member_counts_with_the_entries_that_it_has_not_applied() {
        let retaining = |retained| RetentionReport { retained, ..HEALTHY };
        let restarted = RetentionReport { written: 800, ..retaining(100..200) };
        assert_eq!(three_reports(&[retaining(500..900), restarted]).first_written_position(), 100);
        let lagging = RetentionReport { written: 200, ..retaining(100..200) };
        assert_eq!(three_reports(&[retaining(500..900), lagging]).first_written_position(), 500);
    }

    #[test]
    fn only_a_part_that_reaches_the_own_log_can_be_fetched() {
        let retaining = |retained| RetentionReport { retained, ..HEALTHY };
        assert_eq!(
            three_reports(&[retaining(500..900), retaining(300..900), retaining(100..300)]).first_retained(),
            100
        );
        assert_eq!(
            three_reports(&[retaining(500..900), retaining(300..900), retaining(0..200)]).first_retained(),
            300
        );
    }

    #[test]
    fn an_eviction_is_encoded_as_in_the_last_release() {
        let report: RetentionReport = serde_json::from_str(r#"{"eviction":[2,900]}"#).unwrap();
        assert_eq!(report.eviction, Some(EvictionPermit { node: 2, before: 900 }));
        assert_eq!(serde_json::to_value(report).unwrap()["eviction"], serde_json::json!([2, 900]));
    }
}
