//! Names of topics and groups: what is allowed, the reserved prefixes, the system's own topics.
//! Source: RocketMQ 5.3.3 `TopicValidator`, `Validators`, `MixAll`.

use crate::error::NameError;

/// The attribute in which RocketMQ 5 keeps the message type of a topic. Source: RocketMQ 5.3.3 `TopicAttributes`.
pub const MESSAGE_TYPE: &str = "message.type";
/// The topic attribute with the window, in seconds, in which equal unique keys are deduplicated. Not in RocketMQ.
pub const DEDUP_WINDOW: &str = "dedup.window";
/// The prefix of a group's retry topic.
pub const RETRY_PREFIX: &str = "%RETRY%";
/// The prefix of a group's dead-letter topic.
pub const DLQ_PREFIX: &str = "%DLQ%";
/// The prefix of a light queue.
pub const LMQ_PREFIX: &str = "%LMQ%";
/// The prefix of RocketMQ 5's system topics.
pub const SYSTEM_PREFIX: &str = "rmq_sys_";
/// The prefix of system consumer groups.
pub const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";
/// The group that reads RocketMQ's revive log. Its offset names the last processed record, not the next one. Source: RocketMQ
/// `PopAckConstants.REVIVE_GROUP`.
pub const REVIVE_GROUP: &str = "CID_RMQ_SYS_REVIVE_GROUP";
/// The reserved group whose offset in a dead-letter topic marks the first unhandled dead letter. Not in RocketMQ.
pub const DEAD_LETTERS_GROUP: &str = "CID_RMQ_SYS_DEAD_LETTERS";
/// The group that sends and reads the messages of [`PROBE`]. It has no members and no offsets. RocketMQ does not have it.
pub const PROBE_GROUP: &str = "CID_RMQ_SYS_PROBE";

/// Topics that are created at the first send inherit from this one.
pub const AUTO_CREATE_TEMPLATE: &str = "TBW102";
/// Delayed messages wait here.
pub const SCHEDULE: &str = "SCHEDULE_TOPIC_XXXX";
/// RocketMQ's benchmark.
pub const BENCHMARK: &str = "BenchmarkTest";
/// Half messages.
pub const TRANSACTION_HALF: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// Records of which half messages were committed or rolled back.
pub const TRANSACTION_OP_HALF: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// Half messages that were checked too often.
pub const TRANSACTION_CHECK_MAX_TIME: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
/// Message traces.
pub const TRACE: &str = "RMQ_SYS_TRACE_TOPIC";
/// Self tests.
pub const SELF_TEST: &str = "SELF_TEST_TOPIC";
/// Offsets that were moved.
pub const OFFSET_MOVED_EVENT: &str = "OFFSET_MOVED_EVENT";
/// Timer messages of 5.x wait here.
pub const TIMER: &str = "rmq_sys_wheel_timer";
/// Copies of popped messages, made so that retention can delete their segments. Not in RocketMQ.
pub const POPPED_MESSAGE_COPIES: &str = "rmq_sys_POP_COPIES";
/// The messages with which consoles measure availability. RocketMQ does not have it.
pub const PROBE: &str = "rmq_sys_PROBE";
/// The topic in which RocketMQ logs pops; the cluster's name follows.
pub const REVIVE_PREFIX: &str = "rmq_sys_REVIVE_LOG_";
/// The suffix of a cluster's reply topic.
pub const REPLY_SUFFIX: &str = "REPLY_TOPIC";

/// The longest topic name.
pub const TOPIC_LEN_MAX: usize = 127;
/// The longest retry or dead-letter topic.
pub const RETRY_OR_DLQ_LEN_MAX: usize = 255;
/// The maximum number of queues per topic, since clients and servers allocate memory per queue.
pub const QUEUES_MAX: i32 = 65_536;
/// The longest group name.
pub const GROUP_LEN_MAX: usize = 255;

/// Topics whose names no application may create or change.
pub const SYSTEM_TOPICS: &[&str] = &[
    AUTO_CREATE_TEMPLATE,
    SCHEDULE,
    BENCHMARK,
    TRANSACTION_HALF,
    TRACE,
    TRANSACTION_OP_HALF,
    TRANSACTION_CHECK_MAX_TIME,
    SELF_TEST,
    OFFSET_MOVED_EVENT,
];

/// System topics that applications may not send to.
pub const NOT_ALLOWED_TO_SEND: &[&str] = &[
    SCHEDULE,
    TRANSACTION_HALF,
    TRANSACTION_OP_HALF,
    TRANSACTION_CHECK_MAX_TIME,
    SELF_TEST,
    OFFSET_MOVED_EVENT,
    // RocketMQ accepts sends to this topic; here it also records delivery progress.
    TIMER,
    crate::light_queue::EXPIRY_TOPIC,
    POPPED_MESSAGE_COPIES,
];

/// The retry topic of a group.
pub fn retry_topic(group: &str) -> String {
    format!("{RETRY_PREFIX}{group}")
}

/// The dead-letter topic of a group.
pub fn dlq_topic(group: &str) -> String {
    format!("{DLQ_PREFIX}{group}")
}

/// Whether the topic is a group's retry topic.
pub fn is_retry(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX)
}

/// Whether the topic is a group's dead-letter topic.
pub fn is_dlq(topic: &str) -> bool {
    topic.starts_with(DLQ_PREFIX)
}

/// Whether the topic belongs to the system.
pub fn is_system(topic: &str) -> bool {
    topic.starts_with(SYSTEM_PREFIX) || SYSTEM_TOPICS.contains(&topic)
}

/// Whether applications may not send to the topic.
pub fn is_not_allowed_to_send(topic: &str) -> bool {
    NOT_ALLOWED_TO_SEND.contains(&topic)
}

/// Whether only brokers use the topic, for pending (delayed, half) messages or their own records.
pub fn is_internal(topic: &str) -> bool {
    is_not_allowed_to_send(topic)
        || [TIMER, crate::light_queue::EXPIRY_TOPIC].contains(&topic)
        || topic.starts_with(REVIVE_PREFIX)
}

/// Whether correctly configured clients query the topic even if it does not exist.
pub fn is_optional(topic: &str) -> bool {
    is_retry(topic) || is_dlq(topic) || topic.starts_with(LMQ_PREFIX) || (is_system(topic) && topic != TRACE)
}

/// Checks the name of a topic that a client or tool sends.
pub fn validate(topic: &str) -> Result<(), NameError> {
    let max = if is_retry(topic) || is_dlq(topic) { RETRY_OR_DLQ_LEN_MAX } else { TOPIC_LEN_MAX };
    validate_name("topic", topic, max)
}

/// Checks the name of a group.
pub fn validate_group(group: &str) -> Result<(), NameError> {
    validate_name("group", group, GROUP_LEN_MAX)
}

fn validate_name(what: &'static str, name: &str, max: usize) -> Result<(), NameError> {
    if name.trim().is_empty() {
        return Err(NameError::Blank { what });
    }
    if !name.bytes().all(is_allowed) {
        return Err(NameError::Characters { what });
    }
    if name.len() > max {
        return Err(NameError::Length { what, len: name.len(), max });
    }
    Ok(())
}

fn is_allowed(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'%' | b'|' | b'-' | b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_by_rocketmqs_rules() {
        assert_eq!(validate("TopicA-1_%|"), Ok(()));
        assert_eq!(validate("  "), Err(NameError::Blank { what: "topic" }));
        assert_eq!(validate("a b"), Err(NameError::Characters { what: "topic" }));
        assert_eq!(validate("日"), Err(NameError::Characters { what: "topic" }));
        assert!(validate(&"a".repeat(127)).is_ok() && validate(&"a".repeat(128)).is_err());
        assert!(validate(&retry_topic(&"a".repeat(200))).is_ok());
        assert!(validate_group(&"g".repeat(255)).is_ok() && validate_group(&"g".repeat(256)).is_err());
    }

    #[test]
    fn system_topics_are_known() {
        assert!(is_system("TBW102") && is_system("rmq_sys_wheel_timer") && !is_system("TopicA"));
        assert!(is_not_allowed_to_send(SCHEDULE) && !is_not_allowed_to_send(AUTO_CREATE_TEMPLATE));
        assert!(is_retry("%RETRY%g") && is_dlq("%DLQ%g"));
    }
}
