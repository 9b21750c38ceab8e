//! A message as one line of JSON, written by `mqadmin tail --json` and the console's download, and read by
//! `mqadmin produce --json`. No I/O.
//!
//! Invariant: a round trip preserves the body, flag, id, tag, keys, message group and user properties. Broker-added
//! state, such as a delay or transaction, is written for information and never resent.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail, ensure};
use data_encoding::BASE64;
use protocol::message::MessageExt;
use protocol::properties::{self as names, NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR, Properties};
use protocol::{Bytes, MessageError, sys_flag};
use serde::{Deserialize, Serialize};

use crate::messages::{RAW_COMPRESSION, raw_compression};

/// The system properties that a client sets, and that `produce` therefore sends again.
const RESENT_PROPERTIES: &[&str] = &[
    names::BORN_HOST,
    names::BUYER_ID,
    names::CORRELATION_ID,
    names::DLQ_ORIGIN_MESSAGE_ID,
    names::DLQ_ORIGIN_TOPIC,
    names::EXTEND_UNIQ_INFO,
    names::INSTANCE_ID,
    names::LITE_TOPIC,
    names::MSG_TYPE,
    names::ORIGIN_MESSAGE_ID,
    names::PRIORITY,
    names::REPLY_TO_CLIENT,
    names::TRACE_CONTEXT,
    names::TTL,
];

/// The position of `sysFlag` in a stored record. Source: RocketMQ 5.3.3 `MessageDecoder.SYSFLAG_POSITION`.
const SYS_FLAG_POSITION: usize = 36;

/// A message as one JSON line. Only the body is required.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct MessageJson {
    pub topic: Option<String>,
    pub broker_name: Option<String>,
    pub queue_id: Option<i32>,
    pub queue_offset: Option<u64>,
    pub msg_id: Option<String>,
    pub born_timestamp: Option<i64>,
    pub store_timestamp: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reconsume_times: Option<i32>,
    #[serde(alias = "tag", skip_serializing_if = "Option::is_none")]
    pub tags: Option<String>,
    #[serde(alias = "key", skip_serializing_if = "Option::is_none")]
    pub keys: Option<MessageKeys>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flag: Option<i32>,
    pub properties: Option<BTreeMap<String, String>>,
    pub system_properties: Option<BTreeMap<String, String>>,
    /// Whether the body is stored compressed. The line has it decompressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compressed: Option<bool>,
    /// The compression type, if decompression failed and the line has the stored bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw_compression: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged, expecting = "keys must be a string or a list of strings")]
pub(crate) enum MessageKeys {
    List(Vec<String>),
    /// Separated by spaces.
    Text(String),
}

impl MessageKeys {
    pub fn to_text(&self) -> String {
        match self {
            Self::List(keys) => keys.join(" "),
            Self::Text(keys) => keys.clone(),
        }
    }
}

/// A message as a JSON line, including the newline.
pub fn line(broker: &str, message: &MessageExt) -> String {
    MessageJson::from_message(broker, message).to_line()
}

/// Decodes a stored record. If decompression fails, keeps the stored body and also returns its compression type.
pub(crate) fn decode(record: &Bytes) -> Result<(MessageExt, Option<u8>), MessageError> {
    match MessageExt::decode(record) {
        Err(MessageError::Inflate { .. } | MessageError::Compression(_)) => {
            let mut plain = record.to_vec();
            // Clear the compressed flag, which is in the last byte of the big-endian `sysFlag`.
            plain[SYS_FLAG_POSITION + 3] &= !(sys_flag::COMPRESSED as u8);
            let message = MessageExt::decode(&plain.into())?;
            let compression = sys_flag::compression(message.sys_flag);
            Ok((message, Some(compression)))
        }
        decoded => Ok((decoded?, None)),
    }
}

impl MessageJson {
    pub fn from_message(broker: &str, message: &MessageExt) -> Self {
        let all = message.properties.iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let (mut system, user): (BTreeMap<_, _>, _) = all.partition(|(name, _)| is_system(name));
        // The id and compression have their own fields. The minimum and maximum offsets only describe one pull.
        for name in [names::UNIQ_KEY, RAW_COMPRESSION, names::MIN_OFFSET, names::MAX_OFFSET] {
            system.remove(name);
        }
        let keys = system.remove(names::KEYS).map(|keys| names::keys(&keys).map(str::to_owned).collect());
        let text = std::str::from_utf8(&message.body).ok();
        Self {
            topic: Some(message.topic.clone()),
            broker_name: Some(broker.to_owned()),
            queue_id: Some(message.queue_id),
            queue_offset: Some(message.queue_offset),
            msg_id: Some(message.message_id()),
            born_timestamp: Some(message.born_timestamp),
            store_timestamp: Some(message.store_timestamp),
            reconsume_times: Some(message.reconsume_times).filter(|times| *times != 0),
            tags: system.remove(names::TAGS),
            keys: keys.map(MessageKeys::List),
            message_group: system.remove(names::SHARDING_KEY),
            flag: Some(message.flag).filter(|flag| *flag != 0),
            properties: Some(user),
            system_properties: Some(system),
            compressed: (message.sys_flag & sys_flag::COMPRESSED != 0).then_some(true),
            raw_compression: raw_compression(message),
            body: text.map(str::to_owned),
            body_base64: text.is_none().then(|| BASE64.encode(&message.body)),
        }
    }

    pub fn to_line(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers always encode") + "\n"
    }

    pub fn parse(line: &[u8]) -> anyhow::Result<Self> {
        // serde would also accept an array of the fields' values.
        ensure!(
            line.trim_ascii_start().starts_with(b"{"),
            "expected a JSON object such as {{\"body\":\"…\"}}"
        );
        serde_json::from_slice(line).map_err(|error| {
            // The caller reports the line number in the whole input.
            anyhow::Error::msg(error.to_string().replace(" at line 1 column ", " at column "))
        })
    }

    pub fn take_body(&mut self) -> anyhow::Result<Vec<u8>> {
        match (self.body.take(), self.body_base64.take()) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(encoded)) => BASE64
                .decode(encoded.as_bytes())
                .map_err(|error| anyhow!("bodyBase64 is not Base64: {error}")),
            _ => bail!("expected either body or bodyBase64"),
        }
    }

    /// The properties to send, without the id.
    pub fn to_properties(&self) -> anyhow::Result<Properties> {
        let keys = self.keys.as_ref().map(MessageKeys::to_text);
        let members =
            [(names::TAGS, &self.tags), (names::KEYS, &keys), (names::SHARDING_KEY, &self.message_group)];
        let members = members.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        let mut all: Vec<(&str, &str)> = members.filter(|(_, value)| !value.is_empty()).collect();
        for (name, value) in self.properties.iter().flatten() {
            ensure!(!is_system(name), "property name {name:?} is reserved for the system");
            all.push((name, value));
        }
        let system = self.system_properties.iter().flatten().map(|(name, value)| (&**name, &**value));
        all.extend(system.filter(|(name, _)| RESENT_PROPERTIES.contains(name)));
        all.iter().try_for_each(|(name, value)| check_property(name, value))?;
        Ok(all.into_iter().collect())
    }
}

/// Rejects a property that a broker would drop, or split into several.
pub fn check_property(name: &str, value: &str) -> anyhow::Result<()> {
    ensure!(!name.is_empty() && !value.is_empty(), "property {name:?} has an empty name or value");
    ensure!(
        !name.contains([NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR]) && !value.contains(PROPERTY_SEPARATOR),
        "property {name:?} contains U+0001 or U+0002, which separate stored properties"
    );
    Ok(())
}

/// Whether applications may not set a property of this name.
pub fn is_system(name: &str) -> bool {
    names::SYSTEM_NAMES.contains(&name)
        || [names::PRIORITY, names::LITE_TOPIC].contains(&name)
        || name.starts_with(names::TRANSIENT_PREFIX)
}

#[cfg(test)]
mod tests {
    use protocol::BytesMut;
    use protocol::message::{MessageFields, encode_record};

    use super::*;

    fn record(body: &[u8], properties: &str, sys_flag: i32) -> Bytes {
        let host = "127.0.0.1:1".parse().unwrap();
        let fields = MessageFields { properties, sys_flag, ..MessageFields::new("T", 3, body, host, host) };
        let mut record = BytesMut::new();
        encode_record(&fields, &mut record).unwrap();
        record.freeze()
    }

    #[test]
    fn a_line_keeps_what_the_application_set_and_sends_no_state_of_the_broker_again() {
        let preserved = "TAGS\u{1}a\u{2}KEYS\u{1}k1 k2\u{2}__SHARDINGKEY\u{1}g\u{2}ü\u{1}\"\n\u{2}TRACE_CONTEXT\u{1}t\u{2}";
        let stored = format!("{preserved}DELAY\u{1}3\u{2}TRAN_MSG\u{1}true\u{2}UNIQ_KEY\u{1}ID\u{2}");
        for body in [&b"two\r\nlines\0"[..], b"\xff\xfe", b""] {
            let text = line("b", &MessageExt::decode(&record(body, &stored, 0)).unwrap());
            assert_eq!(text.lines().count(), 1);
            let mut read = MessageJson::parse(text.as_bytes()).unwrap();
            assert_eq!(read.take_body().unwrap(), body);
            assert_eq!(read.to_properties().unwrap().to_text(), preserved);
            assert_eq!((read.msg_id.as_deref(), read.queue_id), (Some("ID"), Some(3)));
        }
    }

    #[test]
    fn a_body_that_cannot_be_expanded_stays_as_it_is_stored() {
        let (message, raw) = decode(&record(b"no zlib", "", sys_flag::COMPRESSED | 3 << 8)).unwrap();
        assert_eq!((&message.body[..], raw), (&b"no zlib"[..], Some(3)));
    }

    #[test]
    fn a_wrong_line_is_refused_with_its_reason() {
        for (line, reason) in [
            ("[]", "expected a JSON object"),
            (r#"{"body":"a"#, "at column 10"),
            (r#"{"boddy":"a"}"#, "unknown field `boddy`"),
            (r#"{"body":{}}"#, "expected a string"),
            (r#"{"body":"a","bodyBase64":""}"#, "either body or bodyBase64"),
            (r#"{"bodyBase64":"?"}"#, "not Base64"),
            (r#"{"body":"a","properties":{"DELAY":"1"}}"#, "reserved"),
            (r#"{"body":"a","properties":{"a":""}}"#, "empty"),
            (r#"{"body":"a","tags":"a\u0002DELAY\u00011"}"#, "U+0002"),
        ] {
            let read = MessageJson::parse(line.as_bytes());
            let error =
                read.and_then(|mut read| read.take_body().and_then(|_| read.to_properties())).unwrap_err();
            assert!(error.to_string().contains(reason), "{line}: {error}");
        }
    }
}
