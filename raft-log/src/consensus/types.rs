//! The types with which openraft is configured. They do not leave this folder; `convert` translates them from those of
//! `storage`.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::impls::{InlineBatch, leader_id_adv};
use openraft::raft::responder::Responder;
use parking_lot::Mutex;

use crate::consensus::async_runtime::RaftRuntime;
use crate::consensus::state_machine::StateMachine;
use crate::storage::batch::{Completions, SharedBatch};
use crate::storage::entry_header::EntryKind;
use crate::storage::members::Member;
use crate::storage::snapshots::Snapshot;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = SharedBatch;
    type R = CompletionsSlot;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = RaftVote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = Payload;
    type Entry = LogEntry;
    type AsyncRuntime = RaftRuntime;
    type Responder<T>
        = CallbackResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::AnyError;
}

pub(crate) type RaftHandle = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type RaftVote = openraft::impls::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(crate) type RaftSnapshot = openraft::Snapshot<LeaderId, Membership, Arc<Snapshot>>;

/// Hands a batch's [`Completions`], its proposers' callbacks, from the batcher to the state machine, which applies it.
pub(crate) type CompletionsSlot = Arc<Mutex<Completions>>;

/// What openraft calls when a write is applied or refused.
pub(crate) struct CallbackResponder<T>(Box<dyn FnOnce(T) + Send>, PhantomData<fn(T)>);

impl<T> CallbackResponder<T> {
    pub(crate) fn new(respond: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(respond), PhantomData)
    }
}

impl<T: Send + 'static> Responder<TypeConfig, T> for CallbackResponder<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// The content of an entry, before it is appended or as read back.
#[derive(Debug, Clone)]
pub(crate) enum Payload {
    /// A new leader's first entry.
    Blank,
    /// Proposed here, not yet in the log.
    Proposed(SharedBatch),
    /// A change of members, not yet in the log.
    Membership(Membership),
    /// An entry as it is stored in a log.
    Stored(StoredPayload),
}

#[derive(Debug, Clone)]
pub(crate) struct StoredPayload {
    pub(crate) kind: EntryKind,
    /// Header and body.
    pub(crate) bytes: Bytes,
    /// The decoded body of an entry that changes the members.
    pub(crate) membership: Option<Membership>,
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("blank"),
            Self::Proposed(batch) => write!(f, "proposed {batch}"),
            Self::Membership(membership) => write!(f, "membership {membership}"),
            Self::Stored(stored) => write!(f, "stored {:?} of {} bytes", stored.kind, stored.bytes.len()),
        }
    }
}

impl RaftPayload for Payload {
    type D = SharedBatch;
    type Membership = Membership;

    fn blank() -> Self {
        Self::Blank
    }

    fn with_normal(self, data: SharedBatch) -> Self {
        Self::Proposed(data)
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self::Membership(membership)
    }

    fn get_membership(&self) -> Option<Membership> {
        match self {
            Self::Membership(membership) => Some(membership.clone()),
            Self::Stored(stored) => stored.membership.clone(),
            Self::Blank | Self::Proposed(_) => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct LogEntry {
    pub(crate) id: LogId,
    pub(crate) payload: Payload,
}

impl LogEntry {
    /// The entry's size in the log; 0 unless it was read from there.
    pub(crate) fn stored_bytes(&self) -> u64 {
        match &self.payload {
            Payload::Stored(stored) => stored.bytes.len() as u64,
            Payload::Blank | Payload::Proposed(_) | Payload::Membership(_) => 0,
        }
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.id, self.payload)
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = LeaderId;
    type Payload = Payload;

    fn new(id: LogId, payload: Payload) -> Self {
        Self { id, payload }
    }

    fn log_id_parts(&self) -> (&LeaderId, u64) {
        (&self.id.leader_id, self.id.index)
    }

    fn get_membership(&self) -> Option<Membership> {
        self.payload.get_membership()
    }
}
