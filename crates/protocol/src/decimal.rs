//! Reads integers that are written as decimal text.

/// Reads a decimal integer with an optional sign; `None` when there is anything else, or when it does not fit.
pub(crate) fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    if digits.is_empty() {
        return None;
    }
    let mut value = 0i64;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // Accumulate as a negative number, because that range is one larger.
        value = value.checked_mul(10)?.checked_sub(i64::from(digit))?;
    }
    if negative { Some(value) } else { value.checked_neg() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_integer_is_read_as_it_is_written() {
        for value in [0, 1, -1, 9, 10, 99, -100, 1_700_000_000_000, i64::MAX, i64::MIN, i64::MIN + 1] {
            assert_eq!(parse_i64(value.to_string().as_bytes()), Some(value));
        }
    }

    #[test]
    fn a_non_integer_is_none() {
        for text in ["", "-", "+", "1.0", " 1", "9223372036854775808", "-9223372036854775809", "abc", "0x1"] {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_i64(b"+7"), Some(7));
        assert_eq!(parse_i64(b"007"), Some(7));
    }
}
