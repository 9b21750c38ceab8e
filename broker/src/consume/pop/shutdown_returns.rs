//! Decides whether a message that a push consumer holds at shutdown uses up an attempt
//! (docs/design/consumers.md#leases-of-grpc-push-consumers).
//!
//! Most such messages were only prefetched. But a message that hangs its listener is returned at every restart, and
//! must eventually be dead-lettered. Clients do not report what their listener has seen, so two heuristics apply:
//!
//! - A consumer processes a queue in delivery order, so only its oldest message per queue can have hung.
//! - A rolling restart may pass a message through many consumers, but all of them were running before the first shut
//!   down. That counts as one restart.
//!
//! Invariant: evicting an entry never costs a message an attempt.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use progress::{AckAction, LeaseOwner};
use protocol::Text;

use super::delivery_owner::DeliveredMessage;

/// How many restarts a message survives without using up an attempt.
const FREE_RESTARTS: u32 = 3;
/// A message's restart count expires after this time without another restart.
const RESTARTS_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// A consumer's entry expires after this time without a heartbeat.
const CONSUMER_TTL: Duration = Duration::from_secs(120);
const ENTRIES_MAX: usize = 100_000;

/// The push consumers, and the messages that they have returned. The keys are hashes, so that long names take no memory.
#[derive(Debug, Default)]
pub(super) struct ShutdownReturns {
    consumers: HashMap<u64, SeenTimes>,
    messages: HashMap<u64, Restarts>,
}

/// When the leader first and last saw a consumer.
#[derive(Debug, Clone, Copy)]
struct SeenTimes {
    first_at: Instant,
    last_at: Instant,
}

/// The consumer restarts during which a message was unacked.
#[derive(Debug)]
struct Restarts {
    count: u32,
    last_at: Instant,
}

impl ShutdownReturns {
    /// Records that a consumer is running, and returns when it was first seen.
    pub(super) fn touch(&mut self, group: &str, owner: LeaseOwner, now: Instant) -> Instant {
        let mut hasher = DefaultHasher::new();
        (group, owner).hash(&mut hasher);
        if self.consumers.len() >= ENTRIES_MAX && !self.consumers.contains_key(&hasher.finish()) {
            return now;
        }
        let seen = self.consumers.entry(hasher.finish()).or_insert(SeenTimes { first_at: now, last_at: now });
        seen.last_at = now;
        seen.first_at
    }

    /// The ack action for each message of a consumer that has run since `started_at` and is shutting down.
    pub(super) fn release(
        &mut self,
        group: &Text,
        leased: &[DeliveredMessage],
        started_at: Instant,
        now: Instant,
    ) -> Vec<AckAction> {
        let age = |index: usize| (leased[index].id.popped_ms, leased[index].id.offset);
        let mut oldest = BTreeMap::new();
        for (index, DeliveredMessage { topic, lite_topic, id }) in leased.iter().enumerate() {
            let queue_oldest = oldest.entry((topic.as_str(), &**lite_topic, id.queue)).or_insert(index);
            if age(index) < age(*queue_oldest) {
                *queue_oldest = index;
            }
        }
        let mut actions = vec![AckAction::Return; leased.len()];
        for index in oldest.into_values() {
            let key = leased[index].to_ack_target(group).message_key();
            if self.count_restart(key, started_at, now) > FREE_RESTARTS {
                actions[index] = AckAction::RetryAfter(0);
            }
        }
        actions
    }

    /// Evicts idle consumers, and messages that are no longer returned.
    pub(super) fn expire(&mut self, now: Instant) {
        self.consumers.retain(|_, seen| now < seen.last_at + CONSUMER_TTL);
        self.messages.retain(|_, restarts| now < restarts.last_at + RESTARTS_TTL);
    }

    /// Counts and returns a message's restarts. A consumer that was already running at the last restart adds none.
    fn count_restart(&mut self, key: u64, started_at: Instant, now: Instant) -> u32 {
        if self.messages.len() >= ENTRIES_MAX {
            self.messages.clear();
        }
        let restarts = self.messages.entry(key).or_insert(Restarts { count: 1, last_at: now });
        if started_at > restarts.last_at {
            *restarts = Restarts { count: restarts.count.saturating_add(1), last_at: now };
        }
        restarts.count
    }
}
