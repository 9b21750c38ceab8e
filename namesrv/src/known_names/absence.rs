//! Tracks the broker names that are down, which no route shows, for `mqadmin`, the console and the brokers (docs/adr/0115).
//!
//! A name is absent if it has a [`LastSeen`] and is not in the route table. The record is updated while the name is
//! registered, because a name server that loses power together with a broker does not see that broker leave.

use std::collections::BTreeMap;

use diagnostics::LostBroker;
use serde::{Deserialize, Serialize};

use super::{KnownNames, NameRecord};
use crate::route_table::name_snapshot::{NameSnapshot, TopicHashes};
use crate::route_table::{BrokerAddress, RouteTable};

/// The most departed names tracked. Beyond that, the earliest departure is evicted.
const DEPARTED_MAX: usize = 100;
/// A shorter absence counts as an outage, from which the name is expected to return.
const OUTAGE_MS_MAX: i64 = 24 * 3_600_000;
/// How long a name is still reported after a new one has replaced it.
const REPLACED_TTL_MS: i64 = 24 * 3_600_000;
/// The length of the host name that Docker and Podman give to a container.
const CONTAINER_ID_DIGITS: usize = 12;

/// Where a writable broker name last ran, and its topics. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastSeen {
    cluster: String,
    address: String,
    topics: TopicHashes,
    /// `None` while the name is registered, or if the name server stopped first.
    left_at_ms: Option<i64>,
    replaced_at_ms: Option<i64>,
}

impl KnownNames {
    /// Records a broker name's address and topics. `left_at_ms` is set if its last process is leaving.
    pub(crate) fn record_snapshot(&mut self, name: &str, snapshot: NameSnapshot, left_at_ms: Option<i64>) {
        let record = self.records.entry(name.to_owned()).or_default();
        let previous = record.last_seen.as_ref();
        // A replica that waits for its Raft group registers no topics, which says nothing about its store.
        let is_open_to_producers =
            if snapshot.has_topics() { snapshot.is_open_to_producers } else { previous.is_some() };
        let topics = match previous {
            // A slave or a follower may not have all of its master's topics yet.
            Some(previous) if !snapshot.has_master || !snapshot.has_topics() => {
                previous.topics.union(&snapshot.topics)
            }
            _ => snapshot.topics,
        };
        let NameSnapshot { cluster, address, .. } = snapshot;
        let last_seen = is_open_to_producers.then_some(LastSeen {
            cluster,
            address,
            topics,
            left_at_ms,
            replaced_at_ms: None,
        });
        self.changed.masters |= record.last_seen != last_seen;
        record.last_seen = last_seen;
        if left_at_ms.is_some() {
            self.evict_earliest_departure();
        }
    }

    /// Called when `name` enters the route table: marks the absent names that it replaces. `store` is the id of its data
    /// directory, unless that is a copy.
    ///
    /// A returning name replaces none: after a reboot, two containers may have swapped addresses.
    pub(crate) fn record_arrival(
        &mut self,
        table: &RouteTable,
        name: &str,
        process: &BrokerAddress,
        store: Option<u64>,
        now_ms: i64,
    ) {
        self.evict_if_full(table);
        let own = self.records.get(name).and_then(|record| record.last_seen.as_ref());
        if own.is_some_and(|own| own.replaced_at_ms.is_none()) {
            return;
        }
        let is_alone = table.clusters.get(&process.cluster).is_some_and(|names| names.len() == 1);
        let absent = self.records.iter_mut().filter(|(other, _)| !table.brokers.contains_key(*other));
        for (other, NameRecord { owner, last_seen, .. }) in absent {
            let Some(seen) = last_seen else { continue };
            let is_renamed = owner.as_ref().is_some_and(|owner| store == Some(owner.store));
            let is_replaced =
                seen.address == process.address || (is_alone && seen.cluster == process.cluster);
            // A renamed store still serves its messages. A container with a volume would have kept its name, so its
            // store is gone.
            if is_renamed || (is_replaced && is_container_id(other)) {
                tracing::info!(name, former = other, "a new broker name has replaced one that is gone");
                *last_seen = None;
                self.changed.masters = true;
            } else if is_replaced && seen.replaced_at_ms.is_none() {
                seen.replaced_at_ms = Some(now_ms);
                self.changed.masters = true;
            }
        }
    }

    /// The absent names. `started_ms` is the start of the name server.
    pub(crate) fn absent(
        &self,
        table: &RouteTable,
        started_ms: i64,
        now_ms: i64,
    ) -> BTreeMap<&str, LostBroker> {
        let mut absent = BTreeMap::new();
        for (name, record) in self.records.iter().filter(|(name, _)| !table.brokers.contains_key(*name)) {
            let Some(seen) = &record.last_seen else { continue };
            if seen.replaced_at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) >= REPLACED_TTL_MS) {
                continue;
            }
            let ago_ms = now_ms.saturating_sub(seen.left_at_ms.unwrap_or(started_ms)).max(0);
            let left_before_start = seen.left_at_ms.is_none_or(|at_ms| at_ms < started_ms);
            let lost = LostBroker {
                cluster: seen.cluster.clone(),
                address: seen.address.clone(),
                ago_ms,
                is_long_absent: left_before_start || ago_ms >= OUTAGE_MS_MAX,
                is_replaced: seen.replaced_at_ms.is_some(),
            };
            absent.insert(name.as_str(), lost);
        }
        absent
    }

    /// False only if the name is known not to have had this topic.
    pub(crate) fn may_have_had_topic(&self, name: &str, topic: &str) -> bool {
        let last_seen = self.records.get(name).and_then(|record| record.last_seen.as_ref());
        last_seen.is_none_or(|seen| seen.topics.contains(topic))
    }

    fn evict_earliest_departure(&mut self) {
        let left_at_ms = |record: &NameRecord| record.last_seen.as_ref()?.left_at_ms;
        let departed =
            Vec::from_iter(self.records.values_mut().filter(|record| left_at_ms(record).is_some()));
        if departed.len() > DEPARTED_MAX
            && let Some(earliest) = departed.into_iter().min_by_key(|record| left_at_ms(record))
        {
            earliest.last_seen = None;
        }
    }
}

/// Whether this is the name that a broker without `brokerName` gets in a container.
fn is_container_id(name: &str) -> bool {
    name.len() == CONTAINER_ID_DIGITS && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
