//! Computes when a timer message (one with an arbitrary delay) is due.
//!
//! A pending timer is stored in `rmq_sys_wheel_timer` in RocketMQ 5's format: with its real topic and queue, and
//! TIMER_OUT_MS. RocketMQ has second precision, and its TIMER_OUT_MS is the second before the due one. Trireme has
//! millisecond precision, and stores a fractional due time as is: RocketMQ never writes such a value, and reads it as
//! the containing second. So each reads the other's records, and neither delivers early.

use super::send_properties::SendProperties;
use crate::config::StoreKeys;
use crate::error::{BrokerError, TimerRejection};

/// RocketMQ's `timerPrecisionMs`.
const SECOND_MS: i64 = 1_000;

/// The delivery time that a producer requests. If a message has several, RocketMQ uses the first in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryTime<'a> {
    /// TIMER_DELAY_SEC.
    AfterSeconds(&'a str),
    /// TIMER_DELAY_MS.
    AfterMillis(&'a str),
    /// TIMER_DELIVER_MS.
    At(&'a str),
}

/// When a new message is due; `None` for at once. Source: RocketMQ `HookUtils.transformTimerMessage`.
///
/// `clock` returns the time, and how far a test has advanced it beyond the producer's clock.
pub(super) fn due_ms(
    sent: &SendProperties<'_>,
    keys: &StoreKeys,
    clock: impl FnOnce() -> (i64, i64),
) -> Result<Option<i64>, BrokerError> {
    let Some(requested) = sent.delivery_time else { return Ok(None) };
    let (now_ms, advance_ms) = clock();
    if !keys.timers {
        return Err(BrokerError::TimersDisabled);
    }
    let illegal = |reason| BrokerError::TimerIllegal { reason };
    let number =
        |text: &str| text.parse::<i64>().map_err(|_| illegal(TimerRejection::NotANumber(text.to_owned())));
    let due_ms = match requested {
        DeliveryTime::AfterSeconds(text) => now_ms.saturating_add(number(text)?.saturating_mul(SECOND_MS)),
        DeliveryTime::AfterMillis(text) => now_ms.saturating_add(number(text)?),
        DeliveryTime::At(text) => number(text)?.saturating_add(advance_ms),
    };
    let seconds_max = keys.timer_delay_max_secs;
    if due_ms <= now_ms {
        return if sent.deletes_timer { Err(illegal(TimerRejection::TargetAlreadyDue)) } else { Ok(None) };
    }
    let wait_ms = due_ms.saturating_sub(now_ms);
    if wait_ms > i64::from(seconds_max) * SECOND_MS {
        return Err(illegal(TimerRejection::DelayTooLong { seconds: wait_ms / SECOND_MS, seconds_max }));
    }
    Ok(Some(due_ms))
}

/// The TIMER_OUT_MS of a message that is due at this time.
pub(crate) fn timer_out_ms(due_ms: i64) -> i64 {
    if due_ms % SECOND_MS == 0 { due_ms - SECOND_MS } else { due_ms }
}

/// Rounds up to a whole second, which is when RocketMQ delivers the message.
pub(crate) fn ceil_to_second(due_ms: i64) -> i64 {
    due_ms.div_euclid(SECOND_MS).saturating_add(i64::from(due_ms % SECOND_MS != 0)).saturating_mul(SECOND_MS)
}

/// When a message with this TIMER_OUT_MS is due.
pub(crate) fn timer_out_to_due_ms(out_ms: i64) -> i64 {
    if out_ms % SECOND_MS == 0 { out_ms.saturating_add(SECOND_MS) } else { out_ms }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn due(properties: &str) -> Result<Option<i64>, BrokerError> {
        due_ms(&SendProperties::scan(properties), &StoreKeys::default(), || (10_000, 0))
    }

    #[test]
    fn a_delivery_time_is_a_delay_or_a_timestamp_and_the_delay_takes_precedence() {
        for (properties, expected) in [
            ("TAGS\u{1}a\u{2}", None),
            ("TIMER_DELAY_SEC\u{1}5\u{2}", Some(15_000)),
            ("TIMER_DELAY_MS\u{1}5\u{2}", Some(10_005)),
            ("TIMER_DELIVER_MS\u{1}12345\u{2}", Some(12_345)),
            ("TIMER_DELIVER_MS\u{1}12345\u{2}TIMER_DELAY_SEC\u{1}1\u{2}TIMER_DELAY_MS\u{1}7", Some(11_000)),
            ("TIMER_DELIVER_MS\u{1}10000\u{2}", None),
            ("TIMER_DELAY_SEC\u{1}-5\u{2}", None),
            // A level takes precedence over a time, and a message that has already waited is delivered at once.
            ("TIMER_DELAY_SEC\u{1}5\u{2}DELAY\u{1}2\u{2}", None),
            ("TIMER_DELAY_SEC\u{1}5\u{2}TIMER_OUT_MS\u{1}9000\u{2}", None),
        ] {
            assert_eq!(due(properties).unwrap(), expected, "{properties:?}");
        }
    }

    #[test]
    fn an_invalid_delivery_time_is_refused() {
        for properties in [
            "TIMER_DELAY_SEC\u{1}soon\u{2}",
            "TIMER_DELAY_SEC\u{1}259201\u{2}",
            "TIMER_DELIVER_MS\u{1}9223372036854775807\u{2}",
            "TIMER_DELIVER_MS\u{1}9000\u{2}TIMER_DEL_UNIQKEY\u{1}K\u{2}",
        ] {
            assert_matches!(due(properties), Err(BrokerError::TimerIllegal { .. }), "{properties:?}");
        }
        assert_eq!(due("TIMER_DELAY_SEC\u{1}259200\u{2}").unwrap(), Some(259_210_000));
    }

    #[test]
    fn rocketmqs_seconds_and_our_milliseconds_are_distinguished() {
        for due_ms in [1, 999, 1_000, 1_001, 259_210_000, 259_210_001] {
            assert_eq!(timer_out_to_due_ms(timer_out_ms(due_ms)), due_ms);
        }
        // RocketMQ writes 12,000 for everything that is due from 12,001 to 13,000.
        assert_eq!((timer_out_ms(13_000), timer_out_to_due_ms(12_000)), (12_000, 13_000));
        assert_eq!([12_000, 12_001, 13_000].map(ceil_to_second), [12_000, 13_000, 13_000]);
    }
}
