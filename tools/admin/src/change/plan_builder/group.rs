//! Plans the creation or change of a consumer group. A "strict" plan is that of a resource file or the console.

use std::collections::BTreeMap;

use protocol::body::SubscriptionGroupConfig;
use protocol::json;
use protocol::topic;
use serde_json::Value;

use super::{PlanBuilder, ResourceEdit};
use crate::change::error::ChangeError;
use crate::change::fields::{GroupFields, ResourceFields, attribute_diff, copy_set_fields, set_attributes};
use crate::change::retry_policy::{RetryPolicy, invalid_policy, to_serde};
use crate::change::{ResourceKind, ResourceSpec};
use crate::groups::is_reserved_group;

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
        copy_set_fields!(self, config, consume_enable, consume_from_min_enable, consume_broadcast_enable);
        copy_set_fields!(
            self,
            config,
            consume_message_orderly,
            consume_timeout_minute,
            retry_queue_nums,
            retry_max_times
        );
        copy_set_fields!(
            self,
            config,
            broker_id,
            which_broker_when_consume_slowly,
            notify_consumer_ids_changed_enable
        );
        copy_set_fields!(self, config, group_sys_flag);
        // Validate only a changed policy: an export may contain delays that the broker ignores.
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

impl PlanBuilder<'_> {
    pub(in crate::change) fn put_group(
        &mut self,
        spec: &ResourceSpec<GroupFields>,
    ) -> Result<(), ChangeError> {
        let ResourceSpec { name, mode, .. } = spec;
        let resource = &ResourceKind::Group.label(name);
        self.check_not_system_group(name)?;
        let edits = self.build_edits(resource, spec, |state| state.groups.get(name))?;
        Self::reject_if_exists(resource, *mode, &edits)?;
        self.warn_if_extends_existing(resource, *mode, &edits);
        for edit in &edits {
            if edit.is_change() || !self.is_strict() {
                validate_group(edit).map_err(|reason| ChangeError::invalid(resource, reason))?;
                self.record_edit::<GroupFields>(resource, edit, &SubscriptionGroupConfig::new(name));
                self.warn_if_read_denied(edit.index);
                let attributes =
                    attribute_diff(edit.before.map(|existing| &existing.attributes), &edit.after.attributes);
                self.broker_requests[edit.index]
                    .groups
                    .push(SubscriptionGroupConfig { attributes, ..edit.after.clone() });
            }
        }
        Ok(())
    }

    pub(in crate::change) fn check_not_system_group(&self, name: &str) -> Result<(), ChangeError> {
        if self.is_strict() && is_reserved_group(name) {
            return Err(ChangeError::SystemResource { resource: ResourceKind::Group.label(name) });
        }
        Ok(())
    }
}

/// Rejects up front what a broker would reject halfway through the plan.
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

/// Sets a JSON value that the broker stores verbatim, unless only the member order differs.
fn set_json(field: &mut Option<json::Value>, value: Option<&Value>) -> Result<(), String> {
    if to_serde(field.as_ref()).as_ref() != value {
        let parsed = value.map(|value| json::parse(value.to_string().as_bytes()));
        *field = parsed.transpose().map_err(|error| error.to_string())?;
    }
    Ok(())
}
