//! Assigns queues to the members of a consumer group. Every member computes the same result from the same lists.

use std::collections::{BTreeMap, BTreeSet};

use protocol::average_share;
use protocol::body::MessageQueue;

/// The queues of `client_id`; none if it is not a member. Sorts the members, so that all of them agree.
pub fn allocate_averagely(
    client_id: &str,
    client_ids: &[String],
    queues: &BTreeSet<MessageQueue>,
) -> BTreeSet<MessageQueue> {
    let members: BTreeSet<&str> = client_ids.iter().map(String::as_str).collect();
    let Some(index) = members.iter().position(|member| *member == client_id) else { return BTreeSet::new() };
    let share = average_share(queues.len(), members.len(), index);
    queues.iter().skip(share.start).take(share.len()).cloned().collect()
}

/// The difference between the current and the desired queues of one topic.
#[derive(Debug, PartialEq, Eq)]
pub struct AssignmentDiff {
    /// Queues to release.
    pub revoked: Vec<MessageQueue>,
    /// Queues to start consuming.
    pub added: Vec<MessageQueue>,
}

pub fn diff_assignment<T>(
    topic: &str,
    assignment: &BTreeMap<MessageQueue, T>,
    desired: &BTreeSet<MessageQueue>,
) -> AssignmentDiff {
    let topic_queues = assignment.keys().filter(|queue| queue.topic == topic);
    AssignmentDiff {
        revoked: topic_queues.filter(|queue| !desired.contains(queue)).cloned().collect(),
        added: desired.iter().filter(|queue| !assignment.contains_key(queue)).cloned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn queues(count: i32) -> BTreeSet<MessageQueue> {
        (0..count).map(|id| MessageQueue::new("T", "broker-a", id)).collect()
    }

    fn ids(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn share(client_id: &str, names: &[&str], count: i32) -> Vec<i32> {
        allocate_averagely(client_id, &ids(names), &queues(count))
            .iter()
            .map(|queue| queue.queue_id)
            .collect()
    }

    #[test]
    fn shares_are_neighbouring_queues_and_the_first_members_get_one_more() {
        assert_eq!(share("a", &["c", "a", "b"], 8), [0, 1, 2]);
        assert_eq!(share("b", &["c", "a", "b"], 8), [3, 4, 5]);
        assert_eq!(share("c", &["c", "a", "b"], 8), [6, 7]);
    }

    #[test]
    fn members_beyond_the_queues_get_nothing() {
        assert_eq!(share("a", &["a", "b", "c"], 2), [0]);
        assert_eq!(share("b", &["a", "b", "c"], 2), [1]);
        assert_eq!(share("c", &["a", "b", "c"], 2), [] as [i32; 0]);
    }

    #[test]
    fn an_unlisted_client_gets_no_queues() {
        assert_eq!(share("x", &["a", "b"], 4), [] as [i32; 0]);
        assert_eq!(share("x", &[], 4), [] as [i32; 0]);
    }

    proptest! {
        #[test]
        fn every_queue_goes_to_exactly_one_member(members in 1usize..40, count in 0i32..200) {
            let names: Vec<String> = (0..members).map(|n| format!("client-{n:03}")).collect();
            let all = queues(count);
            let mut seen = Vec::new();
            for name in &names {
                let part = allocate_averagely(name, &names, &all);
                prop_assert!(part.len().abs_diff(all.len() / members) <= 1);
                seen.extend(part);
            }
            seen.sort();
            prop_assert_eq!(seen, all.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_diff_touches_only_its_topic() {
        let mut assignment: BTreeMap<MessageQueue, ()> = BTreeMap::new();
        assignment.insert(MessageQueue::new("T", "broker-a", 0), ());
        assignment.insert(MessageQueue::new("T", "broker-a", 1), ());
        assignment.insert(MessageQueue::new("U", "broker-a", 0), ());
        let desired: BTreeSet<_> = [1, 2].map(|id| MessageQueue::new("T", "broker-a", id)).into();
        let diff = diff_assignment("T", &assignment, &desired);
        assert_eq!(diff.revoked, [MessageQueue::new("T", "broker-a", 0)]);
        assert_eq!(diff.added, [MessageQueue::new("T", "broker-a", 2)]);
    }
}
