//! The settings whose default differs from RocketMQ's, because RocketMQ's value loses messages.
//!
//! Invariant: no tool advises or copies a value for which [`data_loss_risk`] returns `Some`.

/// The longest `fileReservedTime` that RocketMQ's defaults and samples have. A longer one is an operator's choice to keep more.
const ROCKETMQ_RETENTION_HOURS: u64 = 72;

/// How a broker can lose messages with this value; `None` if the value is safe.
pub fn data_loss_risk(key: &str, value: &str) -> Option<&'static str> {
    let value = value.trim();
    match key {
        "flushDiskType" if value.eq_ignore_ascii_case("ASYNC_FLUSH") => {
            Some("a power cut loses acknowledged messages")
        }
        "cleanFileForciblyEnable" if value.eq_ignore_ascii_case("true") => {
            Some("a full disk deletes unread messages")
        }
        "fileReservedTime" if fixed_hours(value).is_some() => {
            Some("unread messages expire although the disk has free space")
        }
        "filterChangeWaitSeconds" if !value.is_empty() => {
            Some("consumers with different filters can skip each other's messages")
        }
        _ => None,
    }
}

/// The value to advise instead of one with a [`data_loss_risk`], if the default would retain less than that value.
pub fn safe_replacement(key: &str, value: &str) -> Option<String> {
    let hours = fixed_hours(value.trim()).filter(|_| key == "fileReservedTime")?;
    (hours > ROCKETMQ_RETENTION_HOURS).then(|| format!("+{hours}"))
}

fn fixed_hours(value: &str) -> Option<u64> {
    value.parse().ok().filter(|_| !value.starts_with('+'))
}
