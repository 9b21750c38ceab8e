//! Why an expression is refused, and why one cannot be evaluated for a message.

use thiserror::Error;

use crate::{DEPTH_MAX, TEXT_BYTES_MAX};

/// The text is not an expression. Positions count bytes from the start of the text.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SyntaxError {
    /// The text is longer than an expression may be.
    #[error("the expression has {bytes} bytes, at most {TEXT_BYTES_MAX} are allowed")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// Parentheses, signs, `NOT` or comparisons of comparisons are nested too deeply.
    #[error("the expression is nested more than {DEPTH_MAX} levels deep at byte {at}")]
    TooDeep {
        /// Where the limit was exceeded.
        at: usize,
    },
    /// No word, number, text or operator begins with this character.
    #[error("unexpected character {found:?} at byte {at}")]
    Character {
        /// Where it stands.
        at: usize,
        /// The character.
        found: char,
    },
    /// A text or a comment begins and does not end.
    #[error("unterminated {what} at byte {at}")]
    Unterminated {
        /// Where it begins.
        at: usize,
        /// "the text" or "the comment".
        what: &'static str,
    },
    /// Something else must stand here.
    #[error("expected {expected} at byte {at}")]
    Expected {
        /// Where it is missing.
        at: usize,
        /// What is missing.
        expected: &'static str,
    },
    /// An integer above 2⁶³−1, or a decimal that is zero, too small or too large for 64 bits.
    #[error("the number at byte {at} is out of range")]
    NumberOutOfRange {
        /// Where it stands.
        at: usize,
    },
    /// `AND`, `OR`, `NOT` and the whole expression want something that is true or false.
    #[error("a condition is needed, not a value, before byte {at}")]
    NotACondition {
        /// Where the value ends.
        at: usize,
    },
    /// These two cannot be compared in this way: `a > 'x'`, `a = NULL`, `TRUE = 1`.
    #[error("values that cannot be compared, before byte {at}")]
    NotComparable {
        /// Where the comparison ends.
        at: usize,
    },
    /// `BETWEEN 5 AND 1`.
    #[error("the lower limit of BETWEEN is above the upper one, before byte {at}")]
    BoundsReversed {
        /// Where the comparison ends.
        at: usize,
    },
    /// `IN` wants a property on its left side.
    #[error("IN needs a property on its left side, before byte {at}")]
    NotAProperty {
        /// Where the comparison ends.
        at: usize,
    },
}

/// The expression cannot be evaluated for one message, which then does not match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum EvaluationError {
    /// A property is compared with a number, or by order, and its value is no number of that kind.
    #[error("a property's value is not a number of the kind that it is compared with")]
    NotANumber,
    /// `TRUE = property`: RocketMQ fails here, while `property = TRUE` works.
    #[error("a condition on the left side is compared with a text on the right side")]
    ConditionAgainstText,
}
