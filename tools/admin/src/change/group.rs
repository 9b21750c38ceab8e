//! Plans the creation or change of a consumer group.

use std::collections::BTreeMap;

use protocol::body::{GroupRetryPolicy, GroupRetryPolicyType, SubscriptionGroupConfig};
use protocol::json::{self, Json};
use protocol::topic;
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;

use super::error::ChangeError;
use super::fields::{GroupFields, ResourceFields, RetryPolicy, set_attributes, set_named, signed_changes};
use super::plan_builder::{PlanBuilder, ResourceEdit};
use super::{ResourceKind, ResourceSpec};
use crate::export::is_system_group;

/// The end of every error about a retry policy.
const RETRY_POLICY_EXAMPLES: &str = r#"write delays in milliseconds, as {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [20000, 60000]}} or {"type": "EXPONENTIAL", "exponentialRetryPolicy": {"initial": 5000, "max": 60000, "multiplier": 2}}"#;

impl ResourceFields for GroupFields {
    type Config = SubscriptionGroupConfig;

    fn brokers(&self) -> &BTreeMap<String, Self> {
        &self.brokers
    }

    fn from_config(config: &SubscriptionGroupConfig) -> Self {
        Self {
            consume_enable: Some(config.consume_enable),
            consume_from_min_enable: Some(config.consume_from_min_enable),
            consume_broadcast_enable: Some(config.consume_broadcast_enable),
            consume_message_orderly: Some(config.consume_message_orderly),
            consume_timeout_minute: Some(config.consume_timeout_minute),
            retry_queue_nums: Some(config.retry_queue_nums),
            retry_max_times: Some(config.retry_max_times),
            group_retry_policy: Some(RetryPolicy::from_protocol(&config.group_retry_policy)),
            broker_id: Some(config.broker_id),
            which_broker_when_consume_slowly: Some(config.which_broker_when_consume_slowly),
            notify_consumer_ids_changed_enable: Some(config.notify_consumer_ids_changed_enable),
            group_sys_flag: Some(config.group_sys_flag),
            subscription_data_set: to_serde(config.subscription_data_set.as_ref()),
            attributes: config
                .attributes
                .iter()
                .map(|(name, value)| (name.clone(), Some(value.clone())))
                .collect(),
            brokers: BTreeMap::new(),
        }
    }

    fn default_config(&self, name: &str) -> SubscriptionGroupConfig {
        SubscriptionGroupConfig::new(name)
    }

    fn apply_to(&self, config: &mut SubscriptionGroupConfig) -> Result<(), String> {
        set_named!(self, config, consume_enable, consume_from_min_enable, consume_broadcast_enable);
        set_named!(
            self,
            config,
            consume_message_orderly,
            consume_timeout_minute,
            retry_queue_nums,
            retry_max_times
        );
        set_named!(
            self,
            config,
            broker_id,
            which_broker_when_consume_slowly,
            notify_consumer_ids_changed_enable
        );
        set_named!(self, config, group_sys_flag);
        // An export has the policy that a broker has, also one with delays that it ignores.
        if let Some(desired) = &self.group_retry_policy
            && *desired != RetryPolicy::from_protocol(&config.group_retry_policy)
        {
            let policy = &mut config.group_retry_policy;
            policy.kind = desired.checked_kind().map_err(invalid_policy)?;
            set_json(&mut policy.customized_retry_policy, desired.customized_retry_policy.as_ref())?;
            set_json(&mut policy.exponential_retry_policy, desired.exponential_retry_policy.as_ref())?;
        }
        if let Some(subscriptions) = &self.subscription_data_set {
            set_json(&mut config.subscription_data_set, Some(subscriptions))?;
        }
        set_attributes(&self.attributes, &mut config.attributes);
        Ok(())
    }
}

impl RetryPolicy {
    fn from_protocol(policy: &GroupRetryPolicy) -> Self {
        Self {
            kind: policy.kind.name().to_owned(),
            customized_retry_policy: to_serde(policy.customized_retry_policy.as_ref()),
            exponential_retry_policy: to_serde(policy.exponential_retry_policy.as_ref()),
        }
    }

    /// The policy in RocketMQ's JSON.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let value = json::parse(text.as_bytes()).map_err(invalid_policy)?;
        serde_json::from_slice(&value.to_json()).map_err(invalid_policy)
    }

    /// The type, unless a broker would ignore some of the delays. It stores any JSON.
    fn checked_kind(&self) -> Result<GroupRetryPolicyType, String> {
        let Self { kind, customized_retry_policy: customized, exponential_retry_policy: exponential } = self;
        let is_number = |value: &Value| value.as_i64().is_some_and(|number| number >= 0);
        let is_list =
            |value: &Value| value.as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_number));
        check_members(customized.as_ref(), |key, value| key == "next" && is_list(value))?;
        check_members(exponential.as_ref(), |key, value| {
            ["initial", "max", "multiplier"].contains(&key) && is_number(value)
        })?;
        let parsed_kind =
            GroupRetryPolicyType::from_name(kind).ok_or_else(|| format!("unknown type {kind:?}"))?;
        let (own_delays, other_delays) = if parsed_kind == GroupRetryPolicyType::Exponential {
            (exponential, customized)
        } else {
            (customized, exponential)
        };
        if own_delays.is_none() && other_delays.is_some() {
            return Err(format!("the type {kind} ignores the delays of the other type"));
        }
        Ok(parsed_kind)
    }
}

/// Reads the policy in a file.
pub(super) fn retry_policy<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<RetryPolicy>, D::Error> {
    serde_json::from_value(Value::deserialize(deserializer)?)
        .map_err(|error| D::Error::custom(invalid_policy(error)))
}

fn invalid_policy(reason: impl std::fmt::Display) -> String {
    format!("invalid groupRetryPolicy ({reason}): {RETRY_POLICY_EXAMPLES}")
}

impl PlanBuilder<'_> {
    pub(super) fn put_group(&mut self, spec: &ResourceSpec<GroupFields>) -> Result<(), ChangeError> {
        let ResourceSpec { name, mode, .. } = spec;
        let resource = &ResourceKind::Group.label(name);
        self.check_not_system_group(name)?;
        let edits = self.build_edits(resource, spec, |state| state.groups.get(name))?;
        Self::check_new(resource, *mode, &edits)?;
        self.warn_if_spread(resource, *mode, &edits);
        for edit in &edits {
            if edit.is_change() || !self.is_strict() {
                validate_group(edit).map_err(|reason| ChangeError::invalid(resource, reason))?;
                self.record_edit::<GroupFields>(resource, edit, &SubscriptionGroupConfig::new(name));
                self.warn_if_unread(edit.index);
                let attributes =
                    signed_changes(edit.before.map(|existing| &existing.attributes), &edit.after.attributes);
                self.work[edit.index]
                    .groups
                    .push(SubscriptionGroupConfig { attributes, ..edit.after.clone() });
            }
        }
        Ok(())
    }

    pub(super) fn check_not_system_group(&self, name: &str) -> Result<(), ChangeError> {
        if self.is_strict() && is_system_group(name) {
            return Err(ChangeError::SystemResource { resource: ResourceKind::Group.label(name) });
        }
        Ok(())
    }
}

/// Refuses what a broker would, before any other resource of the plan has changed.
fn validate_group(
    ResourceEdit { after, .. }: &ResourceEdit<'_, SubscriptionGroupConfig>,
) -> Result<(), String> {
    topic::validate_group(&after.group_name).map_err(|error| error.to_string())?;
    if !(0..=topic::QUEUES_MAX).contains(&after.retry_queue_nums) {
        return Err(format!(
            "retryQueueNums must be 0 to {}, got {}",
            topic::QUEUES_MAX,
            after.retry_queue_nums
        ));
    }
    Ok(())
}

fn to_serde(value: Option<&json::Value>) -> Option<Value> {
    serde_json::from_slice(&value?.to_json()).ok()
}

fn check_members(delays: Option<&Value>, is_valid: impl Fn(&str, &Value) -> bool) -> Result<(), String> {
    match delays {
        Some(Value::Object(members)) if members.iter().all(|(key, value)| is_valid(key, value)) => Ok(()),
        Some(other) => Err(format!("a broker would ignore {other}")),
        None => Ok(()),
    }
}

/// Sets a value that the broker keeps as it was sent. Another order of its members is no change.
fn set_json(field: &mut Option<json::Value>, value: Option<&Value>) -> Result<(), String> {
    if to_serde(field.as_ref()).as_ref() != value {
        let parsed = value.map(|value| json::parse(value.to_string().as_bytes()));
        *field = parsed.transpose().map_err(|error| error.to_string())?;
    }
    Ok(())
}
