//! Decides whether a message that a push consumer holds at its shutdown has used an attempt (docs/design/consumers.md#leases-of-grpc-push-consumers).
//!
//! Most such messages were only fetched ahead. But a message that hangs its listener is returned at every restart, and must become
//! a dead letter in the end. No client reports what its listener has seen, so two facts stand in for that:
//!
//! - A consumer processes a queue in the order of delivery. Only its oldest message of each queue can have held up the others.
//! - A rolling restart may pass a message through many consumers, but all of them ran before the first one shut down.
//!
//! Always true: what this table forgets can only make a return free.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use progress::{AckAction, LeaseOwner};
use protocol::Text;

use super::delivery_owner::DeliveredMessage;

/// The restarts after which a message comes again as the same attempt.
const FREE_RESTARTS: u32 = 3;
/// A message's restarts are forgotten after this time without another one.
const RESTARTS_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// A consumer is forgotten after this time without a heartbeat.
const CONSUMER_TTL: Duration = Duration::from_secs(120);
/// The most consumers, and the most messages.
const ENTRIES_MAX: usize = 100_000;

/// The push consumers, and the messages that they have returned. The keys are hashes, so that long names take no memory.
#[derive(Debug, Default)]
pub(super) struct ShutdownReturns {
    consumers: HashMap<u64, SeenTimes>,
    messages: HashMap<u64, Restarts>,
}

/// When the leader has heard of a consumer.
#[derive(Debug, Clone, Copy)]
struct SeenTimes {
    first_at: Instant,
    last_at: Instant,
}

/// The restarts that found a message unfinished.
#[derive(Debug)]
struct Restarts {
    count: u32,
    last_at: Instant,
}

impl ShutdownReturns {
    /// Notes that a consumer runs, and returns since when it is known.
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

    /// The answers for the messages of a consumer that has run since `started_at`, and shuts down.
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
            let key = leased[index].in_group(group).message_key();
            if self.count_restart(key, started_at, now) > FREE_RESTARTS {
                actions[index] = AckAction::RetryAfter(0);
            }
        }
        actions
    }

    /// Forgets silent consumers, and messages that are no longer returned.
    pub(super) fn expire(&mut self, now: Instant) {
        self.consumers.retain(|_, seen| now < seen.last_at + CONSUMER_TTL);
        self.messages.retain(|_, restarts| now < restarts.last_at + RESTARTS_TTL);
    }

    /// Returns the restarts of a message. A consumer that already ran at the last one belongs to that one.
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
