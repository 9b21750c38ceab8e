//! Converts stored records to gRPC messages.
//!
//! Invariant: a body is delivered uncompressed, because most clients cannot decompress it, and its digest covers the
//! delivered bytes. System properties become fields; only [`EXPOSED_PROPERTIES`] also appear as user properties.

use std::fmt::Write;
use std::future::{Ready, ready};
use std::net::SocketAddr;

use bytes::Bytes;
use data_encoding::HEXUPPER;
use futures_util::future::{BoxFuture, Either};
use grpc::messages::{
    DeadLetterQueue, Digest, DigestType, Encoding, Message, MessageType, Resource, SystemProperties,
    Timestamp,
};
use md5::Digest as _;
use protocol::error::MessageError;
use protocol::message::{MessageExt, MessageView};
use protocol::properties as names;
use protocol::{LanguageCode, light_queue, sys_flag, topic};
use runtime::Runtime;

/// The system properties that consumers also get as user properties, as from RocketMQ. A send drops them, so that an application
/// can forward a message with all of its properties.
pub(super) const EXPOSED_PROPERTIES: [&str; 2] = [names::SHARDING_KEY, names::TRANSACTION_ID];

/// Whether applications may neither set nor see a property.
pub(super) fn is_system(name: &str) -> bool {
    names::SYSTEM_NAMES.contains(&name) && !EXPOSED_PROPERTIES.contains(&name)
        || [names::PRIORITY, names::LITE_TOPIC, light_queue::POSITION_PROPERTY].contains(&name)
}

/// Larger or compressed messages are converted off the network threads.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// Replaces [`INLINE_BYTES_MAX`] for a message whose digest is a CRC32, which is cheap.
const CRC_INLINE_BYTES_MAX: usize = 1 << 20;
/// The clients that compare a CRC32 as hex; Node.js uses decimal. Source: `MessageView` in apache/rocketmq-clients.
const HEX_CRC_CLIENTS: [LanguageCode; 6] = {
    use LanguageCode::{Cpp, Dotnet, Go, Java, Python, Rust};
    [Java, Go, Dotnet, Rust, Cpp, Python]
};

/// The future of a converted message, which is `None` if the record is malformed.
pub(super) type Conversion = Either<Ready<Option<Box<Message>>>, BoxFuture<'static, Option<Box<Message>>>>;

/// Converts a record immediately if that is cheap, and otherwise off the network threads.
pub(super) fn convert_record(runtime: &Runtime, record: &Bytes, language: LanguageCode) -> Conversion {
    let Ok(stored) = StoredMessage::parse(record) else { return Either::Left(ready(None)) };
    if let Some(digest) = stored.cheap_digest(language) {
        let message = stored.with_body(record.slice_ref(stored.view.body), Encoding::Identity, digest);
        return Either::Left(ready(Some(Box::new(message))));
    }
    let (runtime, record) = (runtime.clone(), record.clone());
    let convert = move || Some(Box::new(StoredMessage::parse(&record).ok()?.to_message(language)));
    Either::Right(Box::pin(async move { runtime.run_blocking(convert).await }))
}

#[derive(Debug, Clone, Copy)]
pub(super) struct StoredMessage<'a> {
    record: &'a Bytes,
    view: MessageView<'a>,
}

impl<'a> StoredMessage<'a> {
    pub(super) fn parse(record: &'a Bytes) -> Result<Self, MessageError> {
        Ok(Self { record, view: MessageView::parse(record)? })
    }

    pub(super) fn view(&self) -> &MessageView<'a> {
        &self.view
    }

    /// The message as a client of this language gets it.
    pub(super) fn to_message(self, language: LanguageCode) -> Message {
        let (body, encoding) = plain_body(self.record, &self.view);
        let digest = digest(&body, language);
        self.with_body(body, encoding, digest)
    }

    /// The digest of the stored body, if it is delivered as it is and a network thread may hash it.
    fn cheap_digest(&self, language: LanguageCode) -> Option<Digest> {
        if self.view.sys_flag & sys_flag::COMPRESSED != 0 || self.record.len() > CRC_INLINE_BYTES_MAX {
            None
        } else if self.record.len() > INLINE_BYTES_MAX {
            portable_crc(self.view.body, language)
        } else {
            Some(digest(self.view.body, language))
        }
    }

    fn with_body(&self, body: Bytes, encoding: Encoding, digest: Digest) -> Message {
        let view = &self.view;
        let mut system = SystemProperties {
            body_digest: Some(digest),
            body_encoding: encoding as i32,
            born_timestamp: Some(Timestamp::from_ms(view.born_timestamp)),
            store_timestamp: Some(Timestamp::from_ms(view.store_timestamp)),
            store_host: host_text(view.store_host),
            queue_id: view.queue_id,
            queue_offset: Some(view.queue_offset as i64),
            delivery_attempt: Some(view.reconsume_times.saturating_add(1)),
            ..SystemProperties::default()
        };
        // The commit has removed the property that marks a half message.
        let is_transaction = sys_flag::transaction(view.sys_flag) == sys_flag::TRANSACTION_COMMIT;
        let mut flags = MessageTypeFlags { is_transaction, ..MessageTypeFlags::default() };
        let mut origin = DeadLetterQueue::default();
        let mut message = Message { topic: Some(Resource::named(view.topic)), body, ..Message::default() };
        for (name, value) in names::iter(&view.all_properties()) {
            match name {
                names::TAGS => system.tag = Some(value.to_owned()),
                names::KEYS => system.keys = names::keys(value).map(str::to_owned).collect(),
                names::UNIQ_KEY => system.message_id = value.to_owned(),
                names::BORN_HOST => system.born_host = value.to_owned(),
                names::TRACE_CONTEXT => system.trace_context = Some(value.to_owned()),
                names::TIMER_DELIVER_MS => {
                    system.delivery_timestamp = value.parse().ok().map(Timestamp::from_ms);
                }
                // A dead letter keeps the id that its producer gave it.
                names::RETRY_TOPIC if topic::is_dlq(view.topic) => value.clone_into(&mut origin.topic),
                names::DLQ_ORIGIN_TOPIC => value.clone_into(&mut origin.topic),
                names::DLQ_ORIGIN_MESSAGE_ID => value.clone_into(&mut origin.message_id),
                names::PRIORITY => system.priority = value.parse().ok(),
                names::LITE_TOPIC => system.lite_topic = Some(value.to_owned()),
                // Last, because it searches all system names.
                _ if is_system(name) => {}
                _ => _ = message.user_properties.insert(name.to_owned(), value.to_owned()),
            }
            flags.add_property(name, value);
        }
        system.message_group = message.user_properties.get(names::SHARDING_KEY).cloned();
        if system.message_id.is_empty() {
            system.message_id = view.offset_message_id().text();
        }
        if system.born_host.is_empty() {
            system.born_host = host_text(view.born_host);
        }
        if !origin.topic.is_empty() {
            if origin.message_id.is_empty() {
                origin.message_id.clone_from(&system.message_id);
            }
            system.dead_letter_queue = Some(origin);
        }
        system.message_type = flags.message_type() as i32;
        message.system_properties = Some(system);
        message
    }
}

/// Like `to_string`, but with one allocation for an IPv4 address.
fn host_text(host: SocketAddr) -> String {
    let mut text = String::with_capacity("255.255.255.255:65535".len());
    let _ = write!(text, "{host}");
    text
}

/// The decompressed body. If decompression fails, the stored bytes, marked as gzip.
fn plain_body(record: &Bytes, view: &MessageView<'_>) -> (Bytes, Encoding) {
    if view.sys_flag & sys_flag::COMPRESSED == 0 {
        return (record.slice_ref(view.body), Encoding::Identity);
    }
    match MessageExt::decode(record) {
        Ok(message) => (message.body, Encoding::Identity),
        Err(error) => {
            tracing::debug!(topic = view.topic, %error, "a body is delivered compressed");
            (record.slice_ref(view.body), Encoding::Gzip)
        }
    }
}

/// The CRC32 of a body, if this client accepts it as hex and it has no leading zero: only some clients pad it.
fn portable_crc(body: &[u8], language: LanguageCode) -> Option<Digest> {
    let crc = HEX_CRC_CLIENTS.contains(&language).then(|| crc32fast::hash(body))?;
    (crc >= 0x1000_0000).then(|| Digest { r#type: DigestType::Crc32 as i32, checksum: format!("{crc:X}") })
}

/// Prefers a CRC32. All clients accept an MD5, but it costs both sides far more.
fn digest(body: &[u8], language: LanguageCode) -> Digest {
    portable_crc(body, language).unwrap_or_else(|| Digest {
        r#type: DigestType::Md5 as i32,
        checksum: HEXUPPER.encode(&md5::Md5::digest(body)),
    })
}

#[derive(Debug, Clone, Copy, Default)]
struct MessageTypeFlags {
    is_transaction: bool,
    is_delayed: bool,
    is_ordered: bool,
    has_priority: bool,
    is_lite: bool,
}

impl MessageTypeFlags {
    fn add_property(&mut self, name: &str, value: &str) {
        match name {
            names::TRANSACTION_PREPARED => self.is_transaction |= value.eq_ignore_ascii_case("true"),
            names::DELAY | names::TIMER_DELIVER_MS | names::TIMER_DELAY_SEC | names::TIMER_DELAY_MS => {
                self.is_delayed = true
            }
            names::SHARDING_KEY => self.is_ordered = true,
            names::PRIORITY => self.has_priority = true,
            names::LITE_TOPIC => self.is_lite = true,
            _ => {}
        }
    }

    /// Source of the order: RocketMQ 5.5.0 `TopicMessageType.parseFromMessageProperty`.
    fn message_type(self) -> MessageType {
        match self {
            Self { is_transaction: true, .. } => MessageType::Transaction,
            Self { is_delayed: true, .. } => MessageType::Delay,
            Self { is_ordered: true, .. } => MessageType::Fifo,
            Self { has_priority: true, .. } => MessageType::Priority,
            Self { is_lite: true, .. } => MessageType::Lite,
            Self { .. } => MessageType::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use protocol::message::{MessageFields, compress, encode_record, set_offsets_and_store_time};

    use super::*;

    fn stored(body: &[u8], sys_flag: i32, properties: &str) -> Bytes {
        let host = "10.0.0.1:10911".parse().unwrap();
        let mut out = BytesMut::new();
        let fields =
            MessageFields { sys_flag, properties, ..MessageFields::new("orders", 3, body, host, host) };
        encode_record(&fields, &mut out).unwrap();
        set_offsets_and_store_time(&mut out, 5, 700, 9);
        out.freeze()
    }

    #[test]
    fn system_properties_become_fields_and_others_stay() {
        let properties = "TAGS\u{1}t\u{2}KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}01AB\u{2}color\u{1}red\u{2}__SHARDINGKEY\u{1}g\u{2}\
                          __transactionId__\u{1}x\u{2}PGROUP\u{1}p\u{2}";
        let record = stored(b"abc", 0, properties);
        let message = StoredMessage::parse(&record).unwrap().to_message(LanguageCode::Unknown);
        let expected = [("color", "red"), ("__SHARDINGKEY", "g"), ("__transactionId__", "x")];
        assert_eq!(
            message.user_properties,
            expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
        );
        let system = message.system_properties.unwrap();
        assert_eq!((system.tag.as_deref(), system.keys.len()), (Some("t"), 2));
        assert_eq!((system.message_id.as_str(), system.message_group.as_deref()), ("01AB", Some("g")));
        assert_eq!((system.message_type, system.delivery_attempt), (MessageType::Fifo as i32, Some(1)));
        assert_eq!((system.queue_id, system.queue_offset), (3, Some(5)));
        // md5sum of "abc"
        assert_eq!(system.body_digest.unwrap().checksum, "900150983CD24FB0D6963F7D28E17F72");
    }

    #[test]
    fn a_client_gets_a_crc32_only_if_it_spells_that_as_the_others_do() {
        let digest_shape = |body, language| {
            let digest = digest(body, language);
            (digest.r#type(), digest.checksum.len())
        };
        // zlib.crc32 gives 0x352441C2 for "abc", and 0x06B9DF6F for "c".
        assert_eq!(digest(b"abc", LanguageCode::Java).checksum, "352441C2");
        assert_eq!(digest_shape(b"abc", LanguageCode::Python), (DigestType::Crc32, 8));
        assert_eq!(digest_shape(b"c", LanguageCode::Java), (DigestType::Md5, 32));
        for language in [LanguageCode::Http, LanguageCode::NodeJs, LanguageCode::Unknown] {
            assert_eq!(digest_shape(b"abc", language), (DigestType::Md5, 32));
        }
    }

    #[test]
    fn only_a_plain_body_with_a_cheap_digest_is_converted_on_a_network_thread() {
        let cheap_digest = |body: &[u8], sys_flag, language| {
            let record = stored(body, sys_flag, "");
            StoredMessage::parse(&record).unwrap().cheap_digest(language)
        };
        let (java, node) = (LanguageCode::Java, LanguageCode::NodeJs);
        let large = vec![0; INLINE_BYTES_MAX];
        assert_eq!(cheap_digest(b"abc", 0, node), Some(digest(b"abc", node)));
        // zlib.crc32 gives 0xD7978EEB for 64 KiB of zeros.
        assert_eq!(cheap_digest(&large, 0, java).unwrap().checksum, "D7978EEB");
        assert_eq!(cheap_digest(&large, 0, node), None);
        assert_eq!(cheap_digest(&vec![0; CRC_INLINE_BYTES_MAX], 0, java), None);
        assert_eq!(cheap_digest(&compress(b"abc"), sys_flag::COMPRESSED, java), None);
    }

    #[test]
    fn a_compressed_body_is_delivered_plain() {
        let body = b"hello ".repeat(1_000);
        let record = stored(&compress(&body), sys_flag::COMPRESSED, "");
        let message = StoredMessage::parse(&record).unwrap().to_message(LanguageCode::Java);
        assert_eq!(message.body, body);
        let system = message.system_properties.unwrap();
        assert_eq!(system.body_encoding, Encoding::Identity as i32);
        assert_eq!(system.message_id, "0A00000100002A9F00000000000002BC");
    }
}
