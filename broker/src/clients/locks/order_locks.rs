//! The locks of orderly consumers: which client of a group may consume which queue.
//!
//! Invariant: a queue of a group belongs to at most one client at a time, even across a leader change. A lock that was
//! not renewed for [`LOCK_TTL`] has no owner.
//!
//! RocketMQ keeps locks in one broker's memory, so after a failover two clients can consume a queue. Here the locks are
//! replicated through the Raft log. Without Raft, a master persists them in a file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use daemon::FileSaver;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::state::{Change, DeletedObject, Effect, StateError, Table, TableId, decode, encode};

const TABLE: TableId = TableId::OrderLocks;

/// A lock that is not renewed lives this long. Source: RocketMQ `RebalanceLockManager.REBALANCE_LOCK_MAX_LIVE_TIME`.
pub const LOCK_TTL: Duration = Duration::from_secs(60);

/// Clients renew every 20 s and trust a lock for 30 s; the broker must remember it for longer than both.
const _: () = assert!(LOCK_TTL.as_secs() > 30);

/// A renewal is written to a master's file only if the last written one is older than this. Clients renew every 20 s.
const UNSAVED_AGE_MAX: Duration = Duration::from_secs(25);

/// After a restart a lock still lives for longer than its client trusts it.
const _: () = assert!(LOCK_TTL.as_secs() - UNSAVED_AGE_MAX.as_secs() > 30);

/// The most entries buffered for a master's file while its disk stalls. Beyond that the file is rewritten.
const UNSAVED_ENTRIES_MAX: usize = 100_000;

/// The minimum interval between sweeps of a full table. A sweep visits every lock and blocks all lock requests, and
/// clients keep retrying while the table is full.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A queue as clients identify it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockQueue {
    /// Topic.
    pub topic: Box<str>,
    /// Broker name.
    pub broker: Box<str>,
    /// Queue id.
    pub queue: i32,
}

/// An entry of a master's file, as in a snapshot: group, queue, client, and when the client renewed the lock. The entry of
/// a released lock has no client, and expired in 1970.
pub(crate) type SavedLock = (Box<str>, LockQueue, (Box<str>, i64));

/// A lock or unlock request, as it is stored in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LockChange {
    /// Locks these queues for a client, or renews its locks. The client gets those that are free.
    Lock { group: String, client: String, queues: Vec<LockQueue>, at_ms: i64 },
    /// Releases a client's locks; queues of other clients are ignored.
    Unlock { group: String, client: String, queues: Vec<LockQueue> },
}

impl From<LockChange> for Change {
    fn from(change: LockChange) -> Self {
        Self::new(TABLE, &change)
    }
}

#[derive(Debug, Clone)]
struct Lock {
    /// Interned: all locks of a client share this string.
    client: Arc<str>,
    renewed_ms: i64,
    /// The renewal time that is persisted in a master's file, or about to be.
    saved_ms: i64,
}

impl Lock {
    fn new(client: Arc<str>, renewed_ms: i64) -> Self {
        Self { client, renewed_ms, saved_ms: renewed_ms }
    }

    /// A clock that was wrong for a while must not make a lock live forever.
    fn is_live(&self, now_ms: i64) -> bool {
        u128::from(self.renewed_ms.abs_diff(now_ms)) <= LOCK_TTL.as_millis()
    }
}

/// Group → queue → lock.
type LocksByGroup = BTreeMap<Box<str>, BTreeMap<LockQueue, Lock>>;

fn locked_queues_in_topic<'a>(
    locks: &'a BTreeMap<LockQueue, Lock>,
    topic: &'a str,
) -> impl Iterator<Item = &'a LockQueue> {
    let first = LockQueue { topic: topic.into(), broker: "".into(), queue: i32::MIN };
    locks.range(first..).map(|(queue, _)| queue).take_while(move |queue| &*queue.topic == topic)
}

/// The number of locks, by client id.
#[derive(Debug, Default)]
struct LockCounts(HashMap<Arc<str>, usize>);

impl LockCounts {
    /// Counts a client's new lock, and returns its interned id.
    fn increment(&mut self, client: &str) -> Arc<str> {
        let id = self.0.get_key_value(client).map_or_else(|| client.into(), |(id, _)| Arc::clone(id));
        *self.0.entry(Arc::clone(&id)).or_default() += 1;
        id
    }

    fn decrement(&mut self, client: &str) {
        debug_assert!(self.0.contains_key(client), "the owner of every lock is counted");
        if let Some(count) = self.0.get_mut(client) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(client);
            }
        }
    }
}

#[derive(Debug, Default)]
struct LockState {
    groups: LocksByGroup,
    /// The groups that have locks in each topic.
    groups_by_topic: HashMap<Box<str>, BTreeSet<Box<str>>>,
    clients: LockCounts,
    count: usize,
    swept_ms: i64,
    /// Whether the change being applied must be written to a master's file.
    needs_save: bool,
    /// The entries missing from a master's file. `None` if it must be rewritten, and in a Raft group.
    unsaved: Option<Vec<SavedLock>>,
}

/// The locks of one broker.
#[derive(Debug)]
pub struct OrderLocks {
    locks: Mutex<LockState>,
    limit: usize,
    /// Marked dirty by each change that a master must persist.
    pub(crate) saver: FileSaver,
}

impl OrderLocks {
    /// An empty table that keeps at most `limit` locks.
    pub fn new(limit: usize) -> Self {
        Self { locks: Mutex::default(), limit, saver: FileSaver::default() }
    }

    /// Adds the entries of a master's file, in their order.
    pub(crate) fn load(&self, entries: impl Iterator<Item = SavedLock>) {
        let mut locks = self.locks.lock();
        for (group, queue, (client, renewed_ms)) in entries {
            if renewed_ms == 0 {
                locks.remove(&group, &queue);
            } else {
                locks.insert(&group, queue, &client, renewed_ms);
            }
        }
    }

    /// The entries missing from a master's file; `None` if it must be rewritten.
    pub(crate) fn take_unsaved(&self) -> Option<Vec<SavedLock>> {
        self.locks.lock().unsaved.as_mut().map(std::mem::take)
    }

    /// The live locks for a master's file. Requests wait while they are copied, but not while they are encoded.
    pub(crate) fn take_all_to_save(&self, now_ms: i64) -> Vec<SavedLock> {
        let mut locks = self.locks.lock();
        locks.unsaved = Some(Vec::new());
        let mut entries = Vec::with_capacity(locks.count);
        for (group, queues) in &mut locks.groups {
            for (queue, lock) in queues.iter_mut().filter(|(_, lock)| lock.is_live(now_ms)) {
                lock.saved_ms = lock.renewed_ms;
                entries.push((group.clone(), queue.clone(), (Box::from(&*lock.client), lock.renewed_ms)));
            }
        }
        entries
    }

    fn change(&self, change: impl FnOnce(&mut LockState)) {
        let mut locks = self.locks.lock();
        change(&mut locks);
        if std::mem::take(&mut locks.needs_save) {
            self.saver.mark_dirty();
        }
    }

    /// Whether the client owns the queue now.
    pub fn is_owner(&self, group: &str, queue: &LockQueue, client: &str, now_ms: i64) -> bool {
        let locks = self.locks.lock();
        let lock = locks.groups.get(group).and_then(|locks| locks.get(queue));
        lock.is_some_and(|lock| &*lock.client == client && lock.is_live(now_ms))
    }

    pub(crate) fn owner(&self, group: &str, queue: &LockQueue, now_ms: i64) -> Option<String> {
        let locks = self.locks.lock();
        let lock = locks.groups.get(group)?.get(queue)?;
        lock.is_live(now_ms).then(|| lock.client.to_string())
    }

    /// The number of a client's locks, including expired ones until the next sweep.
    pub(crate) fn lock_count(&self, client: &str) -> usize {
        self.locks.lock().clients.0.get(client).copied().unwrap_or(0)
    }

    /// The number of these queues whose lock the client does not have yet.
    pub(crate) fn count_not_owned(&self, group: &str, queues: &[LockQueue], client: &str) -> usize {
        let locks = self.locks.lock();
        let group_locks = locks.groups.get(group);
        let owner = |queue: &LockQueue| Some(&*group_locks?.get(queue)?.client);
        queues.iter().filter(|queue| owner(queue) != Some(client)).count()
    }

    /// Whether any queue of the group is locked now, which means that its consumers are orderly ones.
    pub fn has_live_locks(&self, group: &str, now_ms: i64) -> bool {
        let locks = self.locks.lock();
        locks.groups.get(group).is_some_and(|locks| locks.values().any(|lock| lock.is_live(now_ms)))
    }
}

impl LockState {
    fn lock(&mut self, group: &str, queue: LockQueue, client: &str, now_ms: i64, limit: usize) {
        let is_new_entry = match self.groups.get_mut(group).and_then(|locks| locks.get_mut(&queue)) {
            Some(lock) if &*lock.client == client => {
                lock.renewed_ms = now_ms;
                u128::from(lock.saved_ms.abs_diff(now_ms)) > UNSAVED_AGE_MAX.as_millis()
            }
            Some(lock) => !lock.is_live(now_ms),
            None => self.has_capacity(now_ms, limit),
        };
        if is_new_entry {
            self.record_unsaved(group, &queue, client, now_ms);
            self.insert(group, queue, client, now_ms);
        }
    }

    fn unlock(&mut self, group: &str, queue: &LockQueue, client: &str) {
        let lock = self.groups.get(group).and_then(|locks| locks.get(queue));
        if lock.is_some_and(|lock| &*lock.client == client) {
            self.release(group, queue);
        }
    }

    fn remove_deleted(&mut self, deleted: DeletedObject<'_>) {
        match deleted {
            DeletedObject::Group(group) => {
                let queues =
                    Vec::from_iter(self.groups.get(group).into_iter().flat_map(BTreeMap::keys).cloned());
                queues.iter().for_each(|queue| self.release(group, queue));
            }
            DeletedObject::Topic(topic) => {
                for group in self.groups_by_topic.remove(topic).unwrap_or_default() {
                    let queues = Vec::from_iter(locked_queues_in_topic(&self.groups[&group], topic).cloned());
                    queues.iter().for_each(|queue| self.release(&group, queue));
                }
            }
            DeletedObject::Offsets(_) => {}
        }
    }

    fn release(&mut self, group: &str, queue: &LockQueue) {
        // No client and time 0 mark a released lock.
        self.record_unsaved(group, queue, "", 0);
        self.remove(group, queue);
    }

    fn record_unsaved(&mut self, group: &str, queue: &LockQueue, client: &str, renewed_ms: i64) {
        self.needs_save = true;
        self.unsaved.take_if(|unsaved| unsaved.len() >= UNSAVED_ENTRIES_MAX);
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.push((group.into(), queue.clone(), (client.into(), renewed_ms)));
        }
    }

    fn insert(&mut self, group: &str, queue: LockQueue, client: &str, renewed_ms: i64) {
        if !self.groups_by_topic.get(&queue.topic).is_some_and(|groups| groups.contains(group)) {
            self.groups_by_topic.entry(queue.topic.clone()).or_default().insert(group.into());
        }
        let lock = Lock::new(self.clients.increment(client), renewed_ms);
        match self.groups.entry(group.into()).or_default().insert(queue, lock) {
            Some(before) => self.clients.decrement(&before.client),
            None => self.count += 1,
        }
        debug_assert!(self.clients.0.len() <= self.count, "every counted client has a lock");
    }

    fn remove(&mut self, group: &str, queue: &LockQueue) {
        let Some(locks) = self.groups.get_mut(group) else { return };
        let Some(lock) = locks.remove(queue) else { return };
        self.clients.decrement(&lock.client);
        self.count -= 1;
        if locked_queues_in_topic(locks, &queue.topic).next().is_none()
            && let Some(groups) = self.groups_by_topic.get_mut(&queue.topic)
        {
            groups.remove(group);
            if groups.is_empty() {
                self.groups_by_topic.remove(&queue.topic);
            }
        }
        if locks.is_empty() {
            self.groups.remove(group);
        }
        debug_assert_eq!(self.count == 0, self.groups.is_empty(), "a group is removed with its last lock");
    }

    /// Removes the expired locks. Their entries in a master's file have expired too.
    fn sweep(&mut self, now_ms: i64) {
        let mut expired = Vec::new();
        for (group, locks) in &self.groups {
            let group_expired = locks.iter().filter(|(_, lock)| !lock.is_live(now_ms));
            expired.extend(group_expired.map(|(queue, _)| (group.clone(), queue.clone())));
        }
        expired.iter().for_each(|(group, queue)| self.remove(group, queue));
        self.swept_ms = now_ms;
    }

    /// Whether one more lock fits, after a sweep if one is due.
    fn has_capacity(&mut self, now_ms: i64, limit: usize) -> bool {
        let is_due = u128::from(self.swept_ms.abs_diff(now_ms)) >= SWEEP_INTERVAL.as_millis();
        if self.count >= limit && is_due {
            self.sweep(now_ms);
        }
        self.count < limit
    }
}

/// Includes the time of the last sweep: all replicas must sweep at the same log entry, or they would diverge at the limit.
#[derive(Debug, Serialize, Deserialize)]
struct LocksSnapshot<Name, Queue> {
    /// Group, queue, client, and the time at which the client renewed the lock.
    locks: Vec<(Name, Queue, (Name, i64))>,
    swept_ms: i64,
}

impl Table for OrderLocks {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change: LockChange = decode(TABLE, change)?;
        self.change(|locks| match change {
            LockChange::Lock { group, client, queues, at_ms } => {
                queues.into_iter().for_each(|queue| locks.lock(&group, queue, &client, at_ms, self.limit));
            }
            LockChange::Unlock { group, client, queues } => {
                queues.iter().for_each(|queue| locks.unlock(&group, queue, &client));
            }
        });
        Ok(Vec::new())
    }

    fn remove_deleted(&self, deleted: DeletedObject<'_>) {
        self.change(|locks| locks.remove_deleted(deleted));
    }

    fn snapshot(&self) -> Vec<u8> {
        let locks = self.locks.lock();
        let mut entries = Vec::with_capacity(locks.count);
        for (group, queues) in &locks.groups {
            entries.extend(
                queues.iter().map(|(queue, lock)| (&**group, queue, (&*lock.client, lock.renewed_ms))),
            );
        }
        encode(&LocksSnapshot { locks: entries, swept_ms: locks.swept_ms })
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let LocksSnapshot { locks, swept_ms }: LocksSnapshot<Box<str>, LockQueue> = decode(TABLE, snapshot)?;
        let mut restored = LockState { swept_ms, ..LockState::default() };
        for (group, queue, (client, renewed_ms)) in locks {
            restored.insert(&group, queue, &client, renewed_ms);
        }
        *self.locks.lock() = restored;
        Ok(())
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::new(self.limit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL_MS: i64 = LOCK_TTL.as_millis() as i64;

    fn queue(id: i32) -> LockQueue {
        LockQueue { topic: "T".into(), broker: "broker-a".into(), queue: id }
    }

    /// Locks one queue; returns whether the client then owns it.
    fn lock(locks: &OrderLocks, group: &str, id: i32, client: &str, at_ms: i64) -> bool {
        let change =
            LockChange::Lock { group: group.into(), client: client.into(), queues: vec![queue(id)], at_ms };
        locks.apply(&Change::from(change).bytes).unwrap();
        locks.is_owner(group, &queue(id), client, at_ms)
    }

    fn unlock(locks: &OrderLocks, id: i32, client: &str) {
        let change = LockChange::Unlock { group: "G".into(), client: client.into(), queues: vec![queue(id)] };
        locks.apply(&Change::from(change).bytes).unwrap();
    }

    #[test]
    fn a_queue_belongs_to_one_client_until_it_unlocks() {
        let locks = OrderLocks::new(10);
        assert!(lock(&locks, "G", 0, "a", 0) && lock(&locks, "G", 0, "a", 1));
        assert!(!lock(&locks, "G", 0, "b", 2));
        assert!(lock(&locks, "G2", 0, "b", 2));
        unlock(&locks, 0, "b");
        assert!(!lock(&locks, "G", 0, "b", 3));
        unlock(&locks, 0, "a");
        assert!(lock(&locks, "G", 0, "b", 4));
    }

    #[test]
    fn a_lock_that_is_not_renewed_for_sixty_seconds_goes_to_the_next_client() {
        let locks = OrderLocks::new(10);
        assert!(lock(&locks, "G", 0, "a", 0));
        assert!(!lock(&locks, "G", 0, "b", TTL_MS));
        assert!(lock(&locks, "G", 0, "b", TTL_MS + 1));
        assert!(!lock(&locks, "G", 0, "a", TTL_MS + 2));
        // The clock was hours ahead, and is right again.
        assert!(lock(&locks, "G", 1, "a", 100 * TTL_MS));
        assert!(lock(&locks, "G", 1, "b", 2 * TTL_MS));
    }

    #[test]
    fn the_table_is_bounded_and_looks_for_expired_locks_once_a_second() {
        let locks = OrderLocks::new(2);
        assert!(lock(&locks, "G", 0, "a", 10_000) && lock(&locks, "G", 1, "a", 10_500));
        assert!(!lock(&locks, "G", 2, "a", 10_600));
        assert!(lock(&locks, "G", 2, "a", 10_001 + TTL_MS), "the first has expired");
        assert!(
            !lock(&locks, "G", 3, "a", 10_501 + TTL_MS),
            "so has the second, but looking for it can wait"
        );
        assert!(lock(&locks, "G", 3, "a", 11_001 + TTL_MS));
    }

    #[test]
    fn each_client_is_counted_with_its_locks_and_removed_with_the_last() {
        let locks = OrderLocks::new(3);
        assert!(lock(&locks, "G", 0, "a", 10_000) && lock(&locks, "G", 1, "a", 10_000));
        assert!(lock(&locks, "G", 0, "a", 10_001), "a renewed lock is the same");
        assert_eq!((locks.lock_count("a"), locks.lock_count("b")), (2, 0));
        assert!(lock(&locks, "G", 0, "b", 10_002 + TTL_MS));
        assert_eq!((locks.lock_count("a"), locks.lock_count("b")), (1, 1));
        let copy = OrderLocks::new(3);
        copy.restore(&locks.snapshot()).unwrap();
        assert_eq!((copy.lock_count("a"), copy.lock_count("b")), (1, 1));
        // A sweep removes expired locks.
        assert!(lock(&copy, "G", 2, "b", 10_003 + TTL_MS) && lock(&copy, "G", 3, "b", 10_004 + TTL_MS));
        assert_eq!((copy.lock_count("a"), copy.lock_count("b")), (0, 3));
        (0..4).for_each(|id| unlock(&copy, id, "b"));
        let emptied = copy.locks.lock();
        assert!(emptied.clients.0.is_empty() && emptied.groups_by_topic.is_empty());
    }

    #[test]
    fn locks_go_with_their_topic_and_with_their_group() {
        let locks = OrderLocks::new(2);
        for deleted in [DeletedObject::Topic("T"), DeletedObject::Group("G")] {
            assert!(lock(&locks, "G", 0, "a", 0) && lock(&locks, "G", 1, "a", 0));
            locks.remove_deleted(deleted);
            assert!(!locks.has_live_locks("G", 0));
            assert!(
                lock(&locks, "H", 0, "b", 1) && lock(&locks, "H", 1, "b", 1),
                "there is free capacity again"
            );
            locks.remove_deleted(DeletedObject::Group("H"));
        }
    }

    #[test]
    fn another_replica_knows_the_owners() {
        let locks = OrderLocks::new(10);
        assert!(lock(&locks, "G", 0, "a", 5) && lock(&locks, "G", 1, "b", 6));
        let other = OrderLocks::new(10);
        other.restore(&locks.snapshot()).unwrap();
        assert_eq!(other.snapshot(), locks.snapshot());
        assert!(!lock(&other, "G", 0, "b", 7) && lock(&other, "G", 0, "a", 8));
    }
}
