//! Judges the offsets that consumers name after a loss, by the rules of [`progress::NamedOffset`].
//!
//! The log records which identified broadcasting clients are verified. What a connection has pulled or asked for is in the
//! leader's memory.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

use parking_lot::MutexGuard;
use progress::{LossChange, Membership, NamedOffset, Provenance, Seen};
use protocol::topic::{DEAD_LETTERS_GROUP, PROBE_GROUP};
use store::{MessageStore, StoreError};

use super::losses::{end_at_loss, loss_change};
use super::{OffsetTable, QueueName};
use crate::request::{Caller, ClientChannel, signed};
use crate::state::Change;

/// The group in whose name tools look at messages. It keeps no position in a queue. Source: RocketMQ `MixAll.TOOLS_CONSUMER_GROUP`.
const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
/// The most queues of connections that are kept. With one more, all are verified again.
const READERS_MAX: usize = 1_000_000;
/// From this many connections of a group to one queue on, the closed ones are forgotten.
const READERS_OF_QUEUE_MAX: usize = 1_024;

/// The sender of a pull or a commit, and its queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Consumer<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue: u32,
    pub(crate) caller: &'a Caller,
}

impl Consumer<'_> {
    fn queue_name(&self) -> QueueName {
        (self.group.into(), self.topic.into(), self.queue)
    }

    fn host_and_queue(&self) -> (IpAddr, QueueName) {
        (self.caller.address().ip(), self.queue_name())
    }
}

/// A connection that has pulled from a queue at an offset of the present log.
#[derive(Debug)]
struct Reader {
    connection: u64,
    address: SocketAddr,
    channel: Weak<dyn ClientChannel>,
    /// The offset at which its last response told it to continue.
    next: i64,
}

impl Reader {
    fn is(&self, caller: &Caller) -> bool {
        self.connection == caller.number() && self.address == caller.address()
    }

    /// Whether the caller is this client after a reconnect: it continues exactly where the closed connection stopped.
    fn is_resumed_by(&self, caller: &Caller, offset: i64) -> bool {
        self.next == offset && self.address.ip() == caller.address().ip() && self.is_closed()
    }

    fn is_closed(&self) -> bool {
        self.channel.upgrade().is_none_or(|channel| channel.is_closed())
    }
}

/// What a connection has asked about a queue.
#[derive(Debug, Default)]
struct Asked {
    /// The last offset that it has got for the end, or for a time.
    offset: Option<i64>,
    /// Whether it has asked for its group's offset, and got none. Then it keeps none itself, whether or not a heartbeat has said so.
    lacks_group_offset: bool,
    /// By group: where its consumer with offsets of its own was told to continue, until it has.
    moved_to: HashMap<String, i64>,
}

/// The readers since one loss.
#[derive(Debug, Default)]
pub(super) struct Readers {
    restored_at: u64,
    of_queues: HashMap<QueueName, Vec<Reader>>,
    count: usize,
    /// By connection, client, topic and queue.
    asked: HashMap<(u64, SocketAddr, Arc<str>, u32), Asked>,
    /// By host, so that it outlasts a connection.
    moved: HashMap<(IpAddr, QueueName), Moved>,
}

/// A consumer that has named offsets of the lost log.
#[derive(Debug, Default)]
struct Moved {
    /// The highest of them.
    lost_max: i64,
    /// The connection that has since begun to read without an old commit.
    begun_by: Option<u64>,
}

impl Readers {
    fn seen(&self, consumer: Consumer<'_>, named: &NamedOffset<'_>) -> Seen {
        let (Consumer { topic, queue, caller, .. }, offset) = (consumer, named.offset);
        let is_named = |asked: &Asked| {
            asked.offset == Some(offset)
                && (!asked.lacks_group_offset || matches!(named.membership, Membership::Broadcasting(_)))
        };
        let readers = self.of_queues.get(&consumer.queue_name()).map_or(&[][..], Vec::as_slice);
        if let Some(reader) = readers.iter().find(|reader| reader.is(caller)) {
            Seen::Pulled { next: reader.next }
        } else if readers.iter().any(|reader| reader.is_resumed_by(caller, offset)) {
            Seen::Resumed
        } else if self
            .asked
            .get(&(caller.number(), caller.address(), topic.into(), queue))
            .is_some_and(is_named)
        {
            Seen::Asked
        } else {
            Seen::Nothing
        }
    }

    /// Whether a commit may be one that its consumer has kept from the lost log.
    fn is_old_commit(&self, consumer: Consumer<'_>, commit: i64, seen: Seen) -> bool {
        self.moved.get(&consumer.host_and_queue()).is_some_and(|moved| {
            moved.begun_by != Some(consumer.caller.number()) && seen.may_be_old_commit(commit, moved.lost_max)
        })
    }

    fn note_lost(&mut self, consumer: Consumer<'_>, offset: i64) {
        if self.moved.len() >= READERS_MAX {
            self.moved.clear();
        }
        let moved = self.moved.entry(consumer.host_and_queue()).or_default();
        *moved = Moved { lost_max: offset.max(moved.lost_max), begun_by: None };
    }

    fn asked_by(&mut self, caller: &Caller, (topic, queue): (&str, u32)) -> &mut Asked {
        if self.asked.len() >= READERS_MAX {
            self.asked.clear();
        }
        self.asked.entry((caller.number(), caller.address(), topic.into(), queue)).or_default()
    }
}

impl OffsetTable {
    /// Judges an offset that a consumer pulls from. `membership` is only called after a loss.
    pub(crate) fn provenance(
        &self,
        store: &MessageStore,
        consumer: Consumer<'_>,
        membership: impl FnOnce() -> Membership,
        offset: i64,
    ) -> Result<Provenance, StoreError> {
        let Some(restored_at) = self.restored_at(store) else { return Ok(Provenance::Trusted) };
        let (Consumer { group, topic, queue, caller }, membership) = (consumer, membership());
        let keeps_offsets = match membership {
            Membership::Broadcasting(_) => true,
            Membership::Unknown => self.get(group, topic, queue).is_none(),
            Membership::Clustering => false,
        };
        let provenance = self.judge(store, consumer, || membership, offset, false)?;
        let mut readers = self.readers(restored_at);
        if let (Provenance::Lost(to), true) = (&provenance, keeps_offsets) {
            readers.asked_by(caller, (topic, queue)).moved_to.insert(group.to_owned(), *to);
        } else if let Some(asked) =
            readers.asked.get_mut(&(caller.number(), caller.address(), topic.into(), queue))
        {
            asked.moved_to.remove(group);
        }
        Ok(provenance)
    }

    /// Whether a consumer's commit counts. It does not if it may be an offset of the lost log.
    pub(crate) fn takes_commit(
        &self,
        store: &MessageStore,
        consumer: Consumer<'_>,
        membership: impl FnOnce() -> Membership,
        offset: i64,
    ) -> Result<bool, StoreError> {
        Ok(!matches!(self.judge(store, consumer, membership, offset, true)?, Provenance::Lost(_)))
    }

    fn judge(
        &self,
        store: &MessageStore,
        consumer: Consumer<'_>,
        membership: impl FnOnce() -> Membership,
        offset: i64,
        is_commit: bool,
    ) -> Result<Provenance, StoreError> {
        let Consumer { group, topic, queue, .. } = consumer;
        // Tools ask for their offsets each time, and the probe gets each from a send, so they have none of a lost log.
        let is_tool = [TOOLS_GROUP, DEAD_LETTERS_GROUP, PROBE_GROUP].contains(&group);
        let Some(restored_at) = self.restored_at(store).filter(|_| !is_tool) else {
            return Ok(Provenance::Trusted);
        };
        let stored = self.get(group, topic, queue);
        let named = NamedOffset { offset, is_commit, group, membership: membership(), stored };
        let missed = self.losses.first_missed(named.owner().as_deref(), topic, queue, store.commit_log_min());
        let Some(position) = missed else { return Ok(Provenance::Trusted) };
        let seen = {
            let readers = self.readers(restored_at);
            let seen = readers.seen(consumer, &named);
            if is_commit && readers.is_old_commit(consumer, offset, seen) { Seen::Nothing } else { seen }
        };
        let is_foreign = self.losses.has_foreign_offsets(store.commit_log_min());
        // A group that has neither committed nor asked for an offset in this log has read none of it.
        let is_stranger =
            matches!(seen, Seen::Nothing) && !matches!(named.membership, Membership::Broadcasting(_));
        let provenance = named.judge(seen, || match named.committed() {
            Some(committed) if is_foreign => Ok(committed),
            None if is_foreign && is_stranger => Ok(signed(store.min_offset(topic, queue))),
            _ => end_at_loss(store, topic, queue, position).map(signed),
        })?;
        if let Provenance::Lost(_) = provenance {
            self.readers(restored_at).note_lost(consumer, offset);
        }
        Ok(provenance)
    }

    /// Records and returns the response to a client that asks for the end of a queue, or for a time, where the queue has `offset`.
    ///
    /// A client that was moved back and has not continued gets no later offset than that of the move: a broadcasting consumer of
    /// Java 4.9 forgets it, and asks where to begin.
    pub(crate) fn answer_asked(
        &self,
        store: &MessageStore,
        caller: &Caller,
        (topic, queue): (&str, u32),
        offset: i64,
    ) -> i64 {
        // No epoch begins before offset 0, and a request may name any topic.
        let Some(restored_at) = self.restored_at(store).filter(|_| offset > 0) else { return offset };
        let mut readers = self.readers(restored_at);
        let asked = readers.asked_by(caller, (topic, queue));
        let offset = asked.moved_to.values().copied().fold(offset, i64::min);
        asked.offset = Some(offset);
        offset
    }

    /// Records that a client has asked for its group's offset, or commits no more than it pulls from. Unless it reads the queue already,
    /// it has no old commit then.
    pub(crate) fn record_begin(&self, store: &MessageStore, consumer: Consumer<'_>) {
        let Some(restored_at) = self.restored_at(store) else { return };
        let mut all = self.readers(restored_at);
        let mut readers = all.of_queues.get(&consumer.queue_name()).into_iter().flatten();
        if !readers.any(|reader| reader.is(consumer.caller))
            && let Some(moved) = all.moved.get_mut(&consumer.host_and_queue())
        {
            moved.begun_by = Some(consumer.caller.number());
        }
    }

    /// Records that a client has asked for the offset of a group that has none in this queue. It may have been lost with the log.
    pub(crate) fn record_missing(&self, store: &MessageStore, caller: &Caller, (topic, queue): (&str, u32)) {
        let Some(restored_at) = self.restored_at(store).filter(|_| store.max_offset(topic, queue) > 0) else {
            return;
        };
        self.readers(restored_at).asked_by(caller, (topic, queue)).lacks_group_offset = true;
    }

    /// Records the owner of a pull's [`Provenance::Unrecorded`] offset. Returns the change that has to be in force first, if any.
    pub(crate) fn record_owner(
        &self,
        consumer: Consumer<'_>,
        owner: Option<String>,
        offset: i64,
    ) -> Option<Change> {
        let Consumer { topic, queue, caller, .. } = consumer;
        if let Some(consumer) = owner {
            return Some(loss_change(LossChange::Verified { consumer, topic: topic.to_owned(), queue }));
        }
        let mut all = self.readers.lock();
        if all.count >= READERS_MAX {
            *all = Readers { restored_at: all.restored_at, ..Readers::default() };
        }
        let (connection, address) = (caller.number(), caller.address());
        let reader = Reader { connection, address, channel: Arc::downgrade(caller.channel()), next: offset };
        let Readers { of_queues, count, .. } = &mut *all;
        let readers = of_queues.entry(consumer.queue_name()).or_default();
        let own = readers.iter().position(|before| before.is(caller));
        if let Some(at) =
            own.or_else(|| readers.iter().position(|before| before.is_resumed_by(caller, offset)))
        {
            readers[at] = reader;
        } else {
            *count -= readers.len();
            if readers.len() >= READERS_OF_QUEUE_MAX {
                readers.retain(|before| !before.is_closed());
            }
            readers.push(reader);
            *count += readers.len();
        }
        None
    }

    /// Records the offset at which a response tells a consumer to continue.
    pub(crate) fn record_response(&self, store: &MessageStore, consumer: Consumer<'_>, next: i64) {
        let Some(restored_at) = self.restored_at(store) else { return };
        let mut all = self.readers(restored_at);
        let mut readers = all.of_queues.get_mut(&consumer.queue_name()).into_iter().flatten();
        if let Some(reader) = readers.find(|reader| reader.is(consumer.caller)) {
            reader.next = next;
        }
    }

    fn readers(&self, restored_at: u64) -> MutexGuard<'_, Readers> {
        let mut all = self.readers.lock();
        if all.restored_at != restored_at {
            *all = Readers { restored_at, ..Readers::default() };
        }
        all
    }
}
