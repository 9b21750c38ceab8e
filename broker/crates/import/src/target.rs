//! Writes the new store. It appends the source's log as a slave does its master's, and builds its queues and index.
//!
//! Invariant: each *round* (a part of one segment) is flushed, compared, and recorded in `import.json`, in this order. After a
//! kill the store recovers normally, and the next round resumes at the recorded cursor.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use daemon::byte_size;
use disk::{Disk, DiskError, create_and_sync_dir};
use protocol::message::MessageView;
use runtime::Runtime;
use store::{FlushDiskType, MessageStore, NoopListener, PADDING_RECORD, StoreConfig, StoreError, StoreHooks};
use store_dir::{LockedStoreDir, OpenPurpose, StoreRefusal, WritableStoreDir};

use crate::error::ImportError;
use crate::host::ImportHost;
use crate::queue_ends::repeats_offset_zero;
use crate::source::SourceStore;
use crate::source_reader::{SourceCursor, SourceReader};
use crate::state::{ImportStage, ImportState, absolute};
use crate::tally::{CopyRound, QUEUE_OFFSET_AT, has_queue_of};

/// A round ends after this many bytes, and at the end of a segment.
const ROUND_BYTES: u64 = 256 << 20;
/// RocketMQ deletes unread messages above this disk usage, even if configured higher. Source: RocketMQ 5.3.3
/// `DefaultMessageStore.getDiskSpaceCleanForciblyRatio`.
const ROCKETMQ_FORCED_PERCENT_MAX: u8 = 85;
/// Headroom for the messages that a running broker stores meanwhile.
const MARGIN_PERCENT: u8 = 2;
/// How many chunks may wait for the store.
const IN_FLIGHT_MAX: usize = 8;

pub(crate) struct TargetStore {
    pub(crate) path: PathBuf,
    pub(crate) state: ImportState,
    config: StoreConfig,
    directory: WritableStoreDir,
}

impl TargetStore {
    /// Takes a directory that is missing, empty, or holds an import of this source which no broker has used.
    pub(crate) fn acquire(
        disk: &Arc<dyn Disk>,
        path: &Path,
        config: &StoreConfig,
        source: &Path,
    ) -> Result<Self, ImportError> {
        let (path, source) = (absolute(path), absolute(source));
        // This process may hold the lock of the source.
        if path == source {
            return Err(StoreRefusal::NoImport { path }.into());
        }
        let mut config = StoreConfig {
            root: path.clone(),
            commit_log: None,
            flush: FlushDiskType::Async,
            ..config.clone()
        };
        // Disable retention: the comparison needs every message.
        (config.retention.is_forced_cleaning_enabled, config.retention.reserved_hours) = (false, u64::MAX);
        let directory = LockedStoreDir::lock(disk, config.clone())?.own(OpenPurpose::Import(&source))?;
        let state = ImportState::load(&**disk, &path)?.unwrap_or_else(|| ImportState::new(&source));
        Ok(Self { path, state, config, directory })
    }

    pub(crate) fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::clone(self.directory.disk())
    }

    fn disk(&self) -> &dyn Disk {
        &**self.directory.disk()
    }

    pub(crate) fn set_stage(&mut self, stage: ImportStage) -> Result<(), ImportError> {
        self.state.stage = stage;
        self.state.save(self.disk(), &self.path)
    }

    /// Removes what earlier runs have copied, and leaves an empty log.
    pub(crate) fn clear(&mut self) -> Result<(), ImportError> {
        self.state = ImportState::new(&self.state.source);
        self.set_stage(ImportStage::Copying)?;
        self.directory.clear()?;
        Ok(create_and_sync_dir(self.disk(), &self.directory.facts().log)?)
    }

    pub(crate) fn open_store(&self, runtime: &Runtime) -> Result<Arc<MessageStore>, ImportError> {
        Ok(self.directory.open_store(hooks(runtime))?)
    }

    /// Opens the store for a dry run.
    pub(crate) fn open_on_overlay(
        &self,
        overlay: &Arc<dyn Disk>,
        runtime: &Runtime,
    ) -> Result<Arc<MessageStore>, ImportError> {
        Ok(MessageStore::open(self.config.clone(), Arc::clone(overlay), hooks(runtime))?)
    }

    /// Refuses a copy that would make a broker on this disk delete messages early, RocketMQ included.
    fn check_space(
        &self,
        store: &MessageStore,
        source: &SourceStore,
        percent: u8,
    ) -> Result<(), ImportError> {
        let copied_end = store.commit_log_max().next_multiple_of(source.segment_bytes).max(source.start());
        let (mut bytes, mut percent) = (source.files_end().saturating_sub(copied_end), percent);
        if source.is_running {
            // The queues and the index of small messages take a quarter more. Each round corrects this estimate.
            bytes += bytes / 4;
            percent = percent.min(ROCKETMQ_FORCED_PERCENT_MAX).saturating_sub(MARGIN_PERCENT);
        }
        let space =
            self.disk().space(&self.path).map_err(|error| DiskError::io("measure", &self.path, error))?;
        if bytes > 0 && space.used + bytes > (space.used + space.available) / 100 * u64::from(percent) {
            return Err(ImportError::NoSpace { path: self.path.clone(), bytes, percent });
        }
        Ok(())
    }

    /// Copies as much of the log as the source offers. Returns where it ends, and where leftover bytes begin. The disk stays below
    /// `percent`. `after_round` gets the offset up to which the log is copied.
    pub(crate) fn copy(
        &mut self,
        store: &MessageStore,
        source: &SourceStore,
        host: &dyn ImportHost,
        percent: u8,
        after_round: &mut dyn FnMut(u64) -> Result<(), ImportError>,
    ) -> Result<(SourceCursor, Option<u64>), ImportError> {
        let disk = Arc::clone(self.directory.disk());
        let start = || if store.commit_log_max() > 0 { store.commit_log_min() } else { source.start() };
        let cursor = self.state.cursor.unwrap_or_else(|| SourceCursor::at(start()));
        let has_lost = self.state.cursor.is_some() && store.commit_log_max() < cursor.position;
        // Older segments have appeared: a directory of the log was missing when the copy started.
        let has_older = !source.segments.is_empty() && source.start() < start();
        if has_lost || has_older || !cursor.is_still_in_source(&*disk, source)? {
            return Err(self.diverged(cursor.position));
        }
        let mut reader = SourceReader::new(&*disk, source, cursor);
        self.check_space(store, source, percent)?;
        while self.copy_round(store, source, &mut reader)? {
            self.check_space(store, source, percent)?;
            after_round(reader.cursor.position)?;
            let (done, all) = (reader.cursor.position - source.start(), source.files_end() - source.start());
            host.print(&format!("Copied and compared {} of at most {}.", byte_size(done), byte_size(all)));
        }
        // An empty log has a padding record: see `pad_empty_log`.
        if !source.is_running
            && store.commit_log_max() > reader.cursor.position.max(PADDING_RECORD.len() as u64)
        {
            return Err(self.diverged(store.commit_log_max()));
        }
        Ok((reader.cursor, reader.trailing_bytes_at))
    }

    fn copy_round(
        &mut self,
        store: &MessageStore,
        source: &SourceStore,
        reader: &mut SourceReader<'_>,
    ) -> Result<bool, ImportError> {
        let (start, recovered) = (reader.cursor.position, store.commit_log_max());
        let segment_end = (start + 1).next_multiple_of(store.segment_bytes());
        let end = (start + ROUND_BYTES).max(recovered).min(segment_end);
        let (mut round, mut appends, mut has_more) = (CopyRound::default(), AppendPipeline::new(store), true);
        while reader.cursor.position < end || !reader.is_between_entries() {
            let position = reader.cursor.position;
            let (mut renumbered, mut outcome) = (Vec::new(), Ok(()));
            let totals = &self.state.queues;
            let repeats_zero = |message: &MessageView<'_>, round: &CopyRound| {
                let follows_others = || round.has_queue_of(message) || has_queue_of(totals, message);
                if message.queue_offset == 0 && follows_others() {
                    repeats_offset_zero(self.disk(), source, message)
                } else {
                    Ok(false)
                }
            };
            let mut add = |message: &MessageView<'_>| match repeats_zero(message, &round) {
                Ok(false) => round.add(message),
                Ok(true) => {
                    let mut copy = message.bytes.to_vec();
                    renumber(&mut copy);
                    round.add(&MessageView { bytes: &copy, queue_offset: 1, ..*message });
                    renumbered.push((message.physical_offset - position) as usize);
                }
                Err(error) => outcome = Err(error),
            };
            let Some(mut bytes) = reader.next(&mut add)? else {
                has_more = false;
                break;
            };
            outcome?;
            renumbered.into_iter().for_each(|at| renumber(&mut bytes[at..]));
            // Skip what a killed run has already appended.
            let known = recovered.saturating_sub(position).min(bytes.len() as u64);
            appends.push(position + known, Bytes::from(bytes).slice(known as usize..))?;
        }
        appends.wait(0)?;
        // The new store can be ahead of the cursor, if a run was killed and RocketMQ was restarted. A later pass catches up.
        if reader.cursor.position > start && reader.cursor.position >= recovered.min(segment_end) {
            store.flush()?;
            round.compare(store, &self.path, start..reader.cursor.position, &mut self.state.queues)?;
            self.state.cursor = Some(reader.cursor);
            self.state.save(self.disk(), &self.path)?;
        }
        Ok(has_more)
    }

    fn diverged(&self, position: u64) -> ImportError {
        ImportError::Diverged { path: self.path.clone(), position }
    }
}

/// No fatal-error handler is needed: after a disk failure the store fails the next call.
fn hooks(runtime: &Runtime) -> StoreHooks {
    StoreHooks::new(Arc::new(NoopListener), Arc::new(|_| {}), runtime.clone())
}

/// Sets a message's queue offset to 1. The store takes 0 for the start of a recreated topic, and drops the queue's
/// earlier messages. A message with any other repeated offset goes to the queue's end.
fn renumber(message: &mut [u8]) {
    message[QUEUE_OFFSET_AT..][..8].copy_from_slice(&1_u64.to_be_bytes());
}

/// Appends a padding record to an empty log: a replica would otherwise treat the store as new, and ignore its metadata.
pub(crate) fn pad_empty_log(store: &MessageStore) -> Result<(), ImportError> {
    let mut appends = AppendPipeline::new(store);
    if store.commit_log_max() == 0 {
        appends.push(0, Bytes::from_static(&PADDING_RECORD))?;
    }
    Ok(appends.wait(0)?)
}

/// Chunks that the store writes and dispatches on its own thread, while the next ones are read.
struct AppendPipeline<'a> {
    store: &'a MessageStore,
    in_flight: std::collections::VecDeque<mpsc::Receiver<Result<u64, StoreError>>>,
}

impl<'a> AppendPipeline<'a> {
    fn new(store: &'a MessageStore) -> Self {
        Self { store, in_flight: std::collections::VecDeque::new() }
    }

    fn push(&mut self, position: u64, bytes: Bytes) -> Result<(), StoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        // The receiver is gone after an earlier error, which has been reported.
        self.store.append_raw(position, vec![bytes], Box::new(move |outcome| drop(sender.send(outcome))))?;
        self.in_flight.push_back(receiver);
        self.wait(IN_FLIGHT_MAX)
    }

    fn wait(&mut self, left: usize) -> Result<(), StoreError> {
        let count = self.in_flight.len().saturating_sub(left);
        self.in_flight
            .drain(..count)
            .try_for_each(|done| done.recv().unwrap_or(Err(StoreError::Failed)).map(drop))
    }
}
