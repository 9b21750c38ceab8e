//! The format of the object that holds one log segment. It is persisted, so it must never change.
//!
//! An object is a sequence of [blocks](crate::block), grouped into sections whose entries are sorted by key. Each
//! section has a pointer block with the first key of each of its blocks. The footer points to the pointer blocks, and
//! the catalog has the footer's handle. The two queue directories, the pointer blocks and the footer come last, and
//! form the object's *index*. Numbers are big-endian.

use bytes::{Buf, BufMut};

/// A sorted list of entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub(crate) enum Section {
    /// [`MessageAddress`] → the record, which contains its queue offset.
    Messages = 1,
    /// Hash of topic and key (`u64`), position (`u64`) → the message's [`MessageAddress`]. An object may have several
    /// such sections.
    Keys = 2,
    /// Position (`u64`) → the message's [`MessageAddress`].
    Positions = 3,
    /// [`MessageAddress`] in a light queue (RocketMQ's LMQ) → the message's [`MessageAddress`], store time (`i64`).
    Light = 4,
    /// The directory of consume queues: [`summary_key`] → [`QueueSummary`].
    Queues = 5,
    /// The directory of light queues.
    LightQueues = 6,
}

impl Section {
    pub(crate) const ALL: [Self; 6] =
        [Self::Messages, Self::Keys, Self::Positions, Self::Light, Self::Queues, Self::LightQueues];

    /// The target size of a block. Messages are read sequentially, so theirs are larger; the other sections are
    /// searched.
    pub(crate) fn block_bytes(self) -> usize {
        match self {
            Self::Messages => 256 << 10,
            Self::Keys | Self::Positions | Self::Light => 64 << 10,
            Self::Queues | Self::LightQueues => 16 << 10,
        }
    }
}

/// A queue's number in the object (`u32`), and an offset in that queue (`u64`).
pub(crate) type MessageAddress = [u8; 12];

/// The length of the prefix that the addresses of one queue share.
pub(crate) const QUEUE_NUMBER_BYTES: usize = 4;

pub(crate) fn message_address(queue_number: u32, offset: u64) -> MessageAddress {
    let mut address = MessageAddress::default();
    address[..QUEUE_NUMBER_BYTES].copy_from_slice(&queue_number.to_be_bytes());
    address[QUEUE_NUMBER_BYTES..].copy_from_slice(&offset.to_be_bytes());
    address
}

/// The queue number of the address at the start of these bytes.
pub(crate) fn queue_number_of(mut address: &[u8]) -> u32 {
    address.get_u32()
}

pub(crate) fn offset_of(address: &[u8]) -> u64 {
    (&address[QUEUE_NUMBER_BYTES..]).get_u64()
}

pub(crate) fn light_store_time_ms(value: &[u8]) -> i64 {
    (&value[size_of::<MessageAddress>()..]).get_i64()
}

/// A queue's key in a directory: its topic or light queue name, a zero byte, and the queue id (`u32`).
pub(crate) fn summary_key(name: &str, queue_id: u32) -> Vec<u8> {
    [name.as_bytes(), &[0], &queue_id.to_be_bytes()].concat()
}

pub(crate) fn parse_summary_key(summary_key: &[u8]) -> (&str, u32) {
    let (name, mut id) = summary_key.split_at(summary_key.len() - 4);
    (std::str::from_utf8(&name[..name.len() - 1]).unwrap_or_default(), id.get_u32())
}

/// The limit on tags in a summary.
const TAGS_MAX: usize = 8;

/// A summary of one queue's messages in an object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueSummary {
    /// The queue's number, unique in the object.
    pub(crate) number: u32,
    /// The offset of the first message.
    pub first: u64,
    /// The offset after the last message.
    pub end: u64,
    /// The number of messages. Some offsets may have none.
    pub(crate) count: u64,
    /// The total size of the messages.
    pub(crate) bytes: u64,
    /// The log position of the first message.
    pub first_position: u64,
    /// The log position of the last message.
    pub last_position: u64,
    /// The store time of the first message.
    pub first_ms: i64,
    /// The latest store time.
    pub last_ms: i64,
    /// The hash codes of all tags; empty if there are too many, or they are unknown.
    tags: Vec<i64>,
}

impl QueueSummary {
    pub(crate) fn new(number: u32) -> Self {
        Self { number, ..Self::default() }
    }

    /// Counts the next message.
    pub(crate) fn add(&mut self, offset: u64, position: u64, stored_ms: i64) {
        if self.count == 0 {
            (self.first, self.first_position, self.first_ms) = (offset, position, stored_ms);
        }
        (self.end, self.last_position, self.last_ms) = (offset + 1, position, self.last_ms.max(stored_ms));
        self.count += 1;
    }

    /// Records the size and tag of the message that was added last.
    pub(crate) fn record_size_and_tag(&mut self, bytes: usize, tags_code: i64) {
        self.bytes += bytes as u64;
        if (self.count == 1 || !self.tags.is_empty()) && !self.tags.contains(&tags_code) {
            self.tags.push(tags_code);
            if self.tags.len() > TAGS_MAX {
                self.tags.clear();
            }
        }
    }

    pub(crate) fn may_have_tags(&self, tag_filter: &dyn Fn(i64) -> bool) -> bool {
        self.tags.is_empty() || self.tags.iter().any(|code| tag_filter(*code))
    }

    /// Encodes the fields in declaration order: 4 bytes for `number`, and 8 for each other field and each tag.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let counts = [self.first, self.end, self.count, self.bytes, self.first_position, self.last_position];
        let mut value = self.number.to_be_bytes().to_vec();
        counts.into_iter().for_each(|count| value.put_u64(count));
        [self.first_ms, self.last_ms].iter().chain(&self.tags).for_each(|signed| value.put_i64(*signed));
        value
    }

    pub(crate) fn decode(mut value: &[u8]) -> Self {
        let number = value.get_u32();
        let [first, end, count, bytes, first_position, last_position] = [(); 6].map(|()| value.get_u64());
        let [first_ms, last_ms] = [(); 2].map(|()| value.get_i64());
        let tags = std::iter::from_fn(|| value.try_get_i64().ok()).collect();
        Self { number, first, end, count, bytes, first_position, last_position, first_ms, last_ms, tags }
    }
}
