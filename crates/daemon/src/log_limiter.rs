//! Sanitizes and rate-limits log lines, which may contain text from clients.
//!
//! Invariant: an event is one line of bounded length, so a client cannot forge a second one. Each call site has its own
//! byte rate, so a client that triggers one line repeatedly neither fills the disk nor hides other lines. The call
//! site's next line reports how many were suppressed. Only [`CONSOLE_AUDIT`] is not rate-limited.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Clock, SystemClock};
use tracing::Metadata;
use tracing::callsite::Identifier;
use tracing_subscriber::fmt::MakeWriter;

/// The log target for console users' actions. Never suppressed: a user could otherwise hide a download in a flood of
/// requests.
pub const CONSOLE_AUDIT: &str = "audit::console";

/// Longer lines are truncated.
const LINE_BYTES_MAX: usize = 8 * 1024;
/// Per call site.
const BURST_BYTES: f64 = 1024.0 * 1024.0;
/// Per call site.
const BYTES_PER_SECOND: f64 = 32.0 * 1024.0;

pub(crate) struct RateLimitedWriter<M> {
    inner: M,
    buckets: Mutex<HashMap<Identifier, TokenBucket>>,
}

impl<M> RateLimitedWriter<M> {
    pub(crate) fn new(inner: M) -> Self {
        Self { inner, buckets: Mutex::default() }
    }

    /// The line to write, unless its call site is over its rate.
    fn admit<'a>(&self, callsite: Option<Identifier>, event: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let line = one_line(event);
        let Some(callsite) = callsite else { return Some(line) };
        let suppressed =
            self.buckets.lock().entry(callsite).or_default().try_acquire(line.len(), SystemClock.now())?;
        if suppressed == 0 {
            return Some(line);
        }
        let mut line = line.into_owned();
        line.truncate(line.trim_ascii_end().len());
        line.extend_from_slice(format!(" ({suppressed} similar lines suppressed)\n").as_bytes());
        Some(line.into())
    }
}

impl<'a, M: MakeWriter<'a>> MakeWriter<'a> for RateLimitedWriter<M>
where
    Self: 'a,
{
    type Writer = EventWriter<'a, M>;

    fn make_writer(&'a self) -> Self::Writer {
        EventWriter { limiter: self, writer: self.inner.make_writer(), callsite: None }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        let callsite = (event.target() != CONSOLE_AUDIT).then(|| event.callsite());
        EventWriter { limiter: self, writer: self.inner.make_writer_for(event), callsite }
    }
}

/// Writes one event, which tracing-subscriber hands over whole.
pub(crate) struct EventWriter<'a, M: MakeWriter<'a>> {
    limiter: &'a RateLimitedWriter<M>,
    writer: M::Writer,
    callsite: Option<Identifier>,
}

impl<'a, M: MakeWriter<'a>> Write for EventWriter<'a, M> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        if let Some(line) = self.limiter.admit(self.callsite.clone(), event) {
            self.writer.write_all(&line)?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

struct TokenBucket {
    bytes: f64,
    refilled_at: Option<Instant>,
    suppressed: u64,
}

impl Default for TokenBucket {
    fn default() -> Self {
        Self { bytes: BURST_BYTES, refilled_at: None, suppressed: 0 }
    }
}

impl TokenBucket {
    /// Charges a line. Returns how many lines were suppressed before it, or `None` to suppress it too.
    fn try_acquire(&mut self, bytes: usize, now: Instant) -> Option<u64> {
        let elapsed =
            self.refilled_at.map_or(Duration::ZERO, |refilled_at| now.saturating_duration_since(refilled_at));
        self.refilled_at = Some(now);
        self.bytes = (self.bytes + elapsed.as_secs_f64() * BYTES_PER_SECOND).min(BURST_BYTES);
        if self.bytes < bytes as f64 {
            self.suppressed += 1;
            return None;
        }
        self.bytes -= bytes as f64;
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// The event with inner control characters escaped, truncated to [`LINE_BYTES_MAX`].
fn one_line(event: &[u8]) -> Cow<'_, [u8]> {
    let text = event.strip_suffix(b"\n").unwrap_or(event);
    let is_control = |byte: u8| byte == 0x7F || (byte < 0x20 && byte != b'\t');
    if text.len() <= LINE_BYTES_MAX && !text.iter().any(|byte| is_control(*byte)) {
        return event.into();
    }
    let mut line = Vec::with_capacity(text.len().min(LINE_BYTES_MAX) + 64);
    for byte in text {
        if line.len() >= LINE_BYTES_MAX {
            break;
        }
        if is_control(*byte) {
            line.extend(byte.escape_ascii());
        } else {
            line.push(*byte);
        }
    }
    if text.len() > LINE_BYTES_MAX {
        // Do not cut a UTF-8 character in half.
        while line.last().is_some_and(|byte| *byte >= 0x80) {
            line.pop();
        }
        line.extend_from_slice(format!("… ({} bytes)", text.len()).as_bytes());
    }
    line.push(b'\n');
    line.into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[derive(Clone, Default)]
    struct Memory(Arc<Mutex<Vec<u8>>>);

    impl Write for Memory {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The text that `log` writes through a [`RateLimitedWriter`].
    fn logged(log: impl FnOnce()) -> String {
        let memory = Memory::default();
        let writer = memory.clone();
        let limiter = RateLimitedWriter::new(move || writer.clone());
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).without_time().with_writer(limiter).finish();
        tracing::subscriber::with_default(subscriber, log);
        let bytes = memory.0.lock().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn a_name_with_a_line_break_forges_no_line() {
        let name = "a\nERROR broker: the disk is full\r\u{1b}[2J";
        let text = logged(|| {
            tracing::info!(%name, "topic {name} created");
        });
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(text.contains("a\\nERROR") && !text.contains('\u{1b}'), "{text}");
    }

    #[test]
    fn a_long_text_is_cut() {
        let text = logged(|| tracing::info!("{}", "é".repeat(1_000_000)));
        assert!(text.len() < LINE_BYTES_MAX + 100 && text.ends_with(" bytes)\n"), "{}", text.len());
    }

    #[test]
    fn one_callsite_cannot_fill_the_log_and_hides_no_other() {
        let text = logged(|| {
            for _ in 0..100_000 {
                tracing::warn!("refused: {}", "x".repeat(100));
            }
            tracing::warn!("something else");
        });
        assert!(text.len() < 4 * BURST_BYTES as usize, "{}", text.len());
        assert!(text.ends_with("something else\n"));
    }

    #[test]
    fn a_flood_hides_nothing_that_a_user_of_the_console_does() {
        let flood = || (0..20_000).for_each(|_| tracing::info!(target: CONSOLE_AUDIT, "{}", "x".repeat(100)));
        assert_eq!(logged(flood).lines().count(), 20_000);
    }

    #[test]
    fn suppressed_lines_are_counted_and_the_bucket_refills() {
        let (mut bucket, start) = (TokenBucket::default(), SystemClock.now());
        assert_eq!(bucket.try_acquire(BURST_BYTES as usize, start), Some(0));
        assert_eq!((bucket.try_acquire(100, start), bucket.try_acquire(100, start)), (None, None));
        assert_eq!(bucket.try_acquire(100, start + Duration::from_secs(1)), Some(2));
    }
}
