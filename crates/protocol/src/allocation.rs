//! How the queues of a topic are shared among the members of a group: clients and brokers have to agree on it.

use std::ops::Range;

/// The queues of one member: neighbouring ones, as even as possible, the first members getting one more. There is at least one
/// member. Source: RocketMQ 5.3.3 `AllocateMessageQueueAveragely`.
pub fn average_share(queues: usize, members: usize, member: usize) -> Range<usize> {
    let (per_member, left_over) = (queues / members, queues % members);
    let start = member * per_member + member.min(left_over);
    start..start + per_member + usize::from(member < left_over)
}
