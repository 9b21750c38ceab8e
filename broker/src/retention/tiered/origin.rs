//! Decides whether a copied store has replaced its original. The marker file `tiered-origin` records the site where the
//! original last ran.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use disk::read_file;
use parking_lot::Mutex;
use store_dir::WritableStoreDir;

use crate::config::{Config, Identity};

/// Two machines usually differ in at least one of these files.
const MACHINE_FILES: [&str; 2] = ["/etc/machine-id", "/etc/hostname"];

/// How a store relates to the original, which has uploaded to the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyProvenance {
    /// The original, or a copy whose ownership of the uploaded objects is settled.
    Original,
    /// A copy at the same site, so the original no longer runs.
    Replacement,
    /// A copy at another site. The original may still run.
    RemoteCopy,
}

#[derive(Debug)]
pub(super) struct StoreOriginMarker {
    directory: Arc<WritableStoreDir>,
    /// The machine, the address, the directory and the name servers.
    site: String,
    provenance: Mutex<CopyProvenance>,
    is_written: AtomicBool,
}

impl StoreOriginMarker {
    pub(super) fn read(directory: &Arc<WritableStoreDir>, config: &Config, identity: &Identity) -> Self {
        let disk = directory.disk();
        let text_of =
            |path: &Path| Some(String::from_utf8_lossy(&read_file(&**disk, path).ok()??).into_owned());
        let machine = MACHINE_FILES.map(|path| text_of(Path::new(path)).unwrap_or_default());
        let (root, address, name_servers) = (config.root_dir(), identity.address, config.name_servers());
        let site = format!("{machine:?} {address} {root:?} {name_servers:?}\n");
        let recorded = &directory.facts().tiered_origin;
        let provenance = if !recorded.is_copy {
            CopyProvenance::Original
        } else if recorded.site == site {
            CopyProvenance::Replacement
        } else {
            CopyProvenance::RemoteCopy
        };
        let is_written = AtomicBool::new(provenance == CopyProvenance::Original && recorded.site == site);
        Self { directory: Arc::clone(directory), site, provenance: Mutex::new(provenance), is_written }
    }

    pub(super) fn provenance(&self) -> CopyProvenance {
        *self.provenance.lock()
    }

    pub(super) fn mark_store_as_original(&self) {
        *self.provenance.lock() = CopyProvenance::Original;
    }

    /// Writes the marker file of an original, once.
    pub(super) fn write(&self) -> io::Result<()> {
        if self.provenance() != CopyProvenance::Original || self.is_written.load(Relaxed) {
            return Ok(());
        }
        self.directory.mark_tiered_original(&self.site)?;
        self.is_written.store(true, Relaxed);
        Ok(())
    }
}
