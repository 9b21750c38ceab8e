//! Filters of consumers: tag expressions and SQL92 conditions.

use protocol::body::{Body, CheckClientRequestBody, EXPRESSION_SQL92, SubscriptionData};
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, ResponseCode, tags, topic};

use crate::client::ClientInner;
use crate::error::ClientError;

/// Distinguishes an SQL92 condition from a tag expression in `ConsumerConfig::subscriptions`, whose type is public API and
/// cannot change. No tag contains U+0001, the property name separator.
const SQL_PREFIX: &str = "\u{1}SQL92 ";

/// The expression that [`parse`] reads as this SQL92 condition.
pub(crate) fn sql(condition: &str) -> String {
    format!("{SQL_PREFIX}{condition}")
}

pub(crate) fn parse(topic: &str, expression: &str, version: i64) -> Result<SubscriptionData, ClientError> {
    topic::validate(topic)?;
    let Some(condition) = expression.strip_prefix(SQL_PREFIX) else {
        return Ok(SubscriptionData::of_tags(topic, expression, version)?);
    };
    Ok(SubscriptionData {
        topic: topic.to_owned(),
        sub_string: condition.to_owned(),
        sub_version: version,
        expression_type: Some(EXPRESSION_SQL92.to_owned()),
        ..SubscriptionData::default()
    })
}

/// Whether a delivered message matches the subscribed tags. The client must check, because brokers compare only tag hashes.
pub(crate) fn matches(subscription: &SubscriptionData, message: &MessageExt) -> bool {
    let tags = &subscription.tags_set;
    !subscription.is_tag() || tags.is_empty() || message.tags().is_some_and(|tag| tags.contains(tag))
}

/// Whether a message's tag has the hash of a subscribed tag.
pub(crate) fn matches_tag_hash(subscription: &SubscriptionData, message: &MessageExt) -> bool {
    subscription.code_set.contains(&tags::java_hash(message.tags().unwrap_or_default()))
}

/// Fails if a broker of the topic rejects the SQL92 condition. An unreachable broker is skipped; it rejects the
/// pulls or pops later.
pub(crate) async fn check(
    client: &ClientInner,
    group: &str,
    subscription: &SubscriptionData,
) -> Result<(), ClientError> {
    if subscription.is_tag() {
        return Ok(());
    }
    let Ok(route) = client.routes.route(&subscription.topic).await else { return Ok(()) };
    let body = CheckClientRequestBody {
        client_id: client.id.clone(),
        group: group.to_owned(),
        namespace: None,
        subscription_data: subscription.clone(),
    };
    let request = RemotingCommand::request(RequestCode::CheckClientConfig).with_body(body.encode());
    // A broker without `enablePropertyFilter` reports a system error.
    let refusals = [ResponseCode::SubscriptionParseFailed, ResponseCode::SystemError];
    for address in route.data.broker_datas.iter().filter_map(|broker| broker.broker_addrs.values().next()) {
        if let Err(error) = client.call(address, request.clone(), client.call_timeout).await
            && error.response_code().is_some_and(|code| refusals.contains(&code))
        {
            return Err(error);
        }
    }
    Ok(())
}
