//! RocketMQ's average allocation of queues to the members of a consumer group.

/// The queues of `client_id` when `members` share `queues` queues.
pub(super) fn allocate_queues(members: &[String], client_id: &str, queues: u32) -> Vec<u32> {
    let Some(index) = members.iter().position(|member| member == client_id) else { return Vec::new() };
    let (index, count) = (u32::try_from(index).unwrap_or(0), u32::try_from(members.len()).unwrap_or(1));
    let (per_member, remainder) = (queues / count, queues % count);
    let first = index * per_member + index.min(remainder);
    (first..first + per_member + u32::from(index < remainder)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_has_one_owner() {
        for count in 1..7 {
            let members: Vec<String> = (0..count).map(|index| format!("c{index}")).collect();
            let mut all: Vec<u32> =
                members.iter().flat_map(|member| allocate_queues(&members, member, 8)).collect();
            all.sort_unstable();
            assert_eq!(all, (0..8).collect::<Vec<_>>());
        }
        assert!(allocate_queues(&["a".to_owned()], "b", 8).is_empty());
    }
}
