//! The value of the setting `sendLimits`, such as `topic:orders,messages=1000,bytes=1048576;user:shop,messages=500`. No I/O.

use std::fmt;
use std::sync::Arc;

use daemon::ConfigValue;
use protocol::topic;

/// The name of the setting.
pub const SEND_LIMITS: &str = "sendLimits";

/// What a limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LimitScope {
    /// The sends of all producers to one topic.
    Topic,
    /// The sends of one user to all topics.
    User,
}

impl LimitScope {
    /// `topic` or `user`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::User => "user",
        }
    }
}

/// One limit. A rate of 0 is unlimited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendLimit {
    /// Whether `name` is a topic or a user.
    pub scope: LimitScope,
    /// The name of the topic or user.
    pub name: String,
    /// Messages per second.
    pub messages: u64,
    /// Bytes per second.
    pub bytes: u64,
}

impl SendLimit {
    /// Whether `name` is allowed in `sendLimits`. Retry and dead-letter topics are never limited.
    pub fn is_valid(&self) -> bool {
        let name = self.name.as_str();
        match self.scope {
            LimitScope::Topic => {
                topic::validate(name).is_ok() && !topic::is_retry(name) && !topic::is_dlq(name)
            }
            LimitScope::User => !name.is_empty() && name.trim() == name && !name.contains([',', ';']),
        }
    }

    /// The rates in words: `1000 messages and 1048576 bytes a second`.
    pub fn rates(&self) -> String {
        let rates = self.limited_rates().map(|(unit, rate)| format!("{rate} {unit}"));
        format!("{} a second", Vec::from_iter(rates).join(" and "))
    }

    fn limited_rates(&self) -> impl Iterator<Item = (&'static str, u64)> {
        [("messages", self.messages), ("bytes", self.bytes)].into_iter().filter(|(_, rate)| *rate > 0)
    }

    fn key(&self) -> (LimitScope, &str) {
        (self.scope, &self.name)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(',').map(str::trim);
        let (scope, name) = words.next()?.split_once(':')?;
        let scope = [LimitScope::Topic, LimitScope::User].into_iter().find(|known| known.name() == scope)?;
        let mut limit = Self { scope, name: name.to_owned(), messages: 0, bytes: 0 };
        for word in words {
            match word.split_once('=')? {
                ("messages", rate) => limit.messages = rate.parse().ok()?,
                ("bytes", rate) => limit.bytes = rate.parse().ok()?,
                _ => return None,
            }
        }
        (limit.is_valid() && limit.limited_rates().next().is_some()).then_some(limit)
    }
}

impl fmt::Display for SendLimit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.scope.name(), self.name)?;
        self.limited_rates().try_for_each(|(unit, rate)| write!(out, ",{unit}={rate}"))
    }
}

/// All limits of a broker, sorted. Clones share them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SendLimits(Arc<[SendLimit]>);

impl SendLimits {
    /// All limits.
    pub fn all(&self) -> &[SendLimit] {
        &self.0
    }

    /// The position in [`Self::all`] of the limit of a topic or user.
    pub fn position(&self, scope: LimitScope, name: &str) -> Option<usize> {
        self.0.binary_search_by(|limit| limit.key().cmp(&(scope, name))).ok()
    }

    /// The limit of a topic or user.
    pub fn get(&self, scope: LimitScope, name: &str) -> Option<&SendLimit> {
        self.0.get(self.position(scope, name)?)
    }

    /// Whether both share one allocation: a cheap check that the limits are unchanged.
    pub fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// These limits with one replaced, or removed if it has no rate.
    pub fn with(&self, limit: SendLimit) -> Self {
        let mut all: Vec<SendLimit> = self.0.iter().filter(|one| one.key() != limit.key()).cloned().collect();
        if limit.messages > 0 || limit.bytes > 0 {
            all.insert(all.partition_point(|one| one.key() < limit.key()), limit);
        }
        Self(all.into())
    }
}

impl ConfigValue for SendLimits {
    type Number = u8;

    fn allowed() -> String {
        "limits such as topic:orders,messages=1000,bytes=1048576;user:shop,messages=500".to_owned()
    }

    fn parse(text: &str) -> Option<Self> {
        let limits = text.split(';').filter(|one| !one.trim().is_empty());
        let mut all = limits.map(SendLimit::parse).collect::<Option<Vec<_>>>()?;
        all.sort_by(|one, other| one.key().cmp(&other.key()));
        all.windows(2).all(|pair| pair[0].key() != pair[1].key()).then(|| Self(all.into()))
    }

    fn print(&self) -> String {
        Vec::from_iter(self.0.iter().map(SendLimit::to_string)).join(";")
    }

    fn number(&self) -> Option<u8> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_printed_in_one_order_and_changed_one_by_one() {
        let limits = SendLimits::parse("user:a:b,messages=5; topic:orders, bytes=7, messages=1;").unwrap();
        assert_eq!(limits.print(), "topic:orders,messages=1,bytes=7;user:a:b,messages=5");
        assert_eq!(limits.all()[0].rates(), "1 messages and 7 bytes a second");
        let scope =
            |name: &str, bytes| SendLimit { scope: LimitScope::Topic, name: name.into(), messages: 0, bytes };
        let changed = limits.with(scope("orders", 0)).with(scope("logs", 9));
        assert_eq!(changed.print(), "topic:logs,bytes=9;user:a:b,messages=5");
    }

    #[test]
    fn a_limit_that_would_have_no_effect_is_refused() {
        for text in [
            "orders,messages=1",
            "group:billing,messages=1",
            "topic:orders",
            "topic:orders,messages=-1",
            "topic:orders,requests=1",
            "topic:%RETRY%billing,messages=1",
            "user:,messages=1",
            "topic:orders,messages=1;topic:orders,bytes=1",
        ] {
            assert_eq!(SendLimits::parse(text), None, "{text}");
        }
    }
}
