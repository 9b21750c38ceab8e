//! What a store remembers of itself: its broker name, and the id by which name servers know a master's store (docs/adr/0002).
//!
//! Always true: a store that was emptied, or that has followed a master, does not keep its id.

use std::path::Path;

use disk::{Disk, DiskError, read_whole};

use crate::facts::Usage;
use crate::mark;
use crate::origin::Origin;
use crate::owner::OwnedStore;

/// What a slave's store has in the place of an id.
const SLAVE: &str = "slave";

/// The id of a master's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreId {
    /// Never 0.
    pub number: u64,
    /// How the store has come by it.
    pub origin: IdOrigin,
}

/// How a store has come by its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdOrigin {
    /// An earlier start has drawn it.
    Kept,
    /// An earlier start has drawn it, and this store is a copy of that one.
    Copied,
    /// An earlier start has drawn it, and an operator has restored this store from a backup of that one.
    Restored,
    /// This start has drawn it, for a store that is new, imported, restored from an object store, or of an earlier release.
    Drawn,
    /// This start has drawn it, for a store that was a slave's.
    Promotion,
}

/// The broker name under which the store in this directory was last served. It is read before the lock, because it completes the
/// configuration.
pub fn remembered_name(disk: &dyn Disk, root: &Path) -> Result<Option<String>, DiskError> {
    read(disk, &root.join(mark::BROKER_NAME))
}

impl OwnedStore {
    /// Records the name under which the store is served.
    pub fn remember_name(&self, name: &str) {
        self.remember(mark::BROKER_NAME, name);
    }

    /// Has the next master on this store draw a new id.
    pub fn give_up_id(&self) {
        self.remember(mark::STORE_ID, SLAVE);
    }

    /// The id of this master's store. A store without one keeps the number that `draw` returns.
    pub fn keep_id(&self, draw: impl FnOnce() -> u64) -> StoreId {
        // An operator may have emptied the store by deleting the files that RocketMQ has.
        let text = self.recall(mark::STORE_ID).filter(|_| self.facts().usage != Usage::Unused);
        if let Some(number) = text.as_deref().and_then(|text| text.parse().ok()).filter(|number| *number > 0)
        {
            let origin = match self.facts().origin {
                Origin::Copy => IdOrigin::Copied,
                Origin::Restored => IdOrigin::Restored,
                _ => IdOrigin::Kept,
            };
            return StoreId { number, origin };
        }
        let number = draw().max(1);
        self.remember(mark::STORE_ID, &number.to_string());
        let origin = if text.as_deref() == Some(SLAVE) { IdOrigin::Promotion } else { IdOrigin::Drawn };
        StoreId { number, origin }
    }

    fn recall(&self, name: &str) -> Option<String> {
        read(&**self.disk(), &self.facts().root.join(name)).ok().flatten()
    }

    /// A broker starts on a full disk too, so a failure is only logged.
    fn remember(&self, name: &str, text: &str) {
        if self.recall(name).as_deref() == Some(text) {
            return;
        }
        let line = format!("{text}\n");
        if let Err(error) = self.remove_mark(name).and_then(|()| self.add_mark(name, line.as_bytes())) {
            tracing::warn!(%error, "failed to write the file {name}; the next start writes it again");
        }
    }
}

/// The line in a mark; `None` if it is missing or empty.
fn read(disk: &dyn Disk, path: &Path) -> Result<Option<String>, DiskError> {
    let content = read_whole(disk, path)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&content);
    Ok(text.lines().next().filter(|line| !line.is_empty()).map(str::to_owned))
}
