//! Random text from the operating system's generator, for passwords, session tokens and ids.

use std::io;

use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom, SystemRandom};

/// Returns `BYTES` cryptographically secure random bytes as lowercase hex digits.
pub fn random_hex<const BYTES: usize>() -> io::Result<String> {
    let mut bytes = [0; BYTES];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the operating system's random number generator failed"))?;
    Ok(HEXLOWER.encode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_is_new_and_has_two_digits_for_a_byte() {
        let text = random_hex::<16>().unwrap();
        assert_eq!(HEXLOWER.decode(text.as_bytes()).unwrap().len(), 16);
        assert_ne!(text, random_hex::<16>().unwrap());
    }
}
