//! The ext fields of a command: RocketMQ's "custom header", a flat list of names and values.
//!
//! Decoded fields point into the frame's bytes, and added fields share one string, so nothing is allocated per field.
//! All fields are valid UTF-8: the frame decoder checks, and `insert` takes strings.

use std::fmt;

use bytes::Bytes;

use crate::text::Text;

/// More fields than this are refused: real clients send fewer than forty.
pub const EXT_FIELDS_MAX: usize = 1024;

/// Bytes reserved for added fields at the first insertion: a send response with its region and trace fields fits.
const ADDED_CAPACITY: usize = 256;

/// A byte range in the decoded bytes or, if the high bit of `start` is set, in the added ones.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Span {
    start: u32,
    len: u32,
}

const ADDED_BIT: u32 = 1 << 31;

impl Span {
    pub(crate) fn decoded(start: usize, len: usize) -> Self {
        debug_assert!(start < ADDED_BIT as usize);
        Self { start: start as u32, len: len as u32 }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FieldSpans {
    pub(crate) key: Span,
    pub(crate) value: Span,
}

/// Heap-allocated rather than inline, because commands are moved often.
pub(crate) type FieldList = Vec<FieldSpans>;

/// Enough for the fields of a send request.
pub(crate) const FIELDS_CAPACITY: usize = 16;

/// Names and values in the order of the wire.
#[derive(Clone, Default)]
pub struct ExtFields {
    decoded: Bytes,
    added: String,
    fields: FieldList,
}

impl ExtFields {
    /// No fields.
    pub fn new() -> Self {
        Self::default()
    }

    /// `bytes` is for the fields' text.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self {
            decoded: Bytes::new(),
            added: String::with_capacity(bytes),
            fields: FieldList::with_capacity(FIELDS_CAPACITY),
        }
    }

    /// How many fields there are.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// The bytes of memory that the fields retain.
    pub fn bytes_held(&self) -> usize {
        self.decoded.len() + self.added.capacity()
    }

    /// Whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// The value of a field. For a repeated name the last wins, as in Java.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.get_bytes(key).map(as_utf8)
    }

    /// The value of a field as bytes, which skips UTF-8 validation.
    pub fn get_bytes(&self, key: &str) -> Option<&[u8]> {
        self.value_span(key).map(|span| self.bytes(span))
    }

    /// Whether the field is present.
    pub fn contains(&self, key: &str) -> bool {
        self.get_bytes(key).is_some()
    }

    /// Sets a field, replacing any previous value.
    pub fn insert(&mut self, key: &str, value: &str) {
        let value = self.add(value);
        match self.fields.iter().rposition(|field| self.is_named(field, key)) {
            Some(at) => self.fields[at].value = value,
            None => {
                let key = self.add(key);
                self.fields.push(FieldSpans { key, value });
            }
        }
    }

    /// Sets a field to an integer.
    pub fn insert_i64(&mut self, key: &str, value: i64) {
        self.insert(key, itoa::Buffer::new().format(value));
    }

    /// Sets a field to `true` or `false`.
    pub fn insert_bool(&mut self, key: &str, value: bool) {
        self.insert(key, if value { "true" } else { "false" });
    }

    /// Removes a field; returns whether it existed.
    pub fn remove(&mut self, key: &str) -> bool {
        let before = self.fields.len();
        let (decoded, added) = (&self.decoded, &self.added);
        self.fields.retain(|field| span_bytes(decoded, added, field.key) != key.as_bytes());
        self.fields.len() != before
    }

    /// Names and values in the order of the wire; a name that was sent twice comes twice.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().map(|field| (as_utf8(self.bytes(field.key)), as_utf8(self.bytes(field.value))))
    }

    /// Names and values as bytes.
    pub fn iter_bytes(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().map(|field| (self.bytes(field.key), self.bytes(field.value)))
    }

    /// Each name with the span of its value, for headers that read all fields in one pass.
    pub(crate) fn iter_spans(&self) -> impl Iterator<Item = (&[u8], Span)> {
        self.fields.iter().map(|field| (self.bytes(field.key), field.value))
    }

    pub(crate) fn value_span(&self, key: &str) -> Option<Span> {
        self.fields.iter().rev().find(|field| self.is_named(field, key)).map(|field| field.value)
    }

    /// Compares length and first byte first, which rules out most names without a `memcmp`.
    fn is_named(&self, field: &FieldSpans, key: &str) -> bool {
        field.key.len as usize == key.len() && {
            let name = self.bytes(field.key);
            name.first() == key.as_bytes().first() && name == key.as_bytes()
        }
    }

    pub(crate) fn bytes(&self, span: Span) -> &[u8] {
        span_bytes(&self.decoded, &self.added, span)
    }

    /// Shares the frame's memory for a decoded span, and copies an added one.
    pub(crate) fn text(&self, span: Span) -> Text {
        if span.start & ADDED_BIT == 0 {
            let start = span.start as usize;
            Text::from_valid_utf8(self.decoded.slice(start..start + span.len as usize))
        } else {
            Text::from(as_utf8(self.bytes(span)))
        }
    }

    pub(crate) fn str(&self, span: Span) -> &str {
        as_utf8(self.bytes(span))
    }

    /// Appends a field without checking for a duplicate; `get` finds the last.
    pub(crate) fn append(&mut self, key: &str, value: &str) {
        let (key, value) = (self.add(key), self.add(value));
        self.fields.push(FieldSpans { key, value });
    }

    /// Moves the decoded fields into other memory: `replace` has to return the same bytes.
    pub fn replace_decoded(&mut self, replace: impl FnOnce(Bytes) -> Bytes) {
        let len = self.decoded.len();
        self.decoded = replace(std::mem::take(&mut self.decoded));
        assert_eq!(self.decoded.len(), len, "the replacement has the same length, so the spans stay valid");
    }

    /// The fields that a decoder found in `decoded`, which is UTF-8.
    pub(crate) fn from_decoded(decoded: Bytes, fields: FieldList) -> Self {
        Self { decoded, added: String::new(), fields }
    }

    #[inline]
    fn add(&mut self, text: &str) -> Span {
        if self.added.capacity() == 0 {
            self.added.reserve(ADDED_CAPACITY.max(text.len()));
            self.fields.reserve(FIELDS_CAPACITY.saturating_sub(self.fields.len()));
        }
        let start = self.added.len();
        assert!(start + text.len() < ADDED_BIT as usize, "added ext fields stay below 2 GiB");
        match text.as_bytes() {
            // Fast path: the names and most numbers of a send are one byte, which is cheaper to push than to `memcpy`.
            &[letter @ ..=0x7f] => self.added.push(char::from(letter)),
            _ => self.added.push_str(text),
        }
        Span { start: start as u32 | ADDED_BIT, len: text.len() as u32 }
    }
}

fn span_bytes<'a>(decoded: &'a Bytes, added: &'a str, span: Span) -> &'a [u8] {
    let start = (span.start & !ADDED_BIT) as usize;
    let bytes = if span.start & ADDED_BIT == 0 { decoded } else { added.as_bytes() };
    &bytes[start..start + span.len as usize]
}

fn as_utf8(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes)
        .expect("the decoder validated the UTF-8, and spans end at character boundaries")
}

impl fmt::Debug for ExtFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Ignores field order. For a repeated name the last value counts.
impl PartialEq for ExtFields {
    fn eq(&self, other: &Self) -> bool {
        let same = |(key, _): (&str, &str)| self.get(key) == other.get(key);
        self.iter().all(same) && other.iter().all(same)
    }
}

impl Eq for ExtFields {}

impl<'a> FromIterator<(&'a str, &'a str)> for ExtFields {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(fields: I) -> Self {
        let mut result = Self::new();
        for (key, value) in fields {
            result.insert(key, value);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_set_twice_keeps_the_last_value_and_its_position() {
        let mut fields: ExtFields = [("a", "1"), ("b", "2")].into_iter().collect();
        fields.insert("a", "3");
        assert_eq!(fields.iter().collect::<Vec<_>>(), [("a", "3"), ("b", "2")]);
        assert!(fields.remove("a"));
        assert!(!fields.remove("a"));
        assert_eq!(fields.get("a"), None);
        assert_eq!(fields.get("b"), Some("2"));
    }

    #[test]
    fn order_does_not_matter_for_equality() {
        let one: ExtFields = [("a", "1"), ("b", "2")].into_iter().collect();
        let other: ExtFields = [("b", "2"), ("a", "1")].into_iter().collect();
        assert_eq!(one, other);
    }
}
