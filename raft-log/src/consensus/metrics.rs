//! Translates openraft's metrics into `Status`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{Instant, RaftMetrics, ServerState};

use crate::consensus::types::TypeConfig;
use crate::membership::replica::ReplicaState;
use crate::status::{PeerStatus, Role, Status};

/// Builds the status. Also updates the members, voters and join state in `replica`.
pub(crate) fn to_status(metrics: &RaftMetrics<TypeConfig>, replica: &ReplicaState) -> Status {
    let membership = metrics.membership_config.membership();
    {
        let mut members = replica.members.write();
        if !members.iter().eq(membership.nodes()) {
            *members = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        }
    }
    let role = match (&metrics.running_state, metrics.state) {
        (Err(_), _) | (_, ServerState::Shutdown) => Role::Stopped,
        (_, ServerState::Leader) => Role::Leader,
        (_, ServerState::Follower) => Role::Follower,
        (_, ServerState::Candidate) => Role::Candidate,
        (_, ServerState::Learner) => Role::Learner,
    };
    let term = metrics.current_term;
    let is_leader = role == Role::Leader && metrics.current_leader == Some(replica.node);
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    // `store` is the random id of a member's data; 0 if the member was absent at bootstrap.
    let are_stores_known = membership.nodes().all(|(id, node)| node.store != 0 || !voters.contains(id));
    replica.acked.record_progress(is_leader, metrics.local_committed.map(|id| id.index));
    replica.set_voters(&voters, membership.get_joint_config().len() > 1);
    if !replica.is_member() {
        replica
            .join_state
            .record_not_in_membership(replica.is_formed() || replica.leader_last_index().is_some());
    } else if metrics.membership_config.log_id().map(|id| id.index) <= replica.applied.index() {
        replica.join_state.record_joined();
    }
    let matched = |node: &u64| {
        let replication = metrics.replication.as_ref()?;
        replication.get(node)?.map(|id| id.index)
    };
    let peers = membership.nodes().map(|(node, details)| {
        // The group cannot count on a member that is about to get its vote, or to lose it.
        let is_voter = membership.get_joint_config().iter().all(|voters| voters.contains(node));
        PeerStatus {
            node: *node,
            address: details.address.clone(),
            is_voter,
            is_standby: details.is_standby && !is_voter,
            matched: matched(node),
            is_alive: None,
        }
    });
    Status {
        role,
        term,
        leader: metrics.current_leader,
        ready: is_leader
            && replica.applied_blank_term() == term
            && are_stores_known
            && replica.group_file.superseded_by().is_none(),
        is_vote_suspended: replica.eligibility.is_missing_entries(),
        exclusion: replica.exclusion(),
        committed: metrics.local_committed.map(|id| id.index),
        applied: replica.applied.index(),
        applied_position: replica.applied.position(),
        last: metrics.last_log_index,
        last_position: replica.log.end(),
        first_position: replica.log.segments().start(),
        peers: peers.collect(),
    }
}

/// How long ago each member last acknowledged anything to this leader; members that never did are left out.
pub(crate) fn ack_ages(metrics: &RaftMetrics<TypeConfig>) -> BTreeMap<u64, Duration> {
    let acknowledged = metrics.heartbeat.iter().flatten();
    acknowledged.filter_map(|(node, at)| Some((*node, at.as_ref()?.elapsed()))).collect()
}

/// The log message for a change of leader or the start of an election.
pub(crate) fn describe_change(before: &Status, after: &Status, own_node: u64) -> Option<String> {
    let term = after.term;
    let was_leader = before.role == Role::Leader;
    match after.role {
        Role::Stopped => None,
        Role::Leader if !was_leader || before.term != term => {
            Some(format!("this node was elected and leads the group in term {term}"))
        }
        Role::Leader => None,
        Role::Candidate if before.role != Role::Candidate || before.term != term => {
            Some(match before.leader {
                Some(leader) if leader != own_node => {
                    format!(
                        "leader node {leader} timed out or is transferring leadership; starting an election in term {term}"
                    )
                }
                _ => format!("there is no leader; starting an election in term {term}"),
            })
        }
        Role::Candidate => None,
        Role::Follower | Role::Learner => match after.leader {
            Some(leader) if was_leader => {
                Some(format!("leadership lost: node {leader} was elected in term {term}"))
            }
            None if was_leader => {
                Some(format!("leadership lost: another node started an election in term {term}"))
            }
            Some(leader) if before.leader != after.leader || before.term != term => {
                Some(format!("node {leader} leads the group in term {term}"))
            }
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(role: Role, term: u64, leader: Option<u64>) -> Status {
        Status { leader, ..Status::empty(role, term) }
    }

    #[test]
    fn each_change_of_leader_is_described_once() {
        let steps = [
            (status(Role::Follower, 1, Some(2)), "node 2 leads the group in term 1"),
            (status(Role::Follower, 1, Some(2)), ""),
            (
                status(Role::Candidate, 2, None),
                "leader node 2 timed out or is transferring leadership; starting an election in term 2",
            ),
            (status(Role::Leader, 2, Some(1)), "this node was elected and leads the group in term 2"),
            (status(Role::Leader, 2, Some(1)), ""),
            (status(Role::Follower, 3, Some(3)), "leadership lost: node 3 was elected in term 3"),
        ];
        let mut before = status(Role::Follower, 1, None);
        for (after, sentence) in steps {
            assert_eq!(describe_change(&before, &after, 1).unwrap_or_default(), sentence);
            before = after;
        }
    }
}
