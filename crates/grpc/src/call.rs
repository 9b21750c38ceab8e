//! The context of one call: its method and headers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::budget::{MemoryAccount, MemoryReservation};
use crate::compression::Encoding;

/// Whether the other end of the connection has read a whole response.
#[derive(Debug, Clone, Default)]
pub struct ReadReceipt(Arc<AtomicBool>);

impl ReadReceipt {
    /// True from about one round trip after the response's end. It stays false if the connection breaks before that.
    pub fn is_read(&self) -> bool {
        self.0.load(Relaxed)
    }

    pub(crate) fn mark_read(&self) {
        self.0.store(true, Relaxed);
    }

    /// Whether the service still holds a clone, and so may check the receipt.
    pub(crate) fn is_held_by_service(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// The headers that a [`CallContext`] retains. Source of all but the last: RocketMQ 5.5.0 `GrpcConstants`.
const RETAINED_HEADERS: [&str; 7] = [
    "x-mq-client-id",
    "x-mq-language",
    "x-mq-client-version",
    "x-mq-date-time",
    "authorization",
    "grpc-timeout",
    "x-client-connection",
];

/// The index in [`RETAINED_HEADERS`] of a header whose value is printable ASCII.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetainedHeader(u8);

impl RetainedHeader {
    /// The method name, which is stored like a header.
    pub(crate) const METHOD: Self = Self(RETAINED_HEADERS.len() as u8);

    pub(crate) fn from_field(name: &[u8], value: &[u8]) -> Option<Self> {
        let index = RETAINED_HEADERS.iter().position(|retained| retained.as_bytes() == name)?;
        (!has_any(value, |byte| !matches!(byte, b' '..=b'~' | b'\t'))).then_some(Self(index as u8))
    }
}

/// The headers of a call that the server uses.
#[derive(Debug, Clone, Default)]
pub struct CallContext {
    /// The header values, concatenated.
    values: Vec<u8>,
    /// The range in `values` of each of [`RETAINED_HEADERS`], then of the method.
    ranges: [(u16, u16); RETAINED_HEADERS.len() + 1],
    pub(crate) encoding: Encoding,
    /// The memory account of the call's connection.
    pub(crate) account: Option<Arc<MemoryAccount>>,
    pub(crate) read_receipt: Option<ReadReceipt>,
    pub(crate) is_from_nginx: bool,
}

impl CallContext {
    pub(crate) fn add(&mut self, RetainedHeader(index): RetainedHeader, value: &[u8]) {
        let start = self.values.len();
        // Values are shorter than 64 KiB, because all headers together are.
        let (Ok(from), Ok(to)) = (u16::try_from(start), u16::try_from(start + value.len())) else { return };
        if start == 0 {
            self.values = Vec::with_capacity(128);
        }
        self.values.extend_from_slice(value);
        self.ranges[usize::from(index)] = (from, to);
    }

    /// The value of a header; `None` if it is missing, empty, or not text.
    fn header(&self, index: usize) -> Option<&str> {
        let (from, to) = self.ranges[index];
        let value = self.values.get(usize::from(from)..usize::from(to)).filter(|value| !value.is_empty())?;
        std::str::from_utf8(value).ok()
    }

    /// The memory that the headers take.
    pub fn bytes(&self) -> usize {
        self.values.capacity()
    }

    /// An empty reservation on the call's connection, for memory that the service retains.
    pub fn new_reservation(&self) -> MemoryReservation {
        self.account.as_ref().map(MemoryReservation::new).unwrap_or_default()
    }

    /// For ReceiveMessage: tells whether the peer has read the response. Tracked only if the receipt is held past the
    /// response's end. `None` [behind nginx](Self::is_from_nginx).
    pub fn read_receipt(&self) -> Option<ReadReceipt> {
        self.read_receipt.clone()
    }

    /// Whether the call came through nginx, which acknowledges a PING itself during a call, and closes the connection
    /// on a PING between calls.
    pub fn is_from_nginx(&self) -> bool {
        self.is_from_nginx
    }

    /// The name of the method, if it is one of `MessagingService`.
    pub fn method(&self) -> Option<&str> {
        self.header(RETAINED_HEADERS.len())
    }

    /// The client's id. The Go client omits it in some heartbeats.
    pub fn client_id(&self) -> Option<&str> {
        self.header(0)
    }

    /// The language of the client's library, as the client spells it.
    pub fn language(&self) -> Option<&str> {
        self.header(1)
    }

    /// The version of the client's library.
    pub fn client_version(&self) -> Option<&str> {
        self.header(2)
    }

    /// The time that the client signed. Most clients send their local time, so it is usable only as opaque text.
    pub fn date_time(&self) -> Option<&str> {
        self.header(3)
    }

    /// The user and the signature.
    pub fn authorization(&self) -> Option<&str> {
        self.header(4)
    }

    /// Whether another call has the same client id, user, signature and signed time.
    pub fn has_same_credentials(&self, other: &Self) -> bool {
        self.authorization() == other.authorization()
            && self.date_time() == other.date_time()
            && self.client_id() == other.client_id()
    }

    /// The call's `grpc-timeout`.
    pub fn timeout(&self) -> Option<Duration> {
        parse_timeout(self.header(5)?)
    }

    /// `x-client-connection`: the id that a proxy has given to the client's connection.
    pub fn client_connection(&self) -> Option<&str> {
        self.header(6)
    }
}

/// Whether any byte matches. Does not short-circuit, so that it vectorizes.
pub(crate) fn has_any(bytes: &[u8], predicate: impl Fn(u8) -> bool) -> bool {
    bytes.iter().fold(false, |found, byte| found | predicate(*byte))
}

/// Reads `grpc-timeout`: at most eight digits and a unit. Source: gRPC, "gRPC over HTTP2".
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let count = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_digits_and_a_unit() {
        let read = |text| parse_timeout(text).map(|timeout| timeout.as_nanos());
        assert_eq!((read("23S"), read("2999m")), (Some(23_000_000_000), Some(2_999_000_000)));
        assert_eq!((read("1H"), read("5u")), (Some(3_600_000_000_000), Some(5_000)));
        assert_eq!((read("99999999H").is_some(), read("123456789S")), (true, None));
        for invalid in ["", "S", "1", "-1S", "1x", "1 S", "é", "1é"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
