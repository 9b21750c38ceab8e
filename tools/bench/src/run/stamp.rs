//! Encodes the run and the scheduled send time in a message's unique key.
//!
//! A consumer computes the end-to-end latency from it. The key takes no space in the body, and survives batches,
//! transactions, delays and retries.

use data_encoding::HEXUPPER;

/// Digits of a key. Java's clients write as many.
pub(crate) const KEY_DIGITS: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageStamp {
    /// The random id of the run.
    pub(crate) run: u32,
    /// The producer within the run.
    pub(crate) producer: u16,
    /// When the message was due, in microseconds of the run's clock; 48 bits are nine years.
    pub(crate) due: u64,
    /// Distinguishes messages with the same due time.
    pub(crate) sequence: u32,
}

impl MessageStamp {
    /// The key's digits.
    pub(crate) fn digits(&self) -> [u8; KEY_DIGITS] {
        let bits = u128::from(self.run) << 96
            | u128::from(self.producer) << 80
            | u128::from(self.due & 0xFFFF_FFFF_FFFF) << 32
            | u128::from(self.sequence);
        let mut digits = [0; KEY_DIGITS];
        HEXUPPER.encode_mut(&bits.to_be_bytes(), &mut digits);
        digits
    }

    /// Parses a key; `None` if it is not 32 hex digits.
    pub(crate) fn read(key: &str) -> Option<Self> {
        let bits = u128::from_str_radix(key, 16).ok().filter(|_| key.len() == KEY_DIGITS)?;
        Some(Self {
            run: (bits >> 96) as u32,
            producer: (bits >> 80) as u16,
            due: (bits >> 32) as u64 & 0xFFFF_FFFF_FFFF,
            sequence: bits as u32,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_everything_that_went_into_it() {
        let stamp = MessageStamp { run: 0xFFFF_0001, producer: 513, due: 86_400_000_000, sequence: u32::MAX };
        let digits = stamp.digits();
        let key = std::str::from_utf8(&digits).unwrap();
        assert_eq!(key, "FFFF00010201".to_owned() + "00141DD76000" + "FFFFFFFF");
        assert_eq!(MessageStamp::read(key), Some(stamp));
        assert_eq!((MessageStamp::read("7F"), MessageStamp::read(&"x".repeat(KEY_DIGITS))), (None, None));
    }
}
