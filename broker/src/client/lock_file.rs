//! Keeps the locks of a classic master in `config/orderLocks.json`, so that they outlast a restart (docs/adr/0101-saved-locks.md).
//!
//! Always true: a response about a lock follows the write of the file, unless the disk fails or stalls. Such a disk keeps no consumer
//! from its queue, because consumers have to drain a full one.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use disk::{Disk, read_whole, replace_file};
use runtime::Runtime;

use super::order_locks::OrderLocks;
use crate::state::Table;

/// The file's name in `config/`.
pub(crate) const LOCK_FILE: &str = "orderLocks.json";
/// How long a response waits for the file. Source: RocketMQ `RebalanceImpl.lock`, which gives up after 1 s.
const SAVED_WITHIN: Duration = Duration::from_millis(500);

/// The file of one master.
#[derive(Debug)]
pub(crate) struct LockFile {
    locks: Arc<OrderLocks>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl LockFile {
    /// Reads the file into the table, and writes it from now on.
    pub(crate) fn start(
        locks: Arc<OrderLocks>,
        disk: Arc<dyn Disk>,
        path: PathBuf,
        runtime: Runtime,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let file = Arc::new(Self { locks, disk, path });
        if let Err(error) = file.read() {
            tracing::warn!(path = %file.path.display(), error, "ignoring the saved locks of orderly consumers");
        }
        tasks.until_stopped("saved locks", Arc::clone(&file).keep_writing(runtime));
        file
    }

    /// Waits until the file has the present owners. Requests that wait together share one write.
    pub(crate) async fn until_written(&self) {
        let _ = tokio::time::timeout(SAVED_WITHIN, self.locks.saver.until_tried()).await;
    }

    /// The `.bak` is not read: it has locks that were released since.
    fn read(&self) -> Result<(), String> {
        let text = read_whole(&*self.disk, &self.path).map_err(|error| error.to_string())?;
        text.map_or(Ok(()), |text| self.locks.restore(&text).map_err(|error| error.to_string()))
    }

    async fn keep_writing(self: Arc<Self>, runtime: Runtime) {
        let (file, clock) = (Arc::clone(&self), runtime.clone());
        let save = move || replace_file(&*file.disk, &file.path, &file.locks.text_to_save(clock.unix_ms()));
        self.locks.saver.run("the locks of orderly consumers", Duration::ZERO, &runtime, save).await;
    }
}
