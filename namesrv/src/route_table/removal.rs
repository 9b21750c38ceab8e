//! Removes a broker from the route table when it unregisters, its connection closes, or its heartbeat times out.
//!
//! Removing an address removes its live entry. Removing the last one also removes the broker name, its queues and its
//! cluster membership. A Raft group with a remaining address keeps its queues and permissions; a name with
//! `enableActingMaster` loses its write permission with its master.

use std::time::Instant;

use crate::route_table::name_snapshot::NameSnapshot;
use crate::route_table::{BrokerAddress, MinIdChange, RouteTable, TopicQueues};

/// The brokers that left, and the consequences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// The processes that left.
    pub removed: Vec<BrokerAddress>,
    /// The broker name of each process in `removed`.
    pub broker_names: Vec<String>,
    /// The connections of the removed processes.
    pub connections: Vec<u64>,
    /// Broker names whose smallest id is gone.
    pub min_id_changes: Vec<MinIdChange>,
    /// The broker names whose last process has left, each with its snapshot.
    pub departed_names: Vec<(String, NameSnapshot)>,
}

impl RouteTable {
    /// Removes a broker that unregisters.
    pub fn unregister(&mut self, broker: &BrokerAddress) -> Removal {
        self.remove(vec![broker.clone()])
    }

    /// Removes all processes of a broker name in this cluster.
    pub(crate) fn unregister_name(&mut self, cluster: &str, broker_name: &str) -> Removal {
        let removed = self
            .live
            .iter()
            .filter(|(broker, live)| live.broker_name == broker_name && broker.cluster == cluster);
        let removed = removed.map(|(broker, _)| broker.clone()).collect();
        self.remove(removed)
    }

    /// Removes the brokers that last registered over a closed connection.
    pub fn connection_closed(&mut self, connection: u64) -> Removal {
        let removed = self.live.iter().filter(|(_, live)| live.connection == connection);
        let removed = removed.map(|(broker, _)| broker.clone()).collect();
        self.remove(removed)
    }

    /// Removes brokers whose heartbeat has timed out; the caller closes the connections.
    pub fn expire(&mut self, now: Instant) -> Removal {
        let expired = self
            .live
            .iter()
            .filter(|(_, live)| now.saturating_duration_since(live.last_seen) > live.heartbeat_timeout);
        let expired = expired.map(|(broker, _)| broker.clone()).collect();
        self.remove(expired)
    }

    fn remove(&mut self, brokers: Vec<BrokerAddress>) -> Removal {
        let mut removal = Removal::default();
        for broker in brokers {
            self.update_ordered_record();
            let Some(live) = self.live.remove(&broker) else { continue };
            removal.connections.push(live.connection);
            if self.is_only_process(&live.broker_name, &broker)
                && let Some(snapshot) = self.snapshot(&live.broker_name)
            {
                removal.departed_names.push((live.broker_name.clone(), snapshot));
            }
            removal.min_id_changes.extend(self.remove_address(&live.broker_name, &broker));
            removal.removed.push(broker);
            removal.broker_names.push(live.broker_name);
        }
        removal.connections.sort_unstable();
        removal.connections.dedup();
        removal
    }

    fn is_only_process(&self, broker_name: &str, process: &BrokerAddress) -> bool {
        self.brokers.get(broker_name).is_some_and(|broker| broker.addresses.values().eq([&process.address]))
    }

    /// The topics of a broker name, with their queues there.
    pub(crate) fn queues_of(&self, broker_name: &str) -> impl Iterator<Item = (&str, &TopicQueues)> {
        self.topics
            .iter()
            .filter_map(move |(name, topic)| Some((name.as_str(), topic.queues.get(broker_name)?)))
    }

    /// Removes an address from its broker name, with everything that depended on it.
    fn remove_address(&mut self, broker_name: &str, process: &BrokerAddress) -> Option<MinIdChange> {
        // Lower the minimum term for id 0 to the highest term that a remaining replica knows.
        let known = self.highest_live_term(self.brokers.get(broker_name)?).unwrap_or(i64::MIN);
        let broker = self.brokers.get_mut(broker_name)?;
        broker.fence = broker.fence.min(known);
        let min_before = broker.min_id();
        let count_before = broker.addresses.len();
        broker.addresses.retain(|_, address| *address != process.address);
        if broker.addresses.len() == count_before {
            return None;
        }
        self.generation += 1;
        let broker = self.brokers.get(broker_name)?;
        let Some((id, address)) = broker.addresses.first_key_value() else {
            self.remove_name(broker_name);
            return None;
        };
        let change = (min_before != Some(*id)).then(|| MinIdChange {
            broker_name: broker_name.to_owned(),
            id: *id,
            address: address.clone(),
            offline_address: Some(process.address.clone()),
            ha_address: None,
            members: broker.addresses.values().cloned().collect(),
        });
        if broker.enable_acting_master && !broker.raft_group && !broker.has_master() {
            self.clear_write(broker_name);
        }
        change
    }

    fn remove_name(&mut self, broker_name: &str) {
        self.brokers.remove(broker_name);
        self.clusters.retain(|_, names| {
            names.remove(broker_name);
            !names.is_empty()
        });
        self.drop_queues(broker_name, |_| true);
    }
}
