//! Deduplication in topics with `dedup.window`: equal unique keys within the window are stored once, unless their light
//! queues (LMQ) differ.
//!
//! The key index covers stored messages, on every replica and across restarts. This file adds *claims*: locks on the keys of
//! in-flight messages. Invariant: a key is claimed before the index is queried, and released only when its message is indexed or
//! rejected by the log. A hash match is always confirmed against the stored record.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::message::MessageView;
use protocol::{properties as names, sys_flag, topic};
use smallvec::SmallVec;
use store::{MessageStore, PutResult};
use tokio::sync::Notify;

use super::first_copy::{DELAY_TOPICS, records_with_key, result_if_deliverable};
use super::light_queues::light_queues_of;
use super::send::SentMessage;
use super::send_retries::KeyHash;
use super::writer::purges::PurgeIndex;
use crate::error::BrokerError;
use crate::log::{LogError, OnAppended, on_appended};
use crate::metadata::topic::Topic;

/// How often a send that waits for a key checks whether that key's message has become visible.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(5);

type KeyHashes = SmallVec<KeyHash, 1>;

/// Finds duplicates in all topics with a window.
#[derive(Debug)]
pub(crate) struct DedupWindow {
    store: Arc<MessageStore>,
    purges: Arc<PurgeIndex>,
    claims: Mutex<Claims>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Claims {
    keys: HashSet<KeyHash>,
    /// Keys whose sends were acknowledged before the message at this position was flushed and indexed.
    unflushed: VecDeque<(u64, KeyHashes)>,
}

/// A claim on in-flight keys, released on drop.
#[derive(Debug)]
#[must_use]
pub(crate) struct KeyClaim {
    window: Arc<DedupWindow>,
    keys: KeyHashes,
}

#[derive(Debug)]
pub(crate) enum CommitAction {
    /// Store the message. Holds the claim on its key if the topic has a window.
    Store(Option<KeyClaim>),
    /// The topic already has the message.
    Duplicate,
}

/// The search for an earlier copy of a half message that is being committed.
#[derive(Debug)]
pub(crate) struct CommitDedupSearch {
    window: Arc<DedupWindow>,
    topic: Arc<Topic>,
    /// `None` if another request has claimed the key.
    claim: Option<KeyClaim>,
    now_ms: i64,
    /// Whether the search has to read from the disk.
    pub(crate) needs_read: bool,
}

impl DedupWindow {
    pub(crate) fn new(store: Arc<MessageStore>, purges: Arc<PurgeIndex>) -> Self {
        Self { store, purges, claims: Mutex::default(), released: Notify::new() }
    }

    /// Claims all of these keys; `None` if a message with one of them is in flight.
    pub(super) fn try_claim<'k>(
        self: &Arc<Self>,
        topic: &Topic,
        keys: impl Iterator<Item = &'k str>,
    ) -> Option<KeyClaim> {
        let topic_hash = KeyHash::new(topic.name());
        let keys: KeyHashes = keys.map(|key| topic_hash.combine(key)).collect();
        let mut claims = self.claims.lock();
        while let Some((_, visible)) = claims.unflushed.pop_front_if(|(at, _)| *at < self.store.applied()) {
            visible.iter().for_each(|key| _ = claims.keys.remove(key));
        }
        if keys.iter().any(|key| claims.keys.contains(key)) {
            return None;
        }
        claims.keys.extend(&keys);
        Some(KeyClaim { window: Arc::clone(self), keys })
    }

    pub(super) async fn claim(self: &Arc<Self>, topic: &Topic, keys: &[Option<&str>]) -> KeyClaim {
        loop {
            let released = self.released.notified();
            if let Some(claim) = self.try_claim(topic, keys.iter().flatten().copied()) {
                return claim;
            }
            let _ = tokio::time::timeout(CLAIM_POLL_INTERVAL, released).await;
        }
    }

    /// False means that the window has no message with this key. Reads only memory.
    pub(super) fn may_contain(&self, topic: &Topic, key: &str, now_ms: i64) -> bool {
        let since = now_ms.saturating_sub(topic.dedup_window_ms().unwrap_or(0));
        self.store.may_have_key(topic.name(), key, since)
    }

    /// The result of the send that stored this key within the window around one of `times_ms`, if its message is still
    /// deliverable. May read from the disk; a read error counts as not found.
    pub(super) fn find_first_copy(
        &self,
        topic: &Arc<Topic>,
        key: &str,
        sent: &MessageView<'_>,
        times_ms: &[i64],
    ) -> Option<SentMessage> {
        self.try_find_first_copy(topic, key, sent, times_ms).unwrap_or_else(|error| {
            tracing::warn!(topic = topic.name(), key, %error, "deduplication failed; storing the message");
            None
        })
    }

    fn try_find_first_copy(
        &self,
        topic: &Arc<Topic>,
        key: &str,
        sent: &MessageView<'_>,
        times_ms: &[i64],
    ) -> Result<Option<SentMessage>, BrokerError> {
        let (Some(window_ms), Some(earliest)) = (topic.dedup_window_ms(), times_ms.iter().min()) else {
            return Ok(None);
        };
        let is_in_window =
            |sent_ms: i64| times_ms.iter().any(|at| at.abs_diff(sent_ms) < window_ms.unsigned_abs());
        let since = earliest.saturating_sub(window_ms);
        for name in stored_topics(topic) {
            for record in records_with_key(&self.store, name, key, since, Some(topic.name()))? {
                let message = MessageView::parse(&record)?;
                // The index also matches the property KEYS.
                if message.property(names::UNIQ_KEY) == Some(key)
                    && (message.body_crc == sent.body_crc || !may_collide(key))
                    && light_queues_of(&message) == light_queues_of(sent)
                    && window_start_ms(&message).is_some_and(is_in_window)
                    && let Some(first) = result_if_deliverable(&self.store, &self.purges, topic, &message)?
                {
                    return Ok(Some(first));
                }
            }
        }
        Ok(None)
    }

    /// Starts deduplication for the commit of a half message; `None` if no window applies. Half messages themselves are
    /// always stored, because the rollback of an earlier one with that key may be in flight. Reads only memory.
    pub(crate) fn prepare_commit(
        self: &Arc<Self>,
        topic: Arc<Topic>,
        half: &MessageView<'_>,
        now_ms: i64,
    ) -> Option<CommitDedupSearch> {
        let key = topic.dedup_window_ms().and_then(|_| half.property(names::UNIQ_KEY))?;
        let claim = self.try_claim(&topic, [key].into_iter());
        let needs_read = self.may_contain(&topic, key, now_ms.min(half.store_timestamp));
        Some(CommitDedupSearch { window: Arc::clone(self), topic, claim, now_ms, needs_read })
    }
}

impl CommitDedupSearch {
    /// Decides whether the commit stores the message. A stored copy makes it a duplicate even without the claim.
    pub(crate) fn run(self, record: &[u8]) -> Result<CommitAction, BrokerError> {
        if self.needs_read {
            let half = MessageView::parse(record)?;
            let key = half.property(names::UNIQ_KEY).unwrap_or_default();
            let times_ms = [half.store_timestamp, self.now_ms];
            if self.window.find_first_copy(&self.topic, key, &half, &times_ms).is_some() {
                return Ok(CommitAction::Duplicate);
            }
        }
        Ok(CommitAction::Store(Some(self.claim.ok_or(LogError::Busy)?)))
    }
}

impl KeyClaim {
    /// Releases the keys as soon as the index has these messages.
    pub(crate) fn release_when_indexed(mut self, put: &PutResult) {
        if let Some(last) = put.physical_offsets.last().filter(|last| **last >= self.window.store.applied()) {
            let keys = std::mem::take(&mut self.keys);
            self.window.claims.lock().unflushed.push_back((*last, keys));
        }
    }

    /// Holds the keys until the log reports the outcome of a timed-out append.
    pub(crate) fn hold_until_late_outcome(self) -> OnAppended {
        on_appended(move |outcome| {
            if let Ok(put) = outcome {
                self.release_when_indexed(&put);
            }
        })
    }
}

impl Drop for KeyClaim {
    fn drop(&mut self) {
        {
            let mut claims = self.window.claims.lock();
            debug_assert!(
                self.keys.iter().all(|key| claims.keys.contains(key)),
                "only its claim releases a key"
            );
            self.keys.iter().for_each(|key| _ = claims.keys.remove(key));
        }
        self.window.released.notify_waiters();
    }
}

/// Whether a gRPC client generated this key. It holds a MAC address, a process id, the second and a counter, so two containers
/// can generate equal ones for different messages. Source: `MessageIdCodec` in apache/rocketmq-clients.
fn may_collide(key: &str) -> bool {
    key.len() == 34 && key.starts_with("01") && key.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// The topics that may store a message sent to `topic`. Delay topics come first, because only a delayed message's
/// result has the recall handle.
fn stored_topics(topic: &Topic) -> impl Iterator<Item = &str> {
    DELAY_TOPICS.into_iter().chain([topic.name()])
}

/// When this record's window started; `None` for a recall, and for the broker's copy of a pending timer.
fn window_start_ms(message: &MessageView<'_>) -> Option<i64> {
    let has = |name| message.property(name).is_some();
    if message.topic == topic::TIMER {
        let has_level = message.property(names::DELAY).and_then(|level| level.parse().ok()) > Some(0_i32);
        let is_copy = message.prepared_transaction_offset != 0 || has_level || has(names::TIMER_ROLL_TIMES);
        return (!is_copy && !has(names::TIMER_DEL_UNIQKEY)).then_some(message.store_timestamp);
    }
    // The delivery of a delayed message does not open a new window. Its copy has the born time of the send.
    let was_delayed = message.topic != topic::SCHEDULE
        && message.prepared_transaction_offset == 0
        && sys_flag::transaction(message.sys_flag) != sys_flag::TRANSACTION_COMMIT
        && has(names::REAL_TOPIC);
    Some(if was_delayed {
        message.born_timestamp.min(message.store_timestamp)
    } else {
        message.store_timestamp
    })
}
