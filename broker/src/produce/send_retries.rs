//! Tracks the sends that a client may retry because it got no ack.
//!
//! A retry is *merged* with its first attempt, and not stored again. A producer keeps a message's unique key across retries. It
//! also keeps the key when an application deliberately sends the same object again, and then both must be stored. The ack tells
//! them apart: a client retries only unacknowledged sends. Invariant: a send whose ack may have been written to a live connection
//! never counts as certainly unacknowledged.
//!
//! In-flight keys are in a fixed-size lock-free table, because every send uses it. Unacknowledged messages are rare,
//! and kept in a map. Both hold only hashes; a match is confirmed against the log.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use protocol::message::MessageView;
use protocol::properties as names;
use store::MessageStore;
use tokio::sync::Notify;

use super::first_copy::is_in_pending_topic;
use crate::error::BrokerError;

/// How long an unacknowledged message is tracked. RocketMQ's clients refresh routes every 30 s
/// (`pollNameServerInterval`), so a retry finds a new leader within this time.
pub(crate) const UNACKED_TTL: Duration = Duration::from_secs(60);
/// The most unacknowledged messages tracked; beyond it the oldest are evicted.
pub(crate) const UNACKED_MAX: usize = 100_000;
/// The number of entries preallocated for a new leader.
const PREALLOCATED_ENTRIES: usize = 28_000;
/// How long a retry waits for the first attempt: clients time out after 3 s.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The size of the in-flight table, in cache lines of four slots.
const CACHE_LINES: usize = 4_096;
/// The size of `deliberate_keys`, a power of two.
const DELIBERATE_KEYS: usize = 64;
/// The `origin` (connection hash) of a send whose client no longer waits.
const NO_CONNECTION: u64 = 0;
/// How many cache lines are probed. If all are full, the send is untracked.
const LINES_SEARCHED: usize = 4;

/// The hash of a message's unique key. Never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct KeyHash(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionHash(u64);

/// A send in progress. It must be passed to [`SendRetryTracker::finish`].
#[derive(Debug)]
#[must_use]
pub(crate) struct InFlightSend(Option<usize>);

impl InFlightSend {
    /// A send that is never retried, or found no slot: no other send waits for it.
    pub(crate) fn untracked() -> Self {
        Self(None)
    }
}

/// Why a stored message counts as unacknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnackedReason {
    /// The client had disconnected, or got an error. `messages` is the size of the send.
    Undelivered { messages: u32 },
    /// The broker that stored it stopped around that time, before or after the ack.
    InDoubt,
}

/// The log position of an unacknowledged message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnackedSend {
    pub(crate) position: u64,
    pub(crate) reason: UnackedReason,
    since: Instant,
}

#[derive(Debug)]
pub(crate) struct SendRetryTracker {
    lines: Box<[CacheLine]>,
    /// A direct-mapped cache of keys that applications resend deliberately; 0 for none.
    deliberate_keys: [AtomicU64; DELIBERATE_KEYS],
    /// The number of retries waiting for their first attempt.
    waiters: AtomicUsize,
    ended: Notify,
    unacked: Mutex<UnackedSends>,
    /// The size of `unacked`, so that a send usually takes no lock.
    unacked_count: AtomicUsize,
    /// The number of sends merged with an earlier one.
    merged: AtomicU64,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheLine([Slot; 4]);

/// A slot is free while its key is 0.
#[derive(Debug, Default)]
struct Slot {
    key: AtomicU64,
    origin: AtomicU64,
}

#[derive(Debug, Default)]
struct UnackedSends {
    by_key: HashMap<KeyHash, UnackedSend>,
    /// Keys in insertion order.
    by_age: VecDeque<(Instant, KeyHash)>,
}

const HASH_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

fn fold(value: u64) -> u64 {
    let product = u128::from(value) * u128::from(HASH_MULTIPLIER);
    product as u64 ^ (product >> 64) as u64
}

impl KeyHash {
    pub(crate) fn new(unique_key: &str) -> Self {
        let (words, rest) = unique_key.as_bytes().as_chunks::<8>();
        let mut hash = words.iter().fold(unique_key.len() as u64 ^ HASH_MULTIPLIER, |hash, word| {
            fold(hash ^ u64::from_le_bytes(*word))
        });
        for byte in rest {
            hash = fold(hash ^ u64::from(*byte));
        }
        Self(hash | 1)
    }

    pub(crate) fn combine(self, other: &str) -> Self {
        Self((fold(self.0) ^ Self::new(other).0) | 1)
    }
}

impl ConnectionHash {
    /// Includes the client's address, because a follower forwards many clients' sends over one connection.
    pub(crate) fn new(connection: u64, client: SocketAddr) -> Self {
        let ip = match client {
            SocketAddr::V4(client) => u64::from(client.ip().to_bits()),
            SocketAddr::V6(client) => (client.ip().to_bits() as u64) ^ (client.ip().to_bits() >> 64) as u64,
        };
        Self(fold(connection ^ HASH_MULTIPLIER) ^ (ip << 16) ^ u64::from(client.port()))
    }
}

impl Default for SendRetryTracker {
    fn default() -> Self {
        Self {
            lines: (0..CACHE_LINES).map(|_| CacheLine::default()).collect(),
            deliberate_keys: [const { AtomicU64::new(0) }; DELIBERATE_KEYS],
            waiters: AtomicUsize::new(0),
            ended: Notify::new(),
            unacked: Mutex::default(),
            unacked_count: AtomicUsize::new(0),
            merged: AtomicU64::new(0),
        }
    }
}

impl SendRetryTracker {
    /// Allocates the memory in which a new leader records its predecessor's messages. Clients wait while it records them, and
    /// page faults can take longer than the election, especially under a hypervisor.
    pub(crate) fn preallocate(&self, now: Instant) {
        let mut unacked = self.unacked.lock();
        let UnackedSends { by_key, by_age } = &mut *unacked;
        if by_key.is_empty() {
            let message = UnackedSend { position: 0, reason: UnackedReason::InDoubt, since: now };
            // Write the entries, so that their pages are faulted in.
            by_key.extend((1..=PREALLOCATED_ENTRIES as u64).map(|key| (KeyHash(key), message)));
            by_age.extend((1..=PREALLOCATED_ENTRIES as u64).map(|key| (now, KeyHash(key))));
            by_key.clear();
            by_age.clear();
        }
    }

    /// Registers a send as in flight. `None` means a possible retry: its key is in flight on another connection, or
    /// unacknowledged.
    pub(crate) fn start(&self, key: KeyHash, origin: ConnectionHash) -> Option<InFlightSend> {
        if self.unacked_count.load(Ordering::Relaxed) > 0 && self.unacked.lock().by_key.contains_key(&key) {
            return None;
        }
        self.start_in_flight(key, origin)
    }

    /// Like [`Self::start`], but ignores unacknowledged messages, which the caller checks.
    pub(crate) fn start_in_flight(&self, key: KeyHash, origin: ConnectionHash) -> Option<InFlightSend> {
        if self.is_deliberate_resend(key) {
            return Some(InFlightSend::untracked());
        }
        for line in probed_cache_lines(key) {
            let slots = &self.lines[line].0;
            // Another thread may take the free slot first.
            while let Some(free) = free_slot(slots, key, origin)? {
                let slot = &slots[free];
                if slot.key.compare_exchange(0, key.0, Ordering::SeqCst, Ordering::Relaxed).is_ok() {
                    slot.origin.store(origin.0, Ordering::Relaxed);
                    return Some(InFlightSend(Some(line * 4 + free)));
                }
            }
        }
        Some(InFlightSend::untracked())
    }

    /// Records that the client no longer waits for this send, so later sends with its key wait even on the same
    /// connection.
    pub(crate) fn detach_client(&self, send: &InFlightSend) {
        if let Some(number) = send.0 {
            self.lines[number / 4].0[number % 4].origin.store(NO_CONNECTION, Ordering::SeqCst);
        }
    }

    /// Ends a send. Call [`Self::record_unacked`] first, if needed.
    pub(crate) fn finish(&self, send: InFlightSend) {
        let Some(number) = send.0 else { return };
        debug_assert_ne!(
            self.lines[number / 4].0[number % 4].key.load(Ordering::SeqCst),
            0,
            "a send keeps its slot until it finishes"
        );
        self.lines[number / 4].0[number % 4].key.store(0, Ordering::SeqCst);
        if self.waiters.load(Ordering::SeqCst) > 0 {
            self.ended.notify_waiters();
        }
    }

    /// Waits until no send with this key is in flight on another connection. Returns false on timeout.
    pub(crate) async fn wait_until_finished(&self, key: KeyHash, origin: ConnectionHash) -> bool {
        let _waiter = WaiterGuard::new(&self.waiters);
        let ended = async {
            loop {
                let next = self.ended.notified();
                if self.is_deliberate_resend(key) || !self.is_in_flight(key, origin) {
                    return;
                }
                next.await;
            }
        };
        tokio::time::timeout(FIRST_ATTEMPT_TIMEOUT, ended).await.is_ok()
    }

    /// Records that two clients sent this key concurrently and the first was acknowledged. Later sends of the key do
    /// not wait.
    pub(crate) fn mark_deliberate_resend(&self, key: KeyHash) {
        self.deliberate_keys[key.0 as usize / 2 % DELIBERATE_KEYS].store(key.0, Ordering::Relaxed);
    }

    fn is_deliberate_resend(&self, key: KeyHash) -> bool {
        self.deliberate_keys[key.0 as usize / 2 % DELIBERATE_KEYS].load(Ordering::Relaxed) == key.0
    }

    fn is_in_flight(&self, key: KeyHash, origin: ConnectionHash) -> bool {
        probed_cache_lines(key).any(|line| free_slot(&self.lines[line].0, key, origin).is_none())
    }

    /// Records a stored message that may be unacknowledged.
    pub(crate) fn record_unacked(&self, key: KeyHash, position: u64, reason: UnackedReason, now: Instant) {
        let mut unacked = self.unacked.lock();
        let UnackedSends { by_key, by_age } = &mut *unacked;
        by_key.insert(key, UnackedSend { position, reason, since: now });
        by_age.push_back((now, key));
        debug_assert!(by_key.len() <= by_age.len(), "every key is in the eviction order");
        if by_age.len() > UNACKED_MAX {
            unacked.evict_oldest();
        }
        self.unacked_count.store(unacked.by_key.len(), Ordering::Relaxed);
    }

    /// Takes the unacknowledged message with this key: at most one send is merged with it.
    pub(crate) fn take_unacked(&self, key: KeyHash) -> Option<UnackedSend> {
        let mut unacked = self.unacked.lock();
        let taken = unacked.by_key.remove(&key);
        self.unacked_count.store(unacked.by_key.len(), Ordering::Relaxed);
        taken
    }

    /// Drops all unacknowledged messages: another leader may have acknowledged their retries.
    pub(crate) fn clear(&self) {
        let mut unacked = self.unacked.lock();
        unacked.by_key.clear();
        unacked.by_age.clear();
        self.unacked_count.store(0, Ordering::Relaxed);
    }

    pub(crate) fn expire(&self, now: Instant) {
        if self.unacked_count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut unacked = self.unacked.lock();
        while unacked.by_age.front().is_some_and(|(since, _)| *since + UNACKED_TTL <= now) {
            unacked.evict_oldest();
        }
        self.unacked_count.store(unacked.by_key.len(), Ordering::Relaxed);
    }

    pub(crate) fn count_merged(&self) {
        self.merged.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn merged(&self) -> u64 {
        self.merged.load(Ordering::Relaxed)
    }

    /// Records the messages after `position` as in doubt: the previous leader may not have acknowledged them.
    pub(crate) fn record_in_doubt_sends(
        &self,
        store: &MessageStore,
        position: u64,
        now: Instant,
    ) -> Result<(), BrokerError> {
        store.intact_messages_since(position, &mut |record| {
            if let Ok(message) = MessageView::parse(record)
                && let Some(key) = producer_key(&message)
            {
                self.record_unacked(KeyHash::new(key), message.physical_offset, UnackedReason::InDoubt, now);
            }
        })?;
        Ok(())
    }
}

/// The unique key of a record that a producer sent; `None` for the broker's own, such as a delivered delayed message.
fn producer_key<'a>(message: &MessageView<'a>) -> Option<&'a str> {
    let is_sent = message.prepared_transaction_offset == 0
        && is_in_pending_topic(message) == message.property(names::REAL_TOPIC).is_some();
    message.property(names::UNIQ_KEY).filter(|_| is_sent)
}

fn probed_cache_lines(key: KeyHash) -> impl Iterator<Item = usize> {
    let first = (key.0 >> 32) as usize;
    (first..first + LINES_SEARCHED).map(|line| line % CACHE_LINES)
}

/// `None` if the key is in flight on another connection; otherwise the cache line's free slot, if any. A client retries on a new
/// connection, so a repeat on the same one is a deliberate resend.
fn free_slot(slots: &[Slot; 4], key: KeyHash, origin: ConnectionHash) -> Option<Option<usize>> {
    let mut free = None;
    for (number, slot) in slots.iter().enumerate() {
        match slot.key.load(Ordering::SeqCst) {
            0 => free = Some(number),
            taken if taken == key.0 && slot.origin.load(Ordering::Relaxed) != origin.0 => return None,
            _ => {}
        }
    }
    Some(free)
}

impl UnackedSends {
    fn evict_oldest(&mut self) {
        // A key that was recorded again has a later time, and stays.
        if let Some((since, key)) = self.by_age.pop_front()
            && self.by_key.get(&key).is_some_and(|unacked| unacked.since == since)
        {
            self.by_key.remove(&key);
        }
    }
}

struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNDELIVERED: UnackedReason = UnackedReason::Undelivered { messages: 1 };

    fn key(number: usize) -> KeyHash {
        KeyHash::new(&format!("7F0000010FA2{number:020X}"))
    }

    #[test]
    fn an_in_flight_key_is_visible_to_other_connections_until_its_send_ends() {
        let sends = SendRetryTracker::default();
        let (one, other) = (ConnectionHash(1), ConnectionHash(2));
        let start = |number, origin| sends.start(key(number), origin);
        let first: Vec<_> = (0..1_000).map(|number| start(number, one).expect("it is new")).collect();
        for number in 0..1_000 {
            assert!(start(number, other).is_none());
        }
        let twice = start(0, one).expect("a program sends it twice");
        first.into_iter().for_each(|send| sends.finish(send));
        assert!(start(0, other).is_none());
        sends.finish(twice);
        for number in 0..1_000 {
            sends.finish(start(number, other).expect("the first one has ended"));
        }
        assert!(sends.lines.iter().flat_map(|line| &line.0).all(|slot| slot.key.load(Ordering::SeqCst) == 0));
    }

    #[test]
    fn a_deliberately_repeated_key_waits_for_no_other_send() {
        let sends = SendRetryTracker::default();
        let first = sends.start(key(1), ConnectionHash(1)).expect("it is new");
        assert!(sends.start(key(1), ConnectionHash(2)).is_none());
        sends.mark_deliberate_resend(key(1));
        let all: Vec<_> =
            (2..100).map(|origin| sends.start(key(1), ConnectionHash(origin)).expect("it goes on")).collect();
        all.into_iter().for_each(|send| sends.finish(send));
        sends.finish(first);
        sends.record_unacked(key(1), 7, UNDELIVERED, Instant::now());
        assert!(
            sends.start(key(1), ConnectionHash(1)).is_none(),
            "an unanswered message is compared all the same"
        );
    }

    #[test]
    fn sends_beyond_the_last_slot_proceed_untracked() {
        let sends = SendRetryTracker::default();
        let send = |number| sends.start(key(number), ConnectionHash(1)).expect("it is new");
        let all: Vec<_> = (0..CACHE_LINES * 5).map(send).collect();
        let tracked = all.iter().filter(|send| send.0.is_some()).count();
        assert!((CACHE_LINES * 3..=CACHE_LINES * 4).contains(&tracked), "{tracked}");
        all.into_iter().for_each(|send| sends.finish(send));
    }

    #[test]
    fn unacked_messages_expire_and_are_limited_in_number() {
        let (sends, start) = (SendRetryTracker::default(), Instant::now());
        let position = |number| sends.unacked.lock().by_key.get(&key(number)).map(|unacked| unacked.position);
        sends.record_unacked(key(0), 7, UNDELIVERED, start);
        assert!(sends.start(key(0), ConnectionHash(1)).is_none());
        sends.record_unacked(key(1), 8, UnackedReason::InDoubt, start);
        sends.record_unacked(key(2), 9, UNDELIVERED, start);
        assert_eq!(
            (sends.take_unacked(key(2)).map(|unacked| unacked.reason), sends.take_unacked(key(2))),
            (Some(UNDELIVERED), None)
        );
        let later = start + UNACKED_TTL / 2;
        sends.record_unacked(key(0), 10, UNDELIVERED, later);
        sends.expire(start + UNACKED_TTL);
        assert_eq!((position(0), position(1)), (Some(10), None));
        sends.expire(later + UNACKED_TTL);
        assert_eq!((position(0), sends.unacked_count.load(Ordering::Relaxed)), (None, 0));
        for number in 0..=UNACKED_MAX {
            sends.record_unacked(key(number), number as u64, UNDELIVERED, later);
        }
        assert_eq!((position(0), sends.unacked_count.load(Ordering::Relaxed)), (None, UNACKED_MAX));
    }
}
