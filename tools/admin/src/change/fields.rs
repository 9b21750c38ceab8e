//! The fields of topics, consumer groups and users, under RocketMQ's names. A `None` field stays unchanged. No I/O.
//!
//! Invariant: if the per-broker overrides in `brokers` are not empty, the resource is created only on those broker
//! names.

use std::collections::BTreeMap;

use auth::{Acl, Action, PolicyType, Resource, ResourcePattern, ResourceType};
use protocol::Secret;
use protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::retry_policy::{RetryPolicy, deserialize_policy};

/// Attributes by name, without the `+` or `-` prefix. `None` removes one.
pub(crate) type Attributes = BTreeMap<String, Option<String>>;

/// The fields of a topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct TopicFields {
    /// The number of write queues. Raises the read queues to match, but never lowers them.
    pub queues: Option<i32>,
    /// The queues that consumers read.
    pub read_queue_nums: Option<i32>,
    /// The queues that producers write.
    pub write_queue_nums: Option<i32>,
    /// The permission: 2 write, 4 read, 6 both.
    pub perm: Option<i32>,
    /// The read bit of `perm`.
    #[serde(skip)]
    pub readable: Option<bool>,
    /// The write bit of `perm`.
    #[serde(skip)]
    pub writable: Option<bool>,
    /// Whether it is an ordered topic.
    pub order: Option<bool>,
    /// The queue count in the name servers' order configuration (`orderConf`), overriding the write queues.
    pub order_queue_nums: Option<i32>,
    /// `SINGLE_TAG` or `MULTI_TAG`.
    pub topic_filter_type: Option<String>,
    /// RocketMQ's unit-mode flags.
    pub topic_sys_flag: Option<i32>,
    /// The bit of `topic_sys_flag` for a unit topic.
    #[serde(skip)]
    pub unit: Option<bool>,
    /// The bit of `topic_sys_flag` for a topic to which units subscribe.
    #[serde(skip)]
    pub has_unit_sub: Option<bool>,
    /// Attributes by name, without the `+` or `-` prefix. `None` removes one.
    #[serde(deserialize_with = "attributes")]
    pub attributes: BTreeMap<String, Option<String>>,
    /// The send limit per broker name.
    pub send_limit: Option<SendRates>,
    /// Overrides by broker name.
    #[serde(deserialize_with = "by_name")]
    pub brokers: BTreeMap<String, Self>,
}

impl TopicFields {
    /// The effective `order_queue_nums` at one broker name.
    pub(super) fn effective_order_queues(&self, broker: &str) -> Option<i32> {
        self.brokers.get(broker).and_then(|overrides| overrides.order_queue_nums).or(self.order_queue_nums)
    }
}

/// The fields of a consumer group.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct GroupFields {
    /// Whether it may consume.
    pub consume_enable: Option<bool>,
    /// Whether it starts at the minimum offset.
    pub consume_from_min_enable: Option<bool>,
    /// Whether it may broadcast.
    pub consume_broadcast_enable: Option<bool>,
    /// Whether it consumes in order.
    pub consume_message_orderly: Option<bool>,
    /// The minutes that a consumer may take for a message.
    pub consume_timeout_minute: Option<i32>,
    /// The queues of its retry topic.
    pub retry_queue_nums: Option<i32>,
    /// The maximum retries per message.
    pub retry_max_times: Option<i32>,
    /// How retries are delayed.
    #[serde(deserialize_with = "deserialize_policy")]
    pub group_retry_policy: Option<RetryPolicy>,
    /// The id of the broker that it reads from.
    pub broker_id: Option<i64>,
    /// The id of the broker that it reads from when it lags.
    pub which_broker_when_consume_slowly: Option<i64>,
    /// Whether members are notified at once when the membership changes.
    pub notify_consumer_ids_changed_enable: Option<bool>,
    /// RocketMQ's flags.
    pub group_sys_flag: Option<i32>,
    /// The subscriptions stored by RocketMQ's tools.
    pub subscription_data_set: Option<Value>,
    /// Attributes by name, without the `+` or `-` prefix. `None` removes one.
    #[serde(deserialize_with = "attributes")]
    pub attributes: BTreeMap<String, Option<String>>,
    /// Overrides by broker name.
    #[serde(deserialize_with = "by_name")]
    pub brokers: BTreeMap<String, Self>,
}

/// The fields of a user.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct UserFields {
    /// The password; never serialized. The replaced password stays valid as the former password until it expires.
    #[serde(skip)]
    pub password: Option<Secret>,
    /// Whether `password` revokes all other passwords immediately, instead of letting the replaced one expire.
    #[serde(skip)]
    pub is_only_password: bool,
    /// The environment variable to read `password` from.
    pub password_env: Option<String>,
    /// The file to read `password` from.
    pub password_file: Option<String>,
    /// `Super` or `Normal`.
    pub user_type: Option<String>,
    /// `enable` or `disable`.
    pub user_status: Option<String>,
    /// Rules to add; each replaces the rule for the same resource. A YAML key without a value means an empty list.
    #[serde(deserialize_with = "present")]
    pub rules: Option<Vec<AclRule>>,
    /// The send limit per broker name.
    pub send_limit: Option<SendRates>,
    /// Overrides by broker name.
    #[serde(deserialize_with = "by_name")]
    pub brokers: BTreeMap<String, Self>,
}

impl UserFields {
    /// Whether a password is set, globally or in an override.
    pub(super) fn has_password(&self) -> bool {
        self.password.is_some() || self.brokers.values().any(Self::has_password)
    }
}

/// What a user may or may not do with one resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AclRule {
    /// Such as `Topic:orders`, `Group:billing*` or `*`.
    pub resource: String,
    /// Such as `Pub`, `Sub`, `Get` or `All`.
    pub actions: Vec<String>,
    /// `Allow` or `Deny`.
    pub decision: String,
    /// The addresses or networks of the clients; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub source_ips: Vec<String>,
    /// `Default` for a fallback rule, which applies only if no other matches.
    pub policy_type: Option<String>,
}

/// A send limit. A rate of 0 is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SendRates {
    /// Messages per second.
    pub messages: Option<u64>,
    /// Bytes per second.
    pub bytes: Option<u64>,
}

pub(crate) trait ResourceFields: Clone + Default + Serialize {
    /// The resource as a broker stores it.
    type Config: Clone + PartialEq;

    /// Overrides by broker name.
    fn brokers(&self) -> &BTreeMap<String, Self>;

    /// All fields of a resource.
    fn from_config(config: &Self::Config) -> Self;

    fn default_config(&self, name: &str) -> Self::Config;

    /// Applies the fields that are set. The error names the invalid value.
    fn apply_to(&self, config: &mut Self::Config) -> Result<(), String>;

    /// The base fields for one broker name, before its overrides are applied.
    fn for_broker(&self, _broker: &str) -> Self {
        self.clone()
    }

    /// These fields, followed by the broker name's overrides.
    fn base_and_overrides(&self, broker: &str) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.brokers().get(broker))
    }
}

/// Deserializes a map; a key without a value gets the default.
fn by_name<'de, D, V>(deserializer: D) -> Result<BTreeMap<String, V>, D::Error>
where
    D: Deserializer<'de>,
    V: Deserialize<'de> + Default,
{
    let entries = Option::<BTreeMap<String, Option<V>>>::deserialize(deserializer)?.unwrap_or_default();
    Ok(entries.into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect())
}

/// Deserializes attributes. Rejects `{dedup.window:60}`: YAML reads it as a key without a value, which would be a
/// silent no-op removal.
fn attributes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Attributes, D::Error> {
    let attributes: Attributes = by_name(deserializer)?;
    match attributes.iter().find(|(name, value)| name.contains(':') && value.is_none()) {
        Some((name, _)) => {
            Err(D::Error::custom(format!("a colon needs a space after it, got the attribute {name:?}")))
        }
        None => Ok(attributes),
    }
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<AclRule>>, D::Error> {
    Ok(Some(Option::deserialize(deserializer)?.unwrap_or_default()))
}

/// Copies each listed field from `$fields` to `$config`, unless it is `None`.
macro_rules! copy_set_fields {
    ($fields:expr, $config:expr, $($name:ident),*) => {
        $($config.$name = $fields.$name.unwrap_or($config.$name);)*
    };
}
pub(super) use copy_set_fields;

/// The fields that have a value, as files and plans show them.
pub(crate) fn non_null_fields(fields: &impl Serialize) -> serde_json::Map<String, Value> {
    fn without_nulls(value: &mut Value) {
        match value {
            Value::Object(members) => {
                members.retain(|_, member| !member.is_null());
                members.values_mut().for_each(without_nulls);
            }
            Value::Array(items) => items.iter_mut().for_each(without_nulls),
            _ => {}
        }
    }
    let mut value = serde_json::to_value(fields).expect("all keys of the fields are strings");
    without_nulls(&mut value);
    let Value::Object(mut members) = value else { unreachable!("fields serialize to an object") };
    members.retain(|_, member| member.as_object().is_none_or(|inner| !inner.is_empty()));
    members
}

/// Parses attributes as RocketMQ's tools write them: `+name` or `name` sets one, and `-name` removes it.
pub(crate) fn parse_prefixed_attributes(signed: BTreeMap<String, String>) -> Attributes {
    let entry = |(name, value): (String, String)| match name.strip_prefix('-') {
        Some(name) => (name.to_owned(), None),
        None => (name.trim_start_matches('+').to_owned(), Some(value)),
    };
    signed.into_iter().map(entry).collect()
}

pub(super) fn set_attributes(changes: &Attributes, attributes: &mut BTreeMap<String, String>) {
    for (name, value) in changes {
        match value {
            Some(value) => attributes.insert(name.clone(), value.clone()),
            None => attributes.remove(name),
        };
    }
}

/// The attribute diff for a request: `+name` to set, `-name` to remove.
pub(super) fn attribute_diff(
    before: Option<&BTreeMap<String, String>>,
    after: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let set = after.iter().filter(|(name, value)| before.and_then(|before| before.get(*name)) != Some(value));
    let removed = before.into_iter().flat_map(BTreeMap::keys).filter(|name| !after.contains_key(*name));
    let set = set.map(|(name, value)| (format!("+{name}"), value.clone()));
    set.chain(removed.map(|name| (format!("-{name}"), String::new()))).collect()
}

impl AclRule {
    pub(crate) fn from_acl(acl: AclInfo) -> Vec<Self> {
        let mut rules = Vec::new();
        for PolicyInfo { entries, policy_type } in acl.policies {
            let is_default = PolicyType::from_name(policy_type.as_deref()) == PolicyType::Default;
            rules.extend(entries.into_iter().map(|entry| Self {
                resource: entry.resource.unwrap_or_default(),
                actions: entry.actions,
                decision: entry.decision.unwrap_or_default(),
                source_ips: entry.source_ips.unwrap_or_default(),
                policy_type: is_default.then(|| PolicyType::Default.name().to_owned()),
            }));
        }
        rules
    }

    /// Builds the ACL for a request that sets these rules.
    pub(super) fn to_acl<'a>(user: &str, rules: impl Iterator<Item = &'a Self> + Clone) -> AclInfo {
        let entry = |rule: &Self| PolicyEntryInfo {
            actions: rule.actions.clone(),
            decision: Some(rule.decision.clone()),
            resource: Some(rule.resource.clone()),
            source_ips: (!rule.source_ips.is_empty()).then(|| rule.source_ips.clone()),
        };
        let policies = [PolicyType::Custom, PolicyType::Default].map(|kind| PolicyInfo {
            entries: rules.clone().filter(|rule| rule.kind() == kind).map(entry).collect(),
            policy_type: Some(kind.name().to_owned()),
        });
        let policies = policies.into_iter().filter(|policy| !policy.entries.is_empty()).collect();
        AclInfo { policies, subject: Some(format!("User:{user}")) }
    }

    pub(crate) fn kind(&self) -> PolicyType {
        PolicyType::from_name(self.policy_type.as_deref())
    }

    /// Identifies the rule within a user: its normalized resource and its policy type.
    pub(crate) fn key(&self) -> String {
        let resource = Resource::parse(&self.resource)
            .map_or_else(|| self.resource.clone(), |parsed| parsed.to_string());
        match self.kind() {
            PolicyType::Custom => resource,
            PolicyType::Default => format!("{resource} (Default)"),
        }
    }

    /// The rule as a broker stores it. Refuses what a broker would drop silently, or store with another meaning.
    pub(super) fn normalized(&self) -> Result<Self, String> {
        let Self { resource, actions, policy_type, .. } = self;
        let is_exact = |parsed: Resource| {
            let has_name = parsed.pattern == ResourcePattern::Any || !parsed.name.is_empty();
            let is_plain =
                !parsed.name.contains(|letter: char| letter.is_whitespace() || ",*".contains(letter));
            let is_whole = parsed.to_string().eq_ignore_ascii_case(resource);
            parsed.kind != ResourceType::Unknown && has_name && is_plain && is_whole
        };
        if !Resource::parse(resource).is_some_and(is_exact) {
            return Err(format!(
                "invalid resource {resource:?}: expected one such as Topic:orders, Group:billing* or *"
            ));
        }
        if let Some(action) = actions.iter().find(|action| Action::from_name(action).is_none()) {
            return Err(format!(
                "invalid action {action:?} for {resource}: expected one such as Pub, Sub, Get or All"
            ));
        }
        if let Some(kind) = policy_type.as_ref().filter(|kind| !kind.eq_ignore_ascii_case(self.kind().name()))
        {
            return Err(format!("invalid policyType {kind:?} for {resource}: expected Custom or Default"));
        }
        let acl = Acl::from_info(&Self::to_acl("", [self].into_iter()));
        let acl = acl.map_err(|error| format!("invalid rule for {resource}: {error}"))?;
        Ok(Self::from_acl(acl.info("")).remove(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(resource: &str, action: &str, source: &[&str]) -> Result<AclRule, String> {
        let rule = serde_json::json!({"resource": resource, "actions": ["Pub", action], "decision": "deny", "sourceIps": source});
        serde_json::from_value::<AclRule>(rule).unwrap().normalized()
    }

    #[test]
    fn a_rule_that_would_mean_something_else_is_refused() {
        for resource in ["*", "Topic:*", "topic:orders", "Group:shop-*", "Cluster:DefaultCluster"] {
            assert!(stored(resource, "Sub", &["10.0.0.0/8"]).is_ok(), "{resource}");
        }
        for resource in
            ["", "orders", "Topic", "Topic:", "Topic:a*b", "Topic:a*b*", "Topic: a", "Topic:a,Topic:b"]
        {
            assert!(stored(resource, "Sub", &[]).is_err(), "{resource}");
        }
        assert!(stored("*", "Subscribe", &[]).is_err() && stored("*", "Sub", &["ten"]).is_err());
    }

    #[test]
    fn the_spelling_of_a_rule_is_no_difference() {
        assert_eq!(stored("topic:orders", "SUB", &[]), stored("Topic:orders", "Sub", &[]));
    }
}
