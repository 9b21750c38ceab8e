//! Derives the leadership from the log's status, and the steps that a change requires: a pure table.

use raft_log::{Role, Status};

use crate::Leadership;
use crate::raft::integrity::Standing;

/// A step that a change of leadership requires. The steps are in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::raft) enum Act {
    /// Stop the leader's own work: the delay service, held pulls, the gate.
    StepDown,
    /// Start the leader's own work, and announce the address for clients to the followers.
    TakeOver {
        /// The term of this leader.
        term: u64,
    },
    /// Register at the name servers.
    Register,
}

/// The leadership that follows from a status. `leader_address` is the address that the leader announced for clients.
pub(in crate::raft) fn leadership(status: &Status, leader_address: Option<String>) -> Leadership {
    let term = status.term;
    match status.role {
        Role::Leader if status.ready => Leadership::Leads { term },
        Role::Leader | Role::Candidate | Role::Stopped => Leadership::Leaderless { term },
        Role::Follower | Role::Learner if status.leader.is_some() => {
            Leadership::Follows { term, leader: leader_address }
        }
        Role::Follower | Role::Learner => Leadership::Leaderless { term },
    }
}

/// A leader begins to serve only with a state that has passed a comparison, and stops when its state fails one.
pub(in crate::raft) fn with_standing(
    before: &Leadership,
    after: Leadership,
    standing: Standing,
) -> Leadership {
    match (&after, standing) {
        (Leadership::Leads { term }, Standing::Disputed | Standing::Diverged) => {
            Leadership::Leaderless { term: *term }
        }
        (Leadership::Leads { term }, Standing::Unchecked) if *before != after => {
            Leadership::Leaderless { term: *term }
        }
        _ => after,
    }
}

/// A leader does not serve while it lacks a part of its group's log, has not compared its clock, is refused by a name server, or has
/// yet to set the group's version.
pub(in crate::raft) fn unless_unfit(leadership: Leadership, is_unfit: bool) -> Leadership {
    match leadership {
        Leadership::Leads { term } if is_unfit => Leadership::Leaderless { term },
        other => other,
    }
}

/// The steps for a change of the leadership.
pub(in crate::raft) fn acts(before: &Leadership, after: &Leadership) -> Vec<Act> {
    match (before, after) {
        (Leadership::Leads { term: old }, Leadership::Leads { term: new }) if old == new => Vec::new(),
        (Leadership::Leads { .. }, Leadership::Leads { term }) => {
            vec![Act::StepDown, Act::TakeOver { term: *term }, Act::Register]
        }
        (_, Leadership::Leads { term }) => vec![Act::TakeOver { term: *term }, Act::Register],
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
            leadership(&status(Role::Leader, false, Some(1)), None),
            Leadership::Leaderless { term: 3 }
        );
        assert_eq!(leadership(&status(Role::Leader, true, Some(1)), None), Leadership::Leads { term: 3 });
    }

    #[test]
    fn a_follower_knows_where_to_send_others_once_the_leader_has_said_so() {
        let follower = status(Role::Follower, false, Some(2));
        assert_eq!(leadership(&follower, None), Leadership::Follows { term: 3, leader: None });
        let address = Some("10.0.0.2:10911".to_owned());
        assert_eq!(leadership(&follower, address.clone()), Leadership::Follows { term: 3, leader: address });
        assert_eq!(
            leadership(&status(Role::Follower, false, None), None),
            Leadership::Leaderless { term: 3 }
        );
        assert_eq!(
            leadership(&status(Role::Candidate, false, None), None),
            Leadership::Leaderless { term: 3 }
        );
    }

    #[test]
    fn a_new_term_of_the_same_leader_is_a_new_beginning() {
        let (old, new) = (Leadership::Leads { term: 3 }, Leadership::Leads { term: 4 });
        assert_eq!(acts(&old, &new), [Act::StepDown, Act::TakeOver { term: 4 }, Act::Register]);
        assert_eq!(acts(&old, &old), []);
    }

    #[test]
    fn losing_the_lead_shuts_the_gate_before_anything_else() {
        let after = Leadership::Leaderless { term: 4 };
        assert_eq!(acts(&Leadership::Leads { term: 3 }, &after), [Act::StepDown, Act::Register]);
        assert_eq!(acts(&after, &Leadership::Leads { term: 5 }), [Act::TakeOver { term: 5 }, Act::Register]);
    }
}
