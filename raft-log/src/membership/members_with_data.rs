//! Remembers, on a node without a Raft group, which members had messages or committed entries when last seen.
//!
//! Invariant: this node does not bootstrap while such a member is unresponsive, even after a restart, because that
//! would create a second group. A member is removed when it responds with an empty store.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Bug, Disk, DiskError, planted, read_or_bak, replace_file};
use parking_lot::Mutex;

/// Sent instead of an index in the handshake's `acked` field, if the called node's store id (the random id of its data) is
/// unknown. Earlier releases ignore the field then.
pub(crate) const CALLER_HAS_DATA: u64 = 0;

/// Bounds the set, since callers choose their own ids. No group is this large.
const MEMBERS_MAX: usize = 64;

/// The members' node ids, persisted one per line.
#[derive(Debug, Default)]
pub(crate) struct MembersWithData {
    file: Option<(Arc<dyn Disk>, PathBuf)>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    members: BTreeSet<u64>,
    saved: BTreeSet<u64>,
}

impl MembersWithData {
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, DiskError> {
        let path = directory.join("members_with_data");
        let parse =
            |bytes: &[u8]| str::from_utf8(bytes).ok()?.lines().map(|line| line.parse().ok()).collect();
        let members: BTreeSet<u64> = read_or_bak(&*disk, &path, parse)?.unwrap_or_default();
        Ok(Self { file: Some((disk, path)), inner: Mutex::new(Inner { saved: members.clone(), members }) })
    }

    pub(crate) fn contains(&self, node: u64) -> bool {
        self.inner.lock().members.contains(&node) && !planted(Bug::BootstrapIgnoresKnownData)
    }

    /// Persists whether a member has data. A failed write is retried by the next call.
    pub(crate) fn record(&self, node: u64, has_data: bool) {
        let mut inner = self.inner.lock();
        if !has_data {
            inner.members.remove(&node);
        } else if inner.members.len() < MEMBERS_MAX {
            inner.members.insert(node);
        }
        let Some((disk, path)) = self.file.as_ref().filter(|_| inner.members != inner.saved) else { return };
        let text: String = inner.members.iter().map(|node| format!("{node}\n")).collect();
        match replace_file(&**disk, path, text.as_bytes()) {
            Ok(()) => inner.saved = inner.members.clone(),
            Err(error) => tracing::warn!(node, %error, "cannot save which members have data; will retry"),
        }
    }
}
