//! Converts stored records to gRPC messages.
//!
//! Invariant: a body is delivered uncompressed, because most clients cannot decompress it, and its digest covers the
//! delivered bytes. System properties become fields; only [`EXPOSED_PROPERTIES`] also appear as user properties.

use bytes::Bytes;
use data_encoding::HEXUPPER;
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

pub(super) async fn convert_record(
    runtime: &Runtime,
    record: Bytes,
    language: LanguageCode,
) -> Option<Message> {
    let convert = move |record: &Bytes| Some(StoredMessage::parse(record).ok()?.to_message(language));
    let view = StoredMessage::parse(&record).ok()?.view;
    let is_cheap = record.len() <= INLINE_BYTES_MAX
        || (record.len() <= CRC_INLINE_BYTES_MAX && portable_crc(view.body, language).is_some());
    if view.sys_flag & sys_flag::COMPRESSED != 0 || !is_cheap {
        return runtime.run_blocking(move || convert(&record)).await;
    }
    convert(&record)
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
        let Self { record, view } = self;
        let (body, encoding) = plain_body(record, &view);
        let mut system = SystemProperties {
            body_digest: Some(digest(&body, language)),
            body_encoding: encoding as i32,
            born_timestamp: Some(Timestamp::from_ms(view.born_timestamp)),
            store_timestamp: Some(Timestamp::from_ms(view.store_timestamp)),
            store_host: view.store_host.to_string(),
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
                names::UNIQ_KEY => value.clone_into(&mut system.message_id),
                names::BORN_HOST => value.clone_into(&mut system.born_host),
                names::SHARDING_KEY => system.message_group = Some(value.to_owned()),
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
                _ => {}
            }
            if !is_system(name) {
                message.user_properties.insert(name.to_owned(), value.to_owned());
            }
            flags.add_property(name, value);
        }
        if system.message_id.is_empty() {
            system.message_id = view.offset_message_id().text();
        }
        if system.born_host.is_empty() {
            system.born_host = view.born_host.to_string();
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
fn portable_crc(body: &[u8], language: LanguageCode) -> Option<u32> {
    HEX_CRC_CLIENTS.contains(&language).then(|| crc32fast::hash(body)).filter(|crc| *crc >= 0x1000_0000)
}

/// Prefers a CRC32. All clients accept an MD5, but it costs both sides far more.
fn digest(body: &[u8], language: LanguageCode) -> Digest {
    if let Some(crc) = portable_crc(body, language) {
        return Digest { r#type: DigestType::Crc32 as i32, checksum: format!("{crc:X}") };
    }
    Digest { r#type: DigestType::Md5 as i32, checksum: HEXUPPER.encode(&md5::Md5::digest(body)) }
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
