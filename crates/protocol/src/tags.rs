//! Tags: Java's string hash, the tags code of a consume-queue unit, and subscription expressions such as `TagA || TagB`.

use crate::error::NameError;

/// In an error.
const SHOWN_CHARS_MAX: usize = 64;

/// Every tag.
pub const SUBSCRIBE_ALL: &str = "*";

/// `String.hashCode()`: over UTF-16 units, wrapping.
pub fn java_hash(text: &str) -> i32 {
    if text.is_ascii() {
        return text.bytes().fold(0i32, |hash, byte| hash.wrapping_mul(31).wrapping_add(i32::from(byte)));
    }
    text.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

/// What a consume-queue unit stores for the value of `TAGS`: the hash, sign-extended; 0 without tags.
pub fn tags_code(tags: &str) -> i64 {
    i64::from(java_hash(tags))
}

/// What a consumer subscribes to within one topic. A client may send a million tags, so each look-up is a binary search.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TagExpression {
    /// The tags in ascending order, each once; empty means all.
    pub tags: Vec<String>,
    /// Their hashes in ascending order, each once.
    pub codes: Vec<i32>,
}

impl TagExpression {
    /// Reads `*`, an empty text (both: everything) or tags separated by `||` with any space around.
    pub fn parse(expression: &str) -> Result<Self, NameError> {
        let trimmed = expression.trim();
        if trimmed.is_empty() || trimmed == SUBSCRIBE_ALL {
            return Ok(Self::default());
        }
        let mut tags: Vec<&str> =
            expression.split("||").map(str::trim).filter(|tag| !tag.is_empty()).collect();
        if tags.is_empty() {
            return Err(NameError::Subscription(expression.chars().take(SHOWN_CHARS_MAX).collect()));
        }
        tags.sort_unstable();
        tags.dedup();
        let mut codes: Vec<i32> = tags.iter().map(|tag| java_hash(tag)).collect();
        codes.sort_unstable();
        codes.dedup();
        Ok(Self { tags: tags.into_iter().map(str::to_owned).collect(), codes })
    }

    /// Whether it matches every tag.
    pub fn is_all(&self) -> bool {
        self.codes.is_empty()
    }

    /// Whether a consume queue unit with this tags code matches. The client compares the tag itself again.
    pub fn matches_code(&self, tags_code: i64) -> bool {
        self.is_all() || i32::try_from(tags_code).is_ok_and(|code| self.codes.binary_search(&code).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_javas() {
        assert_eq!(java_hash("TagA"), 2_598_919);
        assert_eq!(java_hash("TagB"), 2_598_920);
        assert_eq!(java_hash(""), 0);
        assert_eq!(java_hash("polygenelubricants"), i32::MIN);
        assert_eq!(java_hash("标签"), 857_175);
        assert!(tags_code("polygenelubricants") < 0);
    }

    #[test]
    fn an_expression_is_trimmed_around_its_bars() {
        let parsed = TagExpression::parse(" TagA||TagB  ||  TagA ").unwrap();
        assert_eq!(parsed.tags, ["TagA", "TagB"]);
        assert_eq!(parsed.codes, [2_598_919, 2_598_920]);
        assert!(parsed.matches_code(2_598_920) && !parsed.matches_code(0));
    }

    #[test]
    fn star_and_nothing_are_everything() {
        for text in ["*", "", " * "] {
            assert!(TagExpression::parse(text).unwrap().is_all());
        }
        assert!(TagExpression::parse("||").is_err());
    }
}
