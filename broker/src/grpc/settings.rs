//! Completes a client's settings with the values that the server decides.
//!
//! Invariant: a producer gets an exponential backoff, and a consumer its group's retry policy. Clients refuse to start
//! with anything else, and read missing limits as 0. Source: RocketMQ 5.5.0 `GrpcClientSettingsManager`.

use grpc::messages::{
    CustomizedBackoff, Duration, ExponentialBackoff, Metric, Publishing, RetryPolicy, Settings, Subscription,
    retry_policy, settings,
};
use protocol::body::{GroupRetryPolicy, GroupRetryPolicyType, SubscriptionGroupConfig};
use protocol::json::Value;
use protocol::light_queue::LITE_TOPIC_BYTES_MAX;

use crate::config::Config;
use crate::metadata::consumer_group::Group;

/// A producer's attempts and backoff.
const SEND_ATTEMPTS_MAX: i32 = 3;
const SEND_BACKOFF: ExponentialBackoff = ExponentialBackoff {
    initial: Some(Duration { seconds: 0, nanos: 10_000_000 }),
    max: Some(Duration { seconds: 1, nanos: 0 }),
    multiplier: 2.0,
};
/// The most messages of one receive, and how long it waits.
pub(super) const BATCH_MAX: i32 = 32;
pub(super) const POLLING_MAX: Duration = Duration { seconds: 20, nanos: 0 };
/// The quota of lite topics in the settings of an ordinary consumer, as RocketMQ sends it.
const LITE_SUBSCRIPTIONS_MAX: i32 = 2_000;
/// The redelivery delays. Source: RocketMQ `CustomizedRetryPolicy`.
const RETRY_SECONDS: [i64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1_200, 1_800, 3_600, 7_200];
/// The default exponential backoff: initial ms, maximum ms, multiplier. Source: RocketMQ `ExponentialRetryPolicy`.
const RETRY_BACKOFF: (i64, i64, f32) = (5_000, 7_200_000, 2.0);

/// Fills in what the server decides. `group` is the configuration of a consumer's group.
pub(super) fn complete_settings(settings: Settings, config: &Config, group: Option<&Group>) -> Settings {
    let body_bytes_max = i32::try_from(config.store.max_message_size.0).unwrap_or(i32::MAX);
    let defaults = SubscriptionGroupConfig::default();
    let quota = group.and_then(Group::lite).map(|lite| i32::try_from(lite.client_quota).unwrap_or(i32::MAX));
    let quota = quota.unwrap_or(LITE_SUBSCRIPTIONS_MAX);
    let group = group.map_or(&defaults, |group| &group.config);
    let (backoff_policy, pub_sub) = match settings.pub_sub {
        Some(settings::PubSub::Publishing(publishing)) => {
            let strategy = retry_policy::Strategy::ExponentialBackoff(SEND_BACKOFF);
            let publishing = Publishing {
                max_body_size: body_bytes_max,
                validate_message_type: config.broker.check_message_type,
                ..publishing
            };
            let policy = RetryPolicy { max_attempts: SEND_ATTEMPTS_MAX, strategy: Some(strategy) };
            (Some(policy), Some(settings::PubSub::Publishing(publishing)))
        }
        Some(settings::PubSub::Subscription(subscription)) => {
            let subscription = Subscription {
                fifo: Some(group.consume_message_orderly),
                receive_batch_size: Some(BATCH_MAX),
                long_polling_timeout: Some(POLLING_MAX),
                lite_subscription_quota: Some(quota),
                max_lite_topic_size: Some(LITE_TOPIC_BYTES_MAX as i32),
                ..subscription
            };
            (Some(retry_policy_of(group)), Some(settings::PubSub::Subscription(subscription)))
        }
        None => (settings.backoff_policy, None),
    };
    Settings { backoff_policy, pub_sub, metric: Some(Metric::default()), ..settings }
}

fn retry_policy_of(group: &SubscriptionGroupConfig) -> RetryPolicy {
    let policy = &group.group_retry_policy;
    let strategy = if policy.kind == GroupRetryPolicyType::Exponential {
        retry_policy::Strategy::ExponentialBackoff(exponential_backoff(policy))
    } else {
        retry_policy::Strategy::CustomizedBackoff(CustomizedBackoff { next: customized_backoff(policy) })
    };
    // The protocol has no value for endless retries.
    let max_attempts =
        if group.retry_max_times < 0 { i32::MAX } else { group.retry_max_times.saturating_add(1) };
    RetryPolicy { max_attempts, strategy: Some(strategy) }
}

fn exponential_backoff(policy: &GroupRetryPolicy) -> ExponentialBackoff {
    let (initial, max, multiplier) = RETRY_BACKOFF;
    let member = |name: &str| policy.exponential_retry_policy.as_ref()?.field(name);
    let ms = |name, default| Duration::from_ms(member(name).and_then(Value::as_i64).unwrap_or(default));
    let multiplier = member("multiplier").and_then(Value::as_i64).map_or(multiplier, |factor| factor as f32);
    ExponentialBackoff { initial: Some(ms("initial", initial)), max: Some(ms("max", max)), multiplier }
}

fn customized_backoff(policy: &GroupRetryPolicy) -> Vec<Duration> {
    let next = policy.customized_retry_policy.as_ref().and_then(|policy| policy.field("next"));
    let own: Vec<i64> = match next {
        Some(Value::Array(next)) => next.iter().filter_map(Value::as_i64).collect(),
        _ => Vec::new(),
    };
    if own.is_empty() {
        return RETRY_SECONDS.map(|seconds| Duration { seconds, nanos: 0 }).into();
    }
    own.into_iter().map(Duration::from_ms).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use grpc::messages::Resource;
    use protocol::json::Json;

    use super::*;

    fn consumer(group: &str) -> RetryPolicy {
        let group = SubscriptionGroupConfig::from_json(group.as_bytes()).unwrap();
        let requested = Subscription { group: Some(Resource::named("g")), ..Subscription::default() };
        let requested =
            Settings { pub_sub: Some(settings::PubSub::Subscription(requested)), ..Settings::default() };
        let completed = complete_settings(requested, &Config::default(), Some(&Group::new(group.clone())));
        let Some(settings::PubSub::Subscription(subscription)) = completed.pub_sub else {
            panic!("a consumer stays one")
        };
        assert_eq!(subscription.fifo, Some(group.consume_message_orderly));
        assert_eq!(subscription.long_polling_timeout, Some(POLLING_MAX));
        completed.backoff_policy.unwrap()
    }

    #[test]
    fn a_consumer_gets_the_backoff_of_its_group() {
        let plain = consumer(r#"{"groupName":"g"}"#);
        assert_eq!(plain.max_attempts, 17);
        assert_eq!(consumer(r#"{"groupName":"g","retryMaxTimes":-1}"#).max_attempts, i32::MAX);
        let Some(retry_policy::Strategy::CustomizedBackoff(backoff)) = plain.strategy else {
            panic!("a list is the default")
        };
        assert_eq!((backoff.next.len(), backoff.next[1].ms()), (18, 5_000));
        let own = r#"{"groupRetryPolicy":{"type":"EXPONENTIAL","exponentialRetryPolicy":{"initial":1000,"multiplier":3}},"retryMaxTimes":2}"#;
        let own = consumer(own);
        let expected = ExponentialBackoff {
            initial: Some(Duration::from_ms(1_000)),
            max: Some(Duration::from_ms(7_200_000)),
            multiplier: 3.0,
        };
        assert_eq!(
            (own.max_attempts, own.strategy),
            (3, Some(retry_policy::Strategy::ExponentialBackoff(expected)))
        );
        let listed = r#"{"groupRetryPolicy":{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[7000]}}}"#;
        let next = vec![Duration::from_ms(7_000)];
        let expected = retry_policy::Strategy::CustomizedBackoff(CustomizedBackoff { next });
        assert_eq!(consumer(listed).strategy, Some(expected));
    }

    #[test]
    fn a_producer_gets_limits_and_an_exponential_backoff() {
        let requested = Settings {
            pub_sub: Some(settings::PubSub::Publishing(Publishing::default())),
            ..Settings::default()
        };
        let completed = complete_settings(requested, &Config::default(), None);
        assert_matches!(
            completed.pub_sub,
            Some(settings::PubSub::Publishing(Publishing { max_body_size: 4_194_304, .. }))
        );
        let strategy = completed.backoff_policy.unwrap().strategy;
        assert_matches!(strategy, Some(retry_policy::Strategy::ExponentialBackoff(_)));
    }
}
