//! The messages that producers send to each topic, by type. Source of the types and bounds: RocketMQ `TopicMessageType` and
//! `BrokerMetricsManager`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::RwLock;

/// Upper bounds of the sizes of messages, in bytes.
pub const SIZE_BOUNDS: [u64; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];

/// The type of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageType {
    /// None of the others.
    Normal,
    /// It has a sharding key: messages with the same key stay in order.
    Fifo,
    /// It is delivered later.
    Delay,
    /// It is delivered when its transaction is committed.
    Transaction,
}

impl MessageType {
    /// All types.
    pub const ALL: [Self; 4] = [Self::Normal, Self::Fifo, Self::Delay, Self::Transaction];

    /// The type's name in labels.
    pub fn label(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Fifo => "fifo",
            Self::Delay => "delay",
            Self::Transaction => "transaction",
        }
    }
}

/// Messages of one type in one topic.
#[derive(Debug, Default)]
pub struct Traffic {
    messages: AtomicU64,
    bytes: AtomicU64,
    sizes: [AtomicU64; SIZE_BOUNDS.len() + 1],
}

impl Traffic {
    fn add(&self, messages: u64, bytes: u64) {
        self.messages.fetch_add(messages, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
        let size = bytes.checked_div(messages).unwrap_or_default();
        self.sizes[SIZE_BOUNDS.partition_point(|bound| *bound < size)].fetch_add(messages, Relaxed);
    }

    /// The number of messages.
    pub fn messages(&self) -> u64 {
        self.messages.load(Relaxed)
    }

    /// The total size of the messages.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The message count per bucket of [`SIZE_BOUNDS`], not cumulative. The last bucket is above all bounds.
    pub fn sizes(&self) -> [u64; SIZE_BOUNDS.len() + 1] {
        std::array::from_fn(|bucket| self.sizes[bucket].load(Relaxed))
    }
}

/// The messages sent to one topic.
#[derive(Debug, Default)]
pub struct TopicTraffic {
    types: [Traffic; MessageType::ALL.len()],
}

impl TopicTraffic {
    pub(super) fn add(&self, message_type: MessageType, messages: u64, bytes: u64) {
        self.types[message_type as usize].add(messages, bytes);
    }

    /// The traffic of each type that occurred.
    pub fn by_type(&self) -> impl Iterator<Item = (MessageType, &Traffic)> {
        MessageType::ALL.into_iter().zip(&self.types).filter(|(_, traffic)| traffic.messages() > 0)
    }
}

/// The sent messages, by topic. They are kept when the topic's configuration changes.
#[derive(Debug, Default)]
pub struct IncomingTraffic {
    topics: RwLock<HashMap<Box<str>, Arc<TopicTraffic>>>,
}

impl IncomingTraffic {
    pub(super) fn get_or_create(&self, topic: &str) -> Arc<TopicTraffic> {
        if let Some(existing) = self.topics.read().get(topic) {
            return Arc::clone(existing);
        }
        Arc::clone(self.topics.write().entry(topic.into()).or_default())
    }

    pub(super) fn remove(&self, topic: &str) {
        self.topics.write().remove(topic);
    }

    /// All topics, sorted.
    pub fn all(&self) -> Vec<(Box<str>, Arc<TopicTraffic>)> {
        let topics = self.topics.read();
        let mut all: Vec<_> =
            topics.iter().map(|(name, traffic)| (name.clone(), Arc::clone(traffic))).collect();
        all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        all
    }
}
