//! A lenient JSON parser for fastjson's dialect: unquoted keys, numbers and objects as keys, single quotes, trailing
//! commas, `NaN`, and numbers with a type suffix. It never panics, and limits depth and value count.

use super::reference;
use super::value::Value;
use crate::error::BodyError;

/// Deeper nesting is refused. The deepest body of RocketMQ has six levels.
pub const DEPTH_MAX: usize = 32;
/// More values are refused: a registration of 100,000 topics has about two million.
pub const VALUES_MAX: usize = 3_000_000;

/// How many objects are allowed regardless of input size. A three-byte object can expand to a 400-byte struct.
const SMALL_OBJECTS_MAX: usize = 1000;
/// The input bytes required for each object beyond [`SMALL_OBJECTS_MAX`]. The smallest object that clients send has
/// fourteen.
const OBJECT_BYTES_MIN: usize = 10;

/// Parses a document of exactly one value. Invalid UTF-8 is replaced.
pub fn parse(text: &[u8]) -> Result<Value, BodyError> {
    JsonParser::new(text, None).parse_document()
}

/// Like [`parse`], but allows comments. A named member is dropped if `member_filter` returns false.
pub fn parse_file(
    text: &[u8],
    mut member_filter: impl FnMut(ObjectMember<'_>) -> bool,
) -> Result<Value, BodyError> {
    JsonParser::new(text, Some(&mut member_filter)).parse_document()
}

/// A member of an object in a file.
#[derive(Debug, Clone, Copy)]
pub struct ObjectMember<'a> {
    /// The member's name.
    pub name: &'a str,
    /// The member's value.
    pub value: &'a Value,
    /// The member's byte offset in the file.
    pub at: usize,
}

type MemberFilter<'a> = &'a mut dyn FnMut(ObjectMember<'_>) -> bool;

struct JsonParser<'a> {
    text: &'a [u8],
    /// `Some` only for a file, which also enables comments.
    member_filter: Option<MemberFilter<'a>>,
    at: usize,
    depth: usize,
    values: usize,
    objects: usize,
    has_reference: bool,
}

impl<'a> JsonParser<'a> {
    fn new(text: &'a [u8], member_filter: Option<MemberFilter<'a>>) -> Self {
        Self { text, member_filter, at: 0, depth: 0, values: 0, objects: 0, has_reference: false }
    }

    fn parse_document(mut self) -> Result<Value, BodyError> {
        let value = self.value()?;
        self.skip_whitespace();
        if self.at != self.text.len() {
            return Err(self.error());
        }
        if self.has_reference { reference::resolve(value) } else { Ok(value) }
    }

    fn value(&mut self) -> Result<Value, BodyError> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(BodyError::TooLarge { max: VALUES_MAX });
        }
        match self.peek()? {
            b'{' => self.nested(Self::object),
            b'[' => self.nested(Self::array),
            quote @ (b'"' | b'\'') => self.string(quote).map(Value::String),
            _ => self.bare_value(),
        }
    }

    fn nested(&mut self, read: fn(&mut Self) -> Result<Value, BodyError>) -> Result<Value, BodyError> {
        if self.depth == DEPTH_MAX {
            return Err(BodyError::TooDeep { max: DEPTH_MAX });
        }
        self.depth += 1;
        self.at += 1;
        let value = read(self)?;
        self.depth -= 1;
        Ok(value)
    }

    fn array(&mut self) -> Result<Value, BodyError> {
        let mut items = Vec::new();
        loop {
            match self.peek()? {
                b']' => {
                    self.at += 1;
                    return Ok(Value::Array(items));
                }
                b',' => self.at += 1,
                _ => {
                    items.push(self.value()?);
                    if !matches!(self.peek()?, b',' | b']') {
                        return Err(self.error());
                    }
                }
            }
        }
    }

    fn object(&mut self) -> Result<Value, BodyError> {
        self.objects += 1;
        let objects_max = SMALL_OBJECTS_MAX + self.text.len() / OBJECT_BYTES_MIN;
        if self.objects > objects_max {
            return Err(BodyError::TooLarge { max: objects_max });
        }
        let mut members = Vec::new();
        loop {
            match self.peek()? {
                b'}' => {
                    self.at += 1;
                    return Ok(Value::Object(members));
                }
                b',' => self.at += 1,
                _ => {
                    let at = self.at;
                    let key = self.key()?;
                    if self.peek()? != b':' {
                        return Err(self.error());
                    }
                    self.at += 1;
                    self.has_reference |= key.as_str() == Some("$ref");
                    let value = self.value()?;
                    let visit = self.member_filter.as_mut().zip(key.as_str());
                    if visit.is_none_or(|(member_filter, name)| {
                        member_filter(ObjectMember { name, value: &value, at })
                    }) {
                        members.push((key, value));
                    }
                    if !matches!(self.peek()?, b',' | b'}') {
                        return Err(self.error());
                    }
                }
            }
        }
    }

    fn key(&mut self) -> Result<Value, BodyError> {
        match self.peek()? {
            b'{' | b'[' | b'"' | b'\'' => self.value(),
            _ => {
                let word = self.word();
                match crate::decimal::parse_i64(word) {
                    Some(number) => Ok(Value::Integer(number)),
                    None if word.is_empty() => Err(self.error()),
                    None => Ok(Value::String(String::from_utf8_lossy(word).into_owned())),
                }
            }
        }
    }

    fn bare_value(&mut self) -> Result<Value, BodyError> {
        let error = self.error();
        let word = self.word();
        match word {
            b"null" | b"NaN" | b"undefined" => return Ok(Value::Null),
            b"true" => return Ok(Value::Bool(true)),
            b"false" => return Ok(Value::Bool(false)),
            _ => {}
        }
        let number = match word {
            [digits @ .., b'L' | b'S' | b'B' | b'F' | b'D'] => digits,
            _ => word,
        };
        if let Some(integer) = crate::decimal::parse_i64(number) {
            return Ok(Value::Integer(integer));
        }
        let starts_as_number = matches!(number.first(), Some(b'-' | b'+' | b'.' | b'0'..=b'9'));
        let float = std::str::from_utf8(number)
            .ok()
            .filter(|_| starts_as_number)
            .and_then(|text| text.parse::<f64>().ok());
        float.filter(|value| value.is_finite()).map(Value::Float).ok_or(error)
    }

    /// The characters of a number, a name or a literal.
    fn word(&mut self) -> &[u8] {
        let start = self.at;
        while let Some(byte) = self.text.get(self.at) {
            let belongs = byte.is_ascii_alphanumeric()
                || matches!(byte, b'-' | b'+' | b'.' | b'_' | b'$' | b'@')
                || *byte >= 0x80;
            if !belongs {
                break;
            }
            self.at += 1;
        }
        &self.text[start..self.at]
    }

    fn string(&mut self, quote: u8) -> Result<String, BodyError> {
        self.at += 1;
        let start = self.at;
        let plain = self.text[start..]
            .iter()
            .position(|byte| *byte == quote || *byte == b'\\')
            .ok_or_else(|| self.error())?;
        self.at += plain;
        let mut bytes = self.text[start..self.at].to_vec();
        loop {
            let byte = *self.text.get(self.at).ok_or_else(|| self.error())?;
            self.at += 1;
            if byte == quote {
                break;
            } else if byte == b'\\' {
                let character = self.escape()?;
                bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                bytes.push(byte);
            }
        }
        Ok(String::from_utf8(bytes)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    /// Starts after the backslash.
    fn escape(&mut self) -> Result<char, BodyError> {
        let byte = *self.text.get(self.at).ok_or_else(|| self.error())?;
        self.at += 1;
        Ok(match byte {
            b'"' | b'\'' | b'\\' | b'/' => byte as char,
            b'b' => '\u{8}',
            b'f' | b'F' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'v' => '\u{b}',
            b'0'..=b'7' => (byte - b'0') as char,
            b'x' => self.hex(2).and_then(char::from_u32).ok_or_else(|| self.error())?,
            b'u' => {
                let unit = self.hex(4).ok_or_else(|| self.error())?;
                self.character(unit)
            }
            _ => return Err(self.error()),
        })
    }

    /// Decodes a UTF-16 unit or surrogate pair. A lone surrogate is replaced.
    fn character(&mut self, unit: u32) -> char {
        if (0xD800..0xDC00).contains(&unit) && self.text.get(self.at..self.at + 2) == Some(b"\\u") {
            let back = self.at;
            self.at += 2;
            match self.hex(4) {
                Some(low) if (0xDC00..0xE000).contains(&low) => {
                    let pair = 0x10000 + ((unit - 0xD800) << 10) + (low - 0xDC00);
                    return char::from_u32(pair).unwrap_or(char::REPLACEMENT_CHARACTER);
                }
                _ => self.at = back,
            }
        }
        char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER)
    }

    fn hex(&mut self, len: usize) -> Option<u32> {
        let digits = self.text.get(self.at..self.at + len)?;
        let value =
            digits.iter().try_fold(0, |value, digit| Some(value << 4 | (*digit as char).to_digit(16)?))?;
        self.at += len;
        Some(value)
    }

    fn peek(&mut self) -> Result<u8, BodyError> {
        self.skip_whitespace();
        self.text.get(self.at).copied().ok_or_else(|| self.error())
    }

    /// An unterminated comment is not skipped, so the error points to its start.
    fn skip_whitespace(&mut self) {
        loop {
            self.at += match &self.text[self.at..] {
                [b' ' | b'\n' | b'\r' | b'\t' | 0x0B | 0x0C, ..] => 1,
                [b'/', b'/', rest @ ..] if self.member_filter.is_some() => {
                    2 + rest.iter().take_while(|byte| !b"\r\n".contains(byte)).count()
                }
                [b'/', b'*', rest @ ..] if self.member_filter.is_some() => {
                    let Some(end) = rest.windows(2).position(|pair| pair == b"*/") else { return };
                    end + 4
                }
                _ => return,
            };
        }
    }

    fn error(&self) -> BodyError {
        BodyError::Syntax { at: self.at }
    }
}
