//! Parses a consumer's tag or SQL92 filter, and matches messages against it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use filter::{Expression, SyntaxError};
use protocol::body::{EXPRESSION_SQL92, EXPRESSION_TAG};
use protocol::message::MessageView;
use protocol::properties::{self, PropertyFinder};
use protocol::tags::TagExpression;
use store::PropertiesFilter;

/// The filter of a subscription or of a single pull.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubscriptionFilter {
    /// Every message.
    All,
    /// Messages with one of these tag hashes (sorted), which the consume queue contains.
    Tags(Box<[i64]>),
    /// Messages whose properties satisfy an expression, for which the message itself must be read.
    Sql(SqlFilter),
    /// Retried messages that still match the group's filter for their original topic. Retries from topics missing here
    /// always match.
    Retried(BTreeMap<Box<str>, Arc<SubscriptionFilter>>),
    /// Messages that match any of these SQL92 filters.
    AnySql(Vec<Arc<SubscriptionFilter>>),
}

/// An SQL92 expression over a message's properties.
#[derive(Debug)]
pub struct SqlFilter {
    text: Box<str>,
    expression: Expression,
    /// One finder per property of the expression, in order. `None` above [`FINDERS_MAX`], where a single pass is
    /// faster.
    finders: Option<Vec<PropertyFinder>>,
}

const FINDERS_MAX: usize = 4;

impl SqlFilter {
    fn parse(text: &str) -> Result<Self, SyntaxError> {
        let expression = Expression::parse(text)?;
        let names = expression.names();
        let finders =
            (names.len() <= FINDERS_MAX).then(|| names.into_iter().map(PropertyFinder::new).collect());
        Ok(Self { text: text.into(), expression, finders })
    }

    /// Values that cannot be compared do not match, as in RocketMQ.
    fn matches(&self, text: &str) -> bool {
        let result = match &self.finders {
            Some(finders) => {
                let mut values = [None; FINDERS_MAX];
                for (value, finder) in values.iter_mut().zip(finders) {
                    *value = finder.find(text);
                }
                self.expression.matches_values(&values)
            }
            None => self.expression.matches(properties::iter(text)),
        };
        result.unwrap_or(false)
    }
}

impl PartialEq for SqlFilter {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for SqlFilter {}

impl PartialOrd for SqlFilter {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SqlFilter {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

/// Why a filter cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// An invalid list of tags.
    #[error("invalid tag expression {0:?}: expected * or tags separated by ||")]
    Tags(String),
    /// An expression that is not SQL92.
    #[error("{0}")]
    Sql(String),
    /// Neither tags nor SQL92.
    #[error("unknown filter type {0:?}: expected TAG or SQL92")]
    Type(String),
}

impl From<SyntaxError> for FilterError {
    fn from(error: SyntaxError) -> Self {
        Self::Sql(error.to_string())
    }
}

impl SubscriptionFilter {
    /// Parses an expression of this type.
    pub fn parse(expression_type: &str, expression: &str) -> Result<Self, FilterError> {
        match expression_type {
            "" | EXPRESSION_TAG => Self::parse_tags(expression),
            EXPRESSION_SQL92 => Ok(Self::Sql(SqlFilter::parse(expression)?)),
            other => Err(FilterError::Type(other.chars().take(64).collect())),
        }
    }

    fn parse_tags(expression: &str) -> Result<Self, FilterError> {
        let malformed = |_| FilterError::Tags(expression.chars().take(64).collect());
        let parsed = TagExpression::parse(expression).map_err(malformed)?;
        Ok(if parsed.is_all() {
            Self::All
        } else {
            Self::tags(parsed.codes.into_iter().map(i64::from).collect())
        })
    }

    /// Builds the filter of a set of tag hashes.
    pub fn tags(mut codes: Vec<i64>) -> Self {
        codes.sort_unstable();
        codes.dedup();
        Self::Tags(codes.into_boxed_slice())
    }

    /// A filter that selects at least what any of these does.
    pub(in crate::clients) fn union(mut filters: Vec<Arc<Self>>) -> Arc<Self> {
        filters.sort_unstable();
        filters.dedup();
        if let [only] = &filters[..] {
            return Arc::clone(only);
        }
        if filters.iter().all(|filter| matches!(**filter, Self::Sql(_))) {
            return Arc::new(Self::AnySql(filters));
        }
        let mut all = Vec::new();
        for filter in &filters {
            let Self::Tags(codes) = &**filter else { return Arc::new(Self::All) };
            all.extend_from_slice(codes);
        }
        Arc::new(Self::tags(all))
    }

    /// Whether the filter has to read the message itself.
    pub fn needs_whole_message(&self) -> bool {
        matches!(self, Self::Sql(_) | Self::Retried(_) | Self::AnySql(_))
    }

    /// Whether the filter is small enough to be cached for every queue of a group.
    pub(crate) fn is_small_enough_to_cache(&self) -> bool {
        const BYTES_MAX: usize = 512;
        match self {
            Self::All => true,
            Self::Tags(codes) => size_of_val(&**codes) <= BYTES_MAX,
            Self::Sql(filter) => filter.text.len() <= BYTES_MAX,
            Self::Retried(_) | Self::AnySql(_) => false,
        }
    }

    /// Whether a message with this tag hash may match.
    pub fn matches_tags(&self, tags_code: i64) -> bool {
        match self {
            Self::All | Self::Sql(_) | Self::Retried(_) | Self::AnySql(_) => true,
            Self::Tags(codes) => codes.binary_search(&tags_code).is_ok(),
        }
    }

    /// Whether a stored message matches, given that its tag hash does.
    pub fn matches_message(&self, record: &[u8]) -> bool {
        if !self.needs_whole_message() {
            return true;
        }
        MessageView::parse(record).is_ok_and(|message| self.matches_text(&message.all_properties()))
    }

    fn matches_text(&self, text: &str) -> bool {
        match self {
            Self::All | Self::Tags(_) => true,
            Self::Sql(filter) => filter.matches(text),
            Self::AnySql(filters) => filters.iter().any(|filter| filter.matches_text(text)),
            Self::Retried(topics) => {
                let topic = properties::get(text, properties::RETRY_TOPIC);
                topic.and_then(|topic| topics.get(topic)).is_none_or(|filter| filter.matches_text(text))
            }
        }
    }
}

impl PropertiesFilter for SubscriptionFilter {
    fn matches(&self, properties: &[u8]) -> bool {
        match std::str::from_utf8(properties) {
            Ok(text) => self.matches_text(text),
            Err(_) => self.matches_text(&String::from_utf8_lossy(properties)),
        }
    }

    /// Only an SQL92 filter is identified by its text, because its result depends on the properties alone. A retry filter
    /// also depends on the group's subscriptions.
    fn name(&self) -> Option<&str> {
        if let Self::Sql(filter) = self { Some(&filter.text) } else { None }
    }
}
