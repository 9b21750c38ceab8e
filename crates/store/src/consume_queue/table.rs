//! All consume queues of the store, by topic and queue id.
//!
//! Invariant: no queue in the table is deleted. Deletion removes the queue from the table first, and the topic cannot
//! be recreated while its old files are being removed. A new queue removes any files in its directory.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use disk::{Bug, Disk, DiskError, planted};
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

use super::ends::QueueEnd;
use super::open_files::OpenFiles;
use super::queue::ConsumeQueue;
use super::queue::buffered::UnitsInCheckpoint;
use crate::config::StoreConfig;
use crate::error::StoreError;

/// The longest name of a directory on common file systems.
const NAME_BYTES_MAX: usize = 255;

/// The extension of the directory in which a queue's new files are built, until they replace the old ones.
const REBUILD_EXTENSION: &str = "built";

type TopicQueues = BTreeMap<u32, Arc<ConsumeQueue>>;

/// Queues by topic. Lookups use the hash map; iteration is in name order, to keep simulations deterministic.
#[derive(Debug, Default)]
struct TopicMap {
    queues: HashMap<Arc<str>, TopicQueues>,
    names: BTreeSet<Arc<str>>,
    /// Cached list of all queues in name order, for iterating without a lock.
    list: OnceLock<QueueList>,
}

/// A snapshot of all queues, ordered by topic and id.
pub(crate) type QueueList = Arc<[Arc<ConsumeQueue>]>;

impl TopicMap {
    /// The shared name and the queues of a topic, which is inserted if missing.
    fn get_or_insert(&mut self, topic: &str) -> (Arc<str>, &mut TopicQueues) {
        self.list.take();
        let name = self.names.get(topic).cloned().unwrap_or_else(|| {
            let name: Arc<str> = Arc::from(topic);
            self.names.insert(name.clone());
            name
        });
        let queues = self.queues.entry(name.clone()).or_default();
        (name, queues)
    }

    fn remove(&mut self, topic: &str) -> Option<(Arc<str>, TopicQueues)> {
        let name = self.names.take(topic)?;
        self.list.take();
        let queues = self.queues.remove(&name).unwrap_or_default();
        Some((name, queues))
    }

    fn list(&self) -> QueueList {
        let topics = self.names.iter().filter_map(|name| self.queues.get(name));
        self.list.get_or_init(|| topics.flat_map(BTreeMap::values).cloned().collect()).clone()
    }
}

#[derive(Debug)]
pub(crate) struct QueueTable {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The configured size of the files of new queues.
    file_bytes: u64,
    open_files: Arc<OpenFiles>,
    topics: RwLock<TopicMap>,
    /// Topics whose files are being removed. Recreating one blocks until the removal ends.
    deleting: Mutex<HashSet<Arc<str>>>,
    removed: Condvar,
    /// A Raft replica's deleted ("retired") topics that still have files, each with the position that a checkpoint must
    /// reach before their removal.
    retired: Mutex<BTreeMap<Arc<str>, u64>>,
    /// Where the log of a Raft group ended after the last power cut that may have lost entries; 0 for none.
    pub(crate) log_end_at_power_cut: AtomicU64,
}

impl QueueTable {
    pub(crate) fn new(disk: Arc<dyn Disk>, config: &StoreConfig) -> Self {
        Self {
            disk,
            directory: config.root.join("consumequeue"),
            file_bytes: config.queue_file_bytes,
            open_files: Arc::new(OpenFiles::new(config.queue_files_open_max, config.descriptor_budget)),
            topics: RwLock::default(),
            deleting: Mutex::default(),
            removed: Condvar::new(),
            retired: Mutex::default(),
            log_end_at_power_cut: AtomicU64::new(0),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Finds the queues on the disk and returns their count.
    pub(crate) fn load(&self) -> Result<usize, StoreError> {
        let failed = |error| DiskError::io("list", &self.directory, error);
        self.disk.create_dir_all(&self.directory).map_err(failed)?;
        let mut count = 0;
        for topic in self.disk.list(&self.directory).map_err(failed)? {
            if !topic.is_directory {
                tracing::warn!(name = topic.name, "ignoring a file among the topic directories");
                continue;
            }
            for queue in self.disk.list(&self.directory.join(&topic.name)).map_err(failed)? {
                if queue.name.ends_with(REBUILD_EXTENSION) {
                    continue;
                }
                let Ok(queue_id) = queue.name.parse() else {
                    tracing::warn!(
                        topic = topic.name,
                        name = queue.name,
                        "ignoring a directory whose name is not a queue id"
                    );
                    continue;
                };
                self.get_or_create(&topic.name, queue_id)?.load()?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Restores the queues from a checkpoint without reading their files. `buffered` has the entries that are only in the
    /// checkpoint, and `is_trimmed` means that retention has run since. Returns whether any topic's directory is missing.
    pub(crate) fn restore(
        &self,
        ends: &[QueueEnd],
        buffered: &UnitsInCheckpoint,
        may_be_torn: bool,
        is_trimmed: bool,
        is_replica: bool,
    ) -> Result<bool, StoreError> {
        let failed = |error| DiskError::io("list", &self.directory, error);
        self.disk.create_dir_all(&self.directory).map_err(failed)?;
        let entries = self.disk.list(&self.directory).map_err(failed)?;
        let mut found: HashSet<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
        let (mut tails, mut number) = (buffered.tails(ends).peekable(), 0);
        let mut is_any_missing = false;
        let mut topics = self.topics.write();
        for topic_ends in ends.chunk_by(|left, right| left.topic == right.topic) {
            let topic = &topic_ends[0].topic;
            let mut restored = TopicQueues::new();
            for end in topic_ends {
                let buffered = tails.next_if(|(index, _)| *index == number).map(|(_, tail)| tail);
                let queue = self.create(topic.clone(), end.queue_id);
                queue.restore(end, buffered, may_be_torn, is_trimmed);
                restored.insert(end.queue_id, Arc::new(queue));
                number += 1;
            }
            let has_files = restored.values().any(|queue| queue.tail.read().start > 0);
            let is_missing = !found.remove(&**topic) && has_files;
            if is_missing
                && is_replica
                && (planted(Bug::QueueFilesTrusted) || planted(Bug::DeletionBeforeEntry))
            {
                continue;
            }
            is_any_missing |= is_missing;
            topics.get_or_insert(topic).1.append(&mut restored);
        }
        if is_replica {
            // Retire the directories of unknown topics: the last run may have stopped between a checkpoint and their removal.
            let unknown = entries.iter().filter(|entry| entry.is_directory && found.contains(&*entry.name));
            self.retired.lock().extend(unknown.map(|entry| (Arc::from(&*entry.name), 0)));
        }
        Ok(is_any_missing)
    }

    pub(crate) fn clear(&self) -> Result<(), StoreError> {
        *self.topics.write() = TopicMap::default();
        let removed = self
            .disk
            .remove_dir_all(&self.directory)
            .and_then(|()| self.disk.create_dir_all(&self.directory));
        Ok(removed.map_err(|error| DiskError::io("remove", &self.directory, error))?)
    }

    /// All queues. The list stays the same object until a queue is added or removed.
    pub(crate) fn list(&self) -> QueueList {
        self.topics.read().list()
    }

    pub(crate) fn find(&self, topic: &str, queue_id: u32) -> Option<Arc<ConsumeQueue>> {
        self.topics.read().queues.get(topic)?.get(&queue_id).cloned()
    }

    /// Gets or creates a queue. A new one has no files until its entries are first written.
    pub(crate) fn get_or_create(&self, topic: &str, queue_id: u32) -> Result<Arc<ConsumeQueue>, StoreError> {
        if let Some(queue) = self.find(topic, queue_id) {
            return Ok(queue);
        }
        if !is_directory_name(topic) {
            return Err(StoreError::InvalidTopicName { name: topic.to_owned() });
        }
        let _removal_guard = self.wait_for_removal(topic);
        let mut topics = self.topics.write();
        let (topic, queues) = topics.get_or_insert(topic);
        let queue = queues.entry(queue_id).or_insert_with(|| Arc::new(self.create(topic, queue_id)));
        debug_assert!(!queue.is_deleted(), "no queue in the table is deleted");
        Ok(queue.clone())
    }

    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.topics.read().names.iter().cloned().collect()
    }

    pub(crate) fn topic_queues(&self, topic: &str) -> Vec<Arc<ConsumeQueue>> {
        let topics = self.topics.read();
        topics.queues.get(topic).map(|queues| queues.values().cloned().collect()).unwrap_or_default()
    }

    /// The queues that satisfy `predicate`, ordered by topic and id.
    pub(crate) fn filter(&self, predicate: impl Fn(&ConsumeQueue) -> bool) -> Vec<Arc<ConsumeQueue>> {
        self.list().iter().filter(|queue| predicate(queue)).cloned().collect()
    }

    /// Removes a topic's queues and their files, and returns whether there were any. Recreating the topic blocks
    /// meanwhile.
    pub(crate) fn delete_topic(&self, topic: &str) -> Result<bool, StoreError> {
        let Some((topic, queues)) = self.take_topic(topic) else { return Ok(false) };
        let removed = queues.iter().try_for_each(|queue| queue.delete());
        let removed = removed.and_then(|()| self.remove_directory(&topic));
        self.finish_removal(&topic);
        removed.map(|()| true)
    }

    /// Applies the Raft entry that deletes a topic and ends at `position`. The files are removed after a checkpoint. Messages
    /// that were in flight may follow the deletion in the log; they continue the old queues' offsets.
    pub(crate) fn delete_topic_keeping_files(&self, topic: &str, position: u64) {
        let Some((topic, queues)) = self.take_topic(topic) else { return };
        queues.iter().for_each(|queue| queue.abandon_files());
        self.create_successors(&queues);
        self.retired.lock().insert(topic.clone(), position);
        self.finish_removal(&topic);
    }

    /// Removes the files of the topics that were retired up to `position`. After an error, the next startup retries.
    pub(crate) fn remove_deleted_topic_files(&self, position: u64) {
        let topics: Vec<Arc<str>> = self.retired.lock().keys().cloned().collect();
        for topic in topics {
            let mut deleting = self.wait_for_removal(&topic);
            let mut retired = self.retired.lock();
            if retired.get(&topic).is_none_or(|at| *at > position) {
                continue;
            }
            retired.remove(&topic);
            deleting.insert(topic.clone());
            drop((retired, deleting));
            if let Err(error) = self.remove_unused_files(&topic) {
                tracing::warn!(%topic, %error, "cannot remove the queue files of a deleted topic");
            }
            self.finish_removal(&topic);
        }
    }

    /// Removes the directories of a topic that belong to no queue: the topic may have been created again.
    fn remove_unused_files(&self, topic: &str) -> Result<(), StoreError> {
        let (queues, path) = (self.topic_queues(topic), self.directory.join(topic));
        if queues.is_empty() || !self.disk.exists(&path) {
            return self.remove_directory(topic);
        }
        let failed = |error| DiskError::io("remove", &path, error);
        for entry in self.disk.list(&path).map_err(failed)? {
            if entry.name.parse().is_ok_and(|queue_id| self.find(topic, queue_id).is_none()) {
                self.disk.remove_dir_all(&path.join(&entry.name)).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Waits while the topic's files are being removed. No removal begins while the guard is held.
    fn wait_for_removal(&self, topic: &str) -> MutexGuard<'_, HashSet<Arc<str>>> {
        let mut deleting = self.deleting.lock();
        while deleting.contains(topic) {
            self.removed.wait(&mut deleting);
        }
        deleting
    }

    fn finish_removal(&self, topic: &str) {
        let was_deleting = self.deleting.lock().remove(topic);
        debug_assert!(was_deleting, "one removal of a topic runs at a time");
        self.removed.notify_all();
    }

    /// Takes a topic out of the table; its queues accept no more messages.
    fn take_topic(&self, topic: &str) -> Option<(Arc<str>, Vec<Arc<ConsumeQueue>>)> {
        let mut deleting = self.wait_for_removal(topic);
        let (topic, queues) = self.topics.write().remove(topic)?;
        deleting.insert(topic.clone());
        let queues: Vec<_> = queues.into_values().collect();
        for queue in &queues {
            queue.mark_deleted();
        }
        Some((topic, queues))
    }

    /// Replaces each deleted queue that has messages in flight with a successor that resumes after them, so that no
    /// offset is issued twice.
    fn create_successors(&self, deleted: &[Arc<ConsumeQueue>]) {
        for queue in deleted.iter().filter(|queue| queue.next_offset() > queue.max_offset()) {
            let successor = self.create(queue.topic().clone(), queue.queue_id());
            successor.set_next_offset(queue.next_offset());
            let mut topics = self.topics.write();
            topics.get_or_insert(queue.topic()).1.insert(queue.queue_id(), Arc::new(successor));
        }
    }

    fn remove_directory(&self, topic: &str) -> Result<(), StoreError> {
        let path = self.directory.join(topic);
        if self.disk.exists(&path) {
            self.disk.remove_dir_all(&path).map_err(|error| DiskError::io("remove", &path, error))?;
        }
        Ok(())
    }

    /// Closes files unused since the last call, and evicts unused filters.
    pub(crate) fn close_unused(&self, now: Instant) {
        self.list().iter().for_each(|queue| queue.close_unused(now));
    }

    pub(crate) fn is_open_file_limit_reached(&self) -> bool {
        self.open_files.is_open_file_limit_reached()
    }

    /// An empty queue in a sibling directory, for rebuilding `queue`.
    pub(crate) fn create_for_rebuild(&self, queue: &ConsumeQueue) -> ConsumeQueue {
        let name = format!("{}.{REBUILD_EXTENSION}", queue.queue_id());
        self.create_in(&name, queue.topic().clone(), queue.queue_id(), queue.unchecked_files.file_bytes())
    }

    fn create(&self, topic: Arc<str>, queue_id: u32) -> ConsumeQueue {
        self.create_in(&queue_id.to_string(), topic, queue_id, self.file_bytes)
    }

    fn create_in(&self, name: &str, topic: Arc<str>, queue_id: u32, file_bytes: u64) -> ConsumeQueue {
        let directory = self.directory.join(&*topic).join(name);
        ConsumeQueue::new(self.disk.clone(), directory, file_bytes, self.open_files.clone(), topic, queue_id)
    }
}

fn is_directory_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name != "."
        && name != ".."
        && !name.bytes().any(|byte| byte == b'/' || byte == 0)
}
