//! Derives the leadership from the log's status, and the steps that a change requires: a pure table.

use raft_log::{Role, Status};

use crate::Leadership;

/// A step that a change of leadership requires. The steps are in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) enum Act {
    /// Stop the leader's own work: the delay service, held pulls, the gate.
    StepDown,
    /// Start the leader's own work, and announce the address for clients to the followers.
    BeginLeading {
        /// The term of this leader.
        term: u64,
    },
    /// Register at the name servers.
    Register,
}

/// The leadership that follows from a status. `may_serve` says that no obstacle stops this replica's service. `leader_address` is
/// the address that the leader announced for clients.
pub(in crate::raft) fn leadership(
    status: &Status,
    may_serve: bool,
    leader_address: Option<String>,
) -> Leadership {
    let term = status.term;
    match status.role {
        Role::Leader if status.ready && may_serve => Leadership::Leads { term },
        Role::Leader | Role::Candidate | Role::Stopped => Leadership::Leaderless { term },
        Role::Follower | Role::Learner if status.leader.is_some() => {
            Leadership::Follows { term, leader: leader_address }
        }
        Role::Follower | Role::Learner => Leadership::Leaderless { term },
    }
}

/// The steps for a change of the leadership.
pub(in crate::raft) fn acts(before: &Leadership, after: &Leadership) -> Vec<Act> {
    match (before, after) {
        (Leadership::Leads { term: old }, Leadership::Leads { term: new }) if old == new => Vec::new(),
        (Leadership::Leads { .. }, Leadership::Leads { term }) => {
            vec![Act::StepDown, Act::BeginLeading { term: *term }, Act::Register]
        }
        (_, Leadership::Leads { term }) => vec![Act::BeginLeading { term: *term }, Act::Register],
        (Leadership::Leads { .. }, _) => vec![Act::StepDown, Act::Register],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(role: Role, ready: bool, leader: Option<u64>) -> Status {
        Status {
            role,
            term: 3,
            leader,
            ready,
            may_not_vote: false,
            outcast: None,
            committed: None,
            applied: None,
            applied_position: 0,
            last: None,
            last_position: 0,
            first_position: 0,
            peers: Vec::new(),
        }
    }

    #[test]
    fn a_leader_serves_only_when_everything_before_its_term_is_applied() {
        assert_eq!(
            leadership(&status(Role::Leader, false, Some(1)), true, None),
            Leadership::Leaderless { term: 3 }
        );
        assert_eq!(
            leadership(&status(Role::Leader, true, Some(1)), true, None),
            Leadership::Leads { term: 3 }
        );
    }

    #[test]
    fn a_leader_whose_obstacle_stops_its_service_counts_as_no_leader() {
        assert_eq!(
            leadership(&status(Role::Leader, true, Some(1)), false, None),
            Leadership::Leaderless { term: 3 }
        );
    }

    #[test]
    fn a_follower_knows_where_to_send_others_once_the_leader_has_said_so() {
        let follower = status(Role::Follower, false, Some(2));
        assert_eq!(leadership(&follower, true, None), Leadership::Follows { term: 3, leader: None });
        let address = Some("10.0.0.2:10911".to_owned());
        assert_eq!(
            leadership(&follower, true, address.clone()),
            Leadership::Follows { term: 3, leader: address }
        );
        assert_eq!(
            leadership(&status(Role::Follower, false, None), true, None),
            Leadership::Leaderless { term: 3 }
        );
        assert_eq!(
            leadership(&status(Role::Candidate, false, None), true, None),
            Leadership::Leaderless { term: 3 }
        );
    }

    #[test]
    fn a_new_term_of_the_same_leader_is_a_new_beginning() {
        let (old, new) = (Leadership::Leads { term: 3 }, Leadership::Leads { term: 4 });
        assert_eq!(acts(&old, &new), [Act::StepDown, Act::BeginLeading { term: 4 }, Act::Register]);
        assert_eq!(acts(&old, &old), []);
    }

    #[test]
    fn losing_the_lead_shuts_the_gate_before_anything_else() {
        let after = Leadership::Leaderless { term: 4 };
        assert_eq!(acts(&Leadership::Leads { term: 3 }, &after), [Act::StepDown, Act::Register]);
        assert_eq!(
            acts(&after, &Leadership::Leads { term: 5 }),
            [Act::BeginLeading { term: 5 }, Act::Register]
        );
    }
}
