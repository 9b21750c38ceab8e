//! One topic's route, computed from a name server's response. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use protocol::body::{MessageQueue, TopicRouteData};
use protocol::{message_group, perm};

/// The broker id under which a route lists a master or a Raft leader.
pub const MASTER_ID: i64 = 0;

/// The maximum number of a topic's queues per broker name. Further ones are ignored: no real route has them.
const QUEUES_MAX: i32 = 65_536;

/// The route of a topic.
#[derive(Debug, Clone, PartialEq)]
pub struct Route {
    /// The name server's response.
    pub data: TopicRouteData,
    /// Queues to send to: writable, at a broker that has a master now.
    pub writable: Vec<MessageQueue>,
    /// Queues to read from.
    pub readable: BTreeSet<MessageQueue>,
    /// The write queues of an ordered topic whose broker names are down, according to the name server.
    down: Vec<MessageQueue>,
}

impl Route {
    /// Computes the route of `topic` from a response.
    pub fn new(topic: &str, data: TopicRouteData) -> Self {
        let ordered = data.order_topic_conf.as_deref().filter(|conf| !conf.is_empty());
        let writable = match ordered {
            Some(conf) => ordered_queues(topic, conf),
            None => writable_queues(topic, &data),
        };
        let readable = data
            .queue_datas
            .iter()
            .filter(|queue| perm::is_readable(queue.perm))
            .flat_map(|queue| queues(topic, &queue.broker_name, queue.read_queue_nums))
            .collect();
        Self { data, writable, readable, down: Vec::new() }
    }

    /// Adds the queues of broker names that are down, given as `broker-b:4`. Not needed with `orderTopicConf`, which lists them.
    pub(crate) fn with_down_brokers(mut self, topic: &str, down: &str) -> Self {
        if self.data.order_topic_conf.as_deref().is_none_or(str::is_empty) {
            self.down = ordered_queues(topic, down);
        }
        self
    }

    /// The queues that a sharding key selects from. Includes those that are down, so that an outage remaps no key.
    pub(crate) fn sharding_queues(&self) -> Vec<MessageQueue> {
        let mut all = self.writable.clone();
        if !self.down.is_empty() {
            all.extend_from_slice(&self.down);
            all.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
        }
        all
    }

    /// The route of a topic that does not exist yet, derived from `data`, the route of the template topic `TBW102`. It
    /// has at most `queues_max` queues per broker name.
    pub fn inherited(topic: &str, mut data: TopicRouteData, queues_max: i32) -> Self {
        for queue in &mut data.queue_datas {
            queue.read_queue_nums = queue.read_queue_nums.min(queues_max);
            queue.write_queue_nums = queue.write_queue_nums.min(queues_max);
        }
        data.order_topic_conf = None;
        Self::new(topic, data)
    }
}

/// The queues over which a topic's FIFO message groups are hashed.
///
/// Invariant: a broker name keeps its write queues while it has no master or is absent from the route. Name servers
/// drop a broker name that is down, which would otherwise remap the groups of all queues.
#[derive(Debug, Default)]
pub(crate) struct MessageGroupQueues {
    brokers: BTreeMap<String, BrokerQueues>,
}

#[derive(Debug, Clone, Default)]
struct BrokerQueues {
    queues: u32,
    /// The last known address of its master.
    master: Option<String>,
    /// An earlier route listed the broker name, but the current one does not.
    is_absent: bool,
    /// The queues are known only from a name server's report that the name is down, and are removed when that report
    /// ends.
    is_reported_down: bool,
}

impl MessageGroupQueues {
    /// Returns the queues after a route refresh.
    pub(crate) fn updated_with(&self, route: &Route) -> Self {
        let data = &route.data;
        let mut names = BTreeMap::new();
        if data.order_topic_conf.as_deref().is_some_and(|conf| !conf.is_empty()) {
            // `orderTopicConf` also lists the broker names that are down.
            for queue in &route.writable {
                let empty = BrokerQueues::default();
                names.entry(queue.broker_name.clone()).or_insert(empty).queues += 1;
            }
            return Self { brokers: names };
        }
        for (name, share) in
            self.brokers.iter().filter(|(_, share)| share.queues > 0 && !share.is_reported_down)
        {
            names.insert(name.clone(), BrokerQueues { is_absent: true, ..share.clone() });
        }
        for listed in &data.queue_datas {
            let broker = data.broker_datas.iter().find(|broker| broker.broker_name == listed.broker_name);
            let master = broker.and_then(|broker| broker.broker_addrs.get(&MASTER_ID)).cloned();
            // With `supportActingMaster`, a name server lists a read-only slave under the master's id.
            let may_be_acting_master =
                broker.is_some_and(|broker| broker.enable_acting_master) && !perm::is_writable(listed.perm);
            match names.get_mut(&listed.broker_name) {
                // Keep the previous count: while the master is down, the name server may have removed the write permission.
                Some(previous) if master.is_none() || may_be_acting_master && master != previous.master => {
                    previous.is_absent = false
                }
                _ => {
                    let count = if perm::is_writable(listed.perm) { listed.write_queue_nums } else { 0 };
                    let queues = count.clamp(0, QUEUES_MAX).unsigned_abs();
                    names.insert(
                        listed.broker_name.clone(),
                        BrokerQueues { queues, master, ..BrokerQueues::default() },
                    );
                }
            }
        }
        for down in route.down.chunk_by(|one, other| one.broker_name == other.broker_name) {
            let share = names.entry(down[0].broker_name.clone()).or_default();
            if share.queues == 0 {
                *share = BrokerQueues {
                    queues: down.len() as u32,
                    is_reported_down: true,
                    ..BrokerQueues::default()
                };
            }
        }
        Self { brokers: names }
    }

    /// The queue of a message group. The brokers' gRPC servers choose the same one.
    pub(crate) fn queue_of(&self, topic: &str, group: &str) -> Option<MessageQueue> {
        let all = self.brokers.values().fold(0, |all: u32, share| all.saturating_add(share.queues));
        let mut index = message_group::queue_of_group(group, all);
        for (name, share) in &self.brokers {
            if index < share.queues {
                return Some(MessageQueue::new(topic, name, i32::try_from(index).ok()?));
            }
            index -= share.queues;
        }
        None
    }

    /// The broker names that are absent from the route, each with the address of its last master.
    pub(crate) fn absent(&self) -> impl Iterator<Item = (&String, &String)> {
        let absent = self.brokers.iter().filter(|(_, share)| share.is_absent);
        absent.filter_map(|(name, share)| Some((name, share.master.as_ref()?)))
    }

    /// Removes a broker name that no longer has the topic or was decommissioned, unless it is in the route again.
    pub(crate) fn remove_absent(&mut self, name: &str) {
        self.brokers.retain(|known, share| known != name || !share.is_absent);
    }
}

fn queues<'a>(topic: &'a str, broker: &'a str, count: i32) -> impl Iterator<Item = MessageQueue> + 'a {
    (0..count.clamp(0, QUEUES_MAX)).map(move |id| MessageQueue::new(topic, broker, id))
}

fn writable_queues(topic: &str, data: &TopicRouteData) -> Vec<MessageQueue> {
    let has_master = |name: &str| {
        data.broker_datas
            .iter()
            .any(|broker| broker.broker_name == name && broker.broker_addrs.contains_key(&MASTER_ID))
    };
    let mut writable: Vec<_> = data
        .queue_datas
        .iter()
        .filter(|queue| perm::is_writable(queue.perm) && has_master(&queue.broker_name))
        .collect();
    writable.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
    writable.iter().flat_map(|queue| queues(topic, &queue.broker_name, queue.write_queue_nums)).collect()
}

/// Parses the format of RocketMQ's `orderTopicConf`, such as `broker-a:8;broker-b:4`.
fn ordered_queues(topic: &str, conf: &str) -> Vec<MessageQueue> {
    conf.split(';')
        .filter_map(|part| {
            let (broker, count) = part.trim().split_once(':')?;
            Some((broker, count.trim().parse().ok()?))
        })
        .flat_map(|(broker, count)| queues(topic, broker, count))
        .collect()
}

#[cfg(test)]
mod tests {
    use protocol::body::{BrokerData, QueueData};

    use super::*;

    fn broker(name: &str, ids: &[i64]) -> BrokerData {
        BrokerData {
            broker_name: name.to_owned(),
            broker_addrs: ids.iter().map(|id| (*id, format!("{name}:{id}"))).collect(),
            ..BrokerData::default()
        }
    }

    fn queue_data(name: &str, perm: i32, read: i32, write: i32) -> QueueData {
        QueueData {
            broker_name: name.to_owned(),
            perm,
            read_queue_nums: read,
            write_queue_nums: write,
            topic_sys_flag: 0,
        }
    }

    fn data() -> TopicRouteData {
        TopicRouteData {
            broker_datas: vec![broker("b", &[0, 1]), broker("a", &[0]), broker("c", &[1])],
            queue_datas: vec![queue_data("b", 6, 2, 1), queue_data("a", 4, 1, 1), queue_data("c", 6, 1, 2)],
            ..TopicRouteData::default()
        }
    }

    fn names(queues: impl IntoIterator<Item = MessageQueue>) -> Vec<String> {
        queues.into_iter().map(|queue| format!("{}{}", queue.broker_name, queue.queue_id)).collect()
    }

    #[test]
    fn only_queues_with_permission_and_master_are_written() {
        assert_eq!(names(Route::new("T", data()).writable), ["b0"]);
    }

    #[test]
    fn every_readable_queue_is_read_with_or_without_master() {
        assert_eq!(names(Route::new("T", data()).readable), ["a0", "b0", "b1", "c0"]);
    }

    #[test]
    fn an_order_topic_has_the_queues_of_its_configuration() {
        let order_topic_conf = Some("b:2; a:1;broken;c:x".to_owned());
        let route = Route::new("T", TopicRouteData { order_topic_conf, ..data() });
        assert_eq!(names(route.writable), ["b0", "b1", "a0"]);
    }

    #[test]
    fn an_auto_created_topic_has_no_more_queues_than_the_producer_requests() {
        let broad = TopicRouteData {
            broker_datas: vec![broker("b", &[0])],
            queue_datas: vec![queue_data("b", 7, 8, 8)],
            ..TopicRouteData::default()
        };
        assert_eq!(Route::inherited("T", broad, 4).writable.len(), 4);
    }

    #[test]
    fn absurd_queue_numbers_take_no_memory() {
        let hostile = TopicRouteData {
            broker_datas: vec![broker("b", &[0])],
            queue_datas: vec![queue_data("b", 6, -5, i32::MAX)],
            ..TopicRouteData::default()
        };
        let route = Route::new("T", hostile);
        assert_eq!((route.writable.len(), route.readable.len()), (65_536, 0));
    }
}
