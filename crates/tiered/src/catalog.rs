//! The catalog of tiered storage: the replicated list of uploaded objects, one per log segment, and each queue's span
//! in them.
//!
//! Invariants:
//! - A change applies only at the revision for which it was made, and an object's name contains that revision. So once
//!   the revision has advanced, no leader can commit an unlisted object of an earlier revision.
//! - An object's messages of a consume queue are live only inside the queue's [`QueueSpan`]. That hides expired
//!   messages, and hides those of a deleted topic from a new topic with the same name.

use std::cmp::Ordering::{self, Greater, Less};
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::block::BlockHandle;
use crate::object_list::{ListPage, ObjectList, apply_edit};
use crate::retention::TieredRetention;

/// The directory of the objects in a bucket.
pub(crate) const SEGMENTS: &str = "segments";
/// The directory of the *pages* in a bucket: blocks that list the older objects, so that the catalog stays small.
pub(crate) const PAGES: &str = "pages";

/// Describes the object that holds one segment of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentObject {
    /// The log position at which the segment starts.
    pub segment: u64,
    /// Where the segment ends.
    pub end: u64,
    /// The catalog's revision at the upload.
    pub revision: u64,
    /// Random: no two uploads have the same name.
    pub id: u64,
    /// The object's size.
    pub bytes: u64,
    /// The byte offset of the object's index, which runs to its end.
    pub(crate) index_at: u64,
    pub(crate) footer: BlockHandle,
    /// The earliest store time of its messages; 0 without any.
    pub first_ms: i64,
    /// The latest store time of its messages.
    pub last_ms: i64,
    /// Whether this describes a [`ListPage`] instead of a segment's object, with its only block as the footer.
    #[serde(skip)]
    pub(crate) is_page: bool,
}

impl SegmentObject {
    /// Describes an object that is yet to be written.
    pub fn new(segment: std::ops::Range<u64>, revision: u64, id: u64) -> Self {
        Self { segment: segment.start, end: segment.end, revision, id, ..Self::default() }
    }

    /// The key in the bucket.
    pub fn key(&self) -> String {
        format!("{}/{}", if self.is_page { PAGES } else { SEGMENTS }, self.name())
    }

    /// Whether both objects were built from the same messages. A rewrite keeps the times; an object of the same segment
    /// with other times comes from a diverged log.
    pub fn has_same_messages(&self, other: &Self) -> bool {
        (self.first_ms, self.last_ms) == (other.first_ms, other.last_ms)
    }

    pub(crate) fn name(&self) -> String {
        format!("{:020}-{}-{:016x}", self.segment, self.revision, self.id)
    }

    /// Parses the key of an object or page.
    pub(crate) fn parse_key(key: &str) -> Option<Self> {
        let (directory, name) = key.split_once('/')?;
        let mut parts = name.splitn(3, '-');
        let mut number = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        let (segment, revision, id) = (number(10)?, number(10)?, number(16)?);
        let object = Self { is_page: directory == PAGES, ..Self::new(segment..segment, revision, id) };
        (object.key() == key).then_some(object)
    }
}

/// The part of a consume queue that is live in the objects: neither expired nor deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpan {
    /// Only the objects of segments from this position on are live for the queue.
    pub since: u64,
    /// The queue's first offset in those objects.
    pub min: u64,
    /// The offset after the last uploaded message. A store that has lost the queue's files resumes there.
    pub end: u64,
}

/// The spans of queues, by topic and queue id.
pub type QueueSpans = BTreeMap<String, BTreeMap<u32, QueueSpan>>;

/// The replicated state of tiered storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// Identifies the store that owns the bucket's prefix. Random, chosen at the first revision and again when a store
    /// takes the prefix over. 0 in a read-only store.
    pub identity: u64,
    /// Grows with each change of the objects; 0 while tiered storage was never used.
    pub revision: u64,
    /// Random for each revision: a copy of a store may reach the same revision with other objects.
    pub token: u64,
    /// The log is uploaded up to here.
    pub end: u64,
    /// The objects.
    pub objects: ObjectList,
    /// The consume queues that have, or had, messages in the objects.
    pub queues: QueueSpans,
    /// The current retention. While the Raft group's version is below 5, only the bucket's manifest (metadata snapshot) has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<TieredRetention>,
    /// A recent time of the clock by which objects expire, if the broker has no other replica's clock to compare with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
}

/// A change of the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// These queues have messages in the next object to be committed. A known queue only gets its new end, unless it
    /// restarts at 0: a crash may have hidden its topic's deletion from the catalog.
    Extend {
        /// The revision at which this applies.
        at: u64,
        /// The queues.
        queues: QueueSpans,
    },
    /// The first messages of these queues have expired.
    Expire {
        /// The revision at which this applies.
        at: u64,
        /// The new starts of the queues.
        queues: QueueSpans,
    },
    /// Expired messages of these queues are live again.
    Revive {
        /// The revision at which this applies.
        at: u64,
        /// The new starts of the queues.
        queues: QueueSpans,
    },
    /// Sets the retention.
    Retain {
        /// The default retention of messages.
        hours: u64,
        /// How long removed objects stay in the bucket.
        grace_hours: u64,
        /// The topics whose hours change; `None` removes one.
        topics: BTreeMap<String, Option<u64>>,
    },
    /// Sets [`Catalog::time_ms`].
    Time {
        /// Milliseconds since 1970.
        ms: i64,
    },
    /// Adds and removes objects.
    Commit {
        /// The revision at which this applies.
        at: u64,
        /// The next revision.
        revision: u64,
        /// The next revision's token.
        token: u64,
        /// The new objects. Each replaces the existing object of its segment, if any.
        chosen: Vec<SegmentObject>,
        /// The segments whose objects are removed.
        removed: Vec<u64>,
        /// All pages of the [`ObjectList`], if they change. Objects that they cover leave its tail.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pages: Option<Vec<ListPage>>,
    },
    /// The segments from this position on must be uploaded again: the log has lost its tail, or the bucket has lost
    /// their list.
    Truncate {
        /// The start of a segment.
        end: u64,
    },
}

impl Catalog {
    /// Applies a change; one for another revision has no effect.
    pub fn apply(&mut self, change: CatalogChange) {
        match change {
            CatalogChange::Extend { at, queues } if at == self.revision => {
                for (topic, queues) in queues {
                    let spans = self.queues.entry(topic).or_default();
                    for (id, new) in queues {
                        let earlier = spans.get(&id).filter(|_| new.min > 0);
                        spans.insert(
                            id,
                            earlier.map_or(new, |earlier| QueueSpan { end: new.end, ..*earlier }),
                        );
                    }
                }
            }
            CatalogChange::Expire { at, queues } if at == self.revision => self.move_starts(queues, Greater),
            CatalogChange::Revive { at, queues } if at == self.revision => self.move_starts(queues, Less),
            CatalogChange::Retain { hours, grace_hours, topics } => {
                let retention = self.retention.get_or_insert_default();
                (retention.hours, retention.grace_hours) = (hours, grace_hours);
                for (topic, hours) in topics {
                    retention.topics.remove(&topic);
                    retention.topics.extend(hours.map(|hours| (topic, hours)));
                }
            }
            CatalogChange::Time { ms } => self.time_ms = Some(ms),
            CatalogChange::Commit { at, revision, token, chosen, removed, pages } if at == self.revision => {
                if at == 0 {
                    self.identity = token;
                }
                (self.revision, self.token) = (revision, token);
                self.end = chosen.iter().map(|object| object.end).fold(self.end, u64::max);
                self.objects.pages = pages.map_or_else(|| Arc::clone(&self.objects.pages), Arc::new);
                let pages_end = self.objects.pages_end();
                let tail = Arc::make_mut(&mut self.objects.tail);
                tail.retain(|object| object.segment >= pages_end);
                apply_edit(tail, &chosen, &removed);
            }
            CatalogChange::Truncate { end } if end < self.end => {
                // Change the token, because no manifest matches the truncated catalog.
                (self.end, self.token) = (end, runtime::hash_u64(self.token ^ end));
                self.objects.truncate(end);
                self.queues.values_mut().for_each(|starts| starts.retain(|_, start| start.since < end));
            }
            _ => {}
        }
    }

    /// The span of a consume queue, if the objects ever had messages of it.
    pub fn span_of(&self, topic: &str, queue_id: u32) -> Option<QueueSpan> {
        self.queues.get(topic)?.get(&queue_id).copied()
    }

    /// Whether an object's messages of this queue are live.
    pub(crate) fn is_live(&self, topic: &str, queue_id: u32, object: &SegmentObject) -> bool {
        self.span_of(topic, queue_id).is_some_and(|start| start.since <= object.segment)
    }

    /// Removes a deleted topic. Returns whether it had uploaded messages.
    pub fn remove_topic(&mut self, topic: &str) -> bool {
        self.retention.iter_mut().for_each(|retention| _ = retention.topics.remove(topic));
        self.queues.remove(topic).is_some()
    }

    /// Whether this store was restored or copied, and has not taken over the bucket's prefix.
    pub fn is_read_only(&self) -> bool {
        self.identity == 0 && self.revision > 0
    }

    /// The changes, for one log entry, that set a new identity and revision. They pass through revision 0, where every
    /// release adopts the token as the identity.
    pub fn identity_changes(&self, identity: u64, revision: u64) -> [CatalogChange; 2] {
        [(self.revision, 0), (0, revision)].map(|(at, revision)| {
            let (chosen, removed) = Default::default();
            CatalogChange::Commit { at, revision, token: identity, chosen, removed, pages: None }
        })
    }

    /// Moves the starts of queues, but only in `direction`.
    fn move_starts(&mut self, queues: QueueSpans, direction: Ordering) {
        for (topic, queues) in queues {
            for (id, new) in queues {
                if let Some(start) = self.queues.get_mut(&topic).and_then(|starts| starts.get_mut(&id))
                    && new.since.cmp(&start.since) == direction
                {
                    *start = QueueSpan { end: start.end, ..new };
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(segment: u64, revision: u64, id: u64) -> SegmentObject {
        SegmentObject { segment, end: segment + 10, revision, id, ..SegmentObject::default() }
    }

    fn choose(object: SegmentObject) -> CatalogChange {
        let at = object.revision;
        CatalogChange::Commit {
            at,
            revision: at + 1,
            token: object.id,
            chosen: vec![object],
            removed: Vec::new(),
            pages: None,
        }
    }

    #[test]
    fn of_two_uploads_of_a_segment_the_first_entry_wins() {
        let mut catalog = Catalog::default();
        let (first, second) = (object(0, 0, 7), object(0, 0, 8));
        catalog.apply(choose(first));
        catalog.apply(choose(second));
        assert_eq!((catalog.objects.tail.as_slice(), catalog.end), (&[first][..], 10));
    }

    /// Replicas of release 0.3.0 compare digests of these bytes, and apply these entries.
    #[test]
    fn without_pages_and_a_retention_the_encoding_is_that_of_the_first_release() {
        let (mut catalog, change) = (Catalog::default(), choose(object(0, 0, 7)));
        let object = r#"{"segment":0,"end":10,"revision":0,"id":7,"bytes":0,"index_at":0,"footer":{"at":0,"bytes":0,"raw_bytes":0,"crc":0},"first_ms":0,"last_ms":0}"#;
        let entry =
            format!(r#"{{"Commit":{{"at":0,"revision":1,"token":7,"chosen":[{object}],"removed":[]}}}}"#);
        assert_eq!(serde_json::to_string(&change).unwrap(), entry);
        catalog.apply(change);
        let table =
            format!(r#"{{"identity":7,"revision":1,"token":7,"end":10,"objects":[{object}],"queues":{{}}}}"#);
        assert_eq!(serde_json::to_string(&catalog).unwrap(), table);
        assert_eq!(serde_json::from_str::<Catalog>(&table).unwrap(), catalog);
    }

    #[test]
    fn an_expiry_neither_brings_a_deleted_queue_back_nor_moves_one_backwards() {
        let starts = |topic: &str, since| {
            QueueSpans::from([(topic.to_owned(), [(0, QueueSpan { since, min: since, end: 99 })].into())])
        };
        let mut catalog = Catalog::default();
        catalog.apply(CatalogChange::Extend { at: 0, queues: starts("kept", 20) });
        for queues in [starts("deleted", 30), starts("kept", 10)] {
            catalog.apply(CatalogChange::Expire { at: 0, queues });
        }
        assert_eq!(catalog.queues, starts("kept", 20));
    }
}
