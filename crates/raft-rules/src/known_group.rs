//! A name server's record of the Raft group that owns a broker name, and what that record allows a replica to do.
//!
//! Invariant: a name server's response modifies no store. It keeps a replica from voting, bootstrapping or serving only
//! until the name server says otherwise.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::{CommitPoint, GroupIdentity, LogEnd};

/// A replica's claim to a broker name: what it reports about its group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupClaim {
    /// The group.
    pub identity: GroupIdentity,
    /// Leaders only: the last committed entry.
    pub committed: Option<CommitPoint>,
    /// Leaders only: the commit index when the leadership started. Later entries do not make up for missing ones.
    #[serde(rename = "began")]
    pub start_index: u64,
    /// Whether the group has yet to start a *loss epoch*, which rewinds consumers whose offsets refer to lost messages. Without
    /// one it cannot take a name that another group has used.
    pub lacks_epoch: bool,
    /// Whether the group has never stored a message.
    pub is_empty: bool,
}

/// A name server's record for a broker name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KnownGroup {
    /// The group.
    pub identity: GroupIdentity,
    /// The last committed entry that a leader has reported.
    pub committed: CommitPoint,
    /// Whether a replica of the group is registered.
    pub is_running: bool,
    /// Whether the group's leader is registered.
    pub has_leader: bool,
    /// Whether the group keeps the name against the requester's group: it may be serving, or the requester is a restored copy and
    /// both have run at the same time.
    #[serde(rename = "hasOutlived")]
    pub is_defended: bool,
    /// Whether the group has never stored a message, according to its leaders.
    pub is_empty: bool,
    /// Whether no group or master has ever stored a message under the name, so that no consumer offset needs
    /// protection.
    pub name_is_unused: bool,
    /// Whether an operator has run `forgetBroker`. The record then blocks no replica, and only tells it what was lost.
    pub is_forgotten: bool,
}

/// A name server's decision on a [`GroupClaim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimDecision {
    /// The replica belongs to the group that owns the name.
    Belongs,
    /// The replica's group replaces the owner, or is a later generation of it (restarted from one store).
    Replaces,
    /// The replica may not use the name.
    Refused(ClaimObjection),
}

/// Why a name server refuses a replica. The texts continue "the name server …".
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the error texts document the variants")]
pub enum ClaimObjection {
    #[error("has assigned the broker name to {known}, but this replica belongs to {claimed}")]
    AnotherGroup { known: GroupIdentity, claimed: GroupIdentity },
    #[error(
        "knows generation {known} of the group, which has superseded this replica's generation {claimed}"
    )]
    Superseded { known: u64, claimed: u64 },
    #[error("saw the group commit {committed}, which this replica is missing")]
    Behind { committed: CommitPoint },
    #[error(
        "knows of messages in {known} under this broker name, but this replica's store belongs to no group"
    )]
    NameTaken { known: GroupIdentity },
}

/// What the name servers know about the commits of a replica's group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum NameServerReport {
    /// The name servers have not responded yet.
    Pending,
    /// The name servers do not know the group, or are unreachable.
    Unknown,
    /// The name servers know of messages under this name, and the replica has applied no entry of any group.
    NameTaken,
    /// The group has committed this entry.
    Committed(CommitPoint),
}

impl KnownGroup {
    /// Decides on a claim to the name.
    pub fn evaluate(&self, claim: &GroupClaim) -> ClaimDecision {
        let (known, claimed) = (self.identity, claim.identity);
        if self.is_other_group(claimed) {
            // Only a leader or a restored store may take the name.
            let is_ready = self.predates_restore(claimed)
                || (claim.committed.is_some() && !self.needs_loss_epoch(claim));
            return if is_ready && self.yields_to(claimed) {
                ClaimDecision::Replaces
            } else {
                ClaimDecision::Refused(ClaimObjection::AnotherGroup { known, claimed })
            };
        }
        if claimed.is_retired_by(known.generation) {
            return ClaimDecision::Refused(ClaimObjection::Superseded {
                known: known.generation,
                claimed: claimed.generation,
            });
        }
        match self.required_commit(claimed).zip(claim.committed) {
            // A leader of a later term must have started after the known commit. Otherwise it has overwritten that
            // entry, however far it has committed since.
            Some((committed, own))
                if own < committed || (own.term > committed.term && claim.start_index <= committed.index) =>
            {
                ClaimDecision::Refused(ClaimObjection::Behind { committed })
            }
            _ if known.is_retired_by(claimed.generation) => ClaimDecision::Replaces,
            _ => ClaimDecision::Belongs,
        }
    }

    /// Whether the claimant needs a loss epoch first, because consumers would carry their old offsets into its log.
    pub fn needs_loss_epoch(&self, claim: &GroupClaim) -> bool {
        claim.lacks_epoch && !self.name_is_unused
    }

    /// Why a replica with this claim may not have the name.
    pub fn objection(&self, claim: &GroupClaim) -> Option<ClaimObjection> {
        match self.evaluate(claim) {
            ClaimDecision::Refused(objection) => Some(objection),
            ClaimDecision::Belongs | ClaimDecision::Replaces => None,
        }
    }

    /// Whether the identity is that of another group, or of a copy of this one.
    pub fn is_other_group(&self, identity: GroupIdentity) -> bool {
        self.identity.differs_from(identity) || self.predates_restore(identity)
    }

    /// Whether `identity` is another group, and not an operator's restore or import that replaces this one.
    pub fn is_unrelated_to(&self, identity: GroupIdentity) -> bool {
        self.identity.differs_from(identity) && !self.predates_restore(identity)
    }

    /// Whether `identity` stems from a restore or an import after this group's generation.
    pub fn predates_restore(&self, identity: GroupIdentity) -> bool {
        identity.restored_in > self.identity.generation
    }

    /// Whether `other` gets the name once it has a leader. Only a restore or an import replaces a group that has messages, and
    /// only while none of the group's replicas runs: otherwise it is taken for a restore rehearsal.
    pub fn yields_to(&self, other: GroupIdentity) -> bool {
        let is_replaceable = if self.predates_restore(other) { !self.is_running } else { self.is_empty };
        is_replaceable && !self.has_leader && !self.is_defended
    }

    /// The record after accepting `claim`.
    pub fn after_claim(&self, claim: &GroupClaim) -> Self {
        let claimed = claim.identity;
        let committed = self.required_commit(claimed).max(claim.committed).unwrap_or_default();
        let identity = if self.is_other_group(claimed) { claimed } else { self.identity.merge(claimed) };
        Self { identity, committed, ..*self }
    }

    /// Whether this cached record still applies to a member with `identity` while its name server is unreachable. The record of a
    /// later generation without a leader does not: it may stem from a rehearsal, and `forgetBroker` cannot reach it.
    pub fn is_valid_when_unreachable(&self, identity: GroupIdentity) -> bool {
        !self.is_other_group(identity)
            && (self.has_leader || !identity.is_retired_by(self.identity.generation))
    }

    /// Whether a log with `identity` and `end` is missing entries that consumers may have read.
    pub fn is_ahead_of(&self, identity: GroupIdentity, end: LogEnd) -> bool {
        let is_superseded =
            !self.identity.differs_from(identity) && identity.is_retired_by(self.identity.generation);
        is_superseded || self.required_commit(identity).is_some_and(|commit| !commit.may_be_in(Some(end)))
    }

    /// The entry that every leader with this identity must have.
    fn required_commit(&self, identity: GroupIdentity) -> Option<CommitPoint> {
        let known = self.identity;
        let is_same_history = known.generation == identity.generation && known.losses >= identity.losses;
        (is_same_history && !known.differs_from(identity)).then_some(self.committed)
    }

    /// Combines several name servers' records into the report that restricts a replica's vote. `identity` is `None`
    /// until the replica belongs to a group.
    pub fn report(all: &[Self], identity: Option<GroupIdentity>) -> NameServerReport {
        let applies =
            |known: &&Self| identity.is_none_or(|identity| known.required_commit(identity).is_some());
        let recency = |known: &&Self| (known.identity.generation, known.identity.losses, known.committed);
        all.iter()
            .filter(applies)
            .max_by_key(recency)
            .map_or(NameServerReport::Unknown, |known| NameServerReport::Committed(known.committed))
    }

    /// The objection that makes a leader stop serving, and the index of the name server that raises it.
    ///
    /// One name server's objection about the leader's own group suffices, because the others may be stale. A record of
    /// another group says nothing about this group's messages.
    pub fn suspending_objection(all: &[Self], claim: &GroupClaim) -> Option<(usize, ClaimObjection)> {
        let is_own = |(_, known): &(usize, &Self)| !known.is_other_group(claim.identity);
        all.iter().enumerate().filter(is_own).find_map(|(at, known)| Some((at, known.objection(claim)?)))
    }

    /// The other group that owns the name, and the index of its name server, unless some name server knows the
    /// claimant's group.
    pub fn other_owner_objection(all: &[Self], claim: &GroupClaim) -> Option<(usize, ClaimObjection)> {
        let (known, claimed) = (all.first()?.identity, claim.identity);
        all.iter()
            .all(|known| known.is_other_group(claimed))
            .then_some((0, ClaimObjection::AnotherGroup { known, claimed }))
    }

    /// Whether every name server keeps the name for another group, so that no route would lead to a leader with this identity.
    fn is_rejected_by_all(all: &[Self], identity: GroupIdentity) -> bool {
        !all.is_empty()
            && all.iter().all(|known| known.is_other_group(identity) && !known.yields_to(identity))
    }

    /// Whether a leader that does not own the name must refuse requests, because no consumer would find its messages.
    /// An owner without messages stops only a group that has never served (`is_new`).
    pub fn must_stop_serving(all: &[Self], identity: GroupIdentity, is_new: bool) -> bool {
        Self::is_rejected_by_all(all, identity) && (is_new || all.iter().any(|known| !known.is_empty))
    }

    /// Whether this leader is refused while another member may be accepted: that member may use other name servers, or know the
    /// group id, which this replica missed while it ran an earlier release.
    ///
    /// A later generation does not qualify: it supersedes all members, and an unaware one would acknowledge messages.
    pub fn rejects_only_this_replica(all: &[Self], identity: GroupIdentity) -> bool {
        Self::is_rejected_by_all(all, identity)
            || (identity.id == 0
                && Self::suspending_objection(all, &GroupClaim { identity, ..GroupClaim::default() })
                    .is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn group(id: u64) -> GroupIdentity {
        GroupIdentity { id, ..GroupIdentity::default() }
    }

    fn leader(identity: GroupIdentity, term: u64, index: u64) -> GroupClaim {
        GroupClaim {
            identity,
            committed: Some(CommitPoint { term, index }),
            start_index: index,
            ..GroupClaim::default()
        }
    }

    fn known(claim: GroupClaim) -> KnownGroup {
        KnownGroup::default().after_claim(&claim)
    }

    #[test]
    fn another_group_an_older_generation_and_a_leader_that_is_behind_are_refused() {
        let current = group(1).after_take_over(0, 10, 0);
        let known = KnownGroup { has_leader: true, ..known(leader(current, 3, 20)) };
        let refuses = |claim| known.objection(&claim);
        assert_eq!(refuses(leader(current, 4, 21)), None);
        assert_eq!(refuses(GroupClaim { identity: current, ..GroupClaim::default() }), None);
        assert_matches!(
            refuses(GroupClaim { start_index: 20, ..leader(current, 9, 99) }),
            Some(ClaimObjection::Behind { .. })
        );
        assert_matches!(refuses(leader(current, 2, 99)), Some(ClaimObjection::Behind { .. }));
        assert_matches!(refuses(leader(group(1), 9, 99)), Some(ClaimObjection::Superseded { .. }));
        assert_matches!(refuses(leader(group(0), 9, 99)), Some(ClaimObjection::Superseded { .. }));
        let foreign = group(2).after_take_over(0, 99, 0);
        assert_matches!(refuses(leader(foreign, 9, 99)), Some(ClaimObjection::AnotherGroup { .. }));
    }

    #[test]
    fn a_group_that_is_down_yields_to_the_leader_of_another_one_only_if_it_has_no_messages() {
        let old = leader(group(1).after_take_over(0, 10, 0).restored().after_loss(), 3, 20);
        let new = leader(GroupIdentity::bootstrapped(old.identity.generation, 2), 1, 1);
        for (with_messages, claim) in [(known(old), new), (known(new), old)] {
            assert!(with_messages.objection(&claim).is_some());
            let empty = KnownGroup { is_empty: true, ..with_messages };
            assert_eq!(empty.evaluate(&claim), ClaimDecision::Replaces);
            assert_eq!(empty.after_claim(&claim).identity, claim.identity);
            assert!(empty.objection(&GroupClaim { committed: None, ..claim }).is_some());
            assert!(empty.objection(&GroupClaim { lacks_epoch: true, ..claim }).is_some());
            assert!(KnownGroup { is_defended: true, ..empty }.objection(&claim).is_some());
        }
    }

    #[test]
    fn a_group_without_messages_stops_only_a_new_one_and_only_while_it_runs() {
        let with_messages = known(leader(group(1), 3, 20));
        let empty = KnownGroup { is_empty: true, ..with_messages };
        let running = KnownGroup { has_leader: true, ..empty };
        for is_new in [false, true] {
            assert!(KnownGroup::must_stop_serving(&[with_messages], group(2), is_new));
            assert!(!KnownGroup::must_stop_serving(
                &[with_messages, known(leader(group(2), 1, 1))],
                group(2),
                is_new
            ));
            assert!(!KnownGroup::must_stop_serving(&[empty], group(2), is_new));
            assert_eq!(KnownGroup::must_stop_serving(&[running], group(2), is_new), is_new);
        }
    }

    #[test]
    fn an_unreachable_name_servers_record_still_counts_for_entries_and_for_a_take_over_that_served() {
        let later = known(leader(group(1).after_take_over(0, 10, 0), 4, 2));
        assert!(known(leader(group(1), 3, 20)).is_valid_when_unreachable(group(1)));
        assert!(KnownGroup { has_leader: true, ..later }.is_valid_when_unreachable(group(1)));
        assert!(!later.is_valid_when_unreachable(group(1)));
        assert!(!KnownGroup { has_leader: true, ..later }.is_valid_when_unreachable(group(2)));
    }

    #[test]
    fn a_take_over_and_a_known_loss_may_be_behind() {
        let known = known(leader(group(1), 3, 20));
        for identity in [group(1).after_take_over(0, 10, 0), group(1).after_loss()] {
            let claim = leader(identity, 2, 5);
            assert_eq!(known.objection(&claim), None);
            assert_eq!(
                (known.after_claim(&claim).identity, Some(known.after_claim(&claim).committed)),
                (identity, claim.committed)
            );
        }
    }

    #[test]
    fn a_store_without_an_id_replaces_a_group_only_on_purpose_and_while_that_is_down() {
        let imported = leader(GroupIdentity::default().after_take_over(0, 10, 2), 1, 1);
        let down = known(leader(group(1), 3, 20));
        assert_eq!(down.objection(&imported), None);
        assert_eq!(down.after_claim(&imported).identity, imported.identity);
        assert!(KnownGroup { is_running: true, ..down }.objection(&imported).is_some());
    }

    #[test]
    fn a_restored_copy_replaces_its_group_only_while_that_is_down() {
        let restored = leader(group(1).after_take_over(0, 10, 2).restored(), 2, 5);
        let down = known(leader(group(1), 3, 20));
        let running = KnownGroup { is_running: true, ..down };
        assert_eq!(down.objection(&restored), None);
        assert!(running.objection(&restored).is_some());
        assert!(KnownGroup { is_defended: true, ..down }.objection(&restored).is_some());
        let replaced = KnownGroup { is_running: true, ..down.after_claim(&restored) };
        assert_eq!(KnownGroup::suspending_objection(&[running, replaced], &restored), None);
        assert!(KnownGroup::suspending_objection(&[running, replaced], &leader(group(1), 3, 20)).is_some());
    }

    #[test]
    fn a_shorter_log_and_an_earlier_generation_are_missing_committed_entries() {
        let (current, end) = (group(1).after_take_over(0, 10, 0), |index| LogEnd { term: 3, node: 0, index });
        let known = known(leader(current, 3, 20));
        assert!(known.is_ahead_of(current, end(19)) && known.is_ahead_of(group(1), end(99)));
        assert!(!known.is_ahead_of(current, end(20)) && !known.is_ahead_of(group(2), end(1)));
        assert!(!known.is_ahead_of(current.after_loss(), end(19)), "the group has dealt with it");
    }

    #[test]
    fn a_replica_that_does_not_know_the_id_of_its_group_is_accepted_and_erases_nothing() {
        let (known, without_id) = (known(leader(group(1), 3, 20)), leader(group(0), 4, 30));
        assert_eq!(known.objection(&without_id), None);
        assert_eq!(known.after_claim(&without_id).identity, group(1));
    }

    #[test]
    fn a_superseded_leader_transfers_leadership_only_if_it_does_not_know_its_group() {
        let later = [known(leader(group(1).after_take_over(0, 10, 0), 4, 2))];
        assert!(!KnownGroup::rejects_only_this_replica(&later, group(1)));
        assert!(
            KnownGroup::rejects_only_this_replica(&later, group(0))
                && KnownGroup::rejects_only_this_replica(&later, group(2))
        );
        assert!(!KnownGroup::rejects_only_this_replica(&later, later[0].identity));
    }

    #[test]
    fn if_name_servers_disagree_the_one_that_knows_the_leaders_group_counts() {
        let claim = leader(group(1), 3, 20);
        let (same, other) = (known(claim), known(leader(group(2), 1, 1)));
        let later = known(leader(group(1).after_take_over(0, 10, 0), 4, 2));
        assert_eq!(KnownGroup::suspending_objection(&[other, same], &claim), None);
        assert_eq!(
            KnownGroup::suspending_objection(&[KnownGroup { has_leader: true, ..other }], &claim),
            None
        );
        assert!(KnownGroup::other_owner_objection(&[other], &claim).is_some());
        assert_eq!(KnownGroup::other_owner_objection(&[other, same], &claim), None);
        assert_matches!(KnownGroup::suspending_objection(&[same, later], &claim), Some((1, _)));
        assert_eq!(
            KnownGroup::report(&[other, same], Some(group(1))),
            NameServerReport::Committed(same.committed)
        );
        assert_eq!(KnownGroup::report(&[same, later], None), NameServerReport::Committed(later.committed));
    }
}
