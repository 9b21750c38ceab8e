//! Persists the records of the broker names: their Raft groups in the groups file, and their masters and topics in the
//! masters file beside it.
//!
//! Invariant: no route waits for these files or fails with them. Without them the name server relearns the groups from
//! their leaders.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use daemon::FileSaver;
use diagnostics::FailingTask;
use disk::{Disk, DiskError};
use parking_lot::Mutex;
use runtime::Runtime;
use serde::de::DeserializeOwned;

use crate::known_names::KnownNames;
use crate::state::{NamesrvState, persist_file};

/// The shortest time between two writes, whatever the number of groups.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between two rounds of snapshots. Each snapshot scans every topic, and may cause a write of
/// megabytes.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);
/// A running group registers within this time after the name server's start: its replicas retry every 2 s.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The records of the broker names, and their two files.
#[derive(Debug)]
pub(crate) struct NameRecordFiles {
    pub(crate) names: Mutex<KnownNames>,
    /// Whether the masters file is outdated. It is larger than the groups file, and changes far less often.
    has_unsaved_masters: AtomicBool,
    /// Marked dirty by every request that may have changed the route table.
    pub(crate) snapshots: FileSaver,
    saver: FileSaver,
    /// Locked while the file is written.
    path: Mutex<Option<PathBuf>>,
    disk: Arc<dyn Disk>,
}

impl NameRecordFiles {
    /// Reads the files. Without a path the records stay in memory.
    pub(crate) fn open(disk: Arc<dyn Disk>, path: Option<PathBuf>) -> Self {
        let groups = read(&*disk, path.clone(), "Raft groups");
        let masters = read(&*disk, path.as_deref().map(masters_path), "masters");
        Self {
            names: Mutex::new(KnownNames::read(groups, masters)),
            has_unsaved_masters: AtomicBool::new(false),
            snapshots: FileSaver::default(),
            saver: FileSaver::default(),
            path: Mutex::new(path),
            disk,
        }
    }

    /// Runs `change` on the records, and schedules a write if it modified them.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut KnownNames) -> T) -> T {
        let mut names = self.names.lock();
        let outcome = change(&mut names);
        let changed = std::mem::take(&mut names.changed);
        self.has_unsaved_masters.fetch_or(changed.masters, SeqCst);
        if changed.groups || changed.masters {
            self.saver.mark_dirty();
        }
        outcome
    }

    /// Writes the groups file, and the masters file if it is outdated. Blocks.
    pub(crate) fn save(&self) -> Result<(), DiskError> {
        let path = self.path.lock();
        let Some(path) = &*path else { return Ok(()) };
        let names = self.names.lock();
        let groups = serde_json::to_vec_pretty(&names.groups()).expect("all map keys are strings");
        let masters = self.has_unsaved_masters.swap(false, SeqCst).then(|| names.masters());
        drop(names);
        let saved = persist_file(&*self.disk, path, &groups);
        let Some(masters) = masters else { return saved };
        let masters = serde_json::to_vec_pretty(&masters).expect("all map keys are strings");
        let saved = saved.and_then(|()| persist_file(&*self.disk, &masters_path(path), &masters));
        self.has_unsaved_masters.fetch_or(saved.is_err(), SeqCst);
        saved
    }

    /// Why the file is outdated, while writes fail.
    pub(crate) fn failure(&self, now: Instant) -> Option<FailingTask> {
        let (since, error) = self.saver.failure()?;
        let effect = "cannot save the Raft groups that it knows, so a restart would lose their latest state"
            .to_owned();
        Some(FailingTask { effect, error, for_ms: now.saturating_duration_since(since).as_millis() as i64 })
    }

    /// Ends the startup grace period, in which the persisted groups can register and no other group replaces them.
    pub(crate) async fn run_startup_grace_period(self: Arc<Self>) {
        tokio::time::sleep(STARTUP_GRACE_PERIOD).await;
        self.names.lock().end_startup_grace_period();
    }

    /// Writes the file after each change. Runs until it is dropped.
    pub(crate) async fn run_saver(self: Arc<Self>, runtime: Runtime) {
        let file = Arc::clone(&self);
        self.saver.run("the known Raft groups", WRITE_INTERVAL, &runtime, move || file.save()).await;
    }
}

impl NamesrvState {
    /// Records the address and topics of each broker name after a change. Runs until it is dropped.
    pub(crate) async fn run_snapshot_recorder(self: Arc<Self>) {
        let state = Arc::clone(&self);
        let record = move || {
            state.record_snapshots();
            Ok::<(), Infallible>(())
        };
        let snapshots = &self.group_file.snapshots;
        snapshots.run("the topics of the broker names", SNAPSHOT_INTERVAL, &self.runtime, record).await;
    }

    /// Writes the pending changes.
    pub(crate) async fn flush_name_records(self: &Arc<Self>) -> Result<(), DiskError> {
        let state = Arc::clone(self);
        let flush = move || {
            state.record_snapshots();
            if state.group_file.has_unsaved_masters.load(SeqCst) { state.group_file.save() } else { Ok(()) }
        };
        self.runtime.run_blocking(flush).await
    }

    fn record_snapshots(&self) {
        let changed = std::mem::take(&mut self.table.write().changed_names);
        for name in changed {
            // Hold the lock until the snapshot is recorded, so that it cannot overwrite the snapshot of a later
            // departure.
            let table = self.table.read();
            if let Some(snapshot) = table.snapshot(&name) {
                self.group_file.change(|names| names.record_snapshot(&name, snapshot, None));
            }
        }
    }
}

fn masters_path(groups_path: &Path) -> PathBuf {
    groups_path.with_extension("masters.json")
}

fn read<T: DeserializeOwned + Default>(disk: &dyn Disk, path: Option<PathBuf>, what: &str) -> T {
    let Some(path) = path else { return T::default() };
    let known = disk::read_or_bak(disk, &path, |text| serde_json::from_slice::<T>(text).ok());
    let known = known.inspect_err(|error| tracing::error!(%error, "starting without the known {what}"));
    known.ok().flatten().unwrap_or_default()
}
