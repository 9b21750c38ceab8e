//! The replicated table of the replicas' client addresses. Each replica announces its own when it becomes leader.
//!
//! Invariant: the table has each replica's last announced address, so a follower knows where to forward leader-only
//! requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use raft_rules::GroupIdentity;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::GroupVersion;
use crate::raft::retention::log_start::LogStart;
use crate::raft::version::version_table::check_readable;
use crate::state::{Change, Digest, Effect, StateError, Table, TableId, decode, encode};

const TABLE: TableId = TableId::ReplicaAddresses;

/// The format version that a first leader of release 0.9.0 or earlier announces until every member has reported its own.
const UNDECIDED: GroupVersion = GroupVersion(0);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::raft) enum AddressChange {
    /// A replica announces the address for its clients.
    Announced {
        node: u64,
        address: String,
        /// The version that the group started with, or [`UNDECIDED`]. Only releases up to 0.9.0 write it here.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<GroupVersion>,
        /// The group's id and generation, from a leader.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        identity: Option<GroupIdentity>,
        /// The provisional log start during an upgrade to version 8; 0 clears it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        presumed_start: Option<u64>,
    },
    /// The log has the metadata of the master's store that the group started from. Only an earlier release wrote this.
    Inherited,
}

impl AddressChange {
    pub(in crate::raft) fn address_announcement(
        node: u64,
        address: String,
        identity: Option<GroupIdentity>,
    ) -> Self {
        Self::Announced { node, address, version: None, identity, presumed_start: None }
    }
}

impl From<AddressChange> for Change {
    fn from(update: AddressChange) -> Self {
        Self::new(TABLE, &update)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct AddressesState {
    /// Node → `host:port` of its broker.
    addresses: BTreeMap<u64, String>,
    has_inherited: bool,
    /// The lowest decided version; absent unless a release from 0.3.0 to 0.9.0 bootstrapped the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<GroupVersion>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<GroupIdentity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    presumed_start: Option<u64>,
}

/// The table of client addresses, which also holds the group's identity.
#[derive(Debug, Default)]
pub struct ReplicaAddresses {
    state: RwLock<AddressesState>,
    /// Notified when a replica has announced itself.
    pub(in crate::raft) announced: Notify,
    log_start: Arc<LogStart>,
}

impl ReplicaAddresses {
    /// An empty table, which forwards a provisional log start to `log_start`.
    pub fn new(log_start: Arc<LogStart>) -> Self {
        Self { log_start, ..Self::default() }
    }

    pub(in crate::raft) fn get(&self, node: u64) -> Option<String> {
        self.state.read().addresses.get(&node).cloned()
    }

    pub(in crate::raft) fn matching(&self, filter: impl Fn(u64) -> bool) -> Vec<String> {
        let state = self.state.read();
        state
            .addresses
            .iter()
            .filter(|(node, _)| filter(**node))
            .map(|(_, address)| address.clone())
            .collect()
    }

    /// Whether no replica has led the group yet.
    pub(in crate::raft) fn is_empty(&self) -> bool {
        self.state.read().addresses.is_empty()
    }

    /// The version with which an earlier release bootstrapped the group.
    pub(in crate::raft) fn version(&self) -> Option<GroupVersion> {
        self.state.read().version
    }

    pub(in crate::raft) fn identity(&self) -> GroupIdentity {
        self.state.read().identity.unwrap_or_default()
    }

    pub(in crate::raft) fn any(&self, predicate: impl Fn(&str) -> bool) -> bool {
        self.state.read().addresses.values().any(|address| predicate(address))
    }
}

impl Table for ReplicaAddresses {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let update = decode(TABLE, change)?;
        let mut state = self.state.write();
        match update {
            AddressChange::Announced { node, address, version, identity, presumed_start } => {
                state.identity = state.identity.into_iter().chain(identity).reduce(GroupIdentity::merge);
                let announced = state.version.into_iter().chain(version.map(check_readable).transpose()?);
                state.version = announced.min_by_key(|version| (*version == UNDECIDED, *version));
                state.presumed_start = presumed_start.or(state.presumed_start).filter(|start| *start > 0);
                self.log_start.set_presumed_start(state.presumed_start.unwrap_or(0));
                state.addresses.insert(node, address);
                self.announced.notify_one();
            }
            AddressChange::Inherited => state.has_inherited = true,
        }
        // An announcement doubles as the entry at which the replicas compare their state.
        Ok(vec![Effect::DigestDue])
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&*self.state.read())
    }

    /// Covers only the addresses: a replica drops the fields that its release does not know.
    fn digest(&self) -> Digest {
        Digest::from_bytes(&encode(&self.state.read().addresses))
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let state: AddressesState = decode(TABLE, snapshot)?;
        state.version.map(check_readable).transpose()?;
        self.log_start.set_presumed_start(state.presumed_start.unwrap_or(0));
        *self.state.write() = state;
        self.announced.notify_one();
        Ok(())
    }
}
