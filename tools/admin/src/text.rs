//! Formats numbers, times and names as RocketMQ's tools do, and parses times.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp, ZonedDateTime};

pub(crate) fn now_millis() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Formats a number with `precision` decimals, rounding half up as Java's `%.2f` does.
pub(crate) fn java_fixed(value: f64, precision: usize) -> String {
    if !value.is_finite() {
        return format!("{value}");
    }
    // Java rounds the shortest decimal representation, not the binary value.
    let shortest = format!("{value}");
    let decimals = shortest.split_once('.').map_or(0, |(_, decimals)| decimals.len());
    if decimals <= precision || !shortest.ends_with('5') {
        return format!("{value:.precision$}");
    }
    if decimals == precision + 1 {
        let nudged = format!("{}1", shortest).parse().unwrap_or(value);
        return format!("{nudged:.precision$}");
    }
    format!("{value:.precision$}")
}

/// A number as Java's `Double.toString` shows it.
pub(crate) fn java_double(value: f64) -> String {
    let size = value.abs();
    if value == 0.0 || (1e-3..1e7).contains(&size) {
        return format!("{value:?}");
    }
    let text = format!("{value:E}");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

/// `2026-11-22 19:38:44,140`
pub(crate) fn format_time_millis(millis: i64, zone: &TimeZone) -> String {
    format_time(millis, zone, "%Y-%m-%d %H:%M:%S,%3f")
}

/// `2026-11-22 19:38:44`
pub(crate) fn format_time_seconds(millis: i64, zone: &TimeZone) -> String {
    format_time(millis, zone, "%Y-%m-%d %H:%M:%S")
}

/// `2026-11-22 19:38:44 +01:00`
pub(crate) fn format_time_with_zone(millis: i64, zone: &TimeZone) -> String {
    format_time(millis, zone, "%Y-%m-%d %H:%M:%S %:z")
}

/// `20261122193844140`
pub(crate) fn format_time_digits(millis: i64, zone: &TimeZone) -> String {
    format_time(millis, zone, "%Y%m%d%H%M%S%3f")
}

fn format_time(millis: i64, zone: &TimeZone, format: &str) -> String {
    match Timestamp::from_millisecond(millis) {
        Ok(time) => ZonedDateTime::new(time, zone.clone()).strftime(format).to_string(),
        // A number outside the range of times is printed as it is.
        Err(_) => millis.to_string(),
    }
}

/// The keywords for the time before all messages.
pub(crate) const START_KEYWORDS: [&str; 3] = ["start", "beginning", "earliest"];
/// The keywords for the time after all messages.
pub(crate) const END_KEYWORDS: [&str; 2] = ["end", "latest"];

/// Parses a time into Unix milliseconds: a keyword, a number, RocketMQ's `2026-11-22#19:38:44:140`, ISO 8601, or an age.
pub(crate) fn parse_time(text: &str, now: i64, zone: &TimeZone) -> anyhow::Result<i64> {
    if START_KEYWORDS.contains(&text) {
        return Ok(0);
    }
    if text == "now" || END_KEYWORDS.contains(&text) {
        return Ok(now);
    }
    let in_zone =
        |time: DateTime| Some(time.to_zoned_datetime(zone.clone()).ok()?.timestamp().as_millisecond());
    let rocketmq_format = || {
        let (seconds, millis) = text.rsplit_once(':')?;
        in_zone(DateTime::strptime("%Y-%m-%d#%H:%M:%S", seconds).ok()?)?.checked_add(millis.parse().ok()?)
    };
    let absolute = || text.parse().ok().map(Timestamp::as_millisecond);
    let local = || in_zone(text.parse().ok()?);
    let age = || {
        let age = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        now.checked_sub(i64::try_from(age.as_millis().abs()).ok()?)
    };
    text.parse().ok().or_else(rocketmq_format).or_else(absolute).or_else(local).or_else(age).with_context(|| {
        format!("invalid time {text:?}: expected now, start, end, an age such as 15m, a time such as 2026-11-22T19:38, or milliseconds")
    })
}

pub(crate) fn truncate(text: &str, chars: usize) -> &str {
    text.char_indices().nth(chars).map_or(text, |(at, _)| &text[..at])
}

/// A map as Java shows it: `{a=1, b=2}`.
pub(crate) fn java_map<'a>(
    pairs: impl IntoIterator<Item = (impl std::fmt::Display + 'a, impl std::fmt::Display + 'a)>,
) -> String {
    let pairs: Vec<String> = pairs.into_iter().map(|(key, value)| format!("{key}={value}")).collect();
    format!("{{{}}}", pairs.join(", "))
}

/// Parses the `key=value` lines of a GET_BROKER_CONFIG or GET_NAMESRV_CONFIG response.
pub(crate) fn properties(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once('=').unwrap_or((line, "")))
}

/// Formats a server's properties, sorted and one per line.
pub(crate) fn property_lines(text: &str) -> String {
    let mut sorted: Vec<_> = properties(text).collect();
    sorted.sort_unstable();
    sorted.iter().map(|(key, value)| format!("{:<50}=  {}\n", key.trim(), value.trim())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ties_are_rounded_up_as_in_java() {
        for (value, expected) in [
            (0.125, "0.13"),
            (0.1, "0.10"),
            (0.016_581, "0.02"),
            (1.005, "1.01"),
            (33.18, "33.18"),
            (0.0, "0.00"),
        ] {
            assert_eq!(java_fixed(value, 2), expected, "{value}");
        }
        assert_eq!(java_fixed(0.19, 4), "0.1900");
    }

    #[test]
    fn doubles_look_as_in_java() {
        for (value, expected) in
            [(0.0, "0.0"), (1.5, "1.5"), (1e7, "1.0E7"), (1.25e-4, "1.25E-4"), (-2.0, "-2.0")]
        {
            assert_eq!(java_double(value), expected);
        }
    }

    #[test]
    fn times_are_shown_and_read_in_the_zone() {
        let zone = TimeZone::UTC;
        assert_eq!(format_time_millis(1_795_376_324_140, &zone), "2026-11-22 19:38:44,140");
        assert_eq!(format_time_seconds(1_795_376_324_140, &zone), "2026-11-22 19:38:44");
        assert_eq!(format_time_seconds(i64::MAX, &zone), i64::MAX.to_string());
        assert_eq!(parse_time("2026-11-22#19:38:44:100", 0, &zone).unwrap(), 1_795_376_324_100);
        assert_eq!(parse_time("now", 7, &zone).unwrap(), 7);
        assert_eq!(parse_time("-1", 7, &zone).unwrap(), -1);
        assert!(parse_time("yesterday", 7, &zone).is_err());
    }

    #[test]
    fn a_time_is_a_date_or_an_age() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let at = 1_795_376_280_000;
        for text in [
            "1795376280000",
            "2026-11-22T19:38:00Z",
            "2026-11-22 20:38",
            "2026-11-22#20:38:00:000",
            "1d",
            "-24h",
        ] {
            assert_eq!(parse_time(text, at + 86_400_000, &zone).ok(), Some(at), "{text}");
        }
        assert_eq!(parse_time("yesterday", at, &zone).ok(), None);
    }

    #[test]
    fn long_names_are_cut_at_characters() {
        assert_eq!(truncate("abc", 3), "abc");
        assert_eq!(truncate("abcd", 3), "abc");
        assert_eq!(truncate("äöü", 2), "äö");
    }

    #[test]
    fn properties_come_sorted_and_comments_do_not() {
        assert_eq!(
            property_lines("#Sun Nov 22\nb=2\na = 1=1\n"),
            format!("{:<50}=  1=1\n{:<50}=  2\n", "a", "b")
        );
    }
}
