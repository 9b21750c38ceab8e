//! Plans the creation or change of a topic. A "strict" plan is that of a resource file or the console.

use std::collections::BTreeMap;

use config::LimitScope;
use config::topic_attributes::Attribute;
use protocol::body::{TopicConfig, TopicFilterType};
use protocol::{perm, sys_flag, topic};

use super::{PlanBuilder, ResourceEdit};
use crate::change::cluster_state::BrokerResourceState;
use crate::change::error::ChangeError;
use crate::change::fields::{ResourceFields, TopicFields, attribute_diff, copy_set_fields, set_attributes};
use crate::change::impact::ChangeRisk;
use crate::change::{ResourceChange, ResourceKind, ResourceSpec};
use crate::session::Session;
use crate::topics::{self, is_ordered, is_static};

/// Source: RocketMQ `UpdateTopicSubCommand`.
const DEFAULT_QUEUES: i32 = 8;
const PERM_MAX: i32 = perm::PRIORITY | perm::READ | perm::WRITE | perm::INHERIT;

impl ResourceFields for TopicFields {
    type Config = TopicConfig;

    fn brokers(&self) -> &BTreeMap<String, Self> {
        &self.brokers
    }

    fn from_config(config: &TopicConfig) -> Self {
        Self {
            read_queue_nums: Some(config.read_queue_nums),
            write_queue_nums: Some(config.write_queue_nums),
            perm: Some(config.perm),
            order: Some(config.order),
            topic_filter_type: Some(config.topic_filter_type.name().to_owned()),
            topic_sys_flag: Some(config.topic_sys_flag),
            attributes: config
                .attributes
                .iter()
                .map(|(name, value)| (name.clone(), Some(value.clone())))
                .collect(),
            ..Self::default()
        }
    }

    fn default_config(&self, name: &str) -> TopicConfig {
        let queues = self.queues.unwrap_or(DEFAULT_QUEUES);
        TopicConfig::new(name, queues, queues, perm::READ | perm::WRITE)
    }

    /// Drops the queue counts that the broker name overrides: read queues only grow, so applying the base count first
    /// could not be undone.
    fn for_broker(&self, broker: &str) -> Self {
        let mut fields = self.clone();
        let Some(overrides) = fields.brokers.get_mut(broker) else { return fields };
        fields.queues = overrides.queues.or(fields.queues);
        if overrides.queues.or(overrides.write_queue_nums).is_some() {
            fields.write_queue_nums = None;
            let inherited = fields.read_queue_nums.filter(|_| overrides.queues.is_none());
            overrides.read_queue_nums = overrides.read_queue_nums.or(inherited);
        }
        fields
    }

    fn apply_to(&self, config: &mut TopicConfig) -> Result<(), String> {
        // Consumers would get no message from a write queue above the read queues.
        for queues in [self.queues, self.write_queue_nums].into_iter().flatten() {
            (config.read_queue_nums, config.write_queue_nums) = (queues.max(config.read_queue_nums), queues);
        }
        copy_set_fields!(self, config, read_queue_nums, write_queue_nums, perm, order, topic_sys_flag);
        set_bit(&mut config.perm, perm::READ, self.readable);
        set_bit(&mut config.perm, perm::WRITE, self.writable);
        set_bit(&mut config.topic_sys_flag, sys_flag::topic::UNIT, self.unit);
        set_bit(&mut config.topic_sys_flag, sys_flag::topic::UNIT_SUBSCRIPTION, self.has_unit_sub);
        if let Some(name) = &self.topic_filter_type {
            config.topic_filter_type = TopicFilterType::from_name(name)
                .ok_or_else(|| format!("topicFilterType must be SINGLE_TAG or MULTI_TAG, got {name:?}"))?;
        }
        set_attributes(&self.attributes, &mut config.attributes);
        Ok(())
    }
}

impl PlanBuilder<'_> {
    pub(in crate::change) fn put_topic(
        &mut self,
        spec: &ResourceSpec<TopicFields>,
    ) -> Result<(), ChangeError> {
        let ResourceSpec { name, mode, fields, .. } = spec;
        let resource = &ResourceKind::Topic.label(name);
        self.check_not_system_topic(name)?;
        let mut edits = self.build_edits(resource, spec, |state| state.topics.get(name))?;
        // Only RocketMQ's updateStaticTopic puts a static topic on another broker name.
        edits.retain(|edit| edit.before.is_some() || !is_static(&edit.after) || !self.has_topic(name));
        Self::reject_if_exists(resource, *mode, &edits)?;
        self.warn_if_extends_existing(resource, *mode, &edits);
        for edit in &edits {
            self.check_topic(edit, fields).map_err(|reason| ChangeError::invalid(resource, reason))?;
            self.record_edit::<TopicFields>(resource, edit, &TopicFields::default().default_config(name));
            if edit.is_change() || !self.is_strict() {
                self.warn_if_read_denied(edit.index);
                self.check_queue_changes(edit);
                let attributes =
                    attribute_diff(edit.before.map(|existing| &existing.attributes), &edit.after.attributes);
                self.broker_requests[edit.index]
                    .topics
                    .push(TopicConfig { attributes, ..edit.after.clone() });
            }
        }
        for ResourceEdit { index, .. } in &edits {
            for rates in
                fields.base_and_overrides(self.broker_name(*index)).filter_map(|fields| fields.send_limit)
            {
                self.put_send_limit(*index, LimitScope::Topic, name, rates)?;
            }
        }
        self.put_order_conf(spec, &edits);
        self.record_moved_keys(name, &edits);
        Ok(())
    }

    fn has_topic(&self, name: &str) -> bool {
        self.states.iter().any(|state| state.topics.contains_key(name))
    }

    /// Rejects a system topic from a resource file or the console. RocketMQ's commands leave that to the broker's
    /// `validateSystemTopicWhenUpdateTopic`.
    pub(in crate::change) fn check_not_system_topic(&self, name: &str) -> Result<(), ChangeError> {
        let is_system =
            topics::is_system(name) || self.states.iter().any(|state| state.system_topics.contains(name));
        if self.is_strict() && is_system {
            return Err(ChangeError::SystemResource { resource: ResourceKind::Topic.label(name) });
        }
        Ok(())
    }

    /// Rejects up front what a broker would reject halfway through the plan.
    fn check_topic(&self, edit: &ResourceEdit<'_, TopicConfig>, fields: &TopicFields) -> Result<(), String> {
        let ResourceEdit { index, before, after } = edit;
        if before.is_none() {
            topic::validate(&after.topic_name).map_err(|error| error.to_string())?;
        }
        let order_queues = fields.effective_order_queues(self.broker_name(*index));
        if order_queues.is_some() && !after.order {
            return Err("orderQueueNums needs order: true".to_owned());
        }
        for (field, value, max) in [
            ("readQueueNums", after.read_queue_nums, topic::QUEUES_MAX),
            ("writeQueueNums", after.write_queue_nums, topic::QUEUES_MAX),
            ("orderQueueNums", order_queues.unwrap_or(0), topic::QUEUES_MAX),
            ("perm", after.perm, PERM_MAX),
        ] {
            if !(0..=max).contains(&value) {
                return Err(format!("{field} must be 0 to {max}, got {value}"));
            }
        }
        // RocketMQ's commands skip the attribute check: they may target a RocketMQ broker, which knows more attributes.
        let is_new =
            |name: &String, value| before.and_then(|existing| existing.attributes.get(name)) != Some(value);
        for (name, value) in
            after.attributes.iter().filter(|(name, value)| self.is_strict() && is_new(name, *value))
        {
            let attribute = Attribute::find(name).ok_or_else(|| format!("unknown attribute {name:?}"))?;
            if let Some(reason) = attribute.refusal(value) {
                return Err(format!("{reason}, got {value:?}"));
            }
        }
        Ok(())
    }

    fn check_queue_changes(&mut self, ResourceEdit { index, before, after }: &ResourceEdit<'_, TopicConfig>) {
        let TopicConfig { topic_name: name, read_queue_nums: read, write_queue_nums: write, .. } = after;
        let is_resized = before
            .is_none_or(|existing| (existing.read_queue_nums, existing.write_queue_nums) != (*read, *write));
        if is_resized && write > read {
            self.warn(format!(
                "topic {name} has more write queues ({write}) than read queues ({read}): consumers get no messages from \
                 queue {read} or above until readQueueNums is {write}"
            ));
        } else if is_resized && *write == 0 {
            self.warn(format!("topic {name} has no write queues, so it accepts no messages"));
        }
        let readable =
            |config: &TopicConfig| if perm::is_readable(config.perm) { config.read_queue_nums } else { 0 };
        let queues = readable(after)..before.map_or(0, readable);
        if !queues.is_empty() {
            let master = self.states[*index].master.clone();
            self.risks.push(ChangeRisk::HiddenQueues { topic: name.clone(), master, queues });
        }
    }

    /// Records the risk of remapped keys: a producer maps keys over all write queues of the route.
    fn record_moved_keys(&mut self, name: &str, edits: &[ResourceEdit<'_, TopicConfig>]) {
        let writable =
            |config: &TopicConfig| if perm::is_writable(config.perm) { config.write_queue_nums } else { 0 };
        let before = Vec::from_iter(edits.iter().map(|edit| edit.before.map_or(0, writable)));
        let after = Vec::from_iter(edits.iter().map(|edit| writable(&edit.after)));
        let is_new = edits.iter().all(|edit| edit.before.is_none());
        if before == after
            || (is_new && !self.targets.is_single_broker)
            || !edits.iter().any(|edit| is_ordered(edit.before.unwrap_or(&edit.after)))
        {
            return;
        }
        let has_same_queues = |edit: &ResourceEdit<'_, TopicConfig>| {
            edit.before.is_some_and(|existing| existing.write_queue_nums == edit.after.write_queue_nums)
        };
        let (before, after) = (before.iter().sum(), after.iter().sum());
        self.risks.push(ChangeRisk::MovedKeys {
            topic: name.to_owned(),
            addresses: edits.iter().map(|edit| self.states[edit.index].master.address.clone()).collect(),
            before,
            after,
            is_pause: after == 0 || (before == 0 && edits.iter().all(has_same_queues)),
        });
    }
}

/// Infers topics' queues and permission from their routes, for a broker that denied the read.
pub(in crate::change) async fn fill_from_routes(
    session: &Session,
    state: &mut BrokerResourceState,
    changes: &[ResourceChange],
) {
    for change in changes {
        let ResourceChange::Topic(ResourceSpec { name, .. }) = change else { continue };
        let Ok(route) = session.route(name).await else { continue };
        let broker = route
            .broker_datas
            .iter()
            .find(|data| data.broker_addrs.values().any(|address| *address == state.master.address));
        let queues = broker
            .and_then(|broker| route.queue_datas.iter().find(|data| data.broker_name == broker.broker_name));
        if let Some(queues) = queues {
            let config = TopicConfig::new(name, queues.read_queue_nums, queues.write_queue_nums, queues.perm);
            state
                .topics
                .insert(name.clone(), TopicConfig { topic_sys_flag: queues.topic_sys_flag, ..config });
        }
    }
}

fn set_bit(bits: &mut i32, bit: i32, is_set: Option<bool>) {
    match is_set {
        Some(true) => *bits |= bit,
        Some(false) => *bits &= !bit,
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(fields: &TopicFields, mut config: TopicConfig) -> TopicConfig {
        fields.apply_to(&mut config).unwrap();
        config
    }

    #[test]
    fn a_change_touches_only_what_it_names() {
        let config = TopicConfig { order: true, topic_sys_flag: 1, ..TopicConfig::new("t", 8, 4, 7) };
        let closed =
            changed(&TopicFields { writable: Some(false), ..TopicFields::default() }, config.clone());
        assert_eq!(closed, TopicConfig { perm: perm::READ | perm::INHERIT, ..config });
    }

    #[test]
    fn omitted_read_queues_grow_with_the_write_queues_of_their_broker_name() {
        let queues = |read_queue_nums, write| TopicFields {
            read_queue_nums,
            write_queue_nums: Some(write),
            ..TopicFields::default()
        };
        let read = |all: TopicFields, overrides: Option<TopicFields>| {
            let all = TopicFields {
                brokers: overrides.map(|overrides| ("a".to_owned(), overrides)).into_iter().collect(),
                ..all
            };
            let existing = TopicConfig::new("t", 8, 8, 6);
            all.for_broker("a")
                .base_and_overrides("a")
                .fold(existing, |config, fields| changed(fields, config))
                .read_queue_nums
        };
        assert_eq!(
            [queues(None, 16), queues(None, 4), queues(Some(8), 16)].map(|all| read(all, None)),
            [16, 8, 8]
        );
        assert_eq!(read(queues(None, 16), Some(queues(None, 4))), 8);
        assert_eq!(read(queues(Some(4), 4), Some(queues(None, 16))), 4);
    }

    #[test]
    fn one_number_of_queues_for_both_hides_no_messages() {
        let queues = |number, existing: Option<TopicConfig>| {
            let fields = TopicFields { queues: Some(number), ..TopicFields::default() };
            let config = changed(&fields, existing.unwrap_or_else(|| fields.default_config("t")));
            (config.read_queue_nums, config.write_queue_nums)
        };
        let existing = || Some(TopicConfig::new("t", 8, 4, 6));
        assert_eq!(
            [queues(2, existing()), queues(16, existing()), queues(3, None)],
            [(8, 2), (16, 16), (3, 3)]
        );
    }
}
