//! Pure functions that decide from the voters' digests whether this replica has diverged.
//!
//! Invariant: replicas with the same reports reach the same result, and at least one of them serves. A replica discards
//! its state only for a majority's, or when all voters have reported and there is no majority.

use std::collections::BTreeMap;

use raft_rules::Quorum;
use serde::{Deserialize, Serialize};

use crate::state::{Digest, TableId};

/// The digests of a replica's queue ends and metadata tables at one log index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::raft) struct DigestReport {
    pub(in crate::raft) queues: Digest,
    /// By table number; empty tables are omitted.
    pub(in crate::raft) tables: BTreeMap<u8, Digest>,
    /// The last entry since startup that did not apply cleanly.
    #[serde(rename = "misfit")]
    pub(in crate::raft) mismatch_index: Option<u64>,
    /// Whether no comparison has followed that entry yet.
    pub(in crate::raft) is_in_doubt: bool,
    /// Whether the replica has agreed with others since its state was loaded.
    pub(in crate::raft) has_agreed: bool,
}

impl DigestReport {
    pub(in crate::raft) fn hash(&self) -> u64 {
        (self.queues + self.tables.values().copied().sum()).hash
    }

    /// Whether `other` confirms this state. Equal digests are not enough if only this replica met an unexpected queue
    /// offset: its queue may have the right end but miss earlier messages.
    fn is_confirmed_by(&self, other: &Self) -> bool {
        (self.queues, &self.tables) == (other.queues, &other.tables)
            && (!self.is_in_doubt || self.mismatch_index == other.mismatch_index)
    }

    /// Without a majority, the highest rank serves: first a state confirmed since it was loaded, then more messages,
    /// then larger tables.
    fn rank(&self, node: u64) -> impl Ord {
        let tables: Digest = self.tables.values().copied().sum();
        (self.has_agreed, self.queues.size, !self.is_in_doubt, tables.size, node)
    }

    fn differences(&self, other: &Self) -> Vec<String> {
        let mut tables: Vec<u8> = self.tables.keys().chain(other.tables.keys()).copied().collect();
        tables.sort_unstable();
        tables.dedup();
        tables.retain(|table| self.tables.get(table) != other.tables.get(table));
        let name = |table: u8| {
            TableId::try_from(table).map_or_else(|_| format!("table {table}"), |id| format!("{id:?}"))
        };
        let queues = (self.queues != other.queues || tables.is_empty()).then(|| "consume queues".to_owned());
        queues.into_iter().chain(tables.into_iter().map(name)).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::raft) enum DigestResponse {
    Report(DigestReport),
    /// The voter has not applied the entry yet, or is unreachable.
    NotYet,
    /// The voter is already past the entry, and has kept no digest for it.
    #[serde(rename = "Passed")]
    AlreadyPast,
    /// The voter has no comparable digest: it is rebuilding, or runs another release.
    Abstains,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::raft) enum ComparisonResult {
    /// Other replicas confirm this state.
    Agrees,
    /// A majority has responded, and none has a higher-ranked digest.
    Unopposed,
    /// The state of `node` has a higher rank, and a voter that could decide between them has not reported.
    Outranked { node: u64, differences: Vec<String> },
    /// This replica's state differs from that of `node`, which is authoritative.
    Differs { node: u64, differences: Vec<String> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::raft) enum PollProgress {
    /// Some requests are in flight.
    InProgress,
    /// Each voter was queried once.
    AllPolled,
    /// Missing responses are no longer awaited.
    TimedOut,
}

/// Evaluates the report of `node` in a group of `voters`; `None` while the responses are inconclusive.
pub(in crate::raft) fn evaluate(
    node: u64,
    own: &DigestReport,
    responses: &[(u64, DigestResponse)],
    voters: usize,
    progress: PollProgress,
) -> Option<ComparisonResult> {
    debug_assert!(responses.len() < voters, "each other voter responds at most once");
    let is_majority = |count: usize| Quorum::for_voters(voters).is_met_by(count);
    let mut reports = vec![(node, own)];
    for (other, response) in responses {
        if let DigestResponse::Report(report) = response {
            reports.push((*other, report));
        }
    }
    let support = |candidate: &DigestReport| {
        reports.iter().filter(|(_, other)| candidate.is_confirmed_by(other)).count()
    };
    if is_majority(support(own)) {
        return Some(ComparisonResult::Agrees);
    }
    let follow = |(node, best): &(u64, &DigestReport)| match own.is_confirmed_by(best) {
        true => ComparisonResult::Agrees,
        false => ComparisonResult::Differs { node: *node, differences: own.differences(best) },
    };
    if let Some(best) = reports.iter().find(|(_, report)| is_majority(support(report))) {
        return Some(follow(best));
    }
    let count = |kind: DigestResponse| responses.iter().filter(|(_, response)| *response == kind).count();
    let responded = reports.len() + count(DigestResponse::Abstains);
    if progress == PollProgress::InProgress
        || !is_majority(responded)
        || count(DigestResponse::AlreadyPast) > 0
    {
        return None;
    }
    if reports.len() == 1 {
        return Some(ComparisonResult::Unopposed);
    }
    let is_split = support(own) < reports.len();
    if is_split && responded < voters && progress < PollProgress::TimedOut {
        return None;
    }
    let best = reports.iter().max_by_key(|(node, report)| (support(report), report.rank(*node)))?;
    Some(match follow(best) {
        ComparisonResult::Differs { node, differences } if reports.len() < voters => {
            ComparisonResult::Outranked { node, differences }
        }
        ComparisonResult::Agrees if is_split => ComparisonResult::Unopposed,
        result => result,
    })
}

/// Evaluates the report of a standby (a permanent learner), which counts in no majority.
pub(in crate::raft) fn evaluate_standby(
    own: &DigestReport,
    responses: &[(u64, DigestResponse)],
    voters: usize,
    progress: PollProgress,
) -> Option<ComparisonResult> {
    let reports = responses.iter().filter_map(|(node, response)| match response {
        DigestResponse::Report(report) => Some((*node, report)),
        DigestResponse::NotYet | DigestResponse::AlreadyPast | DigestResponse::Abstains => None,
    });
    let support = |candidate: &DigestReport| {
        reports.clone().filter(|(_, other)| candidate.is_confirmed_by(other)).count()
    };
    debug_assert!(responses.len() <= voters, "each voter responds at most once");
    let quorum = Quorum::for_voters(voters);
    if quorum.is_met_by(support(own)) {
        return Some(ComparisonResult::Agrees);
    }
    if let Some((node, best)) = reports.clone().find(|(_, report)| quorum.is_met_by(support(report))) {
        return Some(ComparisonResult::Differs { node, differences: own.differences(best) });
    }
    (progress == PollProgress::TimedOut && support(own) == reports.count().max(1))
        .then_some(ComparisonResult::Unopposed)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn with_end(end: u64) -> DigestReport {
        DigestReport { queues: Digest::from_offset(&["T"], 0, end), ..DigestReport::default() }
    }

    fn evaluate_three(
        own: &DigestReport,
        others: [DigestResponse; 2],
        progress: PollProgress,
    ) -> Option<ComparisonResult> {
        let responses: Vec<_> = (1..).zip(others).collect();
        evaluate(0, own, &responses, 3, progress)
    }

    fn differs_from(node: u64) -> Option<ComparisonResult> {
        Some(ComparisonResult::Differs { node, differences: vec!["consume queues".to_owned()] })
    }

    #[test]
    fn the_majority_decides_as_soon_as_there_is_one() {
        let report = |end| DigestResponse::Report(with_end(end));
        assert_eq!(
            evaluate_three(&with_end(5), [report(5), DigestResponse::NotYet], PollProgress::InProgress),
            Some(ComparisonResult::Agrees)
        );
        assert_eq!(
            evaluate_three(&with_end(9), [report(5), report(5)], PollProgress::InProgress),
            differs_from(1)
        );
        assert_eq!(
            evaluate(0, &with_end(5), &[], 1, PollProgress::InProgress),
            Some(ComparisonResult::Agrees)
        );
    }

    #[test]
    fn a_replica_that_reaches_no_majority_decides_nothing() {
        for others in [
            [DigestResponse::NotYet, DigestResponse::NotYet],
            [DigestResponse::AlreadyPast, DigestResponse::Abstains],
        ] {
            assert_eq!(evaluate_three(&with_end(5), others, PollProgress::TimedOut), None);
        }
    }

    #[test]
    fn of_two_replicas_that_differ_the_one_with_more_messages_serves_and_both_states_wait_for_the_third() {
        let others = |end| [DigestResponse::Report(with_end(end)), DigestResponse::NotYet];
        assert_eq!(evaluate_three(&with_end(0), others(5), PollProgress::AllPolled), None);
        let outranked =
            Some(ComparisonResult::Outranked { node: 1, differences: vec!["consume queues".to_owned()] });
        assert_eq!(evaluate_three(&with_end(0), others(5), PollProgress::TimedOut), outranked);
        assert_eq!(
            evaluate_three(&with_end(5), others(0), PollProgress::TimedOut),
            Some(ComparisonResult::Unopposed)
        );
    }

    #[test]
    fn a_confirmed_state_outranks_a_larger_one_that_was_just_loaded() {
        let (confirmed, loaded) = (DigestReport { has_agreed: true, ..with_end(3) }, with_end(5));
        let against = |other: &DigestReport| [DigestResponse::Report(other.clone()), DigestResponse::NotYet];
        let outranked =
            Some(ComparisonResult::Outranked { node: 1, differences: vec!["consume queues".to_owned()] });
        assert_eq!(
            evaluate_three(&confirmed, against(&loaded), PollProgress::TimedOut),
            Some(ComparisonResult::Unopposed)
        );
        assert_eq!(evaluate_three(&loaded, against(&confirmed), PollProgress::TimedOut), outranked);
    }

    #[test]
    fn of_three_replicas_that_all_differ_the_one_with_most_messages_is_kept() {
        let report = |end| DigestResponse::Report(with_end(end));
        assert_eq!(
            evaluate_three(&with_end(1), [report(2), report(3)], PollProgress::AllPolled),
            differs_from(2)
        );
        assert_eq!(
            evaluate_three(&with_end(4), [report(2), report(3)], PollProgress::AllPolled),
            Some(ComparisonResult::Unopposed)
        );
    }

    #[test]
    fn replicas_that_abstain_do_not_keep_a_replica_from_leading() {
        let others = || [DigestResponse::Abstains, DigestResponse::NotYet];
        assert_eq!(evaluate_three(&with_end(5), others(), PollProgress::InProgress), None);
        assert_eq!(
            evaluate_three(&with_end(5), others(), PollProgress::AllPolled),
            Some(ComparisonResult::Unopposed)
        );
    }

    #[test]
    fn an_entry_that_only_one_replica_could_not_fit_shows_that_it_differs_although_the_ends_are_equal() {
        let forced = DigestReport { mismatch_index: Some(7), is_in_doubt: true, ..with_end(5) };
        let both = |report: &DigestReport| {
            [DigestResponse::Report(report.clone()), DigestResponse::Report(report.clone())]
        };
        assert_eq!(evaluate_three(&forced, both(&with_end(5)), PollProgress::AllPolled), differs_from(1));
        assert_eq!(
            evaluate_three(&forced, both(&forced), PollProgress::AllPolled),
            Some(ComparisonResult::Agrees)
        );
        assert_eq!(
            evaluate_three(&with_end(5), both(&forced), PollProgress::AllPolled),
            Some(ComparisonResult::Agrees)
        );
    }

    #[test]
    fn a_standby_follows_the_majority_of_the_voters_and_adds_nothing_to_it() {
        let [small, large] = [1, 2]
            .map(|size| DigestReport { queues: Digest { size, hash: size }, ..DigestReport::default() });
        let result = |reports: &[&DigestReport], voters| {
            let responses = Vec::from_iter(
                (0..).zip(reports.iter().map(|&report| DigestResponse::Report(report.clone()))),
            );
            evaluate_standby(&large, &responses, voters, PollProgress::TimedOut)
        };
        assert_matches!(result(&[&small], 1), Some(ComparisonResult::Differs { node: 0, .. }));
        assert_matches!(
            result(&[&large, &small, &small], 3),
            Some(ComparisonResult::Differs { node: 1, .. })
        );
        assert_eq!(result(&[&large, &small, &large], 3), Some(ComparisonResult::Agrees));
        assert_eq!(result(&[&large], 3), Some(ComparisonResult::Unopposed));
        assert_eq!([result(&[&large, &small], 3), result(&[], 3)], [None, None]);
    }
}
