//! Allocates a topic's queues to the members of a consumer group. Clients and brokers must agree on the result.

use std::ops::Range;

/// The contiguous range of queues for `member`; the first members get the remainder. `members` must not be zero.
/// Source: RocketMQ 5.3.3 `AllocateMessageQueueAveragely`.
pub fn average_share(queues: usize, members: usize, member: usize) -> Range<usize> {
    let (per_member, left_over) = (queues / members, queues % members);
    let start = member * per_member + member.min(left_over);
    start..start + per_member + usize::from(member < left_over)
}
