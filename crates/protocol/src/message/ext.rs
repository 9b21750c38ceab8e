//! `MessageExt`: a received message with everything owned or shared, for clients and tools.

use std::io::Read;
use std::net::SocketAddr;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{ZlibDecoder, ZlibEncoder};
use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::StreamingDecoder;

use super::view::MessageView;
use crate::error::MessageError;
use crate::properties::{self, Properties};
use crate::sys_flag;

/// The limit on a decompressed body. Larger messages cannot be sent.
pub const BODY_BYTES_MAX: usize = 4 * crate::frame::FRAME_BYTES_MAX;

/// One message as a client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageExt {
    /// The topic.
    pub topic: String,
    /// The queue.
    pub queue_id: i32,
    /// Index in its queue.
    pub queue_offset: u64,
    /// The application's flag.
    pub flag: i32,
    /// System bits as stored.
    pub sys_flag: i32,
    /// Length of the stored record.
    pub store_size: usize,
    /// The commit log offset.
    pub physical_offset: u64,
    /// When the producer created the message, in Unix milliseconds.
    pub born_timestamp: i64,
    /// The producer's address.
    pub born_host: SocketAddr,
    /// When the broker stored it, in Unix milliseconds.
    pub store_timestamp: i64,
    /// The broker's address.
    pub store_host: SocketAddr,
    /// How often its consumption has failed.
    pub reconsume_times: i32,
    /// Physical offset of the half message.
    pub prepared_transaction_offset: i64,
    /// Checksum of the stored body.
    pub body_crc: u32,
    /// All properties.
    pub properties: Properties,
    /// The decompressed body.
    pub body: Bytes,
}

impl MessageExt {
    /// Reads the record at the front of `bytes`; the body stays a slice of them unless it was compressed.
    pub fn decode(bytes: &Bytes) -> Result<Self, MessageError> {
        let view = MessageView::parse(bytes)?;
        let body = bytes.slice_ref(view.body);
        let body =
            if view.sys_flag & sys_flag::COMPRESSED == 0 { body } else { decompress(&body, view.sys_flag)? };
        Ok(Self {
            topic: view.topic.to_owned(),
            queue_id: view.queue_id,
            queue_offset: view.queue_offset,
            flag: view.flag,
            sys_flag: view.sys_flag,
            store_size: view.bytes.len(),
            physical_offset: view.physical_offset,
            born_timestamp: view.born_timestamp,
            born_host: view.born_host,
            store_timestamp: view.store_timestamp,
            store_host: view.store_host,
            reconsume_times: view.reconsume_times,
            prepared_transaction_offset: view.prepared_transaction_offset,
            body_crc: view.body_crc,
            properties: Properties::parse(&view.all_properties()),
            body,
        })
    }

    /// The id that encodes the store host and the commit log offset.
    pub fn offset_message_id(&self) -> String {
        let id = crate::message_id::OffsetMessageId {
            store_host: self.store_host,
            physical_offset: self.physical_offset,
        };
        id.text()
    }

    /// What RocketMQ's clients call the message id: the unique key, else the offset message id.
    pub fn message_id(&self) -> String {
        self.properties.get(properties::UNIQ_KEY).map_or_else(|| self.offset_message_id(), str::to_owned)
    }

    /// The tag.
    pub fn tags(&self) -> Option<&str> {
        self.properties.get(properties::TAGS)
    }

    /// The keys.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        properties::keys(self.properties.get(properties::KEYS).unwrap_or_default())
    }
}

/// Decodes the body of a pull response: consecutive records. Fails at the first malformed one.
pub fn decode_all(body: &Bytes) -> Result<Vec<MessageExt>, MessageError> {
    decode_each(body).collect()
}

/// Like [`decode_all`], but lazy, so that only one decompressed body need be in memory. Ends after an error.
pub fn decode_each(body: &Bytes) -> impl Iterator<Item = Result<MessageExt, MessageError>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        (at < body.len()).then(|| {
            let message = MessageExt::decode(&body.slice(at..));
            at = message.as_ref().map_or(body.len(), |message| at + message.store_size);
            message
        })
    })
}

/// Compresses a body as producers do: zlib, level 5. Set `sys_flag::COMPRESSED` with it.
pub fn compress(body: &[u8]) -> Vec<u8> {
    let mut compressed = Vec::with_capacity(body.len() / 2);
    ZlibEncoder::new(body, Compression::new(5))
        .read_to_end(&mut compressed)
        .expect("in-memory compression cannot fail");
    compressed
}

fn decompress(body: &[u8], sys_flag: i32) -> Result<Bytes, MessageError> {
    let error = MessageError::Inflate { len: body.len(), max: BODY_BYTES_MAX };
    // Source: RocketMQ `CompressionType`.
    let reader: Box<dyn Read + '_> = match sys_flag::compression(sys_flag) {
        0 | 3 => Box::new(ZlibDecoder::new(body)),
        1 => Box::new(FrameDecoder::new(body)),
        2 => match StreamingDecoder::new(body) {
            Ok(decoder) => Box::new(decoder),
            Err(_) => return Err(error),
        },
        other => return Err(MessageError::Compression(other)),
    };
    let mut decompressed = Vec::new();
    let read = reader.take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut decompressed);
    match read {
        Ok(len) if len <= BODY_BYTES_MAX => Ok(Bytes::from(decompressed)),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::BytesMut;

    use super::*;
    use crate::message::{MessageFields, encode_record, set_offsets_and_store_time};

    fn stored(body: &[u8], sys_flag: i32) -> Bytes {
        let host = "10.0.0.1:10911".parse().unwrap();
        let properties = "KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}ABC\u{2}";
        let mut out = BytesMut::new();
        let fields =
            MessageFields { sys_flag, properties, ..MessageFields::new("TopicA", 3, body, host, host) };
        encode_record(&fields, &mut out).unwrap();
        set_offsets_and_store_time(&mut out, 5, 700, 9);
        out.freeze()
    }

    #[test]
    fn a_compressed_body_is_decompressed() {
        let body = b"hello hello hello hello hello".repeat(100);
        for zlib in [0, 0x300] {
            let message = MessageExt::decode(&stored(&compress(&body), sys_flag::COMPRESSED | zlib)).unwrap();
            assert_eq!(message.body, body);
            assert_eq!(message.keys().collect::<Vec<_>>(), ["k1", "k2"]);
            assert_eq!(message.message_id(), "ABC");
        }
        let unknown = stored(b"x", sys_flag::COMPRESSED | 0x500);
        assert_eq!(MessageExt::decode(&unknown), Err(MessageError::Compression(5)));
        assert_matches!(MessageExt::decode(&stored(b"no zlib", 1)), Err(MessageError::Inflate { .. }));
    }

    /// Bytes from the reference implementations: `lz4.frame.compress(b"hello " * 20)`, `zstandard.ZstdCompressor().compress(…)`.
    #[test]
    fn lz4_and_zstd_bodies_are_decompressed() {
        let lz4 = "04224d186840780000000000000081100000006f68656c6c6f2006005a50656c6c6f2000000000";
        let zstd = "28b52ffd00586d00003068656c6c6f2001002f692902";
        for (kind, digits) in [(0x100, lz4), (0x200, zstd)] {
            let body = data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap();
            let message = MessageExt::decode(&stored(&body, sys_flag::COMPRESSED | kind)).unwrap();
            assert_eq!(message.body, "hello ".repeat(20));
            let broken = MessageExt::decode(&stored(&body[..8], sys_flag::COMPRESSED | kind));
            assert_matches!(broken, Err(MessageError::Inflate { .. }));
        }
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        let bomb = compress(&vec![0; BODY_BYTES_MAX + 1]);
        assert_matches!(MessageExt::decode(&stored(&bomb, 1)), Err(MessageError::Inflate { .. }));
    }

    #[test]
    fn a_pull_body_is_read_record_by_record() {
        let body = Bytes::from([stored(b"a", 0), stored(b"b", 0)].concat());
        let messages = decode_all(&body).unwrap();
        assert_eq!(messages.iter().map(|message| &message.body[..]).collect::<Vec<_>>(), [b"a", b"b"]);
        assert!(decode_all(&body.slice(..body.len() - 1)).is_err());
    }
}
