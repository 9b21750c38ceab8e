//! The interface between a metadata table and the log.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use protocol::{RemotingCommand, RequestCode};

use super::change::{Change, StateError};
use super::digest::Digest;
use super::table_id::TableId;

/// Encodes the snapshot of a table as of the moment it was frozen.
pub type FrozenTable = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// One table of the broker's state.
pub trait Table: Send + Sync + Debug {
    /// The table's number.
    fn id(&self) -> TableId;

    /// Applies one change; returns its effects outside the tables.
    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError>;

    /// The topic that this change deletes, without applying it.
    fn deleted_topic(&self, _change: &[u8]) -> Option<String> {
        None
    }

    /// Removes the entries of a deleted topic or consumer group, within the same change. Called on every replica.
    fn remove_deleted(&self, _deleted: DeletedObject<'_>) {}

    /// Encodes the whole table.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole table by a snapshot.
    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError>;

    /// The digest that replicas compare: equal after the same entries. A large, busy table maintains it incrementally
    /// instead of encoding itself.
    fn digest(&self) -> Digest {
        Digest::from_bytes(&self.snapshot())
    }

    /// An empty shadow copy, for a table that may become large. The copy changes only through `apply` and `restore`,
    /// and must then encode to the same bytes. A replica encodes snapshots from it while this table keeps changing. A
    /// table without a copy blocks the Raft thread while it is encoded, so it must be small.
    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        None
    }

    /// An alternative to `new_shadow_for_snapshots` for a large table that can share memory with its earlier states: captures the table
    /// cheaply, for a later `snapshot`. Such a table maintains its digest incrementally.
    fn freeze(&self) -> Option<FrozenTable> {
        None
    }

    /// For a table whose changes a leader buffers before it proposes them, such as consumer offsets: buffers a refused or
    /// unconfirmed change again, unless a newer value was buffered since.
    fn rebuffer(&self, _change: &[u8]) {}

    /// The table's file, if it has one: masters and slaves persist the table there.
    fn file(&self) -> Option<&dyn TableFile> {
        None
    }
}

/// A table as *text* in RocketMQ's format, for a file under `config/` and for slaves.
pub trait TableFile {
    /// The file's name.
    fn name(&self) -> &'static str;

    /// The request with which a slave fetches this text from its master; `None` if slaves do not need it.
    fn slave_sync_request_code(&self) -> Option<RequestCode>;

    /// Whether some masters do not have this table.
    fn is_optional(&self) -> bool {
        false
    }

    /// Whether the table has ever had content. An unused table gets no file.
    fn is_used(&self) -> bool {
        true
    }

    /// When the file is written.
    fn persistence(&self) -> Persistence;

    /// Whether this change must be persisted before it is acknowledged.
    fn is_write_ahead(&self, _change: &[u8]) -> bool {
        self.persistence() == Persistence::WriteAhead
    }

    /// On a slave: whether clients have made changes here that the master does not have yet.
    fn has_local_changes(&self) -> bool {
        false
    }

    /// On a slave: the requests that push the local changes to the master. `text` is the master's table.
    fn requests_for_master(&self, _text: &[u8], _has_lost_messages: bool) -> Vec<RemotingCommand> {
        Vec::new()
    }

    /// On a slave: the master has responded to one of [`Self::requests_for_master`].
    fn on_master_response(&self, _request: &RemotingCommand) {}

    /// On a slave: the table has loaded its master's text.
    fn on_synced_from_master(&self) {}

    /// How often to check whether the file must be written.
    fn flush_interval(&self, config: &Config) -> Duration {
        config.broker.flush_consumer_offset.duration()
    }

    /// The text after these changes; `None` if they have no effect. Only called for [`Persistence::WriteAhead`].
    fn text_after_changes(&self, _changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        Ok(None)
    }

    /// The current text.
    fn text(&self) -> Vec<u8>;

    /// The changes since the last call. `None` if they are unavailable or exceed `bytes_max`: then the whole text is
    /// written. Only called for [`Persistence::Periodic`].
    fn take_unsaved(&self, _bytes_max: usize) -> Option<Vec<Change>> {
        None
    }

    /// A change counter, so that an unchanged table need not be written again.
    fn revision(&self) -> u64;

    /// Replaces this table by that of a file or a master; returns whether they differed.
    fn load(&self, text: &[u8]) -> Result<bool, StateError>;
}

/// When a file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    /// Before the change becomes visible: a crash must not undo what a client has seen.
    WriteAhead,
    /// Periodically, and at a clean stop: changes are frequent, and consumers can continue from an older value. Such a
    /// table refers to messages, so the log is flushed first: a power cut must not lose messages that the file records
    /// as delivered or consumed.
    Periodic,
}

/// The objects that an administrator can delete, and that other tables may refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletedObject<'a> {
    /// A topic, with its queues.
    Topic(&'a str),
    /// A consumer group. Its offsets may remain: a separate change deletes them.
    Group(&'a str),
    /// The consumer progress in a topic. The topic itself may still exist.
    Offsets(&'a str),
}

/// The effect of a change outside its table, on every replica, at its position in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Delete the queues of this topic.
    QueuesDeleted {
        /// The topic.
        topic: String,
    },
    /// The offsets of all groups in this topic were deleted.
    OffsetsDeleted {
        /// The topic.
        topic: String,
    },
    /// This consumer group was deleted.
    GroupDeleted {
        /// The group.
        group: String,
    },
    /// Register the topics with the name servers.
    TopicsChanged,
    /// Take a digest, which the replicas compare.
    DigestDue,
}

impl Effect {
    pub(crate) fn deleted(&self) -> Option<DeletedObject<'_>> {
        match self {
            Self::QueuesDeleted { topic } => Some(DeletedObject::Topic(topic)),
            Self::GroupDeleted { group } => Some(DeletedObject::Group(group)),
            Self::OffsetsDeleted { topic } => Some(DeletedObject::Offsets(topic)),
            Self::TopicsChanged | Self::DigestDue => None,
        }
    }
}
