//! Validates a producer's message, and encodes its properties in the stored format.
//!
//! Source of limits and codes: RocketMQ 5.5.0 `GrpcValidator`, `SendMessageActivity`, `ProxyConfig`.

use std::sync::LazyLock;

use grpc::messages::{Code, Encoding, Message, MessageType, SystemProperties};
use protocol::properties as names;
use protocol::{light_queue, sys_flag};

use super::status::{CallResult, refused};
use super::stored_message::{EXPOSED_PROPERTIES, is_system};

/// The limits on the number of user properties, and on their bytes including the tag and the keys.
const PROPERTIES_MAX: usize = 128;
const PROPERTIES_BYTES_MAX: usize = 16 << 10;
/// The exclusive limit on a message group's length.
const MESSAGE_GROUP_BYTES_LIMIT: usize = 64;
/// The longest delay of a transaction's first check.
const FIRST_CHECK_DELAY_MAX_MS: i64 = 3_600_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct SendLimits {
    pub(super) now_ms: i64,
    pub(super) body_bytes_max: u64,
    /// `maxDelayTimeMills`, if it is set. The broker checks `timerMaxDelaySec`, which a remote endpoint does not know.
    pub(super) delay_max_ms: Option<i64>,
}

/// A valid message's fields in the stored format.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CheckedMessage {
    pub(super) properties: String,
    pub(super) sys_flag: i32,
    pub(super) kind: MessageType,
}

/// Validates a message, and encodes its properties.
pub(super) fn check(topic: &str, message: &Message, limits: SendLimits) -> CallResult<CheckedMessage> {
    static MISSING: LazyLock<SystemProperties> = LazyLock::new(SystemProperties::default);
    let system = message.system_properties.as_ref().unwrap_or_else(|| &MISSING);
    check_body(message, limits)?;
    check_user_properties(message, system)?;
    let mut properties = String::with_capacity(256);
    let mut add = |name: &str, value: &str| names::append(&mut properties, name, value);
    let pairs =
        message.user_properties.iter().filter(|(name, _)| !EXPOSED_PROPERTIES.contains(&name.as_str()));
    pairs.filter(|(_, value)| !value.is_empty()).for_each(|(name, value)| add(name, value));
    check_text("a message id", &system.message_id, Code::IllegalMessageId)?;
    add(names::UNIQ_KEY, &system.message_id);
    if let Some(tag) = &system.tag {
        check_text("a tag", tag, Code::IllegalMessageTag)?;
        if tag.contains('|') {
            return refused(Code::IllegalMessageTag, "a tag must not contain '|'");
        }
        add(names::TAGS, tag);
    }
    for key in &system.keys {
        check_text("a key", key, Code::IllegalMessageKey)?;
    }
    if !system.keys.is_empty() {
        add(names::KEYS, &system.keys.join(" "));
    }
    if !system.born_host.is_empty() && !has_control(&system.born_host) {
        add(names::BORN_HOST, &system.born_host);
    }
    if let Some(context) = system.trace_context.as_ref().filter(|text| !text.is_empty() && !has_control(text))
    {
        add(names::TRACE_CONTEXT, context);
    }
    let mut kind = MessageType::Normal;
    if let Some(lite) = system.lite_topic.as_ref().filter(|lite| !lite.is_empty()) {
        light_queue::validate_lite_topic(lite)
            .or_else(|error| refused(Code::IllegalLiteTopic, error.to_string()))?;
        if system.message_group.is_some() {
            let reason = "a message cannot have both a lite topic and a message group; remove one";
            return refused(Code::MessagePropertyConflictWithType, reason);
        }
        add(names::LITE_TOPIC, lite);
        kind = MessageType::Lite;
    }
    if let Some(priority) = system.priority {
        add(names::PRIORITY, &priority.to_string());
        kind = MessageType::Priority;
    }
    if let Some(group) = &system.message_group {
        check_text("a message group", group, Code::IllegalMessageGroup)?;
        if group.len() >= MESSAGE_GROUP_BYTES_LIMIT {
            return refused(
                Code::IllegalMessageGroup,
                format!("a message group must be shorter than {MESSAGE_GROUP_BYTES_LIMIT} bytes"),
            );
        }
        add(names::SHARDING_KEY, group);
        kind = MessageType::Fifo;
    }
    if let Some(time) = system.delivery_timestamp {
        let delay_ms = time.ms().saturating_sub(limits.now_ms);
        if let Some(max_ms) = limits.delay_max_ms
            && delay_ms > max_ms
        {
            return refused(
                Code::IllegalDeliveryTime,
                format!(
                    "the delivery time is {delay_ms} ms ahead, at most {max_ms} are allowed (maxDelayTimeMills)"
                ),
            );
        }
        add(names::TIMER_DELIVER_MS, &time.ms().to_string());
        kind = MessageType::Delay;
    }
    let mut sys_flag = if system.body_encoding == Encoding::Gzip as i32 { sys_flag::COMPRESSED } else { 0 };
    if system.message_type == MessageType::Transaction as i32 {
        if let Some(recovery) = system.orphaned_transaction_recovery_duration {
            if recovery.ms() > FIRST_CHECK_DELAY_MAX_MS {
                return refused(
                    Code::BadRequest,
                    "orphaned_transaction_recovery_duration must not exceed one hour",
                );
            }
            add(names::CHECK_IMMUNITY_TIME_IN_SECONDS, &(recovery.ms() / 1000).to_string());
        }
        add(names::TRANSACTION_PREPARED, "true");
        sys_flag |= sys_flag::TRANSACTION_PREPARED;
        kind = MessageType::Transaction;
    }
    // gRPC producers have no group, so transaction checks go to the topic's producers.
    add(names::PRODUCER_GROUP, topic);
    Ok(CheckedMessage { properties, sys_flag, kind })
}

fn check_body(message: &Message, limits: SendLimits) -> CallResult<()> {
    match message.body.len() as u64 {
        0 => refused(Code::MessageBodyEmpty, "the body is empty"),
        bytes if bytes > limits.body_bytes_max => {
            let max = limits.body_bytes_max;
            refused(Code::MessageBodyTooLarge, format!("the body has {bytes} bytes; the limit is {max}"))
        }
        _ => Ok(()),
    }
}

fn check_user_properties(message: &Message, system: &SystemProperties) -> CallResult<()> {
    let user = &message.user_properties;
    let bytes = user.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
        + system.tag.as_ref().map_or(0, String::len)
        + system.keys.iter().map(String::len).sum::<usize>();
    if user.len() > PROPERTIES_MAX || bytes > PROPERTIES_BYTES_MAX {
        let reason = format!(
            "the message exceeds {PROPERTIES_MAX} properties or {PROPERTIES_BYTES_MAX} property bytes"
        );
        return refused(Code::MessagePropertiesTooLarge, reason);
    }
    let is_invalid = |name: &str, value: &str| {
        name.trim().is_empty() || is_system(name) || has_control(name) || has_control(value)
    };
    match user.iter().find(|(name, value)| is_invalid(name, value)) {
        Some((name, _)) => refused(
            Code::IllegalMessagePropertyKey,
            format!("the property {name:?} is reserved, blank, or has control characters"),
        ),
        None => Ok(()),
    }
}

/// Refuses a blank string, and control characters: they are the separators of stored properties.
fn check_text(what: &str, text: &str, code: Code) -> CallResult<()> {
    if text.trim().is_empty() || has_control(text) {
        return refused(code, format!("{what} must not be blank or contain control characters"));
    }
    Ok(())
}

fn has_control(text: &str) -> bool {
    // Fast path: a branchless scan for printable ASCII.
    let is_plain = text.bytes().fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~'));
    !is_plain && text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use grpc::messages::{Duration, Timestamp};

    use super::*;

    const LIMITS: SendLimits =
        SendLimits { now_ms: 1_000_000, body_bytes_max: 10, delay_max_ms: Some(60_000) };

    fn message(change: impl FnOnce(&mut Message, &mut SystemProperties)) -> Message {
        let mut message = Message { body: "abc".into(), ..Message::default() };
        let mut system = SystemProperties { message_id: "01".to_owned(), ..SystemProperties::default() };
        change(&mut message, &mut system);
        message.system_properties = Some(system);
        message
    }

    fn code(change: impl FnOnce(&mut Message, &mut SystemProperties)) -> i32 {
        check("orders", &message(change), LIMITS).map_or_else(|status| status.code, |_| 20000)
    }

    #[test]
    fn each_mistake_has_its_code() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(code(|_, _| {}), 20000);
        assert_eq!(code(|message, _| message.body = "".into()), 41302);
        assert_eq!(code(|message, _| message.body = "12345678901".into()), 41301);
        assert_eq!(code(|_, system| system.message_id = " ".to_owned()), 40009);
        for tag in ["", " ", "a|b", "a\u{2}"] {
            assert_eq!(code(|_, system| system.tag = some(tag)), 40004, "{tag:?}");
        }
        assert_eq!(code(|_, system| system.keys = vec!["a\u{1}".to_owned()]), 40005);
        assert_eq!(code(|_, system| system.message_group = some(&"g".repeat(64))), 40006);
        for name in ["TAGS", "TRAN_MSG", "a\u{1}", " "] {
            let property = (name.to_owned(), "x".to_owned());
            assert_eq!(code(|message, _| message.user_properties = [property].into()), 40007, "{name:?}");
        }
        let large = ("a".to_owned(), "x".repeat(16 << 10));
        assert_eq!(code(|message, _| message.user_properties = [large].into()), 43101);
        let late = Some(Timestamp::from_ms(1_060_001));
        assert_eq!(code(|_, system| system.delivery_timestamp = late), 40012);
        assert_eq!(
            code(|_, system| {
                system.message_type = MessageType::Transaction as i32;
                system.orphaned_transaction_recovery_duration = Some(Duration::from_ms(3_600_001));
            }),
            40000
        );
    }

    #[test]
    fn properties_are_those_of_remoting_clients() {
        let checked = check(
            "orders",
            &message(|message, system| {
                let forwarded = [("color", "red"), ("__SHARDINGKEY", "other"), ("__transactionId__", "x")];
                message.user_properties =
                    forwarded.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
                system.tag = Some("t".to_owned());
                system.keys = vec!["k1".to_owned(), "k2".to_owned()];
                system.message_group = Some("g".to_owned());
            }),
            LIMITS,
        );
        let text = "color\u{1}red\u{2}UNIQ_KEY\u{1}01\u{2}TAGS\u{1}t\u{2}KEYS\u{1}k1 k2\u{2}__SHARDINGKEY\u{1}g\u{2}PGROUP\u{1}orders\u{2}";
        let expected = CheckedMessage { properties: text.to_owned(), sys_flag: 0, kind: MessageType::Fifo };
        assert_eq!(checked, Ok(expected));
    }
}
