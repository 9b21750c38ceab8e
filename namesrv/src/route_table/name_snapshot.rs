//! A snapshot of one broker name's entries in the route table, which outlives its registration. No I/O.

use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::message::body_crc;
use protocol::{perm, topic};
use serde::{Deserialize, Serialize};

use crate::route_table::RouteTable;

/// In a rolling stop each leadership transfer undoes `wipeWritePerm` for a moment. A name that leaves within this time
/// afterwards still counts as closed to producers.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// The most topics that are recorded for one name. A name with more counts as having every topic.
const TOPICS_MAX: usize = 250_000;
/// The length of one hash in the file.
const HASH_DIGITS: usize = 8;

/// A broker name that is in the route table, at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameSnapshot {
    pub(crate) cluster: String,
    /// The address of the process with the smallest id.
    pub(crate) address: String,
    pub(crate) topics: TopicHashes,
    /// Whether producers may send to the name.
    pub(crate) is_open_to_producers: bool,
    pub(crate) has_master: bool,
    /// When a failover last undid `wipeWritePerm`.
    write_perm_restored_at: Option<Instant>,
}

impl NameSnapshot {
    /// The snapshot of a name whose last process leaves now.
    pub(crate) fn at_departure(&self, now: Instant) -> Self {
        let is_rolling_stop = self.write_perm_restored_at.is_some_and(|at| now < at + STOP_TIMEOUT);
        Self { is_open_to_producers: self.is_open_to_producers && !is_rolling_stop, ..self.clone() }
    }

    /// Whether any process of the name has registered its topics.
    pub(crate) fn has_topics(&self) -> bool {
        self.topics.0.as_ref().is_none_or(|hashes| !hashes.is_empty())
    }
}

impl RouteTable {
    /// The snapshot of a registered broker name. Scans every topic.
    pub(crate) fn snapshot(&self, broker_name: &str) -> Option<NameSnapshot> {
        let broker = self.brokers.get(broker_name)?;
        let (mut hashes, mut is_open_to_producers) = (Vec::new(), false);
        for (name, queues) in self.queues_of(broker_name) {
            hashes.push(hash(name));
            // A consumer group that connects to a closed name creates writable topics for its retries and dead letters.
            is_open_to_producers |=
                perm::is_writable(queues.perm) && !topic::is_retry(name) && !topic::is_dlq(name);
        }
        Some(NameSnapshot {
            cluster: broker.cluster.clone(),
            address: broker.addresses.values().next()?.clone(),
            topics: TopicHashes::new(hashes),
            is_open_to_producers,
            has_master: broker.has_master(),
            write_perm_restored_at: broker.write_perm_restored_at,
        })
    }
}

/// A set of topics that allows false positives only: the sorted hashes of their names, or `None` for all topics.
///
/// It is stored as one hexadecimal string.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Option<String>", into = "Option<String>")]
pub(crate) struct TopicHashes(Option<Arc<[u32]>>);

impl TopicHashes {
    fn new(mut hashes: Vec<u32>) -> Self {
        hashes.sort_unstable();
        hashes.dedup();
        Self((hashes.len() <= TOPICS_MAX).then(|| hashes.into()))
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|hashes| hashes.binary_search(&hash(topic)).is_ok())
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        match (&self.0, &other.0) {
            (Some(own), Some(other)) => Self::new([&own[..], &other[..]].concat()),
            _ => Self(None),
        }
    }
}

impl From<TopicHashes> for Option<String> {
    fn from(topics: TopicHashes) -> Self {
        let mut text = String::new();
        for hash in topics.0?.iter() {
            write!(text, "{hash:0HASH_DIGITS$x}").expect("writing to a String cannot fail");
        }
        Some(text)
    }
}

impl TryFrom<Option<String>> for TopicHashes {
    type Error = &'static str;

    fn try_from(text: Option<String>) -> Result<Self, Self::Error> {
        let Some(text) = text else { return Ok(Self(None)) };
        let parse = |start: usize| u32::from_str_radix(text.get(start..start + HASH_DIGITS)?, 16).ok();
        let hashes: Option<Vec<u32>> = (0..text.len()).step_by(HASH_DIGITS).map(parse).collect();
        hashes.map(Self::new).ok_or("each topic hash must have 8 hexadecimal digits")
    }
}

/// The hashes are stored, so this function must never change.
fn hash(topic: &str) -> u32 {
    body_crc(topic.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_beyond_the_limit_contains_every_topic_also_after_a_restart() {
        for (count, is_exact) in [(TOPICS_MAX, true), (TOPICS_MAX + 1, false)] {
            let topics = TopicHashes::new(Vec::from_iter(0..count as u32));
            let read: TopicHashes = serde_json::from_str(&serde_json::to_string(&topics).unwrap()).unwrap();
            assert!(read == topics && read.contains("other") != is_exact);
        }
    }

    #[test]
    fn corrupt_hashes_are_an_error() {
        for text in ["0123456", "0123456z", "0123456é0123456"] {
            assert!(TopicHashes::try_from(Some(text.to_owned())).is_err(), "{text}");
        }
    }
}
