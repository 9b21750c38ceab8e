//! The file `group`: the identity of this store's Raft group, and the state of take-overs. A take-over (`--beginNewGroup`) starts
//! a new generation from one store, which supersedes the other members. Earlier releases ignore the file, so it survives a
//! rollback.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, read_or_bak, replace_file};
use parking_lot::{Mutex, RwLock};
use raft_rules::GroupIdentity;
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::codec;
use crate::storage::members::Member;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupState {
    pub(crate) identity: GroupIdentity,
    /// This store's random ids before its take-overs. A competing take-over addresses it by one of them.
    pub(crate) former_stores: Vec<u128>,
    /// The members that this store has superseded: node and address by store id.
    pub(crate) superseded: BTreeMap<u128, (u64, String)>,
    /// The latest generation that is known to have superseded this store.
    pub(crate) superseded_by: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct GroupFile {
    /// Locked while the file is written.
    file: Mutex<Option<(Arc<dyn Disk>, PathBuf)>>,
    state: RwLock<GroupState>,
}

impl GroupFile {
    /// Reads the file in the log's directory. A corrupt file is ignored: the log and the other members have the same
    /// information.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let path = directory.join("group");
        let state = read_or_bak(&*disk, &path, |bytes| codec::decode_file::<GroupState>("group", bytes));
        let state =
            state.inspect_err(|error| tracing::error!(%error, "ignoring the saved identity of the group"));
        Self {
            state: RwLock::new(state.ok().flatten().unwrap_or_default()),
            file: Mutex::new(Some((disk, path))),
        }
    }

    pub(crate) fn get(&self) -> GroupState {
        self.state.read().clone()
    }

    pub(crate) fn identity(&self) -> GroupIdentity {
        self.state.read().identity
    }

    pub(crate) fn superseded_by(&self) -> Option<u64> {
        self.state.read().superseded_by
    }

    pub(crate) fn latest_generation(&self) -> u64 {
        let state = self.state.read();
        state.superseded_by.unwrap_or(state.identity.generation)
    }

    pub(crate) fn had_store_id(&self, store: u128) -> bool {
        self.state.read().former_stores.contains(&store)
    }

    pub(crate) fn has_superseded(&self, store: u128) -> bool {
        self.state.read().superseded.contains_key(&store)
    }

    pub(crate) fn superseded(&self) -> Vec<(u64, Member)> {
        let superseded = self.get().superseded.into_iter();
        superseded.map(|(store, (node, address))| (node, Member::new(address, store))).collect()
    }

    /// Changes the state, and writes the file. After an error the change remains in memory only.
    pub(crate) fn update(&self, change: impl FnOnce(&mut GroupState)) -> Result<(), LogError> {
        let file = self.file.lock();
        change(&mut self.state.write());
        let Some((disk, path)) = &*file else { return Ok(()) };
        let bytes = codec::encode_file("group", &self.get())?;
        // Write twice, because the previous version is the fallback for a corrupt file.
        replace_file(&**disk, path, &bytes)?;
        Ok(replace_file(&**disk, path, &bytes)?)
    }
}
