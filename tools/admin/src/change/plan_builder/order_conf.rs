//! Keeps a topic's order configuration in sync with its write queues, or with a resource file's `orderQueueNums`. That is
//! RocketMQ's `orderConf` at the name servers, such as `broker-a:8;broker-b:8`.
//!
//! Invariant: a change that sets the write queues compares the configuration at every name server, so a rerun repairs
//! a name server that rejected the write.

use futures_util::future::join_all;
use protocol::body::TopicConfig;

use super::{PlanBuilder, ResourceEdit, field_line};
use crate::change::cluster_state::BrokerResourceState;
use crate::change::fields::TopicFields;
use crate::change::impact::ChangeRisk;
use crate::change::plan::ChangeVerb;
use crate::change::plan::apply::OrderConfUpdate;
use crate::change::targets::ChangeTargets;
use crate::change::{ResourceChange, ResourceKind, ResourceSpec};
use crate::error::AdminError;
use crate::session::Session;
use crate::topics;

/// What the change of an ordered topic does to its order configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OrderConfMode {
    /// Leaves it unchanged, like RocketMQ's `updateTopicList`.
    Keep,
    /// Updates an existing configuration to the write queues. `order_queue_nums` overrides the count, and creates a
    /// missing configuration.
    Follow,
    /// Creates or replaces it, like RocketMQ's `updateTopic -o`.
    Set,
}

impl PlanBuilder<'_> {
    pub(in crate::change) fn put_order_conf(
        &mut self,
        spec: &ResourceSpec<TopicFields>,
        edits: &[ResourceEdit<'_, TopicConfig>],
    ) {
        let ResourceSpec { name, fields, order_conf, .. } = spec;
        if *order_conf == OrderConfMode::Keep {
            return;
        }
        let is_explicit =
            edits.iter().any(|edit| fields.effective_order_queues(self.broker_name(edit.index)).is_some());
        let exists = self.states.iter().any(|state| state.order_queues.contains_key(name));
        let creates_conf = *order_conf == OrderConfMode::Set || (is_explicit && !exists);
        let mut queues = Vec::new();
        for ResourceEdit { index, before, after } in edits.iter().filter(|edit| edit.after.order) {
            let explicit = fields.effective_order_queues(self.broker_name(*index));
            let number = explicit.unwrap_or(after.write_queue_nums);
            let is_resized =
                before.is_none_or(|existing| existing.write_queue_nums != after.write_queue_nums);
            let listed = self.states[*index].order_queues.get(name).map_or(&[None][..], Vec::as_slice);
            // A missing configuration is stale only if the count is explicit.
            let stale = listed
                .iter()
                .find(|listed_queues| listed_queues.map_or(explicit.is_some(), |listed| listed != number));
            // A count that only follows the write queues needs no plan line: the plan already shows those.
            let is_following = is_resized && explicit.is_none();
            if let Some(listed) = stale.filter(|_| !is_following) {
                self.record_order_conf(*index, after, *listed, number);
            }
            if creates_conf || is_following || stale.is_some() {
                queues.push((self.broker_name(*index).to_owned(), number));
            }
        }
        if !queues.is_empty() {
            self.name_servers.order_confs.push(OrderConfUpdate { topic: name.clone(), creates_conf, queues });
        }
    }

    /// Records a change of the listed queue count. Producers choose among the listed queues, so this remaps their keys.
    fn record_order_conf(&mut self, index: usize, config: &TopicConfig, listed: Option<i32>, number: i32) {
        let listed_text = listed.map_or_else(|| "none".to_owned(), |listed| listed.to_string());
        let line = field_line(ChangeVerb::Update, "orderQueueNums", &listed_text, &number.to_string());
        self.record(ChangeVerb::Update, &ResourceKind::Topic.label(&config.topic_name), vec![line], index);
        let before = listed.unwrap_or(config.write_queue_nums);
        if before != number {
            self.risks.push(ChangeRisk::MovedKeys {
                topic: config.topic_name.clone(),
                addresses: vec![self.states[index].master.address.clone()],
                before,
                after: number,
                is_pause: false,
            });
        }
    }
}

/// Fills in the `order_queues` of these topics. Fails if one of them has an order configuration, and a name server was not read.
pub(crate) async fn read_order_confs(
    session: &Session,
    targets: &ChangeTargets,
    states: &mut [BrokerResourceState],
    mut names: Vec<String>,
) -> Result<(), AdminError> {
    names.retain(|name| states.iter().any(|state| state.topics.get(name).is_some_and(|config| config.order)));
    if names.is_empty() {
        return Ok(());
    }
    // The change of a single broker needs no name server.
    let addresses = session.name_servers().unwrap_or_default();
    let read = join_all(Vec::from_iter(
        addresses.iter().map(|address| topics::order_confs_at_name_server(session, address)),
    ))
    .await;
    let tables = Vec::from_iter(read.iter().flatten());
    names.retain(|name| tables.first().is_some_and(|table| table.contains_key(name)));
    if names.is_empty() {
        return Ok(());
    }
    for BrokerResourceState { master, order_queues, .. } in states {
        let broker = if targets.is_single_broker {
            session.broker_name_of_address(&master.address).await?
        } else {
            master.broker.clone()
        };
        for name in &names {
            let listed =
                tables.iter().map(|table| Some(topics::order_conf_queue_count(table.get(name)?, &broker)));
            order_queues.insert(name.clone(), listed.collect());
        }
    }
    read.into_iter().try_for_each(|table| table.map(drop))
}

/// The topic whose order configuration a change must compare. `None` if it sets no write queues, which preserves a
/// count chosen with `updateOrderConf`.
pub(in crate::change) fn topic_to_compare(change: &ResourceChange) -> Option<String> {
    let ResourceChange::Topic(ResourceSpec { name, fields, order_conf: OrderConfMode::Follow, .. }) = change
    else {
        return None;
    };
    let mut layers = fields.brokers.values().chain([fields]);
    layers
        .any(|fields| fields.queues.or(fields.write_queue_nums).or(fields.order_queue_nums).is_some())
        .then(|| name.clone())
}
