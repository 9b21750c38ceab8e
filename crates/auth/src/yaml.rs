//! Parses the YAML subset of account files into a tree with line numbers: one document, no aliases, limited nesting.
//!
//! Invariant: scalars stay text, so the password `012345678` keeps its zero. Errors never quote a value.

use std::collections::BTreeSet;

use encoding_rs::UTF_8;
use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput};

use crate::error::AuthError;

/// Longer files are refused.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// The maximum nesting depth; account files have three levels.
const DEPTH_MAX: usize = 8;
/// The parser rejects control characters, which occur in passwords and in comments in other encodings. Adding this
/// offset maps them to a private-use plane during parsing.
const MASK_OFFSET: u32 = 0xF_0000;

/// A value and its line number: that of its key, if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct YamlNode {
    pub(crate) line: usize,
    pub(crate) value: YamlValue,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum YamlValue {
    Null,
    Text(String),
    /// A scalar that is not UTF-8. It is an error only when read.
    Undecodable,
    List(Vec<YamlNode>),
    Map(Vec<(String, YamlNode)>),
}

impl YamlNode {
    /// Parses a whole file; an empty one is `Null`. Comments may be in any encoding.
    pub(crate) fn parse(file: &[u8]) -> Result<Self, AuthError> {
        let (text, _, has_undecodable) = UTF_8.decode(file);
        if text.len() > TEXT_BYTES_MAX {
            return Err(error_at(
                1,
                format!("the file has {} bytes; the limit is {TEXT_BYTES_MAX}", text.len()),
            ));
        }
        // The parser would take this character for the end of the file.
        if let Some(at) = text.lines().position(|line| line.contains('\0')) {
            return Err(error_at(at + 1, "this line has a NUL character: save the file as UTF-8"));
        }
        let text = String::from_iter(text.chars().map(masked));
        let mut reader = YamlReader { parser: Parser::new_from_str(&text), line: 1, has_undecodable };
        let mut document = Self { line: 1, value: YamlValue::Null };
        loop {
            let node = match reader.next()? {
                Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. } => {
                    continue;
                }
                Event::StreamEnd { .. } => return Ok(document),
                event => reader.node(event, 0)?,
            };
            if document.value == YamlValue::Null {
                document = node;
            } else if node.value != YamlValue::Null {
                return Err(
                    node.error("a second YAML document starts here: merge it into the first, or remove it")
                );
            }
        }
    }

    pub(crate) fn error(&self, reason: impl Into<String>) -> AuthError {
        error_at(self.line, reason)
    }

    /// The entries of a mapping; empty for `Null`.
    pub(crate) fn members(&self) -> Result<&[(String, Self)], AuthError> {
        match &self.value {
            YamlValue::Null => Ok(&[]),
            YamlValue::Map(members) => Ok(members),
            _ => Err(self.error("expected a mapping (key: value)")),
        }
    }

    /// The elements of a list; empty for `Null`.
    pub(crate) fn elements(&self) -> Result<&[Self], AuthError> {
        match &self.value {
            YamlValue::Null => Ok(&[]),
            YamlValue::List(elements) => Ok(elements),
            _ => Err(self.error("expected a list")),
        }
    }

    /// The text of a scalar; `None` for `Null`.
    pub(crate) fn text(&self) -> Result<Option<&str>, AuthError> {
        match &self.value {
            YamlValue::Null => Ok(None),
            YamlValue::Text(text) => Ok(Some(text)),
            YamlValue::Undecodable => Err(self.error("this value is not UTF-8: save the file as UTF-8")),
            _ => Err(self.error("expected a string")),
        }
    }
}

fn error_at(line: usize, reason: impl Into<String>) -> AuthError {
    AuthError::File { line, reason: reason.into() }
}

fn is_unprintable(character: char) -> bool {
    (character.is_control() && !"\t\n\r".contains(character)) || matches!(character, '\u{fffe}' | '\u{ffff}')
}

fn masked(character: char) -> char {
    char::from_u32(u32::from(character) + MASK_OFFSET)
        .filter(|_| is_unprintable(character))
        .unwrap_or(character)
}

fn unmasked(character: char) -> char {
    let original = u32::from(character).checked_sub(MASK_OFFSET).and_then(char::from_u32);
    original.filter(|original| is_unprintable(*original)).unwrap_or(character)
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    line: usize,
    has_undecodable: bool,
}

impl<'a> YamlReader<'a> {
    fn next(&mut self) -> Result<Event<'a>, AuthError> {
        match self.parser.next_event() {
            Some(Ok((event, Span { start, .. }))) => {
                self.line = start.line();
                Ok(event)
            }
            Some(Err(error)) => Err(error_at(error.marker().line(), error.info())),
            None => Err(error_at(self.line, "unexpected end of file")),
        }
    }

    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<YamlNode, AuthError> {
        let line = self.line;
        if depth > DEPTH_MAX {
            return Err(error_at(line, format!("the value is nested more than {DEPTH_MAX} levels deep")));
        }
        let value = match event {
            Event::Scalar { value: text, style: ScalarStyle::Plain { .. }, .. }
                if ["", "~", "null"].contains(&&*text) =>
            {
                YamlValue::Null
            }
            Event::Scalar { value: text, .. }
                if self.has_undecodable && text.contains(char::REPLACEMENT_CHARACTER) =>
            {
                YamlValue::Undecodable
            }
            Event::Scalar { value: text, .. } => YamlValue::Text(text.chars().map(unmasked).collect()),
            Event::SequenceStart { .. } => {
                let mut elements = Vec::new();
                loop {
                    match self.next()? {
                        Event::SequenceEnd { .. } => break YamlValue::List(elements),
                        event => elements.push(self.node(event, depth + 1)?),
                    }
                }
            }
            Event::MappingStart { .. } => {
                let (mut members, mut names) = (Vec::new(), BTreeSet::new());
                loop {
                    let name = match self.next()? {
                        Event::MappingEnd { .. } => break YamlValue::Map(members),
                        Event::Scalar { value: name, .. } => String::from_iter(name.chars().map(unmasked)),
                        _ => return Err(error_at(self.line, "expected a key")),
                    };
                    if !names.insert(name.clone()) {
                        return Err(error_at(self.line, format!("duplicate key {name}")));
                    }
                    let line = self.line;
                    let event = self.next()?;
                    members.push((name, YamlNode { line, ..self.node(event, depth + 1)? }));
                }
            }
            _ => return Err(error_at(line, "YAML anchors and aliases are not supported")),
        };
        Ok(YamlNode { line, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_text_is_reported_with_its_line() {
        for (text, line) in [
            ("a: 1\nb: [1, 2\nc: 3\n", 3),
            ("a: 1\na: 2\n", 2),
            ("a: &x 1\nb: *x\n", 2),
            ("a:\n  - 1\n b: 2\n", 3),
            ("a: 1\n#\0 \0\nb: 2\n", 2),
            ("[[[[[[[[[[[1]]]]]]]]]]]", 1),
            ("a: 1\n---\nb: 2\n", 3),
        ] {
            let Err(AuthError::File { line: actual, .. }) = YamlNode::parse(text.as_bytes()) else {
                panic!("{text}")
            };
            assert_eq!(actual, line, "{text}");
        }
    }

    #[test]
    fn a_value_is_the_text_that_was_written_or_an_error() {
        let node = YamlNode::parse(b"# \xc3\xfb\r\na: 012345678 # \xe4\r\nb: p\xe4ss\r\n").unwrap();
        let members = node.members().unwrap();
        assert_eq!(members[0].1.text().unwrap(), Some("012345678"));
        let error = members[1].1.text().unwrap_err().to_string();
        assert!(error.contains("line 3: this value is not UTF-8"), "{error}");
        assert_eq!(YamlNode::parse("\u{fffd}".as_bytes()).unwrap().text().unwrap(), Some("\u{fffd}"));
    }

    #[test]
    fn comments_and_values_may_have_control_characters() {
        let node = YamlNode::parse(b"# \x1b \xc2\x90\na: p\x01\x7f\n").unwrap();
        assert_eq!(node.members().unwrap()[0].1.text().unwrap(), Some("p\x01\x7f"));
    }

    #[test]
    fn missing_values_are_null() {
        assert_eq!(YamlNode::parse(b"# only a comment\n").unwrap().members().unwrap(), []);
        let node = YamlNode::parse(b"---\n---\na:\nb: ''\nc: ~\n---\n# the end\n").unwrap();
        let texts: Vec<_> = node.members().unwrap().iter().map(|(_, node)| node.text().unwrap()).collect();
        assert_eq!(texts, [None, Some(""), None]);
    }
}
