//! Diagnoses the problems of a single replica, which do not depend on whether its Raft group has a majority.

use super::advice::{
    Diagnosis, DiagnosisCause, RecoveryStep, ShellCommand, admin_address, describe_store, join_with_and,
    move_store_step,
};
use super::facts::{MembershipStatus, PeerContact, ReplicaActivity, ReplicaFacts};
use crate::known_group::ClaimObjection;

/// Diagnoses a replica that a take-over (`--beginNewGroup` on another store) has excluded for good. `leader` is known only to
/// admin tools; it knows best whether it still verifies its log.
pub(super) fn retired(own: &ReplicaFacts, leader: Option<&ReplicaFacts>) -> Diagnosis {
    let successor = leader.filter(|leader| own.identity.is_retired_by(leader.identity.generation));
    let supplies_repairs = own.supplies_repairs == Some(true);
    if successor.map_or(supplies_repairs, |successor| successor.unchecked_bytes.is_some()) {
        // Operators and their scripts move a store away as soon as they read "is retired".
        let reason = format!(
            "n{} is superseded: a later generation has taken its group over. While the new leader checks its log, it fetches repairs from \
             this store",
            own.node
        );
        let step = "keep this replica running until it retires. If the replica that has taken over is down, start it. If that \
                    replica is gone for good, follow mqadmin doctor";
        return Diagnosis::new(DiagnosisCause::NotParticipating, reason, RecoveryStep::new(step, []));
    }
    let reason = format!(
        "n{} is retired: a later generation has taken its group over. Keep its store: \
         with name servers of its own, mqbroker --beginNewGroup --rescue makes its messages readable",
        own.node
    );
    let mut step = move_store_step(own);
    step.description += ", so that it joins the new generation once that runs";
    Diagnosis::new(DiagnosisCause::NotParticipating, reason, step).with_moved_data(describe_store(own))
}

/// Diagnoses a store of another group than the serving one, which may have been bootstrapped on empty disks.
pub(super) fn foreign_store(own: &ReplicaFacts, leader: &ReplicaFacts) -> Option<Diagnosis> {
    if !own.identity.differs_from(leader.identity)
        || own.last.is_none()
        || own.activity == ReplicaActivity::Follows
    {
        return None;
    }
    let reason = format!(
        "n{} holds {}, but {} serves under this broker name",
        own.node,
        describe_store(own),
        leader.identity
    );
    let step = "to get those messages back, stop the replicas of the group that serves, keep their stores, and run mqadmin doctor \
                again. To join that group instead, stop this replica, move its store away, and start it again";
    Some(
        Diagnosis::new(DiagnosisCause::NotParticipating, reason, RecoveryStep::new(step, []))
            .with_moved_data(describe_store(own)),
    )
}

/// Diagnoses a bootstrapper that lost the race to a group that formed without it.
pub(super) fn lost_bootstrap(own: &ReplicaFacts) -> Diagnosis {
    let reason = format!("n{} tried to bootstrap the group, but other replicas did so first", own.node);
    let address = own.peer(own.node).map_or("its Raft port", |peer| &peer.address);
    let step = format!("wait until their leader adds it, and check that they reach it at {address}");
    let condition = format!("the leader logs that node {} cannot join", own.node);
    let data_loss = "no message, because this store holds none";
    Diagnosis::new(DiagnosisCause::NotBootstrapped, reason, RecoveryStep::new(step, [])).with_last_resort(
        condition,
        move_store_step(own),
        data_loss,
    )
}

/// Diagnoses a replica that an existing group has not admitted. Only members and tools pass `leader`.
pub(super) fn not_participating(own: &ReplicaFacts, leader: Option<&ReplicaFacts>) -> Option<Diagnosis> {
    let node = format!("n{}", own.node);
    let known = leader.and_then(|leader| leader.peer(own.node)).filter(|peer| peer.is_member);
    let group = leader.map_or_else(|| own.broker.clone(), admin_address);
    let address = own.peer(own.node).map_or("RAFT_ADDRESS", |peer| &peer.address);
    let mut add = vec!["addReplica", "-b", &group, "-i", &node, "-a", address];
    let is_standby = is_configured_as_standby(own, leader);
    add.extend(is_standby.then_some("--standby"));
    let add = ShellCommand::mqadmin(&add);
    let (reason, step) = match own.membership {
        MembershipStatus::Replaced if leader.is_none() => (
            format!("{node} runs with a store that its group does not know, and no leader has admitted it"),
            RecoveryStep::new(
                "if its volume is not mounted, mount it and restart the replica. Otherwise diagnose the group",
                [ShellCommand::mqadmin(&["doctor"])],
            ),
        ),
        MembershipStatus::Replaced => (
            format!(
                "{node} runs with a store that its group does not know, and its leader has not admitted it"
            ),
            RecoveryStep::new("add it again", [add]),
        ),
        // Only the leader's membership distinguishes a standby from a voter's replacement.
        MembershipStatus::NotAMember if is_standby && leader.is_none() => (
            format!("{node} is not a member of its group, and receives no messages"),
            RecoveryStep::new(
                "while the group serves, get the right addReplica command for this replica",
                [ShellCommand::mqadmin(&["doctor"])],
            ),
        ),
        MembershipStatus::NotAMember => (
            format!("{node} is not a member of its group, and receives no messages"),
            RecoveryStep::new(
                if is_standby {
                    "add it as a standby while the group serves. Leave out --standby only if it is meant to vote"
                } else {
                    "add it while the group serves, with --standby for a standby"
                },
                [add],
            ),
        ),
        MembershipStatus::HoldsRecords => (
            format!(
                "{node} cannot join its group: the group was formed without it, and it holds messages of its own. A group adopts \
                 them only if the stores of all other replicas are empty. To serve these messages, as after an import, keep this \
                 store: stop all replicas, move the stores of the others away, and start this replica first. The next step \
                 abandons them instead"
            ),
            move_store_step(own),
        ),
        MembershipStatus::Member
            if leader.is_some() && known.is_none() && own.activity == ReplicaActivity::Waits =>
        {
            (
                format!(
                    "{node} was removed from its group. If that was intended, stop it for good. It joins again only with an empty store"
                ),
                move_store_step(own),
            )
        }
        MembershipStatus::Member
        | MembershipStatus::Empty
        | MembershipStatus::Retired
        | MembershipStatus::Undisclosed => return None,
    };
    let is_same_group = leader.is_some_and(|leader| leader.identity == own.identity);
    let moved_data = match own.membership {
        MembershipStatus::HoldsRecords => Some("the messages that it stored as a classic broker".to_owned()),
        MembershipStatus::Member if !is_same_group => Some(describe_store(own)),
        _ => None,
    };
    Some(Diagnosis { moved_data, ..Diagnosis::new(DiagnosisCause::NotParticipating, reason, step) })
}

/// Infers from the configuration whether `own` is a standby (a non-voting replica), since a restored group has no record of its
/// standbys. A standby's `dLegerPeers` has the voters plus the standbys of its data center, and no voter lists it. A voter's
/// replacement lists itself instead of, or besides, the lost voter.
fn is_configured_as_standby(own: &ReplicaFacts, leader: Option<&ReplicaFacts>) -> bool {
    const USUAL_VOTERS: usize = 3;
    if let Some(listed) = leader.and_then(|leader| leader.peer(own.node)) {
        return listed.is_standby;
    }
    let voters = leader.map_or(0, |leader| leader.peers.iter().filter(|peer| !peer.is_standby).count());
    let is_voter = |node| leader.and_then(|leader| leader.peer(node)).is_some_and(|peer| peer.is_voter);
    let lost = own
        .peers
        .iter()
        .filter(|peer| peer.contact == PeerContact::Unreachable && is_voter(peer.node))
        .count();
    own.peers.len() - lost > voters.max(USUAL_VOTERS)
}

/// Diagnoses a replica whose broker name belongs to another group or a later generation.
pub(super) fn name_refused(replica: &ReplicaFacts) -> Option<Diagnosis> {
    let (server, objection) = replica.objection.as_ref()?;
    let (step, condition) = match objection {
        ClaimObjection::AnotherGroup { .. } => (
            "correct brokerName or namesrvAddr, or mount the right volume, and restart the replica. If this store has the right messages, \
             stop the other group, keep its stores, and run mqadmin doctor again. To join the other group instead, move this store away",
            "the other group is stopped, and this one should own the name",
        ),
        ClaimObjection::Superseded { .. } => (
            "start the replicas of that generation. If they serve, as after a restore, stop this replica, move its store away, start it, \
             and run mqadmin doctor again",
            "that generation is lost or was a drill, is stopped, and its stores are moved away",
        ),
        ClaimObjection::Behind { .. } | ClaimObjection::NameTaken { .. } => return None,
    };
    let reason = format!("n{} is refused: name server {server} {objection}", replica.node);
    let data_loss = "the messages that only its stores have";
    let moved_data =
        matches!(objection, ClaimObjection::AnotherGroup { .. }).then(|| describe_store(replica));
    let refused = Diagnosis {
        moved_data,
        ..Diagnosis::new(DiagnosisCause::NameRefused, reason, RecoveryStep::new(step, []))
    };
    Some(refused.with_last_resort(condition, forget_broker_step(replica), data_loss))
}

pub(super) fn forget_broker_step(replica: &ReplicaFacts) -> RecoveryStep {
    let command = ShellCommand::mqadmin(&["forgetBroker", "-b", &replica.broker]);
    RecoveryStep::new("clear the name servers' record of the broker name", [command])
}

/// Diagnoses a group that tolerates no failure although more replicas are configured: a restore or take-over is half
/// done.
pub(super) fn too_few_voters(leader: &ReplicaFacts) -> Option<Diagnosis> {
    let voters = leader.peers.iter().filter(|peer| peer.is_voter).count();
    let non_members = leader.peers.iter().filter(|peer| !peer.is_member);
    let non_members = join_with_and(non_members.map(|peer| format!("n{} ({})", peer.node, peer.address)));
    let step = "start these replicas with empty stores, and they join. Move their old stores away first. Take \
                replicas that are gone for good out of dLegerPeers";
    let first_step = leader.unchecked_bytes.map(|bytes| {
        let left = bytes.div_ceil(1 << 20);
        format!("the leader has {left} MiB of its log left to check: run the replicas that have their old stores until they retire. Then ")
    });
    let step = first_step.unwrap_or_default() + step;
    (leader.activity == ReplicaActivity::Serves && voters < 3 && !non_members.is_empty()).then(|| {
        Diagnosis::new(
            DiagnosisCause::TooFewVoters,
            format!("in dLegerPeers, but not members: {non_members}"),
            RecoveryStep::new(step, []),
        )
        .with_moved_data("messages that the group is missing")
    })
}
