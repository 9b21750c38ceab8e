//! Keeps the order configuration that the name servers have for a topic in step with the topic's write queues.
//!
//! Always true: a change that names the write queues compares it at every name server, so a repeat writes what one has refused.

use futures_util::future::join_all;
use protocol::body::TopicConfig;

use super::apply::Order;
use super::draft::{Draft, Edit, field_line};
use super::fields::TopicFields;
use super::holdings::Holdings;
use super::plan::Verb;
use super::targets::Targets;
use super::usage::Risk;
use super::{Change, Kind, Wanted};
use crate::error::AdminError;
use crate::session::Session;
use crate::topics;

/// What the change of an ordered topic does to its order configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OrderConf {
    /// It stays as it is, as with RocketMQ's `updateTopicList`.
    Keep,
    /// If the topic has one, it follows the write queues.
    Follow,
    /// It is created or replaced, as with RocketMQ's `updateTopic -o`.
    Set,
}

impl Draft<'_> {
    pub(super) fn put_order(&mut self, wanted: &Wanted<TopicFields>, edits: &[Edit<'_, TopicConfig>]) {
        if wanted.order_conf == OrderConf::Keep {
            return;
        }
        let is_set = wanted.order_conf == OrderConf::Set;
        let mut queues = Vec::new();
        for Edit { at, before, after } in edits.iter().filter(|edit| edit.after.order) {
            let is_resized = before.is_none_or(|known| known.write_queue_nums != after.write_queue_nums);
            if is_set || is_resized {
                queues.push((self.broker(*at).to_owned(), after.write_queue_nums));
            } else if let Some(listed) = self.holdings[*at].stale_orders.get(&wanted.name) {
                self.record_stale_order(*at, *listed, after);
                queues.push((self.broker(*at).to_owned(), after.write_queue_nums));
            }
        }
        if !queues.is_empty() {
            self.name_servers.orders.push(Order { topic: wanted.name.clone(), is_set, queues });
        }
    }

    /// Producers still choose among the listed queues, so their keys move only now.
    fn record_stale_order(&mut self, at: usize, listed: i32, config: &TopicConfig) {
        let TopicConfig { topic_name: name, write_queue_nums: queues, .. } = config;
        let line = field_line(Verb::Update, "orderConf", &listed.to_string(), &queues.to_string());
        self.record(Verb::Update, &Kind::Topic.what(name), vec![line], at);
        self.risks.push(Risk::MovedKeys {
            topic: name.clone(),
            addresses: vec![self.holdings[at].master.address.clone()],
            before: listed,
            after: *queues,
            is_pause: false,
        });
    }
}

/// Fills in the `stale_orders` of each broker name. Fails if a topic has an order configuration, and a name server was not read.
pub(super) async fn find_stale_orders(
    session: &Session,
    targets: &Targets,
    holdings: &mut [Holdings],
    changes: &[Change],
) -> Result<(), AdminError> {
    let mut names = Vec::from_iter(changes.iter().filter_map(compared_topic));
    names.retain(|name| holdings.iter().any(|own| own.topics.get(*name).is_some_and(|config| config.order)));
    if names.is_empty() {
        return Ok(());
    }
    // The change of a single broker needs no name server.
    let addresses = session.name_servers().unwrap_or_default();
    let read =
        join_all(Vec::from_iter(addresses.iter().map(|address| topics::order_confs_at(session, address))))
            .await;
    let tables = Vec::from_iter(read.iter().flatten());
    names.retain(|name| tables.first().is_some_and(|table| table.contains_key(*name)));
    if names.is_empty() {
        return Ok(());
    }
    for Holdings { master, topics: configs, stale_orders, .. } in holdings {
        let broker =
            if targets.is_single { session.name_of(&master.address).await? } else { master.broker.clone() };
        for (name, config) in names.iter().filter_map(|name| configs.get_key_value(*name)) {
            let confs = tables.iter().filter_map(|table| table.get(name));
            let stale = confs
                .map(|conf| topics::queues_in(conf, &broker))
                .find(|listed| *listed != config.write_queue_nums);
            stale_orders.extend(stale.map(|listed| (name.clone(), listed)));
        }
    }
    read.into_iter().try_for_each(|table| table.map(drop))
}

/// An operator may have chosen other queues with `updateOrderConf`. A change that names no write queues leaves them.
fn compared_topic(change: &Change) -> Option<&str> {
    let Change::Topic(Wanted { name, fields, order_conf: OrderConf::Follow, .. }) = change else {
        return None;
    };
    let mut all = fields.brokers.values().chain([fields]);
    all.any(|fields| fields.queues.is_some() || fields.write_queue_nums.is_some()).then_some(name.as_str())
}
