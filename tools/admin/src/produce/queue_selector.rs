//! Selects the queue for each message of `produce`.
//!
//! Invariant: the queue list is fixed at the start, so a message group keeps its queue while brokers come and go.

use anyhow::ensure;
use protocol::body::{MessageQueue, TopicRouteData};
use protocol::message_group::queue_of_group;
use protocol::tags::java_hash;
use protocol::{perm, properties, topic};

use super::input::OutgoingMessage;

/// How many consecutive unkeyed lines go to one queue, so that they form a batch and a short input keeps its order.
const STICKY_LINES: usize = 32;

pub(super) struct QueueSelector {
    /// Sorted by broker name and id.
    queues: Vec<MessageQueue>,
    /// Indexes into `queues`, in an order that alternates between broker names.
    round_robin: Vec<usize>,
    /// The round-robin counter of unkeyed messages: those with neither a message group nor an original queue.
    unkeyed_count: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueTarget {
    pub queue: usize,
    /// Whether another broker name may take the message during an outage.
    pub may_fail_over: bool,
}

impl QueueSelector {
    /// The writable queues of a route, or those of them with this broker name and id.
    pub fn new(
        name: &str,
        route: &TopicRouteData,
        broker: Option<&str>,
        id: Option<i32>,
    ) -> anyhow::Result<Self> {
        let mut queues = Vec::new();
        for data in route.queue_datas.iter().filter(|data| perm::is_writable(data.perm)) {
            let ids = 0..data.write_queue_nums.min(topic::QUEUES_MAX);
            queues.extend(ids.map(|id| MessageQueue::new(name, &data.broker_name, id)));
        }
        ensure!(!queues.is_empty(), "topic {name} has no writable queue: see mqadmin topicRoute");
        queues.retain(|queue| {
            broker.is_none_or(|name| name == queue.broker_name) && id.is_none_or(|id| id == queue.queue_id)
        });
        ensure!(!queues.is_empty(), "-b and -i select no writable queue of {name}: see mqadmin topicStatus");
        queues.sort_by(|one, other| sort_key(one).cmp(&sort_key(other)));
        let mut round_robin: Vec<usize> = (0..queues.len()).collect();
        let is_up = |index: &usize| {
            route.broker_datas.iter().any(|data| data.broker_name == queues[*index].broker_name)
        };
        if round_robin.iter().any(is_up) {
            round_robin.retain(is_up);
        }
        round_robin.sort_by_key(|index| queues[*index].queue_id);
        // Start at an arbitrary queue, so that short runs of the command do not all fill the first one.
        let unkeyed_count = std::process::id() as usize % queues.len() * STICKY_LINES;
        Ok(Self { queues, round_robin, unkeyed_count })
    }

    pub fn queue(&self, index: usize) -> &MessageQueue {
        &self.queues[index]
    }

    /// Maps a message group to the same queue as the gRPC endpoint does. Messages exported from one queue stay
    /// together, because ordered remoting producers set no group.
    pub fn select(&mut self, message: &OutgoingMessage) -> QueueTarget {
        let group = properties::get(&message.properties, properties::SHARDING_KEY);
        let queue = match (group, &message.origin) {
            (Some(group), _) => queue_of_group(group, self.queues.len() as u32) as usize,
            (None, Some((broker, id))) => {
                let same = self.queues.binary_search_by(|queue| sort_key(queue).cmp(&(broker, *id)));
                let other = (java_hash(broker) as u32).wrapping_add(*id as u32) as usize;
                same.unwrap_or(other % self.queues.len())
            }
            (None, None) => {
                let queue = self.round_robin[self.unkeyed_count / STICKY_LINES % self.round_robin.len()];
                self.unkeyed_count += 1;
                return QueueTarget { queue, may_fail_over: true };
            }
        };
        QueueTarget { queue, may_fail_over: false }
    }

    /// The failover queue: one of another broker name, preferably with the same id. `index` itself if there is only one name.
    pub fn failover_queue(&self, index: usize) -> usize {
        let others = (index..self.queues.len()).chain(0..index);
        let mut others = others
            .filter(|other| self.queues[*other].broker_name != self.queues[index].broker_name)
            .peekable();
        let first = others.peek().copied().unwrap_or(index);
        others.find(|other| self.queues[*other].queue_id == self.queues[index].queue_id).unwrap_or(first)
    }
}

fn sort_key(queue: &MessageQueue) -> (&String, i32) {
    (&queue.broker_name, queue.queue_id)
}
