//! Reads a hand-edited JSON file, such as `topics.json`, as leniently as RocketMQ does, and names the line and
//! column of a mistake. No I/O.

use encoding_rs::UTF_8;
use protocol::BodyError;
use protocol::json::{self, Json, ObjectMember, Value};
use protocol::topic::MESSAGE_TYPE;

/// The values of a topic's `message.type`.
pub const MESSAGE_TYPES: &[&str] =
    &["UNSPECIFIED", "NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "LITE", "MIXED"];

/// Parses a file. The error says where the mistake is, as far as that is known.
pub fn read<T: Json>(file: &[u8]) -> Result<T, String> {
    let (text, _, has_undecodable) = UTF_8.decode(file);
    let text = text.as_bytes();
    let location = |at: Option<usize>| {
        at.map_or_else(String::new, |at| format!(" at {}", TextPosition::START.advanced(text, at)))
    };
    match json::parse_file(text, |_| true).and_then(T::read) {
        // Only values that end up in `T` must be UTF-8. Comments and unknown members may use any encoding.
        Ok(read) if has_undecodable && has_replacement_char(&read) => {
            let corrupt = members(text, |member| has_replacement_char(member.value).then_some(member.at));
            Err(format!(
                "the value{} is not UTF-8: save the file as UTF-8",
                location(corrupt.first().copied())
            ))
        }
        Ok(read) => Ok(read),
        Err(BodyError::Syntax { at }) => Err(format!("malformed JSON{}", location(Some(at)))),
        Err(error) => Err(format!("{error}{}", location(find_invalid_member::<T>(text, &error)))),
    }
}

/// Whether a file holds a list, and not an object.
pub fn is_list(file: &[u8]) -> bool {
    !matches!(json::parse_file(UTF_8.decode(file).0.as_bytes(), |_| false), Ok(Value::Object(_)))
}

/// An error message for each numeric field of `T` that is `null` in a file. Parsing would use the default, which is
/// unlikely to be intended.
pub fn null_numbers<T: Json + Default>(file: &[u8]) -> Vec<String> {
    let defaults = json::parse(&T::default().to_json()).unwrap_or(Value::Null);
    find_errors(file, |ObjectMember { name, value, .. }| {
        let Value::Integer(default) = defaults.get(name).filter(|_| value.is_null())? else { return None };
        Some(format!("{name} is null: write a number, or omit it to use {default}"))
    })
}

/// An error message for each invalid `message.type` in a file of topics.
pub fn invalid_message_types(file: &[u8]) -> Vec<String> {
    find_errors(file, |ObjectMember { name, value, .. }| {
        // Admin requests prefix an attribute with `+` to set it, or with `-` to remove it.
        let is_type = name.trim_start_matches('+') == MESSAGE_TYPE;
        (is_type && !value.as_str().is_some_and(|value| MESSAGE_TYPES.contains(&value))).then(|| {
            format!("invalid {MESSAGE_TYPE} {}: expected one of {}", text_of(value), MESSAGE_TYPES.join(", "))
        })
    })
}

/// The errors that `find` returns for a file's object members, each prefixed with its line and column.
fn find_errors(file: &[u8], find: impl Fn(ObjectMember<'_>) -> Option<String>) -> Vec<String> {
    let text = UTF_8.decode(file).0;
    let mut found = members(text.as_bytes(), |member| Some((member.at, find(member)?)));
    found.sort();
    let mut position = TextPosition::START;
    let located = found.into_iter().map(|(at, message)| {
        position = position.advanced(text.as_bytes(), at);
        format!("{position}: {message}")
    });
    located.collect()
}

/// Collects the results of `find` for all object members before the first syntax error. Nested members come before their parent.
fn members<F>(text: &[u8], find: impl Fn(ObjectMember<'_>) -> Option<F>) -> Vec<F> {
    let mut found = Vec::new();
    let _ = json::parse_file(text, |member| {
        found.extend(find(member));
        true
    });
    found
}

/// The byte offset of the member that caused `error`. The error has only its name, so this bisects the members of that name,
/// dropping the later ones.
fn find_invalid_member<T: Json>(text: &[u8], error: &BodyError) -> Option<usize> {
    let BodyError::Member { member: name, .. } = error else { return None };
    let named = members(text, |member| (member.name == *name).then_some(member.at));
    let first = named.partition_point(|last| {
        let read =
            json::parse_file(text, |member| member.name != *name || member.at <= *last).and_then(T::read);
        read.err().as_ref() != Some(error)
    });
    named.get(first).copied()
}

fn text_of(value: &impl Json) -> String {
    String::from_utf8_lossy(&value.to_json()).into_owned()
}

fn has_replacement_char(value: &impl Json) -> bool {
    text_of(value).contains(char::REPLACEMENT_CHARACTER)
}

/// A byte of a text, with its line and column as editors count them.
#[derive(Clone, Copy)]
struct TextPosition {
    at: usize,
    line: usize,
    column: usize,
}

impl TextPosition {
    const START: Self = Self { at: 0, line: 1, column: 1 };

    fn advanced(self, text: &[u8], at: usize) -> Self {
        text[self.at..at.min(text.len())].iter().fold(Self { at, ..self }, |position, byte| match byte {
            b'\n' => Self { line: position.line + 1, column: 1, ..position },
            // UTF-8 continuation bytes.
            0x80..=0xBF => position,
            _ => Self { column: position.column + 1, ..position },
        })
    }
}

impl std::fmt::Display for TextPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

#[cfg(test)]
mod tests {
    use protocol::body::TopicConfig;

    use super::*;

    #[test]
    fn an_error_is_reported_with_its_line_and_column() {
        for (text, position) in [
            ("[\n{\"topicName\":\"ä\" ?}]", "line 2, column 18"),
            ("[{\"perm\":6},\n {\"perm\":\"x\"},\n {\"perm\":6}]", "line 2, column 3"),
            ("[\n", "line 2, column 1"),
        ] {
            let error = read::<Vec<TopicConfig>>(text.as_bytes()).unwrap_err();
            assert!(error.ends_with(position), "{text}: {error}");
        }
    }

    #[test]
    fn only_invalid_message_types_are_reported() {
        let text = "[{\"message.type\":\"FIFO\"},{\"-message.type\":\"\"},\n{\"+message.type\": \"fifo\"}]";
        let invalid = invalid_message_types(text.as_bytes());
        assert_eq!(invalid.len(), 1);
        assert!(invalid[0].starts_with("line 2, column 2: invalid message.type \"fifo\": "), "{invalid:?}");
    }

    #[test]
    fn comments_a_last_comma_and_a_byte_order_mark_are_read() {
        let text = "\u{feff}// it's a list\n[{/* a\n b */\"topicName\":\"a//b\\\"/*\", // last\n},] // end";
        assert!(is_list(text.as_bytes()) && !is_list(b"/**/ {}"));
        assert_eq!(read::<Vec<TopicConfig>>(text.as_bytes()).unwrap()[0].topic_name, "a//b\"/*");
        assert!(read::<Vec<TopicConfig>>(b"[/*\n*/ /* ]").unwrap_err().ends_with("line 2, column 4"));
    }

    #[test]
    fn utf16_is_read() {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = "\u{feff}[{\"topicName\":\"ä\"}]".encode_utf16().flat_map(bytes).collect();
            assert_eq!(read::<Vec<TopicConfig>>(&file).unwrap()[0].topic_name, "ä");
        }
    }

    #[test]
    fn only_a_value_that_is_read_must_be_utf_8() {
        let file = b"// \xc3\xfb\r\n[{\"remark\":\"\xc3\xfb\",\"topicName\":\"a\"}]";
        assert_eq!(read::<Vec<TopicConfig>>(file).unwrap()[0].topic_name, "a");
        let error = read::<Vec<TopicConfig>>(b"// \xe4\n[{\"topicName\":\"\xe4\"}]").unwrap_err();
        assert_eq!(error, "the value at line 2, column 3 is not UTF-8: save the file as UTF-8");
    }

    #[test]
    fn a_null_number_is_reported() {
        let count = |text: &str| null_numbers::<TopicConfig>(text.as_bytes()).len();
        assert_eq!(["{perm:null}", "{a:1, 'perm' :null}", "{myperm:null}"].map(count), [1, 1, 0]);
        let found = null_numbers::<TopicConfig>(b"[{\"attributes\":null,\n\"readQueueNums\" : null}]");
        assert_eq!(found, ["line 2, column 1: readQueueNums is null: write a number, or omit it to use 16"]);
    }
}
