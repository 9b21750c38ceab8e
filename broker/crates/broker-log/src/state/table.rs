//! The interface between a table and the log.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use protocol::{RemotingCommand, RequestCode};

use super::change::{Change, StateError};
use super::digest::Digest;
use super::table_id::TableId;

/// Makes the snapshot of a table as it was earlier.
pub type FrozenTable = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// One table of the broker's state.
pub trait Table: Send + Sync + Debug {
    /// Its number.
    fn id(&self) -> TableId;

    /// Applies one change; returns its effects outside the tables.
    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError>;

    /// The topic that this change deletes, without applying it.
    fn deleted_topic(&self, _change: &[u8]) -> Option<String> {
        None
    }

    /// Removes the entries of a deleted topic or group, within the same change. Called on every replica.
    fn remove_deleted(&self, _deleted: DeletedObject<'_>) {}

    /// Encodes the whole table.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole table by a snapshot.
    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError>;

    /// What replicas compare: the same after the same entries. A table that is large and always changing keeps it up to date instead
    /// of encoding itself.
    fn digest(&self) -> Digest {
        Digest::from_bytes(&self.snapshot())
    }

    /// An empty table of the same kind, for a table that may become large. It changes only through `apply` and `restore`, and then
    /// has the same bytes as this one. A replica encodes the copy for snapshots while this table continues to change. A table
    /// without a copy is encoded while elections wait, so it must be small.
    fn new_copy(&self) -> Option<Arc<dyn Table>> {
        None
    }

    /// For a large table that needs no copy, because it can share its memory with an earlier state: captures the table in a moment,
    /// and returns what makes its `snapshot` later. Such a table keeps its digest up to date.
    fn freeze(&self) -> Option<FrozenTable> {
        None
    }

    /// Notes the content of a noted change again, unless it was noted again since. The log refused the change, or its outcome is
    /// unknown.
    fn rebuffer(&self, _change: &[u8]) {}

    /// The table's file, if it has one: the classic modes keep the table there.
    fn file(&self) -> Option<&dyn TableFile> {
        None
    }
}

/// A table in RocketMQ's format, for a file under `config/` and for slaves.
pub trait TableFile {
    /// The file's name.
    fn name(&self) -> &'static str;

    /// The request with which a slave fetches this text from its master; `None` if slaves do not need it.
    fn sync_code(&self) -> Option<RequestCode>;

    /// Whether some masters lack this table.
    fn is_optional(&self) -> bool {
        false
    }

    /// Whether the table has, or ever had, content. One of a feature that is not in use gets no file.
    fn is_used(&self) -> bool {
        true
    }

    /// When the file is written.
    fn persistence(&self) -> Persistence;

    /// Whether this change is answered only when the file has it.
    fn is_write_ahead(&self, _change: &[u8]) -> bool {
        self.persistence() == Persistence::WriteAhead
    }

    /// On a slave: whether clients have changed the table here, and the master has not got that yet.
    fn has_local_changes(&self) -> bool {
        false
    }

    /// On a slave: the requests that give those changes to a master whose table has this text, and whose log may lack
    /// messages that this slave has.
    fn requests_for_master(&self, _text: &[u8], _has_lost_messages: bool) -> Vec<RemotingCommand> {
        Vec::new()
    }

    /// On a slave: the master has answered one of these requests.
    fn on_master_response(&self, _request: &RemotingCommand) {}

    /// On a slave: the table has loaded its master's text.
    fn on_adopted(&self) {}

    /// How often to check whether the file must be written.
    fn flush_interval(&self, config: &Config) -> Duration {
        config.broker.flush_consumer_offset.duration()
    }

    /// The text after these changes; `None` when they have no effect. Only called for tables that are written before
    /// a change becomes visible.
    fn text_after(&self, _changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        Ok(None)
    }

    /// The current text.
    fn text(&self) -> Vec<u8>;

    /// Changes that lead from the table as it was at the last call to the present one. `None` if the table has none to give, or if
    /// they would take more than `bytes_max`: then its text is written. Only called for tables that are written from time to time.
    fn take_unsaved(&self, _bytes_max: usize) -> Option<Vec<Change>> {
        None
    }

    /// A number that grows with each change, so that an unchanged table need not be written again.
    fn revision(&self) -> u64;

    /// Replaces this table by that of a file or a master; returns whether they differed.
    fn load(&self, text: &[u8]) -> Result<bool, StateError>;
}

/// When a file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    /// Before the change becomes visible: a crash must not take back what a client has seen.
    WriteAhead,
    /// Periodically, and at a clean stop: the changes are frequent, and consumers can continue with an older value. Such a table
    /// refers to messages, so its file is written after the corresponding part of the log is on the disk: a power cut must not
    /// take messages that the file calls delivered or consumed.
    Periodic,
}

/// The objects that an administrator can delete, and that other tables may refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletedObject<'a> {
    /// A topic, with its queues.
    Topic(&'a str),
    /// A consumer group. Its offsets may stay: a change of their own deletes them.
    Group(&'a str),
    /// What consumers did in a topic. The topic itself may be there.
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
    /// Register the topics at the name servers.
    TopicsChanged,
    /// Take a digest, which the replicas compare.
    DigestDue,
}

impl Effect {
    /// The deleted object, if there is one.
    pub(crate) fn deleted(&self) -> Option<DeletedObject<'_>> {
        match self {
            Self::QueuesDeleted { topic } => Some(DeletedObject::Topic(topic)),
            Self::GroupDeleted { group } => Some(DeletedObject::Group(group)),
            Self::OffsetsDeleted { topic } => Some(DeletedObject::Offsets(topic)),
            Self::TopicsChanged | Self::DigestDue => None,
        }
    }
}
