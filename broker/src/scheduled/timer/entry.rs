//! The kinds of records in `rmq_sys_wheel_timer`.
//!
//! Pending messages and recalls have RocketMQ's format. Copies, and progress records of what was delivered or copied,
//! are Trireme's own, marked in a field that no producer can set. RocketMQ reads a copy as a pending message, and a
//! progress record as the deletion of a nonexistent one.

use md5::{Digest, Md5};
use protocol::message::MessageView;
use protocol::properties as names;
use serde::{Deserialize, Serialize};
use timer::DeliveredRange;

use crate::produce::timer_out_to_due_ms;
use crate::state::encode;

/// The `preparedTransactionOffset` of a progress record. Ordinary messages have 0, and committed ones the position of
/// their half message.
const PROGRESS_MARKER: i64 = -1;

/// Separates the topic and the unique key of a message to recall.
const KEY_SEPARATOR: char = '+';

/// The name of a message in TIMER_DEL_UNIQKEY. It contains the topic, because two topics may use the same unique key.
/// Source: RocketMQ 5.3.3 `TimerMessageStore.buildDeleteKey`.
pub(super) fn timer_key(topic: &str, unique_key: &str) -> String {
    format!("{topic}{KEY_SEPARATOR}{unique_key}")
}

/// The properties that RocketMQ may change when it *rolls* a pending message: copies it to the queue's end. Source: RocketMQ
/// 5.3.3 `TimerMessageStore.convert`.
const CHANGED_BY_COPY: [&str; 5] =
    [names::TIMER_ROLL_TIMES, names::TIMER_ENQUEUE_MS, names::TIMER_DEQUEUE_MS, names::WAIT, names::CRC32];

/// A digest of a pending message and its roll count. Producers may give different messages the same unique key.
pub(super) fn fingerprint(record: &[u8]) -> Vec<u8> {
    fingerprint_before_rolls(record, 0)
}

/// The [`fingerprint`] that a message had `rolls` rolls earlier.
pub(super) fn fingerprint_before_rolls(record: &[u8], rolls: i64) -> Vec<u8> {
    let Ok(message) = MessageView::parse(record) else { return Md5::digest(record).to_vec() };
    let properties = message.all_properties();
    let mut stable: Vec<_> =
        names::iter(&properties).filter(|(name, _)| !CHANGED_BY_COPY.contains(name)).collect();
    stable.sort_unstable();
    let mut digest = Md5::new();
    digest.update(encode(&(message.born_timestamp, message.born_host.to_string(), message.flag, stable)));
    let rolled = message.property(names::TIMER_ROLL_TIMES).and_then(|times| times.parse().ok());
    // Trireme copies only messages that no roll has replaced, so a copy must not match a later roll.
    let is_copy = message.prepared_transaction_offset > 0;
    digest.update(encode(&(rolled.unwrap_or(0_i64).saturating_sub(rolls), is_copy)));
    digest.update(message.body);
    digest.finalize().to_vec()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TimerEntry {
    /// A message that is not delivered yet.
    Pending {
        due_ms: i64,
        key: String,
    },
    /// RocketMQ's copy of a pending message. It replaces one equal message whose roll count is one lower.
    Rolled {
        due_ms: i64,
        key: String,
    },
    /// Trireme's copy of a pending message. `origin` is the original's position in the timer store.
    Copy {
        origin: u64,
        due_ms: i64,
        key: String,
    },
    /// Deletes the pending messages with this key and due time.
    Recall {
        due_ms: i64,
        key: String,
    },
    Progress(ProgressRecord),
}

/// What the leader has delivered or copied, for replicas and later leaders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProgressRecord {
    /// The timers in a [`DeliveredRange`] were delivered; `seen` is its `added_up_to_position`.
    Delivered { due_ms: i64, position: u64, seen: u64 },
    /// From this queue offset on, the queue holds every pending message.
    Copied { from: u64 },
}

impl From<DeliveredRange> for ProgressRecord {
    fn from(delivered: DeliveredRange) -> Self {
        let DeliveredRange { due_ms, position, added_up_to_position } = delivered;
        Self::Delivered { due_ms, position, seen: added_up_to_position }
    }
}

impl ProgressRecord {
    pub(super) fn body(&self) -> Vec<u8> {
        encode(self)
    }

    /// The properties that make RocketMQ read this record as the deletion of a nonexistent message.
    pub(super) fn properties(&self) -> String {
        let due_ms = match self {
            Self::Delivered { due_ms, .. } => *due_ms,
            Self::Copied { .. } => 0,
        };
        let mut text = String::new();
        names::append(&mut text, names::TIMER_OUT_MS, &due_ms.to_string());
        names::append(&mut text, names::TIMER_DEL_UNIQKEY, "-");
        // RocketMQ sends a deletion that it reads too late to this topic.
        names::append(&mut text, names::REAL_TOPIC, protocol::topic::SELF_TEST);
        names::append(&mut text, names::REAL_QUEUE_ID, "0");
        text
    }

    /// The `preparedTransactionOffset` that distinguishes a progress record from producers' messages.
    pub(super) const MARKER: i64 = PROGRESS_MARKER;
}

impl TimerEntry {
    /// Parses a message of the queue; `None` when it is of no known kind.
    pub(super) fn parse(message: &MessageView<'_>) -> Option<Self> {
        if message.prepared_transaction_offset == PROGRESS_MARKER {
            return serde_json::from_slice(message.body).ok().map(Self::Progress);
        }
        let due_ms = timer_out_to_due_ms(message.property(names::TIMER_OUT_MS)?.parse().ok()?);
        let topic = message.property(names::REAL_TOPIC).unwrap_or_default();
        if let Some(key) = message.property(names::TIMER_DEL_UNIQKEY) {
            // Up to RocketMQ 5.3.1 producers give the unique key alone.
            let key = if key.contains(KEY_SEPARATOR) { key.to_owned() } else { timer_key(topic, key) };
            return Some(Self::Recall { due_ms, key });
        }
        // A message without a unique key cannot be recalled.
        let key = message.property(names::UNIQ_KEY).map(|key| timer_key(topic, key)).unwrap_or_default();
        Some(match u64::try_from(message.prepared_transaction_offset) {
            Ok(origin @ 1..) => Self::Copy { origin, due_ms, key },
            _ if message.property(names::TIMER_ROLL_TIMES).is_some() => Self::Rolled { due_ms, key },
            _ => Self::Pending { due_ms, key },
        })
    }
}

#[cfg(test)]
mod tests {
    use protocol::BytesMut;
    use protocol::message::{MessageFields, encode_record};

    use super::*;

    fn read(origin: i64, properties: &str, body: &[u8]) -> String {
        let host = "10.0.0.1:10911".parse().unwrap();
        let fields = MessageFields {
            properties,
            prepared_transaction_offset: origin,
            ..MessageFields::new(protocol::topic::TIMER, 0, body, host, host)
        };
        let mut record = BytesMut::new();
        encode_record(&fields, &mut record).unwrap();
        format!("{:?}", TimerEntry::parse(&MessageView::parse(&record).unwrap()))
    }

    #[test]
    fn every_kind_of_entry_is_distinguished() {
        let pending = "REAL_TOPIC\u{1}T\u{2}UNIQ_KEY\u{1}K\u{2}TIMER_OUT_MS\u{1}12000\u{2}";
        assert_eq!(read(0, pending, b""), r#"Some(Pending { due_ms: 13000, key: "T+K" })"#);
        assert_eq!(read(7, pending, b""), r#"Some(Copy { origin: 7, due_ms: 13000, key: "T+K" })"#);
        let rolled = format!("{pending}TIMER_ROLL_TIMES\u{1}1\u{2}");
        assert_eq!(read(0, &rolled, b""), r#"Some(Rolled { due_ms: 13000, key: "T+K" })"#);
        for deleted in ["L", "T+L"] {
            let deletes = format!("{pending}TIMER_DEL_UNIQKEY\u{1}{deleted}\u{2}");
            assert_eq!(read(0, &deletes, b""), r#"Some(Recall { due_ms: 13000, key: "T+L" })"#);
        }
        for progress_record in [
            ProgressRecord::Delivered { due_ms: 5, position: 6, seen: u64::MAX },
            ProgressRecord::Copied { from: 3 },
        ] {
            let text = format!("{:?}", Some(TimerEntry::Progress(progress_record)));
            assert_eq!(
                read(ProgressRecord::MARKER, &progress_record.properties(), &progress_record.body()),
                text
            );
            // A producer's message never parses as a progress record, and RocketMQ reads such a record as a deletion.
            assert!(
                read(0, &progress_record.properties(), &progress_record.body()).starts_with("Some(Recall")
            );
        }
        for (origin, properties) in
            [(0, ""), (0, "TIMER_OUT_MS\u{1}x\u{2}"), (ProgressRecord::MARKER, pending)]
        {
            assert_eq!(read(origin, properties, b"{}"), "None");
        }
    }
}
