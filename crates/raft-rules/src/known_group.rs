//! What a name server knows of the group that has a broker name, and what follows from that for a replica.
//!
//! Always true: a name server's word changes no store. It keeps a replica from voting, founding or serving only until the name server
//! says otherwise.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::{GroupIdentity, LogEnd, Mark};

/// What a replica says of its group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claim {
    /// The group.
    pub identity: GroupIdentity,
    /// Of a leader: the last committed entry.
    pub committed: Option<Mark>,
    /// Of a leader: the committed index when it began to lead. New entries do not make up for missing ones.
    pub began: u64,
    /// Whether it would take the offsets of another group's consumers for its own. Then it does not get that group's name yet.
    pub lacks_epoch: bool,
    /// Whether it has never stored a message.
    pub is_empty: bool,
}

/// What a name server keeps for a broker name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KnownGroup {
    /// The group.
    pub identity: GroupIdentity,
    /// The last committed entry that a leader has reported.
    pub committed: Mark,
    /// Whether a replica of the group is registered.
    pub is_running: bool,
    /// Whether its leader is.
    pub has_leader: bool,
    /// Whether it keeps the name from the group of the replica that asks: it may be serving, or has run beside that copy
    /// of itself.
    #[serde(rename = "hasOutlived")]
    pub is_defended: bool,
    /// Whether it has never stored a message, according to its leaders.
    pub is_empty: bool,
    /// Whether no group and no master has ever stored a message under the name. No consumer then has an offset to be protected.
    pub name_is_unused: bool,
    /// Whether an operator has given the group up. It keeps no replica out, and only tells one what was lost.
    pub is_forgotten: bool,
}

/// What a name server makes of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The replica belongs to the group that has the name.
    Belongs,
    /// It replaces that group or its generation.
    Replaces,
    /// It may not have the name.
    Refused(Objection),
}

/// Why a name server refuses a replica. The texts continue "the name server …".
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the texts say it")]
pub enum Objection {
    #[error("knows the broker name as that of {known}, and this replica belongs to {claimed}")]
    AnotherGroup { known: GroupIdentity, claimed: GroupIdentity },
    #[error(
        "knows generation {known} of the group, which has superseded this replica's generation {claimed}"
    )]
    Superseded { known: u64, claimed: u64 },
    #[error("saw the group commit {committed}, which this replica lacks")]
    Behind { committed: Mark },
    #[error(
        "knows of messages in {known} under this broker name, and this replica's store belongs to no group"
    )]
    NameTaken { known: GroupIdentity },
}

/// What the name servers say about the past of a replica's group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Witness {
    /// They have not been asked yet.
    Awaited,
    /// They know nothing of it, or cannot be reached.
    Nothing,
    /// They know of messages under this name, and the replica has applied nothing of any group.
    Taken,
    /// The group has committed this entry.
    Saw(Mark),
}

impl KnownGroup {
    /// Judges a claim to the name.
    pub fn judge(&self, claim: &Claim) -> Verdict {
        let (known, claimed) = (self.identity, claim.identity);
        if self.is_another(claimed) {
            // A store without a majority does not ask for the name, unless an operator has restored it.
            let is_ready =
                self.is_restored_as(claimed) || (claim.committed.is_some() && !self.awaits_epoch(claim));
            return if is_ready && self.yields_to(claimed) {
                Verdict::Replaces
            } else {
                Verdict::Refused(Objection::AnotherGroup { known, claimed })
            };
        }
        if claimed.is_retired_by(known.generation) {
            return Verdict::Refused(Objection::Superseded {
                known: known.generation,
                claimed: claimed.generation,
            });
        }
        match self.mark_for(claimed).zip(claim.committed) {
            Some((committed, own))
                if own < committed || (own.term > committed.term && claim.began <= committed.index) =>
            {
                Verdict::Refused(Objection::Behind { committed })
            }
            _ if known.is_retired_by(claimed.generation) => Verdict::Replaces,
            _ => Verdict::Belongs,
        }
    }

    /// Whether the consumers of this name would carry their offsets into the claimant's log.
    pub fn awaits_epoch(&self, claim: &Claim) -> bool {
        claim.lacks_epoch && !self.name_is_unused
    }

    /// Why a replica with this claim may not have the name.
    pub fn objection(&self, claim: &Claim) -> Option<Objection> {
        match self.judge(claim) {
            Verdict::Refused(objection) => Some(objection),
            Verdict::Belongs | Verdict::Replaces => None,
        }
    }

    /// Whether the identity is that of another group, or of a copy of this one.
    pub fn is_another(&self, identity: GroupIdentity) -> bool {
        self.identity.differs_from(identity) || self.is_restored_as(identity)
    }

    /// Whether the identity is that of another group which no operator has put in this one's place.
    pub fn is_unrelated_to(&self, identity: GroupIdentity) -> bool {
        self.identity.differs_from(identity) && !self.is_restored_as(identity)
    }

    /// Whether the identity began with a restore or an import that came after this group's generation.
    pub fn is_restored_as(&self, identity: GroupIdentity) -> bool {
        identity.restored_in > self.identity.generation
    }

    /// Whether another group gets the name once it has a leader. Only a restore or an import replaces a group that has messages, and
    /// beside any running replica that is a drill.
    pub fn yields_to(&self, other: GroupIdentity) -> bool {
        let is_replaceable = if self.is_restored_as(other) { !self.is_running } else { self.is_empty };
        is_replaceable && !self.has_leader && !self.is_defended
    }

    /// What is known after a claim without an objection.
    pub fn after(&self, claim: &Claim) -> Self {
        let claimed = claim.identity;
        let committed = self.mark_for(claimed).max(claim.committed).unwrap_or_default();
        let identity = if self.is_another(claimed) { claimed } else { self.identity.or_later(claimed) };
        Self { identity, committed, ..*self }
    }

    /// Whether this record still counts for a member with that identity when its name server has fallen silent. A later generation
    /// that was last seen without a leader may have been a drill, and no command reaches that name server.
    pub fn outlasts_silence(&self, identity: GroupIdentity) -> bool {
        !self.is_another(identity) && (self.has_leader || !identity.is_retired_by(self.identity.generation))
    }

    /// Whether a log of this group with that identity and end lacks entries that consumers may have read.
    pub fn is_ahead_of(&self, identity: GroupIdentity, end: LogEnd) -> bool {
        let is_superseded =
            !self.identity.differs_from(identity) && identity.is_retired_by(self.identity.generation);
        is_superseded || self.mark_for(identity).is_some_and(|mark| !mark.fits(Some(end)))
    }

    /// The entry that every leader with this identity must have.
    fn mark_for(&self, identity: GroupIdentity) -> Option<Mark> {
        let known = self.identity;
        let is_same_history = known.generation == identity.generation && known.losses >= identity.losses;
        (is_same_history && !known.differs_from(identity)).then_some(self.committed)
    }

    /// What follows from the answers of several name servers for the votes of a replica. It has no identity before it belongs to a group.
    pub fn witness(all: &[Self], identity: Option<GroupIdentity>) -> Witness {
        let counts = |known: &&Self| identity.is_none_or(|identity| known.mark_for(identity).is_some());
        let age = |known: &&Self| (known.identity.generation, known.identity.losses, known.committed);
        all.iter()
            .filter(counts)
            .max_by_key(age)
            .map_or(Witness::Nothing, |known| Witness::Saw(known.committed))
    }

    /// The objection for which a leader stops serving, and the position of the name server that has it.
    ///
    /// One name server's word on the leader's own group counts, because the others may have missed something. The record of another
    /// group says nothing about this one's messages.
    pub fn suspension(all: &[Self], claim: &Claim) -> Option<(usize, Objection)> {
        let is_own = |(_, known): &(usize, &Self)| !known.is_another(claim.identity);
        all.iter().enumerate().filter(is_own).find_map(|(at, known)| Some((at, known.objection(claim)?)))
    }

    /// The other group that has the name, and the position of its name server, unless some name server knows the claimant's.
    pub fn rival(all: &[Self], claim: &Claim) -> Option<(usize, Objection)> {
        let (known, claimed) = (all.first()?.identity, claim.identity);
        all.iter()
            .all(|known| known.is_another(claimed))
            .then_some((0, Objection::AnotherGroup { known, claimed }))
    }

    /// Whether every name server keeps the name for another group, so that no route would lead to a leader with this identity.
    fn keep_out(all: &[Self], identity: GroupIdentity) -> bool {
        !all.is_empty() && all.iter().all(|known| known.is_another(identity) && !known.yields_to(identity))
    }

    /// Whether a leader without the name refuses requests, because no consumer would find its messages. A group without messages
    /// stops only a group that has never served.
    pub fn stop(all: &[Self], identity: GroupIdentity, is_new: bool) -> bool {
        Self::keep_out(all, identity) && (is_new || all.iter().any(|known| !known.is_empty))
    }

    /// Whether a leader with this identity is refused, and another member may not be: it can have other name servers, or know the
    /// identity that this one missed under an earlier release.
    ///
    /// A later generation supersedes all members. One that has not heard of it yet would acknowledge messages.
    pub fn refuses_only(all: &[Self], identity: GroupIdentity) -> bool {
        Self::keep_out(all, identity)
            || (identity.id == 0 && Self::suspension(all, &Claim { identity, ..Claim::default() }).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: u64) -> GroupIdentity {
        GroupIdentity { id, ..GroupIdentity::default() }
    }

    fn leader(identity: GroupIdentity, term: u64, index: u64) -> Claim {
        Claim { identity, committed: Some(Mark { term, index }), began: index, ..Claim::default() }
    }

    fn known(claim: Claim) -> KnownGroup {
        KnownGroup::default().after(&claim)
    }

    #[test]
    fn another_group_an_older_generation_and_a_leader_that_is_behind_are_refused() {
        let current = group(1).taken_over(0, 10, 0);
        let known = KnownGroup { has_leader: true, ..known(leader(current, 3, 20)) };
        let refuses = |claim| known.objection(&claim);
        assert_eq!(refuses(leader(current, 4, 21)), None);
        assert_eq!(refuses(Claim { identity: current, ..Claim::default() }), None);
        assert!(matches!(
            refuses(Claim { began: 20, ..leader(current, 9, 99) }),
            Some(Objection::Behind { .. })
        ));
        assert!(matches!(refuses(leader(current, 2, 99)), Some(Objection::Behind { .. })));
        assert!(matches!(refuses(leader(group(1), 9, 99)), Some(Objection::Superseded { .. })));
        assert!(matches!(refuses(leader(group(0), 9, 99)), Some(Objection::Superseded { .. })));
        let stranger = group(2).taken_over(0, 99, 0);
        assert!(matches!(refuses(leader(stranger, 9, 99)), Some(Objection::AnotherGroup { .. })));
    }

    #[test]
    fn a_group_that_is_down_yields_to_the_leader_of_another_one_only_if_it_has_no_messages() {
        let old = leader(group(1).taken_over(0, 10, 0).restored().after_loss(), 3, 20);
        let new = leader(GroupIdentity::founded(old.identity.generation, 2), 1, 1);
        for (with_messages, claim) in [(known(old), new), (known(new), old)] {
            assert!(with_messages.objection(&claim).is_some());
            let empty = KnownGroup { is_empty: true, ..with_messages };
            assert_eq!(empty.judge(&claim), Verdict::Replaces);
            assert_eq!(empty.after(&claim).identity, claim.identity);
            assert!(empty.objection(&Claim { committed: None, ..claim }).is_some());
            assert!(empty.objection(&Claim { lacks_epoch: true, ..claim }).is_some());
            assert!(KnownGroup { is_defended: true, ..empty }.objection(&claim).is_some());
        }
    }

    #[test]
    fn a_group_without_messages_stops_only_a_new_one_and_only_while_it_runs() {
        let with_messages = known(leader(group(1), 3, 20));
        let empty = KnownGroup { is_empty: true, ..with_messages };
        let running = KnownGroup { has_leader: true, ..empty };
        for is_new in [false, true] {
            assert!(KnownGroup::stop(&[with_messages], group(2), is_new));
            assert!(!KnownGroup::stop(&[with_messages, known(leader(group(2), 1, 1))], group(2), is_new));
            assert!(!KnownGroup::stop(&[empty], group(2), is_new));
            assert_eq!(KnownGroup::stop(&[running], group(2), is_new), is_new);
        }
    }

    #[test]
    fn a_silent_name_server_still_vouches_for_entries_and_for_a_take_over_that_served() {
        let later = known(leader(group(1).taken_over(0, 10, 0), 4, 2));
        assert!(known(leader(group(1), 3, 20)).outlasts_silence(group(1)));
        assert!(KnownGroup { has_leader: true, ..later }.outlasts_silence(group(1)));
        assert!(!later.outlasts_silence(group(1)));
        assert!(!KnownGroup { has_leader: true, ..later }.outlasts_silence(group(2)));
    }

    #[test]
    fn a_take_over_and_a_known_loss_may_be_behind() {
        let known = known(leader(group(1), 3, 20));
        for identity in [group(1).taken_over(0, 10, 0), group(1).after_loss()] {
            let claim = leader(identity, 2, 5);
            assert_eq!(known.objection(&claim), None);
            assert_eq!(
                (known.after(&claim).identity, Some(known.after(&claim).committed)),
                (identity, claim.committed)
            );
        }
    }

    #[test]
    fn a_store_without_an_id_replaces_a_group_only_on_purpose_and_while_that_is_down() {
        let imported = leader(GroupIdentity::default().taken_over(0, 10, 2), 1, 1);
        let down = known(leader(group(1), 3, 20));
        assert_eq!(down.objection(&imported), None);
        assert_eq!(down.after(&imported).identity, imported.identity);
        assert!(KnownGroup { is_running: true, ..down }.objection(&imported).is_some());
    }

    #[test]
    fn a_restored_copy_replaces_its_group_only_while_that_is_down() {
        let restored = leader(group(1).taken_over(0, 10, 2).restored(), 2, 5);
        let down = known(leader(group(1), 3, 20));
        let running = KnownGroup { is_running: true, ..down };
        assert_eq!(down.objection(&restored), None);
        assert!(running.objection(&restored).is_some());
        assert!(KnownGroup { is_defended: true, ..down }.objection(&restored).is_some());
        let replaced = KnownGroup { is_running: true, ..down.after(&restored) };
        assert_eq!(KnownGroup::suspension(&[running, replaced], &restored), None);
        assert!(KnownGroup::suspension(&[running, replaced], &leader(group(1), 3, 20)).is_some());
    }

    #[test]
    fn a_shorter_log_and_an_earlier_generation_lack_what_was_committed() {
        let (current, end) = (group(1).taken_over(0, 10, 0), |index| LogEnd { term: 3, node: 0, index });
        let known = known(leader(current, 3, 20));
        assert!(known.is_ahead_of(current, end(19)) && known.is_ahead_of(group(1), end(99)));
        assert!(!known.is_ahead_of(current, end(20)) && !known.is_ahead_of(group(2), end(1)));
        assert!(!known.is_ahead_of(current.after_loss(), end(19)), "the group has dealt with it");
    }

    #[test]
    fn a_replica_that_does_not_know_the_id_of_its_group_is_accepted_and_erases_nothing() {
        let (known, forgetful) = (known(leader(group(1), 3, 20)), leader(group(0), 4, 30));
        assert_eq!(known.objection(&forgetful), None);
        assert_eq!(known.after(&forgetful).identity, group(1));
    }

    #[test]
    fn a_superseded_leader_hands_over_only_if_it_does_not_know_its_group() {
        let later = [known(leader(group(1).taken_over(0, 10, 0), 4, 2))];
        assert!(!KnownGroup::refuses_only(&later, group(1)));
        assert!(KnownGroup::refuses_only(&later, group(0)) && KnownGroup::refuses_only(&later, group(2)));
        assert!(!KnownGroup::refuses_only(&later, later[0].identity));
    }

    #[test]
    fn of_name_servers_that_disagree_one_with_news_of_the_own_group_counts() {
        let claim = leader(group(1), 3, 20);
        let (same, other) = (known(claim), known(leader(group(2), 1, 1)));
        let later = known(leader(group(1).taken_over(0, 10, 0), 4, 2));
        assert_eq!(KnownGroup::suspension(&[other, same], &claim), None);
        assert_eq!(KnownGroup::suspension(&[KnownGroup { has_leader: true, ..other }], &claim), None);
        assert!(KnownGroup::rival(&[other], &claim).is_some());
        assert_eq!(KnownGroup::rival(&[other, same], &claim), None);
        assert!(matches!(KnownGroup::suspension(&[same, later], &claim), Some((1, _))));
        assert_eq!(KnownGroup::witness(&[other, same], Some(group(1))), Witness::Saw(same.committed));
        assert_eq!(KnownGroup::witness(&[same, later], None), Witness::Saw(later.committed));
    }
}
