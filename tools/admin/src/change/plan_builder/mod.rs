//! Builds a `ChangePlan`: the logic common to topics, consumer groups and users. No I/O.

mod acl_rules;
pub(crate) mod deletion;
mod deny_rules;
mod group;
pub(crate) mod order_conf;
mod send_limit;
pub(crate) mod topic;
pub(crate) mod user;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use config::SendLimits;
use daemon::suggestion;
use serde_json::{Map, Value};

use super::cluster_state::BrokerResourceState;
use super::error::ChangeError;
use super::fields::{ResourceFields, non_null_fields};
use super::impact::ChangeRisk;
use super::plan::apply::{BrokerRequests, NameServerUpdates};
use super::plan::{ChangeVerb, PlanStyle, PlanWarning, ResourceDiff};
use super::targets::ChangeTargets;
use super::{ResourceChange, ResourceSpec, WriteMode};
use deletion::PopRetryTopics;

pub(super) struct PlanBuilder<'a> {
    pub targets: &'a ChangeTargets,
    pub states: &'a [BrokerResourceState],
    pub style: PlanStyle,
    pub differences: Vec<ResourceDiff>,
    pub warnings: Vec<PlanWarning>,
    /// The requests for each broker name, in the order of `states`.
    pub broker_requests: Vec<BrokerRequests>,
    pub name_servers: NameServerUpdates,
    /// The risks to check against the brokers' usage afterwards.
    pub risks: Vec<ChangeRisk>,
    /// The new send limits, parallel to `states` and their `send_limits`.
    pub send_limits: Vec<Vec<SendLimits>>,
    /// Whether unchanged limits are sent too.
    pub always_sends_limits: bool,
    /// RocketMQ's retry topics for POP. Computed at the first deletion.
    pub pop_retry_topics: OnceLock<PopRetryTopics<'a>>,
}

/// A resource at one broker name, before and after a change.
pub(super) struct ResourceEdit<'a, C> {
    /// The broker name's index in `states`.
    pub index: usize,
    pub before: Option<&'a C>,
    pub after: C,
}

impl<C: PartialEq> ResourceEdit<'_, C> {
    pub fn is_change(&self) -> bool {
        self.before != Some(&self.after)
    }
}

impl<'a> PlanBuilder<'a> {
    pub fn new(targets: &'a ChangeTargets, states: &'a [BrokerResourceState], style: PlanStyle) -> Self {
        let limits = |state: &BrokerResourceState| {
            state.send_limits.iter().map(|(_, limits)| limits.clone()).collect()
        };
        Self {
            targets,
            states,
            style,
            differences: Vec::new(),
            warnings: Vec::new(),
            broker_requests: states.iter().map(|state| BrokerRequests::new(&state.master)).collect(),
            name_servers: NameServerUpdates::new(targets),
            risks: Vec::new(),
            send_limits: states.iter().map(limits).collect(),
            always_sends_limits: false,
            pop_retry_topics: OnceLock::new(),
        }
    }

    pub fn add(&mut self, change: &ResourceChange) -> Result<(), ChangeError> {
        match change {
            ResourceChange::Topic(spec) => self.put_topic(spec),
            ResourceChange::Group(spec) => self.put_group(spec),
            ResourceChange::User(spec) => self.put_user(spec),
            ResourceChange::SendLimit { scope, name, rates } => {
                (0..self.states.len()).try_for_each(|index| self.put_send_limit(index, *scope, name, *rates))
            }
            ResourceChange::AddPassword { user, password } => {
                self.add_password(user, password);
                Ok(())
            }
            ResourceChange::DropFormerPassword { user } => {
                self.drop_former_password(user);
                Ok(())
            }
            ResourceChange::DeleteTopic { name } => self.delete_topic(name),
            ResourceChange::DeleteGroup { name, keeps_offsets } => self.delete_group(name, *keeps_offsets),
            ResourceChange::DeleteOffsets { group, topic } => self.delete_offsets(group, topic),
            ResourceChange::DeleteUser { name } => self.delete_user(name),
            ResourceChange::DeleteRule { user, resource, policy_type } => {
                self.delete_rule(user, resource.as_deref(), *policy_type)
            }
        }
    }

    /// True for resource files and the console; false for RocketMQ's commands.
    pub fn is_strict(&self) -> bool {
        self.style == PlanStyle::Strict
    }

    pub fn broker_name(&self, index: usize) -> &'a str {
        &self.states[index].master.broker
    }

    /// Computes an edit for each broker name that has or will get the resource. A missing resource starts as a copy
    /// from another broker name.
    pub fn build_edits<F: ResourceFields>(
        &self,
        resource: &str,
        spec: &ResourceSpec<F>,
        config_in: impl Fn(&'a BrokerResourceState) -> Option<&'a F::Config>,
    ) -> Result<Vec<ResourceEdit<'a, F::Config>>, ChangeError> {
        let ResourceSpec { name, mode, fields, defaults, .. } = spec;
        self.check_brokers(resource, fields)?;
        let invalid = |reason| ChangeError::invalid(resource, reason);
        let template = self.states.iter().find_map(&config_in);
        if *mode == WriteMode::Update && template.is_none() {
            return Err(ChangeError::NotFound { resource: resource.to_owned() });
        }
        let mut edits = Vec::new();
        for (index, state) in self.states.iter().enumerate() {
            let (before, broker) = (config_in(state), self.broker_name(index));
            let is_targeted = fields.brokers().is_empty() || fields.brokers().contains_key(broker);
            if before.is_none() && (*mode == WriteMode::Update || !is_targeted) {
                continue;
            }
            // With per-broker overrides, another broker name's values must not be copied.
            let base = before.or_else(|| template.filter(|_| fields.brokers().is_empty()));
            let fields = fields.for_broker(broker);
            let mut after = base.cloned().unwrap_or_else(|| fields.default_config(name));
            for fields in defaults
                .as_deref()
                .filter(|_| base.is_none())
                .into_iter()
                .chain(fields.base_and_overrides(broker))
            {
                fields.apply_to(&mut after).map_err(invalid)?;
            }
            edits.push(ResourceEdit { index, before, after });
        }
        Ok(edits)
    }

    /// Rejects the creation of an existing resource, unless the edits complete an earlier attempt.
    pub fn reject_if_exists<C: PartialEq>(
        resource: &str,
        mode: WriteMode,
        edits: &[ResourceEdit<'_, C>],
    ) -> Result<(), ChangeError> {
        let is_overwritten = edits.iter().any(|edit| edit.before.is_some() && edit.is_change());
        if mode == WriteMode::Create && (is_overwritten || edits.iter().all(|edit| edit.before.is_some())) {
            return Err(ChangeError::AlreadyExists { resource: resource.to_owned() });
        }
        Ok(())
    }

    /// Warns if a creation extends an existing resource to more broker names. Only the operator knows whether that
    /// completes an earlier attempt.
    pub fn warn_if_extends_existing<C>(
        &mut self,
        resource: &str,
        mode: WriteMode,
        edits: &[ResourceEdit<'_, C>],
    ) {
        let existing_on = Vec::from_iter(
            edits.iter().filter(|edit| edit.before.is_some()).map(|edit| self.broker_name(edit.index)),
        );
        if mode == WriteMode::Create && !existing_on.is_empty() {
            self.warn(format!(
                "{resource} exists already on {}, and would be extended to the other broker names",
                existing_on.join(", ")
            ));
        }
    }

    fn check_brokers<F: ResourceFields>(&self, resource: &str, fields: &F) -> Result<(), ChangeError> {
        for (broker, inner) in fields.brokers() {
            if !inner.brokers().is_empty() {
                return Err(ChangeError::invalid(
                    resource,
                    format!("the overrides for {broker} cannot have a nested key brokers"),
                ));
            }
            if !self.targets.contains(broker) {
                let hint =
                    suggestion::hint(broker, self.states.iter().map(|state| state.master.broker.as_str()));
                return Err(ChangeError::invalid(
                    resource,
                    format!("the cluster has no broker name {broker}{hint}"),
                ));
            }
        }
        Ok(())
    }

    /// Records an edit's differences. For a new resource, shows only the fields that differ from `blank`.
    pub fn record_edit<F: ResourceFields>(
        &mut self,
        resource: &str,
        edit: &ResourceEdit<'_, F::Config>,
        blank: &F::Config,
    ) {
        if edit.is_change() {
            let [before, after] = [edit.before.unwrap_or(blank), &edit.after]
                .map(|config| non_null_fields(&F::from_config(config)));
            let verb = if edit.before.is_some() { ChangeVerb::Update } else { ChangeVerb::Create };
            self.record(verb, resource, changed_fields(verb, &before, &after), edit.index);
        }
    }

    /// Records a difference at one broker name, merging identical differences of a resource.
    pub fn record(&mut self, verb: ChangeVerb, resource: &str, fields: Vec<String>, index: usize) {
        let broker = self.broker_name(index).to_owned();
        let mut same_resource =
            self.differences.iter_mut().rev().take_while(|diff| diff.resource == resource);
        match same_resource.find(|diff| diff.verb == verb && diff.fields == fields) {
            Some(diff) => diff.brokers.push(broker),
            None => self.differences.push(ResourceDiff {
                verb,
                resource: resource.to_owned(),
                fields,
                brokers: vec![broker],
            }),
        }
    }

    /// Adds a warning that needs no confirmation, unless the last one says the same.
    pub fn warn(&mut self, text: String) {
        if self.warnings.last().is_none_or(|last| last.text != text) {
            self.warnings.push(PlanWarning::advisory(text));
        }
    }

    /// Warns if the broker denied reading the resource that an edit may overwrite.
    pub fn warn_if_read_denied(&mut self, index: usize) {
        if let Some(denial) = &self.states[index].denial {
            self.warn(format!(
                "cannot read the current configuration, so omitted options may get their defaults: {denial}"
            ));
        }
    }
}

/// A line for each field that differs. Attributes count as fields.
fn changed_fields(verb: ChangeVerb, before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let mut lines = Vec::new();
    for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        let (before, after) = (before.get(name), after.get(name));
        if name == "attributes" {
            let members =
                |value: Option<&Value>| value.and_then(Value::as_object).cloned().unwrap_or_default();
            lines.extend(changed_fields(verb, &members(before), &members(after)));
        } else if before != after {
            let text = |value: Option<&Value>| match value {
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
                None => "none".to_owned(),
            };
            lines.push(field_line(verb, name, &text(before), &text(after)));
        }
    }
    lines
}

pub(super) fn field_line(verb: ChangeVerb, name: &str, before: &str, after: &str) -> String {
    if verb == ChangeVerb::Create {
        format!("{name}: {after}")
    } else {
        format!("{name}: {before} -> {after}")
    }
}
