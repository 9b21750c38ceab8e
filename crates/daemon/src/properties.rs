//! Reads and writes the `java.util.Properties` format, used by configuration files and by request bodies that carry
//! configuration.
//!
//! Invariant: [`Properties::parse`] reads the output of [`Properties::to_text`] back unchanged, and plain values
//! (paths, addresses, numbers) look exactly as RocketMQ prints them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use encoding_rs::{Encoding, UTF_8, UTF_16LE};

use crate::error::PropertiesError;

/// The longest text that is parsed. A peer may send one as a request body.
pub const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// Keys and values, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    entries: BTreeMap<String, String>,
    /// Earlier values of keys that are in the text more than once, in their order.
    overwritten: BTreeMap<String, Vec<String>>,
    /// The keys whose line in a file has bytes that are not UTF-8, with the number of that line.
    undecodable: BTreeMap<String, usize>,
}

impl Properties {
    /// An empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses a text; for a duplicate key, the last value wins.
    pub fn parse(text: &str) -> Result<Self, PropertiesError> {
        Self::parse_decoded(text, false)
    }

    fn parse_decoded(text: &str, has_undecodable: bool) -> Result<Self, PropertiesError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(PropertiesError::TooLong { bytes: text.len(), bytes_max: TEXT_BYTES_MAX });
        }
        let mut properties = Self::new();
        for line in LogicalLines::new(text.as_bytes()) {
            let (key, value) = split(&line.text);
            let key = unescape(key, line.number)?;
            if let Some(before) = properties.remove(&key) {
                properties.overwritten.entry(key.clone()).or_default().push(before);
            }
            if has_undecodable && line.text.contains(char::REPLACEMENT_CHARACTER) {
                properties.undecodable.insert(key.clone(), line.number);
            }
            properties.entries.insert(key, unescape(value, line.number)?);
        }
        Ok(properties)
    }

    /// The overridden earlier values of a duplicate key.
    pub fn overwritten(&self, key: &str) -> &[String] {
        self.overwritten.get(key).map_or(&[], Vec::as_slice)
    }

    /// The keys whose value seems to end in a comment. The format has no trailing comments: all of `/data # ours` is the path.
    pub fn keys_with_trailing_comment(&self) -> impl Iterator<Item = &str> {
        let is_commented = |value: &str| value.contains(" #") || value.contains("\t#");
        self.iter().filter(move |(_, value)| is_commented(value)).map(|(key, _)| key)
    }

    /// Reads a file in UTF-8, or in UTF-16 with a byte order mark. Other bytes, such as comments in GBK, become replacement
    /// characters: call [`Properties::check_utf8`] before a value takes effect.
    pub fn parse_bytes(bytes: &[u8]) -> Result<Self, PropertiesError> {
        let (text, _, has_undecodable) = UTF_8.decode(bytes);
        // Reject UTF-16 without a BOM: every key would be unknown, and a server would start with its defaults.
        if text.chars().take(2).any(|c| c == '\0') {
            return Err(PropertiesError::Undecodable { line: 1 });
        }
        Self::parse_decoded(&text, has_undecodable)
    }

    /// The line number, key and value of each entry of a file, in order. All entries must be decodable.
    pub fn parse_lines(bytes: &[u8]) -> Result<Vec<(usize, String, String)>, PropertiesError> {
        Self::parse_bytes(bytes)?.check_utf8(|_| true)?;
        let entry = |line: LogicalLine| {
            let (key, value) = split(&line.text);
            Ok((line.number, unescape(key, line.number)?, unescape(value, line.number)?))
        };
        LogicalLines::new(decode_file(bytes).as_bytes()).map(entry).collect()
    }

    /// Fails if a key for which `is_used` returns true is on a line that is not valid UTF-8.
    pub fn check_utf8(&self, is_used: impl Fn(&str) -> bool) -> Result<(), PropertiesError> {
        let lines = self.undecodable.iter().filter(|(key, _)| is_used(key)).map(|(_, line)| *line);
        lines.min().map_or(Ok(()), |line| Err(PropertiesError::Undecodable { line }))
    }

    /// Applies `changes` to a file: existing keys are updated in place, and new ones appended. All other bytes stay,
    /// and new lines use the file's encoding and line break.
    pub fn edit_bytes(bytes: &[u8], changes: &Self) -> Result<Vec<u8>, PropertiesError> {
        Self::edit_bytes_removing(bytes, changes, &[])
    }

    /// Like [`Properties::edit_bytes`], and also deletes the keys in `removed`.
    pub fn edit_bytes_removing(
        bytes: &[u8],
        changes: &Self,
        removed: &[&str],
    ) -> Result<Vec<u8>, PropertiesError> {
        let (encoding, bom_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
        let (bom, text) = bytes.split_at(bom_bytes);
        if encoding == UTF_8 {
            return Ok([bom, &edit(text, changes, removed)?].concat());
        }
        let edited = edit(decode_file(bytes).as_bytes(), changes, removed)?;
        let unit = if encoding == UTF_16LE { u16::to_le_bytes } else { u16::to_be_bytes };
        Ok(bom
            .iter()
            .copied()
            .chain(String::from_utf8_lossy(&edited).encode_utf16().flat_map(unit))
            .collect())
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(String::as_str)
    }

    /// Sets a key.
    pub fn insert(&mut self, key: impl Into<String>, value: impl Into<String>) {
        let key = key.into();
        self.undecodable.remove(&key);
        self.entries.insert(key, value.into());
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &str) -> Option<String> {
        self.undecodable.remove(key);
        self.entries.remove(key)
    }

    /// All entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// How many keys there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// One `key=value` a line in key order, with as few escapes as possible.
    pub fn to_text(&self) -> String {
        self.iter().map(|(key, value)| format_line(key, value, "\n")).collect()
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Properties {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let entries = entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Self { entries, ..Self::default() }
    }
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark. Other bytes become replacement characters.
pub fn decode_file(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Replaces and removes the lines of keys, and copies all other bytes, whether they are UTF-8 or not.
fn edit(text: &[u8], changes: &Properties, removed: &[&str]) -> Result<Vec<u8>, PropertiesError> {
    let line_break = if text.windows(2).any(|pair| pair == b"\r\n") { "\r\n" } else { "\n" };
    let mut edited = Vec::with_capacity(text.len());
    let mut missing = changes.clone();
    let mut copied = 0;
    for line in LogicalLines::new(text) {
        let key = unescape(split(&line.text).0, line.number)?;
        if changes.get(&key).is_none() && !removed.contains(&key.as_str()) {
            continue;
        }
        edited.extend(&text[copied..line.start]);
        if let Some(value) = missing.remove(&key) {
            edited.extend(format_line(&key, &value, line_break).bytes());
        }
        copied = line.end;
    }
    edited.extend(&text[copied..]);
    if !edited.is_empty() && !edited.ends_with(b"\n") {
        edited.extend(line_break.bytes());
    }
    edited.extend(missing.iter().flat_map(|(key, value)| format_line(key, value, line_break).into_bytes()));
    Ok(edited)
}

/// One logical line: continuations joined, comments and blank lines left out.
struct LogicalLine {
    /// The number of its first physical line, from 1.
    number: usize,
    /// Where it starts and ends (past the line break) in the whole text.
    start: usize,
    end: usize,
    text: String,
}

struct LogicalLines<'a> {
    input: &'a [u8],
    position: usize,
    number: usize,
}

impl<'a> LogicalLines<'a> {
    fn new(input: &'a [u8]) -> Self {
        Self { input, position: 0, number: 0 }
    }

    /// The next physical line (Java calls it "natural") without its break; `\n`, `\r` and `\r\n` all end one.
    fn next_natural_line(&mut self) -> Option<Cow<'a, str>> {
        let rest = &self.input[self.position..];
        if rest.is_empty() {
            return None;
        }
        self.number += 1;
        let end = rest.iter().position(|byte| b"\n\r".contains(byte)).unwrap_or(rest.len());
        let gap = if rest[end..].starts_with(b"\r\n") { 2 } else { usize::from(end < rest.len()) };
        self.position += end + gap;
        Some(String::from_utf8_lossy(&rest[..end]))
    }
}

impl Iterator for LogicalLines<'_> {
    type Item = LogicalLine;

    fn next(&mut self) -> Option<LogicalLine> {
        loop {
            let start = self.position;
            let first = self.next_natural_line()?;
            let first = first.trim_start_matches(is_space);
            if first.is_empty() || first.starts_with(['#', '!']) {
                continue;
            }
            let number = self.number;
            let mut text = first.to_owned();
            while is_continued(&text) {
                text.pop();
                let Some(more) = self.next_natural_line() else { break };
                text.push_str(more.trim_start_matches(is_space));
            }
            return Some(LogicalLine { number, start, end: self.position, text });
        }
    }
}

/// An odd number of trailing backslashes continues a line.
fn is_continued(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Splits at the first separator that is not escaped; both halves still contain their escapes.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.char_indices().find(|(_, c)| {
        let is_separator = !escaped && (matches!(c, '=' | ':') || is_space(*c));
        escaped = *c == '\\' && !escaped;
        is_separator
    });
    let Some((end, _)) = end else { return (line, "") };
    let rest = line[end..].trim_start_matches(is_space);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (&line[..end], value.trim_start_matches(is_space))
}

fn unescape(text: &str, line: usize) -> Result<String, PropertiesError> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }
    let mut units = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let plain = match c {
            '\\' => match chars.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some('u') => {
                    units.push(code_unit(&mut chars).ok_or(PropertiesError::BadEscape { line })?);
                    continue;
                }
                Some(other) => other,
                None => continue,
            },
            other => other,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    Ok(String::from_utf16_lossy(&units))
}

/// The four hexadecimal digits of a `\u` escape: one UTF-16 unit, maybe half a pair.
fn code_unit(chars: &mut std::str::Chars<'_>) -> Option<u16> {
    (0..4).try_fold(0_u16, |unit, _| {
        let digit = chars.next()?.to_digit(16)?;
        Some(unit << 4 | digit as u16)
    })
}

fn format_line(key: &str, value: &str, line_break: &str) -> String {
    let mut text = String::new();
    for c in key.chars() {
        if matches!(c, '=' | ':' | '#' | '!' | ' ') {
            text.push('\\');
        }
        push_char(&mut text, c);
    }
    text.push('=');
    if value.starts_with(' ') {
        text.push('\\');
    }
    value.chars().for_each(|c| push_char(&mut text, c));
    text + line_break
}

fn push_char(text: &mut String, c: char) {
    match c {
        '\\' => text.push_str("\\\\"),
        '\t' => text.push_str("\\t"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\x0c' => text.push_str("\\f"),
        other => text.push(other),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn value_of(text: &str, key: &str) -> String {
        Properties::parse(text).unwrap().get(key).unwrap_or("<none>").to_owned()
    }

    #[test]
    fn every_separator_that_java_knows_splits_key_and_value() {
        for text in
            ["a=b", "a:b", "a b", "a\tb", " a = b", "a  :  b", "\t a\x0c=\x0cb", "a=b\r\nc=d", "a=b\rc=d"]
        {
            assert_eq!(value_of(text, "a"), "b", "{text:?}");
        }
        assert_eq!(value_of("a", "a"), "");
        assert_eq!(value_of("a==b", "a"), "=b");
        assert_eq!(value_of("a=b ", "a"), "b ", "java keeps blanks at the end");
        assert_eq!(value_of("=b", ""), "b");
    }

    #[test]
    fn comments_and_blank_lines_mean_nothing() {
        let text = "# a=1\n  ! a=2\n\n   \n#a=3\\\na=4\n";
        let properties = Properties::parse(text).unwrap();
        assert_eq!(properties.iter().collect::<Vec<_>>(), [("a", "4")]);
    }

    #[test]
    fn a_backslash_at_the_end_joins_lines() {
        assert_eq!(value_of("fruits=apple, \\\n    pear, \\\r\n\tplum", "fruits"), "apple, pear, plum");
        assert_eq!(
            value_of("path=c\\\\\nb=1", "path"),
            "c\\",
            "two backslashes are one, and no continuation"
        );
        assert_eq!(value_of("a=b\\", "a"), "b");
    }

    #[test]
    fn escapes_are_undone() {
        assert_eq!(value_of("a\\ b\\=c=d\\te\\u00e9\\uD83D\\uDE00\\q", "a b=c"), "d\teé😀q");
        assert_eq!(Properties::parse("\na=\\u12g4"), Err(PropertiesError::BadEscape { line: 2 }));
        assert_eq!(Properties::parse("a=\\u12"), Err(PropertiesError::BadEscape { line: 1 }));
    }

    #[test]
    fn a_file_with_comments_in_gbk_is_read_and_edited() {
        // "名字" in GBK, as RocketMQ's users in China write their comments.
        let file = b"# \xc3\xfb\xd7\xd6\nbrokerName=a\n";
        assert_eq!(Properties::parse_bytes(file).unwrap().get("brokerName"), Some("a"));
        let changes = [("brokerName", "\u{e9}\u{540d}")].into_iter().collect();
        let edited = Properties::edit_bytes(file, &changes).unwrap();
        assert!(edited.starts_with(b"# \xc3\xfb\xd7\xd6\n"));
        assert_eq!(Properties::parse_bytes(&edited).unwrap(), changes);
        let with_bom = Properties::parse_bytes("\u{feff}a=\u{540d}".as_bytes()).unwrap();
        assert_eq!(with_bom.get("a"), Some("\u{540d}"));
    }

    #[test]
    fn a_file_that_windows_saved_is_read_and_keeps_its_form_in_an_edit() {
        let encodings: [fn(&str) -> Vec<u8>; 3] = [
            |text| text.into(),
            |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        for encode in encodings {
            let file = encode("\u{feff}brokerName=\u{540d}\r\n# \u{540d}");
            assert_eq!(Properties::parse_bytes(&file).unwrap().get("brokerName"), Some("\u{540d}"));
            let changes = [("brokerName", "b"), ("new", "\u{e9}")].into_iter().collect();
            let edited = Properties::edit_bytes(&file, &changes).unwrap();
            assert_eq!(edited, encode("\u{feff}brokerName=b\r\n# \u{540d}\r\nnew=\u{e9}\r\n"));
        }
    }

    #[test]
    fn a_line_that_is_not_utf_8_is_refused_only_if_its_key_is_used() {
        let file = b"# \xe9\nunused=1 # \xc3\xfb\npath=/caf\xe9\ntwice=\xe9\ntwice=2\n";
        let mut properties = Properties::parse_bytes(file).unwrap();
        let is_used = |key: &str| key != "unused";
        assert_eq!(properties.check_utf8(is_used), Err(PropertiesError::Undecodable { line: 3 }));
        properties.insert("path", "/cafe");
        assert_eq!(properties.check_utf8(is_used), Ok(()));
        assert_eq!(Properties::edit_bytes(file, &Properties::new()).unwrap(), file);
    }

    #[test]
    fn utf_16_without_a_bom_is_refused() {
        for file in [b"#\0\n\0a\0=\0b\0", b"\0#\0\n\0a\0=\0b", b"\n\0\n\0a\0=\0b\0"] {
            assert_eq!(Properties::parse_bytes(file), Err(PropertiesError::Undecodable { line: 1 }));
        }
    }

    #[test]
    fn the_last_of_two_equal_keys_counts() {
        assert_eq!(value_of("a=1\nb=2\na=3", "a"), "3");
    }

    #[test]
    fn plain_values_are_printed_as_rocketmq_prints_them() {
        let properties: Properties =
            [("namesrvAddr", "10.0.0.1:9876;10.0.0.2:9876"), ("deleteWhen", "04")].into_iter().collect();
        assert_eq!(properties.to_text(), "deleteWhen=04\nnamesrvAddr=10.0.0.1:9876;10.0.0.2:9876\n");
    }

    #[test]
    fn a_text_that_is_too_long_is_refused() {
        let text = "a".repeat(TEXT_BYTES_MAX + 1);
        assert_matches!(Properties::parse(&text), Err(PropertiesError::TooLong { .. }));
    }

    #[test]
    fn an_edit_keeps_comments_order_and_other_lines() {
        let text = "# the broker\nbrokerId=0\n\nbrokerName = a\\\n  b\ndeleteWhen=04";
        let changes = [("brokerName", "c"), ("new", "1")].into_iter().collect();
        let edited = |text: &str, changes| {
            String::from_utf8(Properties::edit_bytes(text.as_bytes(), changes).unwrap()).unwrap()
        };
        assert_eq!(
            edited(text, &changes),
            "# the broker\nbrokerId=0\n\nbrokerName=c\ndeleteWhen=04\nnew=1\n"
        );
        assert_eq!(edited("", &changes), "brokerName=c\nnew=1\n");
        assert_eq!(edited("new=0\nx=1\nnew=2\n", &changes), "new=1\nx=1\nbrokerName=c\n");
    }

    #[test]
    fn a_removal_takes_every_line_of_its_key() {
        let file = b"# \xb5\nold=1\r\nkept=2\nold : a\\\n  b\n";
        let edited = Properties::edit_bytes_removing(file, &Properties::new(), &["old", "absent"]).unwrap();
        assert_eq!(edited, b"# \xb5\nkept=2\n");
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(entries in proptest::collection::btree_map(".{0,12}", ".{0,20}", 0..8)) {
            let properties = Properties { entries, ..Properties::default() };
            prop_assert_eq!(Properties::parse(&properties.to_text()).unwrap(), properties);
        }

        #[test]
        fn no_text_breaks_the_parser(text in "[a-c=: #!\\\\\n\r\tu0]{0,60}") {
            if let Ok(properties) = Properties::parse(&text) {
                let again = Properties::parse(&properties.to_text()).unwrap();
                // Earlier values of a key are not written again.
                prop_assert!(again.iter().eq(properties.iter()));
                prop_assert!(Properties::edit_bytes(text.as_bytes(), &Properties::new()).is_ok());
            }
        }
    }
}
