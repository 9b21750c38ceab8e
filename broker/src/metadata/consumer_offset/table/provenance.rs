//! Decides whether an offset that a consumer sends after a data loss refers to the lost log or the current one. The
//! rules are in [`progress::ConsumerOffsetClaim`].
//!
//! A consumer is *verified* once it has pulled at an offset of the current log. That is recorded in the log for broadcasting
//! clients with a stable id. A connection's pull and query history is only in the leader's memory.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

use parking_lot::MutexGuard;
use progress::{ConnectionHistory, ConsumerOffsetClaim, GroupMessageModel, LossChange, OffsetProvenance};
use protocol::topic::{DEAD_LETTERS_GROUP, PROBE_GROUP};
use store::{MessageStore, StoreError};

use super::losses::{end_at_loss, loss_change};
use super::{OffsetTable, QueueKey};
use crate::request::{Caller, ClientChannel, signed};
use crate::state::Change;

/// The group that tools use to view messages. It stores no offsets. Source: RocketMQ `MixAll.TOOLS_CONSUMER_GROUP`.
const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
/// The most (connection, queue) entries. Beyond it, all are evicted and verified again.
const READERS_MAX: usize = 1_000_000;
/// At this many connections per group and queue, the closed ones are evicted.
const READERS_PER_QUEUE_MAX: usize = 1_024;

/// The sender of a pull or a commit, and its queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueConsumer<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue: u32,
    pub(crate) caller: &'a Caller,
}

impl QueueConsumer<'_> {
    fn queue_key(&self) -> QueueKey {
        (self.group.into(), self.topic.into(), self.queue)
    }

    fn host_and_queue(&self) -> (IpAddr, QueueKey) {
        (self.caller.address().ip(), self.queue_key())
    }
}

/// A connection that has pulled from a queue at an offset of the current log.
#[derive(Debug)]
struct VerifiedReader {
    connection: u64,
    address: SocketAddr,
    channel: Weak<dyn ClientChannel>,
    /// The next offset, from the last pull response.
    next: i64,
}

impl VerifiedReader {
    fn is_caller(&self, caller: &Caller) -> bool {
        self.connection == caller.connection_id() && self.address == caller.address()
    }

    /// Whether the caller is this client after a reconnect: it continues exactly where the closed connection stopped.
    fn is_resumed_by(&self, caller: &Caller, offset: i64) -> bool {
        self.next == offset && self.address.ip() == caller.address().ip() && self.is_closed()
    }

    fn is_closed(&self) -> bool {
        self.channel.upgrade().is_none_or(|channel| channel.is_closed())
    }
}

/// A connection's offset queries about one queue.
#[derive(Debug, Default)]
struct OffsetQuery {
    /// The last result of a query for the max offset or by timestamp.
    offset: Option<i64>,
    /// Whether it queried its group's offset and got none. That shows, even without a heartbeat, that it stores no
    /// offsets locally.
    has_no_group_offset: bool,
    /// By group: the offset to which a consumer with local offsets was rewound, until it pulls from there.
    rewound_to: HashMap<String, i64>,
}

/// The readers verified since the log lost its tail at position `loss_epoch_position`.
#[derive(Debug, Default)]
pub(super) struct VerifiedReaders {
    loss_epoch_position: u64,
    by_queue: HashMap<QueueKey, Vec<VerifiedReader>>,
    count: usize,
    /// By connection, client, topic and queue.
    queries: HashMap<(u64, SocketAddr, Arc<str>, u32), OffsetQuery>,
    /// By host and queue, so that an entry outlasts its connection.
    rewound: HashMap<(IpAddr, QueueKey), RewoundConsumer>,
}

/// A consumer that has sent offsets of the lost log, and was told to go back.
#[derive(Debug, Default)]
struct RewoundConsumer {
    /// The highest lost offset that it sent.
    lost_max: i64,
    /// The connection that has since started to read without a stale commit.
    resumed_by: Option<u64>,
}

impl VerifiedReaders {
    fn history(&self, consumer: QueueConsumer<'_>, claim: &ConsumerOffsetClaim<'_>) -> ConnectionHistory {
        let (QueueConsumer { topic, queue, caller, .. }, offset) = (consumer, claim.offset);
        let is_queried_offset = |query: &OffsetQuery| {
            query.offset == Some(offset)
                && (!query.has_no_group_offset
                    || matches!(claim.message_model, GroupMessageModel::Broadcasting(_)))
        };
        let readers = self.by_queue.get(&consumer.queue_key()).map_or(&[][..], Vec::as_slice);
        if let Some(reader) = readers.iter().find(|reader| reader.is_caller(caller)) {
            ConnectionHistory::Pulled { next: reader.next }
        } else if readers.iter().any(|reader| reader.is_resumed_by(caller, offset)) {
            ConnectionHistory::Resumed
        } else if self
            .queries
            .get(&(caller.connection_id(), caller.address(), topic.into(), queue))
            .is_some_and(is_queried_offset)
        {
            ConnectionHistory::QueriedOffset
        } else {
            ConnectionHistory::Empty
        }
    }

    /// Whether a commit may be left over from the lost log.
    fn is_old_commit(&self, consumer: QueueConsumer<'_>, commit: i64, history: ConnectionHistory) -> bool {
        self.rewound.get(&consumer.host_and_queue()).is_some_and(|rewound| {
            rewound.resumed_by != Some(consumer.caller.connection_id())
                && history.may_be_old_commit(commit, rewound.lost_max)
        })
    }

    fn record_lost(&mut self, consumer: QueueConsumer<'_>, offset: i64) {
        if self.rewound.len() >= READERS_MAX {
            self.rewound.clear();
        }
        let rewound = self.rewound.entry(consumer.host_and_queue()).or_default();
        *rewound = RewoundConsumer { lost_max: offset.max(rewound.lost_max), resumed_by: None };
    }

    fn query_entry(&mut self, caller: &Caller, topic: &str, queue: u32) -> &mut OffsetQuery {
        if self.queries.len() >= READERS_MAX {
            self.queries.clear();
        }
        self.queries.entry((caller.connection_id(), caller.address(), topic.into(), queue)).or_default()
    }
}

impl OffsetTable {
    /// Classifies the offset of a pull as valid or lost. `message_model` is only called after a loss.
    pub(crate) fn provenance(
        &self,
        store: &MessageStore,
        consumer: QueueConsumer<'_>,
        message_model: impl FnOnce() -> GroupMessageModel,
        offset: i64,
    ) -> Result<OffsetProvenance, StoreError> {
        let Some(loss_epoch_position) = self.loss_epoch_position(store) else {
            return Ok(OffsetProvenance::Trusted);
        };
        let (QueueConsumer { group, topic, queue, caller }, message_model) = (consumer, message_model());
        let keeps_offsets = match message_model {
            GroupMessageModel::Broadcasting(_) => true,
            GroupMessageModel::Unknown => self.get(group, topic, queue).is_none(),
            GroupMessageModel::Clustering => false,
        };
        let provenance = self.classify(store, consumer, || message_model, offset, false)?;
        let mut readers = self.readers(loss_epoch_position);
        if let (OffsetProvenance::Lost(to), true) = (&provenance, keeps_offsets) {
            readers.query_entry(caller, topic, queue).rewound_to.insert(group.to_owned(), *to);
        } else if let Some(query) =
            readers.queries.get_mut(&(caller.connection_id(), caller.address(), topic.into(), queue))
        {
            query.rewound_to.remove(group);
        }
        Ok(provenance)
    }

    /// Whether to accept a commit: false if its offset may belong to the lost log.
    pub(crate) fn accepts_commit(
        &self,
        store: &MessageStore,
        consumer: QueueConsumer<'_>,
        message_model: impl FnOnce() -> GroupMessageModel,
        offset: i64,
    ) -> Result<bool, StoreError> {
        Ok(!matches!(self.classify(store, consumer, message_model, offset, true)?, OffsetProvenance::Lost(_)))
    }

    fn classify(
        &self,
        store: &MessageStore,
        consumer: QueueConsumer<'_>,
        message_model: impl FnOnce() -> GroupMessageModel,
        offset: i64,
        is_commit: bool,
    ) -> Result<OffsetProvenance, StoreError> {
        let QueueConsumer { group, topic, queue, .. } = consumer;
        // Tools query their offsets each time, and the console's availability probe gets each from a send: none can be stale.
        let is_tool = [TOOLS_GROUP, DEAD_LETTERS_GROUP, PROBE_GROUP].contains(&group);
        let Some(loss_epoch_position) = self.loss_epoch_position(store).filter(|_| !is_tool) else {
            return Ok(OffsetProvenance::Trusted);
        };
        let stored = self.get(group, topic, queue);
        let claim = ConsumerOffsetClaim { offset, is_commit, group, message_model: message_model(), stored };
        let missed = self.losses.first_loss_since_verified(
            claim.owner().as_deref(),
            topic,
            queue,
            store.commit_log_min(),
        );
        let Some(position) = missed else { return Ok(OffsetProvenance::Trusted) };
        let history = {
            let readers = self.readers(loss_epoch_position);
            let history = readers.history(consumer, &claim);
            if is_commit && readers.is_old_commit(consumer, offset, history) {
                ConnectionHistory::Empty
            } else {
                history
            }
        };
        let is_foreign = self.losses.has_foreign_offsets(store.commit_log_min());
        // Foreign offsets come from an unrelated log. A group that has neither committed nor queried an offset in this log
        // has read none of it.
        let is_new_reader = matches!(history, ConnectionHistory::Empty)
            && !matches!(claim.message_model, GroupMessageModel::Broadcasting(_));
        let provenance = claim.classify(history, || match claim.committed() {
            Some(committed) if is_foreign => Ok(committed),
            None if is_foreign && is_new_reader => Ok(signed(store.min_offset(topic, queue))),
            _ => end_at_loss(store, topic, queue, position).map(signed),
        })?;
        if let OffsetProvenance::Lost(_) = provenance {
            self.readers(loss_epoch_position).record_lost(consumer, offset);
        }
        Ok(provenance)
    }

    /// Records a max-offset or by-timestamp query whose result is `offset`, and returns the offset to respond with.
    ///
    /// For a rewound client that has not resumed, the result is capped at the rewind target: a Java 4.9 broadcasting
    /// consumer drops that offset and queries where to start.
    pub(crate) fn record_and_cap_queried_offset(
        &self,
        store: &MessageStore,
        caller: &Caller,
        topic: &str,
        queue: u32,
        offset: i64,
    ) -> i64 {
        // Offset 0 is valid after any loss. Skipping it also keeps made-up topic names out of the map.
        let Some(loss_epoch_position) = self.loss_epoch_position(store).filter(|_| offset > 0) else {
            return offset;
        };
        let mut readers = self.readers(loss_epoch_position);
        let query = readers.query_entry(caller, topic, queue);
        let offset = query.rewound_to.values().copied().fold(offset, i64::min);
        query.offset = Some(offset);
        offset
    }

    /// Records that a client queried its group's offset, or commits no more than it pulls from. Unless it was already reading
    /// the queue, it cannot hold a commit from the lost log then.
    pub(crate) fn trust_commits_after_data_loss(&self, store: &MessageStore, consumer: QueueConsumer<'_>) {
        let Some(loss_epoch_position) = self.loss_epoch_position(store) else { return };
        let mut all = self.readers(loss_epoch_position);
        let mut readers = all.by_queue.get(&consumer.queue_key()).into_iter().flatten();
        if !readers.any(|reader| reader.is_caller(consumer.caller))
            && let Some(rewound) = all.rewound.get_mut(&consumer.host_and_queue())
        {
            rewound.resumed_by = Some(consumer.caller.connection_id());
        }
    }

    /// Records that a client queried an offset that its group does not have, possibly because it was lost with the log.
    pub(crate) fn record_missing_offset(
        &self,
        store: &MessageStore,
        caller: &Caller,
        topic: &str,
        queue: u32,
    ) {
        let Some(loss_epoch_position) =
            self.loss_epoch_position(store).filter(|_| store.max_offset(topic, queue) > 0)
        else {
            return;
        };
        self.readers(loss_epoch_position).query_entry(caller, topic, queue).has_no_group_offset = true;
    }

    /// Records the sender of an [`OffsetProvenance::NewlyVerified`] offset. With an `owner` (a broadcasting client's
    /// id), returns the change that must be applied first.
    pub(crate) fn record_verified_reader(
        &self,
        consumer: QueueConsumer<'_>,
        owner: Option<String>,
        offset: i64,
    ) -> Option<Change> {
        let QueueConsumer { topic, queue, caller, .. } = consumer;
        if let Some(consumer) = owner {
            return Some(loss_change(LossChange::Verified { consumer, topic: topic.to_owned(), queue }));
        }
        let mut all = self.readers.lock();
        if all.count >= READERS_MAX {
            *all = VerifiedReaders {
                loss_epoch_position: all.loss_epoch_position,
                ..VerifiedReaders::default()
            };
        }
        let (connection, address) = (caller.connection_id(), caller.address());
        let reader =
            VerifiedReader { connection, address, channel: Arc::downgrade(caller.channel()), next: offset };
        let VerifiedReaders { by_queue, count, .. } = &mut *all;
        let readers = by_queue.entry(consumer.queue_key()).or_default();
        let own = readers.iter().position(|before| before.is_caller(caller));
        if let Some(at) =
            own.or_else(|| readers.iter().position(|before| before.is_resumed_by(caller, offset)))
        {
            readers[at] = reader;
        } else {
            *count -= readers.len();
            if readers.len() >= READERS_PER_QUEUE_MAX {
                readers.retain(|before| !before.is_closed());
            }
            readers.push(reader);
            *count += readers.len();
        }
        None
    }

    /// Records the offset at which a response tells a consumer to continue.
    pub(crate) fn record_response(&self, store: &MessageStore, consumer: QueueConsumer<'_>, next: i64) {
        let Some(loss_epoch_position) = self.loss_epoch_position(store) else { return };
        let mut all = self.readers(loss_epoch_position);
        let mut readers = all.by_queue.get_mut(&consumer.queue_key()).into_iter().flatten();
        if let Some(reader) = readers.find(|reader| reader.is_caller(consumer.caller)) {
            reader.next = next;
        }
    }

    fn readers(&self, loss_epoch_position: u64) -> MutexGuard<'_, VerifiedReaders> {
        let mut all = self.readers.lock();
        if all.loss_epoch_position != loss_epoch_position {
            *all = VerifiedReaders { loss_epoch_position, ..VerifiedReaders::default() };
        }
        all
    }
}
