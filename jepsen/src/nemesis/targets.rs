//! Chooses a fault's target members from their current roles and the plan's seed. No I/O.

use workloads::Rng;
use workloads::view::Member;

use crate::schedule::FaultTarget;

/// The reason for skipping a fault that targets the leader.
pub(super) const NO_LEADER: &str = "there is no leader";

/// The members' roles at the time of an injection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterRoles {
    pub(super) brokers: Vec<Member>,
    pub(super) name_servers: Vec<Member>,
    /// The broker that reports being leader or master, if any.
    pub(super) leader: Option<Member>,
}

/// The brokers that `target` selects, or why there are none.
pub(super) fn pick_targets(
    target: FaultTarget,
    roles: &ClusterRoles,
    rng: &mut Rng,
) -> Result<Vec<Member>, &'static str> {
    let mut others: Vec<Member> =
        roles.brokers.iter().copied().filter(|member| Some(*member) != roles.leader).collect();
    rng.shuffle(&mut others);
    match target {
        FaultTarget::Leader => roles.leader.map(|leader| vec![leader]).ok_or(NO_LEADER),
        FaultTarget::Follower => others.first().map(|one| vec![*one]).ok_or("there is no follower"),
        FaultTarget::One => rng.pick(&roles.brokers).map(|one| vec![*one]).ok_or("there is no broker"),
        FaultTarget::Majority => {
            let count = roles.brokers.len() / 2 + 1;
            Ok(roles.leader.into_iter().chain(others).take(count).collect())
        }
        FaultTarget::All => Ok(roles.brokers.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roles(brokers: u32, leader: Option<Member>) -> ClusterRoles {
        ClusterRoles { brokers: (0..brokers).collect(), name_servers: vec![brokers], leader }
    }

    #[test]
    fn roles_determine_the_targets_of_a_fault() {
        for seed in 0..40 {
            let mut rng = Rng::new(seed);
            let three = roles(3, Some(1));
            assert_eq!(pick_targets(FaultTarget::Leader, &three, &mut rng), Ok(vec![1]));
            assert_ne!(pick_targets(FaultTarget::Follower, &three, &mut rng), Ok(vec![1]));
            let majority = pick_targets(FaultTarget::Majority, &three, &mut rng).unwrap();
            assert!(majority.len() == 2 && majority.contains(&1));
            assert_eq!(pick_targets(FaultTarget::All, &three, &mut rng), Ok(vec![0, 1, 2]));
            assert_eq!(pick_targets(FaultTarget::Majority, &roles(5, None), &mut rng).unwrap().len(), 3);
        }
    }

    #[test]
    fn a_role_without_a_member_is_no_target() {
        let mut rng = Rng::new(1);
        assert!(pick_targets(FaultTarget::Leader, &roles(3, None), &mut rng).is_err());
        assert!(pick_targets(FaultTarget::Follower, &roles(1, Some(0)), &mut rng).is_err());
    }
}
