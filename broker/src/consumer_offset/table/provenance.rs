//! Whether an offset that a consumer names can have come from the present log (docs/adr/0040).
//!
//! Always true: after a loss whose offsets are assigned again, an offset beyond the surviving messages and the stored offset counts
//! only if its owner has pulled within them since. The log records that for groups and for identified broadcasting clients. Any
//! other client is known by its connection, in the leader's memory.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use protocol::body::MessageModel;
use store::{MessageStore, StoreError};

use super::losses::end_at_loss;
use super::{LossChange, OffsetTable, QueueName};
use crate::request::{Caller, ClientChannel, signed};
use crate::state::Change;

/// The group in whose name tools look at messages. It keeps no position in a queue. Source: RocketMQ `MixAll.TOOLS_CONSUMER_GROUP`.
const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
/// The most queues of connections that are kept. With one more, all are verified again.
const READERS_MAX: usize = 100_000;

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
}

/// What heartbeats have said about a consumer.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    pub(crate) model: Option<MessageModel>,
    pub(crate) client_id: Option<Arc<str>>,
}

/// What is known of an offset that a consumer names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Provenance {
    /// Nothing speaks against it.
    Trusted,
    /// It is of the present log, and its owner has to be recorded: in the log under this name, or by its connection.
    Unrecorded(Option<String>),
    /// It may be one of the lost log. The consumer has to continue at this offset.
    Lost(i64),
}

/// A connection that has pulled from a queue at an offset of the present log.
#[derive(Debug)]
struct Reader {
    connection: u64,
    address: SocketAddr,
    channel: Weak<dyn ClientChannel>,
    /// The offset at which its last response told it to continue.
    next: Option<i64>,
}

impl Reader {
    fn is(&self, caller: &Caller) -> bool {
        self.connection == caller.number() && self.address == caller.address()
    }

    /// Whether the caller is this client after a reconnect: it continues exactly where the closed connection stopped.
    fn is_resumed_by(&self, caller: &Caller, offset: i64) -> bool {
        self.next == Some(offset)
            && self.address.ip() == caller.address().ip()
            && self.channel.upgrade().is_none_or(|channel| channel.is_closed())
    }
}

/// The readers since one loss.
#[derive(Debug, Default)]
pub(super) struct Readers {
    restored_at: u64,
    of_queues: HashMap<QueueName, Vec<Reader>>,
    count: usize,
}

impl OffsetTable {
    /// Judges an offset that a consumer pulls from or commits. `membership` is only called after a loss.
    pub(crate) fn provenance(
        &self,
        store: &MessageStore,
        consumer: Consumer<'_>,
        membership: impl FnOnce() -> Membership,
        offset: i64,
    ) -> Result<Provenance, StoreError> {
        let Consumer { group, topic, queue, caller } = consumer;
        let Some(restored_at) = self.restored_at(store).filter(|_| group != TOOLS_GROUP) else {
            return Ok(Provenance::Trusted);
        };
        let Membership { model, client_id } = membership();
        let is_broadcast = model == Some(MessageModel::Broadcasting);
        // Broadcasting clients keep their offsets themselves. A heartbeat may come 30 s after the first pull.
        let stored = self.get(group, topic, queue).filter(|_| !is_broadcast);
        let owner = if is_broadcast {
            client_id.map(|client| format!("{group}@{client}"))
        } else {
            (model.is_some() || stored.is_some()).then(|| group.to_owned())
        };
        let Some(position) = self.losses.first_missed(owner.as_deref(), topic, queue, store.commit_log_min())
        else {
            return Ok(Provenance::Trusted);
        };
        let (is_reader, is_resumed) = self.with_readers(restored_at, consumer, |readers| {
            let is_resumed = readers.iter().any(|reader| reader.is_resumed_by(caller, offset));
            (readers.iter().any(|reader| reader.is(caller)), is_resumed)
        });
        if is_reader && owner.is_none() {
            return Ok(Provenance::Trusted);
        }
        let end = signed(end_at_loss(store, topic, queue, position)?);
        // A stored offset beyond that end was reached in the present log, by pops or by a tool.
        let stored = stored.unwrap_or(end);
        let is_present = is_reader || is_resumed || offset <= end.max(stored);
        Ok(if is_present { Provenance::Unrecorded(owner) } else { Provenance::Lost(stored) })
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
            return Some(LossChange::Verified { consumer, topic: topic.to_owned(), queue }.into());
        }
        let mut all = self.readers.lock();
        if all.count >= READERS_MAX {
            *all = Readers { restored_at: all.restored_at, ..Readers::default() };
        }
        let (connection, address) = (caller.number(), caller.address());
        let reader = Reader { connection, address, channel: Arc::downgrade(caller.channel()), next: None };
        let readers = all.of_queues.entry(consumer.queue_name()).or_default();
        if let Some(before) = readers.iter_mut().find(|before| before.is_resumed_by(caller, offset)) {
            *before = reader;
        } else {
            readers.push(reader);
            all.count += 1;
        }
        None
    }

    /// Records the offset at which a response tells a consumer to continue.
    pub(crate) fn record_response(&self, store: &MessageStore, consumer: Consumer<'_>, next: i64) {
        let Some(restored_at) = self.restored_at(store) else { return };
        self.with_readers(restored_at, consumer, |readers| {
            if let Some(reader) = readers.iter_mut().find(|reader| reader.is(consumer.caller)) {
                reader.next = Some(next);
            }
        });
    }

    fn with_readers<T>(
        &self,
        restored_at: u64,
        consumer: Consumer<'_>,
        look: impl FnOnce(&mut [Reader]) -> T,
    ) -> T {
        let mut all = self.readers.lock();
        if all.restored_at != restored_at {
            *all = Readers { restored_at, ..Readers::default() };
        }
        look(all.of_queues.get_mut(&consumer.queue_name()).map_or(&mut [], Vec::as_mut_slice))
    }
}
