//! Persists the write queues of ordered topics ([`OrderedTopics`]), so that message keys keep their queues if a name
//! server restarts while a broker name is down.
//!
//! Invariant: no route waits for this file or fails with it. It is not written if every ordered topic has only one
//! broker name.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use daemon::FileSaver;
use disk::{Disk, DiskError};
use parking_lot::Mutex;

use crate::route_table::ordered_topics::OrderedTopics;
use crate::state::{NamesrvState, persist_file};

/// The shortest time between two updates of the record, each of which scans every topic.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct OrderFile {
    /// Marked dirty by every request that may have changed the route table.
    pub(crate) saver: FileSaver,
    /// Locked while the file is written. Without a path the record is kept in memory.
    path: Mutex<Option<PathBuf>>,
    /// The revision of the record that the file has.
    saved: AtomicU64,
}

impl OrderFile {
    pub(crate) fn new(path: Option<PathBuf>) -> Self {
        Self { saver: FileSaver::default(), path: Mutex::new(path), saved: AtomicU64::new(0) }
    }

    /// The record in the file. Without it the name server learns the queues again from the brokers that are up.
    pub(crate) fn read(&self, disk: &dyn Disk) -> OrderedTopics {
        let Some(path) = &*self.path.lock() else { return OrderedTopics::default() };
        let record = disk::read_or_bak(disk, path, |text| serde_json::from_slice::<OrderedTopics>(text).ok());
        let record = record
            .inspect_err(|error| tracing::error!(%error, "starting without the queues of ordered topics"));
        record.ok().flatten().unwrap_or_default()
    }
}

impl NamesrvState {
    /// Writes the file if it is outdated; blocks.
    pub(crate) fn save_ordered_topics(&self) -> Result<(), DiskError> {
        let path = self.order_file.path.lock();
        if !self.has_unsaved_ordered_topics() {
            return Ok(());
        }
        let table = self.table.read();
        let revision = table.ordered_revision;
        let text = serde_json::to_vec_pretty(&table.ordered).expect("all map keys are strings");
        drop(table);
        if let Some(path) = &*path {
            persist_file(&*self.disk, path, &text)?;
        }
        self.order_file.saved.store(revision, Relaxed);
        Ok(())
    }

    /// Like [`Self::save_ordered_topics`], but on a blocking thread.
    pub(crate) async fn flush_ordered_topics(self: &Arc<Self>) -> Result<(), DiskError> {
        if !self.has_unsaved_ordered_topics() {
            return Ok(());
        }
        let state = Arc::clone(self);
        self.runtime.run_blocking(move || state.save_ordered_topics()).await
    }

    /// Writes the file after each change. Runs until it is dropped.
    pub(crate) async fn run_order_saver(self: Arc<Self>) {
        let state = Arc::clone(&self);
        let save = move || state.save_ordered_topics();
        self.order_file.saver.run("the queues of ordered topics", UPDATE_INTERVAL, &self.runtime, save).await;
    }

    fn has_unsaved_ordered_topics(&self) -> bool {
        let mut table = self.table.write();
        table.update_ordered_record();
        table.ordered_revision != self.order_file.saved.load(Relaxed)
    }
}
