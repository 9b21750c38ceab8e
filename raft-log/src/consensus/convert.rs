//! Conversions between the types of `storage` and those of openraft.

use std::sync::Arc;

use openraft::entry::RaftEntry;

use crate::consensus::types::{
    LeaderId, LogEntry, LogId, Membership, Payload, RaftSnapshot, RaftVote, SnapshotMeta, StoredMembership,
    StoredPayload,
};
use crate::error::LogError;
use crate::storage::entry::{EntryContent, NewEntry, StoredEntry};
use crate::storage::entry_header::EntryId;
use crate::storage::members::{Members, VersionedMembers};
use crate::storage::snapshots::Snapshot;
use crate::storage::vote::Vote;

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<EntryId> for LogId {
    fn from(id: EntryId) -> Self {
        Self::new(LeaderId { term: id.term, node_id: id.node }, id.index)
    }
}

impl From<RaftVote> for Vote {
    fn from(vote: RaftVote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, is_committed: vote.committed }
    }
}

impl From<Vote> for RaftVote {
    fn from(vote: Vote) -> Self {
        Self { leader_id: LeaderId { term: vote.term, node_id: vote.node }, committed: vote.is_committed }
    }
}

impl From<&Membership> for Members {
    fn from(membership: &Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }
}

impl TryFrom<Members> for Membership {
    type Error = LogError;

    fn try_from(members: Members) -> Result<Self, LogError> {
        if members == Members::default() {
            return Ok(Self::default());
        }
        Self::new(members.voters, members.nodes).map_err(|error| LogError::Codec {
            action: "decode",
            what: "members",
            reason: error.to_string(),
        })
    }
}

impl From<&StoredMembership> for VersionedMembers {
    fn from(stored: &StoredMembership) -> Self {
        Self { id: stored.log_id().map(EntryId::from), members: stored.membership().into() }
    }
}

impl TryFrom<VersionedMembers> for StoredMembership {
    type Error = LogError;

    fn try_from(at: VersionedMembers) -> Result<Self, LogError> {
        Ok(Self::new(at.id.map(LogId::from), at.members.try_into()?))
    }
}

impl From<LogEntry> for NewEntry {
    fn from(entry: LogEntry) -> Self {
        let content = match entry.payload {
            Payload::Blank => EntryContent::Blank,
            Payload::Proposed(batch) => EntryContent::Proposed(batch),
            Payload::Membership(membership) => EntryContent::Members((&membership).into()),
            Payload::Stored(stored) => EntryContent::Stored(stored.bytes),
        };
        Self { id: entry.id.into(), content }
    }
}

impl TryFrom<StoredEntry> for LogEntry {
    type Error = LogError;

    fn try_from(entry: StoredEntry) -> Result<Self, LogError> {
        let membership = entry.members.map(Membership::try_from).transpose()?;
        let stored = StoredPayload { kind: entry.header.kind, bytes: entry.bytes, membership };
        Ok(Self::new(entry.header.id.into(), Payload::Stored(stored)))
    }
}

pub(crate) fn raft_snapshot(snapshot: &Arc<Snapshot>) -> Result<RaftSnapshot, LogError> {
    let meta = SnapshotMeta {
        last_log_id: snapshot.last.map(LogId::from),
        last_membership: snapshot.members.clone().try_into()?,
    };
    Ok(RaftSnapshot { meta, snapshot: snapshot.clone() })
}
