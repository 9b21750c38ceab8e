//! Keeps the order configuration that the name servers have for a topic in step with the topic's write queues, or with the
//! `orderQueueNums` of a file.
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
    /// If the topic has one, it follows the write queues. `order_queue_nums` replaces their number, and creates one.
    Follow,
    /// It is created or replaced, as with RocketMQ's `updateTopic -o`.
    Set,
}

impl Draft<'_> {
    pub(super) fn put_order(&mut self, wanted: &Wanted<TopicFields>, edits: &[Edit<'_, TopicConfig>]) {
        let Wanted { name, fields, order_conf, .. } = wanted;
        if *order_conf == OrderConf::Keep {
            return;
        }
        let is_stated = edits.iter().any(|edit| fields.order_queues_at(self.broker(edit.at)).is_some());
        let exists = self.holdings.iter().any(|own| own.order_queues.contains_key(name));
        let is_set = *order_conf == OrderConf::Set || (is_stated && !exists);
        let mut queues = Vec::new();
        for Edit { at, before, after } in edits.iter().filter(|edit| edit.after.order) {
            let stated = fields.order_queues_at(self.broker(*at));
            let number = stated.unwrap_or(after.write_queue_nums);
            let is_resized = before.is_none_or(|known| known.write_queue_nums != after.write_queue_nums);
            let listed = self.holdings[*at].order_queues.get(name).map_or(&[None][..], Vec::as_slice);
            // A name server without a configuration differs only from a stated number.
            let stale = listed.iter().find(|one| one.map_or(stated.is_some(), |listed| listed != number));
            // The plan shows the new write queues already.
            let is_following = is_resized && stated.is_none();
            if let Some(listed) = stale.filter(|_| !is_following) {
                self.record_order(*at, after, *listed, number);
            }
            if is_set || is_following || stale.is_some() {
                queues.push((self.broker(*at).to_owned(), number));
            }
        }
        if !queues.is_empty() {
            self.name_servers.orders.push(Order { topic: name.clone(), is_set, queues });
        }
    }

    /// Producers still choose among the listed queues, so their keys move only now.
    fn record_order(&mut self, at: usize, config: &TopicConfig, listed: Option<i32>, number: i32) {
        let shown = listed.map_or_else(|| "none".to_owned(), |listed| listed.to_string());
        let line = field_line(Verb::Update, "orderQueueNums", &shown, &number.to_string());
        self.record(Verb::Update, &Kind::Topic.what(&config.topic_name), vec![line], at);
        let before = listed.unwrap_or(config.write_queue_nums);
        if before != number {
            self.risks.push(Risk::MovedKeys {
                topic: config.topic_name.clone(),
                addresses: vec![self.holdings[at].master.address.clone()],
                before,
                after: number,
                is_pause: false,
            });
        }
    }
}

impl TopicFields {
    /// The `order_queue_nums` that hold at one broker name.
    pub(super) fn order_queues_at(&self, broker: &str) -> Option<i32> {
        self.brokers.get(broker).and_then(|own| own.order_queue_nums).or(self.order_queue_nums)
    }
}

impl Holdings {
    /// The queues that a topic's order configuration lists in place of the write queues. `None` if a name server has the write
    /// queues, because the others have then missed a change.
    pub(crate) fn other_order_queues(&self, config: &TopicConfig) -> Option<i32> {
        let listed = self.order_queues.get(&config.topic_name).filter(|_| config.order)?;
        listed[0].filter(|_| !listed.contains(&Some(config.write_queue_nums)))
    }
}

/// Fills in the `order_queues` of these topics. Fails if one of them has an order configuration, and a name server was not read.
pub(crate) async fn read_orders(
    session: &Session,
    targets: &Targets,
    holdings: &mut [Holdings],
    mut names: Vec<String>,
) -> Result<(), AdminError> {
    names.retain(|name| holdings.iter().any(|own| own.topics.get(name).is_some_and(|config| config.order)));
    if names.is_empty() {
        return Ok(());
    }
    // The change of a single broker needs no name server.
    let addresses = session.name_servers().unwrap_or_default();
    let read =
        join_all(Vec::from_iter(addresses.iter().map(|address| topics::order_confs_at(session, address))))
            .await;
    let tables = Vec::from_iter(read.iter().flatten());
    names.retain(|name| tables.first().is_some_and(|table| table.contains_key(name)));
    if names.is_empty() {
        return Ok(());
    }
    for Holdings { master, order_queues, .. } in holdings {
        let broker =
            if targets.is_single { session.name_of(&master.address).await? } else { master.broker.clone() };
        for name in &names {
            let listed = tables.iter().map(|table| Some(topics::queues_in(table.get(name)?, &broker)));
            order_queues.insert(name.clone(), listed.collect());
        }
    }
    read.into_iter().try_for_each(|table| table.map(drop))
}

/// An operator may have chosen other queues with `updateOrderConf`. A change that names no queues to write leaves them.
pub(super) fn compared_topic(change: &Change) -> Option<String> {
    let Change::Topic(Wanted { name, fields, order_conf: OrderConf::Follow, .. }) = change else {
        return None;
    };
    let mut all = fields.brokers.values().chain([fields]);
    all.any(|fields| fields.queues.or(fields.write_queue_nums).or(fields.order_queue_nums).is_some())
        .then(|| name.clone())
}
