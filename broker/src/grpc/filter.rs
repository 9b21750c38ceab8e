//! The filter expression of a receive, a pull or a consumer's settings.

use grpc::messages::{Code, FilterExpression, FilterType, Subscription, SubscriptionEntry};
use protocol::body::{EXPRESSION_SQL92, EXPRESSION_TAG, SubscriptionData};
use protocol::tags::TagExpression;

use super::status::{CallResult, refused};
use crate::consume::pop::TagSet;

/// Which messages a consumer wants.
pub(super) struct SubscriptionFilter {
    /// The language of the expression, in the remoting protocol's words.
    pub(super) kind: &'static str,
    pub(super) expression: String,
    pub(super) tags: TagSet,
}

impl SubscriptionFilter {
    /// Reads the expression of a request; without one the consumer wants all.
    pub(super) fn from_expression(filter: Option<FilterExpression>) -> CallResult<Self> {
        let FilterExpression { r#type, expression } = filter.unwrap_or_default();
        if r#type == FilterType::Sql as i32 {
            return Ok(Self { kind: EXPRESSION_SQL92, expression, tags: TagSet::default() });
        }
        match TagExpression::parse(&expression) {
            Ok(parsed) => Ok(Self { kind: EXPRESSION_TAG, expression, tags: parsed.into() }),
            Err(error) => refused(Code::IllegalFilterExpression, error.to_string()),
        }
    }

    /// Whether settings with this expression have the same filter.
    pub(super) fn equals(&self, other: &FilterExpression) -> bool {
        let is_sql = other.r#type == FilterType::Sql as i32;
        is_sql == (self.kind == EXPRESSION_SQL92) && other.expression == self.expression
    }

    /// The filter as settings have it.
    pub(super) fn to_expression(&self) -> FilterExpression {
        let kind = if self.kind == EXPRESSION_SQL92 { FilterType::Sql } else { FilterType::Tag };
        FilterExpression { r#type: kind as i32, expression: self.expression.clone() }
    }
}

/// Whether this is the subscription to a topic.
pub(super) fn is_for_topic(entry: &SubscriptionEntry, topic: &str) -> bool {
    entry.topic.as_ref().is_some_and(|own| own.name == topic)
}

/// The subscriptions of a consumer. One that cannot be read is left out here; its receives are refused.
pub(super) fn subscriptions(subscription: &Subscription) -> Vec<SubscriptionData> {
    let entries = subscription.subscriptions.iter().filter_map(|entry| {
        let topic = entry.topic.clone().unwrap_or_default().name;
        let filter = entry.expression.clone().unwrap_or_default();
        if filter.r#type == FilterType::Sql as i32 {
            return Some(SubscriptionData {
                topic,
                sub_string: filter.expression,
                expression_type: Some(EXPRESSION_SQL92.to_owned()),
                ..SubscriptionData::default()
            });
        }
        SubscriptionData::of_tags(topic, &filter.expression, 0).ok()
    });
    entries.collect()
}
