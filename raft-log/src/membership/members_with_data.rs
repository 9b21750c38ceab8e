//! The members that had records or committed entries when this node, which belongs to no group yet, last met them.
//!
//! Always true: this node forms no group while one of them does not answer, also after a restart. It would be a second group beside
//! theirs. A member is forgotten when it answers with an empty store.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Bug, Disk, DiskError, planted, read_or_bak, replace_file};
use parking_lot::Mutex;

/// The `acked` of a greeting to an unknown store, by which the caller says that it has data. Earlier releases do not read the field
/// in such a greeting.
pub(crate) const HAS_DATA: u64 = 0;

/// A caller chooses its own number. No group has this many members.
const MEMBERS_MAX: usize = 64;

/// The members, and their file, which has a line with the number of each.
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
    /// Reads the file in the log's directory, if there is one.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, DiskError> {
        let path = directory.join("members_with_data");
        let parse =
            |bytes: &[u8]| str::from_utf8(bytes).ok()?.lines().map(|line| line.parse().ok()).collect();
        let members: BTreeSet<u64> = read_or_bak(&*disk, &path, parse)?.unwrap_or_default();
        Ok(Self { file: Some((disk, path)), inner: Mutex::new(Inner { saved: members.clone(), members }) })
    }

    pub(crate) fn contains(&self, node: u64) -> bool {
        self.inner.lock().members.contains(&node) && !planted(Bug::FounderForgotten)
    }

    /// Notes durably whether a member has data. After a failed write, the next call writes again.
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
