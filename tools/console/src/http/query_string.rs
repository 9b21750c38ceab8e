//! Parses a URL query string such as `?topic=T&count=10`.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde_json::{Map, Value};

use crate::error::ConsoleError;

/// The decoded query parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueryString(BTreeMap<String, String>);

impl QueryString {
    /// Parses a query string, without its question mark.
    pub fn parse(query: &str) -> Self {
        let parts = query.split('&').filter(|part| !part.is_empty());
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            (percent_decode(name), percent_decode(value))
        };
        Self(parts.map(pair).collect())
    }

    /// All values, for the audit log.
    pub fn fields(&self) -> Map<String, Value> {
        self.0.iter().map(|(name, value)| (name.clone(), value.as_str().into())).collect()
    }

    /// A parameter; an empty one counts as absent.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    /// A required parameter.
    pub fn require(&self, name: &'static str) -> Result<&str, ConsoleError> {
        self.text(name).ok_or(ConsoleError::InvalidParameter { name })
    }

    /// An optional numeric parameter.
    pub fn number<T: FromStr>(&self, name: &'static str) -> Result<Option<T>, ConsoleError> {
        let parse = |text: &str| text.parse().map_err(|_| ConsoleError::InvalidParameter { name });
        self.text(name).map(parse).transpose()
    }
}

/// The text with its percent-encoding decoded. Bytes that are not UTF-8 are replaced.
fn percent_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let hex = bytes.get(at + 1..at + 3).and_then(|pair| std::str::from_utf8(pair).ok());
        match (bytes[at], hex.and_then(|hex| u8::from_str_radix(hex, 16).ok())) {
            (b'%', Some(byte)) => {
                out.push(byte);
                at += 2;
            }
            (b'+', _) => out.push(b' '),
            (byte, _) => out.push(byte),
        }
        at += 1;
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_survive_percent_encoding() {
        let query = QueryString::parse("topic=%25RETRY%25g+1&x=%C3%A4&broken=100%&empty=&n=12");
        assert_eq!(query.text("topic"), Some("%RETRY%g 1"));
        assert_eq!(query.text("x"), Some("ä"));
        assert_eq!(query.text("broken"), Some("100%"));
        assert_eq!(query.text("empty"), None);
        assert_eq!(query.number::<u32>("n").unwrap(), Some(12));
        assert!(query.number::<u32>("x").is_err());
        assert!(query.require("absent").is_err());
    }
}
