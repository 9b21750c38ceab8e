//! Parses and validates a consumer group's retry policy, from resource files and command-line options.

use protocol::body::{GroupRetryPolicy, GroupRetryPolicyType};
use protocol::json::{self, Json};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

const RETRY_POLICY_EXAMPLES: &str = r#"write delays in milliseconds, as {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [20000, 60000]}} or {"type": "EXPONENTIAL", "exponentialRetryPolicy": {"initial": 5000, "max": 60000, "multiplier": 2}}"#;

/// How a consumer group's retries are delayed. Always replaced as a whole.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RetryPolicy {
    /// `CUSTOMIZED`, which is RocketMQ's default, or `EXPONENTIAL`.
    #[serde(rename = "type", default = "customized")]
    pub kind: String,
    /// The delays for `CUSTOMIZED`.
    pub customized_retry_policy: Option<Value>,
    /// The delays for `EXPONENTIAL`.
    pub exponential_retry_policy: Option<Value>,
}

impl RetryPolicy {
    pub(super) fn from_protocol(policy: &GroupRetryPolicy) -> Self {
        Self {
            kind: policy.kind.name().to_owned(),
            customized_retry_policy: to_serde(policy.customized_retry_policy.as_ref()),
            exponential_retry_policy: to_serde(policy.exponential_retry_policy.as_ref()),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let value = json::parse(text.as_bytes()).map_err(invalid_policy)?;
        serde_json::from_slice(&value.to_json()).map_err(invalid_policy)
    }

    /// Returns the policy type, or an error if a broker would ignore some delays. Brokers store any JSON unchecked.
    pub(super) fn checked_kind(&self) -> Result<GroupRetryPolicyType, String> {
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

pub(super) fn deserialize_policy<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<RetryPolicy>, D::Error> {
    serde_json::from_value(Value::deserialize(deserializer)?)
        .map_err(|error| D::Error::custom(invalid_policy(error)))
}

fn customized() -> String {
    "CUSTOMIZED".to_owned()
}

pub(super) fn invalid_policy(reason: impl std::fmt::Display) -> String {
    format!("invalid groupRetryPolicy ({reason}): {RETRY_POLICY_EXAMPLES}")
}

pub(super) fn to_serde(value: Option<&json::Value>) -> Option<Value> {
    serde_json::from_slice(&value?.to_json()).ok()
}

fn check_members(delays: Option<&Value>, is_valid: impl Fn(&str, &Value) -> bool) -> Result<(), String> {
    match delays {
        Some(Value::Object(members)) if members.iter().all(|(key, value)| is_valid(key, value)) => Ok(()),
        Some(other) => Err(format!("a broker would ignore {other}")),
        None => Ok(()),
    }
}
