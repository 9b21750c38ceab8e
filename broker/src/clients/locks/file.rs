//! Persists the queue locks of a master (not a Raft replica) in `config/orderLocks.json` (docs/design/consumers.md#locks).
//!
//! The file is a JSON list in which a later entry for a queue replaces an earlier one. A change appends to the list in
//! place, so its cost does not depend on the number of locks.
//!
//! Invariants:
//! - A lock response is sent after the write, unless the disk fails or stalls: consumers must be able to drain a full disk.
//! - Nothing is appended after a failed write, or to the file of an earlier process.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use disk::{Disk, DiskError, OpenMode, read_file, replace_file};
use parking_lot::Mutex;
use runtime::Runtime;

use super::order_locks::{LockChange, OrderLocks, SavedLock};
use crate::state::{Change, encode};

pub(crate) const LOCK_FILE: &str = "orderLocks.json";
/// How long a response waits for the file. Source: RocketMQ `RebalanceImpl.lock`, which gives up after 1 s.
const SAVE_TIMEOUT: Duration = Duration::from_millis(500);
/// The text before the entries.
const HEAD: &[u8] = br#"{"locks":["#;
/// The text after the entries. The file has a snapshot's format, in which `swept_ms` is when expired locks were last removed.
const TAIL: &[u8] = br#"],"swept_ms":0}"#;
/// The file is compacted to the live locks once it has doubled and grown by at least this many bytes.
const COMPACTION_GROWTH_BYTES_MIN: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct LockFile {
    locks: Arc<OrderLocks>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// `None` if the next save must rewrite the file.
    extent: Mutex<Option<ListExtent>>,
}

/// The byte offsets at which the file's non-empty list ends, and at which it is compacted.
#[derive(Debug, Clone, Copy)]
struct ListExtent {
    end: u64,
    end_max: u64,
}

impl LockFile {
    /// Loads the file into the table, and starts the writer task.
    pub(crate) fn start(
        locks: Arc<OrderLocks>,
        disk: Arc<dyn Disk>,
        path: PathBuf,
        runtime: Runtime,
        tasks: &Tasks,
    ) -> Arc<Self> {
        load_lock_file(&locks, &*disk, &path);
        let file = Arc::new(Self { locks, disk, path, extent: Mutex::default() });
        tasks.spawn_until_stopped("saved locks", Arc::clone(&file).write_loop(runtime));
        file
    }

    /// Waits until the file has the current owners. Concurrent requests share one write.
    pub(crate) async fn wait_until_written(&self) {
        let _ = tokio::time::timeout(SAVE_TIMEOUT, self.locks.saver.wait_for_attempt()).await;
    }

    async fn write_loop(self: Arc<Self>, runtime: Runtime) {
        let (file, clock) = (Arc::clone(&self), runtime.clone());
        let save = move || file.save(clock.unix_ms());
        self.locks.saver.run("the locks of orderly consumers", Duration::ZERO, &runtime, save).await;
    }

    fn save(&self, now_ms: i64) -> Result<(), DiskError> {
        let mut list = self.extent.lock();
        *list = match (list.take().filter(|list| list.end < list.end_max), self.locks.take_unsaved()) {
            (Some(list), Some(changed)) => Some(self.extend(list, &changed)?),
            _ => self.replace(&self.locks.take_all_to_save(now_ms))?,
        };
        Ok(())
    }

    fn extend(&self, list: ListExtent, changed: &[SavedLock]) -> Result<ListExtent, DiskError> {
        if changed.is_empty() {
            return Ok(list);
        }
        debug_assert!(list.end > HEAD.len() as u64, "entries are appended only to a non-empty list");
        let text = encode_entries(b",", changed);
        let file = self.disk.open(&self.path, OpenMode::Write);
        let written = file.and_then(|file| file.write_at(list.end, &text).and_then(|()| file.sync_data()));
        written.map_err(|error| DiskError::io("write", &self.path, error))?;
        Ok(ListExtent { end: list.end + (text.len() - TAIL.len()) as u64, ..list })
    }

    fn replace(&self, all: &[SavedLock]) -> Result<Option<ListExtent>, DiskError> {
        let text = encode_entries(HEAD, all);
        replace_file(&*self.disk, &self.path, &text)?;
        let end = (text.len() - TAIL.len()) as u64;
        Ok((!all.is_empty())
            .then_some(ListExtent { end, end_max: end + end.max(COMPACTION_GROWTH_BYTES_MIN) }))
    }
}

/// The log changes that carry a master's live locks over to a Raft group bootstrapped from its store.
pub(crate) fn locks_for_raft_bootstrap(disk: &dyn Disk, path: &Path, now_ms: i64) -> Vec<Change> {
    let saved = OrderLocks::new(usize::MAX);
    load_lock_file(&saved, disk, path);
    let change = |(group, queue, (client, at_ms)): SavedLock| {
        LockChange::Lock { group: group.into(), client: client.into(), queues: vec![queue], at_ms }.into()
    };
    saved.take_all_to_save(now_ms).into_iter().map(change).collect()
}

/// Loads the file into `locks`. Its `.bak` backup is never read, because it has locks that were released since.
fn load_lock_file(locks: &OrderLocks, disk: &dyn Disk, path: &Path) {
    let text = match read_file(disk, path) {
        Ok(Some(text)) => text,
        Ok(None) => return,
        Err(error) => return tracing::warn!(%error, "ignoring the saved locks of orderly consumers"),
    };
    let mut rest = text.strip_prefix(HEAD).unwrap_or_default();
    locks.load(std::iter::from_fn(|| take_entry(&mut rest)));
    if rest != TAIL {
        tracing::warn!(path = %path.display(), "ignoring the torn or corrupt end of the saved locks");
    }
}

fn encode_entries(head: &[u8], entries: &[SavedLock]) -> Vec<u8> {
    let list = encode(&entries);
    let without_brackets = &list[1..list.len() - 1];
    [head, without_brackets, TAIL].concat()
}

/// Takes the next entry, unless the list ends or a power cut has torn it.
fn take_entry(rest: &mut &[u8]) -> Option<SavedLock> {
    let text = rest.strip_prefix(b",").unwrap_or(rest);
    let mut entries = serde_json::Deserializer::from_slice(text).into_iter();
    let entry = entries.next()?.ok()?;
    *rest = &text[entries.byte_offset()..];
    Some(entry)
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
