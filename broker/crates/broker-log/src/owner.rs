//! What a log needs from the broker that it belongs to.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use auth::{AuthError, Proof};
use store::MessageStore;

use super::error::OperationError;
use super::recovery::RecoveryKind;
use crate::state::{Change, ChangeStamp};

/// The most batches of buffered changes, such as consumer offsets, in one flush. It ends a flush while consumers keep
/// adding changes. The buffers never hold more.
pub(crate) const BUFFERED_BATCHES_MAX: usize = 64;

/// Which kind of broker wrote a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    /// A master or slave, Trireme's or RocketMQ's.
    Classic,
    /// A Raft group. If it was converted from a classic store, that store's metadata arrives through the log.
    Group {
        /// Where the classic store ended.
        classic_until: u64,
    },
}

/// The broker, as its log sees it. Called on threads of the log, which wait for the result.
pub trait LogOwner: Send + Sync + 'static {
    /// Called once the store is open and the tables are loaded, before either receives a write. Tables derived from
    /// messages catch up with the store here.
    fn store_opened(&self, store: &Arc<MessageStore>, origin: StoreKind) -> Result<(), OperationError>;

    /// The system topics and consumer groups. They are proposed each time this broker becomes the leader, before it serves
    /// requests; existing ones stay as they are.
    fn bootstrap_changes(&self, stamp: ChangeStamp) -> Vec<Change>;

    /// The state of a classic store outside its table files, for a Raft group converted from it.
    fn changes_from_classic_store(&self, _classic: &MessageStore) -> Vec<Change> {
        Vec::new()
    }

    /// The group-wide configuration that `node`, the first leader of a Raft group, commits before it serves.
    fn initial_settings(&self, _node: String) -> Option<Change> {
        None
    }

    /// Returns the changes that reconcile the tables with a log that may have lost its tail. They are applied before
    /// the first request. Called at each start of a classic broker, and by a group's first leader after data loss.
    fn reconcile(&self, store: &MessageStore, recovery: RecoveryKind) -> Vec<Change>;

    /// Takes the oldest batch of buffered changes; empty once all are taken. The buffers are dropped when this broker
    /// loses leadership.
    fn take_buffered_changes(&self) -> Vec<Change>;

    /// This leader admits no more requests, and is about to transfer leadership. The next `take_buffered_changes` must
    /// hold nothing back.
    fn before_leader_transfer(&self) {}

    /// This broker gained or lost leadership. The owner drops leader-only state, and responds to held pulls.
    fn leadership_changed(&self);

    /// Called on a new leader before its first request. The previous leader may not have acknowledged the messages
    /// after the watermark, so producers may resend them.
    fn before_leading(&self, _store: &MessageStore, _ack_watermark: u64) {}

    /// Whether the group-wide configuration is in effect here. That follows shortly after its entry is applied.
    fn are_group_settings_in_effect(&self) -> bool {
        true
    }

    /// Called when the topics or the role change, or a slave needs its master's address.
    fn request_name_server_registration(&self);

    /// Whether the user who signed this challenge may replicate as a slave. False for a correct password without the permission.
    fn admits_slave(&self, _name: &str, _proof: Proof<'_>, _host: IpAddr) -> Result<bool, AuthError> {
        Ok(false)
    }

    /// A slave or replica failed to authenticate.
    fn on_peer_auth_failure(&self, _peer: SocketAddr, _reason: &dyn Display) {}
}
