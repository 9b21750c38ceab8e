//! What a log needs from the broker that it belongs to.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use auth::{AuthError, Proof};
use store::MessageStore;

use super::error::OperationError;
use super::recovery::RecoveryKind;
use crate::state::{Change, ChangeStamp};

/// How many batches of noted changes are taken at most in one go. Consumers keep adding notes meanwhile; the tables have no room
/// for more than this.
pub(crate) const BUFFERED_BATCHES_MAX: usize = 64;

/// Which kind of broker wrote a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    /// A classic broker, ours or Java's.
    Classic,
    /// The replicas of a group. The store before this position was a classic one: the tables learn its content through the log.
    Group {
        /// Where the classic store ended.
        classic_until: u64,
    },
}

/// The broker, as its log sees it. Called on threads of the log, which wait for the result.
pub trait LogOwner: Send + Sync + 'static {
    /// The store is open and the tables are loaded. Neither receives anything before this returns. The tables that follow the
    /// messages themselves catch up with the store now.
    fn store_opened(&self, store: &Arc<MessageStore>, origin: StoreKind) -> Result<(), OperationError>;

    /// The topics and groups that every broker has. They are proposed each time this broker becomes the leader, before it serves
    /// requests; existing ones stay as they are.
    fn bootstrap_changes(&self, stamp: ChangeStamp) -> Vec<Change>;

    /// What a classic store keeps outside the files of its tables, for the group that begins with it.
    fn inherited_changes(&self, _classic: &MessageStore) -> Vec<Change> {
        Vec::new()
    }

    /// What the leader `node` of a new group records before it serves.
    fn initial_settings(&self, _node: String) -> Option<Change> {
        None
    }

    /// The changes that bring the tables into line with a log that may have lost its end. They are in force before the first request.
    /// Called at each start of a classic broker, and by the first leader of a group after a loss.
    fn reconcile(&self, store: &MessageStore, recovery: RecoveryKind) -> Vec<Change>;

    /// The oldest noted changes, in batches of limited size; empty once all notes are taken. Notes are dropped when this broker
    /// loses the leadership.
    fn take_buffered_changes(&self) -> Vec<Change>;

    /// This leader admits no more requests, and is about to transfer the leadership: the next noted changes hold nothing back.
    fn before_leader_transfer(&self) {}

    /// This broker became the leader, or stopped leading. State that only a leader has is dropped, and waiting pulls are answered.
    fn leadership_changed(&self);

    /// This broker becomes the leader, and has not served a request yet. Its predecessor may not have answered the messages behind
    /// `answered`.
    fn before_leading(&self, _store: &MessageStore, _ack_watermark: u64) {}

    /// Whether the group's settings that this replica has applied from the log are in force. They take effect a little later.
    fn uses_group_settings(&self) -> bool {
        true
    }

    /// The topics changed, and the name servers need the new list.
    fn topics_changed(&self);

    /// Whether the sender of this proof may copy the log as a slave. False for a user with the right password and too few rights.
    fn admits_slave(&self, _name: &str, _proof: Proof<'_>, _host: IpAddr) -> Result<bool, AuthError> {
        Ok(false)
    }

    /// A slave or a replica did not prove the brokers' password.
    fn peer_refused(&self, _peer: SocketAddr, _reason: &dyn Display) {}
}
