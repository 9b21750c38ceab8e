//! Whether a replica may vote. It may not while it may lack entries that it acknowledged: its vote could then elect a leader that lacks
//! them too, and they would be lost.
//!
//! Entries get lost in two ways. A power cut under ASYNC_FLUSH takes what was not flushed; a changed boot id shows that. And a disk can
//! be set back to an old state; then the saved vote is older than the log, or only others know it: the members to which the entries were
//! acknowledged, and the name servers. Therefore a replica asks both when it starts. It votes once enough members have confirmed that
//! it lacks nothing, and only for a candidate that has what the name servers saw.
//!
//! A replica that lacks entries votes again when it has committed everything that a leader held after the restart. Until then it votes
//! in one case only: every voter has reported its last entry, and the candidate holds the latest of all. This way a group whose
//! machines all lost power continues with everything that survived on any of them.

use std::collections::BTreeSet;

use crate::identity::LogEnd;
use crate::known_group::NameServerReport;

/// The state in which a replica's last run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreviousRun {
    /// It was no member of a group, and has acknowledged nothing.
    New,
    /// It was a member and knows of no loss.
    Member,
    /// It was a member and lost entries.
    LostEntries,
}

/// Whether a replica may vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct VotingRight {
    state: Eligibility,
    report: NameServerReport,
    /// The latest entry of any voter, when all of them last reported.
    latest: Option<LogEnd>,
    /// Whether the group acknowledges entries before they are on its disks.
    async_flush: bool,
    /// Whether an operator has given up the entry that the name servers saw.
    is_overruled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Eligibility {
    Eligible,
    /// It asks the other members; these have confirmed that nothing is missing here.
    Confirming(BTreeSet<u64>),
    /// With the latest leader that has called since, and its last index at that time.
    MissingEntries(Option<LogEnd>),
}

impl VotingRight {
    /// The right at a start.
    pub fn new(previous_run: PreviousRun) -> Self {
        let state = match previous_run {
            PreviousRun::New => Eligibility::Eligible,
            PreviousRun::Member => Eligibility::Confirming(BTreeSet::new()),
            PreviousRun::LostEntries => Eligibility::MissingEntries(None),
        };
        Self {
            state,
            report: NameServerReport::Unknown,
            latest: None,
            async_flush: false,
            is_overruled: false,
        }
    }

    /// Notes that a power cut can take acknowledged entries from every replica.
    pub fn set_async_flush(&mut self, async_flush: bool) {
        self.async_flush = async_flush;
    }

    /// Whether this replica has everything that it acknowledged, as far as it and the other members know.
    pub fn is_eligible(&self) -> bool {
        self.state == Eligibility::Eligible
    }

    /// Whether other members have yet to confirm that nothing is missing here.
    pub fn is_confirming(&self) -> bool {
        matches!(self.state, Eligibility::Confirming(_))
    }

    /// Whether this replica is known to lack entries that it acknowledged.
    pub fn is_missing_entries(&self) -> bool {
        matches!(self.state, Eligibility::MissingEntries(_))
    }

    /// What the name servers say.
    pub fn report(&self) -> NameServerReport {
        self.report
    }

    /// Whether a log with this end lacks the entry that the name servers saw.
    pub fn is_behind(&self, last: Option<LogEnd>) -> bool {
        matches!(self.report, NameServerReport::Committed(commit) if !commit.may_be_in(last))
    }

    /// Whether a candidate with this last entry may have this replica's vote. It holds for this replica as a candidate, too.
    pub fn may_vote_for(&self, last: Option<LogEnd>) -> bool {
        let has_latest = self.latest.is_some() && last >= self.latest;
        let has_acknowledged = self.is_eligible() || (self.is_missing_entries() && has_latest);
        let has_known_commit =
            !self.is_behind(last) || self.is_overruled || (has_latest && self.has_lost_known_commit());
        has_acknowledged && has_known_commit && self.report != NameServerReport::Pending
    }

    /// Whether no voter has the entry that the name servers saw, and a power cut explains that.
    pub fn has_lost_known_commit(&self) -> bool {
        self.latest.is_some()
            && self.is_behind(self.latest)
            && (self.async_flush || self.is_missing_entries())
    }

    /// Notes what the name servers say.
    pub fn set_report(&mut self, report: NameServerReport) {
        if std::mem::replace(&mut self.report, report) != report {
            // The voters may have reported before they had this entry.
            (self.latest, self.is_overruled) = (None, false);
        }
    }

    /// Notes that every voter has reported its last entry, and that this is the latest. Returns whether that is new. It replaces an
    /// earlier report, whose entry a second power cut may have taken.
    pub fn record_latest_entry(&mut self, latest: LogEnd) -> bool {
        self.latest.replace(latest) != Some(latest)
    }

    /// Notes a member's confirmation that nothing is missing here; `needed` of them are necessary. Without a member, there is no other
    /// voter to ask.
    pub fn confirm(&mut self, member: Option<u64>, needed: usize) {
        if let Eligibility::Confirming(members) = &mut self.state {
            members.extend(member);
            if members.len() >= needed {
                self.state = Eligibility::Eligible;
            }
        }
    }

    /// Notes that entries are missing here. Returns whether that is new.
    pub fn record_lost_entries(&mut self) -> bool {
        let is_new = !self.is_missing_entries();
        if is_new {
            (self.state, self.latest) = (Eligibility::MissingEntries(None), None);
        }
        is_new
    }

    /// Notes a leader with its last index. Returns whether this replica has to catch up with it from now on.
    pub fn record_leader(&mut self, leader: LogEnd) -> bool {
        let Eligibility::MissingEntries(known) = &mut self.state else { return false };
        let is_new = known.is_none_or(|known| (known.term, known.node) < (leader.term, leader.node));
        if is_new {
            *known = Some(leader);
        }
        is_new
    }

    /// Whether everything that the leader held is committed here.
    pub fn has_caught_up(&self, committed: Option<u64>) -> bool {
        matches!(self.state, Eligibility::MissingEntries(Some(leader)) if committed >= Some(leader.index))
    }

    /// Lets this replica vote, because nothing is missing any more.
    pub fn regain(&mut self) {
        (self.state, self.latest) = (Eligibility::Eligible, None);
    }

    /// Lets this replica vote whatever is missing, because an operator decides so.
    pub fn overrule(&mut self) {
        self.regain();
        self.is_overruled = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::CommitPoint;

    fn end(index: u64) -> LogEnd {
        LogEnd { term: 3, node: 1, index }
    }

    #[test]
    fn when_every_voter_has_reported_the_candidate_with_the_latest_entry_gets_the_vote() {
        let mut right = VotingRight::new(PreviousRun::LostEntries);
        assert!(!right.may_vote_for(Some(end(9))));
        right.record_latest_entry(end(7));
        assert!(!right.is_eligible() && !right.may_vote_for(Some(end(6))) && !right.may_vote_for(None));
        assert!(right.may_vote_for(Some(end(7))) && right.may_vote_for(Some(end(9))));
        right.record_latest_entry(end(2));
        assert!(right.may_vote_for(Some(end(2))), "a second power cut has taken entry 7");
    }

    #[test]
    fn a_candidate_needs_the_entry_that_the_name_servers_saw_unless_a_power_cut_took_it_from_every_voter() {
        for async_flush in [false, true] {
            let mut right = VotingRight::new(PreviousRun::New);
            right.set_async_flush(async_flush);
            right.set_report(NameServerReport::Pending);
            assert!(!right.may_vote_for(Some(end(9))));
            right.set_report(NameServerReport::Committed(CommitPoint { term: 3, index: 8 }));
            assert!(right.may_vote_for(Some(end(8))) && !right.may_vote_for(Some(end(7))));
            right.record_latest_entry(end(7));
            assert_eq!(right.may_vote_for(Some(end(7))), async_flush);
            assert!(!right.may_vote_for(Some(end(6))));
            right.overrule();
            assert!(right.may_vote_for(Some(end(6))));
        }
    }
}
