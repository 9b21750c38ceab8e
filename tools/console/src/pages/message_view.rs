//! Converts a message into the JSON that the pages show.

use std::collections::BTreeMap;

use admin::message_history::{is_half_or_delayed, original_topic};
use admin::messages::raw_compression;
use protocol::message::MessageExt;
use protocol::{properties, topic};
use serde::Serialize;

use crate::pages::ResentDeadLetters;

/// Characters of a body in a list.
const PREVIEW_CHARS: usize = 160;
/// Bytes of a body on a message's own page.
const BODY_BYTES_MAX: usize = 256 * 1024;
/// Bytes of a body in hexadecimal: each takes three characters.
const HEX_BYTES_MAX: usize = 4096;

/// A message in a list.
#[derive(Debug, Serialize)]
pub(super) struct MessageRow {
    id: String,
    /// The offset message id: it finds the message whatever its unique key is.
    #[serde(rename = "place")]
    offset_id: String,
    topic: String,
    /// The topic that its producer sent it to, which differs for a retry or a dead letter.
    origin: String,
    broker: String,
    queue: i32,
    offset: u64,
    tag: String,
    keys: String,
    pub(super) stored: i64,
    /// How often it was redelivered.
    tries: i32,
    size: usize,
    preview: String,
    /// Whether the body cannot be decompressed, so that the stored bytes are shown.
    is_raw: bool,
    /// Why the message is pending in a system topic: `delayed` or `transaction`.
    waits_for: Option<&'static str>,
    /// Whether it is a dead letter that this console has resent.
    is_resent: bool,
    #[serde(skip)]
    physical_offset: u64,
}

impl MessageRow {
    pub fn new(broker: &str, message: &MessageExt) -> Self {
        let is_half = message.topic == topic::TRANSACTION_HALF
            || message.properties.get(properties::TRANSACTION_PREPARED).is_some();
        Self {
            id: message.message_id(),
            offset_id: message.offset_message_id(),
            topic: message.topic.clone(),
            origin: original_topic(message).to_owned(),
            broker: broker.to_owned(),
            queue: message.queue_id,
            offset: message.queue_offset,
            tag: message.tags().unwrap_or_default().to_owned(),
            keys: message.keys().collect::<Vec<_>>().join(" "),
            stored: message.store_timestamp,
            tries: message.reconsume_times,
            size: message.body.len(),
            preview: preview(&message.body),
            is_raw: raw_compression(message).is_some(),
            waits_for: is_half_or_delayed(message).then_some(if is_half { "transaction" } else { "delayed" }),
            is_resent: false,
            physical_offset: message.physical_offset,
        }
    }

    /// Sets `is_resent` from the console's record.
    pub fn mark_if_resent(&mut self, resent: &ResentDeadLetters) {
        self.is_resent = resent.contains(&self.broker, self.stored, self.physical_offset);
    }
}

/// A message with its properties and body.
#[derive(Debug, Serialize)]
pub(super) struct MessageDetails {
    #[serde(flatten)]
    line: MessageRow,
    born: i64,
    born_host: String,
    store_host: String,
    properties: BTreeMap<String, String>,
    body: String,
    /// Whether `body` is the text itself, and not its bytes in hexadecimal.
    is_text: bool,
    /// False if `body` is truncated.
    is_whole: bool,
    /// The first bytes of a text, in hexadecimal.
    hex: Option<String>,
}

impl MessageDetails {
    pub fn new(broker: &str, message: &MessageExt) -> Self {
        let (body, is_text, is_complete) = body(&message.body);
        Self {
            line: MessageRow::new(broker, message),
            born: message.born_timestamp,
            born_host: message.born_host.to_string(),
            store_host: message.store_host.to_string(),
            properties: message
                .properties
                .iter()
                .filter(|(name, _)| !name.starts_with(properties::TRANSIENT_PREFIX))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            body,
            is_text,
            is_whole: is_complete,
            hex: is_text.then(|| hex(&message.body)),
        }
    }
}

/// A case-insensitive substring filter on a message's body, tag, keys, message group, and application properties (as
/// `name=value`).
#[derive(Debug)]
pub(super) struct ContentFilter(Option<String>);

impl ContentFilter {
    pub fn new(text: Option<&str>) -> Self {
        Self(text.map(str::to_lowercase))
    }

    pub fn matches(&self, message: &MessageExt) -> bool {
        let Some(needle) = &self.0 else { return true };
        let has = |text: &str| text.to_lowercase().contains(needle);
        let own = [properties::TAGS, properties::KEYS, properties::SHARDING_KEY];
        let in_property = |(name, value): (&str, &str)| match properties::SYSTEM_NAMES.contains(&name) {
            true => own.contains(&name) && has(value),
            false => has(&format!("{name}={value}")),
        };
        message.properties.iter().any(in_property) || has(&String::from_utf8_lossy(&message.body))
    }
}

/// Guesses whether valid UTF-8 is text. Protobuf is often valid UTF-8, but starts with control bytes for a tag and a
/// length. FIX and coloured log lines have a few control characters.
fn is_text(text: &str) -> bool {
    let is_binary =
        |character: &char| character.is_control() && !matches!(character, '\t' | '\n' | '\r' | '\u{1b}');
    text.chars().take(2).all(|character| !is_binary(&character))
        && text.chars().filter(is_binary).count() * 4 <= text.len()
}

fn preview(body: &[u8]) -> String {
    let start = &body[..body.len().min(PREVIEW_CHARS * 4)];
    let text = String::from_utf8_lossy(start);
    // A binary body would fill the list with meaningless characters.
    let text = String::from_iter(text.chars().take(PREVIEW_CHARS));
    if !text.contains('\u{fffd}') && is_text(&text) { text } else { format!("{} bytes", body.len()) }
}

/// The body to show, whether that is text (else hexadecimal), and whether it is complete.
fn body(body: &[u8]) -> (String, bool, bool) {
    if let Ok(text) = std::str::from_utf8(body)
        && is_text(text)
    {
        let end = text.floor_char_boundary(BODY_BYTES_MAX.min(text.len()));
        return (text[..end].to_owned(), true, end == text.len());
    }
    (hex(body), false, body.len() <= HEX_BYTES_MAX)
}

fn hex(body: &[u8]) -> String {
    let shown = &body[..body.len().min(HEX_BYTES_MAX)];
    let lines =
        shown.chunks(16).map(|line| line.iter().map(|byte| format!("{byte:02x} ")).collect::<String>());
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_may_have_a_few_control_characters() {
        for text in ["\u{1b}[31mERROR\u{1b}[0m failed", "8=FIX.4.2\u{1}35=D\u{1}55=ACME\u{1}", ""] {
            assert!(body(text.as_bytes()).1, "{text:?}");
        }
        for binary in ["\n\u{5}hello, world", "\u{8}*\u{12}\u{5}hello", "ab\0\0\0"] {
            assert!(!body(binary.as_bytes()).1, "{binary:?}");
        }
    }

    #[test]
    fn a_body_is_shown_as_text_when_it_is_text() {
        assert_eq!(body("{\"ä\":1}".as_bytes()), ("{\"ä\":1}".to_owned(), true, true));
        assert_eq!(body(&[0, 255, 16]), ("00 ff 10 ".to_owned(), false, true));
        assert_eq!(body(b"\x08\x01\x12\x01a"), ("08 01 12 01 61 ".to_owned(), false, true));
        assert!(body(b"a\tb\r\n").1);
        let long = "ä".repeat(BODY_BYTES_MAX);
        let (shown, is_text, is_complete) = body(long.as_bytes());
        assert!(is_text && !is_complete && shown.len() <= BODY_BYTES_MAX);
        assert_eq!(preview(&[0, 255]), "2 bytes");
        assert_eq!(preview(long.as_bytes()).chars().count(), PREVIEW_CHARS);
    }
}
