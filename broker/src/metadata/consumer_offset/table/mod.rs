//! The offset of each consumer group in each queue, and the resets pending for a group's next pull.
//!
//! Consumers report offsets often and mostly one-way, so these are only buffered. The buffer is proposed to the log a few
//! times a second, and before every read that must be up to date. Rejected proposals are buffered again.
//!
//! Invariants:
//! - The last commit wins, even if it moves backwards; resets rely on that.
//! - Commits are ignored while the queue has a pending reset.
//! - The table holds at most `limit` offsets, plus a reserve that light queues (RocketMQ's LMQ) cannot use.
//! - Existing offsets are updated under the read lock, so consumers do not block each other. A full scan relocks for
//!   each group.

mod buffer;
mod file;
mod first_pulls;
mod light;
mod losses;
mod provenance;
mod queue_offset;
mod resets;
mod slave_commits;
mod snapshot;
mod starts;
mod tombstones;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use progress::LossChange;
use protocol::topic::DEAD_LETTERS_GROUP;
use runtime::Activity;
use serde::{Deserialize, Serialize};

use self::first_pulls::FirstPulls;
pub(crate) use self::first_pulls::hash_of;
pub(crate) use self::light::{LIGHT_GROUP_SEPARATOR, is_topic_or_lite_child};
use self::losses::SharedLossEpochs;
pub(crate) use self::provenance::QueueConsumer;
use self::provenance::VerifiedReaders;
use self::queue_offset::{NONE, QueueOffset};
use self::resets::SharedResets;
use self::slave_commits::SlaveCommit;
use self::snapshot::{OffsetSnapshot, OffsetSnapshotRef};
use self::starts::StartsState;
pub(crate) use self::starts::{GroupStart, Outage, StartChange};
use self::tombstones::Tombstones;
use crate::error::BrokerError;
use crate::state::{
    Change, Digest, Effect, StateError, Table, TableFile, TableId, decode, encode, split_into_changes,
};

const TABLE: TableId = TableId::ConsumerOffsets;

/// Queue id → offset.
pub type QueueOffsets = BTreeMap<u32, i64>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OffsetCommit {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) queue: u32,
    /// The offset of the next message for the group.
    pub(crate) offset: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OffsetChange {
    /// Commits offsets. If all are [`NONE`], it removes offsets of one group in one topic.
    Commit {
        commits: Vec<OffsetCommit>,
        /// Records a loss of the log's tail. Not a variant: early releases ignore unknown fields, but reject unknown variants.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        loss: Option<LossChange>,
        /// Records where in the log new groups start. Not a variant, for the same reason as `loss`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        starts: Vec<StartChange>,
    },
    /// Resets a group to other offsets.
    Reset { group: String, topic: String, offsets: QueueOffsets },
    /// Ends a pending reset: the group has moved to the reset offset of the queue.
    TakeReset { group: String, topic: String, queue: u32 },
    /// Copies the offsets of one group to another, in one topic or in all.
    Clone { source: String, target: String, topic: Option<String> },
    /// Removes the offsets of a topic, and of the lite topics below it.
    RemoveTopic { topic: String },
    /// Removes the offsets of a group.
    RemoveGroup { group: String },
    /// Like a `Commit` with only `loss`. Only read from old logs.
    Loss(LossChange),
}

impl OffsetChange {
    pub(crate) fn commit(group: &str, topic: &str, queue: u32, offset: i64) -> Self {
        let commit = OffsetCommit { group: group.to_owned(), topic: topic.to_owned(), queue, offset };
        Self::Commit { commits: vec![commit], loss: None, starts: Vec::new() }
    }
}

fn commit_all(commits: Vec<OffsetCommit>) -> Vec<Change> {
    let bytes_of = |commit: &OffsetCommit| commit_bytes(&commit.group, &commit.topic);
    split_into_changes(commits, bytes_of, |commits| {
        OffsetChange::Commit { commits, loss: None, starts: Vec::new() }.into()
    })
}

fn commit_bytes(group: &str, topic: &str) -> usize {
    // 80 bytes cover the JSON keys, the queue id and the offset.
    group.len() + topic.len() + 80
}

impl From<OffsetChange> for Change {
    fn from(change: OffsetChange) -> Self {
        Self::new(TABLE, &change)
    }
}

/// Group, topic, queue id.
type QueueKey = (Arc<str>, Arc<str>, u32);
type OffsetsByTopic = HashMap<Arc<str>, HashMap<u32, QueueOffset>>;
type OffsetsByGroup = HashMap<Arc<str>, OffsetsByTopic>;

/// The offsets of all groups.
#[derive(Debug)]
pub struct OffsetTable {
    groups: RwLock<OffsetsByGroup>,
    /// A `(topic, group)` index of `groups`, updated under its write lock.
    by_topic: Mutex<BTreeSet<(Arc<str>, Arc<str>)>>,
    /// The number of committed offsets. It is equal on all replicas, so they all reject the same offsets at the limit.
    count: AtomicUsize,
    /// The number of queue slots, including those without a committed offset.
    slot_count: AtomicUsize,
    limit: usize,
    /// Grows with each change, so that the file is saved again.
    revision: AtomicU64,
    /// How many of the next saves write the whole file, because committed offsets were removed or resets have changed.
    full_saves_due: AtomicU8,
    resets: SharedResets,
    /// The sum of the digests of the committed offsets. Replicas compare it to detect divergence.
    digest: Mutex<Digest>,
    losses: SharedLossEpochs,
    starts: RwLock<StartsState>,
    /// The deleted offsets, for slaves.
    tombstones: Tombstones,
    /// The consumers whose offsets are known to refer to the current log, after it lost its tail.
    readers: Mutex<VerifiedReaders>,
    /// The clients whose next pull decides their group's initial offset.
    pub(crate) first_pulls: FirstPulls,
    /// The queues with buffered offsets, oldest first.
    buffered: Mutex<VecDeque<QueueKey>>,
    /// Signalled when this table or a `Feature` buffers a change.
    pub(crate) activity: Activity,
    /// On a slave: the offsets that consumers committed here, until the master has them.
    slave_commits: Mutex<BTreeMap<QueueKey, SlaveCommit>>,
    /// On a slave: whether it has fetched its master's offsets since startup.
    has_copied_master: AtomicBool,
}

impl OffsetTable {
    /// An empty table of at most `limit` offsets.
    pub fn new(limit: usize) -> Self {
        Self {
            groups: RwLock::default(),
            by_topic: Mutex::default(),
            count: AtomicUsize::new(0),
            slot_count: AtomicUsize::new(0),
            limit,
            revision: AtomicU64::new(0),
            full_saves_due: AtomicU8::new(0),
            resets: SharedResets::default(),
            digest: Mutex::default(),
            losses: SharedLossEpochs::default(),
            starts: RwLock::default(),
            tombstones: Tombstones::default(),
            readers: Mutex::default(),
            first_pulls: FirstPulls::default(),
            buffered: Mutex::default(),
            activity: Activity::default(),
            slave_commits: Mutex::default(),
            has_copied_master: AtomicBool::new(false),
        }
    }

    /// The group's committed offset in the queue.
    pub fn get(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        let committed = self.with_slot(group, topic, queue, |slot| slot.committed());
        committed.filter(|offset| *offset != NONE)
    }

    /// Fails if the table is full and has no offset of the group in this queue.
    pub(crate) fn check_capacity(&self, group: &str, topic: &str, queue: u32) -> Result<(), BrokerError> {
        if self.has_capacity_for(group, topic) || self.with_slot(group, topic, queue, |_| ()).is_some() {
            return Ok(());
        }
        Err(BrokerError::LimitReached { what: "consumer offsets; delete unused groups", max: self.limit })
    }

    /// The number of committed offsets.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// How many offsets may be seeded for groups that did not request them. Half the table is reserved for commits.
    pub(crate) fn spare_capacity(&self) -> usize {
        (self.limit / 2).saturating_sub(self.len())
    }

    /// Whether there is no committed offset.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The offsets of a group in a topic.
    pub fn queue_offsets(&self, group: &str, topic: &str) -> QueueOffsets {
        let groups = self.groups.read();
        let queues = groups.get(group).and_then(|topics| topics.get(topic));
        queues.map(committed).unwrap_or_default()
    }

    /// Like [`Self::topics_of`], but empty for the system group that tracks handled dead letters, whose backlog is not lag.
    pub(crate) fn consumed_topics(&self, group: &str) -> BTreeSet<String> {
        if group == DEAD_LETTERS_GROUP { BTreeSet::new() } else { self.topics_of(group) }
    }

    /// The topics in which a group has offsets.
    pub fn topics_of(&self, group: &str) -> BTreeSet<String> {
        let groups = self.groups.read();
        groups.get(group).into_iter().flat_map(HashMap::keys).map(|topic| topic.to_string()).collect()
    }

    /// The consumer groups that have offsets in a topic, except the system group that tracks handled dead letters.
    pub fn groups_of(&self, topic: &str) -> BTreeSet<String> {
        let by_topic = self.by_topic.lock();
        let pairs =
            by_topic.range((Arc::from(topic), Arc::default())..).take_while(|(name, _)| **name == *topic);
        pairs.map(|(_, group)| group.to_string()).filter(|group| group != DEAD_LETTERS_GROUP).collect()
    }

    /// Every offset: `(group, topic)` → queue → offset. Not atomic across groups.
    pub fn all(&self) -> BTreeMap<(String, String), QueueOffsets> {
        let mut all = BTreeMap::new();
        for group in self.group_names() {
            let groups = self.groups.read();
            for (topic, queues) in groups.get(&group).into_iter().flatten() {
                let offsets = committed(queues);
                if !offsets.is_empty() {
                    all.insert((group.to_string(), topic.to_string()), offsets);
                }
            }
        }
        all
    }

    fn group_names(&self) -> Vec<Arc<str>> {
        self.groups.read().keys().cloned().collect()
    }

    fn commit(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        if self.pending_reset(group, topic, queue).is_none() {
            self.set(group, topic, queue, offset);
        }
    }

    fn set(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        let has_capacity = || self.count.load(Ordering::Relaxed) < self.limit_with_reserve();
        let set = |slot: &QueueOffset| {
            if slot.committed() == NONE {
                if !has_capacity() {
                    return;
                }
                self.count.fetch_add(1, Ordering::Relaxed);
            }
            let digest_at = |offset| digest_of(group, topic, queue, offset);
            let mut digest = self.digest.lock();
            *digest = *digest - digest_at(slot.committed()) + digest_at(offset);
            slot.commit(offset);
        };
        if self.with_slot(group, topic, queue, set).is_none() && has_capacity() {
            self.add_slot(group, topic, queue, set);
        }
        self.bump_revision();
    }

    fn bump_revision(&self) {
        self.revision.fetch_add(1, Ordering::Release);
    }

    fn with_slot<T>(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        f: impl FnOnce(&QueueOffset) -> T,
    ) -> Option<T> {
        let groups = self.groups.read();
        groups.get(group)?.get(topic)?.get(&queue).map(f)
    }

    /// The queue's key, sharing the table's strings.
    fn queue_key(&self, group: &str, topic: &str, queue: u32) -> Option<QueueKey> {
        let groups = self.groups.read();
        let (group, topics) = groups.get_key_value(group)?;
        let (topic, _) = topics.get_key_value(topic)?;
        Some((Arc::clone(group), Arc::clone(topic), queue))
    }

    fn add_slot<T>(&self, group: &str, topic: &str, queue: u32, f: impl FnOnce(&QueueOffset) -> T) -> T {
        let mut groups = self.groups.write();
        let topics = groups.entry(group.into());
        let group = Arc::clone(topics.key());
        let queues = topics.or_default().entry(topic.into()).or_insert_with_key(|topic| {
            let is_new = self.by_topic.lock().insert((Arc::clone(topic), group));
            debug_assert!(is_new, "the topic index lists only groups that have slots in the topic");
            HashMap::new()
        });
        let slot = queues.entry(queue).or_insert_with(|| {
            if self.slot_count.fetch_add(1, Ordering::Relaxed) + 1 == self.limit {
                tracing::error!(
                    limit = self.limit,
                    "the consumer offset table is full: it accepts no more offsets in light queues, and few others; delete unused groups"
                );
            }
            QueueOffset::new()
        });
        f(slot)
    }

    fn remove(&self, should_remove: impl Fn(&str, &str) -> bool) {
        let mut removed = 0;
        {
            let mut groups = self.groups.write();
            groups.retain(|group, topics| {
                topics.retain(|topic, queues| {
                    let should_remove = should_remove(group, topic);
                    if should_remove {
                        let key = (Arc::clone(topic), Arc::clone(group));
                        let was_indexed = self.by_topic.lock().remove(&key);
                        debug_assert!(was_indexed, "the topic index lists every group that has slots");
                        let slots = self.slot_count.fetch_sub(queues.len(), Ordering::Relaxed);
                        debug_assert!(slots >= queues.len(), "every slot is counted");
                        for (queue, offset) in committed(queues) {
                            let mut digest = self.digest.lock();
                            *digest = *digest - digest_of(group, topic, queue, offset);
                            removed += 1;
                        }
                    }
                    !should_remove
                });
                !topics.is_empty()
            });
            self.count.fetch_sub(removed, Ordering::Relaxed);
        }
        self.tombstones.lock().retain(|(group, topic)| !should_remove(group, topic));
        self.remove_starts(&should_remove);
        self.resets.change(|resets| resets.remove(should_remove));
        // The file contains only committed offsets, so it need not be rewritten if none was removed.
        if removed > 0 {
            self.request_full_save();
        }
    }
}

fn digest_of(group: &str, topic: &str, queue: u32, offset: i64) -> Digest {
    if offset == NONE {
        Digest::default()
    } else {
        Digest::from_offset(&[group, topic], queue, offset as u64)
    }
}

fn committed(queues: &HashMap<u32, QueueOffset>) -> QueueOffsets {
    let offsets = queues.iter().map(|(queue, slot)| (*queue, slot.committed()));
    offsets.filter(|(_, offset)| *offset != NONE).collect()
}

impl Table for OffsetTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        match decode(TABLE, change)? {
            OffsetChange::Commit { commits, .. } if commits.first().is_some_and(|one| one.offset == NONE) => {
                self.remove_offsets(&commits);
            }
            OffsetChange::Commit { commits, loss, starts } => {
                starts.into_iter().for_each(|change| self.apply_start(change));
                loss.into_iter().for_each(|change| self.apply_loss(change));
                for commit in &commits {
                    self.commit(&commit.group, &commit.topic, commit.queue, commit.offset);
                }
            }
            OffsetChange::Reset { group, topic, offsets } => {
                self.resets.change(|resets| resets.assign(&group, &topic, &offsets));
                self.request_full_save();
                for (&queue, &offset) in &offsets {
                    self.discard_buffered(&group, &topic, queue);
                    self.set(&group, &topic, queue, offset);
                }
            }
            OffsetChange::TakeReset { group, topic, queue } => {
                self.resets.change(|resets| resets.end(&group, &topic, queue));
                self.request_full_save();
            }
            OffsetChange::Clone { source, target, topic } => {
                let topics = topic.map_or_else(|| self.topics_of(&source), |topic| BTreeSet::from([topic]));
                for topic in topics {
                    for (queue, offset) in self.queue_offsets(&source, &topic) {
                        self.discard_buffered(&target, &topic, queue);
                        self.set(&target, &topic, queue, offset);
                    }
                }
            }
            OffsetChange::RemoveTopic { topic } => {
                self.remove(|_, name| is_topic_or_lite_child(name, &topic));
                return Ok(vec![Effect::OffsetsDeleted { topic }]);
            }
            OffsetChange::RemoveGroup { group } => self.remove(|name, _| name == group),
            OffsetChange::Loss(change) => self.apply_loss(change),
        }
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&OffsetSnapshotRef {
            commits: &self.all(),
            resets: self.resets.all(),
            losses: self.losses.snapshot(),
            starts: self.starts.read().replicated.clone(),
        })
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let OffsetSnapshot { commits, resets, losses, starts } = decode(TABLE, snapshot)?;
        self.losses.restore(losses);
        self.remove(|_, _| true);
        self.restore_starts(starts);
        for commit in commits {
            self.set(&commit.group, &commit.topic, commit.queue, commit.offset);
        }
        for (group, topic, offsets) in &resets {
            self.resets.change(|pending| pending.assign(group, topic, offsets));
        }
        Ok(())
    }

    fn digest(&self) -> Digest {
        *self.digest.lock() + Digest::from_bytes(&encode(&self.resets.all()))
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::new(self.limit)))
    }

    fn rebuffer(&self, change: &[u8]) {
        let Ok(OffsetChange::Commit { commits, .. }) = decode(TABLE, change) else { return };
        let requeued = commits.into_iter().filter_map(|OffsetCommit { group, topic, queue, offset }| {
            let is_buffered = self.with_slot(&group, &topic, queue, |slot| slot.rebuffer(offset))?;
            if is_buffered { self.queue_key(&group, &topic, queue) } else { None }
        });
        let requeued: Vec<QueueKey> = requeued.collect();
        self.buffered.lock().extend(requeued);
        self.activity.signal();
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

#[cfg(test)]
mod tests;
