//! Finds separators in short strings, eight bytes at a time. Header fields are so short that calling `memchr` costs
//! more than the search.

const LOW_BITS: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// The index of the first byte that is one of `needles`.
#[inline]
pub(crate) fn find_any<const N: usize>(bytes: &[u8], needles: [u8; N]) -> Option<usize> {
    let mut remaining = bytes;
    while let Some((chunk, rest)) = remaining.split_first_chunk::<8>() {
        let word = u64::from_le_bytes(*chunk);
        let found =
            needles.iter().fold(0, |found, byte| found | zero_bytes(word ^ (LOW_BITS * u64::from(*byte))));
        if found != 0 {
            return Some(bytes.len() - remaining.len() + found.trailing_zeros() as usize / 8);
        }
        remaining = rest;
    }
    let at = remaining.iter().position(|byte| needles.contains(byte))?;
    Some(bytes.len() - remaining.len() + at)
}

/// Sets the high bit of every zero byte. Only the lowest set bit is exact; higher ones may be false positives.
fn zero_bytes(word: u64) -> u64 {
    word.wrapping_sub(LOW_BITS) & !word & HIGH_BITS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_agrees_with_a_bytewise_search(bytes in prop::collection::vec(0u8..5, 0..40)) {
            prop_assert_eq!(find_any(&bytes, [1, 2]), bytes.iter().position(|byte| matches!(byte, 1 | 2)));
            prop_assert_eq!(find_any(&bytes, [0]), bytes.iter().position(|byte| *byte == 0));
        }
    }
}
