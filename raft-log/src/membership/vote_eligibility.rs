//! Persists this node's [`VotingRight`] across restarts.
//!
//! An election with the vote of a node that is missing entries may lose committed entries. Voter and candidate both record that
//! loss, and pass it on with their votes until the broker has handled it. So every later leader knows of it too.

use disk::DiskError;
use parking_lot::Mutex;
pub(crate) use raft_rules::PreviousRun;
use raft_rules::{LogEnd, NameServerReport, VotingRight};

use crate::status::DataLoss;
use crate::storage::entry_header::EntryId;
use crate::storage::slot_file::{OpenedSlotFile, SlotFile};
use crate::storage::vote::Vote;

#[derive(Debug)]
pub(crate) struct VoteEligibility {
    right: Mutex<VotingRight>,
    /// One byte: 1 while entries are missing, otherwise the pending [`DataLoss`], or 0.
    file: Mutex<SlotFile>,
    /// The loss that the broker has not yet reconciled its metadata with.
    loss: Mutex<Option<DataLoss>>,
}

impl From<EntryId> for LogEnd {
    fn from(EntryId { term, node, index }: EntryId) -> Self {
        Self { term, node, index }
    }
}

impl VoteEligibility {
    pub(crate) fn open(opened: OpenedSlotFile, previous_run: PreviousRun) -> Result<Self, DiskError> {
        let OpenedSlotFile { mut file, record } = opened;
        let is_recorded = |loss: &DataLoss| record.as_deref() == Some(&[*loss as u8]);
        let loss = Mutex::new([DataLoss::PowerCut, DataLoss::Restore].into_iter().find(is_recorded));
        let was_missing_entries = record.is_some_and(|record| record == [1]);
        let previous_run = if previous_run == PreviousRun::Member && was_missing_entries {
            PreviousRun::LostEntries
        } else {
            previous_run
        };
        if previous_run == PreviousRun::LostEntries && !was_missing_entries {
            file.write(&[1], true)?;
        }
        Ok(Self { right: Mutex::new(VotingRight::new(previous_run)), file: Mutex::new(file), loss })
    }

    pub(crate) fn configure(&self, is_async_flush: bool, name_server_report: NameServerReport) {
        let mut right = self.right.lock();
        right.set_async_flush(is_async_flush);
        right.set_report(name_server_report);
    }

    pub(crate) fn loss(&self) -> Option<DataLoss> {
        *self.loss.lock()
    }

    /// Records a loss, durably.
    pub(crate) fn record_loss(&self, loss: DataLoss) -> Result<(), DiskError> {
        if self.loss() < Some(loss) { self.set_loss(Some(loss)) } else { Ok(()) }
    }

    /// Called when this node grants a vote or is elected. Returns whether the group may have lost entries.
    pub(crate) fn record_vote(&self) -> Result<bool, DiskError> {
        if self.is_missing_entries() {
            disk::record_coverage(disk::RareBranch::VoteWithoutEntries);
            self.record_loss(DataLoss::PowerCut)?;
        }
        Ok(self.loss().is_some())
    }

    pub(crate) fn set_loss(&self, loss: Option<DataLoss>) -> Result<(), DiskError> {
        *self.loss.lock() = loss;
        self.save()
    }

    fn save(&self) -> Result<(), DiskError> {
        let mut file = self.file.lock();
        let byte = if self.is_missing_entries() { 1 } else { self.loss().map_or(0, |loss| loss as u8) };
        file.write(&[byte], true)
    }

    /// Whether this node has everything that it acknowledged, as far as it and the other members know.
    pub(crate) fn may_vote(&self) -> bool {
        self.right.lock().is_eligible()
    }

    /// Whether this node may vote for a candidate, including itself, with this last entry.
    pub(crate) fn may_vote_for(&self, last: Option<EntryId>) -> bool {
        self.right.lock().may_vote_for(last.map(LogEnd::from))
    }

    pub(crate) fn name_server_report(&self) -> NameServerReport {
        self.right.lock().report()
    }

    pub(crate) fn set_name_server_report(&self, name_server_report: NameServerReport) {
        self.right.lock().set_report(name_server_report);
    }

    /// Whether a non-empty log that ends with `last` is missing a commit that the name servers know.
    pub(crate) fn is_missing_known_commit(&self, last: Option<EntryId>) -> bool {
        last.is_some() && self.right.lock().is_missing_known_commit(last.map(LogEnd::from))
    }

    /// Records that every voter has reported its last entry, and that `latest` is the most recent.
    pub(crate) fn record_latest_entry_of_all_voters(&self, latest: EntryId) -> Result<(), DiskError> {
        let has_lost = {
            let mut right = self.right.lock();
            let was_refused = right.is_missing_entries() && !right.may_vote_for(Some(latest.into()));
            if right.record_latest_entry(latest.into()) && was_refused {
                tracing::warn!(
                    ?latest,
                    "every voter has reported its last entry; this node will vote for the most up-to-date one"
                );
            }
            right.has_lost_known_commit()
        };
        if has_lost { self.record_loss(DataLoss::PowerCut) } else { Ok(()) }
    }

    /// Whether other members have yet to confirm that nothing is missing here.
    pub(crate) fn awaits_confirmation(&self) -> bool {
        self.right.lock().is_confirming()
    }

    /// Whether this node is known to be missing entries that it acknowledged.
    pub(crate) fn is_missing_entries(&self) -> bool {
        self.right.lock().is_missing_entries()
    }

    /// Records a member's confirmation that nothing is missing here; `needed` of them restore the vote.
    pub(crate) fn confirm(&self, member: Option<u64>, needed: usize) {
        self.right.lock().confirm(member, needed);
    }

    /// Persists that entries are missing here. Returns whether that is new.
    pub(crate) fn record_missing_entries(&self) -> Result<bool, DiskError> {
        let is_new = self.right.lock().record_lost_entries();
        if is_new {
            self.file.lock().write(&[1], true)?;
        }
        Ok(is_new)
    }

    pub(crate) fn record_leader(&self, vote: Vote, last: u64) {
        let Vote { term, node, is_committed } = vote;
        if is_committed && self.right.lock().record_leader(LogEnd { term, node, index: last }) {
            tracing::info!(leader = node, term, last, "catching up with the leader before voting again");
        }
    }

    /// Restores the right to vote once everything that the leader held is committed here. Returns whether it did.
    pub(crate) fn restore_vote_if_caught_up(&self, committed: Option<u64>) -> Result<bool, DiskError> {
        let is_done = self.right.lock().has_caught_up(committed);
        if is_done {
            self.restore_vote()?;
        }
        Ok(is_done)
    }

    /// Lets this node vote, because nothing is missing any more.
    pub(crate) fn restore_vote(&self) -> Result<(), DiskError> {
        let was_missing_entries = self.is_missing_entries();
        self.right.lock().restore_vote();
        if was_missing_entries { self.save() } else { Ok(()) }
    }

    /// Restores the vote on an operator's command. `last` is this log's last entry.
    pub(crate) fn force(&self, last: Option<EntryId>) -> Result<(), DiskError> {
        if self.is_missing_known_commit(last) {
            self.record_loss(DataLoss::PowerCut)?;
        }
        self.right.lock().force_eligible();
        self.save()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use doubles::MemDisk;

    use super::*;

    fn leader(term: u64) -> Vote {
        Vote { term, node: 1, is_committed: true }
    }

    fn open(disk: &MemDisk, past: PreviousRun) -> VoteEligibility {
        VoteEligibility::open(SlotFile::open(disk, Path::new("/eligibility")).unwrap(), past).unwrap()
    }

    #[test]
    fn a_member_votes_once_enough_others_confirm_that_it_is_missing_nothing() {
        let disk = MemDisk::new();
        assert!(open(&disk, PreviousRun::New).may_vote());
        let member = open(&disk, PreviousRun::Member);
        assert!(member.awaits_confirmation() && !member.may_vote());
        member.confirm(Some(2), 2);
        member.confirm(Some(2), 2);
        assert!(!member.may_vote(), "one member counts once");
        member.confirm(Some(3), 2);
        assert!(member.may_vote());
    }

    #[test]
    fn a_member_with_missing_entries_does_not_vote_until_it_has_caught_up_even_across_restarts() {
        let disk = MemDisk::new();
        let member = open(&disk, PreviousRun::Member);
        assert!(member.record_missing_entries().unwrap());
        assert!(!member.record_missing_entries().unwrap());
        member.confirm(Some(2), 1);
        assert!(
            member.is_missing_entries(),
            "a member that knows of no loss does not disprove one that does"
        );
        let member = open(&disk, PreviousRun::Member);
        assert!(member.is_missing_entries());
        assert!(!member.restore_vote_if_caught_up(Some(1000)).unwrap(), "no leader was heard yet");
        member.record_leader(leader(5), 20);
        member.record_leader(leader(5), 30);
        assert!(!member.restore_vote_if_caught_up(Some(19)).unwrap());
        assert!(member.restore_vote_if_caught_up(Some(20)).unwrap() && member.may_vote());
        assert!(open(&disk, PreviousRun::Member).awaits_confirmation());
    }
}
