//! Message properties: `name \u0001 value \u0002` repeated, at most 32,767 bytes.
//!
//! The last `\u0002` is optional: older writers omit it. A pair without `\u0001` or with an empty name or value is
//! skipped. The free functions work on the text itself, for the broker; `Properties` is the owned list for clients and tools.

use std::borrow::Cow;
use std::collections::HashMap;

use memchr::memmem::Finder;

use crate::byte_search::find_any;

/// Beyond this many properties, collecting deduplicates with a hash map.
const LINEAR_SEARCH_MAX: usize = 64;

/// Between a name and its value.
pub const NAME_VALUE_SEPARATOR: char = '\u{1}';
/// After a value.
pub const PROPERTY_SEPARATOR: char = '\u{2}';
/// The maximum size of a message's properties: the length field has 16 bits.
pub const PROPERTIES_BYTES_MAX: usize = i16::MAX as usize;
/// Between the keys of `KEYS`.
pub const KEY_SEPARATOR: char = ' ';
/// Properties with this name prefix are not stored.
pub const TRANSIENT_PREFIX: &str = "__RMQ.TRANSIENT.";

macro_rules! names {
    ($($constant:ident $name:literal,)*) => {
        $(#[doc = concat!("The system property `", $name, "`.")] pub const $constant: &str = $name;)*
        /// The names of all system properties: applications may not set them.
        pub const SYSTEM_NAMES: &[&str] = &[$($name,)*];
    };
}

names! {
    KEYS "KEYS",
    TAGS "TAGS",
    WAIT "WAIT",
    DELAY "DELAY",
    RETRY_TOPIC "RETRY_TOPIC",
    REAL_TOPIC "REAL_TOPIC",
    REAL_QUEUE_ID "REAL_QID",
    TRANSACTION_PREPARED "TRAN_MSG",
    PRODUCER_GROUP "PGROUP",
    MIN_OFFSET "MIN_OFFSET",
    MAX_OFFSET "MAX_OFFSET",
    BUYER_ID "BUYER_ID",
    ORIGIN_MESSAGE_ID "ORIGIN_MESSAGE_ID",
    TRANSFER_FLAG "TRANSFER_FLAG",
    CORRECTION_FLAG "CORRECTION_FLAG",
    MQ2_FLAG "MQ2_FLAG",
    RECONSUME_TIME "RECONSUME_TIME",
    MSG_REGION "MSG_REGION",
    TRACE_ON "TRACE_ON",
    UNIQ_KEY "UNIQ_KEY",
    EXTEND_UNIQ_INFO "EXTEND_UNIQ_INFO",
    MAX_RECONSUME_TIMES "MAX_RECONSUME_TIMES",
    CONSUME_START_TIME "CONSUME_START_TIME",
    INNER_NUM "INNER_NUM",
    INNER_BASE "INNER_BASE",
    DUP_INFO "DUP_INFO",
    CHECK_IMMUNITY_TIME_IN_SECONDS "CHECK_IMMUNITY_TIME_IN_SECONDS",
    TRANSACTION_PREPARED_QUEUE_OFFSET "TRAN_PREPARED_QUEUE_OFFSET",
    TRANSACTION_ID "__transactionId__",
    TRANSACTION_CHECK_TIMES "TRANSACTION_CHECK_TIMES",
    INSTANCE_ID "INSTANCE_ID",
    CORRELATION_ID "CORRELATION_ID",
    REPLY_TO_CLIENT "REPLY_TO_CLIENT",
    TTL "TTL",
    ARRIVE_TIME "ARRIVE_TIME",
    PUSH_REPLY_TIME "PUSH_REPLY_TIME",
    CLUSTER "CLUSTER",
    MSG_TYPE "MSG_TYPE",
    POP_CK "POP_CK",
    POP_CK_OFFSET "POP_CK_OFFSET",
    FIRST_POP_TIME "1ST_POP_TIME",
    SHARDING_KEY "__SHARDINGKEY",
    FORWARD_QUEUE_ID "PROPERTY_FORWARD_QUEUE_ID",
    REDIRECT "REDIRECT",
    INNER_MULTI_DISPATCH "INNER_MULTI_DISPATCH",
    INNER_MULTI_QUEUE_OFFSET "INNER_MULTI_QUEUE_OFFSET",
    TRACE_CONTEXT "TRACE_CONTEXT",
    TIMER_DELAY_SEC "TIMER_DELAY_SEC",
    TIMER_DELAY_MS "TIMER_DELAY_MS",
    TIMER_DELIVER_MS "TIMER_DELIVER_MS",
    TIMER_ENQUEUE_MS "TIMER_ENQUEUE_MS",
    TIMER_DEQUEUE_MS "TIMER_DEQUEUE_MS",
    TIMER_ROLL_TIMES "TIMER_ROLL_TIMES",
    TIMER_OUT_MS "TIMER_OUT_MS",
    TIMER_DEL_UNIQKEY "TIMER_DEL_UNIQKEY",
    TIMER_DELAY_LEVEL "TIMER_DELAY_LEVEL",
    BORN_HOST "__BORNHOST",
    BORN_TIMESTAMP "BORN_TIMESTAMP",
    CRC32 "__CRC32#",
    DLQ_ORIGIN_TOPIC "DLQ_ORIGIN_TOPIC",
    DLQ_ORIGIN_MESSAGE_ID "DLQ_ORIGIN_MESSAGE_ID",
}

/// A message's priority; higher is more urgent. Source: RocketMQ 5.5.0 `MessageConst.PROPERTY_PRIORITY`.
pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
/// The lite topic of a message. Source: RocketMQ 5.5.0 `MessageConst.PROPERTY_LITE_TOPIC`.
pub const LITE_TOPIC: &str = "__LITE_TOPIC";

/// Names and values of a properties text, in its order.
#[inline]
pub fn iter(text: &str) -> impl Iterator<Item = (&str, &str)> {
    Pairs { remaining: text }.filter(|(name, value)| !name.is_empty() && !value.is_empty())
}

/// The runs of stored properties that are valid UTF-8. RocketMQ stores a batch's properties as the producer sent them,
/// so some may be in another encoding.
pub fn utf8_parts(bytes: &[u8]) -> impl Iterator<Item = &str> {
    let is_separator = |byte: &u8| *byte == PROPERTY_SEPARATOR as u8;
    let mut remaining = Some(bytes);
    std::iter::from_fn(move || {
        let bytes = remaining.take()?;
        let (valid, rest) = match std::str::from_utf8(bytes) {
            Ok(text) => return Some(text),
            Err(error) => bytes.split_at(error.valid_up_to()),
        };
        remaining = rest.iter().position(is_separator).map(|at| &rest[at + 1..]);
        std::str::from_utf8(&valid[..valid.iter().rposition(is_separator).map_or(0, |at| at + 1)]).ok()
    })
}

/// Converts properties to UTF-8. Invalid bytes become replacement characters, as in Java. Those take three bytes each,
/// so long properties get `?` instead, to keep a copy of the message within the size limit.
pub fn to_text_lossy(bytes: &[u8]) -> Cow<'_, str> {
    match String::from_utf8_lossy(bytes) {
        Cow::Owned(text) if text.len() > PROPERTIES_BYTES_MAX / 2 => {
            let chunks = bytes.utf8_chunks();
            chunks
                .flat_map(|chunk| [chunk.valid(), if chunk.invalid().is_empty() { "" } else { "?" }])
                .collect()
        }
        text => text,
    }
}

/// Iterates over names and values, including empty ones. Avoids `str::split`, because every message is scanned on send
/// and on dispatch.
struct Pairs<'a> {
    remaining: &'a str,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a str, &'a str);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let at =
                find_any(self.remaining.as_bytes(), [NAME_VALUE_SEPARATOR as u8, PROPERTY_SEPARATOR as u8])?;
            let (name, rest) = (&self.remaining[..at], &self.remaining[at + 1..]);
            if self.remaining.as_bytes()[at] == PROPERTY_SEPARATOR as u8 {
                // A name without a value.
                self.remaining = rest;
                continue;
            }
            let end = find_any(rest.as_bytes(), [PROPERTY_SEPARATOR as u8]).unwrap_or(rest.len());
            self.remaining = rest.get(end + 1..).unwrap_or_default();
            return Some((name, &rest[..end]));
        }
    }
}

/// The value of a property. For a repeated name the last wins, as in Java's map.
pub fn get<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    iter(text).filter(|(found, _)| *found == name).map(|(_, value)| value).last()
}

/// A precompiled substring search for one property, for use on many messages.
#[derive(Debug)]
pub struct PropertyFinder(Finder<'static>);

impl PropertyFinder {
    /// For the property of this name.
    pub fn new(name: &str) -> Self {
        Self(Finder::new(&format!("{name}{NAME_VALUE_SEPARATOR}")).into_owned())
    }

    /// Finds the property's value, like [`get`].
    pub fn find<'a>(&self, text: &'a str) -> Option<&'a str> {
        let bytes = text.as_bytes();
        let is_property_start = |at: &usize| *at == 0 || bytes[at - 1] == PROPERTY_SEPARATOR as u8;
        let values = self.0.find_iter(bytes).filter(is_property_start).filter_map(|at| {
            let value = &text[at + self.0.needle().len()..];
            let end = find_any(value.as_bytes(), [PROPERTY_SEPARATOR as u8]).unwrap_or(value.len());
            (end > 0).then(|| &value[..end])
        });
        values.last()
    }
}

/// Whether a flag property says `true`.
pub fn is_true(text: &str, name: &str) -> bool {
    get(text, name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Appends one property; a text whose last separator is missing gets it first.
#[inline]
pub fn append(text: &mut String, name: &str, value: &str) {
    if !text.is_empty() && !text.ends_with(PROPERTY_SEPARATOR) {
        text.push(PROPERTY_SEPARATOR);
    }
    text.push_str(name);
    text.push(NAME_VALUE_SEPARATOR);
    text.push_str(value);
    text.push(PROPERTY_SEPARATOR);
}

/// The text without the named properties.
pub fn without(text: &str, names: &[&str]) -> String {
    let mut retained = String::with_capacity(text.len());
    for (name, value) in iter(text).filter(|(name, _)| !names.contains(name)) {
        append(&mut retained, name, value);
    }
    retained
}

/// The keys of a `KEYS` value.
pub fn keys(value: &str) -> impl Iterator<Item = &str> {
    value.split(KEY_SEPARATOR).filter(|key| !key.is_empty())
}

/// An owned list of properties, in the order of insertion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Properties(Vec<(String, String)>);

impl Properties {
    /// No property.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads a properties text.
    pub fn parse(text: &str) -> Self {
        iter(text).collect()
    }

    /// The value of a property.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// Sets a property.
    pub fn set(&mut self, name: impl Into<String>, value: impl Into<String>) {
        let (name, value) = (name.into(), value.into());
        match self.0.iter_mut().find(|(found, _)| *found == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name, value)),
        }
    }

    /// Removes a property.
    pub fn remove(&mut self, name: &str) -> Option<String> {
        let at = self.0.iter().position(|(found, _)| found == name)?;
        Some(self.0.remove(at).1)
    }

    /// Whether a property is present.
    pub fn contains(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Names and values in the order of insertion.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The number of properties.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no properties.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The text for the wire and the log.
    pub fn to_text(&self) -> String {
        let mut text =
            String::with_capacity(self.0.iter().map(|(name, value)| name.len() + value.len() + 2).sum());
        for (name, value) in &self.0 {
            append(&mut text, name, value);
        }
        text
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Properties {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut pairs = pairs.into_iter();
        let mut properties = Self::new();
        for (name, value) in pairs.by_ref().take(LINEAR_SEARCH_MAX) {
            properties.set(name, value);
        }
        // Switch to a hash map: the linear search is quadratic, and would take hours on malicious input.
        let mut indexes: HashMap<String, usize> = HashMap::new();
        for (name, value) in pairs {
            if indexes.is_empty() {
                indexes.extend(properties.0.iter().enumerate().map(|(at, (name, _))| (name.clone(), at)));
            }
            let (name, value) = (name.into(), value.into());
            match indexes.get(&name) {
                Some(at) => properties.0[*at].1 = value,
                None => {
                    indexes.insert(name.clone(), properties.0.len());
                    properties.0.push((name, value));
                }
            }
        }
        properties
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_separator_may_be_missing() {
        let with = "KEYS\u{1}k1 k2\u{2}TAGS\u{1}TagA\u{2}";
        let without = with.trim_end_matches('\u{2}');
        assert_eq!(Properties::parse(with), Properties::parse(without));
        assert_eq!(get(without, TAGS), Some("TagA"));
        assert_eq!(keys(get(with, KEYS).unwrap()).collect::<Vec<_>>(), ["k1", "k2"]);
    }

    #[test]
    fn broken_pairs_are_skipped() {
        let text = "\u{2}nonsense\u{2}a\u{1}\u{2}\u{1}b\u{2}c\u{1}d\u{1}e\u{2}";
        assert_eq!(iter(text).collect::<Vec<_>>(), [("c", "d\u{1}e")]);
    }

    #[test]
    fn appending_to_a_text_without_last_separator_keeps_both_properties() {
        let mut text = "a\u{1}1".to_owned();
        append(&mut text, "b", "2");
        assert_eq!(iter(&text).collect::<Vec<_>>(), [("a", "1"), ("b", "2")]);
        assert_eq!(without(&text, &["a"]), "b\u{1}2\u{2}");
    }

    #[test]
    fn among_many_properties_a_repeated_one_has_its_first_position_and_last_value() {
        let names = || (0..200).map(|number| number.to_string());
        let repeated: Properties =
            names().chain(names()).zip((0..400).map(|value| value.to_string())).collect();
        let expected: Vec<_> = names().zip((200..400).map(|value| value.to_string())).collect();
        assert_eq!(repeated, Properties(expected));
    }

    #[test]
    fn a_finder_agrees_with_a_scan_of_all_properties() {
        let fragments = [
            "",
            "\u{1}",
            "\u{2}",
            "a",
            "aa",
            "b\u{1}a\u{1}1",
            "a\u{1}1",
            "a\u{1}",
            "\u{2}a\u{1}2\u{2}",
            "ba\u{1}3",
        ];
        for first in fragments {
            for (second, third) in
                fragments.into_iter().flat_map(|second| fragments.map(|third| (second, third)))
            {
                let text = format!("{first}{second}{third}");
                for name in ["a", "aa", "b", "ba"] {
                    assert_eq!(PropertyFinder::new(name).find(&text), get(&text, name), "{name} in {text:?}");
                }
            }
        }
    }

    #[test]
    fn a_repeated_property_has_its_last_value() {
        assert_eq!(get("a\u{1}1\u{2}a\u{1}2\u{2}", "a"), Some("2"));
        assert!(is_true("TRAN_MSG\u{1}True\u{2}", TRANSACTION_PREPARED));
        assert!(!is_true("TRAN_MSG\u{1}1\u{2}", TRANSACTION_PREPARED));
    }
}
