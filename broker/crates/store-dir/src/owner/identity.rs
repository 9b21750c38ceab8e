//! What a store remembers of itself: its broker name, and the id by which name servers know a master's store (docs/design/membership.md#who-owns-a-broker-name).
//!
//! Always true: a store that was emptied, or that has followed a master, does not keep its id.

use std::path::Path;

use disk::{Disk, DiskError, read_file};

use crate::facts::StoreUsage;
use crate::marker;
use crate::origin::StoreProvenance;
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
    Existing,
    /// An earlier start has drawn it, and this store is a copy of that one.
    Copied,
    /// An earlier start has drawn it, and an operator has restored this store from a backup of that one.
    Restored,
    /// This start has drawn it, for a store that is new, imported, restored from an object store, or of an earlier release.
    Generated,
    /// This start has drawn it, for a store that was a slave's.
    Promotion,
}

/// The broker name under which the store in this directory was last served. It is read before the lock, because it completes the
/// configuration.
pub fn saved_broker_name(disk: &dyn Disk, root: &Path) -> Result<Option<String>, DiskError> {
    read_first_line(disk, &root.join(marker::BROKER_NAME))
}

impl OwnedStore {
    /// Records the name under which the store is served.
    pub fn save_broker_name(&self, name: &str) {
        self.write_text_marker(marker::BROKER_NAME, name);
    }

    /// Has the next master on this store draw a new id.
    pub fn clear_id(&self) {
        self.write_text_marker(marker::STORE_ID, SLAVE);
    }

    /// The id of this master's store. A store without one keeps the number that `draw` returns.
    pub fn load_or_create_id(&self, generate: impl FnOnce() -> u64) -> StoreId {
        // An operator may have emptied the store by deleting the files that RocketMQ has.
        let text =
            self.read_text_marker(marker::STORE_ID).filter(|_| self.facts().usage != StoreUsage::Unused);
        if let Some(number) = text.as_deref().and_then(|text| text.parse().ok()).filter(|number| *number > 0)
        {
            let origin = match self.facts().origin {
                StoreProvenance::Copy => IdOrigin::Copied,
                StoreProvenance::Restored => IdOrigin::Restored,
                _ => IdOrigin::Existing,
            };
            return StoreId { number, origin };
        }
        let number = generate().max(1);
        self.write_text_marker(marker::STORE_ID, &number.to_string());
        let origin = if text.as_deref() == Some(SLAVE) { IdOrigin::Promotion } else { IdOrigin::Generated };
        StoreId { number, origin }
    }

    fn read_text_marker(&self, name: &str) -> Option<String> {
        read_first_line(&**self.disk(), &self.facts().root.join(name)).ok().flatten()
    }

    /// A broker starts on a full disk too, so a failure is only logged.
    fn write_text_marker(&self, name: &str, text: &str) {
        if self.read_text_marker(name).as_deref() == Some(text) {
            return;
        }
        let line = format!("{text}\n");
        if let Err(error) = self.remove_marker(name).and_then(|()| self.add_marker(name, line.as_bytes())) {
            tracing::warn!(%error, "failed to write the file {name}; the next start writes it again");
        }
    }
}

/// The line in a mark; `None` if it is missing or empty.
fn read_first_line(disk: &dyn Disk, path: &Path) -> Result<Option<String>, DiskError> {
    let content = read_file(disk, path)?.unwrap_or_default();
    let text = String::from_utf8_lossy(&content);
    Ok(text.lines().next().filter(|line| !line.is_empty()).map(str::to_owned))
}
