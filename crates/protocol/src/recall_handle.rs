//! The handle with which a producer recalls a delayed message.
//!
//! It is `v1 topic broker deliverTime uniqueKey` in URL-safe Base64. Source: RocketMQ 5.3.3 `RecallMessageHandle`.

use data_encoding::{BASE64URL, BASE64URL_NOPAD};

const VERSION: &str = "v1";

/// A decoded recall handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecallHandle {
    /// The topic that the message was sent to.
    pub topic: String,
    /// The name of the broker that has it.
    pub broker_name: String,
    /// When it is delivered, ms since 1970.
    pub deliver_ms: i64,
    /// The message's unique key.
    pub unique_key: String,
}

impl RecallHandle {
    /// The handle's text.
    pub fn encode(&self) -> String {
        let Self { topic, broker_name, deliver_ms, unique_key } = self;
        BASE64URL.encode(format!("{VERSION} {topic} {broker_name} {deliver_ms} {unique_key}").as_bytes())
    }

    /// Decodes a handle; `None` if malformed.
    pub fn decode(text: &str) -> Option<Self> {
        // Java reads handles with and without the padding that it writes.
        let words = BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()?;
        let words = String::from_utf8(words).ok()?;
        // A key that an application has chosen may contain spaces.
        let mut words = words.splitn(5, ' ').map(str::to_owned);
        if words.next()? != VERSION {
            return None;
        }
        let (topic, broker_name) = (words.next()?, words.next()?);
        let deliver_ms = words.next()?.parse().ok()?;
        Some(Self { topic, broker_name, deliver_ms, unique_key: words.next()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_the_one_that_java_makes() {
        let handle = RecallHandle {
            topic: "orders".to_owned(),
            broker_name: "broker-a".to_owned(),
            deliver_ms: 1_888_825_600_000,
            unique_key: "7F0000010001".to_owned(),
        };
        // java.util.Base64.getUrlEncoder() of "v1 orders broker-a 1888825600000 7F0000010001"
        let text = "djEgb3JkZXJzIGJyb2tlci1hIDE4ODg4MjU2MDAwMDAgN0YwMDAwMDEwMDAx";
        assert_eq!(handle.encode(), text);
        assert_eq!(RecallHandle::decode(text), Some(handle));
    }

    #[test]
    fn a_key_keeps_its_spaces() {
        let (topic, broker_name, unique_key) = ("a".to_owned(), "b".to_owned(), "order 7".to_owned());
        let handle = RecallHandle { topic, broker_name, deliver_ms: 1, unique_key };
        assert_eq!(RecallHandle::decode(&handle.encode()), Some(handle));
    }

    #[test]
    fn padding_may_be_missing_and_a_malformed_handle_is_refused() {
        // "v1 a b 1 c"
        for text in ["djEgYSBiIDEgYw==", "djEgYSBiIDEgYw"] {
            let handle = RecallHandle::decode(text).unwrap();
            assert_eq!((handle.deliver_ms, handle.unique_key.as_str()), (1, "c"));
        }
        for invalid in ["", "djE", "dj", "d", "Ä", "djEgYSBiIGMgZA==", "djIgYSBiIDEgZA=="] {
            assert_eq!(RecallHandle::decode(invalid), None, "{invalid}");
        }
    }
}
